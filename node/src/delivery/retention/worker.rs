//! The task that expires messages. Each tick checks a bounded number of conversations, a few at a
//! time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chat::limits::EXPIRE_MAX;
use chat::{
    ChangeMessage, Command, ConversationId, DeviceId, MessageOp, Outcome, Retention, RetentionSpan,
    SLOTS, Seq, Timestamp,
};
use futures::StreamExt as _;
use store::StoreError;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::RetentionSchedule;
use crate::delivery::push::IsSlotLeader;
use crate::runtime::clock::Clock;
use crate::shard::config_watch::SettingsSource;
use crate::shard::history::{Direction, MessageRange, Replica};
use crate::shard::router::Router;

/// How often due conversations are checked. Expired messages are erased about this quickly.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of conversations checked per tick. The rest wait for the next tick.
const CHECKS_PER_TICK_MAX: usize = 1024;
/// Maximum number of commands for one conversation per check, which covers 8,192 messages.
const COMMANDS_PER_CHECK_MAX: usize = 64;
/// Conversations checked at once. Few, because chat messages queue behind their commands.
const CONCURRENT_CHECKS: usize = 8;
/// Delay between two commands for one conversation.
const COMMAND_DELAY: Duration = Duration::from_millis(10);
/// Maximum time between two checks of a conversation, because clocks are adjusted and leaders
/// change.
const RECHECK_DELAY_MAX: Duration = Duration::from_secs(600);
/// Delay before rechecking a conversation that another node leads or whose command failed. It is
/// about one failover.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Slots scanned per tick. A full scan takes sixteen seconds.
const SCAN_SLOTS_PER_TICK: u16 = 512;
/// Interval between table scans. Events keep the schedule current, so this is only a safety net.
const RESCAN_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum time between two visits of a slot while the cluster has a retention period.
const VISIT_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Slots considered for a visit per tick, so that a new leader notices its slots in four seconds.
const VISIT_SLOTS_PER_TICK: u16 = 2048;
/// Once a tick has read this many conversations, it visits no further slot.
const VISIT_CONVERSATIONS_PER_TICK: usize = 4096;
/// The device under which the worker's deletions are deduplicated, so that a sender cannot block
/// one by using its change id first.
const EXPIRY_DEVICE: DeviceId = DeviceId(u64::MAX);

const _: () = assert!(
    SLOTS.is_multiple_of(SCAN_SLOTS_PER_TICK),
    "the slots must divide evenly into scan steps"
);

/// The per-node task that erases expired messages.
pub(crate) struct RetentionWorker {
    /// The conversations to check.
    pub(crate) schedule: RetentionSchedule,
    /// The cluster settings, for the period that applies to all conversations.
    pub(crate) settings: SettingsSource,
    /// Whether this node leads a slot's shard.
    pub(crate) is_leader: IsSlotLeader,
    /// Applied state on this node.
    pub(crate) replica: Arc<dyn Replica>,
    /// Routes commands to the shard leaders.
    pub(crate) router: Router,
    /// Wall time.
    pub(crate) clock: Arc<dyn Clock>,
}

/// The progress of the table scan: the next slot, and when it may be scanned.
struct ScanState {
    slot: u16,
    start_at: Instant,
}

/// The progress of the visits that enforce the cluster's retention period.
#[derive(Default)]
struct Visits {
    /// The period under which `last` was recorded.
    retention: Option<Retention>,
    next_slot: u16,
    /// When each slot that this node leads was last visited.
    last: BTreeMap<u16, Instant>,
}

/// When to check a conversation again.
enum NextCheck {
    Never,
    After(Duration),
}

impl RetentionWorker {
    /// Erases expired messages until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.tick_loop()).await;
    }

    async fn tick_loop(&self) {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut scan, mut last) = (ScanState { slot: 0, start_at: Instant::now() }, None);
        let mut visits = Visits::default();
        loop {
            ticks.tick().await;
            self.scan_step(&mut scan);
            self.visit_step(&mut visits).await;
            let due =
                self.schedule.due((Instant::now(), last), CHECKS_PER_TICK_MAX, &*self.is_leader);
            last = due.last().copied().or(last);
            futures::stream::iter(due)
                .for_each_concurrent(CONCURRENT_CHECKS, |id| self.run_check(id))
                .await;
        }
    }

    async fn run_check(&self, id: ConversationId) {
        self.schedule.start_check(id, Instant::now() + RETRY_DELAY);
        match self.check_conversation(id).await {
            Ok(NextCheck::Never) => self.schedule.finish_check(id, None),
            Ok(NextCheck::After(delay)) => {
                self.schedule.finish_check(id, Some(Instant::now() + delay))
            }
            // Logging is enough: the shard's state machine uses the same tables and stops the
            // process at its next write.
            Err(error) => {
                tracing::error!(%error, "cannot read expired messages from the local replica")
            }
        }
    }

    fn cluster_retention(&self) -> Option<Retention> {
        let seconds = (self.settings)().message_retention.as_secs();
        (seconds > 0).then_some(Retention(seconds))
    }

    /// Erases the expired messages of one conversation, if this node leads its shard.
    async fn check_conversation(&self, id: ConversationId) -> Result<NextCheck, StoreError> {
        for _ in 0..COMMANDS_PER_CHECK_MAX {
            let Some(head) = self.replica.head(id)? else { return Ok(NextCheck::Never) };
            let (own, cluster_retention) = (head.pending_retention(), self.cluster_retention());
            if own.or(cluster_retention).is_none() {
                return Ok(NextCheck::Never);
            }
            if !(self.is_leader)(id.slot()) {
                return Ok(NextCheck::After(RETRY_DELAY));
            }
            let (now, mut due) = (self.clock.now(), Timestamp(u64::MAX));
            if let Some(retention) = head.prefix_retention(cluster_retention) {
                let oldest = self.message_times(id, head.expired, 1)?.pop();
                due = retention.expires_at(oldest.map_or(now, |(_, at)| at));
                if due <= now {
                    let limit = usize::try_from(EXPIRE_MAX).expect("a small constant");
                    let messages = self.message_times(id, head.expired, limit)?.into_iter();
                    let last =
                        messages.take_while(|(_, at)| retention.has_expired(*at, now)).last();
                    let (up_to, _) = last.expect("the oldest message has expired");
                    if !self.propose(id, &Command::Expire { up_to, cluster_retention }).await {
                        return Ok(NextCheck::After(RETRY_DELAY));
                    }
                    sleep(COMMAND_DELAY).await;
                    continue;
                }
                if own.is_none() && !is_due_soon(retention, now, due) {
                    return Ok(NextCheck::Never);
                }
            }
            for span in head.retention_spans {
                let Some(next) = self.expire_span(id, span, head.last_seq).await? else {
                    return Ok(NextCheck::After(RETRY_DELAY));
                };
                due = due.min(next);
                // One batch of deletions per check, so that other conversations get their turn.
                if due <= self.clock.now() {
                    break;
                }
            }
            return Ok(next_check_at(self.clock.now(), due));
        }
        Ok(NextCheck::After(TICK_INTERVAL))
    }

    /// Visits the next slots that are due, if the cluster has a retention period.
    async fn visit_step(&self, visits: &mut Visits) {
        let retention = self.cluster_retention();
        if visits.retention != retention {
            *visits = Visits { retention, ..Visits::default() };
        }
        let Some(retention) = retention else { return };
        let mut read = 0;
        for _ in 0..VISIT_SLOTS_PER_TICK {
            let slot = visits.next_slot;
            visits.next_slot = (slot + 1) % SLOTS;
            if !(self.is_leader)(slot) {
                visits.last.remove(&slot);
            } else if visits
                .last
                .get(&slot)
                .is_none_or(|at| at.elapsed() >= visit_interval(retention))
            {
                visits.last.insert(slot, Instant::now());
                match self.visit_slot(slot, retention).await {
                    Ok(conversations) => read += conversations,
                    Err(error) => {
                        tracing::error!(%error, slot, "cannot look for expired messages in the local replica")
                    }
                }
            }
            if read >= VISIT_CONVERSATIONS_PER_TICK {
                break;
            }
        }
    }

    /// Schedules the conversations of `slot` in which a message is due soon. Returns the number of
    /// conversations that it read.
    async fn visit_slot(&self, slot: u16, retention: Retention) -> Result<usize, StoreError> {
        let (conversations, mut unscheduled) = (self.replica.conversations(slot)?, 0);
        for id in conversations.iter().copied() {
            let Some(head) = self.replica.head(id)? else { continue };
            let Some((_, oldest)) = self.message_times(id, head.expired, 1)?.pop() else {
                continue;
            };
            let (now, due) = (self.clock.now(), retention.expires_at(oldest));
            // The conversation's own period may end sooner, which only a check finds out.
            let delay = match head.pending_retention() {
                Some(_) => Duration::ZERO,
                None => Duration::from_millis(due.0.saturating_sub(now.0)).min(RECHECK_DELAY_MAX),
            };
            if is_due_soon(retention, now, due)
                && !self.schedule.schedule_by(id, Instant::now() + delay)
            {
                unscheduled += 1;
                self.check_conversation(id).await?;
            }
        }
        if unscheduled > 0 {
            tracing::warn!(
                slot,
                unscheduled,
                "the retention schedule is full: some messages will be erased up to an hour late"
            );
        }
        Ok(conversations.len())
    }

    /// Deletes the first expired messages of `span` on behalf of their senders. Returns when to check
    /// the span again, or `None` if a command failed. Messages after `last_seq` are left alone,
    /// because the period may have changed since the head was read.
    async fn expire_span(
        &self,
        id: ConversationId,
        span: RetentionSpan,
        last_seq: Seq,
    ) -> Result<Option<Timestamp>, StoreError> {
        let now = self.clock.now();
        let range = MessageRange {
            after: span.after,
            before: Some(span.up_to.unwrap_or(last_seq).next()),
            limit: COMMANDS_PER_CHECK_MAX,
            direction: Direction::OldestFirst,
        };
        let mut messages = self.replica.messages(id, range)?;
        let oldest = messages.first().map_or(now, |message| message.at);
        messages.retain(|message| span.retention.has_expired(message.at, now));
        let Some(up_to) = messages.last().map(|message| message.seq) else {
            return Ok(Some(span.retention.expires_at(oldest)));
        };
        // Handshakes stay, because a device that was offline needs all of them.
        messages.retain(chat::Message::has_content);
        for message in messages {
            let delete = Command::Change(ChangeMessage {
                by: message.sender,
                device: EXPIRY_DEVICE,
                change_id: message.seq.0.to_string().parse().expect("a number is a valid id"),
                seq: message.seq,
                op: MessageOp::Delete,
            });
            if !self.propose(id, &delete).await {
                return Ok(None);
            }
        }
        Ok(self.propose(id, &Command::MarkExpired { up_to }).await.then_some(now))
    }

    /// Returns the seq and timestamp of the first `limit` messages after `after`.
    fn message_times(
        &self,
        id: ConversationId,
        after: Seq,
        limit: usize,
    ) -> Result<Vec<(Seq, Timestamp)>, StoreError> {
        let span = MessageRange { after, before: None, limit, direction: Direction::OldestFirst };
        let messages = self.replica.messages(id, span)?;
        Ok(messages.into_iter().map(|message| (message.seq, message.at)).collect())
    }

    /// Proposes an idempotent command, and returns whether it has taken effect.
    async fn propose(&self, id: ConversationId, command: &Command) -> bool {
        let command = proto::encode_conversation_command(id, command);
        match self.router.submit(id.slot(), command).await {
            Ok(Outcome::Accepted(_) | Outcome::Duplicate(_)) => true,
            Ok(outcome) => {
                tracing::debug!(%id, ?outcome, "retention command was not accepted");
                false
            }
            Err(error) => {
                tracing::debug!(%id, %error, "cannot propose expire command; will retry");
                false
            }
        }
    }

    /// Runs one step of the table scan that finds the conversations with a retention period.
    fn scan_step(&self, scan: &mut ScanState) {
        let now = Instant::now();
        if self.schedule.take_state_replaced() {
            *scan = ScanState { slot: 0, start_at: now };
        }
        if now < scan.start_at {
            return;
        }
        let end = (scan.slot + SCAN_SLOTS_PER_TICK).min(SLOTS);
        for slot in self.replica.occupied_slots(scan.slot..end) {
            match self.replica.conversations_with_retention(slot) {
                Ok(found) => found.into_iter().for_each(|id| self.schedule.insert_if_absent(id)),
                Err(error) => {
                    tracing::error!(%error, "cannot scan the local replica for conversations with a retention period")
                }
            }
        }
        scan.slot = end % SLOTS;
        if end == SLOTS {
            scan.start_at = now + RESCAN_INTERVAL;
        }
    }
}

/// Returns the time between two visits of a slot. A message that is sent after one visit is not due
/// before the next.
fn visit_interval(retention: Retention) -> Duration {
    (Duration::from_secs(retention.0) / 2).min(VISIT_INTERVAL_MAX)
}

/// Returns whether `due` is too close to leave it to the next visit, which may be late.
fn is_due_soon(retention: Retention, now: Timestamp, due: Timestamp) -> bool {
    Duration::from_millis(due.0.saturating_sub(now.0)) < 2 * visit_interval(retention)
}

/// Schedules the next check at `due`, but no later than [`RECHECK_DELAY_MAX`] from now.
fn next_check_at(now: Timestamp, due: Timestamp) -> NextCheck {
    let delay = Duration::from_millis(due.0.saturating_sub(now.0));
    NextCheck::After(delay.clamp(Duration::from_millis(1), RECHECK_DELAY_MAX))
}

#[cfg(test)]
mod tests;
