//! Decides what a member may do in a conversation (`docs/reference/managed-groups.md`).
//!
//! Every check of a role goes through [`ConversationHead::permissions`]. In an ordinary
//! conversation, each role has fixed permissions. A *managed* group is created by the application's
//! backend and has no owner. The backend sets the permissions of its roles, which are stored in the
//! head.

use std::fmt;
use std::ops::BitOr;

use serde::{Deserialize, Serialize};

use super::{Conversation, ConversationHead, ConversationKind, Posting, Role};
use crate::id::UserId;
use crate::message::Body;
use crate::outcome::Refusal;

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

    /// Returns the permissions required to send `body`.
    ///
    /// Among encryption handshakes, only the first one needs a permission. Later handshakes need
    /// none, because even a device that only reads must be able to join an encrypted group and to
    /// change its keys.
    ///
    /// An encrypted edit or reaction looks like any other encrypted message, and so needs `post`.
    pub fn to_send(body: &Body) -> Self {
        let content = match body.handshake() {
            Some(_) if body.starts_encryption() => Permission::Encrypt.into(),
            Some(_) => Self::NONE,
            None if body.mention_all => Self::of(&[Permission::Post, Permission::MentionAll]),
            None => Permission::Post.into(),
        };
        if body.attachment_uris.is_empty() && body.attachments.is_empty() {
            content
        } else {
            content | Permission::Attach
        }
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
    /// The permissions of [`Role::Member`].
    pub member: Permissions,
    /// The permissions of [`Role::Admin`].
    pub admin: Permissions,
}

impl Default for RolePermissions {
    fn default() -> Self {
        Self { member: Permissions::WRITE, admin: Permissions::WRITE }
    }
}

impl ConversationHead {
    /// Returns whether the application's backend owns this group, and decides what its members may do.
    pub fn is_managed(&self) -> bool {
        self.managed.is_some()
    }

    /// Returns whether this group is omitted from its members' conversation lists. A managed group
    /// is omitted until its first message.
    pub fn is_unlisted(&self) -> bool {
        self.is_managed() && self.last_seq.0 == 0
    }

    /// Returns what a member with `role` may do.
    pub fn permissions(&self, role: Role) -> Permissions {
        use Permission::{
            Attach, Destroy, Edit, Encrypt, Invite, Leave, ListMembers, MentionAll, Moderate, Pin,
            Post, Remove, Retention, SetRoles, Update,
        };
        const WRITE: Permissions = Permissions::WRITE;
        let of = Permissions::of;
        let member = WRITE | Leave;
        let admin = member | of(&[Invite, Remove, Moderate, Update, Pin, MentionAll, Encrypt]);
        let posting = self.channel.map(|channel| channel.posting);
        let granted = match (&self.kind, self.managed, role, posting) {
            (ConversationKind::Direct { .. }, ..) => WRITE | of(&[Pin, Retention, Encrypt]),
            (_, Some(managed), Role::Member, _) => managed.member,
            (_, Some(managed), Role::Admin | Role::Owner, _) => managed.admin,
            (_, None, Role::Member, None) => member | of(&[Pin, MentionAll]),
            (_, None, Role::Member, Some(Posting::Members)) => member,
            (_, None, Role::Member, Some(Posting::Admins)) => {
                member.without(of(&[Post, Attach, Edit]))
            }
            (_, None, Role::Admin, _) => admin,
            (_, None, Role::Owner, _) => admin | of(&[Retention, Destroy, SetRoles]),
        };
        match (self.is_channel(), role) {
            (false, _) => granted | ListMembers,
            (true, Role::Member) => granted.without(Encrypt),
            (true, Role::Admin | Role::Owner) => granted.without(Encrypt) | ListMembers,
        }
    }

    /// Checks that a user has all `required` permissions. `role` is the user's role, or `None` for
    /// a non-member.
    ///
    /// # Errors
    /// - `NotAMember` for a non-member of a group.
    /// - `NoSuchConversation` for a deleted conversation, and for a non-member of a direct
    ///   conversation. Anyone can compute a direct conversation's id from the two names, so a
    ///   different error would reveal that the two users talk to each other.
    /// - `LacksPermission` in a managed group, and otherwise `PostingNotAllowed` or `NotAllowed`.
    pub fn authorize(
        &self,
        role: Option<Role>,
        required: impl Into<Permissions>,
    ) -> Result<(), Refusal> {
        let role = match (role, &self.kind) {
            _ if self.deleted => return Err(Refusal::NoSuchConversation),
            (None, ConversationKind::Direct { .. }) => return Err(Refusal::NoSuchConversation),
            (None, ConversationKind::Group { .. }) => return Err(Refusal::NotAMember),
            (Some(role), _) => role,
        };
        let missing = required.into().without(self.permissions(role));
        match missing {
            Permissions::NONE => Ok(()),
            _ if self.is_managed() => Err(Refusal::LacksPermission { missing }),
            _ if missing.contains(Permission::Post) || missing.contains(Permission::Edit) => {
                Err(Refusal::PostingNotAllowed)
            }
            _ => Err(Refusal::NotAllowed),
        }
    }
}

impl Conversation {
    /// Like [`ConversationHead::authorize`], for the user `by`. The [backend](ConversationHead::is_backend)
    /// has every permission.
    pub(super) fn authorize(
        &self,
        by: &UserId,
        required: impl Into<Permissions>,
    ) -> Result<(), Refusal> {
        if self.head.is_backend(by) && !self.head.deleted {
            Ok(())
        } else {
            self.head.authorize(self.members.get(by).map(|member| member.role), required)
        }
    }
}
