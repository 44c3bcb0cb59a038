//! Encoding of the state of a user's key backup. The backup's entries need no encoding: the row of
//! an entry holds its raw data.

use bytes::Bytes;
use chat::{BackupKeyId, BackupSize, KeyBackup, KeyBackupState, Timestamp};
use prost::Message as _;

use crate::{DecodeError, rows};

/// Encodes the state of a user's key backup.
pub fn encode_key_backup(state: &KeyBackupState) -> Bytes {
    let current = state.current.map(|backup| rows::KeyBackup {
        key_id: backup_key_to_wire(backup.key_id),
        created_at_ms: backup.created_at.0,
        entries: backup.size.entries,
        bytes: backup.size.bytes,
    });
    rows::KeyBackupState { current, generation: state.generation }.encode_to_vec().into()
}

/// Decodes the state of a user's key backup.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_key_backup(bytes: &[u8]) -> Result<KeyBackupState, DecodeError> {
    let row = rows::KeyBackupState::decode(bytes).map_err(DecodeError::for_field("key_backup"))?;
    let current = match row.current {
        Some(backup) => Some(KeyBackup {
            key_id: backup_key_from_wire(&backup.key_id)?,
            created_at: Timestamp(backup.created_at_ms),
            size: BackupSize { entries: backup.entries, bytes: backup.bytes },
        }),
        None => None,
    };
    Ok(KeyBackupState { current, generation: row.generation })
}

pub(crate) fn backup_key_to_wire(key_id: BackupKeyId) -> Bytes {
    Bytes::copy_from_slice(&key_id.0)
}

pub(crate) fn backup_key_from_wire(bytes: &[u8]) -> Result<BackupKeyId, DecodeError> {
    let key_id = <[u8; 16]>::try_from(bytes);
    key_id.map(BackupKeyId).map_err(|_| DecodeError::new("key_backup.key_id", "expected 16 bytes"))
}
