//! Tracks how much of the node's CPU time and how many bytes of the Raft log each payer has used. A
//! *payer* is the party that work is charged to, such as a user or an IP address.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use transport::TokenBucket;

use super::Payer;
use crate::config::{LimitsConfig, RateLimit};
use crate::stats;

/// Maximum number of payers tracked. Beyond it, the least recently used payer is forgotten, which
/// at worst gives that payer a fresh budget.
const PAYERS_MAX: usize = 65_536;
/// Limits how fast a payer can spend its burst of CPU time, as a multiple of its sustained rate,
/// like the peak rate of RFC 2698.
///
/// If a payer could spend its whole burst at once, it would stall all other payers.
const PEAK_RATE_FACTOR: u32 = 2;
/// The CPU time that a payer may use at once before the peak rate applies, in milliseconds.
const PEAK_BURST_MS: u32 = 10;
/// The interval between the wakeups of one payer's waiting tasks. If they all woke at once, they
/// would cause a new burst.
const WAKE_INTERVAL: Duration = Duration::from_micros(250);
/// The longest that a task keeps sleeping after its payer's debt is paid off.
///
/// Each queued task gets a later wakeup time than the previous task, even if the previous task has
/// stopped waiting. This limit caps the resulting delay, however many tasks were queued.
const WAKE_QUEUE_MAX: Duration = Duration::from_secs(1);

/// The CPU time charged, in nanoseconds, to users, backends and clients without a credential.
static CPU_CHARGED: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];

/// Returns the CPU time that this process has charged to each kind of caller.
pub fn cpu_charged() -> impl Iterator<Item = (&'static str, Duration)> {
    let times = CPU_CHARGED.iter().map(|total| Duration::from_nanos(total.load(Ordering::Relaxed)));
    ["user", "backend", "anonymous"].into_iter().zip(times)
}

/// A payer's token buckets. They are charged after the work is done, and can therefore be in debt.
#[derive(Debug)]
struct Buckets {
    cpu: TokenBucket,
    peak_cpu: TokenBucket,
    log: TokenBucket,
    /// The wakeup time of the task that was queued most recently.
    last_wake_at: Instant,
}

/// Returns the rates of `cpu`, `peak_cpu` and `log`.
fn rates(limits: &LimitsConfig) -> [RateLimit; 3] {
    let per_second = limits.cpu_ms.per_second.saturating_mul(PEAK_RATE_FACTOR);
    [limits.cpu_ms, RateLimit { per_second, burst: PEAK_BURST_MS }, limits.log_bytes]
}

/// What one payer has used on this node, shared by all of its requests and connections.
#[derive(Debug)]
pub struct Budget {
    /// `None` if the payer is not limited.
    buckets: Option<Mutex<Buckets>>,
    cpu_used: Mutex<Duration>,
    cpu_metric: Option<&'static AtomicU64>,
}

impl Budget {
    fn new(payer: &Payer, limits: &LimitsConfig) -> Self {
        let [user, backend, anonymous] = &CPU_CHARGED;
        let cpu_metric = match payer {
            Payer::User(_) | Payer::AssetLinks(_) | Payer::Jobs(_) => Some(user),
            Payer::Address(_) | Payer::NewConnections(_) => Some(anonymous),
            // API keys and operators act for the whole application, so they may use all of the
            // node's capacity.
            Payer::ApiKey(_) | Payer::Operator(_) => {
                return Self { cpu_metric: Some(backend), ..Self::unlimited() };
            }
        };
        let now = Instant::now();
        let [cpu, peak_cpu, log] =
            rates(limits).map(|rate| TokenBucket::new(rate.per_second.into(), rate.burst.into()));
        let buckets = Some(Mutex::new(Buckets { cpu, peak_cpu, log, last_wake_at: now }));
        Self { buckets, cpu_used: Mutex::default(), cpu_metric }
    }

    /// Creates a budget that counts usage but never limits it.
    pub(super) fn unlimited() -> Self {
        Self { buckets: None, cpu_used: Mutex::default(), cpu_metric: None }
    }

    /// Returns all CPU time that was ever charged.
    pub fn cpu_used(&self) -> Duration {
        *self.cpu_used.lock()
    }

    /// Charges `time` against `limits.cpu_ms`. This may put the payer in debt.
    pub fn charge_cpu(&self, time: Duration) {
        *self.cpu_used.lock() += time;
        if let Some(total) = self.cpu_metric {
            total.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
        }
        if let Some(buckets) = &self.buckets {
            let mut buckets = buckets.lock();
            let now = Instant::now();
            let ms = time.as_secs_f64() * 1e3;
            buckets.cpu.charge(now, ms);
            buckets.peak_cpu.charge(now, ms);
        }
    }

    /// Charges `bytes` against `limits.log_bytes`. This may put the payer in debt.
    pub fn charge_log(&self, bytes: usize) {
        if let Some(buckets) = &self.buckets {
            buckets.lock().log.charge(Instant::now(), bytes as f64);
        }
    }

    /// Returns the time at which the payer will be within `limits.cpu_ms` again, or `None` if it is
    /// within the limit now.
    pub fn cpu_available_at(&self) -> Option<Instant> {
        let buckets = self.buckets.as_ref()?.lock();
        let now = Instant::now();
        buckets.cpu.debt_paid_at(now).max(buckets.peak_cpu.debt_paid_at(now))
    }

    /// Returns the time at which the payer will be within `limits.log_bytes` again, or `None` if it
    /// is within the limit now.
    pub fn log_available_at(&self) -> Option<Instant> {
        self.buckets.as_ref()?.lock().log.debt_paid_at(Instant::now())
    }

    /// Returns whether the payer is above either limit.
    pub fn is_in_debt(&self) -> bool {
        self.cpu_available_at().or(self.log_available_at()).is_some()
    }

    /// Waits until the payer is within `limits.cpu_ms`.
    pub async fn wait_for_cpu(&self) {
        while let Some(wake_at) = self.queue_for_cpu() {
            sleep_until(wake_at).await;
        }
    }

    /// Waits until the payer no longer exceeds `limits.log_bytes`, the rate limit on bytes proposed
    /// to the Raft log.
    pub async fn wait_for_log(&self) {
        while let Some(available_at) = self.log_available_at() {
            stats::LOG_THROTTLED.increment(1);
            sleep_until(available_at).await;
        }
    }

    /// If the payer is above `limits.cpu_ms`, queues a task behind the payer's other waiting tasks
    /// and returns the time at which the task should check again.
    ///
    /// Each task just gets a slightly later wakeup time than the previous task. A lock would not
    /// work as the queue, because a connection that is blocked in a write does not poll its other
    /// futures. If one of those futures were next in line for the lock, it would hold up all tasks
    /// behind it.
    pub(super) fn queue_for_cpu(&self) -> Option<Instant> {
        let available_at = self.cpu_available_at()?;
        stats::CPU_THROTTLED.increment(1);
        let last_wake_at = &mut self.buckets.as_ref()?.lock().last_wake_at;
        *last_wake_at =
            (*last_wake_at + WAKE_INTERVAL).clamp(available_at, available_at + WAKE_QUEUE_MAX);
        Some(*last_wake_at)
    }
}

/// The budgets of a node's recent payers.
#[derive(Debug)]
pub struct Budgets(Mutex<BudgetTable>);

#[derive(Debug)]
struct BudgetTable {
    limits: LimitsConfig,
    by_payer: LruCache<Payer, Arc<Budget>>,
}

impl Budgets {
    /// Creates a table in which no payer has used anything.
    pub fn new(limits: &LimitsConfig) -> Self {
        Self(Mutex::new(BudgetTable { limits: *limits, by_payer: LruCache::unbounded() }))
    }

    /// Returns the budget of `payer`.
    pub fn of(&self, payer: &Payer) -> Arc<Budget> {
        let BudgetTable { limits, by_payer } = &mut *self.0.lock();
        let new_budget = || Arc::new(Budget::new(payer, limits));
        let budget = Arc::clone(by_payer.get_or_insert_ref(payer, new_budget));
        if by_payer.len() > PAYERS_MAX {
            by_payer.pop_lru();
        }
        budget
    }

    /// Returns the limits that apply now.
    pub fn limits(&self) -> LimitsConfig {
        self.0.lock().limits
    }

    /// Applies new limits, including to the budgets of open connections. Existing debts are kept.
    pub fn set_limits(&self, limits: &LimitsConfig) {
        let mut table = self.0.lock();
        table.limits = *limits;
        for buckets in table.by_payer.iter().filter_map(|(_, budget)| budget.buckets.as_ref()) {
            let Buckets { cpu, peak_cpu, log, .. } = &mut *buckets.lock();
            for (bucket, rate) in [cpu, peak_cpu, log].into_iter().zip(rates(limits)) {
                bucket.set_rate(Instant::now(), rate.per_second.into(), rate.burst.into());
            }
        }
    }
}
