//! The schemas of the frames that a client sends. [`parse`](super::parse) reads the frames.

use serde::Serialize;
use utoipa::ToSchema;

use super::server::ChangeRequestKind;
use crate::conversations::SequenceRange;
use crate::scalars::{CanonicalId, ChangeId, ConversationId, Name};
use crate::sends::OutgoingMessage;

/// Authenticates the connection. Must be the first frame, within 5 s, unless an Authorization
/// header was sent. Other fields in the same frame are processed too. Send it again later to
/// present a fresh token from an external issuer.
#[derive(Serialize, ToSchema)]
pub struct HelloFrame {
    token: String,
    /// Used with a token of an external issuer: a secret random id that identifies this
    /// installation of the client as one device. It is the same as the header `Synod-Device`.
    #[schema(min_length = 1, max_length = 255, nullable = false)]
    device: Option<String>,
    /// The resume token from an earlier connection; send an empty string to request a first one.
    #[schema(nullable = false)]
    resume: Option<String>,
    /// Asks the node to send `heads` frames, which give a conversation's latest position, instead
    /// of a long backlog of messages.
    #[schema(nullable = false)]
    heads: Option<bool>,
}

/// Sends messages and confirmations, in any combination.
#[derive(Serialize, ToSchema)]
pub struct PayloadFrame {
    /// The id of the connection. The node does not validate it.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    #[schema(max_items = 256)]
    payload: Vec<ClientItem>,
}

/// Edits messages, deletes them for everyone or reacts to them. Each request gets its own result.
#[derive(Serialize, ToSchema)]
pub struct ChangeRequestsFrame {
    /// The id of the connection. The node does not validate it.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    #[schema(max_items = 256)]
    changes: Vec<ChangeRequest>,
}

/// Reports that the user started or stopped typing. Never stored.
#[derive(Serialize, ToSchema)]
pub struct SetTypingFrame {
    /// The id of the connection. The node does not validate it.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    typing: SetTyping,
}

/// Replaces the list of users whose presence this connection watches.
#[derive(Serialize, ToSchema)]
pub struct WatchFrame {
    /// The id of the connection. The node does not validate it.
    #[schema(max_length = 64, nullable = false)]
    connection_id: Option<String>,
    watch: WatchList,
}

/// An item of a client's `payload`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only its schema is used")]
enum ClientItem {
    Message(Box<OutgoingMessage>),
    Confirmation(Confirmation),
    ChangesConfirmation(ChangesConfirmation),
}

/// Confirms that messages were received or read.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Confirmation {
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
struct ChangesConfirmation {
    conversation_id: ConversationId,
    /// Confirms all changes up to and including this one.
    #[schema(minimum = 1)]
    change: u64,
    delivered: bool,
}

/// A request to edit, delete or react to a message.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ChangeRequest {
    /// Idempotency key: requests with the same id are applied once.
    change_id: ChangeId,
    /// The message to change. Set either this field, or `conversationId` and `sequence`.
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

/// Whether the user is typing in a conversation.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SetTyping {
    /// Set one of `conversationId`, `receiverId` and `groupId`.
    #[schema(nullable = false)]
    conversation_id: Option<ConversationId>,
    #[schema(nullable = false)]
    receiver_id: Option<Name>,
    #[schema(nullable = false)]
    group_id: Option<Name>,
    on: bool,
}

/// The users whose presence to watch.
#[derive(Serialize, ToSchema)]
struct WatchList {
    #[schema(max_items = 500)]
    users: Vec<Name>,
}
