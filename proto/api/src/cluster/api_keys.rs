//! API keys of the application's backend.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request for an API key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateApiKeyRequest {
    /// The name that appears in the audit log: up to 64 letters, digits and `._-`, starting with a
    /// letter or a digit.
    pub name: String,
    /// One or more of `users`, `messages`, `moderation` and `events`; all by default.
    pub scopes: Option<Vec<String>>,
}

/// A new API key.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/api-key/v1", rename_all = "camelCase")]
pub struct CreatedApiKey {
    /// The key's name.
    pub name: String,
    /// The bearer token. The cluster stores only its hash, so it cannot be shown again.
    pub key: String,
    /// What the key may do.
    pub scopes: Vec<String>,
}

/// An API key, without its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiKeyInfo {
    /// The key's name.
    pub name: String,
    /// What the key may do.
    pub scopes: Vec<String>,
    /// The creation time, in Unix milliseconds.
    pub created_at_ms: u64,
    /// The operator who created it, and who may have been removed since.
    pub created_by: Option<String>,
}

/// The cluster's API keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/api-keys/v1", rename_all = "camelCase")]
pub struct ApiKeyList {
    /// The keys, oldest first.
    pub keys: Vec<ApiKeyInfo>,
}
