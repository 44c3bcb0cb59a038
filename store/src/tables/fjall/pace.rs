//! Merges of sorted files rest while nobody waits for them.
//!
//! Replicas have the same rows, so their engines merge at about the same time, and no quorum hides what that takes of cores and
//! disk. A merge is due only when the next memtable is full, which on a node that is half loaded is many times as long as it
//! needs. So it works in slices and rests in between, until that memtable is half full: a node that takes all it can does not
//! fall behind. The library has no limit of rate; it shows every row of a merge to a filter, and holds no lock then.

use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};

use crate::figures::since_first_asked;

/// How long a merge works before it rests.
const SLICE: Duration = Duration::from_millis(1);
/// It rests so many times as long as it worked or waited for the disk: an eighth of a core.
const REST_TIMES: u32 = 7;
/// The longest rest: so long it may take to notice that somebody waits.
const REST_MAX: Duration = Duration::from_millis(100);
/// Rows between two looks at the clock.
const ROWS_UNLOOKED: u32 = 16;

/// Whether merges may rest. All clones say the same.
#[derive(Clone)]
pub(super) struct MergePace {
    memtable_bytes: u64,
    haste: Arc<Haste>,
    rest: Arc<dyn Fn(Duration) + Send + Sync + RefUnwindSafe>,
}

/// Why they may not.
#[derive(Default)]
struct Haste {
    is_awaited: AtomicBool,
    is_half_full: AtomicBool,
}

impl MergePace {
    /// For an engine whose memtable is full at so many bytes.
    #[expect(clippy::disallowed_methods, reason = "the thread is the engine's, on a real disk")]
    pub(super) fn new(memtable_bytes: u64) -> Self {
        Self { memtable_bytes, haste: Arc::default(), rest: Arc::new(std::thread::sleep) }
    }

    /// Somebody writes or closes, whom the engine may hold up until a merge is over.
    pub(super) fn awaited(&self) {
        self.haste.is_awaited.store(true, Relaxed);
    }

    /// Who wrote is done, and so many bytes are in memtables, which the thread that merges has to write out.
    pub(super) fn written(&self, bytes: u64) {
        self.haste.is_half_full.store(bytes >= self.memtable_bytes / 2, Relaxed);
        self.haste.is_awaited.store(false, Relaxed);
    }
}

impl Factory for MergePace {
    fn name(&self) -> &'static str {
        "pace"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        // A merge follows the writing out of a memtable: the one that was full is no more.
        self.haste.is_half_full.store(false, Relaxed);
        Box::new(Merge { pace: self.clone(), rested: since_first_asked(), rows: 0 })
    }
}

/// One merge. It keeps every row.
struct Merge {
    pace: MergePace,
    /// When its last rest ended.
    rested: Duration,
    /// Rows since the last look at the clock.
    rows: u32,
}

impl Merge {
    fn rest_if_due(&mut self) {
        let worked = since_first_asked() - self.rested;
        if worked >= SLICE {
            let Haste { is_awaited, is_half_full } = &*self.pace.haste;
            if !is_awaited.load(Relaxed) && !is_half_full.load(Relaxed) {
                (self.pace.rest)((worked * REST_TIMES).min(REST_MAX));
            }
            self.rested = since_first_asked();
        }
    }
}

impl CompactionFilter for Merge {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        self.rows = (self.rows + 1) % ROWS_UNLOOKED;
        if self.rows == 0 {
            self.rest_if_due();
        }
        Ok(Verdict::Keep)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Mutex;
    use std::sync::atomic::AtomicU32;

    use super::super::FjallTables;
    use super::*;
    use crate::tables::marker::{Folder, Marker};
    use crate::tables::{Batch, Engine, Tables as _, TablesOptions};

    const MEMTABLE_BYTES: u64 = 16 << 20;
    /// So many take any machine several slices.
    const ROWS: u32 = 100_000;

    /// Tables with one sorted file, whose merges count their rests and do not go on while the gate is held.
    struct Watched {
        tables: FjallTables,
        rests: Arc<(AtomicU32, Mutex<()>)>,
    }

    impl Watched {
        fn open(path: &Path) -> Self {
            let rests = Arc::new((AtomicU32::new(0), Mutex::new(())));
            let watched = Arc::clone(&rests);
            let rest = Arc::new(move |_| {
                watched.0.fetch_add(1, Relaxed);
                drop(watched.1.lock());
            });
            let folder = Folder::claim(path, &Marker { engine: Engine::Fjall, sealed: false });
            let options = TablesOptions { memtable_bytes: MEMTABLE_BYTES, ..Default::default() };
            let pace = MergePace { rest, ..MergePace::new(MEMTABLE_BYTES) };
            let tables = FjallTables::open_at(folder.expect("it is free"), &options, pace);
            let opened = Self { tables: tables.expect("they open"), rests };
            opened.write(ROWS, 1);
            opened.tables.inner.rows.rotate_memtable_and_wait().expect("written out");
            opened
        }

        fn write(&self, rows: u32, bytes: usize) {
            let mut batch = Batch::default();
            (0..rows).for_each(|row| batch.put(row.to_be_bytes().to_vec(), vec![7; bytes]));
            self.tables.write(batch).expect("written");
        }

        /// How often a merge of all files rests when this is done during its first rest.
        fn rests(&self, meanwhile: impl FnOnce()) -> u32 {
            let ((count, gate), rows) = (&*self.rests, &self.tables.inner.rows);
            std::thread::scope(|scope| {
                let _held = gate.lock();
                let merge = scope.spawn(|| rows.major_compact().expect("merged"));
                while count.load(Relaxed) == 0 && !merge.is_finished() {
                    std::thread::yield_now();
                }
                meanwhile();
            });
            assert_eq!(rows.len().expect("counted"), ROWS as usize, "every row is kept");
            count.swap(0, Relaxed)
        }
    }

    #[test]
    fn a_merge_rests_until_the_next_memtable_is_half_full() {
        let folder = tempfile::tempdir().expect("a folder");
        let watched = Watched::open(folder.path());
        assert!(watched.rests(|| watched.write(1, 1)) > 1);
        assert_eq!(watched.rests(|| watched.write(9 << 10, 1 << 10)), 1);
        watched.tables.inner.rows.rotate_memtable_and_wait().expect("written out");
        assert!(watched.rests(|| ()) > 1, "though nobody has written since");
    }

    #[test]
    fn merges_rest_in_an_old_folder_too_and_not_while_somebody_waits() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = Watched::open(folder.path());
        let haste = Arc::clone(&first.tables.inner.pace.haste);
        drop(first);
        assert!(haste.is_awaited.load(Relaxed), "who closes waits");
        let again = Watched::open(folder.path());
        assert_eq!(again.rests(|| again.tables.inner.pace.awaited()), 1);
    }

    #[test]
    fn merges_are_awaited_for_as_long_as_a_write_is_held_up() {
        let folder = tempfile::tempdir().expect("a folder");
        let watched = Watched::open(folder.path());
        let inner = &watched.tables.inner;
        std::thread::scope(|scope| {
            let _held = inner.written.read();
            let write = scope.spawn(|| watched.write(1, 1));
            while !inner.written.is_locked_exclusive() && !write.is_finished() {
                std::thread::yield_now();
            }
            assert!(inner.pace.haste.is_awaited.load(Relaxed));
        });
        assert!(!inner.pace.haste.is_awaited.load(Relaxed));
    }
}
