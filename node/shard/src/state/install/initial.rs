//! Shortcut for the first snapshot of an empty replica: messages are written directly into place,
//! so a new node writes most of its bytes once instead of twice.
//!
//! There is no old state to preserve, so no commit marker is needed. Instead, an "initial" marker
//! declares all rows of the shard invalid until the batch that writes the applied state deletes it.
//! If recovery finds this marker, it deletes all the rows. The messages are not read in the
//! meantime, because no conversation head refers to them. See
//! `docs/decisions/0041-first-snapshot-install.md`.

use bytes::Bytes;
use proto::keys;
use raft::{FatalError, GroupId};
use store::tables::{KeyRange, discard_lost_rows};

use super::{BatchWriter, RangeRows, SnapshotInstaller, shard_ranges};

/// Returns the key of the marker row that shows an initial installation to be in progress.
///
/// The key is in the staging range. An older release that does not know the marker therefore
/// deletes it together with the other staged rows.
pub(super) fn marker_key(group: GroupId) -> Bytes {
    keys::staging(group, &keys::installing(group))
}

impl SnapshotInstaller<'_> {
    /// If the shard has no rows, writes the marker which says that an initial installation is in
    /// progress.
    pub(super) fn mark_initial_if_empty(&self) -> Result<(), FatalError> {
        let mut writer = BatchWriter::new(self.tables);
        if !self.has_state()? && self.current_rows().next()?.is_none() {
            writer.put(marker_key(self.group), Bytes::new());
        }
        writer.write()
    }

    /// Returns whether an initial installation is in progress, in which case the rows in the
    /// shard's slots are not valid state.
    pub(in crate::state) fn is_initial(&self) -> Result<bool, FatalError> {
        Ok(self.tables.get(&marker_key(self.group))?.is_some())
    }

    /// Turns an unfinished initial installation into a normal one, by moving its messages to the
    /// staging range.
    ///
    /// This is needed when the replica's first log entries arrive during the installation, because
    /// those entries must be applied to empty slots.
    pub(in crate::state) fn fall_back_to_staging(&self) -> Result<(), FatalError> {
        self.undo_initial(|writer, key, value| {
            writer.put(keys::staging(self.group, &key), value);
            writer.delete(key);
        })
    }

    /// Calls `remove` on each row of an unfinished initial installation, then deletes the marker.
    pub(super) fn undo_initial(
        &self,
        remove: impl Fn(&mut BatchWriter<'_>, Bytes, Bytes),
    ) -> Result<(), FatalError> {
        if !self.is_initial()? {
            return Ok(());
        }
        let mut rows = self.current_rows();
        let mut writer = BatchWriter::new(self.tables);
        while let Some((key, value)) = rows.next()? {
            remove(&mut writer, key, value);
            writer.write_if_full()?;
        }
        writer.delete(marker_key(self.group));
        writer.write()
    }

    /// Returns all rows of the shard. Until it has applied an entry, the shard owns the slots
    /// that it was opened with.
    fn current_rows(&self) -> RangeRows<'_> {
        RangeRows::new(self.tables, shard_ranges(self.group, self.slots.clone()).into())
    }

    fn has_state(&self) -> Result<bool, FatalError> {
        Ok(self.tables.get(&keys::applied(self.group))?.is_some())
    }

    /// Discards the key ranges within `staging` that were lost to disk damage, so that they read as
    /// empty. If the replica has no state, also discards the lost ranges in its slots.
    pub(super) fn discard_lost_rows(&self, staging: &KeyRange) -> Result<(), FatalError> {
        let has_lost_staged_rows = discard_lost_rows(self.tables, staging)?;
        if self.has_state()? {
            return Ok(());
        }
        let mut writer = BatchWriter::new(self.tables);
        if has_lost_staged_rows {
            // The initial marker may have been among the lost staged rows, so write it again.
            writer.put(marker_key(self.group), Bytes::new());
        }
        writer.write()?;
        for range in shard_ranges(self.group, self.slots.clone()) {
            discard_lost_rows(self.tables, &range)?;
        }
        Ok(())
    }
}
