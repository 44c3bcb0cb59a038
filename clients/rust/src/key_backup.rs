//! The key backup: a copy of the user's decrypted messages, identity and verified contacts that the
//! cluster stores but cannot read.
//!
//! The user keeps a [`RecoveryKey`], and a device keeps only the keys derived from it. For each
//! message, the store keeps a mark ([`KeyBackupMark`]) that says what backup work is still to be
//! done for that message. The mark is set in the transaction that changes the message, and a
//! background task processes the marks.
//!
//! The cluster's history stays authoritative. A backup entry only restores the content of a message
//! that the cluster still has, so nothing deleted or expired comes back.

mod entries;
mod sync;
#[cfg(test)]
mod tests;
mod worker;

use api_types::accounts::SessionList;
use api_types::key_backup::{BackupKeyId, CreateKeyBackupRequest, KeyBackup};
use e2ee::Keyring;
use e2ee::backup::{BackupKey, InvalidRecoveryKey, RecoveryKey};
use proto::ProblemCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use transport::http::Method;

use crate::store::{KeyBackupMark, Record};
use crate::{Client, ClientEvent, RequestError, RestError};
use sync::BackupSync;

pub(crate) use sync::ENTRIES_PATH;
pub(crate) use worker::{KeyBackupSignals, spawn_worker};

const BACKUP_PATH: &str = "/v1/users/me/key-backup";
/// The name of the [`StoredBackup`] among the device's secrets.
const BACKUP_ENTRY: &str = "backup";

/// What a device stores about the backup, among its secrets.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct StoredBackup {
    key: Option<BackupKey>,
    /// Whether the device was given the recovery key but has not finished reading the backup's
    /// entries.
    needs_restore: bool,
    /// Whether the device stopped using its backup because another device replaced or deleted it.
    was_stopped: bool,
}

impl StoredBackup {
    fn load(keys: &Keyring) -> StoredBackup {
        let stored = keys.entry(BACKUP_ENTRY);
        stored.and_then(|stored| proto::json::from_slice(&stored).ok()).unwrap_or_default()
    }

    /// Saves this state in the keyring, replacing the previous one. If the backup key has changed,
    /// marks the identities in the trust store as not uploaded, so that they are uploaded again.
    fn save(&self, keys: &mut Keyring) {
        if StoredBackup::load(keys).key != self.key {
            keys.change_trust(e2ee::TrustStore::reset_uploads);
        }
        keys.set_entry(BACKUP_ENTRY, serde_json::to_vec(self).expect("the state is valid JSON"));
    }
}

/// An operation on the key backup failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum KeyBackupError {
    /// The client was started without a store or with a custom connector.
    #[error("the key backup needs a client with a store and the default connector")]
    NoKeys,
    /// The text is not a recovery key.
    #[error("a recovery key has 32 letters and digits, in 8 groups of 4")]
    InvalidKey,
    /// The recovery key belongs to another backup. Nothing was changed.
    #[error("this is not the recovery key of the current backup: check it for typing errors")]
    WrongKey,
    /// The user has no backup.
    #[error("there is no key backup: create one on a device that has the messages")]
    NotFound,
    /// The user already has a backup. Nothing was changed.
    #[error("a key backup exists already: restore it with its recovery key, or replace it")]
    AlreadyExists,
    /// Another device replaced or deleted the backup, so this one has stopped using it.
    #[error("another device replaced or deleted the key backup: enter the new recovery key")]
    Replaced,
    /// A request to the cluster failed, for example with the code `quota_exceeded`.
    #[error(transparent)]
    Rest(#[from] RestError),
    /// Reading history failed, or the client has stopped.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl From<InvalidRecoveryKey> for KeyBackupError {
    fn from(_: InvalidRecoveryKey) -> KeyBackupError {
        KeyBackupError::InvalidKey
    }
}

/// Whether the user has a backup, and whether this device can use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyBackupState {
    /// The user has no backup.
    Absent,
    /// The user has a backup, but this device was not given its recovery key.
    Locked,
    /// This device uploads to the backup and restores from it.
    Active,
    /// The backup that this device used was replaced or deleted elsewhere.
    Stopped,
}

/// The result of [`Client::key_backup_status`].
#[derive(Debug, Clone, PartialEq)]
pub struct KeyBackupStatus {
    /// Whether this device uses the backup.
    pub state: KeyBackupState,
    /// The number of entries that the cluster stores.
    pub entries: u64,
    /// How many bytes of the user's storage quota the entries use.
    pub bytes: u64,
    /// The decrypted messages on this device that are not in the backup.
    pub pending: usize,
    /// Why the last background attempt failed, if it did. The client keeps trying.
    pub last_error: Option<KeyBackupError>,
}

/// The result of [`Client::restore_key_backup`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreReport {
    /// Messages, edits and reactions that became readable.
    pub restored: usize,
    /// Entries that were skipped because they cannot be decrypted or decoded.
    pub damaged: usize,
}

/// What signing this device out would lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SignOutRisk {
    /// The user has no other device, so only a backup can keep the history.
    pub is_last_device: bool,
    /// This device uses the current backup.
    pub has_backup: bool,
    /// The decrypted messages on this device that are not in the backup.
    pub not_backed_up: usize,
}

impl SignOutRisk {
    /// Whether signing out may lose messages. If so, the application should warn the user first.
    ///
    /// Another device of the user may still have the messages, so the loss is certain only if this
    /// is the user's last device.
    pub fn loses_history(&self) -> bool {
        self.not_backed_up > 0
    }
}

impl Client {
    /// Creates a key backup and returns its recovery key. Only the user keeps that key, so show it
    /// to them once. The device uploads its messages in the background.
    ///
    /// # Errors
    /// [`KeyBackupError::AlreadyExists`], or another [`KeyBackupError`]. If the outcome of the
    /// request is unknown, the backup may have been created although nobody has its recovery key.
    /// In that case, [replace](Client::replace_key_backup) the backup.
    pub async fn create_key_backup(&self) -> Result<RecoveryKey, KeyBackupError> {
        self.start_backup(None).await
    }

    /// Like [`Client::create_key_backup`], but first deletes an existing backup with all its
    /// entries. Messages that no device has any more are lost. Other devices need the new recovery
    /// key.
    ///
    /// # Errors
    /// A [`KeyBackupError`].
    pub async fn replace_key_backup(&self) -> Result<RecoveryKey, KeyBackupError> {
        let replaces = self.fetch_backup().await?.map(|backup| backup.key_id);
        self.start_backup(replaces).await
    }

    async fn start_backup(
        &self,
        replaces: Option<BackupKeyId>,
    ) -> Result<RecoveryKey, KeyBackupError> {
        let _exclusive = self.backup.exclusive.lock().await;
        // Check first that this client has keys. If not, fail with `NoKeys` now, instead of
        // creating a backup whose key the client cannot store.
        self.stored_backup().await?;
        let recovery_key = RecoveryKey::generate();
        let key = BackupKey::derive(&recovery_key);
        let request = CreateKeyBackupRequest { key_id: BackupKeyId(key.id.clone()), replaces };
        match self.backup_request(Method::PUT, BACKUP_PATH, Some(json!(request))).await {
            Err(error) if error.code() == Some(ProblemCode::Conflict) => {
                return Err(KeyBackupError::AlreadyExists);
            }
            other => other?,
        }
        self.switch_backup(StoredBackup { key: Some(key), ..StoredBackup::default() }).await?;
        Ok(recovery_key)
    }

    /// Gives this device the recovery key, and restores the backup's messages and verified
    /// contacts.
    ///
    /// The device also gets the user's identity key from the backup, which makes it an approved
    /// device. From then on it uploads its own messages too. Keep reading the inbox during the
    /// call.
    ///
    /// # Errors
    /// [`KeyBackupError::WrongKey`], [`KeyBackupError::NotFound`], or another [`KeyBackupError`].
    /// Once the key is accepted, an interrupted restore continues in the background, even after a
    /// restart.
    pub async fn restore_key_backup(
        &self,
        recovery_key: &RecoveryKey,
    ) -> Result<RestoreReport, KeyBackupError> {
        let _exclusive = self.backup.exclusive.lock().await;
        self.stored_backup().await?;
        let key = BackupKey::derive(recovery_key);
        if self.fetch_backup().await?.ok_or(KeyBackupError::NotFound)?.key_id.0 != key.id {
            return Err(KeyBackupError::WrongKey);
        }
        let stored =
            StoredBackup { key: Some(key.clone()), needs_restore: true, was_stopped: false };
        self.switch_backup(stored).await?;
        let report = BackupSync { client: self, key }.restore().await;
        self.stop_if_replaced(report).await
    }

    /// Deletes the user's backup with all its entries. The devices keep their messages.
    ///
    /// # Errors
    /// A [`KeyBackupError`]. Repeating the call is safe.
    pub async fn delete_key_backup(&self) -> Result<(), KeyBackupError> {
        let _exclusive = self.backup.exclusive.lock().await;
        self.stored_backup().await?;
        match self.backup_request(Method::DELETE, BACKUP_PATH, None).await {
            Ok(()) | Err(RestError::Refused { status: 404, .. }) => {}
            Err(error) => return Err(error.into()),
        }
        self.switch_backup(StoredBackup::default()).await
    }

    /// Performs the pending uploads now, instead of leaving them to the background task. Does
    /// nothing if this device has no backup key.
    ///
    /// # Errors
    /// A [`KeyBackupError`].
    pub async fn flush_key_backup(&self) -> Result<(), KeyBackupError> {
        self.sync_backup(false).await
    }

    /// Returns the state of the backup, as the cluster and this device see it.
    ///
    /// # Errors
    /// A [`KeyBackupError`] if the cluster cannot be asked.
    pub async fn key_backup_status(&self) -> Result<KeyBackupStatus, KeyBackupError> {
        let stored = self.stored_backup().await?;
        let current = self.fetch_backup().await?;
        let state = match (&stored.key, &current) {
            (Some(key), Some(current)) if key.id == current.key_id.0 => KeyBackupState::Active,
            _ if stored.key.is_some() || stored.was_stopped => KeyBackupState::Stopped,
            (_, Some(_)) => KeyBackupState::Locked,
            (_, None) => KeyBackupState::Absent,
        };
        let pending = self.query_store(move |store| {
            let mut pending = store.marked(KeyBackupMark::Due, usize::MAX)?.len();
            if state != KeyBackupState::Active {
                pending += store.marked(KeyBackupMark::Uploaded, usize::MAX)?.len();
            }
            Ok(pending)
        });
        let pending = pending.await?;
        let (entries, bytes) = current.map_or((0, 0), |backup| (backup.entries, backup.bytes));
        Ok(KeyBackupStatus { state, entries, bytes, pending, last_error: self.backup.last_error() })
    }

    /// Returns what [signing out](Client::logout) and deleting the store would lose. Call
    /// [`Client::flush_key_backup`] first, so that the latest messages are not counted as missing
    /// from the backup.
    ///
    /// # Errors
    /// A [`KeyBackupError`] if the cluster cannot be asked.
    pub async fn sign_out_risk(&self) -> Result<SignOutRisk, KeyBackupError> {
        let status = self.key_backup_status().await?;
        let list: SessionList = self.fetch_json("/v1/sessions").await?;
        Ok(SignOutRisk {
            is_last_device: list.sessions.iter().all(|session| session.current),
            has_backup: status.state == KeyBackupState::Active,
            not_backed_up: status.pending,
        })
    }

    /// Brings the backup up to date. With `download`, also looks for what other devices uploaded.
    async fn sync_backup(&self, download: bool) -> Result<(), KeyBackupError> {
        let _exclusive = self.backup.exclusive.lock().await;
        let stored = self.stored_backup().await?;
        let Some(key) = stored.key else { return Ok(()) };
        let result = BackupSync { client: self, key }.run(download, stored.needs_restore).await;
        self.stop_if_replaced(result).await
    }

    async fn stop_if_replaced<T>(
        &self,
        result: Result<T, KeyBackupError>,
    ) -> Result<T, KeyBackupError> {
        if matches!(result, Err(KeyBackupError::Replaced)) {
            self.switch_backup(StoredBackup { was_stopped: true, ..StoredBackup::default() })
                .await?;
            self.commit(Vec::new(), vec![ClientEvent::KeyBackupStopped]).await?;
        }
        result
    }

    async fn stored_backup(&self) -> Result<StoredBackup, KeyBackupError> {
        self.with_keys(|keys| StoredBackup::load(keys)).await?.ok_or(KeyBackupError::NoKeys)
    }

    async fn store_backup(&self, stored: StoredBackup) -> Result<(), KeyBackupError> {
        self.with_keys(move |keys| stored.save(keys)).await?.ok_or(KeyBackupError::NoKeys)?;
        Ok(self.commit(Vec::new(), Vec::new()).await?)
    }

    /// Makes the device use the backup that `stored` describes.
    ///
    /// The messages' backup marks are reset before the new backup is recorded. In the other order,
    /// a crash between the two steps would keep the old marks. A message that was only uploaded to
    /// the old backup would then count as uploaded to the new one.
    async fn switch_backup(&self, stored: StoredBackup) -> Result<(), KeyBackupError> {
        self.commit(vec![Record::KeyBackupReset], Vec::new()).await?;
        self.store_backup(stored).await?;
        self.backup.request_download();
        Ok(())
    }

    async fn fetch_backup(&self) -> Result<Option<KeyBackup>, RestError> {
        match self.fetch_json(BACKUP_PATH).await {
            Err(RestError::Refused { status: 404, .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    async fn backup_request(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(), RestError> {
        let method = &method;
        let body = &body;
        let response = self.with_token(|rest, token| async move {
            rest.request_json(method.clone(), path, Some(&token), body.clone()).await
        });
        response.await.map(drop)
    }
}
