//! The values that an application passes to the client and receives from it.

use chat::{
    Body, ConversationId, GroupId, MessageId, OrderNumber, Seq, Timestamp, UnreadableRanges, UserId,
};
use proto::frame::SendTarget;
use proto::frames;

use crate::NewDevice;

/// The destination of a message, which identifies a conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipient {
    /// The direct conversation with this user.
    User(UserId),
    /// The conversation of this group.
    Group(GroupId),
    /// A conversation given by its id. A direct conversation must already exist.
    Conversation(ConversationId),
}

impl Recipient {
    /// Returns the id of the conversation in which `sender` reaches this recipient.
    pub fn conversation(&self, sender: &UserId) -> ConversationId {
        match self {
            Recipient::User(user) => ConversationId::direct(sender, user),
            Recipient::Group(group) => ConversationId::group(group),
            Recipient::Conversation(id) => *id,
        }
    }
}

impl From<Recipient> for SendTarget {
    fn from(to: Recipient) -> SendTarget {
        match to {
            Recipient::User(user) => SendTarget::Receiver(user),
            Recipient::Group(group) => SendTarget::Group(group),
            Recipient::Conversation(id) => SendTarget::Conversation(id),
        }
    }
}

/// A message to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingMessage {
    /// The user, group or conversation to send to.
    pub to: Recipient,
    /// The idempotency key: a message that is sent again with the same id is stored only once. If
    /// `None`, the client [generates one](crate::new_message_id).
    pub message_id: Option<MessageId>,
    /// The content.
    pub body: Body,
}

impl OutgoingMessage {
    /// Creates a text message, for which the client generates the id.
    pub fn text(to: Recipient, text: impl Into<String>) -> OutgoingMessage {
        let body = Body { text: text.into(), ..Body::default() };
        OutgoingMessage { to, message_id: None, body }
    }

    /// Attaches the application's own data. Recipients find its JSON text in the `custom` field of
    /// the message's body.
    #[must_use]
    pub fn with_custom(mut self, custom: chat::CustomData) -> OutgoingMessage {
        self.body.custom = Some(custom);
        self
    }
}

/// Confirmation that a message is on the stable storage of a quorum. Its position in the
/// conversation is final.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendReceipt {
    /// The conversation that holds the message.
    pub conversation: ConversationId,
    /// The message's position in the conversation, counted from 1.
    pub seq: Seq,
    /// When the message was stored, by the cluster's clock.
    pub at: Timestamp,
    /// The id with which the message was sent.
    pub message_id: MessageId,
    /// The message's position among those that this device sent to the conversation, counted
    /// from 1.
    pub order: OrderNumber,
}

impl SendReceipt {
    /// Returns the message's permanent id, with which it is edited, deleted or reacted to.
    pub fn canonical_id(&self) -> chat::CanonicalId {
        chat::CanonicalId { conversation: self.conversation, seq: self.seq }
    }
}

/// This device's delivery and read cursors in one conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cursors {
    /// The device has received all messages up to and including this seq. In a channel it may have
    /// skipped them.
    pub delivered: Seq,
    /// The user has read all messages up to and including this seq.
    pub read: Seq,
}

/// An event that the application receives, in order, from the [`Inbox`](crate::Inbox).
#[expect(clippy::large_enum_variant, reason = "nearly all events are messages")]
#[derive(Debug, Clone, PartialEq)]
pub enum ClientEvent {
    /// The next message of a conversation. Messages arrive exactly once, in order and without gaps.
    ///
    /// There are two exceptions that leave a gap. In a channel, delivery continues after the
    /// position in each [`ClientEvent::ChannelHead`]. In any other conversation, it continues after
    /// the position in [`ClientEvent::MessagesSkipped`].
    Message(frames::Message),
    /// The node skipped a backlog of messages, as
    /// [`Config::skip_backlog`](crate::Config::skip_backlog) allows.
    ///
    /// Read the skipped messages that you need with [`Client::history`](crate::Client::history).
    /// Changes to the skipped messages still arrive.
    ///
    /// Neither the skipped messages nor later ones are confirmed as delivered until all skipped
    /// messages have been fetched, or are confirmed as read.
    MessagesSkipped {
        /// The conversation whose backlog was skipped.
        conversation: ConversationId,
        /// Delivery continues after this seq.
        last_seq: Seq,
    },
    /// Reports a channel's head: the position after which live delivery starts or continues.
    ///
    /// It is emitted for every channel on each new connection, when the user joins a channel, and
    /// after the client has fallen far behind.
    ChannelHead(ChannelHead),
    /// The delivery status of this user's messages advanced. It never moves backwards.
    DeliveryStatus {
        /// The conversation that the status applies to.
        conversation: ConversationId,
        /// Every other member has received this user's messages up to this seq.
        delivered: Seq,
        /// Every other member has read this user's messages up to this seq, except those in
        /// `unreadable`.
        read: Seq,
        /// Messages that a member could not decrypt. They count as delivered, but not as read.
        unreadable: UnreadableRanges,
    },
    /// An edit, a deletion, a reaction, or a change to the group. Changes arrive exactly once, in
    /// order within their conversation, and after the messages that preceded them.
    ///
    /// An encrypted edit or reaction travels inside a message. Its change has the number 0 and
    /// needs no confirmation. The change event comes directly before the event for that message,
    /// and is repeated if the message is delivered again.
    Change(frames::Change),
    /// Emitted instead of [`ClientEvent::Change`] for an encrypted edit or reaction that comes
    /// [from an unapproved device](crate::EncryptionStatus::is_from_unapproved_device).
    ///
    /// **Do not treat it as the act of the user that it names.** In the history, such an edit marks
    /// its target message as from an unapproved device, and such a reaction is left out.
    UnapprovedChange(frames::Change),
    /// A handshake (a message that changes the MLS keys) added devices to an encrypted
    /// conversation. This device may have sent it. The application should tell the user about the
    /// new devices. [`NewDevice::announced_by`] returns the same list from the stored message.
    NewDevices {
        /// The conversation that the devices can now read.
        conversation: ConversationId,
        /// The devices.
        devices: Vec<NewDevice>,
    },
    /// Sending to a conversation with a verified contact is paused, and its messages wait in the
    /// outbox.
    ///
    /// Sending resumes when the unapproved device is approved or signed out, or when the contact
    /// with a new identity is verified again.
    SendingPaused {
        /// The conversation whose messages wait.
        conversation: ConversationId,
        /// The users with an unapproved device or a new identity. This client's own user may be
        /// among them.
        users: Vec<UserId>,
    },
    /// The verification of a contact, a pause in sending, or a warning about an unapproved device
    /// may have changed. If the application displays any of these, it should query them again.
    VerificationChanged {
        /// All current warnings. Each names an unapproved device that has been in a verified
        /// conversation.
        warnings: Vec<NewDevice>,
    },
    /// Stored messages that this device could not decrypt now have their content, which was
    /// restored from the key backup.
    MessagesRestored {
        /// The conversation to read from the store again.
        conversation: ConversationId,
    },
    /// Another device replaced or deleted the key backup, so this device no longer uploads to it.
    KeyBackupStopped,
    /// A preview of a message that its sender is still writing, with all of its text so far. The
    /// preview is not stored, and some updates of it may be skipped.
    ///
    /// The finished message has the same sender and id, and replaces the preview. Drop the preview
    /// if the finished message has already arrived, or after 30 s without an update. An empty text
    /// means that the sender has withdrawn the preview.
    Partial(frames::Partial),
    /// Another member has started or stopped typing. While the member keeps typing, the event is
    /// repeated every few seconds.
    Typing {
        /// The conversation in which they type.
        conversation: ConversationId,
        /// The member.
        user: UserId,
        /// False if they have stopped.
        is_typing: bool,
    },
    /// This user is a member of a new group, which has no message yet. The event may be repeated.
    NewGroup {
        /// The group's conversation.
        conversation: ConversationId,
    },
    /// A conversation's entry in the list has changed.
    /// [`Client::conversation_changes`](crate::Client::conversation_changes) returns the new entry.
    ///
    /// This happens when the user pins, archives or mutes the conversation, or undoes that, on any
    /// device. It also happens when they read the conversation on another device.
    ListChanged {
        /// The conversation whose entry changed. `None` means that the node may have dropped some
        /// of these notifications, so any entry may have changed.
        conversation: Option<ConversationId>,
    },
    /// This user left a conversation or was removed from it. No further events follow for it.
    Left {
        /// The conversation that the user is no longer a member of.
        conversation: ConversationId,
    },
    /// The presence of a watched user. Sent when watching starts and on every change.
    Presence {
        /// The watched user.
        user: UserId,
        /// Whether the user is connected to any node.
        online: bool,
        /// When the user was last active, if known.
        last_seen: Option<Timestamp>,
        /// Whether this user may see the watched user's presence. If false, `online` and
        /// `last_seen` carry no information.
        ///
        /// It is also false while the node has reached a limit and cannot watch the user. The
        /// client then asks again by itself, and another event follows.
        allowed: bool,
    },
    /// The node refused the request to watch presence.
    WatchRefused {
        /// A human-readable explanation.
        reason: String,
    },
    /// Everything that was stored before the current connection opened has been delivered or
    /// skipped.
    CaughtUp,
    /// A connection is established and now carries all traffic. Also emitted when it replaces
    /// another connection.
    Connected {
        /// The id of the node at the other end.
        node: u64,
    },
    /// There is no connection. The client reconnects automatically.
    Disconnected {
        /// A human-readable explanation.
        reason: String,
    },
    /// The cluster's history of a conversation differs from what was delivered earlier, after a
    /// restore from a backup or a recovery from one surviving node.
    ///
    /// The application should discard what it received for this conversation. The client has
    /// deleted the store's copy and fetches the history again. Messages that this device has not
    /// confirmed are delivered next. Only a client with a store emits this event.
    HistoryRewritten {
        /// The conversation whose history changed.
        conversation: ConversationId,
    },
    /// The store failed, so the client has stopped: it could no longer guarantee durability. This
    /// is the last event.
    StoreFailed {
        /// The store's error message.
        reason: String,
    },
    /// The session has ended, and the application must log in again. This is the last event.
    SessionEnded {
        /// A human-readable explanation.
        reason: String,
    },
}

/// Where live delivery in a channel starts. Earlier messages are not delivered; read them with
/// [`Client::history`](crate::Client::history).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelHead {
    /// The id of the channel's conversation.
    pub conversation: ConversationId,
    /// The id of the channel.
    pub group: GroupId,
    /// The seq of the channel's last message, or 0.
    pub last_seq: Seq,
    /// The user has read all messages up to and including this seq, on some device.
    pub read: Seq,
    /// Whether messages since the channel's previous head were skipped instead of delivered. False
    /// for the first head after starting the client or joining the channel.
    pub skipped_messages: bool,
    /// Like `skipped_messages`, but for changes. Messages that were received earlier may have been
    /// edited or deleted, so the application should read them again.
    pub skipped_changes: bool,
}

/// Selects a page of a conversation's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryQuery {
    /// The conversation to read.
    pub conversation: Recipient,
    /// Reads the first messages after this seq. Use 0 to start at the beginning.
    pub after: Seq,
    /// Reads the last messages before this seq instead. Cannot be combined with `after`.
    pub before: Option<Seq>,
    /// The maximum number of messages, from 1 to 100.
    pub limit: u32,
    /// How up to date the result must be.
    pub consistency: Consistency,
}

/// The consistency level of a history read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The read sees every message that was acknowledged before it started.
    #[default]
    Linearizable,
    /// The read sees at least the messages up to this seq.
    AtLeast(Seq),
    /// The read sees the node's local replica, which may be stale.
    Local,
}

/// A page of history, read from the cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct MessagePage {
    /// The messages, in ascending order of seq.
    pub messages: Vec<frames::Message>,
    /// The conversation's latest seq as seen by this read.
    pub last_seq: Seq,
    /// The messages up to and including this seq have expired.
    pub expired: Seq,
}

/// The ids of a group that was created or joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupIds {
    /// The id of the group.
    pub group: GroupId,
    /// The id of the group's conversation.
    pub conversation: ConversationId,
}
