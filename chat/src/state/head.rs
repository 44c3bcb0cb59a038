//! A conversation's head: the metadata that every message updates.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::member::Member;
use crate::digest::{Chain, Digest};
use crate::id::{GroupId, UserId};
use crate::limits::EPOCHS_ACCEPTED;
use crate::number::{ChangeNumber, Epoch, Seq, Timestamp};
use crate::permission::RolePermissions;
use crate::tag::Tag;

/// A conversation's metadata. It must stay small, because it is rewritten for every message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationHead {
    /// Whether this is a direct conversation or a group.
    pub kind: ConversationKind,
    /// The seq of the last message; 0 before the first.
    pub last_seq: Seq,
    /// When the last message was accepted, or the conversation created.
    pub last_at: Timestamp,
    /// The hash chain after the last message.
    pub chain: Chain,
    /// When the conversation was created.
    pub created_at: Timestamp,
    /// The last change's number; 0 before the first.
    pub last_change: ChangeNumber,
    /// When the last change was made; 0 before the first.
    pub last_change_at: Timestamp,
    /// The retention period; `None` keeps messages forever.
    pub retention: Option<Retention>,
    /// The seq ranges of a direct conversation that have yet to expire, oldest first, each with its
    /// own retention period.
    ///
    /// A message outside these ranges never expires. However, if the list is empty, `retention`
    /// applies to all messages.
    pub retention_spans: Vec<RetentionSpan>,
    /// All messages up to this seq have expired.
    pub expired: Seq,
    /// Whether the conversation was deleted. A deleted conversation has no members, and all its
    /// messages are due for expiry. Its head is kept, so that its id is not reused.
    pub deleted: bool,
    /// The end-to-end encryption state; `None` while the conversation is unencrypted.
    pub encryption: Option<EncryptionState>,
    /// Set if the group is a channel.
    pub channel: Option<ChannelHead>,
    /// The messages up to this seq were imported. They count as read by every member.
    pub imported: Seq,
    /// Whether any message has been sent in a thread.
    pub has_threads: bool,
    /// What the members may do, if this is a managed group, that is, one owned by the application's
    /// backend. `None` otherwise.
    #[serde(default)]
    pub managed: Option<RolePermissions>,
    /// The backend's labels on a group. A channel has none.
    #[serde(default)]
    pub tags: BTreeSet<Tag>,
    /// The digest of a group's avatar. The image itself is stored in a separate row.
    #[serde(default)]
    pub avatar: Option<Digest>,
    /// The pinned messages; at most [`PINS_MAX`](crate::limits::PINS_MAX). The set never contains a
    /// deleted or expired message.
    #[serde(default)]
    pub pins: BTreeSet<Seq>,
}

impl ConversationHead {
    /// Creates the head of a conversation without messages or changes.
    pub(crate) fn new(kind: ConversationKind, at: Timestamp) -> Self {
        Self {
            kind,
            last_seq: Seq(0),
            last_at: at,
            chain: Chain::default(),
            created_at: at,
            last_change: ChangeNumber(0),
            last_change_at: Timestamp(0),
            retention: None,
            retention_spans: Vec::new(),
            expired: Seq(0),
            deleted: false,
            encryption: None,
            channel: None,
            imported: Seq(0),
            has_threads: false,
            managed: None,
            tags: BTreeSet::new(),
            avatar: None,
            pins: BTreeSet::new(),
        }
    }

    /// Returns whether any message may have a [`MessagePatch`](crate::MessagePatch).
    pub fn has_patches(&self) -> bool {
        self.last_change > ChangeNumber(0) || self.has_threads
    }

    /// Returns whether `by` stands for the application's backend.
    ///
    /// When the backend manages a group, it uses the group's own id in place of a user id. No user
    /// can have that id, because users and groups share one namespace.
    pub fn is_backend(&self, by: &UserId) -> bool {
        matches!(&self.kind, ConversationKind::Group { group, .. } if group.as_str() == by.as_str())
    }

    /// Returns the first seq that `member` may see and that has not expired.
    pub fn visible_from(&self, member: &Member) -> Seq {
        self.permitted_from(member).max(self.expired.next())
    }

    /// Returns the first seq that `member` may see, ignoring expiry.
    pub fn permitted_from(&self, member: &Member) -> Seq {
        self.history_start(member).max(member.cleared.unwrap_or_default().next())
    }

    /// Returns the first seq that is delivered to a connection of `member`.
    ///
    /// In an encrypted conversation, delivery includes the messages that the member has deleted for
    /// themselves. Some of those may be key changes, which a device that was offline needs in order
    /// to decrypt later messages. The device applies the key changes and discards the rest of the
    /// deleted messages.
    pub fn deliverable_from(&self, member: &Member) -> Seq {
        if self.encryption.is_some() {
            self.addressed_from(member)
        } else {
            self.visible_from(member)
        }
    }

    /// Like [`Self::visible_from`], but ignores whether `member` has deleted the history for
    /// themselves. Receipts use this, because the other members must not learn of that deletion.
    pub(crate) fn addressed_from(&self, member: &Member) -> Seq {
        self.history_start(member).max(self.expired.next())
    }

    /// Returns the highest seq that a receipt can report as delivered or read. This is 0 for a
    /// channel, because channels have no receipts.
    pub(crate) fn last_receipt_seq(&self) -> Seq {
        if self.is_channel() { Seq(0) } else { self.last_seq }
    }

    /// The first seq that the history visibility allows the member to see, ignoring expiry.
    pub(crate) fn history_start(&self, member: &Member) -> Seq {
        self.history_start_after(member.joined_at)
    }

    /// Like [`Self::history_start`], for a member who joined at `joined_at`.
    pub(crate) fn history_start_after(&self, joined_at: Seq) -> Seq {
        match self.kind {
            ConversationKind::Group { history: HistoryVisibility::SinceJoin, .. } => {
                joined_at.next()
            }
            ConversationKind::Group { history: HistoryVisibility::All, .. }
            | ConversationKind::Direct { .. } => Seq(1),
        }
    }

    /// Returns whether the conversation is a channel.
    pub fn is_channel(&self) -> bool {
        self.channel.is_some()
    }

    /// Returns the epoch to store in an invitation that is created now. Any later removal of a
    /// member has a higher epoch.
    pub fn invitation_epoch(&self) -> ChangeNumber {
        self.channel.map_or(self.last_change, |channel| channel.membership_epoch)
    }

    /// Returns whether this is a deleted channel that still has member rows.
    pub fn has_members_to_purge(&self) -> bool {
        self.deleted && self.channel.is_some_and(|channel| channel.member_count > 0)
    }

    /// Returns whether the application's backend owns this group, and decides what its members may do.
    pub fn is_managed(&self) -> bool {
        self.managed.is_some()
    }

    /// Returns whether this group is omitted from its members' conversation lists. A managed group
    /// is omitted until its first message.
    pub fn is_unlisted(&self) -> bool {
        self.is_managed() && self.last_seq.0 == 0
    }
}

/// The kind of a conversation, with the data specific to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversationKind {
    /// A conversation between two users, or of one user with themselves.
    Direct {
        /// The lower id.
        low: UserId,
        /// The higher id; the same when a user writes to themselves.
        high: UserId,
    },
    /// A named set of members.
    Group {
        /// The group's id.
        group: GroupId,
        /// The display name.
        name: String,
        /// How much history new members see.
        history: HistoryVisibility,
    },
}

/// Which messages a new member of a group can see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryVisibility {
    /// Only messages sent after the member joined.
    SinceJoin,
    /// All messages.
    All,
}

/// The part of a conversation's head that only a channel has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelHead {
    /// The number of members, including owners and admins. In a deleted channel, the number of
    /// member rows that are yet to be deleted.
    pub member_count: u64,
    /// A counter that starts at [`Self::FIRST_EPOCH`] and advances whenever users join or leave.
    ///
    /// In a channel, this counter establishes the order of invitations and of updates to users'
    /// conversation lists. Other groups use the change number for that purpose.
    pub membership_epoch: ChangeNumber,
    /// Who may post. This value never changes, and does not apply to a managed channel.
    pub posting: Posting,
}

impl ChannelHead {
    /// The membership epoch of a new channel.
    pub const FIRST_EPOCH: ChangeNumber = ChangeNumber(1);
}

/// Who may post in a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Posting {
    /// Its owners and admins.
    Admins,
    /// Every member.
    Members,
}

/// The epoch state of an encrypted conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionState {
    /// The current epoch, which is the number of handshakes so far; at least 1.
    pub epoch: Epoch,
    /// The oldest epoch whose messages are still accepted. After a member is removed, it is
    /// `epoch + 1` until the next handshake replaces the keys, so no message is accepted in
    /// between.
    pub oldest: Epoch,
    /// The number of the last change that removed a member. A handshake is accepted only if its
    /// author has seen that change.
    pub removal: ChangeNumber,
}

impl EncryptionState {
    /// Returns whether a member was removed since the last handshake.
    pub fn rekey_due(&self) -> bool {
        self.oldest > self.epoch
    }

    pub(crate) fn assert_invariants(&self, head: &ConversationHead) {
        assert!(self.epoch > Epoch(0) && self.oldest > Epoch(0), "epoch 0 means unencrypted");
        assert!(self.oldest <= self.epoch.next(), "at most one handshake is due");
        assert!(self.epoch.0 < self.oldest.0 + EPOCHS_ACCEPTED, "only recent epochs are accepted");
        assert!(self.removal <= head.last_change, "the removal is an existing change");
    }
}

/// A retention period in seconds; at least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Retention(pub u64);

impl Retention {
    /// Returns whether a message sent at `sent_at` has expired by `now`.
    pub fn has_expired(self, sent_at: Timestamp, now: Timestamp) -> bool {
        self.expires_at(sent_at) <= now
    }

    /// Returns when a message sent at `sent_at` expires.
    pub fn expires_at(self, sent_at: Timestamp) -> Timestamp {
        Timestamp(sent_at.0.saturating_add(self.0.saturating_mul(1000)))
    }
}

/// A range of consecutive messages that were sent under the same retention period and have not
/// expired yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionSpan {
    /// The span starts after this seq, which advances as the span's messages are deleted.
    pub after: Seq,
    /// The last seq of the span (inclusive). `None` while the span's retention period still applies
    /// to new messages.
    pub up_to: Option<Seq>,
    /// The period.
    pub retention: Retention,
}

impl RetentionSpan {
    pub(crate) fn is_finished(&self) -> bool {
        self.up_to == Some(self.after)
    }
}
