//! Message retention and expiry.
//!
//! Messages do not expire on their own, because replicas that read their own clocks would diverge.
//! The leader proposes an expiry command, which is checked against the timestamp in the log.
//! Expired messages are erased for all members, even if some devices never received them. The seq
//! and the fields covered by the hash chain remain; the content does not.

use std::sync::Arc;

use super::changes::{self, append_change, erase};
use super::{Conversation, ConversationKind, Role, head_info, outcome_only, refused};
use crate::change::{ChangeKind, ChangeWriteSet};
use crate::command::PrefetchedRows;
use crate::event::{ApplyResult, Event, ExpiryWriteSet, WriteSet};
use crate::id::UserId;
use crate::limits::{EXPIRE_MAX, RETENTION_SECONDS_MAX};
use crate::number::{Seq, Timestamp};
use crate::outcome::{Outcome, Refusal};
use crate::slot::ConversationId;

/// A retention period in seconds; at least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Retention(pub u64);

impl Retention {
    /// Returns whether a message sent at `sent_at` has expired by `now`.
    pub fn has_expired(self, sent_at: Timestamp, now: Timestamp) -> bool {
        self.expires_at(sent_at) <= now
    }

    /// Returns when a message sent at `sent_at` expires.
    pub fn expires_at(self, sent_at: Timestamp) -> Timestamp {
        Timestamp(sent_at.0.saturating_add(self.0.saturating_mul(1000)))
    }
}

/// Sets the retention period. Allowed for the owners of a group and for either user of a direct
/// conversation.
pub(super) fn set(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    retention: Option<Retention>,
) -> ApplyResult {
    if let Err(refusal) = conversation.check_member(by) {
        return refused(refusal);
    }
    let role = conversation.members.get(by).map(|member| member.role);
    if matches!(conversation.head.kind, ConversationKind::Group { .. }) && role < Some(Role::Owner)
    {
        return refused(Refusal::NotAllowed);
    }
    let in_range = |period: Retention| (1..=RETENTION_SECONDS_MAX).contains(&period.0);
    if !retention.is_none_or(in_range) {
        return refused(Refusal::TooLarge { limit: RETENTION_SECONDS_MAX });
    }
    if conversation.head.retention == retention {
        return outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    }
    conversation.head.retention = retention;
    let change = append_change(conversation, id, at, by, ChangeKind::RetentionSet { retention });
    let writes = ChangeWriteSet {
        change: Arc::clone(&change),
        dedup: None,
        overlay: None,
        erased_message: None,
        erased_edits: Vec::new(),
    };
    ApplyResult {
        outcome: Outcome::Accepted(changes::change_info(&change)),
        event: Some(Event::Changed(change)),
        writes: WriteSet {
            head: true,
            retention: true,
            change: Some(Box::new(writes)),
            ..WriteSet::default()
        },
        outbox: Vec::new(),
    }
}

/// Expires all messages up to `up_to` if their retention period has elapsed at `at`. Timestamps are
/// monotonic, so only the last message needs to be checked.
pub(super) fn expire(
    conversation: &mut Conversation,
    at: Timestamp,
    up_to: Seq,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if up_to > conversation.head.last_seq {
        return refused(Refusal::BeyondEnd { last: conversation.head.last_seq });
    }
    if up_to <= conversation.head.expired {
        return outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    }
    if up_to.0 - conversation.head.expired.0 > EXPIRE_MAX {
        return refused(Refusal::TooLarge { limit: EXPIRE_MAX });
    }
    let due = prefetched.expiring.iter().map(|stored| stored.message.seq.0);
    assert!(
        due.eq(conversation.head.expired.0 + 1..=up_to.0),
        "the caller prefetched exactly the expiring messages"
    );
    let last = prefetched.expiring.last().expect("at least one message expires");
    let has_expired = |period: Retention| period.has_expired(last.message.at, at);
    if !conversation.head.retention.is_some_and(has_expired) {
        return refused(Refusal::NotAllowed);
    }
    conversation.head.expired = up_to;
    let intact = prefetched.expiring.iter().filter(|stored| stored.message.erased.is_none());
    let expired = ExpiryWriteSet {
        up_to,
        messages: intact.map(|stored| Arc::new(erase(&stored.message))).collect(),
        removed_overlays: prefetched.expiring.iter().map(|stored| stored.message.seq).collect(),
        erased_edits: prefetched
            .expiring
            .iter()
            .flat_map(|one| one.overlay.edits.iter().copied())
            .collect(),
    };
    ApplyResult {
        outcome: Outcome::Accepted(head_info(&conversation.head)),
        event: None,
        writes: WriteSet { head: true, expired: Some(Box::new(expired)), ..WriteSet::default() },
        outbox: Vec::new(),
    }
}
