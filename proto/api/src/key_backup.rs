//! The key backup: a per-user store of entries that the user's devices encrypt.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::query;
use crate::scalars::{Base64, DateTime};

/// Identifies the key that encrypts a backup: 32 lowercase hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[0-9a-f]{32}$")]
pub struct BackupKeyId(pub String);

/// A user's key backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyBackup {
    /// The id of the key that encrypts the entries.
    pub key_id: BackupKeyId,
    /// When the backup was created.
    pub created_at: DateTime,
    /// The number of entries.
    pub entries: u64,
    /// The bytes that the entries take of the storage quota.
    pub bytes: u64,
}

impl From<chat::KeyBackup> for KeyBackup {
    fn from(backup: chat::KeyBackup) -> Self {
        Self {
            key_id: BackupKeyId(backup.key_id.to_string()),
            created_at: backup.created_at.into(),
            entries: backup.size.entries,
            bytes: backup.size.bytes,
        }
    }
}

/// Creates a key backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateKeyBackupRequest {
    /// The id of the key that will encrypt the entries.
    pub key_id: BackupKeyId,
    /// To replace an existing backup, set this to that backup's key id. The existing backup is then
    /// deleted with all its entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<BackupKeyId>,
}

/// An entry of a key backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyBackupEntry {
    /// The id: 1 to 160 bytes.
    #[schema(min_length = 1)]
    pub id: String,
    /// The encrypted content, in standard base64.
    pub data: Base64,
}

/// Stores and deletes entries. One request may name at most 500 entries in total, with at most 256
/// KiB of decoded data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateKeyBackupRequest {
    /// The key id of the current backup.
    pub key_id: BackupKeyId,
    /// The entries to store. Each replaces any earlier entry with its id.
    #[serde(default)]
    #[schema(max_items = 500)]
    pub put: Vec<KeyBackupEntry>,
    /// The ids of the entries to delete, which need not exist. An id in both lists is deleted.
    #[serde(default)]
    #[schema(max_items = 500)]
    pub delete: Vec<String>,
}

/// Selects a page of entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct KeyBackupQuery {
    /// Only entries whose ids start with this. At most 160 bytes.
    #[serde(default, deserialize_with = "query::cursor")]
    pub prefix: Option<String>,
    /// Returns only the entries whose ids are greater than this. Pass the `next` of the previous
    /// page.
    #[serde(default, deserialize_with = "query::cursor")]
    pub after: Option<String>,
    /// The maximum number of entries. A page of large entries has fewer.
    #[serde(default, deserialize_with = "query::limit")]
    #[param(minimum = 1, maximum = 500, default = 500)]
    pub limit: Option<u32>,
}

/// A page of entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyBackupPage {
    /// The id of the key that encrypts the entries.
    pub key_id: BackupKeyId,
    /// The entries, in ascending order of their ids.
    #[schema(max_items = 500)]
    pub entries: Vec<KeyBackupEntry>,
    /// The value to pass as `after` to get the next page; `null` on the last page.
    #[schema(required = true)]
    pub next: Option<String>,
}
