//! Tracks the messages of an encrypted conversation that a member confirmed as read without being
//! able to decrypt them.
//!
//! These messages are exceptions to the member's read position. They count as delivered and do not
//! count as unread, but they are never reported as read.
//!
//! They are stored as ranges of seqs, separately for each member. The separation is needed because
//! a message's status must ignore the ranges of its own sender. Other members see a range only once
//! the member's public read position has passed it.

use crate::command::ReadMode;
use crate::id::UserId;
use crate::number::Seq;
use crate::state::Conversation;
use crate::unreadable::UnreadableRanges;

/// Records the messages that `user` could not decrypt. Returns whether the user's stored ranges
/// changed.
///
/// The user is confirming the messages up to `seq`, and `confirmed` has the ranges that this
/// confirmation reports as unreadable. Nothing is recorded in an unencrypted conversation.
///
/// Call this before the confirmation advances the user's read position. The old position is needed
/// to leave out the messages that the user had already read, which must stay read.
pub(super) fn record(
    conversation: &mut Conversation,
    user: &UserId,
    seq: Seq,
    read: ReadMode,
    confirmed: &UnreadableRanges,
) -> bool {
    if conversation.head.encryption.is_none() || !read.is_read() {
        return false;
    }
    let Some(member) = conversation.members.get(user) else { return false };
    let last_invisible = Seq(conversation.head.addressed_from(member).0 - 1);
    let last_seq = conversation.head.last_seq;
    let read_before = conversation.user_progress(user).read.max(last_invisible);
    let stored = conversation.member_histories.get(user);
    let before = stored.map(|row| row.unreadable.clone()).unwrap_or_default();
    let mut after = before.clone();
    after.hidden = after.hidden.union(&confirmed.between(read_before, seq));
    let revealed = after.hidden.between(Seq(0), seq);
    if read == ReadMode::Public && !revealed.is_empty() {
        after.public = after.public.between(last_invisible, last_seq).union(&revealed);
        after.hidden = after.hidden.between(seq, last_seq);
        conversation.progress.unreadable_changed(&conversation.members, user, after.public.clone());
    }
    if after == before {
        return false;
    }
    conversation.member_histories.entry(user.clone()).or_default().unreadable = after;
    true
}
