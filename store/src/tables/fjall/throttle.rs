//! Throttles fjall's compactions while no writer depends on them.
//!
//! Replicas hold the same rows, so they compact at about the same time, and a quorum cannot hide
//! the CPU and disk load. A compaction only has to finish before the next memtable is full, which
//! on a half-loaded node is many times longer than it needs. So it works in short slices and sleeps
//! in between, until that memtable is half full. A fully loaded node therefore does not fall
//! behind.
//!
//! Fjall has no rate limit, but it passes every row to a compaction filter without holding a lock,
//! so the filter does the sleeping.

use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};

use crate::stats::monotonic_now;

/// How long a compaction works between sleeps.
const WORK_SLICE: Duration = Duration::from_millis(1);
/// A compaction sleeps for this multiple of the time it worked or waited for the disk, which limits
/// it to an eighth of a core.
const SLEEP_FACTOR: u32 = 7;
/// The longest sleep, which bounds the delay in noticing a waiting writer.
const SLEEP_MAX: Duration = Duration::from_millis(100);
const ROWS_PER_CLOCK_CHECK: u32 = 16;

/// Decides whether compactions may sleep. Clones share their state.
#[derive(Clone)]
pub(super) struct CompactionThrottle {
    memtable_bytes: u64,
    urgency: Arc<Urgency>,
    sleep: Arc<dyn Fn(Duration) + Send + Sync + RefUnwindSafe>,
}

/// The conditions that suspend throttling.
#[derive(Default)]
struct Urgency {
    has_waiter: AtomicBool,
    is_half_full: AtomicBool,
}

impl CompactionThrottle {
    /// Creates a throttle for an engine that flushes its memtable at `memtable_bytes`.
    #[expect(
        clippy::disallowed_methods,
        reason = "sleeps on the engine's own thread, on a real disk"
    )]
    pub(super) fn new(memtable_bytes: u64) -> Self {
        Self { memtable_bytes, urgency: Arc::default(), sleep: Arc::new(std::thread::sleep) }
    }

    /// Suspends throttling before a write or a close, either of which may block until a compaction
    /// ends.
    pub(super) fn begin_wait(&self) {
        self.urgency.has_waiter.store(true, Relaxed);
    }

    /// Ends that suspension after a write. `bytes` is the size of the memtables, which the
    /// compaction thread also has to flush.
    pub(super) fn end_wait(&self, bytes: u64) {
        self.urgency.is_half_full.store(bytes >= self.memtable_bytes / 2, Relaxed);
        self.urgency.has_waiter.store(false, Relaxed);
    }
}

impl Factory for CompactionThrottle {
    fn name(&self) -> &'static str {
        "pace"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        // A compaction follows a memtable flush, so the full memtable is gone.
        self.urgency.is_half_full.store(false, Relaxed);
        Box::new(ThrottlingFilter { throttle: self.clone(), slice_start: monotonic_now(), rows: 0 })
    }
}

/// The filter for one compaction. It keeps every row and only sleeps.
struct ThrottlingFilter {
    throttle: CompactionThrottle,
    slice_start: Duration,
    /// Rows since the clock was last read.
    rows: u32,
}

impl ThrottlingFilter {
    fn sleep_if_due(&mut self) {
        let worked = monotonic_now() - self.slice_start;
        if worked >= WORK_SLICE {
            let Urgency { has_waiter, is_half_full } = &*self.throttle.urgency;
            if !has_waiter.load(Relaxed) && !is_half_full.load(Relaxed) {
                (self.throttle.sleep)((worked * SLEEP_FACTOR).min(SLEEP_MAX));
            }
            self.slice_start = monotonic_now();
        }
    }
}

impl CompactionFilter for ThrottlingFilter {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        self.rows = (self.rows + 1) % ROWS_PER_CLOCK_CHECK;
        if self.rows == 0 {
            self.sleep_if_due();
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
    use crate::tables::marker::{Marker, TablesDir};
    use crate::tables::{Batch, Engine, Tables as _, TablesOptions};

    const MEMTABLE_BYTES: u64 = 16 << 20;
    /// Enough rows for a compaction to take several slices on any machine.
    const ROWS: u32 = 100_000;

    /// Tables with one SST file. Instead of sleeping, their compactions increment a counter and
    /// wait for a mutex.
    struct ThrottleFixture {
        tables: FjallTables,
        sleeps: Arc<(AtomicU32, Mutex<()>)>,
    }

    impl ThrottleFixture {
        fn open(path: &Path) -> Self {
            let sleeps = Arc::new((AtomicU32::new(0), Mutex::new(())));
            let shared_sleeps = Arc::clone(&sleeps);
            let sleep = Arc::new(move |_| {
                shared_sleeps.0.fetch_add(1, Relaxed);
                drop(shared_sleeps.1.lock());
            });
            let dir = TablesDir::claim(path, &Marker { engine: Engine::Fjall, encrypted: false });
            let options = TablesOptions { memtable_bytes: MEMTABLE_BYTES, ..Default::default() };
            let throttle = CompactionThrottle { sleep, ..CompactionThrottle::new(MEMTABLE_BYTES) };
            let tables =
                FjallTables::open_with_throttle(dir.expect("it is free"), &options, throttle);
            let opened = Self { tables: tables.expect("they open"), sleeps };
            opened.write(ROWS, 1);
            opened.tables.inner.rows.rotate_memtable_and_wait().expect("written out");
            opened
        }

        fn write(&self, rows: u32, bytes: usize) {
            let mut batch = Batch::default();
            (0..rows).for_each(|row| batch.put(row.to_be_bytes().to_vec(), vec![7; bytes]));
            self.tables.write(batch).expect("written");
        }

        /// Runs a major compaction, calls `during_first_sleep` when it first sleeps, and returns
        /// how often it slept.
        fn count_sleeps(&self, during_first_sleep: impl FnOnce()) -> u32 {
            let ((count, gate), rows) = (&*self.sleeps, &self.tables.inner.rows);
            std::thread::scope(|scope| {
                let _guard = gate.lock();
                let compaction = scope.spawn(|| rows.major_compact().expect("merged"));
                while count.load(Relaxed) == 0 && !compaction.is_finished() {
                    std::thread::yield_now();
                }
                during_first_sleep();
            });
            assert_eq!(rows.len().expect("counted"), ROWS as usize, "every row is kept");
            count.swap(0, Relaxed)
        }
    }

    #[test]
    fn compaction_is_throttled_until_the_memtable_is_half_full() {
        let dir = tempfile::tempdir().expect("a directory");
        let fixture = ThrottleFixture::open(dir.path());
        assert!(fixture.count_sleeps(|| fixture.write(1, 1)) > 1);
        assert_eq!(fixture.count_sleeps(|| fixture.write(9 << 10, 1 << 10)), 1);
        fixture.tables.inner.rows.rotate_memtable_and_wait().expect("written out");
        assert!(fixture.count_sleeps(|| ()) > 1, "throttled again without another write");
    }

    #[test]
    fn throttle_applies_after_reopen_but_not_with_a_waiter() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = ThrottleFixture::open(dir.path());
        let urgency = Arc::clone(&first.tables.inner.throttle.urgency);
        drop(first);
        assert!(urgency.has_waiter.load(Relaxed), "closing suspends throttling");
        let reopened = ThrottleFixture::open(dir.path());
        assert_eq!(reopened.count_sleeps(|| reopened.tables.inner.throttle.begin_wait()), 1);
    }

    #[test]
    fn throttle_is_suspended_while_a_write_is_blocked() {
        let dir = tempfile::tempdir().expect("a directory");
        let fixture = ThrottleFixture::open(dir.path());
        let inner = &fixture.tables.inner;
        std::thread::scope(|scope| {
            let _guard = inner.read_snapshot.read();
            let write = scope.spawn(|| fixture.write(1, 1));
            while !inner.read_snapshot.is_locked_exclusive() && !write.is_finished() {
                std::thread::yield_now();
            }
            assert!(inner.throttle.urgency.has_waiter.load(Relaxed));
        });
        assert!(!inner.throttle.urgency.has_waiter.load(Relaxed));
    }
}
