//! The state machine of a user's key backup: entries that the user's devices encrypt, and that the
//! server stores without reading them.
//!
//! A backup can have millions of entries, so no command visits all of them. Each entry is stored
//! under the backup's *generation*. Deleting or replacing a backup only starts the next generation
//! and requests a [`Cleanup`](crate::Cleanup) pass, which purges the old entries in bounded steps.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::asset::StorageUsage;
use crate::hex;
use crate::id::IdError;
use crate::limits::{BACKUP_ID_BYTES_MAX, ROW_OVERHEAD_BYTES};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};
use crate::state::{AccountState, User};

/// Identifies the key that encrypts a backup. Written as 32 lowercase hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKeyId(#[serde(with = "serde_bytes")] pub [u8; 16]);

impl FromStr for BackupKeyId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        hex::read(text).map(Self).ok_or(IdError::NotHex)
    }
}

impl fmt::Display for BackupKeyId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex::write(&self.0, out)
    }
}

/// The id of an entry: any text of 1 to [`BACKUP_ID_BYTES_MAX`] bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupEntryId(String);

impl BackupEntryId {
    /// Parses an id.
    ///
    /// # Errors
    /// If `text` is empty or too long.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        match text.len() {
            0 => Err(IdError::Empty),
            1..=BACKUP_ID_BYTES_MAX => Ok(Self(text.to_owned())),
            _ => Err(IdError::TooLong(BACKUP_ID_BYTES_MAX)),
        }
    }

    /// Returns the id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The size of a set of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSize {
    /// The number of entries.
    pub entries: u64,
    /// The bytes charged to the storage quota: ids, data and [`ROW_OVERHEAD_BYTES`] for each entry.
    pub bytes: u64,
}

impl BackupSize {
    /// Counts an entry with `data_bytes` bytes of data.
    pub fn count_entry(&mut self, id: &BackupEntryId, data_bytes: usize) {
        self.entries += 1;
        self.bytes += ROW_OVERHEAD_BYTES + (id.0.len() + data_bytes) as u64;
    }
}

/// A key backup, without its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyBackup {
    /// The key that encrypts the entries.
    pub key_id: BackupKeyId,
    /// When the backup was created.
    pub created_at: Timestamp,
    /// The size of all its entries.
    pub size: BackupSize,
}

/// What is stored about a user's key backups besides the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyBackupState {
    /// The backup, if the user has one.
    pub current: Option<KeyBackup>,
    /// The generation of the current backup, or of the next one if there is none. Entries of lower
    /// generations belong to former backups and are waiting to be purged.
    pub generation: u64,
}

impl KeyBackupState {
    /// Returns the lowest generation whose entries must be kept, given the `state` of the account.
    /// For a deleted account this is `u64::MAX`, so that all entries are purged.
    pub fn kept_from(&self, state: AccountState) -> u64 {
        if state == AccountState::Deleted { u64::MAX } else { self.generation }
    }
}

/// A command for a user's key backup. Every command is idempotent.
///
/// The proposer keeps each command within
/// [`BACKUP_BATCH_ENTRIES_MAX`](crate::limits::BACKUP_BATCH_ENTRIES_MAX) and
/// [`BACKUP_BATCH_BYTES_MAX`](crate::limits::BACKUP_BATCH_BYTES_MAX).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyBackupCommand {
    /// Creates an empty backup, unless the user's current backup already has the key `key_id`.
    Create {
        /// The id of the key that encrypts the new backup.
        key_id: BackupKeyId,
        /// The key id of the current backup, which the new one replaces and deletes. Required if
        /// the user already has a backup.
        replaces: Option<BackupKeyId>,
    },
    /// Deletes the current backup if it has this key.
    Delete {
        /// The id of the key of the backup to delete.
        key_id: BackupKeyId,
    },
    /// Stores and deletes entries of the current backup. Either all of these writes are applied, or
    /// none.
    Update {
        /// The id of the current backup's key.
        key_id: BackupKeyId,
        /// The new data of each entry; `None` deletes it.
        entries: BTreeMap<BackupEntryId, Option<Vec<u8>>>,
        /// The user's quota in bytes, from the cluster settings.
        quota: u64,
    },
    /// Deletes entries of a former backup. Proposed by the shard's leader, not by a user.
    Purge {
        /// The generation of that backup.
        generation: u64,
        /// The entries to delete.
        ids: BTreeSet<BackupEntryId>,
    },
}

/// One write to a backup entry: the entry's generation, its id, and its new data. The data is
/// `None` if the entry is to be deleted.
pub type BackupEntryWrite<'a> = (u64, &'a BackupEntryId, Option<&'a [u8]>);

impl KeyBackupCommand {
    /// Returns the entries that the caller must write if the command is accepted in `state`.
    pub fn entry_writes(&self, state: &KeyBackupState) -> Vec<BackupEntryWrite<'_>> {
        match self {
            Self::Create { .. } | Self::Delete { .. } => Vec::new(),
            // This update will be refused, because there is no backup with its key. Return no
            // entries, so that the caller does not read the stored entries that the update would
            // replace.
            Self::Update { key_id, .. } if state.current.is_none_or(|it| it.key_id != *key_id) => {
                Vec::new()
            }
            Self::Update { entries, .. } => {
                entries.iter().map(|(id, data)| (state.generation, id, data.as_deref())).collect()
            }
            Self::Purge { generation, ids } => {
                ids.iter().map(|id| (*generation, id, None)).collect()
            }
        }
    }
}

/// Applies one command, and updates `state`, `usage` and [`User::cleanup`] in place.
///
/// `replaced` is the total size of those entries in [`KeyBackupCommand::entry_writes`] that are
/// already stored.
pub fn apply_key_backup(
    user: Option<&mut User>,
    state: &mut KeyBackupState,
    usage: &mut StorageUsage,
    at: Timestamp,
    command: &KeyBackupCommand,
    replaced: BackupSize,
) -> Outcome {
    let Some(user) = user else { return Outcome::Refused(Refusal::NoSuchUser) };
    let current_key = state.current.map(|backup| backup.key_id);
    match command {
        KeyBackupCommand::Purge { generation, .. } => {
            if *generation >= state.kept_from(user.state) {
                return Outcome::Refused(Refusal::NotAllowed);
            }
        }
        _ if user.state == AccountState::Deleted => return Outcome::Refused(Refusal::UserDeleted),
        KeyBackupCommand::Create { key_id, .. } if current_key == Some(*key_id) => {}
        KeyBackupCommand::Create { key_id, replaces } => {
            if current_key.is_some() && current_key != *replaces {
                return Outcome::Conflict(Conflict::OtherBackupKey);
            }
            discard(user, state, usage);
            let size = BackupSize::default();
            state.current = Some(KeyBackup { key_id: *key_id, created_at: at, size });
        }
        KeyBackupCommand::Delete { key_id } => {
            if current_key == Some(*key_id) {
                discard(user, state, usage);
            }
        }
        KeyBackupCommand::Update { key_id, entries, quota } => {
            let Some(backup) = &mut state.current else {
                return Outcome::Refused(Refusal::NoKeyBackup);
            };
            if backup.key_id != *key_id {
                return Outcome::Conflict(Conflict::OtherBackupKey);
            }
            let size = size_after(backup.size, replaced, entries);
            let growth = size.bytes.saturating_sub(backup.size.bytes);
            if growth > 0 && usage.total().saturating_add(growth) > *quota {
                return Outcome::Refused(Refusal::QuotaExceeded { limit: *quota });
            }
            backup.size = size;
            usage.key_backup_bytes = size.bytes;
        }
    }
    Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
}

/// Discards the current backup, if any. Its entries are deleted later by a cleanup pass.
fn discard(user: &mut User, state: &mut KeyBackupState, usage: &mut StorageUsage) {
    let Some(backup) = state.current.take() else { return };
    state.generation += 1;
    usage.key_backup_bytes = 0;
    if backup.size.entries > 0 {
        user.cleanup.requested += 1;
    }
}

fn size_after(
    before: BackupSize,
    replaced: BackupSize,
    entries: &BTreeMap<BackupEntryId, Option<Vec<u8>>>,
) -> BackupSize {
    let mut size = BackupSize {
        entries: before.entries.saturating_sub(replaced.entries),
        bytes: before.bytes.saturating_sub(replaced.bytes),
    };
    for (id, data) in entries {
        if let Some(data) = data {
            size.count_entry(id, data.len());
        }
    }
    size
}
