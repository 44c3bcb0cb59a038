//! The before-send hook, with which an application approves messages and other content before users
//! can show them to each other.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::scalars::{Base64, CanonicalId, ConversationId, Custom, Name};

/// Sets the before-send hook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SetHookRequest {
    /// The endpoint that nodes call. At most 1024 bytes.
    pub url: String,
    /// How long a node waits for the answer; 1000 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 5000)]
    pub timeout_ms: Option<u64>,
    /// Whether to store a message if the hook gives no valid answer in time. By default its sender
    /// gets a retryable error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fail_open: Option<bool>,
}

/// The before-send hook.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Hook {
    /// The endpoint that nodes call.
    pub url: String,
    /// How long a node waits for the answer.
    pub timeout_ms: u64,
    /// Whether a message is stored if the hook gives no valid answer in time.
    pub fail_open: bool,
    /// The Standard Webhooks secret that signs the calls; only in the response to `PUT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub secret: Option<String>,
}

/// The body with which a node calls the hook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "type", content = "data")]
pub enum HookCall {
    /// A new message.
    #[serde(rename = "message.send")]
    Send(HookMessage),
    /// A new text for a stored message.
    #[serde(rename = "message.edit")]
    Edit(HookMessage),
    /// A reaction to a stored message.
    #[serde(rename = "message.react")]
    React(HookMessage),
    /// The handshake that permanently turns on end-to-end encryption in a conversation.
    #[serde(rename = "conversation.encrypt")]
    Encrypt(HookMessage),
    /// A new group or channel.
    #[serde(rename = "group.create")]
    CreateGroup(HookMessage),
    /// A new name or new custom data for a group.
    #[serde(rename = "group.update")]
    UpdateGroup(HookMessage),
    /// New members for a group.
    #[serde(rename = "group.add_members")]
    AddMembers(HookMessage),
    /// A new display name or avatar.
    #[serde(rename = "user.update")]
    UpdateUser(HookMessage),
}

/// What a user wants to store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HookMessage {
    /// The user who makes the request.
    pub sender_id: Name,
    /// The recipient; direct conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver_id: Option<Name>,
    /// Group conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_id: Option<Name>,
    /// The conversation; absent for a profile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conversation_id: Option<ConversationId>,
    /// True if the request came with an API key.
    pub backend: bool,
    /// The text, reaction or name; empty if there is none or it is encrypted.
    ///
    /// All types of hook call use this one field. So a content filter that checks this field works
    /// even for a type of call that the filter does not know.
    pub message_text: String,
    /// The id assigned by the sender; sends only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// The message to edit or react to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canonical_id: Option<CanonicalId>,
    /// The attachments.
    #[serde(rename = "attachmentURI", skip_serializing_if = "Vec::is_empty")]
    pub attachment_uri: Vec<String>,
    /// The uploaded files among the attachments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<HookFile>,
    /// The sender's own timestamp, which can be any text.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub timestamp: String,
    /// The users to put into a group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Name>,
    /// The image of a new avatar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub avatar: Option<Base64>,
    /// The message that this one replies to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<CanonicalId>,
    /// The first message of the thread.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thread_id: Option<CanonicalId>,
    /// The users mentioned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mentions: Vec<Name>,
    /// True if it mentions every member.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mention_all: bool,
    /// The preview of a link. The sender supplies its texts and its image, so they can be anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_preview: Option<crate::link_previews::LinkPreview>,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
    /// True for a system message.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub system: bool,
    /// True if the content is end-to-end encrypted, and therefore absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
}

/// What the recipients of a message learn of an uploaded file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HookFile {
    /// The file name; empty if it has none.
    pub name: String,
    /// The media type.
    #[serde(rename = "type")]
    pub media_type: String,
    /// The size in bytes.
    pub size: u64,
}

/// The hook's answer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct HookVerdict {
    /// Whether to carry out the request.
    pub allow: bool,
    /// The reason to show the user if the request is not allowed.
    pub reason: Option<String>,
}
