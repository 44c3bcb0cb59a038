//! Deleting users and messages, and exporting a user's data.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::scalars::{CanonicalId, ConversationId, Name};

/// What happens to the messages of a deleted user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MessagePolicy {
    /// Their messages, reactions and sent files stay.
    #[default]
    Keep,
    /// Their messages, reactions and files are deleted for everyone.
    Erase,
}

/// The query parameters of a request to delete a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct DeleteUserQuery {
    /// What happens to the user's messages; `keep` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub messages: Option<MessagePolicy>,
}

/// Names a conversation in exactly one of three ways.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
pub struct ConversationQuery {
    /// The id of any conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation_id: Option<ConversationId>,
    /// The id of a group or channel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_id: Option<Name>,
    /// One user of a direct conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_id: Option<Name>,
    /// The other user of that direct conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_id: Option<Name>,
}

/// Deletes the caller's account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeleteAccountRequest {
    /// Required if the account has a password, except with an API key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1)]
    pub password: Option<String>,
    /// What happens to the user's messages. It has the same meaning as the query parameter
    /// `messages`. If both are given, they must agree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<MessagePolicy>,
}

/// The progress of a user's deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deletion {
    /// What happens to the user's messages.
    pub messages: MessagePolicy,
    /// Whether the deletion has been carried out in all of the user's conversations and uploads.
    pub finished: bool,
}

impl From<&chat::Cleanup> for Deletion {
    fn from(cleanup: &chat::Cleanup) -> Self {
        let messages = if cleanup.erase { MessagePolicy::Erase } else { MessagePolicy::Keep };
        Self { messages, finished: !cleanup.is_pending() }
    }
}

/// A message that a moderator has deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletedMessage {
    /// The message.
    pub canonical_id: CanonicalId,
    /// Its conversation.
    pub conversation_id: ConversationId,
    /// Its sequence.
    pub sequence: u64,
    /// The number of the change that deleted it.
    pub change: u64,
}
