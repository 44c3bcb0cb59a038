//! The default table engine, built on the fjall LSM tree.
//!
//! A node has one database with one keyspace, and so one write-ahead log and one fsync per flush. A
//! write goes to fjall's log buffer and memtable without a system call; `persist(SyncData)` makes
//! it durable. Memtables are rotated only between batches, so a crash leaves a prefix of the
//! batches. After a failed write, fjall rejects all further writes.
//!
//! Readers never read fjall's latest state. Direct keyspace reads can see a partly applied batch.
//! So can a snapshot taken while a batch is applied and a memtable is flushed in the background,
//! because the flush raises the visible sequence number past the batch. Writers are therefore
//! serialized, and each publishes a snapshot for all readers after its batch is complete.

mod compact;
mod throttle;

use std::io::{self, ErrorKind};
use std::sync::Arc;

use ::fjall::compaction::Leveled;
use ::fjall::{
    Database, Iter, Keyspace, KeyspaceCreateOptions, PersistMode, Readable, Slice, Snapshot,
};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustix::io::Errno;

use self::throttle::CompactionThrottle;
use super::marker::TablesDir;
use super::{
    Batch, Direction, GarbageStats, KeyRange, Row, RowView, Tables, TablesOptions, assert_bounds,
    suspect,
};
use crate::StoreError;

/// Name of the only keyspace. It is part of the on-disk format.
const KEYSPACE: &str = "rows";

/// Size of fjall's write-ahead logs at which memtables are flushed. It bounds recovery time, and is
/// the smallest value that fjall accepts.
const WAL_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Threads for memtable flushes and compaction. With two, fjall's first worker keeps requeueing
/// each compaction until the second is free, which was measured at an eighth of a loaded node's
/// CPU.
const WORKER_THREADS: usize = 1;

/// Target size of an SST file after compaction. Fjall blocks readers while it syncs the last file
/// of a compaction; with its default of 64 MiB, messages stalled for half a second.
const SST_FILE_BYTES: u64 = 16 * 1024 * 1024;

/// Size of the SST file descriptor cache, enough for 8 GiB of rows.
const OPEN_FILES_MAX: usize = 512;

/// [`Tables`] stored in a fjall database.
pub(super) struct FjallTables {
    inner: Arc<FjallInner>,
}

/// Field order matters: the database must close before the directory is unlocked.
struct FjallInner {
    /// The snapshot that all readers use. It contains every completed batch and no partial one.
    read_snapshot: RwLock<Arc<Snapshot>>,
    /// Held from applying a batch until `read_snapshot` includes it.
    write_lock: Mutex<()>,
    /// Held during a major compaction.
    compacting: Mutex<()>,
    throttle: CompactionThrottle,
    rows: Keyspace,
    database: Database,
    dir: TablesDir,
}

impl FjallTables {
    /// Opens or creates the database in `dir`.
    pub(super) fn open(dir: TablesDir, options: &TablesOptions) -> Result<Self, StoreError> {
        Self::open_with_throttle(dir, options, CompactionThrottle::new(options.memtable_bytes))
    }

    fn open_with_throttle(
        dir: TablesDir,
        options: &TablesOptions,
        throttle: CompactionThrottle,
    ) -> Result<Self, StoreError> {
        let filter_factory = Arc::new(throttle.clone());
        let opened = (|| {
            let database = Database::builder(dir.data_dir())
                .cache_size(options.cache_bytes)
                .max_journaling_size(WAL_BYTES_MAX)
                .worker_threads(WORKER_THREADS)
                .max_cached_files(Some(OPEN_FILES_MAX))
                .with_compaction_filter_factories(Arc::new(move |_| Some(filter_factory.clone())))
                .open()?;
            let memtable = options.memtable_bytes;
            let rows = database.keyspace(KEYSPACE, || {
                KeyspaceCreateOptions::default()
                    .max_memtable_size(memtable)
                    .compaction_strategy(Arc::new(
                        Leveled::default().with_table_target_size(SST_FILE_BYTES),
                    ))
                    .manual_journal_persist(true)
            })?;
            database.persist(PersistMode::SyncAll)?;
            Ok((database, rows))
        })();
        let (database, rows) = opened.map_err(|error| to_store_error(&dir, error))?;
        dir.sync()?;
        let read_snapshot = RwLock::new(Arc::new(database.snapshot()));
        let (write_lock, compacting) = (Mutex::new(()), Mutex::new(()));
        Ok(Self {
            inner: Arc::new(FjallInner {
                read_snapshot,
                write_lock,
                compacting,
                throttle,
                rows,
                database,
                dir,
            }),
        })
    }
}

impl FjallInner {
    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.read_snapshot.read())
    }

    fn commit(&self, writes: ::fjall::OwnedWriteBatch) -> Result<(), StoreError> {
        let _write_guard = self.write_lock.lock();
        self.throttle.begin_wait();
        writes.commit().map_err(|error| self.handle_error(error))?;
        self.publish_snapshot();
        Ok(())
    }

    /// Gives readers a new snapshot and reports the memtable size to the throttle. The caller holds
    /// `write_lock`, so no batch is in flight.
    fn publish_snapshot(&self) {
        let latest = Arc::new(self.database.snapshot());
        let previous = std::mem::replace(&mut *self.read_snapshot.write(), latest);
        drop(previous);
        self.throttle.end_wait(self.database.write_buffer_size());
    }

    /// Converts a fjall error, and marks the tables as suspect if it may indicate corruption.
    fn handle_error(&self, error: ::fjall::Error) -> StoreError {
        let store_error = to_store_error(&self.dir, error);
        match store_error {
            StoreError::Corrupt { .. } => suspect::mark(self.dir.path()),
            // Fjall does not report why a background flush or compaction failed. This runs only
            // once, because the write buffer rejects all later writes.
            StoreError::Poisoned { .. } => suspect::mark_if_repeated_failure(self.dir.path()),
            _ => {}
        }
        store_error
    }
}

impl Drop for FjallInner {
    fn drop(&mut self) {
        self.throttle.begin_wait();
    }
}

fn to_store_error(dir: &TablesDir, error: ::fjall::Error) -> StoreError {
    use ::fjall::{Error, LsmError};
    let path = dir.path();
    match error {
        Error::Io(error) | Error::Storage(LsmError::Io(error)) if is_corruption(&error) => {
            StoreError::corrupt(path, 0, error.to_string())
        }
        Error::Io(error) | Error::Storage(LsmError::Io(error)) => StoreError::io(path, error),
        Error::Poisoned => StoreError::Poisoned { reason: "a write to the tables failed".into() },
        Error::Locked => StoreError::Locked { path: path.display().to_string() },
        Error::InvalidVersion(found) => StoreError::IncompatibleDirectory {
            path: path.display().to_string(),
            detail: format!(
                "fjall cannot read its format {found:?}; start the release that wrote it"
            ),
        },
        error @ (Error::Storage(_)
        | Error::JournalRecovery(_)
        | Error::Decompress(_)
        | Error::InvalidTrailer
        | Error::InvalidTag(_)
        | Error::Unrecoverable) => StoreError::corrupt(path, 0, error.to_string()),
        error => StoreError::Engine { engine: "fjall", message: error.to_string() },
    }
}

/// Whether the error means that the disk returned wrong data or has an unreadable sector.
fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(Errno::IO.raw_os_error())
}

/// Copies the bytes, so that a long-lived row does not pin fjall's block.
fn to_bytes(slice: &Slice) -> Bytes {
    Bytes::copy_from_slice(slice)
}

fn to_slice(bytes: &Bytes) -> Slice {
    Slice::from(bytes.as_ref())
}

impl Tables for FjallTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let inner = &self.inner;
        let found = inner.snapshot().get(&inner.rows, key);
        let found = found.map_err(|error| inner.handle_error(error))?;
        Ok(found.as_ref().map(to_bytes))
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        if range.is_empty() || rows_max == 0 {
            return Ok(Vec::new());
        }
        let inner = &self.inner;
        let found = inner.snapshot().range(&inner.rows, range.start..range.end);
        let take = |found: &mut dyn Iterator<Item = ::fjall::Guard>| {
            found
                .take(rows_max)
                .map(|guard| {
                    guard.into_inner().map(|(key, value)| (to_bytes(&key), to_bytes(&value)))
                })
                .collect::<::fjall::Result<Vec<Row>>>()
        };
        match direction {
            Direction::Ascending => take(&mut found.into_iter()),
            Direction::Descending => take(&mut found.rev()),
        }
        .map_err(|error| inner.handle_error(error))
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.write_encrypted(batch, &|_, value| value.clone())
    }

    fn write_encrypted(
        &self,
        batch: Batch,
        encrypt: &dyn Fn(&[u8], &Bytes) -> Bytes,
    ) -> Result<(), StoreError> {
        assert_bounds(&batch);
        let inner = &self.inner;
        let mut writes =
            ::fjall::OwnedWriteBatch::with_capacity(inner.database.clone(), batch.len());
        // Free each row right after copying it, so that the next copy reuses its memory while it is
        // in the CPU cache.
        for change in batch.into_changes() {
            let key = to_slice(&change.key);
            match &change.value {
                Some(value) => {
                    writes.insert(&inner.rows, key, to_slice(&encrypt(&change.key, value)))
                }
                None => writes.remove(&inner.rows, key),
            }
        }
        inner.wait_for_memory();
        inner.commit(writes)
    }

    fn garbage_stats(&self) -> GarbageStats {
        GarbageStats { file_bytes: self.inner.rows.disk_space(), ..GarbageStats::default() }
    }

    fn compact(&self) -> Result<(), StoreError> {
        self.inner.compact()
    }

    fn flush(&self) -> Result<(), StoreError> {
        let persisted = self.inner.database.persist(PersistMode::SyncData);
        persisted.map_err(|error| self.inner.handle_error(error))?;
        // A snapshot pins data that compaction has replaced, so renew it here in case the node is
        // idle.
        let _write_guard = self.inner.write_lock.lock();
        self.inner.publish_snapshot();
        Ok(())
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        let inner = Arc::clone(&self.inner);
        let snapshot = inner.snapshot();
        let rows = (!range.is_empty()).then(|| snapshot.range(&inner.rows, range.start..range.end));
        Ok(Box::new(FjallView { rows, _snapshot: snapshot, inner }))
    }
}

/// A view backed by a fjall snapshot, which protects old versions from compaction while it exists.
struct FjallView {
    rows: Option<Iter>,
    _snapshot: Arc<Snapshot>,
    inner: Arc<FjallInner>,
}

impl RowView for FjallView {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        let Some(guard) = self.rows.as_mut().and_then(Iterator::next) else { return Ok(None) };
        let (key, value) = guard.into_inner().map_err(|error| self.inner.handle_error(error))?;
        Ok(Some((to_bytes(&key), to_bytes(&value))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::Engine;
    use crate::tables::marker::Marker;

    #[test]
    fn corruption_marks_tables_suspect_but_one_poisoning_does_not() {
        let dir = tempfile::tempdir().expect("a directory");
        let marker = Marker { engine: Engine::Fjall, encrypted: false };
        let claimed = TablesDir::claim(dir.path(), &marker).expect("it is free");
        let tables = FjallTables::open(claimed, &TablesOptions::default()).expect("it is new");
        tables.inner.handle_error(::fjall::Error::Poisoned);
        assert!(!suspect::are_suspect(dir.path()), "the failure is not known to be corruption");
        tables.inner.handle_error(::fjall::Error::Io(ErrorKind::InvalidData.into()));
        assert!(suspect::are_suspect(dir.path()));
    }

    #[test]
    fn eio_is_corruption_but_enospc_and_emfile_are_not() {
        assert!(is_corruption(&Errno::IO.into()));
        assert!(!is_corruption(&Errno::NOSPC.into()) && !is_corruption(&Errno::MFILE.into()));
    }
}
