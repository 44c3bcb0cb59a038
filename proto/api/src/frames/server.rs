//! The frames that a node sends.
//!
//! A client that supports only messages expects a `payload` in every frame, and ignores the other
//! keys. So a frame that the client has not asked for, such as a typing indicator, includes an
//! empty `payload` besides its own content.

use std::marker::PhantomData;

use chat::{ChangeNumber, MessageId, MessageOp, Seq, Timestamp, UserId};
use proto::Problem;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::{ChangeItem, InvalidChange, InvalidItem, whole_number};
use crate::changes::Change;
use crate::messages::{Message, destination_ids};
use crate::scalars::{CanonicalId, ChangeId, ConversationId, DateTime, Name};
use crate::sends::{MessageEcho, SentMessage};

/// Returns the JSON text of a frame or an item.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the types of this crate serialize")
}

/// Builds the JSON text of a frame item by item, so that the frame's size is known at each step.
pub struct Batch<T> {
    /// The frame's JSON text, up to and including the last item that was added.
    text: Vec<u8>,
    /// The brackets that end the frame.
    suffix: Vec<u8>,
    items: PhantomData<fn(T)>,
}

impl<T: Serialize> Batch<T> {
    /// Starts a batch from `frame`. Items will be inserted into the last empty list in its JSON
    /// text.
    fn new(frame: &impl Serialize) -> Self {
        let mut text = encode(frame);
        let list = text.windows(2).rposition(|pair| pair == b"[]").expect("the frame has a list");
        let suffix = text.split_off(list + 1);
        Self { text, suffix, items: PhantomData }
    }

    /// Adds an item.
    pub fn push(&mut self, item: &T) {
        self.push_encoded(&[]);
        serde_json::to_writer(&mut self.text, item).expect("the types of this crate serialize");
    }

    /// Adds an item that was already encoded with [`encode`]. This lets many frames share one
    /// encoding of the item.
    pub fn push_encoded(&mut self, item: &[u8]) {
        if !self.is_empty() {
            self.text.push(b',');
        }
        self.text.extend_from_slice(item);
    }

    /// Returns whether no item has been added. An empty frame need not be sent.
    pub fn is_empty(&self) -> bool {
        self.text.ends_with(b"[")
    }

    /// Returns the size of the frame so far, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.text.len() + self.suffix.len()
    }

    /// Returns the frame's JSON text.
    pub fn finish(mut self) -> Vec<u8> {
        self.text.append(&mut self.suffix);
        self.text
    }
}

/// The first frame, sent once the connection is authenticated.
#[derive(Serialize, ToSchema)]
pub struct ConnectedFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// An opaque resume token for the next connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    resume: Option<String>,
    /// True if the resume token that this connection started with could not be used.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    reset: Option<bool>,
}

impl ConnectedFrame {
    /// Creates the frame. It omits `resume` if that is empty, and `reset` if that is false.
    pub fn new(connection_id: &str, resume: &str, reset: bool) -> Self {
        let resume = (!resume.is_empty()).then(|| resume.to_owned());
        Self { connection_id: connection_id.to_owned(), resume, reset: reset.then_some(true) }
    }
}

/// A resume token for the next connection. Sent after catching up and then every minute, if the
/// client requested one.
#[derive(Serialize, ToSchema)]
pub struct ResumeFrame(pub ConnectedFrame);

/// Stored messages that have not been delivered to this device yet, oldest first.
#[derive(Serialize, ToSchema)]
pub struct MissedFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    #[schema(max_items = 1)]
    messages: Vec<ServerItemBatch>,
}

impl MissedFrame {
    /// Starts a frame without items.
    pub fn batch(connection_id: &str) -> Batch<ServerItem> {
        let messages = vec![ServerItemBatch { payload: Vec::new() }];
        Batch::new(&Self { connection_id: connection_id.to_owned(), messages })
    }
}

/// A batch of missed messages.
#[derive(Serialize, ToSchema)]
struct ServerItemBatch {
    payload: Vec<ServerItem>,
}

/// New messages and acknowledgements. An acknowledgement is repeated when its delivery status
/// changes.
#[derive(Serialize, ToSchema)]
pub struct ItemsFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    payload: Vec<ServerItem>,
}

impl ItemsFrame {
    /// Starts a frame without items.
    pub fn batch(connection_id: &str) -> Batch<ServerItem> {
        Batch::new(&Self { connection_id: connection_id.to_owned(), payload: Vec::new() })
    }
}

/// An item of a node's `payload`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[expect(clippy::large_enum_variant, reason = "an item is serialized as soon as it is built")]
pub enum ServerItem {
    /// A message for this device.
    Message(Message),
    /// A message of this user was stored, or its delivery status changed.
    Ack(SentMessage),
    /// A message was not stored, or its outcome is unknown.
    RejectedMessage(RejectedMessage),
    /// A confirmation was refused.
    RejectedConfirmation(RejectedConfirmation),
}

impl ServerItem {
    /// Returns the answer to a message that failed or whose outcome is unknown.
    pub fn rejected_message(echo: MessageEcho<'_>, problem: &Problem) -> Self {
        let (receiver_id, group_id) = destination_ids(echo.to);
        let sender_id = Name(echo.sender.to_owned());
        let message_id = echo.message_id.to_owned();
        Self::RejectedMessage(RejectedMessage {
            sender_id: Some(sender_id),
            receiver_id,
            group_id,
            message_id: Some(message_id),
            received_server: false,
            delivered: false,
            read: false,
            error: problem.into(),
        })
    }

    /// Returns the answer to a failed confirmation of messages up to `seq`, or of changes up to
    /// `change`.
    pub fn rejected_confirmation(
        conversation: chat::ConversationId,
        seq: Option<Seq>,
        change: Option<ChangeNumber>,
        problem: &Problem,
    ) -> Self {
        Self::RejectedConfirmation(RejectedConfirmation {
            conversation_id: Some(conversation.to_string()),
            sequence: seq.map(|seq| seq.0),
            change: change.map(|change| change.0),
            error: problem.into(),
        })
    }

    /// Returns the answer to an item that could not be parsed.
    pub fn invalid(item: &InvalidItem) -> Self {
        let field =
            |name| item.id_fields.iter().find(|field| field.0 == name).map(|field| &field.1);
        let text = |name| field(name).and_then(Value::as_str).map(str::to_owned);
        let error = Error::from(&Problem::from(&item.error));
        if item.is_confirm {
            Self::RejectedConfirmation(RejectedConfirmation {
                conversation_id: text("conversationId"),
                sequence: field("sequence").and_then(whole_number),
                change: field("change").and_then(whole_number),
                error,
            })
        } else {
            Self::RejectedMessage(RejectedMessage {
                sender_id: text("senderId").map(Name),
                receiver_id: text("receiverId").map(Name),
                group_id: text("groupId").map(Name),
                message_id: text("messageId"),
                received_server: false,
                delivered: false,
                read: false,
                error,
            })
        }
    }
}

/// The error for a rejected message. It repeats the message's ids as they were sent, except those
/// that have the wrong type or are too long.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RejectedMessage {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    sender_id: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    receiver_id: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    group_id: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 128, nullable = false)]
    message_id: Option<String>,
    /// Always false, as are `delivered` and `read`. If the error is `unknown_outcome`, the message
    /// may nevertheless have been stored.
    received_server: bool,
    delivered: bool,
    read: bool,
    error: Error,
}

/// The error for a rejected confirmation. An accepted confirmation gets no response.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RejectedConfirmation {
    /// As sent by the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 128, nullable = false)]
    conversation_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    sequence: Option<u64>,
    /// Present instead of `sequence` if the rejected confirmation was for changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    change: Option<u64>,
    error: Error,
}

/// Changes of conversations, and the results of the client's own edits, deletions and reactions.
/// Each change is sent after the messages that preceded it.
#[derive(Serialize, ToSchema)]
pub struct ChangesFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    changes: Vec<ServerChange>,
}

impl ChangesFrame {
    /// Starts a frame without changes.
    pub fn batch(connection_id: &str) -> Batch<ServerChange> {
        let connection_id = connection_id.to_owned();
        Batch::new(&Self { connection_id, payload: Vec::new(), changes: Vec::new() })
    }
}

/// An item of a node's `changes`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub enum ServerChange {
    /// A change of a conversation.
    Change(Change),
    /// The answer to a request of this connection.
    Result(ChangeResult),
}

/// The result of a change request.
#[derive(Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangeResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    change_id: Option<ChangeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    conversation_id: Option<ConversationId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    sequence: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    canonical_id: Option<CanonicalId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    kind: Option<ChangeRequestKind>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, nullable = false)]
    change: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    timestamp: Option<DateTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    error: Option<Error>,
}

impl ChangeResult {
    /// Returns the answer to `request`. On success it has the number and time of the recorded
    /// change, and otherwise the error.
    pub fn new(request: &ChangeItem, result: Result<(ChangeNumber, Timestamp), &Problem>) -> Self {
        Self {
            change_id: Some(ChangeId(request.change_id.as_str().to_owned())),
            conversation_id: Some(request.message.conversation.into()),
            sequence: Some(request.message.seq.0),
            canonical_id: Some(request.message.into()),
            kind: Some(match request.op {
                MessageOp::Edit(_) => ChangeRequestKind::Edit,
                MessageOp::Delete => ChangeRequestKind::Delete,
                MessageOp::React(_) => ChangeRequestKind::React,
                MessageOp::Pin(true) => ChangeRequestKind::Pin,
                MessageOp::Pin(false) => ChangeRequestKind::Unpin,
            }),
            change: result.ok().map(|(number, _)| number.0),
            timestamp: result.ok().map(|(_, at)| at.into()),
            error: result.err().map(Error::from),
        }
    }

    /// Returns the answer to a request that could not be parsed.
    pub fn invalid(request: &InvalidChange) -> Self {
        let error = Some(Error::from(&Problem::from(&request.error)));
        Self { change_id: request.change_id.clone().map(ChangeId), error, ..Self::default() }
    }
}

/// What to do to a message.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum ChangeRequestKind {
    Edit,
    Delete,
    React,
    Pin,
    Unpin,
}

/// A user started or stopped typing. The indicator expires after 6 s unless it is renewed.
#[derive(Serialize, ToSchema)]
pub struct TypingFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    typing: Typing,
}

impl TypingFrame {
    /// Returns the frame for one user.
    pub fn new(
        connection_id: &str,
        conversation: chat::ConversationId,
        user: &UserId,
        on: bool,
    ) -> Self {
        let typing = Typing { conversation_id: conversation.into(), user_id: user.into(), on };
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), typing }
    }
}

/// Whether another user is typing in a conversation.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Typing {
    conversation_id: ConversationId,
    user_id: Name,
    on: bool,
}

/// The text so far of a message that is still being written.
///
/// The stored message with the same sender and `messageId` replaces it. Discard the partial message
/// if you already have that stored message, or after 30 s without an update.
///
/// An empty `messageText` withdraws the partial message. If the empty text comes from a member
/// other than the writer, it asks the writer to stop.
#[derive(Serialize, ToSchema)]
pub struct PartialFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    partial: PartialMessage,
}

impl PartialFrame {
    /// Returns the frame with the whole `text` so far.
    pub fn new(
        connection_id: &str,
        conversation: chat::ConversationId,
        sender: &UserId,
        message_id: &MessageId,
        text: &str,
    ) -> Self {
        let partial = PartialMessage {
            conversation_id: conversation.into(),
            sender_id: sender.into(),
            message_id: message_id.as_str().to_owned(),
            message_text: text.to_owned(),
        };
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), partial }
    }
}

/// An unfinished message.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PartialMessage {
    conversation_id: ConversationId,
    sender_id: Name,
    #[schema(max_length = 128)]
    message_id: String,
    #[schema(max_length = 65536)]
    message_text: String,
}

/// The user has read the conversation up to this sequence on another device.
#[derive(Serialize, ToSchema)]
pub struct ReadFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    read: ReadPosition,
}

impl ReadFrame {
    /// Returns the frame for a read marker at `seq`.
    pub fn new(connection_id: &str, conversation: chat::ConversationId, seq: Seq) -> Self {
        let read = ReadPosition { conversation_id: conversation.into(), sequence: seq.0 };
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), read }
    }
}

/// How far the user has read a conversation.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ReadPosition {
    conversation_id: ConversationId,
    #[schema(minimum = 1)]
    sequence: u64,
}

/// Tells the client where live delivery starts in each of the listed channels. Earlier messages
/// must be read from the history.
///
/// Sent on connecting, on joining a channel, and after the connection has fallen far behind.
#[derive(Serialize, ToSchema)]
pub struct ChannelsFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    channels: Vec<ChannelHead>,
}

impl ChannelsFrame {
    /// Returns the frame for these channels.
    pub fn new(connection_id: &str, channels: Vec<ChannelHead>) -> Self {
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), channels }
    }
}

/// Tells the client that the node skips the backlog of undelivered messages in some conversations.
/// Sent only to a client that asked for `heads`.
///
/// The skipped messages can be read from the history, and remain unconfirmed.
#[derive(Serialize, ToSchema)]
pub struct HeadsFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    heads: Vec<ConversationHead>,
}

impl HeadsFrame {
    /// Returns the frame for `heads`. Each head is a conversation with the seq of its last skipped
    /// message.
    pub fn new(connection_id: &str, heads: &[(chat::ConversationId, chat::Seq)]) -> Self {
        let heads = heads.iter().map(|(id, seq)| ConversationHead {
            conversation_id: (*id).into(),
            last_sequence: seq.0,
        });
        Self {
            connection_id: connection_id.to_owned(),
            payload: Vec::new(),
            heads: heads.collect(),
        }
    }
}

/// Where the delivery of a conversation continues.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ConversationHead {
    conversation_id: ConversationId,
    /// The seq after which delivery starts: the connection receives only the later messages.
    last_sequence: u64,
}

/// The user has pinned, archived or muted a conversation, or undone that, on any device.
#[derive(Serialize, ToSchema)]
pub struct ListChangedFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    /// The conversation whose flags have changed, with its new flags.
    ///
    /// Empty if the node may have missed some flag changes. The client should then request the
    /// changes of its conversation list.
    #[serde(rename = "listChanged")]
    #[schema(max_items = 1)]
    list_changed: Vec<ConversationFlags>,
}

impl ListChangedFrame {
    /// Returns the frame for a conversation's new `flags`. With `None`, the frame tells the client
    /// that flags may have changed, without saying which.
    pub fn new(connection_id: &str, flags: Option<chat::EntryFlags>) -> Self {
        let flags = flags.map(
            |chat::EntryFlags { conversation, pinned, archived, muted, mentions_only }| {
                let notifications =
                    chat::NotificationLevel::from_flags(muted, mentions_only).into();
                ConversationFlags {
                    conversation_id: conversation.into(),
                    pinned,
                    archived,
                    muted,
                    notifications,
                }
            },
        );
        let list_changed = flags.into_iter().collect();
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), list_changed }
    }
}

/// The user's own flags of a conversation.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ConversationFlags {
    conversation_id: ConversationId,
    pinned: bool,
    archived: bool,
    muted: bool,
    notifications: crate::conversations::NotificationLevel,
}

/// The user has deleted a conversation's history for themselves, or has marked or unmarked it as
/// unread, on any of their devices.
#[derive(Serialize, ToSchema)]
pub struct EntryChangedFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    #[serde(rename = "entryChanged")]
    entry_changed: ChangedEntry,
}

impl EntryChangedFrame {
    /// Returns the frame for a `change` in `conversation`.
    pub fn new(
        connection_id: &str,
        conversation: chat::ConversationId,
        change: chat::PrivateChange,
    ) -> Self {
        let entry_changed = ChangedEntry {
            conversation_id: conversation.into(),
            marked_unread: change.marked_unread,
            cleared_up_to: change.cleared.map(|seq| seq.0),
        };
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), entry_changed }
    }
}

/// The new values of a conversation's private fields.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ChangedEntry {
    conversation_id: ConversationId,
    marked_unread: bool,
    /// The client should discard the messages up to this sequence. Absent if the user has never
    /// deleted the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    cleared_up_to: Option<u64>,
}

/// The head of a channel.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChannelHead {
    /// The channel's conversation.
    pub conversation_id: ConversationId,
    /// The channel.
    pub group_id: Name,
    /// The connection receives the messages after this one.
    pub last_sequence: u64,
    /// The connection receives the changes after this one.
    pub last_change: u64,
    /// The user has read everything up to this message, on some device.
    pub read_sequence: u64,
}

/// The presence of the watched users. The node first sends the state of all of them, and then an
/// update whenever one goes online or offline.
#[derive(Serialize, ToSchema)]
pub struct PresenceFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    #[schema(max_items = 500)]
    presence: Vec<PresenceUpdate>,
}

impl PresenceFrame {
    /// Returns the frame for these users.
    pub fn new(connection_id: &str, presence: Vec<PresenceUpdate>) -> Self {
        Self { connection_id: connection_id.to_owned(), presence }
    }
}

/// The presence of a watched user.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PresenceUpdate {
    user_id: Name,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    online: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<DateTime>)]
    last_seen: Option<Option<DateTime>>,
    /// Present instead of `online` and `lastSeen` if the caller is not allowed, or no longer
    /// allowed, to watch this user.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    error: Option<Error>,
}

impl PresenceUpdate {
    /// Says whether `user` is online, and when they were last active if they ever were.
    pub fn status(user: &UserId, online: bool, last_seen: Option<Timestamp>) -> Self {
        let last_seen = Some(last_seen.map(DateTime::from));
        Self { user_id: user.into(), online: Some(online), last_seen, error: None }
    }

    /// Says why the client may not see the presence of `user`.
    pub fn refused(user: &UserId, problem: &Problem) -> Self {
        Self { user_id: user.into(), online: None, last_seen: None, error: Some(problem.into()) }
    }
}

/// Reports an invalid frame, or the reason why the connection is about to close.
#[derive(Serialize, ToSchema)]
pub struct ErrorFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    error: Error,
}

impl ErrorFrame {
    /// Returns the frame for `problem`.
    pub fn new(connection_id: &str, problem: &Problem) -> Self {
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), error: problem.into() }
    }
}

/// A problem without the fields that only HTTP needs.
#[derive(Serialize, ToSchema)]
struct Error {
    /// A stable problem code.
    code: String,
    detail: String,
    retryable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    retry_after_ms: Option<u64>,
    /// The number that the node expected instead, such as the next `orderNumber`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    expected: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256, nullable = false)]
    field: Option<String>,
}

impl From<&Problem> for Error {
    fn from(problem: &Problem) -> Self {
        Self {
            code: problem.code.as_str().to_owned(),
            detail: problem.detail.clone(),
            retryable: problem.code.retryable(),
            retry_after_ms: problem.retry_after_ms(),
            expected: problem.expected,
            field: problem.field.clone(),
        }
    }
}

/// Asks the client to reconnect to another node, and lists their addresses. A node sends this when
/// it is about to stop, is being drained, or has more than its share of the connections.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct GoAwayFrame {
    #[serde(rename = "connection_id")]
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    go_away: GoAway,
    /// An opaque resume token for the next connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    resume: Option<String>,
}

impl GoAwayFrame {
    /// Returns the frame that sends the client to these addresses.
    pub fn new(connection_id: &str, addresses: Vec<String>, resume: Option<String>) -> Self {
        let go_away = GoAway { addresses };
        Self { connection_id: connection_id.to_owned(), payload: Vec::new(), go_away, resume }
    }
}

/// The nodes to reconnect to.
#[derive(Serialize, ToSchema)]
struct GoAway {
    #[schema(max_items = 256)]
    addresses: Vec<String>,
}
