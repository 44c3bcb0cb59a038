//! Pinned messages, which all members of a conversation share.
//!
//! A pin is only a seq in [`ConversationHead::pins`](crate::ConversationHead::pins), and never a copy of
//! the message. Readers apply the usual rules to that seq, so a pin cannot show a message to someone who
//! may not see it. Deleting or expiring the message removes the pin in the same command.

use super::change_log::{append_change, change_info};
use super::result::{outcome_only, refused};
use crate::change::{ChangeDedupRecord, ChangeKind, ChangeWriteSet, MessageOp};
use crate::digest::Digest;
use crate::event::{ApplyResult, Event, WriteSet};
use crate::id::UserId;
use crate::limits::PINS_MAX;
use crate::number::{Seq, Timestamp};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::slot::ConversationId;
use crate::state::Conversation;

/// Pins or unpins message `seq`. The caller has checked that `by` may do so. If the message is
/// already pinned or unpinned as requested, the outcome is a duplicate.
pub(super) fn set(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    seq: Seq,
    pinned: bool,
) -> ApplyResult {
    let head = &conversation.head;
    if head.pins.contains(&seq) == pinned {
        let (at, change) = (head.last_at, head.last_change);
        return outcome_only(Outcome::Duplicate(CommitInfo {
            seq,
            at,
            change,
            ..CommitInfo::default()
        }));
    }
    if pinned && head.pins.len() >= PINS_MAX {
        let Some(oldest) = oldest_unreachable_pin(conversation) else {
            return refused(Refusal::TooManyPins { limit: PINS_MAX as u64 });
        };
        conversation.head.pins.remove(&oldest);
    }
    if pinned {
        conversation.head.pins.insert(seq);
    } else {
        conversation.head.pins.remove(&seq);
    }
    let change = append_change(conversation, id, at, by, ChangeKind::Pinned { seq, pinned });
    let digest = Digest::from_op(seq, &MessageOp::Pin(pinned));
    let writes = ChangeWriteSet {
        change: change.clone(),
        dedup: Some(ChangeDedupRecord {
            number: change.number,
            at: change.at,
            digest,
            text_digest: None,
        }),
        patch: None,
        keeps_text: false,
        erased_message: None,
        erased_edits: Vec::new(),
    };
    ApplyResult {
        outcome: Outcome::Accepted(change_info(&change)),
        event: Some(Event::Changed(change)),
        writes: WriteSet { head: true, change: Some(Box::new(writes)), ..WriteSet::default() },
        outbox: Vec::new(),
    }
}

/// Returns the oldest pin, provided that no member can see the pinned message any more.
///
/// Members cannot unpin a message that they cannot see, so such a pin would count against the limit
/// on pins forever. To prevent that, a new pin replaces it when the limit is reached.
///
/// For a channel, only the owners, the admins and the requesting member are loaded, so only they
/// are considered.
fn oldest_unreachable_pin(Conversation { head, members, .. }: &Conversation) -> Option<Seq> {
    let oldest = *head.pins.first()?;
    members.values().all(|member| oldest < head.visible_from(member)).then_some(oldest)
}
