//! The encoding-independent inputs and outputs of a session.
//!
//! A codec decodes frames into [`ClientRequest`]s and encodes [`SessionOutput`]s into frames. The
//! core turns requests into [`Action`]s, which the driver executes.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use auth::tokens::Identity;
use chat::{
    Change, ChangeNumber, ConversationId, ConversationKind, GroupId, Message, MessageId,
    MessagePatch, OrderNumber, Seq, Timestamp, UnreadableRanges, UserId,
};
use delivery::fanout::{PartialMessage, SharedMessage, TypingEvent};
use delivery::presence::PresenceUpdate;
use proto::Problem;
use proto::frame::ChangeRequest;
use serde::{Deserialize, Serialize};
use shard::read::history::{DeliveryStatuses, HistoryPage, HistoryQuery, SeqRanges};
use transport::CloseReason;

use crate::send::{Proposal, SubmittedMessage};

/// Identifies a pending proposal or history read. Unique within a session.
pub(crate) type Ticket = u64;

/// What a client presents in its first frame, or in the headers of its WebSocket request.
#[derive(Default)]
pub(crate) struct Credentials {
    /// The access token.
    pub(crate) token: String,
    /// The client's name for its device; see [`chat::InstallationId`]. It has not been checked yet.
    pub(crate) device: Option<String>,
    /// The resume token from an earlier connection. An empty string means that the client has no
    /// token yet but wants to receive resume tokens.
    pub(crate) resume: Option<String>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// A request from the client. A `tag` is the client's id for the request, echoed in the response.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "boxing would add an allocation to every send")]
pub(crate) enum ClientRequest {
    /// Presents an access token.
    Hello(Credentials),
    /// Sends a message.
    Send(SubmittedMessage),
    /// Confirms that this device has received, or read, the messages up to `seq`.
    Confirm {
        tag: u64,
        conversation: ConversationId,
        seq: Seq,
        read: bool,
        unreadable: UnreadableRanges,
    },
    /// Edits, deletes or reacts to a message.
    Change(ChangeRequest),
    /// Confirms that this device has received the changes (such as edits and reactions) up to the
    /// number `change`.
    ConfirmChanges { tag: u64, conversation: ConversationId, change: ChangeNumber },
    /// The user started or stopped typing.
    Typing { conversation: ConversationId, on: bool },
    /// Like `Typing`, but for the direct conversation with `receiver`.
    TypingTo { receiver: UserId, on: bool },
    /// Replaces the set of users whose presence is watched.
    Watch(BTreeSet<UserId>),
    /// Moves the connection to the background, or back to the foreground.
    SetBackground(bool),
    /// Asks the node to send only each conversation's latest seq (its head) instead of a long
    /// backlog of messages.
    PreferHeads,
    /// Reads a page of history.
    ReadHistory { tag: u64, query: HistoryQuery },
    /// Checks that the connection is alive.
    Ping { tag: u64 },
    /// A request that failed validation, with the error response to send.
    Invalid(Box<SessionOutput>),
}

/// A response or notification for the client.
#[derive(Debug, Clone)]
pub(crate) enum SessionOutput {
    /// The session is open.
    Welcome { connection_id: String, identity: Identity, resume: String, reset: bool },
    /// A new resume token. If `reset` is set, this instead tells the client that the token that it
    /// presented could not be used.
    Resume { token: String, reset: bool },
    /// The response to a message. There is exactly one for each.
    SendResult {
        tag: u64,
        conversation: Option<ConversationId>,
        message_id: String,
        result: Result<SendAck, Problem>,
    },
    /// A message delivered straight from its fan-out hint.
    Live(Arc<SharedMessage>),
    /// Messages read from the shard, in ascending order.
    Messages {
        kind: Arc<ConversationKind>,
        messages: Vec<Message>,
        patches: BTreeMap<Seq, MessagePatch>,
        statuses: Box<DeliveryStatuses>,
        catching_up: bool,
    },
    /// The response to a message operation, such as an edit. There is exactly one for each
    /// operation.
    ChangeResult {
        tag: u64,
        conversation: Option<ConversationId>,
        change_id: String,
        result: Result<ChangeAck, Problem>,
    },
    /// Changes of one conversation, in ascending order.
    Changes(Vec<Arc<Change>>),
    /// The response to a change confirmation: the last change that the device has confirmed.
    ChangesConfirmed {
        tag: u64,
        conversation: Option<ConversationId>,
        result: Result<ChangeNumber, Problem>,
    },
    /// Another user started typing, is still typing, or stopped.
    Typing(TypingEvent),
    /// The text so far of an unfinished message.
    Partial(Arc<PartialMessage>),
    /// Presence updates of watched users.
    Presence(Vec<(UserId, PresenceUpdate)>),
    /// A presence watch list was invalid.
    WatchRejected { tag: u64, problem: Problem },
    /// The user is no longer a member of this conversation.
    Left(ConversationId),
    /// The user is a member of this group, which has no message or change yet.
    NewGroup(ConversationId),
    /// The heads of some channels. A head has a channel's latest seq, and tells the client where
    /// delivery starts in that channel.
    ChannelHeads(Vec<ChannelStart>),
    /// The conversations whose long backlog of messages is skipped, each with a seq (its head). The
    /// messages up to that seq are not sent.
    Heads(Vec<(ConversationId, Seq)>),
    /// The user changed the flags of an entry in their conversation list, such as pinned or muted.
    /// `None` means that the connection may have missed such a change.
    ListChanged(Option<chat::EntryFlags>),
    /// The user deleted a conversation's history for themselves, or the conversation's "marked as
    /// unread" flag changed for them.
    EntryChanged(ConversationId, chat::PrivateChange),
    /// All messages stored before the connection opened have been sent.
    CaughtUp,
    /// The delivery status of the user's own messages changed.
    Status(StatusUpdate),
    /// The user has read the messages up to `seq` on another device.
    ReadElsewhere { conversation: ConversationId, seq: Seq },
    /// The response to a confirmation: the device's cursor.
    Confirmed {
        tag: u64,
        conversation: Option<ConversationId>,
        result: Result<Watermarks, Problem>,
    },
    /// The response to a history request.
    HistoryPage { tag: u64, result: Result<HistoryPage, Problem> },
    /// Why the connection is closing, or why a frame was rejected.
    Failed(Problem),
    /// The response to a ping.
    Pong { tag: u64 },
    /// This node is stopping or draining. The client should reconnect to one of `addresses`.
    GoAway { addresses: Vec<String>, resume: Option<String> },
    /// The other nodes' addresses changed. Sent only to clients that asked for them.
    NodesChanged,
}

/// The head of a channel. The connection is sent the messages and changes that come after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChannelStart {
    pub(crate) conversation: ConversationId,
    pub(crate) group: GroupId,
    pub(crate) last_seq: Seq,
    pub(crate) last_change: ChangeNumber,
    /// The user's read marker.
    pub(crate) read: Seq,
}

/// The acknowledgement of a committed message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SendAck {
    pub(crate) seq: Seq,
    pub(crate) at: Timestamp,
    pub(crate) order: OrderNumber,
    pub(crate) duplicate: bool,
    /// Delivery on this connection has reached exactly this message, with no gap before it.
    pub(crate) contiguous: bool,
    /// Whether the connection already knows, or has told the client, that the message was
    /// delivered.
    ///
    /// If this is set, the acknowledgement reports the message as delivered, so that its status
    /// never moves backwards. The field `read` works in the same way.
    pub(crate) delivered: bool,
    pub(crate) read: bool,
}

/// The acknowledgement of a committed change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChangeAck {
    pub(crate) number: ChangeNumber,
    pub(crate) at: Timestamp,
    pub(crate) duplicate: bool,
}

/// A message operation or change confirmation that awaits its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingChange {
    pub(crate) tag: u64,
    pub(crate) conversation: ConversationId,
    /// The id of a message operation, or `None` if this is a change confirmation.
    pub(crate) change_id: Option<MessageId>,
}

/// The seqs up to which messages are delivered and read. For a single device, `read <= delivered`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermarks {
    pub(crate) delivered: Seq,
    pub(crate) read: Seq,
}

impl Watermarks {
    /// Advances both watermarks to `to`. Neither moves back.
    pub(crate) fn raise(&mut self, to: Self) {
        self.delivered = self.delivered.max(to.delivered);
        self.read = self.read.max(to.read);
    }
}

/// A change in the delivery status of a user's messages, because other members have received or
/// read them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StatusUpdate {
    /// The sender of the messages.
    pub(crate) user: UserId,
    pub(crate) conversation: ConversationId,
    pub(crate) kind: Arc<ConversationKind>,
    /// How far all other members have received and read.
    pub(crate) watermarks: Watermarks,
    /// The messages up to the read watermark that another member could not decrypt.
    pub(crate) unreadable: UnreadableRanges,
    /// Whether `watermarks` advanced. If not, the update only reports the progress of a single
    /// member of a small group.
    pub(crate) watermarks_moved: bool,
    /// Whether the connection has read the watermarks from the replica, and has seen every change
    /// to them since.
    pub(crate) is_current: bool,
    /// The messages whose status may have changed. Empty if the connection is only learning the
    /// initial watermarks.
    pub(crate) affected: SeqRanges,
}

/// An operation for the driver to execute. Actions must be executed in order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Authenticate the token, then call `handle_authenticated`.
    Authenticate(Credentials),
    /// Verify a new token that the client has presented on the open connection, then call
    /// `handle_token`. The token must belong to `identity`.
    Reauthenticate { identity: Identity, installation: Option<chat::InstallationId>, token: String },
    /// Load the device's position in all conversations, then call `handle_positions`.
    LoadPositions,
    /// Submit the proposal, then call `handle_outcome`. Proposals must be submitted in this order.
    Propose { ticket: Ticket, proposal: Proposal },
    /// Like `Propose`, for a receipt. `is_known` is true if the connection knows that the confirmed
    /// message exists.
    Confirm { ticket: Ticket, proposal: Proposal, is_known: bool },
    /// Read the messages after `after` from the shard, then call `handle_page`.
    ReadMessages { conversation: ConversationId, after: Seq },
    /// Read the changes after `after` from the shard, then call `handle_changes`.
    ReadChanges { conversation: ConversationId, after: ChangeNumber },
    /// Send the user's typing indicator to the conversation's members on all nodes.
    BroadcastTyping(TypingEvent),
    /// Replace the set of users whose presence is watched.
    Watch(BTreeSet<UserId>),
    /// Record in the session registry whether the connection is in the background.
    SetBackground(bool),
    /// Reload the device's position in one conversation, then call `handle_position`.
    RefreshPosition(ConversationId),
    /// Subscribe to these channels, read the device's position in them, then call
    /// `handle_channels`. No hint may be handled in between.
    CheckChannels(BTreeSet<ConversationId>),
    /// Read how far the other members have received and read, then call `handle_watermarks`.
    ReadWatermarks(ConversationId),
    /// Wait, without a timeout, until a read barrier on this slot succeeds, then call
    /// `handle_fresh`.
    ReadBarrier(u16),
    /// Read a page of history, then call `handle_history`.
    ReadHistory { ticket: Ticket, query: HistoryQuery },
    /// Send this to the client.
    Emit(SessionOutput),
    /// Close the connection.
    Close(CloseReason),
}
