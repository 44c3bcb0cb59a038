//! The result of applying a conversation command: the outcome, the event, the rows to write, and
//! the operations to send to other shards.

mod user;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::change::{Change, ChangeWriteSet};
use crate::command::SendDedupRecord;
use crate::custom::CustomData;
use crate::digest::Chain;
use crate::id::{DeviceId, UserId};
use crate::message::Message;
use crate::number::{ChangeNumber, Seq};
use crate::outcome::Outcome;
use crate::slot::ConversationId;
use crate::state::{
    Adder, BlockListEntry, Blocks, ChannelAuthor, ChannelMember, Cursor, Departure, InvitationId,
    ListTarget, PrivateChange, ReceiptWatermarks, UserProgress, WakeId,
};
use crate::tag::Tag;
use crate::usage::UsageReport;
pub use user::{EntryFlags, PushWriteSet, UserApplyResult, UserEvent, UserWriteSet};

/// The result of applying a conversation command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    /// The response to the proposer.
    pub outcome: Outcome,
    /// The event to publish to subscribers, if any.
    pub event: Option<Event>,
    /// The rows to persist.
    pub writes: WriteSet,
    /// The operations to append to the shard's outbox, in order.
    pub outbox: Vec<OutboxOp>,
}

/// An event in a conversation.
#[expect(
    clippy::large_enum_variant,
    reason = "an event is moved only once; boxing it would add an allocation to every confirmation"
)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message was appended.
    MessageSent(Arc<Message>),
    /// A device's cursor advanced.
    CursorMoved {
        /// The device's user.
        user: UserId,
        /// The confirming device.
        device: DeviceId,
        /// The cursor before the confirmation.
        before: Cursor,
        /// The cursor after the confirmation.
        after: Cursor,
        /// The user's progress over all devices before the confirmation.
        progress_before: UserProgress,
        /// The user's progress over all devices after the confirmation.
        progress_after: UserProgress,
        /// The watermarks after the confirmation.
        watermarks: ReceiptWatermarks,
    },
    /// A change other than a member's removal was appended to the change log.
    Changed(Arc<Change>),
    /// A member left or was removed.
    MemberLeft(Box<MemberDeparture>),
    /// A group was created.
    GroupCreated,
    /// A group was deleted.
    GroupDeleted {
        /// The group's members at the time of the deletion. For a channel, only the owners and
        /// admins.
        members: BTreeSet<UserId>,
    },
    /// A channel was created, or users joined or left it.
    ChannelMembers {
        /// The new members.
        added: Vec<UserId>,
        /// The former members.
        removed: Vec<UserId>,
        /// The change that made an admin the owner, because the last owner left.
        promotion: Option<Arc<Change>>,
    },
    /// The read marker of a channel's member advanced.
    ChannelRead {
        /// The member.
        user: UserId,
        /// The device on which they read.
        device: DeviceId,
        /// The new read marker.
        read: Seq,
    },
}

/// Describes a member's removal.
///
/// The receipt watermarks (the lowest delivered and read positions among the members) no longer
/// include that member. A message that all other members had confirmed therefore now counts as
/// delivered or read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDeparture {
    /// The change that removed the member.
    pub change: Arc<Change>,
    /// The former member.
    pub user: UserId,
    /// The highest seq delivered to any device of the former member. It is at least the seq at
    /// which they joined.
    pub delivered: Seq,
    /// Their public read position; at least the seq at which they joined.
    pub read: Seq,
    /// The watermarks of the remaining members.
    pub watermarks: ReceiptWatermarks,
}

/// The rows of a conversation that a command changed, so that only those are written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteSet {
    /// Whether the head changed.
    pub head: bool,
    /// A new message to store.
    pub message: Option<Arc<Message>>,
    /// The new message's deduplication record, to store under its device and message id.
    pub dedup: Option<SendDedupRecord>,
    /// A new change and the rows it affects.
    pub change: Option<Box<ChangeWriteSet>>,
    /// The rows to erase because messages expired.
    pub expired: Option<Box<ExpiryWriteSet>>,
    /// The new custom data of a group. It is stored in a separate row, so that sending a message
    /// does not rewrite it.
    pub group_custom: Option<CustomData>,
    /// The new image of a group's avatar, which is stored in a separate row. An empty image deletes
    /// the row.
    pub group_avatar: Option<Vec<u8>>,
    /// The tags that were added to or removed from the group. To tell which, check whether the head
    /// now has the tag.
    pub tags: BTreeSet<Tag>,
    /// Whether the retention period changed.
    pub retention: bool,
    /// The users whose membership changed. The row of a user who is no longer a member must be
    /// deleted. For a channel, this lists only users who are or were owners or admins.
    pub members: BTreeSet<UserId>,
    /// The member rows of a channel that changed; `None` deletes one.
    pub channel_members: BTreeMap<UserId, Option<ChannelMember>>,
    /// The author rows of a channel that changed.
    pub channel_authors: BTreeMap<UserId, ChannelAuthor>,
    /// The new blocks between the two users.
    pub blocks: Option<Blocks>,
    /// The departures that changed. If a departure now has the default value, its row must be
    /// deleted.
    pub departures: BTreeMap<UserId, Departure>,
    /// An inviter and all their revoked invitations, if those changed.
    pub revoked_invitations: Option<(UserId, BTreeSet<InvitationId>)>,
    /// The users whose usage rows changed.
    pub usage: BTreeSet<UserId>,
    /// The device whose sender state changed.
    pub sender_state: Option<DeviceId>,
    /// The device whose cursor changed.
    pub cursor: Option<DeviceId>,
    /// The user whose [`MemberHistory`](crate::MemberHistory) changed.
    pub member_history: Option<UserId>,
    /// Set if a member changed state that only they can see, such as their unread mark. Holds that
    /// member and the new values.
    pub private: Option<(UserId, PrivateChange)>,
}

/// The rows to write when messages expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryWriteSet {
    /// All messages up to this seq have expired.
    pub up_to: Seq,
    /// The messages that expire with this command. Their rows and patches are deleted, and the
    /// shard uses this list to evict them from its caches.
    pub removed: Vec<Seq>,
    /// The value of the hash chain after message `up_to`. Verification of the remaining messages
    /// starts from this value.
    pub checkpoint: Chain,
    /// Edits of the expired messages, whose text must be dropped with
    /// [`ChangeKind::erase`](crate::ChangeKind::erase).
    pub erased_edits: Vec<ChangeNumber>,
}

impl WriteSet {
    /// Returns whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An update of one of a user's lists, delivered to the user's shard through the outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutboxOp {
    /// Adds the conversation to the user's list.
    AddToList {
        /// The owner of the list.
        user: UserId,
        /// The conversation to add.
        conversation: ConversationId,
        /// The peer or group that the conversation is with.
        to: ListTarget,
        /// Who added the user to the conversation, if the user did not ask for it.
        adder: Option<Adder>,
    },
    /// Updates the user's block list.
    ListBlock {
        /// The owner of the list.
        user: UserId,
        /// The direct conversation of the two users.
        conversation: ConversationId,
        /// The user who was blocked or unblocked.
        other: UserId,
        /// The new entry.
        entry: BlockListEntry,
    },
    /// Removes the conversation from the user's list.
    RemoveFromList {
        /// The owner of the list.
        user: UserId,
        /// The conversation to remove.
        conversation: ConversationId,
    },
    /// Tells the user's conversation list that the conversation has changed, so the summary stored
    /// in its list entry is out of date.
    WakeEntry {
        /// The owner of the list.
        user: UserId,
        /// The conversation that has changed.
        conversation: ConversationId,
        /// Identifies the change.
        wake: WakeId,
    },
    /// Updates the bytes that count against the user's storage quota.
    ReportUsage {
        /// The user who stores them.
        user: UserId,
        /// The conversation that holds them.
        conversation: ConversationId,
        /// The user's new byte count in this conversation.
        report: UsageReport,
    },
}

impl OutboxOp {
    /// Returns the user whose list is updated.
    pub fn user(&self) -> &UserId {
        match self {
            Self::AddToList { user, .. }
            | Self::ListBlock { user, .. }
            | Self::RemoveFromList { user, .. }
            | Self::WakeEntry { user, .. }
            | Self::ReportUsage { user, .. } => user,
        }
    }

    /// Returns the conversation whose command caused the update.
    pub fn conversation(&self) -> ConversationId {
        match self {
            Self::AddToList { conversation, .. }
            | Self::ListBlock { conversation, .. }
            | Self::RemoveFromList { conversation, .. }
            | Self::WakeEntry { conversation, .. }
            | Self::ReportUsage { conversation, .. } => *conversation,
        }
    }
}
