//! The actions that a conversation can permit, and sets of them. `conversation/permissions.rs`
//! decides who has which.

use std::fmt;
use std::ops::BitOr;

use serde::{Deserialize, Serialize};

/// One kind of action in a conversation. A variant's discriminant is the index of its bit in the
/// stored [`Permissions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Send messages.
    Post = 0,
    /// Attach files to them.
    Attach = 1,
    /// React to messages.
    React = 2,
    /// Edit one's own messages.
    Edit = 3,
    /// Delete one's own messages.
    Delete = 4,
    /// Leave the group.
    Leave = 5,
    /// Add members, and create and revoke invitations.
    Invite = 6,
    /// Remove ordinary members.
    Remove = 7,
    /// Delete other people's messages and reactions, and ban ordinary members.
    Moderate = 8,
    /// Change the group's name, avatar and custom data.
    Update = 9,
    /// Pin and unpin messages.
    Pin = 10,
    /// Mention all members at once.
    MentionAll = 11,
    /// Set the retention period.
    Retention = 12,
    /// Turn on end-to-end encryption.
    Encrypt = 13,
    /// Delete the group.
    Destroy = 14,
    /// Set roles, and remove admins and owners. In a managed group, only the backend has this
    /// permission.
    SetRoles = 30,
    /// Learn who the other members are. Every member has this permission, except the ordinary
    /// members of a channel.
    ListMembers = 31,
}

impl Permission {
    /// The permissions that the backend can grant to a role. These are also the ones that are
    /// reported to clients.
    pub const GRANTABLE: [Self; 15] = [
        Self::Post,
        Self::Attach,
        Self::React,
        Self::Edit,
        Self::Delete,
        Self::Leave,
        Self::Invite,
        Self::Remove,
        Self::Moderate,
        Self::Update,
        Self::Pin,
        Self::MentionAll,
        Self::Retention,
        Self::Encrypt,
        Self::Destroy,
    ];

    /// Returns its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Post => "post",
            Self::Attach => "attach",
            Self::React => "react",
            Self::Edit => "edit",
            Self::Delete => "delete",
            Self::Leave => "leave",
            Self::Invite => "invite",
            Self::Remove => "remove",
            Self::Moderate => "moderate",
            Self::Update => "update",
            Self::Pin => "pin",
            Self::MentionAll => "mention_all",
            Self::Retention => "retention",
            Self::Encrypt => "encrypt",
            Self::Destroy => "destroy",
            Self::SetRoles => "set_roles",
            Self::ListMembers => "list_members",
        }
    }
}

/// A set of [`Permission`]s, one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions(pub u32);

impl Permissions {
    /// The empty set. If it is used as the set of required permissions, the user only has to be a
    /// member.
    pub const NONE: Self = Self(0);

    /// What a member of a managed group may do, unless the backend says otherwise.
    pub const WRITE: Self = {
        use Permission::{Attach, Delete, Edit, Post, React};
        Self::of(&[Post, Attach, React, Edit, Delete])
    };

    /// Returns the set of `permissions`.
    pub const fn of(mut permissions: &[Permission]) -> Self {
        let mut bits = 0;
        while let [first, rest @ ..] = permissions {
            bits |= 1 << *first as u32;
            permissions = rest;
        }
        Self(bits)
    }

    /// Returns whether the set has `permission`.
    pub fn contains(self, permission: Permission) -> bool {
        self.0 & Self::from(permission).0 != 0
    }

    /// Returns the set without `others`.
    #[must_use]
    pub fn without(self, others: impl Into<Self>) -> Self {
        Self(self.0 & !others.into().0)
    }

    /// Returns those of its permissions that are [grantable](Permission::GRANTABLE).
    pub fn grantable(self) -> impl Iterator<Item = Permission> {
        Permission::GRANTABLE.into_iter().filter(move |permission| self.contains(*permission))
    }
}

impl From<Permission> for Permissions {
    fn from(permission: Permission) -> Self {
        Self::of(&[permission])
    }
}

impl<T: Into<Self>> BitOr<T> for Permissions {
    type Output = Self;

    fn bitor(self, other: T) -> Self {
        Self(self.0 | other.into().0)
    }
}

/// Lists the names of the grantable permissions, as in `post, attach`.
impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.grantable().map(Permission::name)).join(", "))
    }
}

/// What each role may do in a managed group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolePermissions {
    /// The permissions of [`Role::Member`](crate::Role::Member).
    pub member: Permissions,
    /// The permissions of [`Role::Admin`](crate::Role::Admin).
    pub admin: Permissions,
}

impl Default for RolePermissions {
    fn default() -> Self {
        Self { member: Permissions::WRITE, admin: Permissions::WRITE }
    }
}
