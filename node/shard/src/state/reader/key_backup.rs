//! Reads of key backups.

use std::ops::Range;

use bytes::Bytes;
use chat::{BackupEntryId, KeyBackupState, UserId};
use proto::keys::{self, Key};
use proto::row;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::StoreError;
use store::tables::{Direction, KeyRange};

use super::ShardReader;
use crate::state::load::{corrupt_row, unexpected_key};

/// A page takes no more entries once its data has reached this size.
const PAGE_BYTES: usize = 1 << 20;
/// How many backup entries (one per row) a single table scan reads. An entry holds at most 256 KiB,
/// so a scan loads at most 4 MiB of entry data into memory.
const ROWS_PER_SCAN: usize = 16;

/// Consecutive entries of a key backup, in ascending order of their ids.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct BackupEntryPage {
    /// Each entry's id and ciphertext.
    pub entries: Vec<(BackupEntryId, ByteBuf)>,
    /// The id of the last entry, if more follow.
    pub next: Option<BackupEntryId>,
}

impl ShardReader {
    /// Returns the state of a user's key backup.
    pub fn key_backup(&self, user: &UserId) -> Result<KeyBackupState, StoreError> {
        Ok(self.read_row(&keys::key_backup(user), row::decode_key_backup)?.unwrap_or_default())
    }

    /// Returns up to `limit` entries of one generation whose ids start with `prefix` and sort after
    /// `after`. A page of large entries has fewer.
    pub fn key_backup_entries(
        &self,
        user: &UserId,
        generation: u64,
        prefix: &str,
        after: Option<&BackupEntryId>,
        limit: usize,
    ) -> Result<BackupEntryPage, StoreError> {
        let Range { mut start, end } = keys::key_backup_entry_range(user, generation, prefix);
        if let Some(after) = after {
            start = start.max(key_after(&keys::key_backup_entry(user, generation, after)));
        }
        let mut page = BackupEntryPage::default();
        let mut bytes = 0;
        while start < end {
            let range = KeyRange::new(start.clone(), end.clone());
            let rows = self.tables.scan(range, Direction::Ascending, ROWS_PER_SCAN)?;
            let Some((last_key, _)) = rows.last() else { break };
            start = key_after(last_key);
            for (key, data) in &rows {
                if page.entries.len() == limit || bytes >= PAGE_BYTES {
                    page.next = page.entries.last().map(|(id, _)| id.clone());
                    return Ok(page);
                }
                bytes += data.len();
                page.entries.push((parse_entry_key(key)?.1, data.to_vec().into()));
            }
        }
        Ok(page)
    }

    /// Returns the lowest of `generations` in which a user has an entry.
    pub fn first_key_backup_generation(
        &self,
        user: &UserId,
        generations: Range<u64>,
    ) -> Result<Option<u64>, StoreError> {
        if generations.is_empty() {
            return Ok(None);
        }
        let Range { start, end } = keys::key_backup_generation_range(user, generations);
        let rows = self.tables.scan(KeyRange::new(start, end), Direction::Ascending, 1)?;
        let Some((key, _)) = rows.first() else { return Ok(None) };
        Ok(Some(parse_entry_key(key)?.0))
    }
}

/// Returns the smallest key that is greater than `key`.
fn key_after(key: &[u8]) -> Bytes {
    let mut next = key.to_vec();
    next.push(0);
    Bytes::from(next)
}

fn parse_entry_key(key: &[u8]) -> Result<(u64, BackupEntryId), StoreError> {
    match keys::parse(key).map_err(corrupt_row)? {
        Key::KeyBackupEntry(_, generation, id) => Ok((generation, id)),
        other => Err(unexpected_key(&other)),
    }
}
