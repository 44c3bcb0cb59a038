//! The `[backup]` section: where backups go, how often they are taken and how many are retained.

use std::path::{Path, PathBuf};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::objects;
use super::require;

/// Backups of the whole cluster. The metadata group's leader takes the scheduled ones; any node can
/// take one on request.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BackupConfig {
    /// The directory that backups are written to. Defaults to `backups` in the data directory,
    /// which protects against mistakes but not against losing that disk.
    pub dir: Option<PathBuf>,
    /// Object store URL to which the backup directory is copied after each backup, such as
    /// `s3://bucket/prefix` (see `object_store`). Each node writes under `CLUSTER/backups/nNODE`
    /// there. If unset, no copy is made.
    pub copy_to: Option<String>,
    /// File with the 32-byte backup key. Defaults to `backup.key` in the data directory.
    /// `synod init` creates the key, and all nodes use it unless this setting names a file with a
    /// different one. Store a copy elsewhere: no backup can be read without it.
    pub key: Option<PathBuf>,
    /// Interval between scheduled backups, in seconds. 0 disables them, so that backups are taken
    /// only on request. The default is one day.
    pub every_seconds: u64,
    /// Interval at which new Raft log entries are archived next to the backups, in seconds. The
    /// archive allows a restore to any point in time since the second newest backup. If this or
    /// `every_seconds` is 0, nothing is archived and only whole backups can be restored.
    pub log_every_seconds: u64,
    /// Number of backups to retain in the backup directory (at least 1). If there are more, backups
    /// that were taken in quick succession are deleted first, and then the oldest ones.
    pub keep: usize,
    /// Maximum rate at which a backup reads data, in bytes per second. The default is 32 MiB/s.
    pub bytes_per_second: u64,
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            dir: None,
            copy_to: None,
            key: None,
            every_seconds: 24 * 60 * 60,
            log_every_seconds: 60,
            keep: 7,
            bytes_per_second: 32 << 20,
        }
    }
}

impl BackupConfig {
    /// Returns the backup directory of a node whose data directory is `data`.
    #[must_use]
    pub fn dir(&self, data: &Path) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| data.join("backups"))
    }

    /// Returns the path of the backup key file of a node whose data directory is `data`.
    #[must_use]
    pub fn key_file(&self, data: &Path) -> PathBuf {
        self.key.clone().unwrap_or_else(|| data.join("backup.key"))
    }

    /// Returns the interval between log archive segments, or `None` if archiving is disabled.
    #[must_use]
    pub fn log_archive_interval(&self) -> Option<Duration> {
        let is_enabled = self.every_seconds > 0 && self.log_every_seconds > 0;
        is_enabled.then(|| Duration::from_secs(self.log_every_seconds))
    }

    pub(super) fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        self.dir.iter_mut().chain(&mut self.key)
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        if let Some(url) = &self.copy_to {
            objects::validate_store_url(url)
                .map_err(|problem| format!("backup.copy_to: {problem}"))?;
        }
        require(self.keep > 0, "backup.keep: must be at least 1")?;
        require(self.bytes_per_second > 0, "backup.bytes_per_second: must be at least 1")
    }
}
