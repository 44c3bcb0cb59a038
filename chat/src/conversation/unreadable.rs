//! Exceptions to a member's read position: the messages of an encrypted conversation that they
//! confirmed without being able to decrypt them. These count as delivered and not as unread, but are
//! never reported as read.
//!
//! The ranges are kept per member, because a message's status ignores its sender. Other members see a
//! range only once the member's public read position has passed it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::confirm::ReadMode;
use super::{Conversation, Member};
use crate::id::UserId;
use crate::number::Seq;
use crate::unreadable::UnreadableRanges;

/// The messages that one user has confirmed as unreadable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserUnreadable {
    /// Those up to the user's public read position.
    pub public: UnreadableRanges,
    /// Those above it, from hidden reads. Kept apart, so that merging ranges cannot reveal them.
    pub hidden: UnreadableRanges,
}

/// What the other members see of one member's unreadable messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberUnreadable {
    /// See [`Member::joined_at`]. The status of the messages up to it does not depend on the member.
    pub joined_at: Seq,
    /// The member's [`UserUnreadable::public`]; not empty.
    pub ranges: UnreadableRanges,
}

/// The current members who have unreadable messages.
pub type UnreadableByMember = BTreeMap<UserId, MemberUnreadable>;

/// Selects the current `members` from the public ranges of all `users`.
pub(super) fn by_member(
    users: &BTreeMap<UserId, UnreadableRanges>,
    members: &BTreeMap<UserId, Member>,
) -> UnreadableByMember {
    let entry = |(user, ranges): (&UserId, &UnreadableRanges)| {
        let joined_at = members.get(user)?.joined_at;
        Some((user.clone(), MemberUnreadable { joined_at, ranges: ranges.clone() }))
    };
    users.iter().filter_map(entry).collect()
}

/// Records the `confirmed` ranges of a confirmation up to `seq`, before it moves the user's progress.
/// Returns whether the user's ranges changed.
///
/// Messages that the user has read already stay read, and an unencrypted conversation has no
/// unreadable messages.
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
