//! The backup of the user's decrypted messages and of their identity.

use super::{Messenger, Result};
use crate::KeyBackupState;

/// The key backup. A new device cannot decrypt what was sent before it joined, so devices upload what
/// they have decrypted, under a *recovery key* that only the user has.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(old_phone: Messenger, new_phone: Messenger) -> Result<()> {
/// let recovery_key = old_phone.key_backup().create().await?;
/// // The user writes it down, and types it on the new phone.
/// let restored = new_phone.key_backup().restore(&recovery_key).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct KeyBackup(pub(super) Messenger);

/// The state of the key backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyBackupInfo {
    /// Whether this device uses it.
    pub state: KeyBackupUse,
    /// How many entries the cluster stores.
    pub entries: u64,
    /// How many bytes of the user's quota the stored entries take.
    pub bytes: u64,
    /// How many messages this device has decrypted that the backup lacks.
    pub pending: u64,
    /// Why the last upload or download failed, if it did. The client keeps trying.
    pub last_error: Option<String>,
}

/// Whether this device uses the key backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyBackupUse {
    /// The user has none.
    Absent,
    /// The user has a backup, but this device was not given its recovery key.
    Locked,
    /// This device uploads to it, and restores from it.
    Active,
    /// Another device has replaced or deleted the backup that this device used.
    Stopped,
}

impl KeyBackup {
    /// Returns the state of the backup.
    pub async fn status(&self) -> Result<KeyBackupInfo> {
        let status = self
            .0
            .shared
            .with_client(|client| async move { client.key_backup_status().await })
            .await?;
        Ok(KeyBackupInfo {
            state: match status.state {
                KeyBackupState::Absent => KeyBackupUse::Absent,
                KeyBackupState::Locked => KeyBackupUse::Locked,
                KeyBackupState::Active => KeyBackupUse::Active,
                KeyBackupState::Stopped => KeyBackupUse::Stopped,
            },
            entries: status.entries,
            bytes: status.bytes,
            pending: status.pending as u64,
            last_error: status.last_error.map(|error| error.to_string()),
        })
    }

    /// Creates the backup, and returns its recovery key. Show the key to the user now, because it
    /// cannot be retrieved again.
    ///
    /// # Errors
    /// The code `conflict` if the user already has a backup.
    pub async fn create(&self) -> Result<String> {
        Ok(self
            .0
            .shared
            .with_online_client(|client| async move { client.create_key_backup().await })
            .await?
            .to_string())
    }

    /// Replaces the backup, for example when its recovery key is lost, and returns the new key.
    /// Messages that only the old backup had are lost.
    pub async fn replace(&self) -> Result<String> {
        Ok(self
            .0
            .shared
            .with_online_client(|client| async move { client.replace_key_backup().await })
            .await?
            .to_string())
    }

    /// Unlocks the backup on this device, which also approves the device. Returns how many stored
    /// messages have become readable. Older messages are restored when a timeline loads them.
    ///
    /// # Errors
    /// The codes `invalid_recovery_key`, `wrong_recovery_key` and `not_found`.
    pub async fn restore(&self, recovery_key: &str) -> Result<u64> {
        Ok(self.restore_with_report(recovery_key).await?.restored as u64)
    }

    /// Deletes the backup.
    pub async fn delete(&self) -> Result<()> {
        self.0
            .shared
            .with_online_client(|client| async move { client.delete_key_backup().await })
            .await
    }

    /// Uploads what the backup lacks, and then returns whether signing out now would delete the last
    /// copy of some decrypted messages.
    pub async fn would_lose_history(&self) -> Result<bool> {
        let risk = self.0.account().sign_out_risk().await?;
        Ok(risk.is_last_device && risk.loses_history())
    }
}
