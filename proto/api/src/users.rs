//! Profiles, presence and user settings.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::cluster::Policy;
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
    /// The version of the avatar, which changes with the image; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub avatar: Option<String>,
    /// The application's data about the user; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
    /// When the account was created.
    pub created_at: DateTime,
}

impl Profile {
    /// Describes a stored account.
    pub fn new(id: &chat::UserId, account: proto::row::Account) -> Self {
        Self {
            user_id: id.into(),
            display_name: account.display_name,
            avatar: account.avatar.as_ref().map(avatar_version),
            custom: account.custom.as_ref().map(Into::into),
            created_at: account.created_at.into(),
        }
    }
}

/// Returns the version of the avatar with this digest: its first 16 bytes in hexadecimal.
pub fn avatar_version(digest: &chat::Digest) -> String {
    let number =
        digest.0[..16].iter().fold(0_u128, |number, byte| (number << 8) | u128::from(*byte));
    format!("{number:032x}")
}

/// What the cluster's settings allow users to do. A user interface can use this to hide the
/// features that are not allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UserPolicies {
    /// Who may start a direct conversation.
    pub start_direct: Policy,
    /// Who may create a group.
    pub create_group: Policy,
    /// Who may set a conversation's retention period.
    pub set_retention: Policy,
    /// Who may turn on end-to-end encryption.
    pub start_encryption: Policy,
    /// Who may set a user's display name and avatar.
    pub set_profile: Policy,
    /// Whether `POST /v1/link-previews` is allowed.
    pub link_previews: bool,
}

/// A stored avatar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredAvatar {
    /// The new avatar version of the profile or the group.
    pub avatar: String,
}

/// Selects the users to find.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct FindUsersQuery {
    /// A prefix of a user id, or prefixes of words in a display name. 1 to 256 bytes; case is
    /// ignored. Required unless `id` is given.
    #[param(min_length = 1)]
    pub query: Option<String>,
    /// The ids of the users to read, as an alternative to `query`. Repeat the parameter for each
    /// user. Unknown users are left out.
    #[param(value_type = Option<Vec<Name>>, max_items = 100)]
    pub id: Option<String>,
    /// The most users to return; defaults to 20.
    #[serde(default, deserialize_with = "crate::query::limit")]
    #[param(minimum = 1, maximum = 50)]
    pub limit: Option<u32>,
}

/// The users that match a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FoundUsers {
    /// The matching users. A user whose id equals the query comes first. The others follow in
    /// ascending byte order of their ids.
    #[schema(max_items = 100)]
    pub users: Vec<Profile>,
    /// The cluster setting `user_search`. If false, a query finds a user only by their complete id.
    pub search_enabled: bool,
    /// Whether some accounts were not searched, because there are too many or a shard is unavailable.
    pub incomplete: bool,
    /// Present, and true, if a shard was unavailable. A later request may find more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unavailable: bool,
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

/// How much an account stores, and its quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct StorageUsage {
    /// The sum of `fileBytes`, `messageBytes` and `keyBackupBytes`.
    pub used_bytes: u64,
    /// The bytes of uploaded files, including unfinished uploads.
    pub file_bytes: u64,
    /// The bytes of messages, changes and groups. Each conversation's contribution to this total is
    /// updated only in steps of at least 4 KiB.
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
