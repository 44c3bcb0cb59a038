//! Accounts and sessions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::scalars::{ChosenName, DateTime, DeviceId, Name};

/// Creates an account.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RegisterRequest {
    /// The id of the new user.
    pub user_id: ChosenName,
    /// The new password: at least 8 characters and at most 1024 bytes.
    #[schema(format = Password, min_length = 8)]
    pub password: String,
}

/// A new account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RegisteredUser {
    /// The id of the new user.
    pub user_id: Name,
}

/// Signs in on a new device.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LoginRequest {
    /// The user who signs in.
    pub user_id: Name,
    /// At most 1024 bytes.
    #[schema(format = Password, min_length = 1)]
    pub password: String,
    /// Shown in the list of sessions. At most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_name: Option<String>,
}

/// Exchanges a refresh token for new tokens.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RefreshRequest {
    /// The session's current refresh token.
    pub refresh_token: String,
}

/// A session with its tokens.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SessionTokens {
    /// The signed-in user.
    pub user_id: Name,
    /// The device that the session belongs to.
    pub device_id: DeviceId,
    /// The bearer token for requests and connections.
    pub access_token: String,
    /// The token that can be exchanged for new tokens. It stays valid until the refresh token that
    /// replaces it is first used.
    pub refresh_token: String,
    /// When the access token expires.
    pub expires_at: DateTime,
}

/// A signed-in device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Session {
    /// The device.
    pub device_id: DeviceId,
    /// The name given at sign-in.
    #[schema(max_length = 256)]
    pub device_name: String,
    /// When the device signed in.
    pub created_at: DateTime,
    /// When the device last connected, disconnected or refreshed its tokens.
    pub last_seen: DateTime,
    /// True for the session that made this request.
    pub current: bool,
}

/// A user's sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SessionList {
    /// The user whom the request's token belongs to.
    #[schema(nullable = false)]
    pub user_id: Option<Name>,
    /// One session per device, oldest first.
    #[schema(max_items = 10)]
    pub sessions: Vec<Session>,
}

/// Changes the caller's password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangePasswordRequest {
    /// The current password. At most 1024 bytes.
    #[schema(format = Password, min_length = 1)]
    pub old_password: String,
    /// The new password: at least 8 characters and at most 1024 bytes.
    #[schema(format = Password, min_length = 8)]
    pub new_password: String,
}
