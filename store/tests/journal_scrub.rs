//! Tests that scrubbing a running journal finds all corruption that recovery would reject or
//! truncate.

use crate::journal::{RandomWorkload, SeededRng, open, record, wait};
use store::disk::ExecutionMode;
use store::{Journal, MemoryDisk, StoreError};

/// Writes single-record batches over several segments, all of which stay live.
fn filled_journal() -> (MemoryDisk, Journal) {
    let disk = MemoryDisk::new(ExecutionMode::Inline);
    let journal = open(disk.clone()).expect("an empty disk");
    for index in 1..=500_u64 {
        let log = journal.group(index as u32 % 2);
        let index = index.div_ceil(2);
        wait(|done| log.append(vec![record(log.id(), index, 1)], done)).expect("durable");
    }
    (disk, journal)
}

/// Scrubs every segment. Returns the number of valid records and the errors.
fn scrub_all(journal: &Journal) -> (u64, Vec<StoreError>) {
    let mut after = 0;
    let mut records = 0;
    let mut errors = Vec::new();
    while let Some(mut scrub) = journal.scrub(after) {
        after = scrub.segment();
        while scrub.read_chunk().expect("the disk reads") > 0 {}
        match scrub.verify() {
            Ok(found) => records += found,
            Err(error) => errors.push(error),
        }
    }
    (records, errors)
}

fn segment_names(disk: &MemoryDisk) -> Vec<String> {
    use store::Disk as _;
    let names = disk.list().expect("a live disk");
    names.into_iter().filter(|name| name.ends_with(".segment")).collect()
}

#[test]
fn scrub_of_intact_journal_reads_everything_and_finds_nothing() {
    let (_disk, journal) = filled_journal();
    let (records, errors) = scrub_all(&journal);
    assert_eq!(errors, []);
    assert!(records >= 500, "every entry was scrubbed: {records}");
}

#[test]
fn scrub_finds_every_bit_flip_that_affects_recovery() {
    let (disk, journal) = filled_journal();
    let expected: Vec<_> = (0..2).map(|g| journal.group(g).state()).collect();
    let mut detected = 0;
    let mut rng = SeededRng(11);
    for name in segment_names(&disk) {
        let used = disk.contents(&name).expect("present");
        let used = used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        for _ in 0..150 {
            let offset = rng.below(used as u64);
            let mask = 1 << rng.below(8);
            disk.flip_bits(&name, offset, mask).expect("present");
            let (_, errors) = scrub_all(&journal);
            if let [StoreError::Corrupt { file, .. }] = &errors[..] {
                assert_eq!(*file, name, "the segment is named");
                detected += 1;
            } else {
                assert_eq!(errors, [], "{name} byte {offset}");
                let recovered = open(disk.copy().kill()).expect("recovery is unaffected too");
                let found: Vec<_> = (0..2).map(|g| recovered.group(g).state()).collect();
                assert_eq!(found, expected, "{name} byte {offset}: recovery loses nothing");
            }
            disk.flip_bits(&name, offset, mask).expect("present");
        }
    }
    assert!(detected > 500, "most flips hit records: {detected}");
    assert_eq!(scrub_all(&journal).1, [], "all flips were undone");
}

#[test]
fn scrub_finds_corrupt_last_batch_that_recovery_would_truncate() {
    let (disk, journal) = filled_journal();
    let last = segment_names(&disk).into_iter().rev().find_map(|name| {
        let bytes = disk.contents(&name).expect("present");
        let end = bytes.iter().rposition(|byte| *byte != 0)?;
        (end > 4096).then_some((name, end as u64))
    });
    let (name, end) = last.expect("something was written");
    disk.flip_bits(&name, end, 1).expect("present");
    assert_eq!(scrub_all(&journal).1.len(), 1);
    let recovered = open(disk.copy().kill()).expect("treated as a torn tail");
    assert_eq!(
        recovered.group(0).state().last.map(|last| last.index),
        Some(249),
        "one entry is lost"
    );
}

#[test]
fn scrub_has_no_false_positives_under_random_calls() {
    for seed in 0..20 {
        let disk = MemoryDisk::new(ExecutionMode::Inline);
        let journal = open(disk.clone()).expect("an empty disk");
        let mut workload = RandomWorkload::new(seed, 3);
        for call in 0..400 {
            workload.submit_random_call(&journal);
            if call % 40 == 0 {
                assert_eq!(scrub_all(&journal).1, [], "seed {seed}, call {call}");
            }
        }
        journal.close();
        let journal = open(disk.power_loss(seed)).expect("opens");
        assert_eq!(scrub_all(&journal).1, [], "seed {seed}, after power was lost");
    }
}
