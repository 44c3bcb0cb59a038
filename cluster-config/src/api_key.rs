//! API keys, with which an application's backend calls the cluster. Only their hashes are stored.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::apply::check_bound;
use crate::{ClusterConfig, Event, Fingerprint, Refusal};

/// Maximum number of API keys. The limit is small because each request that uses a key scans all of
/// them.
pub const API_KEYS_MAX: usize = 64;
/// Maximum length of an API key's name.
const NAME_BYTES_MAX: usize = 64;

/// A group of routes that an API key may call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApiScope {
    /// Manage accounts and their sessions.
    Users,
    /// Act as any user on the user routes.
    Messages,
    /// Handle reports, delete any message, reaction or conversation, and set the before-send hook.
    Moderation,
    /// Read the event feed and manage webhooks.
    Events,
}

impl ApiScope {
    /// Every scope.
    pub const ALL: [Self; 4] = [Self::Users, Self::Messages, Self::Moderation, Self::Events];

    /// Returns the name that the API and the command line use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Users => "users",
            Self::Messages => "messages",
            Self::Moderation => "moderation",
            Self::Events => "events",
        }
    }
}

impl fmt::Display for ApiScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The text is not the name of a scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be users, messages, moderation or events")]
pub struct ApiScopeError;

impl FromStr for ApiScope {
    type Err = ApiScopeError;

    fn from_str(text: &str) -> Result<Self, ApiScopeError> {
        Self::ALL.into_iter().find(|scope| scope.as_str() == text).ok_or(ApiScopeError)
    }
}

/// A credential of the application's backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The name that appears in the audit log; see [`ApiKey::is_valid_name`].
    pub name: String,
    /// The hash of the key.
    pub secret: Fingerprint,
    /// What the key may do. Never empty.
    pub scopes: BTreeSet<ApiScope>,
    /// The creation time, in Unix milliseconds.
    pub created_at_ms: u64,
    /// The operator who created the key. The key belongs to the application, so it stays valid
    /// after that operator is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
}

impl ApiKey {
    /// Returns whether `name` consists of 1 to 64 letters, digits or the characters `._-`, and
    /// starts with a letter or a digit.
    pub fn is_valid_name(name: &str) -> bool {
        name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    }
}

impl ClusterConfig {
    /// Returns the API key with this hash.
    pub fn api_key(&self, secret: Fingerprint) -> Option<&ApiKey> {
        self.api_keys.iter().find(|key| key.secret == secret)
    }
}

/// Adds a key. Returns `None` if the same key already exists.
pub(crate) fn add(config: &mut ClusterConfig, key: &ApiKey) -> Result<Option<Event>, Refusal> {
    check_bound(ApiKey::is_valid_name(&key.name), "name")?;
    check_bound(!key.scopes.is_empty(), "scopes")?;
    config.admission.check_creator(key.created_by.as_deref())?;
    let collides = |other: &&ApiKey| other.name == key.name || other.secret == key.secret;
    match config.api_keys.iter().find(collides) {
        Some(existing) if existing == key => return Ok(None),
        Some(existing) => return Err(Refusal::ApiKeyExists(existing.name.clone())),
        None if config.api_keys.len() >= API_KEYS_MAX => return Err(Refusal::TooManyApiKeys),
        None => config.api_keys.push(key.clone()),
    }
    Ok(Some(Event::ApiKeyAdded { name: key.name.clone(), scopes: key.scopes.clone() }))
}

pub(crate) fn revoke(config: &mut ClusterConfig, name: &str) -> Result<Option<Event>, Refusal> {
    let index = config.api_keys.iter().position(|key| key.name == name);
    config.api_keys.remove(index.ok_or_else(|| Refusal::NoSuchApiKey(name.to_owned()))?);
    Ok(Some(Event::ApiKeyRevoked(name.to_owned())))
}
