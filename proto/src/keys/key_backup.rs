//! Key backup keys: `user -> state` and `user, generation, entry id -> data`. The entries are
//! unbounded, so they are stored apart from the user's state.

use std::ops::Range;

use bytes::Bytes;
use chat::{BackupEntryId, UserId};

use super::Key;
use super::encoding::{KEY_BACKUP, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Subkinds of [`KEY_BACKUP`], after the user id.
const STATE: u8 = 0x00;
const ENTRY: u8 = 0x01;

fn user_prefix(user: &UserId) -> KeyBuilder {
    KeyBuilder::slot(user.slot(), KEY_BACKUP).text(user.as_str())
}

fn generation_prefix(user: &UserId, generation: u64) -> KeyBuilder {
    user_prefix(user).byte(ENTRY).u64(generation)
}

/// Returns the key of the state of a user's key backup.
pub fn key_backup(user: &UserId) -> Bytes {
    user_prefix(user).byte(STATE).finish()
}

/// Returns the key of an entry. The row's value is the entry's data.
pub fn key_backup_entry(user: &UserId, generation: u64, id: &BackupEntryId) -> Bytes {
    generation_prefix(user, generation).bytes(id.as_str().as_bytes()).finish()
}

/// Returns the key range of one generation's entries whose ids start with `prefix`, sorted by id.
pub fn key_backup_entry_range(user: &UserId, generation: u64, prefix: &str) -> Range<Bytes> {
    generation_prefix(user, generation).bytes(prefix.as_bytes()).prefix_range()
}

/// Returns the key range of all entries of `generations`.
pub fn key_backup_generation_range(user: &UserId, generations: Range<u64>) -> Range<Bytes> {
    let bound = |generation| generation_prefix(user, generation).finish();
    bound(generations.start)..bound(generations.end)
}

pub(super) fn parse(key: &[u8]) -> Result<Key, DecodeError> {
    let field = "key.key_backup";
    let mut reader = KeyReader::new(key, field);
    let user = reader.user_with_kind(KEY_BACKUP)?;
    match reader.array()? {
        [STATE] => reader.finish(Key::KeyBackup(user)),
        [ENTRY] => {
            let generation = reader.u64()?;
            let id = std::str::from_utf8(reader.rest()).map_err(DecodeError::for_field(field))?;
            let id = BackupEntryId::parse(id).map_err(DecodeError::for_field(field))?;
            Ok(Key::KeyBackupEntry(user, generation, id))
        }
        _ => Err(reader.error("unknown kind")),
    }
}
