//! Removes old values from every file of a fjall database
//! (`docs/decisions/0052-compaction-rounds.md`).
//!
//! An overwritten value survives in three places, and the library frees none of them on demand:
//!
//! 1. Its write-ahead journal, which it replaces only at a memtable flush after 64 MB were written.
//!    Padding fills the journal to that size.
//! 2. SST files, until a compaction meets the newer value and no snapshot is old enough to see the
//!    older one. A major compaction merges all files.
//! 3. The inputs of that compaction, until a later memtable rotation finds no snapshot that uses
//!    them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use ::fjall::{AbstractTree as _, OwnedWriteBatch, PersistMode, SeqNo};

use super::{FjallInner, SST_FILE_BYTES};
use crate::StoreError;
use crate::tables::KEY_BYTES_MAX;

/// Too long for any caller to use, and above all their keys.
const PADDING_KEY: [u8; KEY_BYTES_MAX + 1] = [0xff; KEY_BYTES_MAX + 1];
/// Padding in one batch. Other writers wait for one batch at most.
const PADDING_BYTES: usize = 1 << 20;
/// Batches of padding between two flushes.
const PADDINGS_PER_FLUSH: usize = 8;
/// Twice the flushes that it takes to fill an empty journal.
const FLUSHES_MAX: usize = 16;
/// The library flushes no memtable during a major compaction. Beyond this size, writers wait.
const MEMTABLE_BYTES_MAX: u64 = 512 << 20;
/// The shortest and the longest pause between two checks of the library's progress.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Checks for older snapshots before giving up: about an hour.
const SNAPSHOT_CHECKS_MAX: usize = 370;

impl FjallInner {
    /// See [`Tables::compact`](crate::Tables::compact).
    pub(super) fn compact(&self) -> Result<(), StoreError> {
        self.replace_journal()?;
        let watermark = self.wait_for_older_snapshots()?;
        let compacting = self.compacting.lock();
        let merged = self.rows.tree.major_compact(SST_FILE_BYTES, watermark);
        drop(compacting);
        merged.map_err(|error| self.handle_error(error.into()))?;
        self.wait_for_older_snapshots().map(drop)
    }

    /// Applies backpressure while a major compaction keeps memtables from being flushed.
    pub(super) fn wait_for_memory(&self) {
        if self.database.write_buffer_size() > MEMTABLE_BYTES_MAX {
            drop(self.compacting.lock());
        }
    }

    /// Pads and flushes until the library has deleted all journal files that exist now.
    fn replace_journal(&self) -> Result<(), StoreError> {
        let old = self.journal_files()?;
        for _ in 0..FLUSHES_MAX {
            let now = self.journal_files()?;
            if now.is_disjoint(&old) {
                return Ok(());
            }
            // Once a new journal exists, a flush alone releases the old ones.
            if now.is_subset(&old) {
                (0..PADDINGS_PER_FLUSH).try_for_each(|_| self.pad(PADDING_BYTES))?;
            }
            self.flush_memtable()?;
        }
        Err(stalled("its journal was not replaced"))
    }

    fn journal_files(&self) -> Result<BTreeSet<OsString>, StoreError> {
        let directory = self.dir.data_dir();
        let failed = |error| StoreError::io(&directory, error);
        let mut names = BTreeSet::new();
        for entry in std::fs::read_dir(&directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.path().extension().is_some_and(|extension| extension == "jnl") {
                names.insert(entry.file_name());
            }
        }
        Ok(names)
    }

    /// Writes `bytes` to the journal only: the same batch deletes the row, so no reader sees it.
    fn pad(&self, bytes: usize) -> Result<(), StoreError> {
        let mut writes = OwnedWriteBatch::with_capacity(self.database.clone(), 2);
        writes.insert(&self.rows, &PADDING_KEY[..], vec![0_u8; bytes]);
        writes.remove(&self.rows, &PADDING_KEY[..]);
        self.commit(writes)
    }

    /// Flushes the memtable to an SST file. The library also collects its garbage at this point.
    fn flush_memtable(&self) -> Result<(), StoreError> {
        // An empty memtable is not rotated. The write also renews the readers' snapshot.
        self.pad(0)?;
        self.rows.rotate_memtable().map_err(|error| self.handle_error(error))?;
        while self.rows.sealed_memtable_count() > 0 {
            // Fails if the flushing thread has died.
            self.database.persist(PersistMode::Buffer).map_err(|error| self.handle_error(error))?;
            sleep(PAUSE_MIN);
        }
        Ok(())
    }

    /// Flushes until no snapshot from before the call is open. Returns the sequence number below
    /// which shadowed values may be dropped.
    fn wait_for_older_snapshots(&self) -> Result<SeqNo, StoreError> {
        let (now, mut pause) = (self.database.seqno(), PAUSE_MIN);
        for _ in 0..SNAPSHOT_CHECKS_MAX {
            self.flush_memtable()?;
            let watermark = self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            if watermark >= now {
                return Ok(watermark);
            }
            sleep(pause);
            pause = (pause * 2).min(PAUSE_MAX);
        }
        Err(stalled("a backup or snapshot transfer still reads the old rows"))
    }
}

fn stalled(reason: &str) -> StoreError {
    StoreError::Engine { engine: "fjall", message: format!("compaction stalled: {reason}") }
}

#[expect(clippy::disallowed_methods, reason = "waits for the engine's threads on a real disk")]
fn sleep(pause: Duration) {
    std::thread::sleep(pause);
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;

    use crate::tables::{Batch, Direction, Engine, KeyRange, Tables, TablesOptions, open_tables};

    /// Whether any file below `path` contains `marker`.
    fn contains(path: &Path, marker: &str) -> bool {
        if path.is_dir() {
            let mut entries = std::fs::read_dir(path).unwrap();
            return entries.any(|entry| contains(&entry.unwrap().path(), marker));
        }
        String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(marker)
    }

    fn write(tables: &dyn Tables, key: &'static str, value: Option<&'static str>) {
        let mut batch = Batch::new();
        match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        }
        tables.write(batch).unwrap();
        tables.flush().unwrap();
    }

    #[test]
    fn compaction_removes_old_values_from_every_file_and_keeps_current_ones() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let open = || open_tables(Engine::Fjall, path, &TablesOptions::default()).unwrap();
        let everything = || KeyRange::new(vec![0], vec![0xff; 2000]);
        let tables = open();
        write(&*tables, "a", Some("secret in a sorted file"));
        write(&*tables, "b", Some("secret that is deleted"));
        tables.compact().unwrap();
        write(&*tables, "c", Some("secret in the journal"));
        drop(tables);

        let tables = open();
        let mut view = tables.view(everything()).unwrap();
        write(&*tables, "a", Some("current"));
        write(&*tables, "b", None);
        write(&*tables, "c", Some("current"));
        assert!(
            contains(path, "secret in a sorted file") && contains(path, "secret in the journal")
        );
        std::thread::scope(|scope| {
            let compaction = scope.spawn(|| tables.compact().unwrap());
            assert_eq!(view.next().unwrap().unwrap().1, "secret in a sorted file");
            drop(view);
            compaction.join().unwrap();
        });
        assert!(!contains(path, "secret"));
        write(&*tables, "d", Some("later"));
        drop(tables);

        let rows = open().scan(everything(), Direction::Ascending, 10).unwrap();
        let expected = [("a", "current"), ("c", "current"), ("d", "later")];
        assert_eq!(rows, expected.map(|(key, value)| (Bytes::from(key), Bytes::from(value))));
    }
}
