//! Decides what a member may do in a conversation (`docs/reference/managed-groups.md`).
//!
//! Every check of a role goes through [`ConversationHead::permissions`]. In an ordinary
//! conversation, each role has fixed permissions. A *managed* group is created by the application's
//! backend and has no owner. The backend sets the permissions of its roles, which are stored in the
//! head.

use crate::id::UserId;
use crate::message::Body;
use crate::number::Seq;
use crate::outcome::Refusal;
use crate::permission::{Permission, Permissions};
use crate::state::{Conversation, ConversationHead, ConversationKind, Posting, Role};

impl ConversationHead {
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

    /// Returns who may post, or `None` if this is not a channel. For a managed channel, the result
    /// is derived from the permissions of its ordinary members.
    pub fn posting(&self) -> Option<Posting> {
        let members_post = self.permissions(Role::Member).contains(Permission::Post);
        self.channel.map(|_| if members_post { Posting::Members } else { Posting::Admins })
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

    /// Checks that `user` is a member.
    ///
    /// # Errors
    /// As for [`ConversationHead::authorize`].
    pub fn check_member(&self, user: &UserId) -> Result<(), Refusal> {
        self.head.authorize(self.members.get(user).map(|member| member.role), Permissions::NONE)
    }

    /// Checks that message `seq` exists, is visible to `user` and has not expired.
    pub(crate) fn check_visible(&self, user: &UserId, seq: Seq) -> Result<(), Refusal> {
        let in_history =
            self.members.get(user).is_some_and(|member| self.head.permitted_from(member) <= seq);
        if !in_history || seq > self.head.last_seq {
            Err(Refusal::NoSuchMessage)
        } else if seq <= self.head.expired {
            Err(Refusal::MessageExpired)
        } else {
            Ok(())
        }
    }
}

impl Permissions {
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
