//! The default table engine: fjall's LSM tree (the `lsm-tree` crate), without its write-ahead log
//! and memtable.
//!
//! The Raft log is the only write-ahead log, and the [write buffer](super::buffered) is the only
//! memtable. Each batch becomes one sorted run in level 0, which is durable and visible at once or
//! not at all. A batch costs several fsyncs, so callers must write few and large ones.
//!
//! A reader works on the tree's current version, an immutable set of files that stay on disk while
//! it is in use. No reader therefore needs an overwritten value, and compactions drop them all. One
//! thread compacts for as long as any level is over its size.

use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::{FilterPolicy, PartitioningPolicy, PinningPolicy};
use lsm_tree::file::{CURRENT_VERSION_FILE, TABLES_FOLDER};
use lsm_tree::{
    AbstractTree as _, AnyTree, Cache, Config, DescriptorTable, Guard as _, IterGuardImpl, SeqNo,
    SequenceNumberCounter, Slice,
};
use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;

use super::marker::TablesDir;
use super::{
    Batch, Direction, GarbageStats, KeyRange, Row, RowChange, RowView, Tables, assert_bounds,
    suspect,
};
use crate::StoreError;

/// As a reader's sequence number, selects the current version. As a compaction's watermark, lets it
/// drop every overwritten value.
const LATEST: SeqNo = SeqNo::MAX;
/// Target size of an SST file after compaction. The tree blocks readers while it syncs the last file
/// of a compaction; with its default of 64 MiB, messages stalled for half a second.
const SST_FILE_BYTES: u64 = 16 << 20;
/// Files in level 0 that start a compaction. More would mean fewer rewrites of level 1, but that
/// compaction must fit into half of the smallest disk reserve.
const LEVEL_0_FILES: u8 = 4;
/// Writers wait while level 0 is this large. It cannot be compacted during a major compaction, so it
/// must hold many minutes of ordinary load.
const LEVEL_0_BYTES_MAX: u64 = 512 << 20;
/// Writers also wait while level 0 has this many runs. The tree's manifest can list 255.
const LEVEL_0_RUNS_MAX: usize = 200;
/// Size of the SST file descriptor cache, enough for 8 GiB of rows.
const OPEN_FILES_MAX: usize = 512;
/// How often, and how many times, a major compaction checks for older views: about an hour.
const VIEW_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const VIEW_CHECKS_MAX: usize = 72_000;

/// What a tree holds: see [`packed`](super::packed).
#[derive(Clone, Copy)]
pub(super) enum TreeKind {
    Rows,
    Packs,
}

/// The caches that the trees of one directory share.
pub(super) struct TreeCaches {
    blocks: Arc<Cache>,
    files: Arc<DescriptorTable>,
}

impl TreeCaches {
    pub(super) fn new(block_bytes: u64) -> Self {
        let blocks = Arc::new(Cache::with_capacity_bytes(block_bytes));
        Self { blocks, files: Arc::new(DescriptorTable::new(OPEN_FILES_MAX)) }
    }
}

/// [`Tables`] stored in an LSM tree.
pub(super) struct FjallTables {
    shared: Arc<TreeShared>,
    compactor: Option<JoinHandle<()>>,
}

/// Field order matters: the tree must close before the directory is unlocked.
struct TreeShared {
    tree: AnyTree,
    /// Serializes batches, so that they reach the disk in call order.
    write_lock: Mutex<()>,
    compaction: Mutex<CompactionState>,
    /// Notified when `compaction` or the shape of the tree changes.
    changed: Condvar,
    /// Cloned by every view. A major compaction replaces it, and waits for the old one's last clone.
    view_token: Mutex<Arc<()>>,
    /// The replaced tokens that may still have clones, including those of compactions that gave up.
    old_view_tokens: Mutex<Vec<Weak<()>>>,
    dir: Arc<TablesDir>,
}

#[derive(Default)]
struct CompactionState {
    /// The tree changed since the compaction thread last found nothing to do.
    is_due: bool,
    is_closing: bool,
    /// The first failure of a write or a background compaction. All later writes fail.
    failure: Option<StoreError>,
}

impl FjallTables {
    /// Opens or creates the tree in `dir`, and starts its compaction thread.
    #[expect(clippy::disallowed_methods, reason = "a real engine needs a compaction thread")]
    pub(super) fn open(
        dir: Arc<TablesDir>,
        kind: TreeKind,
        caches: &TreeCaches,
    ) -> Result<Self, StoreError> {
        let path = match kind {
            TreeKind::Rows => dir.data_dir(),
            TreeKind::Packs => dir.path().join("packs"),
        };
        verify_manifest(&path).map_err(|error| to_store_error(&dir, error.into()))?;
        let next_seqno = SequenceNumberCounter::default();
        let config = Config::new(path, next_seqno.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(&caches.blocks))
            .use_descriptor_table(Some(Arc::clone(&caches.files)));
        // Whole indexes and filters of the large levels would not fit the cache.
        let partitioned_from_level_2 = || PartitioningPolicy::new([false, false, true]);
        let config = match kind {
            TreeKind::Rows => config
                .index_block_partitioning_policy(partitioned_from_level_2())
                .filter_block_partitioning_policy(partitioned_from_level_2()),
            // Its files move to the last level as they are, and every read finds its key.
            TreeKind::Packs => config
                .index_block_partitioning_policy(PartitioningPolicy::all(true))
                .index_block_pinning_policy(PinningPolicy::disabled())
                .filter_policy(FilterPolicy::disabled()),
        };
        let tree = config.open().map_err(|error| to_store_error(&dir, error))?;
        next_seqno.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
        dir.sync()?;
        let shared = Arc::new(TreeShared {
            tree,
            write_lock: Mutex::default(),
            compaction: Mutex::default(),
            changed: Condvar::new(),
            view_token: Mutex::default(),
            old_view_tokens: Mutex::default(),
            dir,
        });
        let thread_shared = Arc::clone(&shared);
        let compactor = std::thread::Builder::new()
            .name("tables-compact".to_owned())
            .spawn(move || thread_shared.compact_until_closed())
            .map_err(|error| StoreError::io("the tables' compaction thread", error))?;
        Ok(Self { shared, compactor: Some(compactor) })
    }
}

impl Drop for FjallTables {
    fn drop(&mut self) {
        self.shared.update(|state| state.is_closing = true);
        if let Some(compactor) = self.compactor.take() {
            // The thread catches panics and records them as a failure.
            let _ = compactor.join();
        }
    }
}

impl TreeShared {
    fn update(&self, change: impl FnOnce(&mut CompactionState)) {
        change(&mut self.compaction.lock());
        self.changed.notify_all();
    }

    fn record_failure(&self, error: &StoreError) {
        self.update(|state| {
            state.failure.get_or_insert_with(|| error.clone());
        });
    }

    fn compact_until_closed(&self) {
        let strategy = Leveled::default()
            .with_table_target_size(SST_FILE_BYTES)
            .with_l0_threshold(LEVEL_0_FILES);
        let strategy = Arc::new(strategy);
        while self.wait_until_due() {
            let before = self.tree.current_version().id();
            let step = std::panic::AssertUnwindSafe(|| self.tree.compact(strategy.clone(), LATEST));
            let error = match std::panic::catch_unwind(step) {
                Ok(Ok(())) => {
                    let has_changed = self.tree.current_version().id() != before;
                    self.update(|state| state.is_due |= has_changed);
                    continue;
                }
                Ok(Err(error)) => self.handle_error(error),
                Err(_) => {
                    // The library panics on some kinds of damaged input.
                    suspect::mark(self.dir.path());
                    StoreError::Poisoned { reason: "a compaction of the tables panicked".into() }
                }
            };
            tracing::error!(%error, "cannot compact the tables");
            return self.record_failure(&error);
        }
    }

    /// Waits until a compaction may be needed. Returns false if the tables are closing.
    fn wait_until_due(&self) -> bool {
        let mut state = self.compaction.lock();
        self.changed.wait_while(&mut state, |state| !state.is_due && !state.is_closing);
        state.is_due = false;
        !state.is_closing
    }

    /// Waits until level 0 has room for another run.
    fn wait_for_level_0(&self) -> Result<(), StoreError> {
        let mut state = self.compaction.lock();
        while state.failure.is_none() && self.is_level_0_full() {
            state.is_due = true;
            self.changed.notify_all();
            self.changed.wait(&mut state);
        }
        state.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_poisoned()))
    }

    fn is_level_0_full(&self) -> bool {
        let version = self.tree.current_version();
        let level = version.l0();
        level.run_count() >= LEVEL_0_RUNS_MAX
            || (level.size() >= LEVEL_0_BYTES_MAX && level.table_count() >= LEVEL_0_FILES.into())
    }

    /// Writes `changes`, whose keys are strictly ascending, as one run.
    fn write_run(
        &self,
        changes: Vec<RowChange>,
        encrypt: &dyn Fn(&[u8], &Bytes) -> Bytes,
    ) -> lsm_tree::Result<()> {
        let mut run = self.tree.ingestion()?;
        for RowChange { key, value } in changes {
            match value {
                Some(value) => run.write(&key[..], &encrypt(&key, &value)[..])?,
                None => run.write_tombstone(&key[..])?,
            }
        }
        run.finish()
    }

    /// Converts an error, and marks the tables as suspect if it may indicate corruption.
    fn handle_error(&self, error: lsm_tree::Error) -> StoreError {
        let store_error = to_store_error(&self.dir, error);
        if matches!(store_error, StoreError::Corrupt { .. }) {
            suspect::mark(self.dir.path());
        }
        store_error
    }

    fn read_row(&self, guard: IterGuardImpl) -> Result<Row, StoreError> {
        let (key, value) = guard.into_inner().map_err(|error| self.handle_error(error))?;
        Ok((to_bytes(&key), to_bytes(&value)))
    }
}

/// Checks the manifest of the tree in `path` against its checksum, which the library writes but never
/// reads. It would accept a wrong sequence number, and delete the files that are no longer listed.
fn verify_manifest(path: &Path) -> io::Result<()> {
    let damaged = |detail: &'static str| io::Error::new(ErrorKind::InvalidData, detail);
    let read = |name: &str| match std::fs::read(path.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    };
    let Some(pointer) = read(CURRENT_VERSION_FILE)? else {
        let sst_files = std::fs::read_dir(path.join(TABLES_FOLDER));
        let is_new = sst_files.into_iter().flatten().next().is_none();
        return if is_new { Ok(()) } else { Err(damaged("the manifest pointer is missing")) };
    };
    // The pointer starts with the manifest's number and its checksum.
    let Some((number, rest)) = pointer.split_first_chunk::<8>() else {
        return Err(damaged("the manifest pointer is truncated"));
    };
    let manifest = read(&format!("v{}", u64::from_le_bytes(*number)))?;
    let mut hasher = ChecksummedWriter::new(io::sink());
    hasher.write_all(&manifest.ok_or_else(|| damaged("the manifest is missing"))?)?;
    let is_intact = rest.starts_with(&hasher.checksum().into_u128().to_le_bytes());
    if is_intact { Ok(()) } else { Err(damaged("the manifest does not match its checksum")) }
}

fn to_store_error(dir: &TablesDir, error: lsm_tree::Error) -> StoreError {
    match error {
        lsm_tree::Error::Io(error) if !is_corruption(&error) => StoreError::io(dir.path(), error),
        // The format version was checked at open, so an unknown one means corruption.
        error => StoreError::corrupt(dir.path(), 0, error.to_string()),
    }
}

/// Whether the error means that the disk returned wrong data or has an unreadable sector.
fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(Errno::IO.raw_os_error())
}

/// Copies the bytes, so that a long-lived row does not pin a cached block.
fn to_bytes(slice: &Slice) -> Bytes {
    Bytes::copy_from_slice(slice)
}

/// Returns the last change of each key, in key order. The write buffer's batches are like that
/// already.
fn sorted_changes(batch: Batch) -> Vec<RowChange> {
    let mut changes = batch.into_changes();
    if !changes.is_sorted_by(|one, next| one.key < next.key) {
        // Reversed, so that the stable sort and the deduplication keep the last change.
        changes.reverse();
        changes.sort_by(|one, other| one.key.cmp(&other.key));
        changes.dedup_by(|earlier, later| earlier.key == later.key);
    }
    changes
}

impl Tables for FjallTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = self.shared.tree.get(key, LATEST);
        Ok(found.map_err(|error| self.shared.handle_error(error))?.as_ref().map(to_bytes))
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
        let rows = self.shared.tree.range(range.start..range.end, LATEST, None);
        let read = |guard| self.shared.read_row(guard);
        match direction {
            Direction::Ascending => rows.take(rows_max).map(read).collect(),
            Direction::Descending => rows.rev().take(rows_max).map(read).collect(),
        }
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
        if batch.is_empty() {
            return Ok(());
        }
        let shared = &self.shared;
        let _write_guard = shared.write_lock.lock();
        shared.wait_for_level_0()?;
        let written = shared.write_run(sorted_changes(batch), encrypt);
        let written = written.map_err(|error| shared.handle_error(error));
        written.inspect_err(|error| shared.record_failure(error))?;
        shared.update(|state| state.is_due = true);
        Ok(())
    }

    /// Every write was durable when it returned.
    fn flush(&self) -> Result<(), StoreError> {
        let state = self.shared.compaction.lock();
        state.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_poisoned()))
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        let shared = Arc::clone(&self.shared);
        let token = Arc::clone(&shared.view_token.lock());
        let rows =
            (!range.is_empty()).then(|| shared.tree.range(range.start..range.end, LATEST, None));
        Ok(Box::new(FjallView { rows, _token: token, shared }))
    }

    fn garbage_stats(&self) -> GarbageStats {
        GarbageStats { file_bytes: self.shared.tree.disk_space(), ..GarbageStats::default() }
    }

    /// Merges all files into new ones. The old files are deleted once no view reads them
    /// (`docs/decisions/0052-compaction-rounds.md`).
    #[expect(clippy::disallowed_methods, reason = "waits for other threads on a real disk")]
    fn compact(&self) -> Result<(), StoreError> {
        let shared = &self.shared;
        if shared.tree.table_count() > 0 {
            let merged = shared.tree.major_compact(SST_FILE_BYTES, LATEST);
            shared.update(|state| state.is_due = true);
            merged.map_err(|error| shared.handle_error(error))?;
        }
        let mut old_tokens = shared.old_view_tokens.lock();
        old_tokens.push(Arc::downgrade(&std::mem::take(&mut *shared.view_token.lock())));
        for _ in 0..VIEW_CHECKS_MAX {
            old_tokens.retain(|token| token.strong_count() > 0);
            if old_tokens.is_empty() {
                return Ok(());
            }
            std::thread::sleep(VIEW_CHECK_INTERVAL);
        }
        let message = "cannot delete the old files: a backup or snapshot transfer still reads them";
        Err(StoreError::Engine { engine: "fjall", message: message.to_owned() })
    }
}

/// A view of one version of the tree. Field order matters: the version's files are released before
/// the token.
struct FjallView {
    rows: Option<Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>>,
    _token: Arc<()>,
    shared: Arc<TreeShared>,
}

impl RowView for FjallView {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        let guard = self.rows.as_mut().and_then(Iterator::next);
        guard.map(|guard| self.shared.read_row(guard)).transpose()
    }
}

#[cfg(test)]
mod tests;
