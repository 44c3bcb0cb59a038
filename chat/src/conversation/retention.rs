//! Message retention and expiry.
//!
//! Messages do not expire on their own, because replicas that read their own clocks would diverge.
//! The leader proposes an expiry command, which is checked against the timestamp in the log.
//! Expired messages are erased for all members, even if some devices never received them. All that
//! remains is the data needed to answer a retry, and one checkpoint of the hash chain.
//!
//! In a direct conversation, neither user may erase the other's history by shortening the retention
//! period. Each message therefore keeps the period that applied when it was sent. As a result, a
//! newer message can expire before an older one, and the expired messages need not be a prefix of
//! the history. The conversation's head lists a range of messages for each period
//! ([`RetentionSpan`]s), and the leader removes those messages with ordinary deletions.
//!
//! The cluster-wide retention period applies to every message, so it always expires a prefix.

use std::sync::Arc;

use super::change_log::{append_change, change_info};
use super::result::{head_info, outcome_only, refused};
use crate::change::{ChangeKind, ChangeWriteSet};
use crate::command::PrefetchedRows;
use crate::event::{ApplyResult, Event, ExpiryWriteSet, WriteSet};
use crate::id::UserId;
use crate::limits::{EXPIRE_MAX, RETENTION_SECONDS_MAX};
use crate::number::{Seq, Timestamp};
use crate::outcome::{Outcome, Refusal};
use crate::permission::Permission;
use crate::slot::ConversationId;
use crate::state::{Conversation, ConversationHead, ConversationKind, Retention, RetentionSpan};

/// Maximum number of retention spans in a conversation. The spans are stored in the conversation's
/// head, which the limit keeps small.
const SPANS_MAX: usize = 64;

impl ConversationHead {
    /// Returns the period after which [`Command::Expire`](crate::Command::Expire) erases a message.
    /// This is the cluster's retention period or the group's own, whichever is shorter.
    pub fn prefix_retention(&self, cluster_retention: Option<Retention>) -> Option<Retention> {
        let own = self.pending_retention().filter(|_| self.retention_spans.is_empty());
        own.into_iter().chain(cluster_retention).min()
    }

    /// Returns the most recent retention period under which messages may still expire, even if
    /// retention has since been turned off.
    ///
    /// A deleted group reports the shortest possible period (one second) as long as it has messages
    /// to erase. A deleted channel also reports that period as long as it has member rows to
    /// delete.
    pub fn pending_retention(&self) -> Option<Retention> {
        if self.deleted {
            let has_rows = self.expired < self.last_seq || self.has_members_to_purge();
            return has_rows.then_some(Retention(1));
        }
        self.retention.or(self.retention_spans.last().map(|span| span.retention))
    }
}

/// Returns the conversation's retention spans as they will be after its retention period has
/// changed to `retention`.
fn next_spans(head: &ConversationHead, retention: Option<Retention>) -> Vec<RetentionSpan> {
    let open = |after, retention| RetentionSpan { after, up_to: None, retention };
    let mut spans = head.retention_spans.clone();
    if let Some(last) = spans.last_mut() {
        last.up_to.get_or_insert(head.last_seq);
    }
    spans.retain(|span| !span.is_finished());
    spans.extend(retention.map(|period| open(head.last_seq, period)));
    spans
}

/// Records that the messages up to `up_to` have expired. This shortens the retention span that
/// contains `up_to`, so that the span starts after that seq. Idempotent.
pub(super) fn mark_expired(head: &mut ConversationHead, up_to: Seq) -> ApplyResult {
    let mut result = outcome_only(Outcome::Accepted(head_info(head)));
    for span in &mut head.retention_spans {
        if span.after < up_to && up_to <= span.up_to.unwrap_or(head.last_seq) {
            span.after = up_to;
            result.writes.head = true;
            result.writes.retention = span.is_finished();
        }
    }
    head.retention_spans.retain(|span| !span.is_finished());
    result
}

/// Sets the retention period.
pub(super) fn set(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    retention: Option<Retention>,
) -> ApplyResult {
    if let Err(refusal) = conversation.authorize(by, Permission::Retention) {
        return refused(refusal);
    }
    let in_range = |period: Retention| (1..=RETENTION_SECONDS_MAX).contains(&period.0);
    if !retention.is_none_or(in_range) {
        return refused(Refusal::TooLarge { limit: RETENTION_SECONDS_MAX });
    }
    if conversation.head.retention == retention {
        return outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    }
    if matches!(conversation.head.kind, ConversationKind::Direct { .. }) {
        let spans = next_spans(&conversation.head, retention);
        if spans.len() > SPANS_MAX {
            return refused(Refusal::TooLarge { limit: SPANS_MAX as u64 });
        }
        conversation.head.retention_spans = spans;
    }
    conversation.head.retention = retention;
    let change = append_change(conversation, id, at, by, ChangeKind::RetentionSet { retention });
    let writes = ChangeWriteSet {
        change: Arc::clone(&change),
        dedup: None,
        patch: None,
        keeps_text: false,
        erased_message: None,
        erased_edits: Vec::new(),
    };
    ApplyResult {
        outcome: Outcome::Accepted(change_info(&change)),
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
    cluster_retention: Option<Retention>,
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
    if !conversation.head.prefix_retention(cluster_retention).is_some_and(has_expired) {
        return refused(Refusal::NotAllowed);
    }
    let pending = conversation.head.pending_retention();
    conversation.head.expired = up_to;
    conversation.head.pins.retain(|seq| *seq > up_to);
    for span in &mut conversation.head.retention_spans {
        span.after = span.after.max(span.up_to.map_or(up_to, |end| end.min(up_to)));
    }
    conversation.head.retention_spans.retain(|span| !span.is_finished());
    let retention = pending != conversation.head.pending_retention();
    let expired = ExpiryWriteSet {
        up_to,
        checkpoint: last.message.chain,
        removed: prefetched.expiring.iter().map(|stored| stored.message.seq).collect(),
        erased_edits: prefetched
            .expiring
            .iter()
            .flat_map(|one| one.patch.edits.iter().copied())
            .collect(),
    };
    ApplyResult {
        outcome: Outcome::Accepted(head_info(&conversation.head)),
        event: None,
        writes: WriteSet {
            head: true,
            retention,
            expired: Some(Box::new(expired)),
            ..WriteSet::default()
        },
        outbox: Vec::new(),
    }
}
