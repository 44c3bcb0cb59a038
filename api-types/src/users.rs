//! Profiles, presence and user settings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::scalars::{Custom, DateTime, Name};

/// A user's public profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Profile {
    /// The user.
    pub user_id: Name,
    /// Empty if the user has not set one.
    #[schema(max_length = 256)]
    pub display_name: String,
    /// The application's data about the user; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
    /// When the account was created.
    pub created_at: DateTime,
}

/// Changes the caller's profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SetProfileRequest {
    /// At most 256 bytes.
    pub display_name: String,
}

/// Whether a user is online.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Presence {
    /// The user.
    pub user_id: Name,
    /// True if any of the user's devices is connected.
    pub online: bool,
    /// When the user was last connected; null if never.
    #[schema(required)]
    pub last_seen: Option<DateTime>,
}

/// A user's own settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UserSettings {
    /// If true, other users see messages that you have read only as delivered.
    pub hide_read: bool,
    /// If true, no other user sees whether you are online or when you were last seen.
    pub hide_presence: bool,
}

/// What an account stores, and may store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct StorageUsage {
    /// The sum of `fileBytes`, `messageBytes` and `keyBackupBytes`.
    pub used_bytes: u64,
    /// The bytes of uploaded files, including unfinished uploads.
    pub file_bytes: u64,
    /// The bytes of messages, changes and groups. Each conversation updates its share in steps of at
    /// least 4 KiB.
    pub message_bytes: u64,
    /// The bytes of the key backup.
    pub key_backup_bytes: u64,
    /// The quota.
    pub quota_bytes: u64,
}

/// Changes the caller's settings. An omitted setting keeps its value; at least one is required.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateSettingsRequest {
    /// Whether to hide your read receipts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hide_read: Option<bool>,
    /// Whether to hide your presence from everyone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hide_presence: Option<bool>,
}
