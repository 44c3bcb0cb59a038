//! What one member sets for themselves alone: deleting the history, and marking the conversation as unread.
//!
//! Both are fields of the member's row, and not of their list entry, which is in another shard. So every read
//! of messages, which loads that row anyway, respects the deletion, and the command that confirms reading
//! also removes the mark. Neither moves a cursor or enters the change log, so other members notice nothing.

use super::{Conversation, Member, head_info, outcome_only, refused};
use crate::event::{ApplyResult, PrivateChange};
use crate::id::UserId;
use crate::number::Seq;
use crate::outcome::{Outcome, Refusal};

/// Hides the messages up to `up_to` from `user`, and removes their unread mark. A lower `up_to` than before
/// shows no message again.
pub(super) fn clear_history(
    conversation: &mut Conversation,
    user: &UserId,
    up_to: Seq,
) -> ApplyResult {
    let last = conversation.head.last_seq;
    if conversation.is_member(user) && up_to > last {
        return refused(Refusal::BeyondEnd { last });
    }
    apply(conversation, user, |member| {
        member.cleared = member.cleared.max(Some(up_to));
        member.marked_unread = false;
    })
}

/// Sets or removes the unread mark of `user`.
pub(super) fn mark_unread(
    conversation: &mut Conversation,
    user: &UserId,
    marked: bool,
) -> ApplyResult {
    apply(conversation, user, |member| member.marked_unread = marked)
}

/// Removes the unread mark of `user`, as part of the accepted read confirmation `applied`.
pub(super) fn unmark_after_read(
    conversation: &mut Conversation,
    user: &UserId,
    applied: &mut ApplyResult,
) {
    update(conversation, user, applied, |member| member.marked_unread = false);
}

fn apply(
    conversation: &mut Conversation,
    user: &UserId,
    change: impl FnOnce(&mut Member),
) -> ApplyResult {
    if let Err(refusal) = conversation.check_member(user) {
        return refused(refusal);
    }
    let mut applied = outcome_only(Outcome::Accepted(head_info(&conversation.head)));
    update(conversation, user, &mut applied, change);
    applied
}

/// Changes the row of a member, and records that in `applied` unless nothing has changed.
fn update(
    conversation: &mut Conversation,
    user: &UserId,
    applied: &mut ApplyResult,
    change: impl FnOnce(&mut Member),
) {
    let member = conversation.members.get_mut(user).expect("the caller has checked the membership");
    let before = *member;
    change(member);
    if *member != before {
        let Member { cleared, marked_unread, .. } = *member;
        applied.writes.members.insert(user.clone());
        applied.writes.private = Some((user.clone(), PrivateChange { cleared, marked_unread }));
    }
}
