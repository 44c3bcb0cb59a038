//! What a conversation stores about its members, and about the users who may not join or write.

use serde::{Deserialize, Serialize};

use crate::id::UserId;
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::Refusal;

/// A member's role, ordered from least to most privileged. [`ConversationHead::permissions`](crate::ConversationHead::permissions) says what
/// each may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// An ordinary member.
    Member,
    /// Manages the group's members and content.
    Admin,
    /// Controls the group itself. A managed group has no owner.
    Owner,
}

/// One user's membership in a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's role.
    pub role: Role,
    /// The conversation's last seq when the member joined.
    pub joined_at: Seq,
    /// The number of the change that added the member; 0 for initial members. Joining a channel
    /// records no change, so for a channel this is the number of the first change after the join.
    pub joined_change: ChangeNumber,
    /// Whether the member was added by another user and has not written in the conversation since.
    /// A passive membership does not reveal the member's presence.
    pub passive: bool,
    /// If the member has deleted the conversation for themselves, the last message that is hidden
    /// from them. Private to the member.
    #[serde(default)]
    pub cleared: Option<Seq>,
    /// Whether the member has marked the conversation as unread and has not read it since. Private
    /// to the member.
    #[serde(default)]
    pub marked_unread: bool,
}

impl Member {
    /// Returns a member who has been in the conversation since it was created.
    pub fn initial(role: Role) -> Self {
        Self {
            role,
            joined_at: Seq(0),
            joined_change: ChangeNumber(0),
            passive: false,
            cleared: None,
            marked_unread: false,
        }
    }
}

/// The private fields of a [`Member`](crate::Member) after one of them has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PrivateChange {
    /// See [`Member::cleared`](crate::Member::cleared).
    pub cleared: Option<Seq>,
    /// See [`Member::marked_unread`](crate::Member::marked_unread).
    pub marked_unread: bool,
}

/// One user's membership in a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelMember {
    /// The role, and when the user joined.
    pub member: Member,
    /// The read marker: the user has read all messages up to this seq on some device.
    pub read: Seq,
}

/// Records why a user is not a member of a group. The record is deleted when the user joins.
///
/// The three fields are independent, so that removing or unbanning a user does not erase the fact
/// that the user left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The user left, so other users cannot add them.
    pub left: bool,
    /// If another member removed the user, the group's [invitation
    /// epoch](crate::ConversationHead::invitation_epoch) just after that removal. Otherwise 0.
    ///
    /// The user cannot rejoin with an invitation that was created before that epoch.
    pub removed: ChangeNumber,
    /// The user is banned: they can neither be added nor join by invitation.
    pub banned: bool,
}

impl Departure {
    /// Returns the record for a user whose membership has just ended.
    ///
    /// `left` is true if the user left voluntarily, and false if they were removed. For a removal,
    /// `number` is the removal's change number or membership epoch. Otherwise it is ignored.
    pub(crate) fn after_removal(left: bool, number: ChangeNumber) -> Self {
        Self { left, removed: if left { ChangeNumber(0) } else { number }, banned: false }
    }

    /// Checks that the user may be added to the group.
    ///
    /// `by_user` is true if another user is adding them. It is false if the application's backend
    /// is adding them, or if they are accepting an invitation.
    ///
    /// # Errors
    /// `Banned` if the user is banned. `LeftGroup` if the user has left the group and `by_user` is
    /// true.
    pub fn check_addable(self, by_user: bool) -> Result<(), Refusal> {
        match self {
            Self { banned: true, .. } => Err(Refusal::Banned),
            Self { left: true, .. } if by_user => Err(Refusal::LeftGroup),
            _ => Ok(()),
        }
    }
}

/// Identifies an invitation among those of one inviter to one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InvitationId {
    /// When it expires.
    pub expires_at: Timestamp,
    /// The group's [invitation epoch](crate::ConversationHead::invitation_epoch) at the time when
    /// the invitation was created.
    pub change: ChangeNumber,
}

/// Which of two users has blocked the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks {
    /// The user with the lower id has blocked the other.
    pub by_low: bool,
    /// The user with the higher id has blocked the other.
    pub by_high: bool,
    /// The time of the last update. Strictly increasing, so it serves as a version.
    pub changed_at: Timestamp,
}

impl Blocks {
    /// Returns whether `blocker` has blocked `user`. They must be the two users whose blocks this
    /// row stores.
    pub fn has_blocked(self, blocker: &UserId, user: &UserId) -> bool {
        if blocker < user { self.by_low } else { self.by_high }
    }
}
