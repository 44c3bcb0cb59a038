//! Replays the edits and imports of version 0.1, which stored logs still hold.
//!
//! One replica may have applied such a command under 0.1, and another applies it now. Both must end
//! up with the same rows, so the commands keep the effects that they had then:
//!
//! - An edit stores its text and the given fields, and is charged for them, even if it does not
//!   change them.
//! - An import into a channel leaves its sender's rows in the [`Conversation`], instead of moving
//!   them to a [`ChannelAuthor`] row.

use crate::change::{ChangeKind, ChangeMessage, MessageOp};
use crate::command::{Command, PrefetchedRows};
use crate::conversation::changes::{self, CheckedChange};
use crate::conversation::result::outcome_only;
use crate::conversation::{apply, apply_rule, if_exists};
use crate::digest::Digest;
use crate::event::{ApplyResult, WriteSet};
use crate::number::Timestamp;
use crate::slot::ConversationId;
use crate::state::{ChannelAuthor, Conversation};

/// Like [`apply`], for a command that version 0.1 proposed.
pub fn replay(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    match command {
        Command::Change(ChangeMessage { op: MessageOp::Edit(_), .. }) => {
            apply_rule(state, id, at, command, prefetched, store_whole_edit)
        }
        Command::Import { .. } => {
            let mut applied = apply(state, id, at, command, prefetched);
            if let Some(conversation) = state {
                keep_sender_loaded(conversation, prefetched, &mut applied.writes);
            }
            applied
        }
        _ => apply(state, id, at, command, prefetched),
    }
}

fn store_whole_edit(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let Command::Change(change @ ChangeMessage { op: MessageOp::Edit(edit), .. }) = &command else {
        unreachable!("the caller matched the command")
    };
    if_exists(state, |conversation| {
        if let Some(outcome) = changes::early_outcome(conversation, change, prefetched) {
            return outcome_only(outcome);
        }
        let seq = change.seq;
        let text = edit.text.clone().unwrap_or_else(|| changes::current_body(prefetched, seq).text);
        let metadata = changes::edited_metadata(conversation, edit);
        let kind = ChangeKind::Edited { seq, text: Some(text), metadata };
        let digest = Some(Digest::from_op(seq, &change.op));
        let checked = CheckedChange { by: &change.by, seq, op: &change.op, digest };
        changes::record(conversation, id, at, checked, kind, false, prefetched)
    })
}

/// Moves the author row that an import has written back into the conversation. A sender whose
/// stored author row already records a post keeps that row.
fn keep_sender_loaded(
    conversation: &mut Conversation,
    prefetched: &PrefetchedRows,
    writes: &mut WriteSet,
) {
    let Some(message) = &writes.message else { return };
    let stored = prefetched.channel_authors.get(&message.sender);
    if stored.is_some_and(ChannelAuthor::has_posted) {
        return;
    }
    let Some((sender, author)) = writes.channel_authors.remove_entry(&message.sender) else {
        return;
    };
    conversation.load_author(&sender, author);
    writes.sender_state = Some(message.device);
    writes.usage.extend(stored.map(|_| sender));
}
