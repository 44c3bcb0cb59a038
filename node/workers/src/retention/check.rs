//! Checks one conversation for retention: erases its expired messages, and finds out when the next
//! message expires. It also deletes the member rows of a deleted channel.

use chat::limits::{CHANNEL_BATCH_MAX, EXPIRE_MAX};
use chat::{
    ChangeMessage, CleanupCommand, Command, ConversationId, DeviceId, MessageOp, Outcome,
    Retention, RetentionSpan, Seq, Timestamp, UserId,
};
use shard::read::history::{Direction, MessageRange};
use shard::read::query::{LocalShard, Shards};
use store::StoreError;
use tokio::sync::Semaphore;

/// Maximum number of commands for one conversation per check, after which others get their turn.
const COMMANDS_PER_CHECK_MAX: usize = 64;
/// The most messages that all expiry commands in flight may erase together.
///
/// A new chat message may have to wait behind those commands, so this bounds its delay. There is no
/// other limit on the rate of expiry.
const MESSAGES_IN_FLIGHT_MAX: usize = 2 * EXPIRE_MAX as usize;
/// Delay in milliseconds before rechecking a conversation whose command failed. It is about one
/// failover.
const RETRY_DELAY_MS: u64 = 2000;
/// The device id that the worker puts in its deletion commands.
///
/// Changes are deduplicated by device and change id. If the worker used the sender's device, the
/// sender could block a deletion by using the same change id first.
const EXPIRY_DEVICE: DeviceId = DeviceId(u64::MAX);

/// The result of a check.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CheckResult {
    /// When to check the conversation again. `None` if none of its messages can expire, in which
    /// case only an event causes another check.
    pub(super) next: Option<Timestamp>,
    /// The expiry time of the oldest expired message that the check found.
    pub(super) overdue_since: Option<Timestamp>,
}

/// Erases expired messages through the Raft log.
pub struct RetentionChecker {
    pub(super) shards: Shards,
    in_flight: Semaphore,
}

impl RetentionChecker {
    /// Creates a checker for all conversations.
    pub fn new(shards: Shards) -> Self {
        Self { shards, in_flight: Semaphore::new(MESSAGES_IN_FLIGHT_MAX) }
    }

    /// Erases the messages of one conversation that had expired by `now`. If this node does not
    /// currently hold the conversation's shard, the result asks for another check soon.
    pub(super) async fn check(
        &self,
        id: ConversationId,
        now: Timestamp,
        cluster_retention: Option<Retention>,
    ) -> CheckResult {
        let result = match self.shards.local_shard(id.slot()) {
            Some(shard) => self.check_in(&shard, id, now, cluster_retention).await,
            None => Err(StoreError::NotLocal { slot: id.slot() }),
        };
        result.unwrap_or_else(|error| {
            if matches!(error, StoreError::NotLocal { .. }) {
                return CheckResult { next: Some(retry_time(now)), overdue_since: None };
            }
            // It is enough to log the storage error. The shard's state machine uses the same
            // tables, and will stop the process at its next write.
            tracing::error!(%error, "cannot read expired messages from the local replica");
            CheckResult::default()
        })
    }

    async fn check_in(
        &self,
        shard: &LocalShard,
        id: ConversationId,
        now: Timestamp,
        cluster_retention: Option<Retention>,
    ) -> Result<CheckResult, StoreError> {
        let retry_at = Some(retry_time(now));
        let mut overdue_since = None;
        let mut purged_up_to = None;
        for _ in 0..COMMANDS_PER_CHECK_MAX {
            let Some(head) = shard.head(id)? else { return Ok(CheckResult::default()) };
            if head.has_members_to_purge() {
                purged_up_to = self.purge_members(shard, id, purged_up_to).await?;
                if purged_up_to.is_none() {
                    return Ok(CheckResult { next: retry_at, overdue_since });
                }
                continue;
            }
            let mut next = None;
            if let Some(retention) = head.prefix_retention(cluster_retention) {
                let range = MessageRange::after(head.expired, EXPIRE_MAX as usize);
                let (due, expired) = read_expired(shard, id, range, retention, now)?;
                next = due;
                if let Some(up_to) = expired.last().map(|message| message.seq) {
                    overdue_since = overdue_since.or(next);
                    let expire = Command::Expire { up_to, cluster_retention };
                    if !self.propose(id, &expire, expired.len() as u32).await {
                        return Ok(CheckResult { next: retry_at, overdue_since });
                    }
                    continue;
                }
            }
            for span in head.retention_spans {
                let (due, succeeded) =
                    self.expire_span(shard, id, span, head.last_seq, now).await?;
                // If this span had expired messages, `expire_span` has just tried to delete one
                // batch of them. End the check here, so that other conversations get their turn.
                if due.is_some_and(|due| due <= now) {
                    let next = if succeeded { Some(now) } else { retry_at };
                    return Ok(CheckResult { next, overdue_since: overdue_since.or(due) });
                }
                next = next.into_iter().chain(due).min();
            }
            return Ok(CheckResult { next, overdue_since });
        }
        Ok(CheckResult { next: Some(now), overdue_since })
    }

    /// Deletes the next batch of member rows of a deleted channel. `after` is the last user of the
    /// previous batch. Starting there avoids scanning the tombstones of the rows that were already
    /// deleted.
    ///
    /// Returns the last user of the batch, or `None` if no rows are left or the command is not
    /// known to have taken effect.
    async fn purge_members(
        &self,
        shard: &LocalShard,
        id: ConversationId,
        after: Option<UserId>,
    ) -> Result<Option<UserId>, StoreError> {
        let rows = shard.channel_member_rows(id, after.as_ref(), CHANNEL_BATCH_MAX)?;
        let Some((last, _)) = rows.last().cloned() else { return Ok(None) };
        let members = rows.into_iter().map(|(user, _)| user).collect();
        let purge = Command::Cleanup(CleanupCommand::PurgeMembers { members });
        Ok(self.propose(id, &purge, EXPIRE_MAX as u32).await.then_some(last))
    }

    /// Deletes the first expired messages of `span`, a range of messages that share one retention
    /// period. The deletions are made on behalf of the messages' senders.
    ///
    /// Returns the expiry time of the span's oldest message, and whether all commands succeeded.
    ///
    /// `last_seq` comes from the conversation's head. Later messages are left alone, because the
    /// retention period may have changed since the head was read.
    async fn expire_span(
        &self,
        shard: &LocalShard,
        id: ConversationId,
        span: RetentionSpan,
        last_seq: Seq,
        now: Timestamp,
    ) -> Result<(Option<Timestamp>, bool), StoreError> {
        let range = MessageRange {
            after: span.after,
            before: Some(span.up_to.unwrap_or(last_seq).next()),
            limit: COMMANDS_PER_CHECK_MAX,
            direction: Direction::OldestFirst,
        };
        let (due, mut messages) = read_expired(shard, id, range, span.retention, now)?;
        let Some(up_to) = messages.last().map(|message| message.seq) else {
            return Ok((due, true));
        };
        // Do not delete MLS handshakes, because a device that was offline needs all of them.
        messages.retain(|message| message.has_content);
        for message in messages {
            let delete = Command::Change(ChangeMessage {
                by: message.sender,
                device: EXPIRY_DEVICE,
                change_id: message.seq.0.to_string().parse().expect("a number is a valid id"),
                seq: message.seq,
                op: MessageOp::Delete,
            });
            if !self.propose(id, &delete, 1).await {
                return Ok((due, false));
            }
        }
        Ok((due, self.propose(id, &Command::MarkExpired { up_to }, 1).await))
    }

    /// Proposes `command`, and returns whether it has taken effect. The command must be idempotent.
    /// `messages` is the maximum number of messages that it erases.
    async fn propose(&self, id: ConversationId, command: &Command, messages: u32) -> bool {
        let _permits = self.in_flight.acquire_many(messages).await;
        let command = proto::encode_conversation_command(id, command);
        match self.shards.router().submit(id.slot(), command).await {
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
}

/// A message whose retention period has ended.
struct ExpiredMessage {
    seq: Seq,
    sender: UserId,
    has_content: bool,
}

/// Returns the expiry time of the first message of `range`, and the messages that have expired by
/// `now`.
///
/// The read must be cheap, because a user can trigger a check at will. If it finds `n` expired
/// messages, it reads at most `2n + 1` messages.
fn read_expired(
    shard: &LocalShard,
    id: ConversationId,
    range: MessageRange,
    retention: Retention,
    now: Timestamp,
) -> Result<(Option<Timestamp>, Vec<ExpiredMessage>), StoreError> {
    let mut due = None;
    let mut expired = Vec::<ExpiredMessage>::new();
    while expired.len() < range.limit {
        let count = expired.len();
        let after = expired.last().map_or(range.after, |message| message.seq);
        let limit = (count + 1).min(range.limit - count);
        for message in shard.messages(id, MessageRange { after, limit, ..range })? {
            due.get_or_insert(retention.expires_at(message.at));
            if retention.has_expired(message.at, now) {
                let has_content = message.has_content();
                expired.push(ExpiredMessage {
                    seq: message.seq,
                    sender: message.sender,
                    has_content,
                });
            }
        }
        if expired.len() < count + limit {
            break;
        }
    }
    Ok((due, expired))
}

fn retry_time(now: Timestamp) -> Timestamp {
    Timestamp(now.0.saturating_add(RETRY_DELAY_MS))
}
