//! The before-send hook, with which an application approves messages and edits.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::scalars::{CanonicalId, ConversationId, Custom, Name};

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
}

/// What a user wants to store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HookMessage {
    /// The user who sends or edits.
    pub sender_id: Name,
    /// The recipient; direct conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver_id: Option<Name>,
    /// Group conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_id: Option<Name>,
    /// The conversation.
    pub conversation_id: ConversationId,
    /// True if the request came with an API key.
    pub backend: bool,
    /// The text; empty if the message is encrypted.
    pub message_text: String,
    /// The id assigned by the sender; sends only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// The message to edit; edits only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canonical_id: Option<CanonicalId>,
    /// The attachments.
    #[serde(rename = "attachmentURI", skip_serializing_if = "Vec::is_empty")]
    pub attachment_uri: Vec<String>,
    /// The message that this one replies to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<CanonicalId>,
    /// The first message of the thread.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thread_id: Option<CanonicalId>,
    /// The users mentioned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mentions: Vec<Name>,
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

/// The hook's answer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct HookVerdict {
    /// Whether to store the message or edit.
    pub allow: bool,
    /// What to tell the user if not.
    pub reason: Option<String>,
}
