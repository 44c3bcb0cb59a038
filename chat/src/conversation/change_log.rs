//! Appends to a conversation's change log.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::change::{Change, ChangeKind, ChangeWriteSet};
use crate::event::{ApplyResult, Event, OutboxOp, WriteSet};
use crate::id::UserId;
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome};
use crate::slot::ConversationId;
use crate::state::Conversation;

/// Creates a change with the next change number and advances the head.
pub(super) fn append_change(
    conversation: &mut Conversation,
    id: ConversationId,
    at: Timestamp,
    by: &UserId,
    kind: ChangeKind,
) -> Arc<Change> {
    let head = &mut conversation.head;
    let change = Change {
        conversation: id,
        number: head.last_change.next(),
        by: by.clone(),
        at: at.max(head.last_at).max(head.last_change_at),
        after: head.last_seq,
        kind,
    };
    head.last_change = change.number;
    head.last_change_at = change.at;
    Arc::new(change)
}

pub(super) fn change_info(change: &Change) -> CommitInfo {
    let seq = change.kind.seq().unwrap_or(change.after);
    CommitInfo { seq, at: change.at, change: change.number, ..CommitInfo::default() }
}

/// Builds the result of an accepted group change.
pub(super) fn group_changed(
    change: Arc<Change>,
    members: BTreeSet<UserId>,
    outbox: Vec<OutboxOp>,
) -> ApplyResult {
    let outcome = Outcome::Accepted(change_info(&change));
    let writes = ChangeWriteSet {
        change: Arc::clone(&change),
        dedup: None,
        patch: None,
        keeps_text: false,
        erased_message: None,
        erased_edits: Vec::new(),
    };
    ApplyResult {
        outcome,
        event: Some(Event::Changed(change)),
        writes: WriteSet {
            head: true,
            members,
            change: Some(Box::new(writes)),
            ..WriteSet::default()
        },
        outbox,
    }
}
