//! The backups of one node.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A backup that has been started, and continues in the background.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/backup-started/v1", rename_all = "camelCase")]
pub struct BackupStarted {
    /// The backup's id.
    pub id: String,
    /// The node that takes it.
    pub node: u64,
}

/// A node's backup directory, schedule and current backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/backups/v1", rename_all = "camelCase")]
pub struct NodeBackups {
    /// The node's id.
    pub node: u64,
    /// The stored backups.
    #[serde(flatten)]
    pub contents: BackupDirectory,
    /// The interval between scheduled backups; 0 if there are none.
    pub every_seconds: u64,
    /// The interval at which the Raft logs are archived.
    #[serde(default)]
    pub log_every_seconds: u64,
    /// The number of backups to retain.
    pub keep: u64,
    /// The backup in progress.
    pub running: Option<RunningBackup>,
    /// The last backup, if it failed.
    pub failed: Option<FailedBackup>,
    /// When this node starts the next scheduled backup, in RFC 3339.
    pub next_at: Option<String>,
}

/// The contents of a backup directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupDirectory {
    /// The directory's path.
    pub directory: String,
    /// The backups in it.
    pub backups: Vec<BackupEntry>,
    /// The time ranges within which a restore can target any point in time.
    #[serde(default)]
    pub restore_windows: Vec<RestoreWindow>,
}

/// A time range that the log archive covers without a gap.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreWindow {
    /// The start, in RFC 3339.
    pub from: String,
    /// The end, in RFC 3339.
    pub until: String,
}

/// A backup in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunningBackup {
    /// The backup's id.
    pub id: String,
    /// The start time, in Unix milliseconds.
    pub started_at_ms: u64,
}

/// A backup that failed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailedBackup {
    /// The backup's id.
    pub id: String,
    /// The error.
    pub reason: String,
}

/// A stored backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum BackupEntry {
    /// A backup with a readable manifest.
    Readable(Box<BackupSummary>),
    /// A backup whose manifest cannot be read.
    Unreadable {
        /// The backup's id.
        id: String,
        /// Why the manifest cannot be read.
        error: String,
    },
}

impl BackupEntry {
    /// Returns the backup's id.
    #[must_use]
    pub fn id(&self) -> &str {
        match self {
            Self::Readable(summary) => &summary.id,
            Self::Unreadable { id, .. } => id,
        }
    }
}

/// A summary of a backup's manifest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupSummary {
    /// The backup's id.
    pub id: String,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's history epoch.
    pub history_epoch: u64,
    /// The node that took the backup.
    pub node: u64,
    /// The start time, in RFC 3339.
    pub started_at: String,
    /// How long the backup took.
    pub seconds: f64,
    /// Identifies the backup key.
    pub key: String,
    /// The log position of each Raft group.
    pub groups: Vec<BackupPosition>,
    /// The number of rows.
    pub rows: u64,
    /// The number of assets.
    pub assets: u64,
    /// The number of assets whose data no node had.
    pub assets_missing: u64,
    /// The number of assets that were found damaged in earlier backups.
    #[serde(default)]
    pub assets_damaged: u64,
    /// The number of chunks of earlier backups that were checked.
    #[serde(default)]
    pub chunks_reread: u64,
    /// The size of all chunks.
    pub bytes: u64,
    /// The number of chunks.
    pub chunks: u64,
    /// The size of the chunks that no earlier backup had.
    pub new_bytes: u64,
    /// The number of chunks that no earlier backup had.
    pub new_chunks: u64,
}

/// The last log entry of a Raft group that a backup contains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupPosition {
    /// The group id.
    pub group: u32,
    /// The entry's term.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}
