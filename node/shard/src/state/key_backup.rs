//! Executes the commands for key backups. Their rows are not cached: a command reads only the
//! backup's state and the entries that it names.

use bytes::Bytes;
use chat::{
    BackupSize, KeyBackupCommand, KeyBackupState, Outcome, StorageUsage, Timestamp, UserId,
    UserWriteSet,
};
use proto::{keys, row};
use raft::FatalError;

use super::executor::{CommandExecutor, load_user, record_pending_cleanup};
use super::pending_batch::PendingBatch;
use super::prefetch::read_current_row;

impl CommandExecutor {
    pub(super) fn apply_key_backup_command(
        &mut self,
        id: &UserId,
        at: Timestamp,
        command: &KeyBackupCommand,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let state_before = self.key_backup_state(id, pending)?;
        let usage_before = self.storage_usage(id, &pending.assets)?;
        let mut replaced = BackupSize::default();
        let mut writes = Vec::new();
        let mut changes_entry = false;
        for (generation, entry, data) in command.entry_writes(&state_before) {
            let key = keys::key_backup_entry(id, generation, entry);
            let compare = |row: &[u8]| Ok((row.len(), data != Some(row)));
            let stored = read_current_row(&*self.tables, pending, &key, compare)?;
            changes_entry |= stored.map_or(data.is_some(), |(_, differs)| differs);
            let stored_bytes = stored.map(|(bytes, _)| bytes);
            if let Some(bytes) = stored_bytes {
                replaced.count_entry(entry, bytes);
            }
            writes.push((key, data, stored_bytes));
        }

        let user = &mut load_user(&mut self.users, &*self.tables, id)?.state;
        let requested_before = user.as_ref().map(|user| user.cleanup.requested);
        let mut state = state_before;
        let mut usage = usage_before;
        let outcome =
            chat::apply_key_backup(user.as_mut(), &mut state, &mut usage, at, command, replaced);
        let (Outcome::Accepted(_), Some(user)) = (&outcome, user.as_ref()) else {
            pending.is_no_op = true;
            return Ok(outcome);
        };
        pending.is_no_op = !changes_entry && state == state_before && usage == usage_before;

        if requested_before != Some(user.cleanup.requested) {
            pending.record_user(id, &UserWriteSet { account: true, ..UserWriteSet::default() });
            record_pending_cleanup(id, user, pending);
        }
        if state != state_before {
            let row = row::encode_key_backup(&state);
            pending.uncached_rows.insert(keys::key_backup(id), Some(row));
        }
        if usage != usage_before {
            pending.assets.usage.insert(id.clone(), usage);
        }
        for (key, data, stored_bytes) in writes {
            write_entry(key, data, stored_bytes, pending);
        }
        Ok(outcome)
    }

    /// Removes the key backup of an account that has just been deleted. The backup's entries are
    /// purged later, by the cleanup pass that follows every account deletion.
    pub(super) fn remove_key_backup(
        &self,
        id: &UserId,
        pending: &mut PendingBatch,
    ) -> Result<(), FatalError> {
        if self.key_backup_state(id, pending)? != KeyBackupState::default() {
            let usage = self.storage_usage(id, &pending.assets)?;
            pending.assets.usage.insert(id.clone(), StorageUsage { key_backup_bytes: 0, ..usage });
            pending.uncached_rows.insert(keys::key_backup(id), None);
        }
        Ok(())
    }

    fn key_backup_state(
        &self,
        id: &UserId,
        pending: &PendingBatch,
    ) -> Result<KeyBackupState, FatalError> {
        let key = keys::key_backup(id);
        let state = read_current_row(&*self.tables, pending, &key, row::decode_key_backup)?;
        Ok(state.unwrap_or_default())
    }
}

/// Writes a backup entry, or deletes it if `data` is `None`. `stored_bytes` is the size of the data
/// in the entry's existing row, or `None` if there is no such row.
fn write_entry(
    key: Bytes,
    data: Option<&[u8]>,
    stored_bytes: Option<usize>,
    pending: &mut PendingBatch,
) {
    let before = stored_bytes.map_or(0, |bytes| key.len() + bytes);
    match data {
        Some(data) => {
            pending.message_bytes += (key.len() + data.len()).saturating_sub(before) as u64
        }
        None if stored_bytes.is_none() => return,
        // The entry must be erased from the disk, like the text of a deleted message.
        None => pending.erased_bytes += before as u64,
    }
    pending.uncached_rows.insert(key, data.map(Bytes::copy_from_slice));
}
