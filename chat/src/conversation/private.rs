//! Applies the commands that affect only the member who issues them: deleting the history, and
//! marking the conversation as unread.
//!
//! Both settings are stored in the member's row of the conversation. They are not stored in the
//! entry of the user's conversation list, which is in another shard. This has two benefits. Every
//! read of messages loads the member's row anyway, so it can hide the deleted history. And the
//! command that confirms reading can remove the unread mark in the same step.
//!
//! Neither command moves a cursor or adds to the change log, so other members notice nothing.

use super::result::{head_info, outcome_only, refused};
use crate::event::ApplyResult;
use crate::id::UserId;
use crate::number::Seq;
use crate::outcome::{Outcome, Refusal};
use crate::state::{Conversation, Member, PrivateChange};

/// Hides the messages up to `up_to` from `user`, and removes their unread mark. Messages that are
/// already hidden stay hidden, even if `up_to` is lower than before.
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

/// Changes a member's row. If the row is then different from before, adds it to the writes in
/// `applied`.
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
