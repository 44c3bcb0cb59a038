//! The task that expires messages. Each tick checks a bounded number of conversations, and proposes
//! one command at a time.

use std::sync::Arc;
use std::time::Duration;

use chat::limits::EXPIRE_MAX;
use chat::{
    ChangeMessage, Command, ConversationId, DeviceId, MessageOp, Outcome, RetentionSpan, SLOTS,
    Seq, Timestamp,
};
use store::StoreError;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::RetentionSchedule;
use crate::delivery::push::IsSlotLeader;
use crate::runtime::clock::Clock;
use crate::shard::history::{Direction, MessageRange, Replica};
use crate::shard::router::Router;

/// How often due conversations are checked. Expired messages are erased about this quickly.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of conversations checked per tick. The rest wait for the next tick.
const CHECKS_PER_TICK_MAX: usize = 1024;
/// Maximum number of commands for one conversation per check, which covers 8,192 messages.
const COMMANDS_PER_CHECK_MAX: usize = 64;
/// Delay between two commands, so that a chat message queues behind at most one of them.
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
        loop {
            ticks.tick().await;
            self.scan_step(&mut scan);
            let due =
                self.schedule.due((Instant::now(), last), CHECKS_PER_TICK_MAX, &*self.is_leader);
            last = due.last().copied().or(last);
            for id in due {
                self.schedule.start_check(id, Instant::now() + RETRY_DELAY);
                match self.check_conversation(id).await {
                    Ok(NextCheck::Never) => self.schedule.finish_check(id, None),
                    Ok(NextCheck::After(delay)) => {
                        self.schedule.finish_check(id, Some(Instant::now() + delay))
                    }
                    // Logging is enough: the shard's state machine uses the same tables and stops
                    // the process at its next write.
                    Err(error) => {
                        tracing::error!(%error, "cannot read expired messages from the local replica")
                    }
                }
            }
        }
    }

    /// Erases the expired messages of one conversation, if this node leads its shard.
    async fn check_conversation(&self, id: ConversationId) -> Result<NextCheck, StoreError> {
        for _ in 0..COMMANDS_PER_CHECK_MAX {
            let Some(head) = self.replica.head(id)? else { return Ok(NextCheck::Never) };
            let Some(retention) = head.pending_retention() else { return Ok(NextCheck::Never) };
            if !(self.is_leader)(id.slot()) {
                return Ok(NextCheck::After(RETRY_DELAY));
            }
            if !head.retention_spans.is_empty() {
                let mut due = Timestamp(u64::MAX);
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
            let now = self.clock.now();
            let has_passed = |at: Timestamp| retention.has_expired(at, now);
            let Some(oldest) = self.message_times(id, head.expired, 1)?.pop() else {
                return Ok(next_check_at(now, retention.expires_at(now)));
            };
            if !has_passed(oldest.1) {
                return Ok(next_check_at(now, retention.expires_at(oldest.1)));
            }
            let limit = usize::try_from(EXPIRE_MAX).expect("a small constant");
            let messages = self.message_times(id, head.expired, limit)?;
            let due = messages.into_iter().take_while(|(_, at)| has_passed(*at)).last();
            let (up_to, _) = due.expect("the oldest message has expired");
            if !self.propose(id, &Command::Expire { up_to }).await {
                return Ok(NextCheck::After(RETRY_DELAY));
            }
            sleep(COMMAND_DELAY).await;
        }
        Ok(NextCheck::After(TICK_INTERVAL))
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

/// Schedules the next check at `due`, but no later than [`RECHECK_DELAY_MAX`] from now.
fn next_check_at(now: Timestamp, due: Timestamp) -> NextCheck {
    let delay = Duration::from_millis(due.0.saturating_sub(now.0));
    NextCheck::After(delay.clamp(Duration::from_millis(1), RECHECK_DELAY_MAX))
}

#[cfg(test)]
mod tests;
