//! The task that runs the push notification jobs (the *pusher*).
//!
//! It finds the users who need a job in two ways: from hints, which report new messages and changed
//! users, and from scans of whole slots. It runs a bounded number of jobs concurrently, at most one
//! per user.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use chat::{ConversationId, SLOTS, UserId};
use delivery::presence::Presence;
use parking_lot::Mutex;
use runtime::clock::{Clock, Entropy};
use runtime::config::PushConfig;
use runtime::cost::Budgets;
use runtime::outgoing::OutgoingHttp;
use runtime::pool::yield_periodically;
use shard::meta::cluster_view::ClusterView;
use shard::read::query::Shards;
use shard::work_queue::{DueQueue, LeaderSlots};
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use super::channels::{ChannelQueue, DelayQueue, MemberCheck, NewPosts};
use super::hints::PushHints;
use super::host_limit::HostLimiter;
use super::job::{JobResult, PushJob};
use super::remote_messages::{RemoteHints, RemoteMessages};
use super::schedule::{NextRun, Timer, UserRetries};
use super::sender::PushSender;
use super::services::PushServices;
use super::vapid::VapidKeySource;
use super::watches::{Invalidations, Watches};

/// Maximum number of concurrent jobs that are started because a timer is due. A job spends most of
/// its time waiting for external servers.
pub(super) const JOBS_MAX: usize = 512;
/// Maximum number of concurrent jobs for users that a scan found.
///
/// Scan jobs and timer jobs have separate limits, so that neither kind starves the other. Because
/// of the per-host request limit, at most half of the scan jobs can be waiting for one slow host.
const SCAN_JOBS_MAX: usize = JOBS_MAX / 2;
/// Maximum number of concurrent jobs for channels. It is below the per-host request limit, so that
/// other notifications can still be sent to the same host.
const CHANNEL_JOBS_MAX: usize = 96;
/// While this many channel jobs are running, a walk (a pass over a channel's members after a post)
/// starts no further job. The rest of `CHANNEL_JOBS_MAX` is reserved for members who were
/// mentioned.
const WALK_JOBS_MAX: usize = 64;
/// If a channel walk or a member check does not fit into its queue, a slot scan is requested
/// instead. The scan is delayed by this long, so that the queue can drain.
const CHANNEL_OVERFLOW_DELAY: Duration = Duration::from_secs(60);
/// How often the pusher collects its hints. However many messages a conversation gets between two
/// ticks, the pusher goes through its members only once.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of timers, at about 200 bytes each.
const TIMERS_MAX: usize = 100_000;
/// Maximum number of users whose retry state is kept. If a user's state is dropped, their
/// notifications are retried earlier than the backoff would allow.
const RETRY_USERS_MAX: usize = 100_000;

/// The dependencies of a [`Pusher`].
pub struct PusherDeps {
    /// Hints from shard events.
    pub hints: PushHints,
    /// Limits the CPU time of each user's jobs.
    pub budgets: Arc<Budgets>,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
    /// Reads the shards and routes commands to their leaders.
    pub shards: Shards,
    /// Whether a user is connected to any node.
    pub presence: Presence,
    /// Sends requests to push services and webhooks.
    pub http: Arc<dyn OutgoingHttp>,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The cluster's VAPID key for Web Push.
    pub key: VapidKeySource,
    /// The APNs and FCM clients.
    pub services: Arc<PushServices>,
    /// The `push` section of the node's config.
    pub settings: PushConfig,
}

/// The state shared by all push jobs.
pub(super) struct JobContext {
    pub(super) budgets: Arc<Budgets>,
    pub(super) cluster: ClusterView,
    pub(super) shards: Shards,
    pub(super) presence: Presence,
    pub(super) sender: PushSender,
    pub(super) host_limiter: HostLimiter,
    pub(super) watches: Arc<Mutex<Watches>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) settings: PushConfig,
}

/// The per-node task that sends push notifications.
pub struct Pusher {
    hints: PushHints,
    remote: RemoteMessages,
    context: Arc<JobContext>,
    cluster: ClusterView,
    /// The slots that this node led at the last tick.
    leader_slots: LeaderSlots,
    timers: DueQueue<Timer, Instant>,
    retries: BTreeMap<UserId, UserRetries>,
    /// The slots in which the pusher has seen a user with a push registration. Any other slot
    /// either has no such user, or has yet to be scanned.
    registered_slots: BTreeSet<u16>,
    /// The users of the slot that is being scanned who have not been checked yet.
    scanned: Vec<UserId>,
    /// The users who need a job because their phone shows an alert for a message that has since
    /// changed.
    ///
    /// One deletion in a channel can add all its members here, so these jobs count against the
    /// limit for scan jobs.
    rechecks: DelayQueue<UserId>,
    jobs: JoinSet<JobResult>,
    scan_jobs: JoinSet<JobResult>,
    channels: ChannelQueue,
    channel_jobs: JoinSet<JobResult>,
    /// The users who have a running job. The value says which job, if any, must run as soon as the
    /// running one has ended.
    running: HashMap<UserId, DeferredJob>,
    /// For users with a running job, the channels whose check has become due meanwhile.
    deferred_channels: HashMap<UserId, BTreeSet<ConversationId>>,
}

/// The job that became due for a user while another of their jobs was running. If several became
/// due, only one is kept: a later variant of this enum wins over an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DeferredJob {
    /// No job became due.
    None,
    /// A job that starts a grace period if it finds pending messages.
    BeforeGracePeriod,
    /// A job that runs after the grace period has elapsed, and so may push pending messages at
    /// once.
    AfterGracePeriod,
}

impl Pusher {
    /// Creates a pusher, which does nothing until it is run.
    pub fn new(deps: PusherDeps) -> Self {
        let PusherDeps { hints, cluster, shards, presence, http, clock, entropy, .. } = deps;
        let sender = PushSender {
            http,
            clock: Arc::clone(&clock),
            entropy: Arc::clone(&entropy),
            key: deps.key,
            services: deps.services,
            contact: deps.settings.contact.clone(),
        };
        let channels = ChannelQueue::new(deps.settings.grace_period());
        let rechecks = DelayQueue::new(deps.settings.grace_period());
        let context = JobContext {
            budgets: deps.budgets,
            cluster: cluster.clone(),
            shards: shards.clone(),
            presence,
            sender,
            host_limiter: HostLimiter::default(),
            watches: Arc::clone(&hints.watches),
            clock,
            entropy,
            settings: deps.settings,
        };
        Self {
            hints,
            remote: RemoteMessages::new(shards),
            context: Arc::new(context),
            cluster,
            leader_slots: LeaderSlots::default(),
            timers: DueQueue::new("push", TIMERS_MAX, Instant::now()),
            retries: BTreeMap::new(),
            registered_slots: BTreeSet::new(),
            scanned: Vec::new(),
            rechecks,
            jobs: JoinSet::new(),
            scan_jobs: JoinSet::new(),
            channels,
            channel_jobs: JoinSet::new(),
            running: HashMap::new(),
            deferred_channels: HashMap::new(),
        }
    }

    /// Sends push notifications until `stop` is cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.event_loop()).await;
        self.jobs.shutdown().await;
        self.scan_jobs.shutdown().await;
        self.channel_jobs.shutdown().await;
        self.channels.shutdown().await;
        self.remote.shutdown().await;
    }

    async fn event_loop(&mut self) {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.start_due_jobs();
            self.start_due_checks();
            self.scan_step();
            self.start_due_rechecks();
            let can_walk = self.channel_jobs.len() < WALK_JOBS_MAX;
            let due = self.timers.next_at().filter(|_| self.jobs.len() < JOBS_MAX);
            let can_scan = self.scan_jobs.len() < SCAN_JOBS_MAX
                && (!self.scanned.is_empty() || self.timers.is_scanning());
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.tick().await;
                    // Restart the interval, so that after a long tick the other branches get time
                    // to run before the next tick.
                    ticks.reset();
                }
                Some(result) = self.jobs.join_next() => self.handle_job_result(result),
                Some(result) = self.scan_jobs.join_next() => self.handle_job_result(result),
                Some(result) = self.channel_jobs.join_next() => self.handle_job_result(result),
                Some(hints) = self.remote.next_hints() => self.handle_remote_hints(hints),
                () = sleep_until_due(due) => {}
                Some(member) = self.channels.next_walked_member(), if can_walk => {
                    self.start_channel_job(member);
                }
                () = yield_now(), if can_scan => {}
            }
        }
    }

    /// Refreshes which slots this node leads, and starts the grace period of every user for whom a
    /// hint has arrived. Reads no rows.
    async fn tick(&mut self) {
        self.leader_slots = self.cluster.leader_slots();
        self.start_due_jobs();
        metrics::gauge!("synod_push_backlog").set(self.backlog() as f64);
        let now = Instant::now();
        let grace = NextRun { at: now + self.context.settings.grace_period(), grace_elapsed: true };
        for user in self.timers.take_dirty(&self.hints.users, now) {
            self.mark_registered(user.slot());
            self.handle_hint(&user, grace);
        }
        let invalidations = self.hints.watches.lock().take_invalidations();
        self.handle_invalidations(invalidations);
        self.remote.wants_invalidations = !self.hints.watches.lock().is_empty();
        let messages = self.hints.take_messages();
        if messages.overflows > 0 {
            self.timers.count_overflows(messages.overflows);
            self.timers.request_scan(0..SLOTS, now);
        }
        self.handle_posts(messages.posts);
        self.channels.start_due_walks(&self.context.shards);
        let mut count = 0;
        for recipients in messages.conversations.into_values() {
            for user in recipients.iter() {
                self.handle_hint(user, grace);
                yield_periodically(count).await;
                count += 1;
            }
        }
        let mut user_slots = self.leader_slots.0.clone();
        user_slots.retain(|slots| self.registered_slots.range(slots.clone()).next().is_some());
        if self.remote.tick(&user_slots) {
            self.timers.request_scan(0..SLOTS, now);
        }
        self.timers.start_scan(now, &self.leader_slots);
    }

    fn handle_remote_hints(&mut self, hints: RemoteHints) {
        let RemoteHints { users, posts, invalidations, scan } = hints;
        let now = Instant::now();
        let grace = NextRun { at: now + self.context.settings.grace_period(), grace_elapsed: true };
        users.iter().for_each(|user| self.handle_hint(user, grace));
        self.timers.request_scan(scan.into_iter().flatten(), now);
        self.handle_posts(posts);
        self.handle_invalidations(invalidations);
    }

    /// Schedules the jobs that correct outdated alerts. They wait for a grace period, so that a
    /// user who is actively reading causes few corrections.
    fn handle_invalidations(&mut self, mut invalidations: Invalidations) {
        let watches = self.hints.watches.lock();
        let viewers = watches.viewers(&invalidations);
        invalidations.users.retain(|user| watches.contains(user));
        drop(watches);
        viewers.into_iter().for_each(|user| self.rechecks.push(user));
        let at = Instant::now() + self.context.settings.grace_period();
        for user in invalidations.users {
            if self.keep_watching(&user) {
                self.set_timer(user, NextRun { at, grace_elapsed: false });
            }
        }
    }

    /// Returns whether this node still leads the shard of `user`, who is being watched. If not,
    /// this stops watching the user. Should this node become the leader again, a scan finds the
    /// user.
    fn keep_watching(&mut self, user: &UserId) -> bool {
        let is_led = self.check_here_or_defer(user.slot());
        if !is_led {
            self.hints.watches.lock().unwatch(user);
        }
        is_led
    }

    fn start_due_rechecks(&mut self) {
        let now = Instant::now();
        while self.scan_jobs.len() < SCAN_JOBS_MAX
            && let Some(user) = self.rechecks.pop_due(now)
        {
            if self.keep_watching(&user)
                && let Some(job) = self.prepare_job(Timer { user, grace_elapsed: false })
            {
                self.scan_jobs.spawn(job.run());
            }
        }
    }

    fn handle_posts(&mut self, NewPosts { channels, mentions }: NewPosts) {
        let count = channels.len();
        let accepted = channels.into_iter().filter(|id| self.channels.request_walk(*id)).count();
        if accepted < count {
            self.timers.count_overflows((count - accepted) as u64);
            self.timers.request_scan(0..SLOTS, Instant::now() + CHANNEL_OVERFLOW_DELAY);
        }
        mentions.into_iter().for_each(|check| self.request_check(check));
    }

    fn request_check(&mut self, check: MemberCheck) {
        let slot = check.user.slot();
        if !self.channels.request_check(check) {
            self.timers.count_overflows(1);
            self.timers.request_scan([slot], Instant::now() + CHANNEL_OVERFLOW_DELAY);
        }
    }

    /// Returns how many checks are known to be due and have not started.
    fn backlog(&self) -> usize {
        self.timers.due_count(Instant::now()) + self.scanned.len()
    }

    fn mark_registered(&mut self, slot: u16) {
        self.registered_slots.insert(slot);
        self.hints.record_messages();
    }

    fn handle_hint(&mut self, user: &UserId, grace: NextRun) {
        if self.check_here_or_defer(user.slot()) {
            self.set_timer(user.clone(), grace);
        }
    }

    /// Returns whether this node must check users in `slot`. It must if it leads the slot, and some
    /// user in the slot may have a push registration.
    ///
    /// If such a user may exist but another node leads the slot, this requests a scan of the slot,
    /// in case this node becomes its leader.
    fn check_here_or_defer(&mut self, slot: u16) -> bool {
        let is_registered = self.registered_slots.contains(&slot);
        let is_led = self.leader_slots.contains(slot);
        if is_registered && !is_led {
            self.timers.request_scan([slot], Instant::now());
        }
        is_registered && is_led
    }

    /// Schedules a job, unless the same timer is already set to an earlier time.
    fn set_timer(&mut self, user: UserId, NextRun { at, grace_elapsed }: NextRun) {
        self.timers.insert(Timer { user, grace_elapsed }, at);
    }

    fn handle_job_result(&mut self, result: Result<JobResult, JoinError>) {
        let JobResult { user, retries, next, channels } =
            result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        let deferred = self.running.remove(&user).filter(|job| *job != DeferredJob::None);
        let has_deferred_job = deferred.is_some();
        let deferred = deferred.map(|job| NextRun {
            at: Instant::now(),
            grace_elapsed: job == DeferredJob::AfterGracePeriod,
        });
        for next in next.into_iter().chain(deferred) {
            self.set_timer(user.clone(), next);
        }
        for channel in channels {
            // Skip the check if a walk over the channel's members is waiting to start, because that
            // walk will reach this member anyway. Without this rule, a busy channel would cause a
            // chain of notifications: the follow-up job of each one would find a new post and cause
            // the next.
            if !self.channels.has_waiting_walk(channel) {
                self.request_check(MemberCheck { user: user.clone(), channel });
            }
        }
        self.keep_retries(user.clone(), retries);
        // A user has only one job at a time, so channel checks that became due during this job were
        // deferred. Their grace period has already passed, so they need not wait again. If
        // `may_start` is true, the first check starts a job, and the others are deferred again
        // until that job ends. Otherwise they all go back into the queue.
        let may_start = !has_deferred_job && self.channel_jobs.len() < CHANNEL_JOBS_MAX;
        for channel in self.deferred_channels.remove(&user).unwrap_or_default() {
            let check = MemberCheck { user: user.clone(), channel };
            if may_start { self.start_channel_job(check) } else { self.request_check(check) }
        }
    }

    fn keep_retries(&mut self, user: UserId, retries: UserRetries) {
        if retries.is_empty() {
            return;
        }
        if self.retries.len() >= RETRY_USERS_MAX {
            // The map is full, so drop an arbitrary user's retry state. That state may well be
            // unused already, because another node may now serve the user.
            self.timers.count_overflows(1);
            self.retries.pop_first();
        }
        self.retries.insert(user, retries);
    }

    /// Returns the job for the user of `timer`. If a job for that user is already running, this
    /// defers the new job and returns `None`.
    fn prepare_job(&mut self, Timer { user, grace_elapsed }: Timer) -> Option<PushJob> {
        if let Some(deferred) = self.running.get_mut(&user) {
            let job = if grace_elapsed {
                DeferredJob::AfterGracePeriod
            } else {
                DeferredJob::BeforeGracePeriod
            };
            *deferred = job.max(*deferred);
            return None;
        }
        self.running.insert(user.clone(), DeferredJob::None);
        let retries = self.retries.remove(&user).unwrap_or_default();
        Some(PushJob {
            context: Arc::clone(&self.context),
            user,
            grace_elapsed,
            channel: None,
            badge: Default::default(),
            retries,
        })
    }

    fn start_due_jobs(&mut self) {
        let now = Instant::now();
        while self.jobs.len() < JOBS_MAX
            && let Some(timer) = self.timers.pop_due(now, &self.leader_slots)
        {
            if let Some(job) = self.prepare_job(timer) {
                self.jobs.spawn(job.run());
            }
        }
    }

    fn start_due_checks(&mut self) {
        let now = Instant::now();
        while self.channel_jobs.len() < CHANNEL_JOBS_MAX
            && let Some(check) = self.channels.pop_due_check(now)
        {
            self.start_channel_job(check);
        }
    }

    /// Starts the job for one member of a channel, or defers it if the user has one running.
    fn start_channel_job(&mut self, check: MemberCheck) {
        if self.running.contains_key(&check.user) {
            self.deferred_channels.entry(check.user).or_default().insert(check.channel);
        } else if self.check_here_or_defer(check.user.slot())
            && let Some(job) = self.prepare_job(Timer { user: check.user, grace_elapsed: true })
        {
            self.channel_jobs.spawn(PushJob { channel: Some(check.channel), ..job }.run());
        }
    }

    /// Starts a job for the next user that the scan has found. If no such user is left, it first
    /// scans one more slot.
    fn scan_step(&mut self) {
        if self.scanned.is_empty() {
            let shards = &self.context.shards;
            let now = Instant::now();
            self.scanned =
                self.timers.scan_next_slot(shards, now, |shard, slot| shard.push_users(slot));
            if let Some(slot) = self.scanned.first().map(UserId::slot) {
                self.mark_registered(slot);
            }
        }
        if self.scan_jobs.len() < SCAN_JOBS_MAX
            && let Some(user) = self.scanned.pop()
            && let Some(job) = self.prepare_job(Timer { user, grace_elapsed: false })
        {
            self.scan_jobs.spawn(job.run());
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
