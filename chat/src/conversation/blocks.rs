//! Lets one user block another.
//!
//! Blocks are stored with the two users' direct conversation, even if it has no message yet. A
//! block and the messages that it must refuse are therefore ordered by the same log. The blocker's
//! [list](crate::User::blocks) of blocked users is only a copy.

use super::result::{outcome_only, refused};
use crate::command::PrefetchedRows;
use crate::event::{ApplyResult, OutboxOp};
use crate::id::UserId;
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::slot::ConversationId;
use crate::state::{BlockListEntry, Blocks, Conversation, ConversationKind};

/// Returns a refusal if this is a direct conversation and the other user has blocked `user`.
pub(super) fn check_not_blocked(
    conversation: &Conversation,
    user: &UserId,
    prefetched: &PrefetchedRows,
) -> Result<(), Refusal> {
    let Blocks { by_low, by_high, .. } = prefetched.blocks;
    match &conversation.head.kind {
        ConversationKind::Direct { low, high }
            if (by_low && user == high) || (by_high && user == low) =>
        {
            Err(Refusal::Blocked)
        }
        _ => Ok(()),
    }
}

/// Blocks or unblocks `user`. The time in the outcome serves as the version of the entry in the
/// blocker's list of blocked users.
///
/// Repeating the command writes the list entry again. This repairs a list that no longer matches
/// the stored blocks because data was lost.
pub(super) fn set(
    id: ConversationId,
    at: Timestamp,
    by: UserId,
    user: UserId,
    blocked: bool,
    mut blocks: Blocks,
) -> ApplyResult {
    if id != ConversationId::direct(&by, &user) {
        return refused(Refusal::WrongConversation);
    }
    if by == user {
        return refused(Refusal::NotAllowed);
    }
    *(if by < user { &mut blocks.by_low } else { &mut blocks.by_high }) = blocked;
    let changed_at = at.max(Timestamp(blocks.changed_at.0.saturating_add(1)));
    blocks.changed_at = changed_at;
    let info = CommitInfo { at: changed_at, ..CommitInfo::default() };
    let mut applied = outcome_only(Outcome::Accepted(info));
    applied.writes.blocks = Some(blocks);
    let entry = BlockListEntry { blocked, changed_at };
    applied.outbox.push(OutboxOp::ListBlock { user: by, conversation: id, other: user, entry });
    applied
}
