//! Types for sending messages over HTTP. The node parses an [`OutgoingMessage`] with the parser in
//! [`frames`](crate::frames), the same one that it uses on real-time connections.

use chat::{OrderNumber, Timestamp};
use proto::{DeliveryStatus, Destination};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::conversations::SequenceRange;
use crate::messages::destination_ids;
use crate::scalars::{CanonicalId, ConversationId, Custom, DateTime, Name};

/// A message to send.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct OutgoingMessage {
    /// Must be the authenticated user, if present.
    #[schema(nullable = false)]
    pub sender_id: Option<Name>,
    /// Set either this or `groupId`.
    #[schema(nullable = false)]
    pub receiver_id: Option<Name>,
    /// The group to send to.
    #[schema(nullable = false)]
    pub group_id: Option<Name>,
    /// An id that the client chooses. If a device sends the same id again, the message is stored
    /// only once.
    #[schema(max_length = 128)]
    pub message_id: String,
    /// The client's timestamp, stored verbatim.
    #[schema(max_length = 128, nullable = false)]
    pub timestamp: Option<String>,
    /// The device's own count of its messages to this conversation: 1, 2, 3 … If omitted, messages
    /// are numbered as they arrive.
    #[schema(minimum = 1, nullable = false)]
    pub order_number: Option<u64>,
    /// Whether the message has attachments. Defaults to true if `attachmentURI` is set.
    #[schema(nullable = false)]
    pub attachment: Option<bool>,
    /// The attachments.
    #[serde(rename = "attachmentURI")]
    #[schema(nullable = false)]
    pub attachment_uri: Option<AttachmentUris>,
    /// The text. Required unless there is an attachment or `custom`.
    #[schema(max_length = 65536, nullable = false)]
    pub message_text: Option<String>,
    /// The message that this one replies to.
    #[schema(nullable = false)]
    pub reply_to: Option<MessageRef>,
    /// The first message of the thread.
    #[schema(nullable = false)]
    pub thread_id: Option<MessageRef>,
    /// The users that the message mentions. Users who are not members of the conversation are
    /// dropped from the list.
    #[schema(max_items = 64, nullable = false)]
    pub mentions: Option<Vec<Name>>,
    /// Mentions every member of a group or channel, as `@all` does. Needs the capability `mention_all`.
    #[schema(nullable = false)]
    pub mention_all: Option<bool>,
    /// A preview of a link in the text, usually from `POST /v1/link-previews`.
    #[schema(nullable = false)]
    pub link_preview: Option<crate::link_previews::LinkPreview>,
    /// The application's own data.
    #[schema(nullable = false)]
    pub custom: Option<Custom>,
    /// Marks a notice from the application. Only an API key may set it.
    #[schema(nullable = false)]
    pub system: Option<bool>,
}

/// A message in the same conversation: its `canonicalId` or its sequence.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(untagged)]
pub enum MessageRef {
    /// The permanent id.
    Id(CanonicalId),
    /// The position.
    Sequence(Sequence),
}

/// The position of a message in its conversation.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(minimum = 1)]
pub struct Sequence(pub u64);

/// One URI or a list of up to 32, each of at most 1024 bytes.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(untagged)]
pub enum AttachmentUris {
    /// One URI.
    One(String),
    /// A list of URIs.
    Many(Vec<String>),
}

/// The acknowledgement of a stored message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SentMessage {
    /// The sender.
    pub sender_id: Name,
    /// The recipient; direct conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub receiver_id: Option<Name>,
    /// Group conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub group_id: Option<Name>,
    /// The id assigned by the sender.
    #[schema(max_length = 128)]
    pub message_id: String,
    /// When the server accepted the message.
    pub timestamp: DateTime,
    /// Always true: the message is durable on a quorum.
    pub received_server: bool,
    /// True once every other member has received the message.
    pub delivered: bool,
    /// True once every other member has read the message.
    pub read: bool,
    /// In a group, how many members have received the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub delivered_count: Option<u64>,
    /// In a group, how many members have read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub read_count: Option<u64>,
    /// The conversation.
    pub conversation_id: ConversationId,
    /// The position in the conversation.
    #[schema(minimum = 1)]
    pub sequence: u64,
    /// The permanent id.
    pub canonical_id: CanonicalId,
    /// The position among this device's messages in the conversation.
    pub order_number: u64,
}

/// The ids by which the sender identifies a message. Every response about the message repeats them.
#[derive(Debug, Clone, Copy)]
pub struct MessageEcho<'a> {
    /// The sender's user id.
    pub sender: &'a str,
    /// The destination.
    pub to: Destination<'a>,
    /// The client-chosen message id.
    pub message_id: &'a str,
}

impl SentMessage {
    /// Returns the acknowledgement of the message that was stored as `id` at the time `at`.
    pub fn new(
        echo: MessageEcho<'_>,
        id: chat::CanonicalId,
        order: OrderNumber,
        at: Timestamp,
        status: DeliveryStatus,
    ) -> Self {
        let (receiver_id, group_id) = destination_ids(echo.to);
        Self {
            sender_id: Name(echo.sender.to_owned()),
            receiver_id,
            group_id,
            message_id: echo.message_id.to_owned(),
            timestamp: at.into(),
            received_server: true,
            delivered: status.delivered,
            read: status.read,
            delivered_count: status.counts.map(|(delivered, _)| delivered),
            read_count: status.counts.map(|(_, read)| read),
            conversation_id: id.conversation.into(),
            sequence: id.seq.0,
            canonical_id: id.into(),
            order_number: order.0,
        }
    }
}

/// The text so far of a message that is still being written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartialMessageRequest {
    /// Set either this or `groupId`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver_id: Option<Name>,
    /// The group to send to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_id: Option<Name>,
    /// The id with which the finished message will be sent.
    #[schema(min_length = 1, max_length = 128)]
    pub message_id: String,
    /// The whole text so far. At most 65,536 bytes.
    pub message_text: String,
}

/// Names an unfinished message.
#[derive(Debug, Clone, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
pub struct PartialMessageQuery {
    /// The `messageId` of the partial message. It is the id with which the finished message would
    /// have been sent.
    #[param(min_length = 1, max_length = 128)]
    pub message_id: String,
    /// The other user. Set either this or `groupId`.
    pub receiver_id: Option<Name>,
    /// The group.
    pub group_id: Option<Name>,
}

/// Marks messages as read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MarkReadRequest {
    /// The last message that was read.
    pub sequence: u64,
    /// The messages that this device could not decrypt, as at most 32 ranges in ascending order.
    ///
    /// Such a message is never reported as read, unless the caller had already read it. Ignored
    /// unless the conversation is end-to-end encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreadable: Vec<SequenceRange>,
}
