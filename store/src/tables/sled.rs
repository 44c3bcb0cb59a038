//! Table engine built on sled. It is selectable but not recommended.
//!
//! This module works around two limitations of sled:
//!
//! - Sled's `flush()` ends in `sync_file_range` on Linux, which does not guarantee durability. So
//!   [`Tables::flush`] itself fsyncs the database file and the files for oversized values.
//! - Sled has no consistent iterator. So writers take an exclusive lock, and views use
//!   before-images (see `before_images`).
//!
//! One problem has no workaround: sled reuses space in its file before the replacement data is
//! durable. A killed process loses nothing, but about one in a hundred tested power cuts left the
//! file corrupt or rolled back. Corruption is reported as [`StoreError::Corrupt`]. The higher
//! layers detect a rollback if the log was purged beyond what the tables contain. In both cases the
//! node recovers from its peers.
//!
//! Sled also uses about eight times the CPU per row of the default engine, and its files never
//! shrink.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ::sled::IVec;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::before_images::{LiveRows, OpenViews};
use super::marker::TablesDir;
use super::{
    Batch, Direction, KeyRange, Row, RowView, Tables, TablesOptions, assert_bounds, suspect,
};
use crate::StoreError;

/// Sled's file for everything except oversized values.
const DATABASE_FILE: &str = "db";
/// Sled's directory for oversized values, with one file for each.
const OVERSIZED_DIR: &str = "blobs";

/// [`Tables`] stored in a sled database.
pub(super) struct SledTables {
    inner: Arc<SledInner>,
}

/// Field order matters: the database must close before the directory is unlocked.
struct SledInner {
    database: ::sled::Db,
    /// A second handle to sled's main file, used for fsync.
    file: File,
    /// Writers hold it exclusively, so that a scan never sees part of a batch.
    write_lock: RwLock<()>,
    views: OpenViews,
    /// Set permanently by the first failed write or flush.
    poisoned: Mutex<Option<String>>,
    /// Files of oversized values that are already durable.
    synced: Mutex<BTreeSet<OsString>>,
    data_dir: PathBuf,
    dir: Arc<TablesDir>,
}

/// The maximum number of attempts to take sled's own file lock.
///
/// The directory lock keeps other processes out, so only this process can be holding sled's lock.
/// That happens just after it has closed the database, because sled releases the lock from a
/// background thread.
const LOCK_ATTEMPTS_MAX: u32 = 100;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Opens the database, retrying while sled's lock is still held.
#[expect(
    clippy::disallowed_methods,
    reason = "opening blocks, like the rest of this crate, and simulations never use sled"
)]
fn open_database(config: &::sled::Config, dir: &TablesDir) -> Result<::sled::Db, StoreError> {
    for _ in 1..LOCK_ATTEMPTS_MAX {
        match try_open(config, dir)? {
            Err(::sled::Error::Io(error)) if is_lock_error(&error) => {
                std::thread::sleep(LOCK_RETRY_INTERVAL)
            }
            opened => return opened.map_err(|error| to_store_error(dir, error)),
        }
    }
    try_open(config, dir)?.map_err(|error| to_store_error(dir, error))
}

/// Tries once to open the database. Sled can panic on files that a power loss left inconsistent;
/// such a panic is reported as corruption.
fn try_open(
    config: &::sled::Config,
    dir: &TablesDir,
) -> Result<Result<::sled::Db, ::sled::Error>, StoreError> {
    std::panic::catch_unwind(AssertUnwindSafe(|| config.open()))
        .map_err(|_| StoreError::corrupt(dir.path(), 0, "sled cannot recover its files"))
}

/// Sled reports a lock conflict only in the error's text.
fn is_lock_error(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Other && error.to_string().contains("acquire lock")
}

impl SledTables {
    /// Opens or creates the database in `data_dir`, a subdirectory of `dir`.
    pub(super) fn open(
        dir: Arc<TablesDir>,
        data_dir: &Path,
        options: &TablesOptions,
    ) -> Result<Self, StoreError> {
        let config = ::sled::Config::new()
            .path(data_dir)
            .cache_capacity(options.cache_bytes)
            .flush_every_ms(None);
        let database = open_database(&config, &dir)?;
        let path = data_dir.join(DATABASE_FILE);
        let file = File::open(&path).map_err(|error| StoreError::io(&path, error))?;
        let inner = SledInner {
            database,
            file,
            write_lock: RwLock::new(()),
            views: OpenViews::default(),
            poisoned: Mutex::new(None),
            synced: Mutex::new(BTreeSet::new()),
            data_dir: data_dir.to_owned(),
            dir,
        };
        // Recovered data may exist only in the page cache. Make it and the directory entries
        // durable before they are used.
        inner.sync().map_err(|error| StoreError::io(inner.dir.path(), error))?;
        sync_dir(data_dir).map_err(|error| StoreError::io(&path, error))?;
        inner.dir.sync()?;
        Ok(Self { inner: Arc::new(inner) })
    }
}

impl SledInner {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = self.database.get(key).map_err(|error| to_store_error(&self.dir, error))?;
        Ok(found.as_ref().map(to_bytes))
    }

    fn check_not_poisoned(&self) -> Result<(), StoreError> {
        match &*self.poisoned.lock() {
            None => Ok(()),
            Some(reason) => Err(StoreError::Poisoned { reason: reason.clone() }),
        }
    }

    /// Records the first failure, after which all writes and flushes are rejected.
    fn poison(&self, error: StoreError) -> StoreError {
        self.poisoned.lock().get_or_insert_with(|| error.to_string());
        error
    }

    /// Fsyncs all files. The files that hold oversized values are synced first, because the
    /// database file refers to them.
    fn sync(&self) -> io::Result<()> {
        self.sync_oversized()?;
        self.file.sync_data()
    }

    fn sync_oversized(&self) -> io::Result<()> {
        let dir = self.data_dir.join(OVERSIZED_DIR);
        let mut synced = self.synced.lock();
        let mut present = BTreeSet::new();
        for entry in std::fs::read_dir(&dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if !synced.contains(&name) {
                match File::open(entry.path()) {
                    Ok(file) => file.sync_all()?,
                    // Sled removed this file after it was listed, so nothing refers to it any more.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                }
            }
            present.insert(name);
        }
        if present != *synced {
            sync_dir(&dir)?;
            *synced = present;
        }
        Ok(())
    }
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn to_store_error(dir: &TablesDir, error: ::sled::Error) -> StoreError {
    match error {
        ::sled::Error::Io(error) => StoreError::io(dir.path(), error),
        ::sled::Error::Corruption { at, .. } => {
            suspect::mark(dir.path());
            StoreError::corrupt(dir.path(), 0, format!("sled found corruption at {at:?}"))
        }
        error => StoreError::Engine { engine: "sled", message: error.to_string() },
    }
}

fn to_bytes(value: &IVec) -> Bytes {
    Bytes::copy_from_slice(value)
}

impl LiveRows for SledInner {
    fn without_writers<R>(&self, read: impl FnOnce(&Self) -> R) -> R {
        let _read_guard = self.write_lock.read();
        read(self)
    }

    fn scan_live(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        if range.is_empty() || rows_max == 0 {
            return Ok(Vec::new());
        }
        let found = self.database.range(range.start..range.end);
        let take = |found: &mut dyn Iterator<Item = ::sled::Result<(IVec, IVec)>>| {
            found
                .take(rows_max)
                .map(|row| row.map(|(key, value)| (to_bytes(&key), to_bytes(&value))))
                .collect::<::sled::Result<Vec<Row>>>()
        };
        match direction {
            Direction::Ascending => take(&mut found.into_iter()),
            Direction::Descending => take(&mut found.rev()),
        }
        .map_err(|error| to_store_error(&self.dir, error))
    }
}

impl Tables for SledTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(key)
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.inner.without_writers(|inner| inner.scan_live(range, direction, rows_max))
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        assert_bounds(&batch);
        let inner = &self.inner;
        let _write_guard = inner.write_lock.write();
        inner.check_not_poisoned()?;
        inner.views.save_before_images(&batch, |key| inner.get(key))?;
        let mut writes = ::sled::Batch::default();
        for change in batch.changes() {
            match &change.value {
                Some(value) => writes.insert(change.key.as_ref(), value.as_ref()),
                None => writes.remove(change.key.as_ref()),
            }
        }
        let applied = inner.database.apply_batch(writes);
        applied.map_err(|error| inner.poison(to_store_error(&inner.dir, error)))
    }

    fn flush(&self) -> Result<(), StoreError> {
        let inner = &self.inner;
        inner.check_not_poisoned()?;
        let written = inner.database.flush();
        written.map_err(|error| inner.poison(to_store_error(&inner.dir, error)))?;
        let synced = inner.sync();
        synced.map_err(|error| inner.poison(StoreError::io(inner.dir.path(), error)))
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        Ok(self.inner.views.open(Arc::clone(&self.inner), range))
    }
}
