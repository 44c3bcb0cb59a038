//! The push task. It schedules jobs from hints and from the sweep, and runs a bounded number of
//! them concurrently, at most one per user.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use chat::{SLOTS, UserId};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use super::IsSlotLeader;
use super::hints::PushHints;
use super::host_limit::HostLimiter;
use super::http_client::PushHttpClient;
use super::job::{JobResult, PushJob};
use super::schedule::{JobSchedule, NextRun};
use super::sender::PushSender;
use super::services::PushServices;
use super::vapid::VapidKeySource;
use crate::delivery::presence::Presence;
use crate::runtime::clock::{Clock, Entropy};
use crate::runtime::config::PushConfig;
use crate::shard::history::Replica;
use crate::shard::router::Router;

/// Maximum number of concurrent jobs. A job mostly waits for external servers.
pub(super) const JOBS_MAX: usize = 512;
/// Interval between sweep steps. Each step covers enough users to finish the pass in the configured
/// time.
const SWEEP_STEP_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of jobs that one sweep step schedules. At 0.3 ms for a user with fifty
/// conversations, this uses a sixth of a core. If the node leads more than 15,360 registered users,
/// a pass takes longer than the default 30 s.
const SWEEP_STEP_JOBS_MAX: usize = 128;
/// Slots per step of the registration scan. A step takes a few milliseconds, and a full scan eight
/// seconds.
const SCAN_SLOTS_PER_STEP: u16 = 512;
/// Interval between registration scans. Events keep the set current, so this is only a safety net.
const RESCAN_INTERVAL: Duration = Duration::from_secs(600);
/// The sweep skips a user for this long per row that their last job read, but for at most one pass.
/// Reading a row takes a few microseconds, so sweeping one account costs at most about 1% of a
/// core.
const COOLDOWN_PER_ROW: Duration = Duration::from_micros(500);

/// Returns how long a device may be offline before its session lapses, according to the current
/// cluster settings.
pub(crate) type SessionIdleTimeoutFn = Arc<dyn Fn() -> Duration + Send + Sync>;

const _: () = assert!(
    SLOTS.is_multiple_of(SCAN_SLOTS_PER_STEP),
    "the slots must divide evenly into scan steps"
);

/// The dependencies of a [`Pusher`].
pub(crate) struct PusherDeps {
    /// Hints from shard events.
    pub(crate) hints: PushHints,
    /// Whether this node leads a slot's shard.
    pub(crate) is_leader: IsSlotLeader,
    /// Applied state on this node.
    pub(crate) replica: Arc<dyn Replica>,
    /// Routes commands to the shard leaders.
    pub(crate) router: Router,
    /// Whether a user is connected to any node.
    pub(crate) presence: Presence,
    /// Sends requests to push services and webhooks.
    pub(crate) http: Arc<dyn PushHttpClient>,
    /// Wall time.
    pub(crate) clock: Arc<dyn Clock>,
    /// Randomness.
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The cluster's VAPID key for Web Push.
    pub(crate) key: VapidKeySource,
    /// The APNs and FCM clients.
    pub(crate) services: Arc<PushServices>,
    /// The `push` section of the node's config.
    pub(crate) settings: PushConfig,
    /// When a registration lapses with its session.
    pub(crate) session_idle_timeout: SessionIdleTimeoutFn,
}

/// The state shared by all push jobs.
pub(super) struct JobContext {
    pub(super) is_leader: IsSlotLeader,
    pub(super) replica: Arc<dyn Replica>,
    pub(super) router: Router,
    pub(super) presence: Presence,
    pub(super) sender: PushSender,
    pub(super) host_limiter: HostLimiter,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) settings: PushConfig,
    pub(super) session_idle_timeout: SessionIdleTimeoutFn,
}

/// The per-node task that sends push notifications.
pub(crate) struct Pusher {
    hints: PushHints,
    context: Arc<JobContext>,
    schedule: JobSchedule,
    jobs: JoinSet<JobResult>,
    /// The users with a running job. The value is `Some(grace_elapsed)` if another job became due
    /// meanwhile; it runs right afterwards.
    running: HashMap<UserId, Option<bool>>,
    sweep: SweepState,
}

/// The progress of the sweep over all registered users, and of the table scan that finds them.
struct SweepState {
    /// The last user covered by the current pass.
    last: Option<UserId>,
    /// The next slot to scan.
    scan_slot: u16,
    /// When the next scan starts.
    next_scan_at: Instant,
    /// Users whose last job was expensive, and until when the sweep skips them. Hints still apply.
    cooldowns: HashMap<UserId, Instant>,
}

impl Pusher {
    pub(crate) fn new(deps: PusherDeps) -> Self {
        let PusherDeps {
            hints, is_leader, replica, router, presence, http, clock, entropy, ..
        } = deps;
        let sender = PushSender {
            http,
            replica: Arc::clone(&replica),
            clock: Arc::clone(&clock),
            entropy: Arc::clone(&entropy),
            key: deps.key,
            services: deps.services,
            contact: deps.settings.contact.clone(),
        };
        let context = JobContext {
            is_leader,
            replica,
            router,
            presence,
            sender,
            host_limiter: HostLimiter::default(),
            clock,
            entropy,
            settings: deps.settings,
            session_idle_timeout: deps.session_idle_timeout,
        };
        Self {
            hints,
            context: Arc::new(context),
            schedule: JobSchedule::default(),
            jobs: JoinSet::new(),
            running: HashMap::new(),
            sweep: SweepState {
                last: None,
                scan_slot: 0,
                next_scan_at: Instant::now(),
                cooldowns: HashMap::new(),
            },
        }
    }

    /// Sends push notifications until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.event_loop()).await;
        self.jobs.shutdown().await;
    }

    async fn event_loop(&mut self) {
        let mut ticks = interval(SWEEP_STEP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let hints = self.hints.clone();
        loop {
            let due = self.schedule.next_at().filter(|_| self.jobs.len() < JOBS_MAX);
            tokio::select! {
                users = hints.next_hints() => self.handle_hints(users),
                Some(result) = self.jobs.join_next() => match result {
                    Ok(result) => self.handle_job_result(result),
                    Err(error) => std::panic::resume_unwind(error.into_panic()),
                },
                () = sleep_until_due(due) => self.start_due_jobs(),
                _ = ticks.tick() => self.sweep_step(),
            }
        }
    }

    fn handle_hints(&mut self, users: std::collections::BTreeSet<UserId>) {
        let at = Instant::now() + self.context.settings.grace_period();
        for user in users.into_iter().filter(|user| (self.context.is_leader)(user.slot())) {
            self.schedule.insert(user, NextRun { at, grace_elapsed: true });
        }
    }

    fn handle_job_result(&mut self, result: JobResult) {
        let JobResult { user, retries, next, rows } = result;
        let cooldown = COOLDOWN_PER_ROW.saturating_mul(u32::try_from(rows).unwrap_or(u32::MAX));
        if cooldown > SWEEP_STEP_INTERVAL {
            let until = Instant::now() + cooldown.min(self.context.settings.sweep_interval());
            self.sweep.cooldowns.insert(user.clone(), until);
        }
        let deferred = self.running.remove(&user).flatten();
        let deferred = deferred.map(|grace_elapsed| NextRun { at: Instant::now(), grace_elapsed });
        self.schedule.store_retries(user.clone(), retries);
        for next in next.into_iter().chain(deferred) {
            self.schedule.insert(user.clone(), next);
        }
    }

    fn start_due_jobs(&mut self) {
        let now = Instant::now();
        while self.jobs.len() < JOBS_MAX
            && let Some((user, grace_elapsed)) = self.schedule.take_due(now)
        {
            if let Some(deferred) = self.running.get_mut(&user) {
                *deferred = Some(grace_elapsed || *deferred == Some(true));
                continue;
            }
            self.running.insert(user.clone(), None);
            let (context, retries) = (Arc::clone(&self.context), self.schedule.take_retries(&user));
            self.jobs.spawn(PushJob { context, user, grace_elapsed, retries }.run());
        }
    }

    /// Runs one sweep step: schedules jobs for the next registered users whose shards this node
    /// leads.
    fn sweep_step(&mut self) {
        self.scan_step();
        let step = self.users_per_step();
        let mut users = self.hints.registered_after(self.sweep.last.as_ref(), step);
        if users.is_empty() {
            users = self.hints.registered_after(None, step);
        }
        let (at, mut scheduled) = (Instant::now(), 0);
        self.sweep.cooldowns.retain(|_, until| *until > at);
        for user in users {
            if (self.context.is_leader)(user.slot()) && !self.sweep.cooldowns.contains_key(&user) {
                if scheduled == SWEEP_STEP_JOBS_MAX {
                    // The next step resumes here.
                    return;
                }
                scheduled += 1;
                self.schedule.insert(user.clone(), NextRun { at, grace_elapsed: false });
            }
            self.sweep.last = Some(user);
        }
    }

    /// Returns how many users a sweep step covers. It is recomputed for each step because the
    /// number of users can grow greatly during a pass.
    fn users_per_step(&self) -> usize {
        let steps = (self.context.settings.sweep_interval().as_millis()
            / SWEEP_STEP_INTERVAL.as_millis())
        .max(1);
        self.hints.registered_count().div_ceil(usize::try_from(steps).unwrap_or(usize::MAX))
    }

    /// Runs one step of the table scan that finds the users with registrations.
    fn scan_step(&mut self) {
        let now = Instant::now();
        if self.hints.take_state_replaced() {
            (self.sweep.scan_slot, self.sweep.next_scan_at) = (0, now);
        }
        if now < self.sweep.next_scan_at {
            return;
        }
        let end = (self.sweep.scan_slot + SCAN_SLOTS_PER_STEP).min(SLOTS);
        for slot in self.context.replica.occupied_slots(self.sweep.scan_slot..end) {
            match self.context.replica.push_users(slot) {
                Ok(users) => users.iter().for_each(|user| self.hints.add_registered(user)),
                // Logging is enough: the shard's state machine uses the same tables and stops the
                // process at its next write.
                Err(error) => {
                    tracing::error!(%error, "cannot scan the local replica for push registrations")
                }
            }
        }
        self.sweep.scan_slot = end % SLOTS;
        if end == SLOTS {
            self.sweep.next_scan_at = now + RESCAN_INTERVAL;
        }
    }
}

/// Sleeps until `due`, or forever if it is `None`.
async fn sleep_until_due(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
