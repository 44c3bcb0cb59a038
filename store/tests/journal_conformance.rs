//! Conformance suite for the journal without faults, run on both the real and the simulated disk.

use crate::journal as support;
use crate::journal::{IDENTITY, RandomWorkload, config, record, state, wait};
use bytes::Bytes;
use std::sync::{Arc, Mutex};
use store::{Disk, FsDisk, Journal, JournalConfig, LogPosition, LogRecord, MemoryDisk, StoreError};

/// Opens the same directory repeatedly, as across restarts.
trait TestDir {
    fn disk(&mut self) -> Arc<dyn Disk>;
}

struct RealDir(tempfile::TempDir);

impl TestDir for RealDir {
    fn disk(&mut self) -> Arc<dyn Disk> {
        Arc::new(FsDisk::open(self.0.path().join("journal")).expect("the directory can be created"))
    }
}

struct SimulatedDir(MemoryDisk);

impl TestDir for SimulatedDir {
    fn disk(&mut self) -> Arc<dyn Disk> {
        Arc::new(self.0.clone())
    }
}

fn open(dir: &mut dyn TestDir) -> Journal {
    Journal::open(dir.disk(), config()).expect("opens")
}

macro_rules! on_both_disks {
    ($($name:ident),* $(,)?) => {
        mod on_a_real_disk {
            #[test] fn reads_that_race_with_recycling_never_fail() {
                super::reads_that_race_with_recycling_never_fail(&mut super::RealDir(
                    tempfile::tempdir().expect("a temporary directory"),
                ));
            }
            $(#[test] fn $name() {
                super::$name(&mut super::RealDir(tempfile::tempdir().expect("a temporary directory")));
            })*
        }
        mod on_a_simulated_disk {
            $(#[test] fn $name() {
                super::$name(&mut super::SimulatedDir(store::MemoryDisk::default()));
            })*
        }
    };
}

on_both_disks!(
    new_journal_is_empty,
    acknowledged_writes_survive_reopening,
    random_calls_match_the_model_across_restarts,
    entries_are_readable_before_they_are_durable,
    cached_entry_does_not_keep_the_callers_buffer,
    truncated_entries_can_be_written_again,
    purge_past_the_end_advances_the_first_index,
    committed_position_is_written_with_the_next_batch,
    old_segments_are_removed_after_a_purge,
    large_purge_leaves_a_small_journal_that_opens,
    lagging_group_does_not_pin_old_segments,
    batch_larger_than_a_segment_is_written,
    second_open_fails_while_locked,
    open_with_another_identity_fails,
    reads_are_bounded_by_bytes_but_never_empty,
    completions_run_in_submission_order,
    closed_journal_rejects_writes,
);

fn new_journal_is_empty(dir: &mut dyn TestDir) {
    for _ in 0..2 {
        let journal = open(dir);
        assert_eq!(state(&journal, 1), Default::default());
        assert!(journal.group(1).read(0, 10, 1000).expect("readable").is_empty());
        assert!(journal.groups().is_empty());
        journal.close();
    }
}

fn acknowledged_writes_survive_reopening(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(7);
    wait(|done| log.save_vote(Bytes::from_static(b"vote"), done)).expect("durable");
    wait(|done| log.append((1..=50).map(|index| record(7, index, 3)).collect(), done))
        .expect("durable");
    let before = log.state();
    drop((journal, log));
    let journal = open(dir);
    let log = journal.group(7);
    assert_eq!(log.state(), before);
    assert_eq!(journal.groups(), [7]);
    let expected: Vec<_> = (1..=50).map(|index| record(7, index, 3)).collect();
    assert_eq!(log.read(1, 51, usize::MAX).expect("readable"), expected);
    assert_eq!(log.position(50), Some(LogPosition { term: 3, node: 1, index: 50 }));
}

fn cached_entry_does_not_keep_the_callers_buffer(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(7);
    let packet = Bytes::from(vec![1; 1 << 16]);
    let entry = LogRecord { payload: packet.slice(..100), ..record(7, 1, 3) };
    wait(|done| log.append(vec![entry], done)).expect("durable");
    assert!(packet.is_unique());
    assert_eq!(log.read(1, 2, usize::MAX).expect("readable")[0].payload, packet.slice(..100));
}

fn random_calls_match_the_model_across_restarts(dir: &mut dyn TestDir) {
    let mut workload = RandomWorkload::new(1, 5);
    for restart in 0..12 {
        let journal = open(dir);
        workload
            .check_recovered(&journal)
            .unwrap_or_else(|error| panic!("restart {restart}: {error}"));
        for _ in 0..150 {
            workload.submit_random_call(&journal);
        }
        assert_eq!(
            workload.model.difference(&journal, 5),
            None,
            "restart {restart}, before closing"
        );
        journal.close();
        assert_eq!(
            workload.acknowledged(),
            workload.submitted(),
            "closing writes all queued calls"
        );
    }
    let journal = open(dir);
    workload.check_recovered(&journal).expect("the final state is recovered");
}

fn entries_are_readable_before_they_are_durable(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    let inner = log.clone();
    let seen = Arc::new(Mutex::new(None));
    let result = Arc::clone(&seen);
    wait(|done| {
        log.append(
            vec![record(1, 1, 1)],
            Box::new(move |durable| {
                *result.lock().expect("not poisoned") = Some(inner.read(1, 2, 1 << 20));
                done(durable);
            }),
        );
        assert_eq!(log.read(1, 2, 1 << 20).expect("readable"), [record(1, 1, 1)]);
    })
    .expect("durable");
    assert_eq!(seen.lock().expect("not poisoned").take(), Some(Ok(vec![record(1, 1, 1)])));
}

fn truncated_entries_can_be_written_again(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    let mut receivers = Vec::new();
    for term in 1..40 {
        let (done, receiver) = support::completion_channel();
        log.append((10..30).map(|index| record(1, index, term)).collect(), done);
        let (done, truncated) = support::completion_channel();
        log.truncate_after(if term % 2 == 0 { Some(9 + term % 3) } else { None }, done);
        let (done, again) = support::completion_channel();
        let from = log.state().last.map_or(10, |last| last.index + 1);
        log.append((from..20).map(|index| record(1, index, 100 + term)).collect(), done);
        let (done, emptied) = support::completion_channel();
        log.truncate_after(None, done);
        receivers.extend([receiver, truncated, again, emptied]);
    }
    let (done, receiver) = support::completion_channel();
    log.append((10..30).map(|index| record(1, index, 77)).collect(), done);
    receivers.push(receiver);
    for receiver in receivers {
        receiver.recv().expect("completed").expect("durable");
    }
    let expected: Vec<_> = (10..30).map(|index| record(1, index, 77)).collect();
    assert_eq!(log.read(0, 100, usize::MAX).expect("readable"), expected);
    drop((journal, log));
    assert_eq!(open(dir).group(1).read(0, 100, usize::MAX).expect("readable"), expected);
}

fn purge_past_the_end_advances_the_first_index(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    wait(|done| log.append((0..5).map(|index| record(1, index, 1)).collect(), done))
        .expect("durable");
    let upto = LogPosition { term: 4, node: 2, index: 90 };
    wait(|done| log.purge(upto, done)).expect("durable");
    assert_eq!(
        (log.state().first, log.state().last, log.state().purged),
        (91, Some(upto), Some(upto))
    );
    wait(|done| log.purge(LogPosition { term: 1, node: 1, index: 3 }, done))
        .expect("an older purge is a no-op");
    wait(|done| log.append(vec![record(1, 91, 5)], done)).expect("durable");
    let before = log.state();
    drop((journal, log));
    let journal = open(dir);
    assert_eq!(state(&journal, 1), before);
    assert_eq!(journal.group(1).read(0, 1000, 1000).expect("readable"), [record(1, 91, 5)]);
}

fn committed_position_is_written_with_the_next_batch(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    log.save_committed(Bytes::from_static(b"one"));
    let batches = journal.stats().batches;
    assert_eq!(batches, 0, "it needs no fsync of its own");
    assert_eq!(log.state().committed, Some(Bytes::from_static(b"one")));
    wait(|done| log.append(vec![record(1, 1, 1)], done)).expect("durable");
    log.save_committed(Bytes::from_static(b"two"));
    journal.close();
    assert_eq!(state(&open(dir), 1).committed, Some(Bytes::from_static(b"two")));
}

fn old_segments_are_removed_after_a_purge(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    let mut index = 1;
    for _ in 0..40 {
        let records = (index..index + 100).map(|index| record(1, index, 1)).collect();
        wait(|done| log.append(records, done)).expect("durable");
        index += 100;
        let upto = LogPosition { term: 1, node: 2, index: index - 20 };
        wait(|done| log.purge(upto, done)).expect("durable");
    }
    // The test wrote 40 x 100 x 350 bytes, which fill about 21 segments. Only two or three of them
    // are still needed.
    let few = |journal: &Journal| journal.stats().segments <= 4;
    support::wait_until("old segments are removed", || few(&journal));
    assert!(journal.stats().live_bytes < 32 << 10);
    drop((journal, log));
    let journal = open(dir);
    assert!(few(&journal));
    assert_eq!(state(&journal, 1).first, index - 19);
    assert_eq!(journal.group(1).read(0, u64::MAX, usize::MAX).expect("readable").len(), 19);
}

fn large_purge_leaves_a_small_journal_that_opens(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    let empty = |index| LogRecord { payload: Bytes::new(), ..record(1, index, 2) };
    for from in (0..20_000).step_by(1000) {
        wait(|done| log.append((from..from + 1000).map(empty).collect(), done)).expect("durable");
    }
    // The checkpoint record in the newest segment was written before this purge. So when the
    // journal is reopened, that record describes far more entries than remain.
    wait(|done| log.purge(empty(19_998).position(), done)).expect("durable");
    support::wait_until("old segments are removed", || journal.stats().segments <= 3);
    drop((journal, log));
    let journal = open(dir);
    assert_eq!(journal.group(1).read(0, u64::MAX, usize::MAX).expect("readable"), [empty(19_999)]);
}

fn lagging_group_does_not_pin_old_segments(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let lagging = journal.group(1);
    let busy = journal.group(2);
    wait(|done| lagging.save_vote(Bytes::from_static(b"old vote"), done)).expect("durable");
    wait(|done| lagging.append((1..=30).map(|index| record(1, index, 1)).collect(), done))
        .expect("durable");
    let mut index = 1;
    for _ in 0..40 {
        let records = (index..index + 100).map(|index| record(2, index, 1)).collect();
        wait(|done| busy.append(records, done)).expect("durable");
        index += 100;
        wait(|done| busy.purge(LogPosition { term: 1, node: 2, index: index - 20 }, done))
            .expect("durable");
    }
    support::wait_until("the lagging entries are copied forward", || {
        // Keep writing, because maintenance is scheduled only after a batch.
        wait(|done| busy.save_vote(Bytes::new(), done)).expect("durable");
        journal.stats().segments <= 7
    });
    let expected: Vec<_> = (1..=30).map(|index| record(1, index, 1)).collect();
    let check = |journal: &Journal| {
        assert_eq!(state(journal, 1).vote, Some(Bytes::from_static(b"old vote")));
        assert_eq!(journal.group(1).read(0, u64::MAX, usize::MAX).expect("readable"), expected);
        assert_eq!(journal.group(2).read(0, u64::MAX, usize::MAX).expect("readable").len(), 19);
    };
    check(&journal);
    drop((journal, lagging, busy));
    check(&open(dir));
}

fn batch_larger_than_a_segment_is_written(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    let large = Bytes::from(vec![7; 300 << 10]);
    let mut records = vec![record(1, 1, 1), record(1, 2, 1), record(1, 3, 1)];
    records[1].payload = large.clone();
    wait(|done| log.append(records.clone(), done)).expect("durable");
    drop((journal, log));
    let journal = open(dir);
    let log = journal.group(1);
    assert_eq!(log.read(1, 4, usize::MAX).expect("readable"), records);
    wait(|done| log.append(vec![record(1, 4, 1)], done)).expect("durable");
}

fn second_open_fails_while_locked(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let second = Journal::open(dir.disk(), config());
    assert!(matches!(second.err(), Some(StoreError::Locked { .. })));
    journal.close();
    open(dir);
}

fn open_with_another_identity_fails(dir: &mut dyn TestDir) {
    open(dir).close();
    let other = JournalConfig { identity: *b"cluster-0-node-2", ..config() };
    let refused = Journal::open(dir.disk(), other);
    assert!(matches!(refused.err(), Some(StoreError::WrongIdentity { .. })));
    let _ = (IDENTITY, open(dir));
}

fn reads_are_bounded_by_bytes_but_never_empty(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    wait(|done| log.append((1..=200).map(|index| record(1, index, 1)).collect(), done))
        .expect("durable");
    for from in [1, 100, 199] {
        assert_eq!(log.read(from, 201, 0).expect("readable"), [record(1, from, 1)]);
        let some = log.read(from, 201, 2000).expect("readable");
        assert!(some.iter().map(|record| record.payload.len()).sum::<usize>() <= 2000);
    }
    assert!(log.read(201, 300, 1).expect("readable").is_empty());
}

fn completions_run_in_submission_order(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let order = Arc::new(Mutex::new(Vec::new()));
    for number in 0..500_u64 {
        let log = journal.group(number as u32 % 7);
        let next = log.state().last.map_or(1, |last| last.index + 1);
        let order = Arc::clone(&order);
        let done = Box::new(move |result: Result<(), StoreError>| {
            result.expect("durable");
            order.lock().expect("not poisoned").push(number);
        });
        log.append(vec![record(log.id(), next, 1)], done);
    }
    journal.close();
    let order = order.lock().expect("not poisoned").clone();
    assert_eq!(order, (0..500).collect::<Vec<_>>());
}

fn closed_journal_rejects_writes(dir: &mut dyn TestDir) {
    let journal = open(dir);
    let log = journal.group(1);
    journal.close();
    assert_eq!(wait(|done| log.append(vec![record(1, 1, 1)], done)), Err(StoreError::Closed));
    assert_eq!(wait(|done| log.save_vote(Bytes::new(), done)), Err(StoreError::Closed));
}

/// Checks that a read succeeds even if its segment is removed, and the file recycled, between the
/// reader's index lookup and its read. This race needs real threads.
fn reads_that_race_with_recycling_never_fail(dir: &mut dyn TestDir) {
    let config = JournalConfig { cache_bytes_per_group: 0, ..config() };
    let journal = Journal::open(dir.disk(), config).expect("opens");
    let log = journal.group(1);
    let stop = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            let log = log.clone();
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    for found in
                        log.read(0, u64::MAX, usize::MAX).expect("existing entries are readable")
                    {
                        assert_eq!(found, record(1, found.index, 1));
                    }
                }
            });
        }
        let mut index = 1;
        for _ in 0..120 {
            let records = (index..index + 60).map(|index| record(1, index, 1)).collect();
            wait(|done| log.append(records, done)).expect("durable");
            index += 60;
            let upto = record(1, index - 30, 1).position();
            wait(|done| log.purge(upto, done)).expect("durable");
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    assert_eq!(journal.fatal_error(), None);
}
