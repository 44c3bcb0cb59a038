//! The task that checks conversations in the order in which their messages expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::{ConversationId, Retention, SLOTS, Timestamp};
use futures::stream::{FuturesUnordered, StreamExt as _};
use runtime::clock::Clock;
use runtime::pool::yield_periodically;
use shard::meta::cluster_view::ClusterView;
use shard::work_queue::{DueQueue, LeaderSlots};
use store::StoreError;
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::check::{CheckResult, RetentionChecker};
use super::hints::RetentionHints;

/// How often the worker reads the clock and its hints. The messages of a conversation that expire
/// between two ticks share a command.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of conversations in the queue, at about 150 bytes each.
const QUEUED_MAX: usize = 1 << 18;
/// Maximum number of concurrent checks. The limit applies separately to conversations that are due
/// and to those that a scan has found, so that neither kind starves the other.
const CHECKS_MAX: usize = 64;
/// When a check finds that expiry is running late, the lag metric keeps reporting that lag for this
/// long. This covers the time until a failed command is retried.
const LAG_WINDOW: Duration = Duration::from_secs(3);

/// The per-node task that erases expired messages.
pub struct RetentionWorker {
    /// The conversations that the worker has yet to check. Shard events add to this set.
    pub hints: RetentionHints,
    /// Expires the messages of one conversation.
    pub checker: RetentionChecker,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
}

/// What the worker has to check, as of its last tick. Due times are wall times, so they stay correct
/// when the clock is stepped forward.
struct Schedule {
    now: Timestamp,
    leader_slots: LeaderSlots,
    cluster_retention: Option<Retention>,
    queue: DueQueue<ConversationId, Timestamp>,
    /// The unchecked conversations of the slot that is being scanned.
    scanned: Vec<ConversationId>,
    /// The conversations that are being checked, each with a flag that says whether it has become
    /// due again meanwhile.
    running: BTreeMap<ConversationId, bool>,
    /// The greatest lag that a recent check found, in milliseconds, and the time at which it was
    /// found.
    recent_lag: (u64, Instant),
}

impl Schedule {
    fn new(capacity: usize, now: Timestamp) -> Self {
        Self {
            now,
            leader_slots: LeaderSlots::default(),
            cluster_retention: None,
            queue: DueQueue::new("retention", capacity, now),
            scanned: Vec::new(),
            running: BTreeMap::new(),
            recent_lag: (0, Instant::now()),
        }
    }

    /// Returns whether a check of `id` may start. If one is already running, returns `false`, and
    /// arranges for another check to follow that one.
    fn start_check(&mut self, id: ConversationId) -> bool {
        !*self.running.entry(id).and_modify(|again| *again = true).or_insert(false)
    }

    fn finish_check(&mut self, id: ConversationId, result: &CheckResult) {
        let again = self.running.remove(&id) == Some(true);
        if let Some(at) = if again { Some(self.now) } else { result.next } {
            self.queue.insert(id, at);
        }
        let lag = self.age_ms(result.overdue_since);
        if lag >= self.recent_lag_ms() {
            self.recent_lag = (lag, Instant::now());
        }
    }

    /// Returns the lag: how long ago the oldest known message that has not been erased yet should
    /// have expired.
    fn lag(&self) -> Duration {
        Duration::from_millis(self.age_ms(self.queue.next_at()).max(self.recent_lag_ms()))
    }

    fn recent_lag_ms(&self) -> u64 {
        let (lag, found_at) = self.recent_lag;
        if found_at.elapsed() < LAG_WINDOW { lag } else { 0 }
    }

    fn age_ms(&self, time: Option<Timestamp>) -> u64 {
        time.map_or(0, |time| self.now.0.saturating_sub(time.0))
    }
}

impl RetentionWorker {
    /// Erases expired messages until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.run_checks(QUEUED_MAX)).await;
    }

    async fn run_checks(&self, capacity: usize) {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut schedule = Schedule::new(capacity, self.clock.now());
        let mut due_checks = FuturesUnordered::new();
        let mut scan_checks = FuturesUnordered::new();
        for iteration in 0.. {
            // A check that proposes nothing never awaits, so yield to other tasks now and then.
            yield_periodically(iteration).await;
            let now = schedule.now;
            let cluster_retention = schedule.cluster_retention;
            while due_checks.len() < CHECKS_MAX
                && let Some(id) = schedule.queue.pop_due(now, &schedule.leader_slots)
            {
                if schedule.start_check(id) {
                    due_checks.push(self.check(id, now, cluster_retention));
                }
            }
            if scan_checks.len() < CHECKS_MAX
                && let Some(id) = self.scan_step(&mut schedule)
                && schedule.start_check(id)
            {
                scan_checks.push(self.check(id, now, cluster_retention));
            }
            let can_scan = scan_checks.len() < CHECKS_MAX
                && (!schedule.scanned.is_empty() || schedule.queue.is_scanning());
            tokio::select! {
                biased;
                _ = ticks.tick() => self.tick(&mut schedule),
                // Poll the due checks before the checks of the scan. The scan may have a finished
                // check ready in every iteration, and would otherwise starve the due checks.
                Some((id, result)) = due_checks.next() => schedule.finish_check(id, &result),
                Some((id, result)) = scan_checks.next() => schedule.finish_check(id, &result),
                () = yield_now(), if can_scan => {}
            }
        }
    }

    /// Updates `schedule` from the clock, the cluster's retention setting, the slots that this node
    /// leads, and the hints. Reads no rows.
    fn tick(&self, schedule: &mut Schedule) {
        // Report the lag before advancing `schedule.now`, while it still holds the time of the last
        // tick. Only work that was already due at that tick, and is still not done, then counts as
        // lag.
        metrics::gauge!("synod_retention_lag_seconds").set(schedule.lag().as_secs_f64());
        let now = self.clock.now();
        let seconds = self.cluster.settings().message_retention.as_secs();
        let cluster_retention = (seconds > 0).then_some(Retention(seconds));
        // Scan all slots again if the cluster's retention period has changed, or if the clock was
        // stepped back. The second case matters because work that was queued as due immediately has
        // the old, later time as its due time. Without a scan, it would wait until the clock
        // reaches that time again.
        if now < schedule.now || cluster_retention != schedule.cluster_retention {
            schedule.queue.request_scan(0..SLOTS, now);
        }
        schedule.now = now;
        schedule.cluster_retention = cluster_retention;
        schedule.leader_slots = self.cluster.leader_slots();
        for id in schedule.queue.take_dirty(&self.hints.0, now) {
            schedule.queue.insert(id, now);
        }
        schedule.queue.start_scan(now, &schedule.leader_slots);
    }

    /// Returns the next conversation that the scan has found. If none is waiting, this scans at
    /// most one more slot.
    fn scan_step(&self, schedule: &mut Schedule) -> Option<ConversationId> {
        if schedule.scanned.is_empty() {
            let shards = &self.checker.shards;
            let has_cluster_period = schedule.cluster_retention.is_some();
            schedule.scanned =
                schedule.queue.scan_next_slot(shards, schedule.now, |shard, slot| {
                    if !schedule.leader_slots.contains(slot) {
                        // This node no longer leads the slot's shard. Return `NotLocal`, which
                        // makes the queue keep the slot for a later scan, in case this node becomes
                        // the leader again.
                        Err(StoreError::NotLocal { slot })
                    } else if has_cluster_period {
                        shard.conversations_in_slot(slot)
                    } else {
                        shard.conversations_with_retention(slot)
                    }
                });
        }
        schedule.scanned.pop()
    }

    async fn check(
        &self,
        id: ConversationId,
        now: Timestamp,
        cluster_retention: Option<Retention>,
    ) -> (ConversationId, CheckResult) {
        (id, self.checker.check(id, now, cluster_retention).await)
    }
}

#[cfg(test)]
mod tests;
