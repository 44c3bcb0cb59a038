//! Commands of the conversation state machine, and the rows that the caller must prefetch for them.

mod user;

use std::collections::{BTreeMap, BTreeSet};

use crate::change::{ChangeDedupRecord, ChangeMessage, MessagePatch, MessageWithPatch};
use crate::custom::CustomData;
use crate::digest::Digest;
use crate::fingerprint::Fingerprint;
use crate::id::{DeviceId, GroupId, MessageId, UserId};
use crate::message::Body;
use crate::name::GroupOrigin;
use crate::number::{ChangeNumber, GrantEpoch, OrderNumber, Seq, Timestamp};
use crate::permission::RolePermissions;
use crate::state::{
    Blocks, ChannelAuthor, ChannelMember, Cursor, Departure, HistoryVisibility, InvitationId,
    Posting, Retention, Role, SenderState,
};
use crate::tag::Tag;
use crate::target::{MessageHeader, PatchSummary, TargetPart};
use crate::unreadable::UnreadableRanges;
pub use user::{AccountUpdate, ListFlag, SummaryUpdate, UserCommand};

/// A command to a conversation. `by`, `sender` and `user` were authenticated before the command was
/// proposed.
///
/// If `by` is the group's own id, it [stands for the backend](crate::ConversationHead::is_backend),
/// which may do everything. What a user may do follows from their [permissions](crate::Permission).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a group.
    CreateGroup {
        /// The group's id.
        group: GroupId,
        /// The display name.
        name: String,
        /// The creator, who becomes the owner. If this is the group's own id, the group is created
        /// as a managed group, which has no owner.
        owner: UserId,
        /// The other initial members; may include the owner.
        members: BTreeSet<UserId>,
        /// How much history new members see.
        history: HistoryVisibility,
        /// Whether the members other than the owner start as [passive](crate::Member::passive).
        passive: bool,
        /// The application's own data.
        custom: Option<CustomData>,
        /// Who may post, if the group is a channel. `None` for other groups.
        channel: Option<Posting>,
        /// Whether a user or an import chose the group's id. The shard stores this value, which
        /// decides whether history may be imported into the group. It is `None` for other groups,
        /// such as those with a generated id.
        origin: Option<GroupOrigin>,
        /// Its permissions, tags and avatar.
        settings: GroupSettings,
    },
    /// Adds users to a group. Existing members are unaffected.
    AddMembers {
        /// The requesting user.
        by: UserId,
        /// The users to add.
        members: BTreeSet<UserId>,
        /// `true` if a user adds the members, and `false` if the application's backend does.
        ///
        /// Members added by a user start as [passive](crate::Member::passive). A user cannot add
        /// someone who has left the group before.
        passive: bool,
    },
    /// Removes a member from a group. A member leaves by removing themselves.
    RemoveMember {
        /// The requesting user.
        by: UserId,
        /// The member to remove.
        member: UserId,
    },
    /// Adds a user to a group on behalf of the inviter. The proposer has verified the token.
    AcceptInvitation {
        /// The user who joins.
        user: UserId,
        /// The user who created the invitation.
        inviter: UserId,
        /// The invitation.
        invitation: InvitationId,
    },
    /// Revokes an invitation. The proposer has verified the token.
    RevokeInvitation {
        /// The requesting user: the inviter, or a member who may invite.
        by: UserId,
        /// The user who created the invitation.
        inviter: UserId,
        /// The invitation.
        invitation: InvitationId,
    },
    /// Bans a user from a group, which removes them if they are a member, or lifts the ban.
    SetBan {
        /// The requesting user.
        by: UserId,
        /// The affected user.
        user: UserId,
        /// Whether to ban them.
        banned: bool,
    },
    /// Removes all members of a group for good, and makes all its messages due for expiry.
    DeleteGroup {
        /// The requesting user.
        by: UserId,
    },
    /// Blocks or unblocks the other user of a direct conversation. The conversation need not exist.
    SetBlock {
        /// The requesting user.
        by: UserId,
        /// The other user.
        user: UserId,
        /// Whether to block them.
        blocked: bool,
    },
    /// Sends a message.
    Send(SendMessage),
    /// Stores a message that is imported from another system. Refused once the conversation has a
    /// message that was sent normally instead of imported.
    Import {
        /// The message, from its sender's [import device](DeviceId::import).
        message: SendMessage,
        /// The time at which the message was originally sent. It must not be earlier than the time
        /// of the previous message.
        sent_at: Timestamp,
    },
    /// Adds an imported reaction to the conversation's last message, which must itself be imported.
    ImportReaction {
        /// Who reacted. They need not be a member.
        user: UserId,
        /// Usually an emoji.
        reaction: String,
    },
    /// Edits, deletes, pins or reacts to a message.
    Change(ChangeMessage),
    /// Deletes the history for one member only; the other members still see it.
    ClearHistory {
        /// The requesting member.
        user: UserId,
        /// The last message to hide from them.
        up_to: Seq,
    },
    /// Sets or removes a member's "marked as unread" flag on the conversation. The flag is private
    /// to that member.
    MarkUnread {
        /// The requesting member.
        user: UserId,
        /// Whether to set the mark or to remove it.
        marked: bool,
    },
    /// Deletes content or rows. The cluster itself issues this command, not a user.
    Cleanup(CleanupCommand),
    /// Changes a group's name, custom data or settings.
    UpdateGroup {
        /// The requesting user.
        by: UserId,
        /// The new display name, if it changes.
        name: Option<String>,
        /// The new custom data, if it changes.
        custom: Option<CustomData>,
        /// The settings that change.
        settings: GroupSettings,
    },
    /// Sets the role of a group member.
    SetRole {
        /// The requesting user.
        by: UserId,
        /// The affected member.
        member: UserId,
        /// The new role.
        role: Role,
    },
    /// Sets the retention period. In a group, it applies to the group's messages. In a direct
    /// conversation, it applies only to future messages.
    SetRetention {
        /// The requesting user.
        by: UserId,
        /// The new period; `None` keeps messages forever.
        retention: Option<Retention>,
    },
    /// Records that the shard's leader has deleted the first messages of a
    /// [`RetentionSpan`](crate::RetentionSpan).
    MarkExpired {
        /// The last deleted seq.
        up_to: Seq,
    },
    /// Erases messages whose retention period has elapsed. Proposed by the shard's leader, not by a
    /// user.
    Expire {
        /// The last seq to expire. It may be at most [`EXPIRE_MAX`](crate::limits::EXPIRE_MAX)
        /// higher than the last seq that has already expired.
        up_to: Seq,
        /// The retention period that the cluster settings define for all conversations.
        cluster_retention: Option<Retention>,
    },
    /// Advances a device's cursor in the change log.
    ConfirmChanges {
        /// The device's user.
        user: UserId,
        /// The confirming device.
        device: DeviceId,
        /// The device has received all changes up to this one.
        change: ChangeNumber,
    },
    /// Advances a device's delivery cursor and, optionally, its read cursor.
    Confirm {
        /// The device's user.
        user: UserId,
        /// The confirming device.
        device: DeviceId,
        /// All messages up to this one are confirmed.
        seq: Seq,
        /// `true` if the messages were read, which implies that they were delivered. `false` if
        /// they were only delivered.
        read: bool,
        /// Suppresses the read receipt: other members see the messages as delivered only.
        hidden: bool,
        /// The messages that the device could not decrypt. Used only if `read` is set and the
        /// conversation is encrypted.
        ///
        /// These messages are never reported as read, except for those that the user had already
        /// read.
        unreadable: UnreadableRanges,
    },
    /// Advances a device's delivery cursor but not its [foreground position](crate::Cursor::foreground).
    ConfirmInBackground {
        /// The device's user.
        user: UserId,
        /// The confirming device.
        device: DeviceId,
        /// All messages up to this one are delivered.
        seq: Seq,
    },
}

impl Command {
    /// Returns the users whose [departures](PrefetchedRows::departures) must be prefetched.
    pub fn departures_to_prefetch(&self) -> Vec<&UserId> {
        match self {
            Self::AddMembers { members, .. } => members.iter().collect(),
            Self::RemoveMember { member: user, .. }
            | Self::AcceptInvitation { user, .. }
            | Self::SetBan { user, .. } => vec![user],
            _ => Vec::new(),
        }
    }

    /// Returns the user whose [revoked invitations](PrefetchedRows::revoked_invitations) must be
    /// prefetched.
    pub fn inviter(&self) -> Option<&UserId> {
        match self {
            Self::AcceptInvitation { inviter, .. } | Self::RevokeInvitation { inviter, .. } => {
                Some(inviter)
            }
            _ => None,
        }
    }
}

/// New values for the settings of a group. `None` leaves a setting unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSettings {
    /// What the members may do. Only the backend sets it, and only in a managed group.
    pub permissions: Option<RolePermissions>,
    /// The group's complete set of tags. Only the backend sets tags, and a channel has none.
    pub tags: Option<BTreeSet<Tag>>,
    /// The image of the avatar; empty to remove it.
    pub avatar: Option<Vec<u8>>,
}

/// A request to append a message to a conversation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendMessage {
    /// The sending user.
    pub sender: UserId,
    /// The sending device.
    pub device: DeviceId,
    /// The other user of a direct conversation, needed because the first message creates the
    /// conversation.
    pub receiver: Option<UserId>,
    /// The device's own message counter, starting at 1; `None` lets the state machine assign it.
    pub order: Option<OrderNumber>,
    /// The fingerprint of the message that the device believes it last sent to this conversation.
    /// If it is set and does not match the device's last stored message, the send is refused.
    pub predecessor: Option<Fingerprint>,
    /// The client-chosen id used for deduplication.
    pub message_id: MessageId,
    /// The content.
    pub body: Body,
    /// The message may rely on grants, which give the conversation access to the attached assets.
    /// Each of those grants has at least this grant epoch.
    pub grant_epoch: GrantEpoch,
}

/// Rows outside the [`Conversation`](crate::Conversation) that the caller reads before applying a
/// command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefetchedRows {
    /// For a send: the record of an earlier message with the same device and message id, if any.
    pub prior_send: Option<SendDedupRecord>,
    /// The stored mentions of the earlier message that `prior_send` describes.
    pub prior_mentions: BTreeSet<UserId>,
    /// For a send that refers to assets: the conversation's grant epoch.
    pub grant_epoch: GrantEpoch,
    /// For every command: the blocks between the two users of a direct conversation.
    pub blocks: Blocks,
    /// The stored departure records of the users that [`Command::departures_to_prefetch`] returns.
    pub departures: BTreeMap<UserId, Departure>,
    /// The revoked invitations of [`Command::inviter`].
    pub revoked_invitations: BTreeSet<InvitationId>,
    /// For a group creation: whether a user already has this name.
    pub name_taken: bool,
    /// For an update of a group's custom data: the size in bytes of the data that it replaces.
    pub group_custom_bytes: usize,
    /// For a message change: the record of an earlier change with the same device and change id, if
    /// any.
    pub prior_change: Option<ChangeDedupRecord>,
    /// For a message change: the target message, if it exists. If this is set, `target_header`,
    /// `target_summary` and `target_patch` are not needed, because `target` contains their data.
    pub target: Option<MessageWithPatch>,
    /// The header of the target message.
    pub target_header: Option<MessageHeader>,
    /// The summary of the target's patch.
    pub target_summary: Option<PatchSummary>,
    /// The patch of the target message, possibly without the edited text and metadata. If this is
    /// set, `target_summary` is not needed.
    pub target_patch: Option<MessagePatch>,
    /// For an expiry: all messages to expire, in ascending order.
    pub expiring: Vec<MessageWithPatch>,
    /// The stored rows of
    /// [`channel_members_to_prefetch`](crate::Conversation::channel_members_to_prefetch).
    pub channel_members: BTreeMap<UserId, ChannelMember>,
    /// The stored author rows of the users that
    /// [`channel_authors_to_prefetch`](crate::Conversation::channel_authors_to_prefetch) returns.
    pub channel_authors: BTreeMap<UserId, ChannelAuthor>,
}

impl PrefetchedRows {
    pub(crate) fn departure(&self, user: &UserId) -> Departure {
        self.departures.get(user).copied().unwrap_or_default()
    }

    pub(crate) fn header(&self) -> Result<MessageHeader, TargetPart> {
        let derived = self.target.as_ref().map(|target| MessageHeader::from(&*target.message));
        derived.or_else(|| self.target_header.clone()).ok_or(TargetPart::Header)
    }

    pub(crate) fn summary(&self) -> Result<PatchSummary, TargetPart> {
        let derived = self.patch().map(PatchSummary::from);
        derived.or_else(|| self.target_summary.clone()).ok_or(TargetPart::Summary)
    }

    /// Returns the patch of the target message. It is taken from `target` if the whole message was
    /// prefetched, and otherwise from `target_patch`.
    pub fn patch(&self) -> Option<&MessagePatch> {
        self.target.as_ref().map(|target| &target.patch).or(self.target_patch.as_ref())
    }
}

/// The deduplication record of an accepted message, keyed by device and message id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendDedupRecord {
    /// The seq assigned to the message.
    pub seq: Seq,
    /// When it was accepted.
    pub at: Timestamp,
    /// The sender order assigned to the message.
    pub order: OrderNumber,
    /// The unsalted hash of the message's stored body. `None` once the message has been deleted or
    /// has expired.
    pub digest: Option<Digest>,
}

/// A command that the cluster issues itself, not on behalf of a member. The proposer has already
/// checked that the command is authorized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CleanupCommand {
    /// Deletes a message. The change log records the deletion as if the message's sender had made
    /// it.
    DeleteMessage {
        /// The message to delete.
        seq: Seq,
    },
    /// Removes a user's reaction from a message.
    EraseReaction {
        /// The user who reacted.
        user: UserId,
        /// The message reacted to.
        seq: Seq,
        /// The number of the change that recorded the reaction. The command is refused if the
        /// change log has no such number.
        change: ChangeNumber,
    },
    /// Closes a direct conversation for good, because one of its users was deleted.
    CloseDirect {
        /// The deleted user.
        user: UserId,
    },
    /// Permanently deletes a direct conversation, in the same way that
    /// [`Command::DeleteGroup`](crate::Command::DeleteGroup) deletes a group.
    DeleteDirect,
    /// Removes a user from a channel, even if the channel then has no owner. Issued when the user
    /// was deleted, or has blocked the user who added them.
    LeaveChannel {
        /// The user to remove.
        user: UserId,
    },
    /// Deletes some member rows of a deleted channel, and removes the channel from those users'
    /// conversation lists.
    PurgeMembers {
        /// At most [`CHANNEL_BATCH_MAX`](crate::limits::CHANNEL_BATCH_MAX) former members.
        members: BTreeSet<UserId>,
    },
    /// Deletes the [`Cursor`] and [`SenderState`] rows of a device that has no session. Their
    /// positions and message count are first merged into the user's [`MemberHistory`](crate::MemberHistory).
    ///
    /// The command is refused ([`Refusal::NotAllowed`](crate::Refusal::NotAllowed)) if the stored rows differ from `cursor` and
    /// `sender_state`. Without this check, a delayed command could remove what a later session with
    /// the same device id has written.
    RemoveDevice {
        /// The device's user.
        user: UserId,
        /// The device to remove.
        device: DeviceId,
        /// Its cursor as the proposer read it.
        cursor: Option<Cursor>,
        /// The device's sender state, as the node that proposed this command read it.
        sender_state: Option<SenderState>,
    },
}

impl CleanupCommand {
    /// Returns the message to prefetch as [`PrefetchedRows::target`], if any.
    ///
    /// [`Self::EraseReaction`] needs only the message's patch. A deletion that is refused needs
    /// only the patch and the header.
    pub fn target(&self) -> Option<Seq> {
        match self {
            Self::DeleteMessage { seq } | Self::EraseReaction { seq, .. } => Some(*seq),
            Self::CloseDirect { .. }
            | Self::DeleteDirect
            | Self::LeaveChannel { .. }
            | Self::PurgeMembers { .. }
            | Self::RemoveDevice { .. } => None,
        }
    }
}

/// Whether a confirmation marks messages as read, and whether other members see that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// Delivered only, to a connection in the background.
    Background,
    /// Delivered only.
    Unread,
    /// Read, with a read receipt.
    Public,
    /// Read, without a read receipt.
    Hidden,
}

impl ReadMode {
    pub(crate) fn from_flags(read: bool, hidden: bool) -> Self {
        match (read, hidden) {
            (false, _) => Self::Unread,
            (true, false) => Self::Public,
            (true, true) => Self::Hidden,
        }
    }

    pub(crate) fn is_read(self) -> bool {
        matches!(self, Self::Public | Self::Hidden)
    }
}
