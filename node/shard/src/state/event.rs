//! Events that a shard publishes to the rest of its node, on every replica, after a batch is
//! written.
//!
//! Events are only hints: a consumer that misses one reads the tables, which are authoritative.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chat::{
    Change, ConversationId, ConversationKind, DeviceId, Member, MemberDeparture, Message,
    ReceiptWatermarks, Seq, UserEvent, UserHash, UserId,
};
use raft::GroupId;
use serde::{Deserialize, Serialize};

/// A state change that the shard has applied.
#[derive(Clone, Debug)]
pub enum ShardEvent {
    /// A message was stored.
    Message {
        /// The message.
        message: Arc<Message>,
        /// The conversation's members.
        audience: Arc<Audience>,
    },
    /// The furthest cursor among a user's devices advanced.
    ///
    /// Also emitted when the user left the conversation, because its receipts then no longer wait
    /// for that user. Not emitted for a device that only catches up with the user's other devices.
    Cursors {
        /// The conversation.
        conversation: ConversationId,
        /// The user whose cursor moved.
        user: UserId,
        /// The user's delivered cursor, before and after.
        delivered: (Seq, Seq),
        /// The user's read cursor as visible to others, before and after.
        read: (Seq, Seq),
        /// The device that read further, and its new read cursor. This is set even if the user
        /// hides read receipts, and is sent to the user's other devices.
        read_on: Option<(DeviceId, Seq)>,
        /// The conversation's members.
        audience: Arc<Audience>,
        /// The receipt watermarks after the move.
        watermarks: Arc<ReceiptWatermarks>,
    },
    /// A change (such as an edit, a reaction or a rename) was recorded.
    Change {
        /// The change.
        change: Arc<Change>,
        /// The conversation's members after the change.
        audience: Arc<Audience>,
    },
    /// Members were added or removed. Creating a group adds all of its initial members.
    Members {
        /// The conversation.
        conversation: ConversationId,
        /// The added members.
        added: Vec<UserId>,
        /// The removed members.
        removed: Vec<UserId>,
    },
    /// The read marker of a channel's member advanced.
    ChannelRead {
        /// The channel.
        conversation: ConversationId,
        /// The member.
        user: UserId,
        /// The device on which they read.
        device: DeviceId,
        /// The new read marker.
        read: Seq,
    },
    /// A group was deleted. Follows the `Members` event that removes its members, which for a
    /// channel lists only the owners and admins.
    GroupDeleted(ConversationId),
    /// A message was stored that may make the conversation's next expiry earlier.
    ///
    /// The retention worker checks a conversation when its oldest message is due. Newer messages
    /// normally expire later, so the worker need not hear of them. This event covers the two
    /// exceptions:
    ///
    /// - The message is the conversation's only unexpired message.
    /// - The message is the first one sent under the conversation's current retention period.
    FirstUnexpiredMessage(ConversationId),
    /// Messages have expired.
    Expired {
        /// The conversation.
        conversation: ConversationId,
        /// The newest expired message.
        up_to: Seq,
    },
    /// A user with push registrations may need a notification for a reason other than a new message:
    /// their registrations, conversation list, block list or account state changed.
    PushStateChanged(UserId),
    /// An asset's record was deleted, so its bytes can be removed.
    AssetDeleted(chat::AssetId),
    /// A user's state changed.
    User {
        /// The user.
        user: UserId,
        /// What changed.
        event: UserEvent,
    },
}

impl ShardEvent {
    /// Returns a `Cursors` event for the messages that count as delivered or read now that a member
    /// has left. Returns `None` if there are no such messages.
    ///
    /// The event looks as if the departed member's cursors had advanced to the watermarks of the
    /// remaining members.
    pub(crate) fn receipts_after_departure(
        id: ConversationId,
        left: &MemberDeparture,
        audience: &Arc<Audience>,
    ) -> Option<Self> {
        let advance = |watermark: fn(&ReceiptWatermarks, &UserId) -> Seq, from: Seq| {
            let watermarks = audience.members.keys().map(|user| watermark(&left.watermarks, user));
            (from, watermarks.fold(from, Seq::max))
        };
        let delivered = advance(ReceiptWatermarks::delivered, left.delivered);
        let read = advance(ReceiptWatermarks::read, left.read);
        let has_advanced = delivered.0 < delivered.1 || read.0 < read.1;
        has_advanced.then(|| Self::Cursors {
            conversation: id,
            user: left.user.clone(),
            delivered,
            read,
            read_on: None,
            audience: Arc::clone(audience),
            watermarks: Arc::new(left.watermarks.clone()),
        })
    }
}

/// The members of a conversation. Built once and shared by all events until the membership changes.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audience {
    /// The kind of conversation: direct or group.
    pub kind: ConversationKind,
    /// Every member, with their role and the seq at which they joined. For a channel, this holds
    /// only the owners and admins.
    pub members: BTreeMap<UserId, Member>,
    /// Whether the group is a channel.
    pub is_channel: bool,
}

impl Audience {
    /// Restricts a cursor movement of `user` to the messages that were sent after the user joined.
    /// A member does not affect the delivery status of earlier messages.
    ///
    /// The user's delivered or read cursor has moved from seq `from` to seq `to`. If the whole
    /// movement lies before the join, the two returned seqs are equal.
    pub fn clamp_to_join(&self, user: &UserId, from: Seq, to: Seq) -> (Seq, Seq) {
        let joined_at = self.members.get(user).map_or(Seq(0), |member| member.joined_at);
        (from.max(joined_at), to.max(joined_at))
    }
}

/// The events of the log entries that a replica has applied together.
pub struct EventBatch<'a> {
    /// The shard that has applied the batch.
    pub group: GroupId,
    /// What happened, in log order.
    pub events: &'a [ShardEvent],
    /// The log index of each event.
    pub indexes: &'a [u64],
}

/// Receives a shard's events and progress. Called on the Raft group's thread, so it must not block.
pub trait ShardListener: Send + Sync {
    /// Receives the events of one batch, in log order.
    fn on_events(&self, events: &[ShardEvent]) {
        let _ = events;
    }

    /// Like `on_events`, for a listener that needs to know the group and the log indexes.
    fn on_batch(&self, batch: &EventBatch<'_>) {
        self.on_events(batch.events);
    }

    /// Receives the commands of one batch that changed no row, in log order.
    fn on_no_ops(&self, group: GroupId, ranges: &[super::NoOpRange]) {
        let _ = (group, ranges);
    }

    /// Called with the net growth that a batch caused: the bytes of the messages that it stored,
    /// minus the bytes of the content that it erased.
    fn on_resized(&self, group: GroupId, bytes: i64) {
        let _ = (group, bytes);
    }

    /// Receives the conversation changes that only one user can see: the user's list entry has
    /// changed, or the user has read messages while hiding read receipts. Called just before
    /// `on_applied` for the same `index`.
    fn on_private_changes(
        &self,
        group: GroupId,
        index: u64,
        changes: &BTreeSet<(ConversationId, UserHash)>,
    ) {
        let _ = (group, index, changes);
    }

    /// Called once all events up to log `index` have been published. `conversations` are those that
    /// the last batch changed. Changes that only one user can see do not count here.
    fn on_applied(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        let _ = (group, index, conversations);
    }

    /// Called when a shard that owns `slots` starts publishing the events of the log entries after
    /// `index`. No events are available for earlier entries.
    ///
    /// This happens when the shard is opened, after it has installed a snapshot, and when a split
    /// creates it.
    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        let _ = (group, slots, index);
    }

    /// Called when a split leaves a shard with only `slots`. The new shard is reported by
    /// `on_started`.
    fn on_slots_reduced(&self, group: GroupId, slots: Range<u16>) {
        let _ = (group, slots);
    }

    /// Called when a snapshot has replaced the state of `slots`. Anything in them may have changed
    /// without an event, so subscribers must read their conversations again.
    fn on_state_replaced(&self, slots: Range<u16>) {
        let _ = slots;
    }

    /// Called when this node's replica of `group`, which owned `slots`, has stopped because the
    /// shard has moved away. The call comes before the replica's rows are deleted.
    ///
    /// Nothing more is published for the shard unless it moves back to this node, which
    /// `on_started` then reports. Called on the shard supervisor's task.
    fn on_removed(&self, group: GroupId, slots: Range<u16>) {
        let _ = (group, slots);
    }
}

/// A list of independent listeners. Each receives every call, in list order. All of them receive
/// the events of a batch before any is told that the batch is applied.
#[deny(clippy::missing_trait_methods, reason = "it must pass on every call")]
impl ShardListener for Vec<Box<dyn ShardListener>> {
    fn on_events(&self, events: &[ShardEvent]) {
        self.iter().for_each(|listener| listener.on_events(events));
    }

    fn on_batch(&self, batch: &EventBatch<'_>) {
        self.iter().for_each(|listener| listener.on_batch(batch));
    }

    fn on_no_ops(&self, group: GroupId, ranges: &[super::NoOpRange]) {
        self.iter().for_each(|listener| listener.on_no_ops(group, ranges));
    }

    fn on_resized(&self, group: GroupId, bytes: i64) {
        self.iter().for_each(|listener| listener.on_resized(group, bytes));
    }

    fn on_private_changes(
        &self,
        group: GroupId,
        index: u64,
        changes: &BTreeSet<(ConversationId, UserHash)>,
    ) {
        self.iter().for_each(|listener| listener.on_private_changes(group, index, changes));
    }

    fn on_applied(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        self.iter().for_each(|listener| listener.on_applied(group, index, conversations));
    }

    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        self.iter().for_each(|listener| listener.on_started(group, slots.clone(), index));
    }

    fn on_slots_reduced(&self, group: GroupId, slots: Range<u16>) {
        self.iter().for_each(|listener| listener.on_slots_reduced(group, slots.clone()));
    }

    fn on_state_replaced(&self, slots: Range<u16>) {
        self.iter().for_each(|listener| listener.on_state_replaced(slots.clone()));
    }

    fn on_removed(&self, group: GroupId, slots: Range<u16>) {
        self.iter().for_each(|listener| listener.on_removed(group, slots.clone()));
    }
}
