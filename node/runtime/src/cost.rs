//! Charges the work of a request or a connection to the caller who causes it (decision 0076).
//!
//! Costs are measured, not declared, so a new route or frame is covered without any code of its
//! own.
//!
//! 1. Every HTTP request and every session runs inside [`metered`], which charges the CPU time of
//!    each poll to the [`Budget`] of a [`Payer`]. Work that moves to the background runtime or to a
//!    blocking thread is charged to the same budget. So is the cost that other nodes report for the
//!    payer's queries.
//! 2. The router charges each proposed command to the same budget: the command's bytes, and the
//!    cost that the leader reports for applying it (decision 0088).
//! 3. A charge never fails, because the work has already been done. Instead, the budget goes into
//!    debt, and the payer's tasks wait in [`pace`] until the debt is paid off. That function is
//!    called before each batch of frames, each action of a session, each chunk of a body and each
//!    shard query. Its caller must not hold a lock that another payer needs.
//!
//! Memory is charged to the same payers by `transport::ClientMemory`, and work that waits rather
//! than computes takes a permit of a [`FairPool`](super::pool::FairPool).

mod budget;
mod http_connection;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

pub use self::budget::{Budget, Budgets, cpu_charged};
pub use self::http_connection::{ConnectionLease, pay_for_connection};

/// How long a task may keep its thread before [`pace`] lets other tasks run.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// How long one reading of a thread's CPU clock is reused before the clock is read again; see
/// [`thread_cpu_time`].
const CPU_READING_LIFETIME: Duration = Duration::from_micros(250);

/// The party whose budget is charged for a piece of work.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Payer {
    /// A user, for all connections and requests of all devices.
    User(UserId),
    /// Anyone who downloads through the asset links of this user. Such callers have a separate
    /// budget, so that they cannot use up the user's own.
    AssetLinks(UserId),
    /// The background jobs for this user, such as push notifications. Other users can cause these
    /// jobs too, so the jobs have a separate budget and cannot use up the user's own.
    Jobs(UserId),
    /// The API key with this name, for all users that it acts as.
    ApiKey(String),
    /// The operator with this name.
    Operator(String),
    /// The clients at an address that have not authenticated. `None` if the address is unknown.
    Address(Option<IpAddr>),
    /// The connections from an address that have not yet had a chance to present a credential.
    ///
    /// They have a separate budget, so that they are still served while other connections from that
    /// address flood the node.
    NewConnections(Option<IpAddr>),
}

/// The state of a metered task.
struct Meter {
    budget: Option<Arc<Budget>>,
    /// The CPU time that the task used before it was given a budget. It is charged once a budget is
    /// set.
    unpaid: Duration,
    poll_started_at: Instant,
    /// Whether the part of the task that is being polled runs inside [`paced_timeout`].
    has_deadline: bool,
}

tokio::task_local! {
    static METER: RefCell<Meter>;
}

thread_local! {
    /// The total CPU time of this thread that [`CpuStopwatch::finish`] has already returned for
    /// charging.
    static CHARGED_CPU_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// When this thread's CPU clock was last read, and what it showed.
    static CPU_READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Runs `work`, and charges its CPU time to `budget`.
///
/// Without a budget, the time accumulates until the work calls [`set_budget`], and the work is not
/// paced until then.
pub fn metered<F: Future>(budget: Option<Arc<Budget>>, work: F) -> impl Future<Output = F::Output> {
    let mut work = Box::pin(work);
    let meter = Meter {
        budget,
        unpaid: Duration::ZERO,
        poll_started_at: Instant::now(),
        has_deadline: false,
    };
    let timed = poll_fn(move |context| {
        let stopwatch = CpuStopwatch::start();
        METER.with(|meter| meter.borrow_mut().poll_started_at = stopwatch.started_at);
        let poll = work.as_mut().poll(context);
        charge_cpu(stopwatch.finish());
        poll
    });
    METER.scope(RefCell::new(meter), timed)
}

/// Charges the current task's costs to `budget` from now on, and also charges what the task has
/// cost so far.
pub fn set_budget(budget: Arc<Budget>) {
    let _ = METER.try_with(|meter| {
        let mut meter = meter.borrow_mut();
        budget.charge_cpu(std::mem::take(&mut meter.unpaid));
        meter.budget = Some(budget);
    });
}

/// Returns the budget that pays for the current task. The node's own work has none.
pub fn current_budget() -> Option<Arc<Budget>> {
    METER.try_with(|meter| meter.borrow().budget.clone()).ok().flatten()
}

/// Charges the current task for CPU time that it has caused, on this node or another.
pub fn charge_cpu(time: Duration) {
    let _ = METER.try_with(|meter| match &mut *meter.borrow_mut() {
        Meter { budget: Some(budget), .. } => budget.charge_cpu(time),
        Meter { unpaid, .. } => *unpaid += time,
    });
}

/// Runs `work` on behalf of another node, and returns its output and the CPU time that it used. The
/// other node then charges that time to the payer who caused the work.
pub async fn measure<F: Future>(work: F) -> (F::Output, Duration) {
    let budget = Arc::new(Budget::unlimited());
    let output = metered(Some(Arc::clone(&budget)), work).await;
    (output, budget.cpu_used())
}

/// Returns whether the current task has kept its thread for so long that it should yield.
fn is_time_slice_over() -> bool {
    METER.try_with(|meter| meter.borrow().poll_started_at.elapsed() >= TIME_SLICE).unwrap_or(false)
}

/// Yields if the current task has used its time slice, and waits while its payer is over the limit
/// on CPU time. Otherwise completes at once.
pub async fn pace() {
    if is_time_slice_over() {
        // Yielding ends the current poll, so that its CPU time is charged.
        tokio::task::yield_now().await;
    }
    if let Some(budget) = current_budget().filter(|budget| budget.cpu_available_at().is_some())
        && !METER.with(|meter| meter.borrow().has_deadline)
    {
        // Box this future. Otherwise its timer would take up space in the future of every
        // connection, even an idle one.
        Box::pin(budget.wait_for_cpu()).await;
    }
}

/// Like tokio's `timeout`, for a task that is slowed down while its payer is over budget (in debt).
/// The task waits for the debt to be paid off before the timeout starts, and never during `work`.
///
/// If the task waited during `work`, that wait alone could make the timeout expire. The caller
/// would then wrongly conclude that a shard does not answer.
pub async fn paced_timeout<F: Future>(limit: Duration, work: F) -> Result<F::Output, Elapsed> {
    let set_deadline = |has_deadline| {
        METER
            .try_with(|meter| std::mem::replace(&mut meter.borrow_mut().has_deadline, has_deadline))
    };
    pace().await;
    let mut work = pin!(timeout(limit, work));
    poll_fn(|context| {
        let outer = set_deadline(true);
        let poll = work.as_mut().poll(context);
        let _ = outer.map(set_deadline);
        poll
    })
    .await
}

/// Measures the CPU time of the current thread, to within 250 µs. It does not use wall time,
/// because a caller would then be charged more whenever the machine is busy.
pub struct CpuStopwatch {
    started_at: Instant,
    cpu_at_start: Duration,
}

impl CpuStopwatch {
    /// Starts measuring the current thread.
    pub fn start() -> Self {
        let started_at = Instant::now();
        Self { started_at, cpu_at_start: uncharged_cpu_time(started_at) }
    }

    /// Returns the CPU time since the start, capped at the time that has passed on tokio's clock.
    ///
    /// In a simulation, no time passes on that clock during a poll. The result is then always zero,
    /// which keeps runs reproducible from their seed.
    pub fn elapsed(&self) -> Duration {
        let now = Instant::now();
        uncharged_cpu_time(now).saturating_sub(self.cpu_at_start).min(now - self.started_at)
    }

    /// Stops the stopwatch and returns the CPU time to charge. If this stopwatch ran inside another
    /// one, the outer one does not count that time again.
    pub fn finish(self) -> Duration {
        let time = self.elapsed();
        CHARGED_CPU_TIME.set(CHARGED_CPU_TIME.get() + time);
        time
    }
}

fn uncharged_cpu_time(now: Instant) -> Duration {
    thread_cpu_time(now).saturating_sub(CHARGED_CPU_TIME.get())
}

/// Returns the CPU time of this thread.
///
/// Reading the thread's CPU clock is a system call, which costs as much as a short poll. So for
/// [`CPU_READING_LIFETIME`] after a reading, the clock is not read again, and the thread is assumed
/// to have been running since that reading.
fn thread_cpu_time(now: Instant) -> Duration {
    if let Some((read_at, time)) = CPU_READING.get()
        && let Some(age) = now.checked_duration_since(read_at)
        && age < CPU_READING_LIFETIME
    {
        return time + age;
    }
    let time = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    CPU_READING.set(Some((now, time)));
    time
}

#[cfg(test)]
mod tests;
