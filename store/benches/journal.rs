//! Micro-benchmarks of the journal on this machine's disk: the cost of a durable append, with one
//! and with many threads, and of opening a large journal.
//!
//! Each thread drives one Raft group in a closed loop: it appends a 512-byte entry and waits until
//! the entry is durable. Appends per second = threads / time. Set `JOURNAL_BENCH_DIR` to a
//! directory to measure another disk.

use bytes::Bytes;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use store::{Disk, FsDisk, GroupLog, Journal, JournalConfig, LogPosition, LogRecord};

const PAYLOAD_BYTES: usize = 512;

fn main() {
    divan::main();
}

fn bench_dir() -> tempfile::TempDir {
    let root = std::env::var_os("JOURNAL_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    tempfile::tempdir_in(root).expect("a directory for the benchmark")
}

fn open(dir: &tempfile::TempDir) -> Journal {
    let disk: Arc<dyn Disk> = Arc::new(FsDisk::open(dir.path()).expect("opens"));
    Journal::open(disk, JournalConfig::new([1; 16])).expect("opens")
}

fn record(index: u64) -> LogRecord {
    // Non-zero and different for each index, like encrypted messages.
    let payload: Bytes = (0..PAYLOAD_BYTES as u64).map(|at| (at * 31 + index * 17) as u8).collect();
    LogRecord { index, term: 1, node: 1, kind: 0, payload }
}

fn append_and_wait(log: &GroupLog, record: LogRecord) {
    let done = Arc::new(AtomicBool::new(false));
    let thread = std::thread::current();
    let index = record.index;
    let done_flag = Arc::clone(&done);
    log.append(
        vec![record],
        Box::new(move |result| {
            result.expect("durable");
            done_flag.store(true, Ordering::Release);
            thread.unpark();
        }),
    );
    while !done.load(Ordering::Acquire) {
        std::thread::park();
    }
    if index.is_multiple_of(5000) {
        log.purge(LogPosition { term: 1, node: 1, index: index - 1000 }, Box::new(|_| ()));
    }
}

/// One durable append per thread and iteration. Each thread has its own group.
#[divan::bench(threads = [1, 16, 64], sample_count = 3000, sample_size = 1)]
fn durable_append(bencher: divan::Bencher<'_, '_>) {
    static GROUPS: AtomicU32 = AtomicU32::new(0);
    thread_local!(static GROUP: Cell<Option<u32>> = const { Cell::new(None) });
    let dir = bench_dir();
    let journal = open(&dir);
    bencher
        .with_inputs(|| {
            let group = GROUP.get().unwrap_or_else(|| GROUPS.fetch_add(1, Ordering::Relaxed));
            GROUP.set(Some(group));
            let log = journal.group(group);
            let index = log.state().last.map_or(1, |last| last.index + 1);
            (log, record(index))
        })
        .bench_values(|(log, record)| append_and_wait(&log, record));
}

/// The synchronous cost of an append: encoding, indexing and queueing. The writer thread does the
/// fsync.
#[divan::bench(sample_count = 20_000, sample_size = 1)]
fn append_without_waiting(bencher: divan::Bencher<'_, '_>) {
    let dir = bench_dir();
    let journal = open(&dir);
    let log = journal.group(1);
    bencher
        .with_inputs(|| vec![record(log.state().last.map_or(1, |last| last.index + 1))])
        .bench_values(|records| log.append(records, Box::new(|_| ())));
}

/// Returns the directory of a journal with a million 512-byte entries in 64 groups.
fn large_journal_dir() -> &'static tempfile::TempDir {
    static LARGE: OnceLock<tempfile::TempDir> = OnceLock::new();
    LARGE.get_or_init(|| {
        let dir = bench_dir();
        let journal = open(&dir);
        for round in 0..1000_u64 {
            let (sender, receiver) = mpsc::channel::<()>();
            for group in 0..64 {
                let sender = sender.clone();
                let records = (round * 16 + 1..=round * 16 + 16).map(record).collect();
                journal.group(group).append(records, Box::new(move |_| drop(sender)));
            }
            drop(sender);
            assert!(receiver.recv().is_err(), "all completions are dropped");
        }
        let stats = journal.stats();
        println!("  (a journal of {} MB in {} segments)", stats.bytes >> 20, stats.segments);
        journal.close();
        dir
    })
}

/// Measures the recovery of a large journal. Recovery reads and verifies every byte.
#[divan::bench(sample_count = 5, sample_size = 1)]
fn reopen_a_million_entries(bencher: divan::Bencher<'_, '_>) {
    let dir = large_journal_dir();
    bencher.bench(|| open(dir).close());
}

/// The cost of a node's first start.
#[divan::bench(sample_count = 20, sample_size = 1)]
fn open_empty_directory(bencher: divan::Bencher<'_, '_>) {
    bencher.with_inputs(bench_dir).bench_refs(|dir| open(dir));
}

/// Reads 100 uncached entries in one call.
#[divan::bench(sample_count = 2000, sample_size = 1)]
fn read_100_from_disk(bencher: divan::Bencher<'_, '_>) {
    let dir = large_journal_dir();
    let journal = open(dir);
    let log = journal.group(7);
    bencher.bench(|| log.read(5000, 5100, usize::MAX).expect("readable"));
}
