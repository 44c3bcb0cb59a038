//! The schemas of the JSON frames of `/chat`. `proto::spec_json` reads and writes the frames; these
//! types only describe them.

#![allow(dead_code, reason = "the types exist for their schemas")]

use api_types::changes::Change;
use api_types::conversations::SequenceRange;
use api_types::messages::Message;
use api_types::scalars::{CanonicalId, ChangeId, ConversationId, DateTime, Name};
use api_types::sends::OutgoingMessage;
use delivery::presence::WATCHED_MAX;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

// Schema attributes accept only literals.
const _: () = assert!(proto::spec_json::PAYLOAD_ITEMS_MAX == 256 && WATCHED_MAX == 500);

/// Authenticates the connection. Must be the first frame, within 5 s, unless an Authorization
/// header was sent. Other fields in the same frame are processed too. Send it again later to
/// present a fresh token from an external issuer.
#[derive(Serialize, ToSchema)]
pub(super) struct HelloFrame {
    token: String,
    /// The resume token from an earlier connection; send an empty string to request a first one.
    #[schema(nullable = false)]
    resume: Option<String>,
}

/// Sends messages and confirmations, in any combination.
#[derive(Serialize, ToSchema)]
pub(super) struct PayloadFrame {
    /// Not validated.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    #[schema(max_items = 256)]
    payload: Vec<ClientItem>,
}

/// Edits messages, deletes them for everyone or reacts to them. Each request gets its own result.
#[derive(Serialize, ToSchema)]
pub(super) struct ChangeRequestsFrame {
    /// Not validated.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    #[schema(max_items = 256)]
    changes: Vec<ChangeRequest>,
}

/// Reports that the user started or stopped typing. Never stored.
#[derive(Serialize, ToSchema)]
pub(super) struct SetTypingFrame {
    /// Not validated.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    typing: SetTyping,
}

/// Replaces the list of users whose presence this connection watches.
#[derive(Serialize, ToSchema)]
pub(super) struct WatchFrame {
    /// Not validated.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    watch: WatchList,
}

/// The first frame, sent once the connection is authenticated.
#[derive(Serialize, ToSchema)]
pub(super) struct ConnectedFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// An opaque resume token for the next connection.
    #[schema(nullable = false)]
    resume: Option<String>,
    /// True if the resume token that this connection started with could not be used.
    #[schema(nullable = false)]
    reset: Option<bool>,
}

/// A resume token for the next connection. Sent after catching up and then every minute, if the
/// client requested one.
#[derive(Serialize, ToSchema)]
pub(super) struct ResumeFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// An opaque resume token for the next connection.
    #[schema(nullable = false)]
    resume: Option<String>,
    /// True if the resume token that this connection started with could not be used.
    #[schema(nullable = false)]
    reset: Option<bool>,
}

/// Stored messages that have not been delivered to this device yet, oldest first.
#[derive(Serialize, ToSchema)]
pub(super) struct MissedFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    #[schema(max_items = 1)]
    messages: Vec<ServerItemBatch>,
}

/// New messages and acknowledgements. An acknowledgement is repeated when its delivery status
/// changes.
#[derive(Serialize, ToSchema)]
pub(super) struct ItemsFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    payload: Vec<ServerItem>,
}

/// Changes, each sent after the messages that preceded it, and results of the client's own edits,
/// deletions and reactions.
#[derive(Serialize, ToSchema)]
pub(super) struct ChangesFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    changes: Vec<ChangeItem>,
}

/// A user started or stopped typing. The indicator expires after 6 s unless it is renewed.
#[derive(Serialize, ToSchema)]
pub(super) struct TypingFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    typing: Typing,
}

/// The text so far of a message that is still being written. The stored message with this sender
/// and `messageId` replaces it. Drop it if you have that message, or after 30 s without an update.
#[derive(Serialize, ToSchema)]
pub(super) struct PartialFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    partial: PartialMessage,
}

/// An unfinished message.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct PartialMessage {
    conversation_id: ConversationId,
    sender_id: Name,
    #[schema(max_length = 128)]
    message_id: String,
    #[schema(max_length = 65536)]
    message_text: String,
}

/// The user has read the conversation up to this sequence on another device.
#[derive(Serialize, ToSchema)]
pub(super) struct ReadFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    read: ReadPosition,
}

/// Says where live delivery of some channels starts. Sent on connecting, on joining a channel, and
/// after the connection has fallen far behind. Earlier messages are in the history.
#[derive(Serialize, ToSchema)]
pub(super) struct ChannelsFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    channels: Vec<ChannelHead>,
}

/// The head of a channel.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ChannelHead {
    conversation_id: ConversationId,
    group_id: Name,
    /// The connection receives the messages after this one.
    last_sequence: u64,
    /// The connection receives the changes after this one.
    last_change: u64,
    /// The user has read everything up to this message, on some device.
    read_sequence: u64,
}

/// Presence of watched users: first all of them, then an update whenever one goes online or
/// offline.
#[derive(Serialize, ToSchema)]
pub(super) struct PresenceFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    #[schema(max_items = 500)]
    presence: Vec<PresenceUpdate>,
}

/// Reports an invalid frame, or the reason why the connection is about to close.
#[derive(Serialize, ToSchema)]
pub(super) struct ErrorFrame {
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    error: Error,
}

/// The node is about to stop. Lists the addresses of other nodes to reconnect to.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct GoAwayFrame {
    #[serde(rename = "connection_id")]
    #[schema(max_length = 64)]
    connection_id: String,
    /// Always empty.
    #[schema(max_items = 0)]
    payload: Vec<Value>,
    go_away: GoAway,
    /// An opaque resume token for the next connection.
    #[schema(nullable = false)]
    resume: Option<String>,
}

/// An item of a client's `payload`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(super) enum ClientItem {
    Message(Box<OutgoingMessage>),
    Confirmation(Confirmation),
    ChangesConfirmation(ChangesConfirmation),
}

/// An item of a node's `payload`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(super) enum ServerItem {
    Message(Box<Message>),
    Ack(Box<MessageAck>),
    RejectedConfirmation(RejectedConfirmation),
}

/// An item of a node's `changes`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(super) enum ChangeItem {
    Change(Change),
    Result(ChangeResult),
}

/// What to do to a message.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum ChangeRequestKind {
    Edit,
    Delete,
    React,
}

/// A batch of missed messages.
#[derive(Serialize, ToSchema)]
pub(super) struct ServerItemBatch {
    payload: Vec<ServerItem>,
}

/// The acknowledgement of a sent message, with its delivery status.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct MessageAck {
    #[schema(nullable = false)]
    sender_id: Option<Name>,
    #[schema(nullable = false)]
    receiver_id: Option<Name>,
    #[schema(nullable = false)]
    group_id: Option<Name>,
    #[schema(max_length = 128, nullable = false)]
    message_id: Option<String>,
    /// Assigned by the server.
    #[schema(nullable = false)]
    timestamp: Option<DateTime>,
    /// True once the message is durable on a quorum.
    received_server: bool,
    /// True once every other member has received the message.
    delivered: bool,
    read: bool,
    #[schema(nullable = false)]
    conversation_id: Option<ConversationId>,
    #[schema(nullable = false)]
    sequence: Option<u64>,
    #[schema(nullable = false)]
    canonical_id: Option<CanonicalId>,
    #[schema(nullable = false)]
    order_number: Option<u64>,
    #[schema(nullable = false)]
    delivered_count: Option<u64>,
    #[schema(nullable = false)]
    read_count: Option<u64>,
    #[schema(nullable = false)]
    error: Option<Error>,
}

/// Confirms that messages were received or read.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Confirmation {
    conversation_id: ConversationId,
    /// Confirms all messages up to and including this one.
    sequence: u64,
    #[schema(nullable = false)]
    delivered: Option<bool>,
    #[schema(nullable = false)]
    read: Option<bool>,
    /// With `read`: the messages that the device could not decrypt, as at most 32 ascending ranges.
    #[schema(nullable = false)]
    unreadable: Option<Vec<SequenceRange>>,
}

/// Confirms that changes were received.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ChangesConfirmation {
    conversation_id: ConversationId,
    /// Confirms all changes up to and including this one.
    #[schema(minimum = 1)]
    change: u64,
    delivered: bool,
}

/// The error for a rejected confirmation. An accepted confirmation gets no response.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RejectedConfirmation {
    /// As sent by the client.
    #[schema(max_length = 128, nullable = false)]
    conversation_id: Option<String>,
    #[schema(nullable = false)]
    sequence: Option<u64>,
    /// Replaces `sequence` if changes were confirmed.
    #[schema(nullable = false)]
    change: Option<u64>,
    error: Error,
}

/// A request to edit, delete or react to a message.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ChangeRequest {
    /// Idempotency key: requests with the same id are applied once.
    change_id: ChangeId,
    /// Set either this, or `conversationId` and `sequence`.
    #[schema(nullable = false)]
    canonical_id: Option<CanonicalId>,
    #[schema(nullable = false)]
    conversation_id: Option<ConversationId>,
    #[schema(nullable = false)]
    sequence: Option<u64>,
    kind: ChangeRequestKind,
    /// For kind `edit`.
    #[schema(max_length = 65536, nullable = false)]
    message_text: Option<String>,
    /// For kind `react`; an empty string removes the reaction.
    #[schema(max_length = 64, nullable = false)]
    reaction: Option<String>,
}

/// The result of a change request.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ChangeResult {
    #[schema(nullable = false)]
    change_id: Option<ChangeId>,
    #[schema(nullable = false)]
    conversation_id: Option<ConversationId>,
    #[schema(nullable = false)]
    sequence: Option<u64>,
    #[schema(nullable = false)]
    canonical_id: Option<CanonicalId>,
    #[schema(nullable = false)]
    kind: Option<ChangeRequestKind>,
    #[schema(minimum = 1, nullable = false)]
    change: Option<u64>,
    #[schema(nullable = false)]
    timestamp: Option<DateTime>,
    #[schema(nullable = false)]
    error: Option<Error>,
}

/// Whether the user is typing in a conversation.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct SetTyping {
    /// Set one of `conversationId`, `receiverId` and `groupId`.
    #[schema(nullable = false)]
    conversation_id: Option<ConversationId>,
    #[schema(nullable = false)]
    receiver_id: Option<Name>,
    #[schema(nullable = false)]
    group_id: Option<Name>,
    on: bool,
}

/// Whether another user is typing in a conversation.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Typing {
    conversation_id: ConversationId,
    user_id: Name,
    on: bool,
}

/// The users whose presence to watch.
#[derive(Serialize, ToSchema)]
pub(super) struct WatchList {
    #[schema(max_items = 500)]
    users: Vec<Name>,
}

/// How far the user has read a conversation.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReadPosition {
    conversation_id: ConversationId,
    #[schema(minimum = 1)]
    sequence: u64,
}

/// The presence of a watched user.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct PresenceUpdate {
    user_id: Name,
    #[schema(nullable = false)]
    online: Option<bool>,
    last_seen: Option<DateTime>,
    /// Replaces `online` and `lastSeen` if the caller may not, or may no longer, watch this user.
    #[schema(nullable = false)]
    error: Option<Error>,
}

/// The nodes to reconnect to.
#[derive(Serialize, ToSchema)]
pub(super) struct GoAway {
    #[schema(max_items = 256)]
    addresses: Vec<String>,
}

/// A problem without the fields that only HTTP needs.
#[derive(Serialize, ToSchema)]
pub(super) struct Error {
    /// A stable problem code.
    code: String,
    detail: String,
    retryable: bool,
    #[schema(nullable = false)]
    retry_after_ms: Option<u64>,
    #[schema(nullable = false)]
    expected: Option<u64>,
    #[schema(max_length = 256, nullable = false)]
    field: Option<String>,
}
