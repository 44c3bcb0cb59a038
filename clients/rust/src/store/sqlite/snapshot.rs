//! Lets a second process read one conversation while the application has the store open.
//!
//! A phone runs the code that shows a notification in a separate process, with little memory. iOS
//! also ends a suspended process that holds a lock in shared storage. So the notification process
//! copies what it needs in one short read transaction, which does not block the writer. It then
//! closes the database before it does anything else.

use std::path::Path;

use chat::{CanonicalId, ConversationId, Seq};
use e2ee::{DeviceIdentity, Keyring, KeysError, Secret, SecretSource};
use proto::frames;
use rusqlite::{Connection, OpenFlags};

use super::{BUSY_TIMEOUT, SCHEMA_VERSION, read, store_error};
use crate::store::{StoreError, StoreOwner};

/// A copy of one conversation's data in the store, taken at one point in time.
#[derive(Clone)]
pub(crate) struct ConversationSnapshot {
    conversation: ConversationId,
    owner: StoreOwner,
    device_secrets: Vec<Secret>,
    secrets: Vec<Secret>,
    /// The node addresses that the cluster last announced.
    pub(crate) nodes: Vec<std::net::SocketAddr>,
    /// The device has processed all messages up to this seq.
    pub(crate) delivered: Seq,
    /// The message that was asked for, if it is stored.
    pub(crate) message: Option<frames::Message>,
    /// The encrypted edits of that message, and the reactions to it.
    pub(crate) relations: Vec<frames::Message>,
}

impl ConversationSnapshot {
    /// Reads the conversation of `message` from the store at `path`.
    pub(crate) fn read(path: &Path, message: CanonicalId) -> Result<Self, StoreError> {
        let CanonicalId { conversation, seq } = message;
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut connection = Connection::open_with_flags(path, flags).map_err(store_error)?;
        connection.busy_timeout(BUSY_TIMEOUT).map_err(store_error)?;
        let reader = connection.transaction().map_err(store_error)?;
        let version = reader.query_row("PRAGMA user_version", [], |row| row.get(0));
        let found = version.map_err(store_error)?;
        if found != SCHEMA_VERSION {
            return Err(StoreError::UnsupportedVersion { found, supported: SCHEMA_VERSION });
        }
        let stored = read::history(&reader, conversation, Some(Seq(seq.0.saturating_add(1))), 1)?;
        Ok(ConversationSnapshot {
            conversation,
            owner: read::owner(&reader)?.ok_or(StoreError::NotAStore)?,
            device_secrets: read::secrets(&reader, &[])?,
            secrets: read::secrets(&reader, conversation.as_bytes())?,
            nodes: read::nodes(&reader)?,
            delivered: read::progress_of(&reader, conversation)?.local.delivered,
            message: stored.into_iter().find(|stored| stored.seq == seq.0),
            relations: read::relations(&reader, conversation, seq, seq)?,
        })
    }

    /// Returns a copy of the device's keyring that contains only this conversation's keys.
    ///
    /// The copy's state is never saved, so the application can still decrypt any message that the
    /// copy has decrypted. The copy must never be used to encrypt.
    pub(crate) fn keyring(&self) -> Result<Keyring, KeysError> {
        let own = DeviceIdentity { user: self.owner.user.clone(), device: self.owner.device };
        Keyring::restore(own, self.device_secrets.clone(), Box::new(self.clone()))
    }
}

impl SecretSource for ConversationSnapshot {
    fn load(&self, conversation: ConversationId) -> Result<Vec<Secret>, KeysError> {
        Ok(if conversation == self.conversation { self.secrets.clone() } else { Vec::new() })
    }

    /// Always returns false, so the keyring treats every message as not shown yet.
    ///
    /// The keyring calls this method to detect a replayed message. The store has one record for
    /// each message that was shown, and those records are not copied into the snapshot. A node
    /// could therefore replay a message to make a notification appear twice. That is acceptable,
    /// because a node has other ways to do the same.
    fn contains(&self, _: ConversationId, _: &[u8]) -> Result<bool, KeysError> {
        Ok(false)
    }
}
