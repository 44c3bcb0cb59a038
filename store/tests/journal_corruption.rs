//! Corruption tests. A torn tail is truncated; any other corruption makes opening fail with its
//! location. A journal never opens with contents other than those written.

use crate::journal::{JournalModel, RandomWorkload, SeededRng, open, record, state, wait};
use std::ops::Range;
use store::{Disk, Journal, LogPosition, LogRecord, MemoryDisk, StoreError};

const SEGMENT_HEADER_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

/// Writes two groups in single-record batches over about six segments, none of which is removed.
/// Returns the disk and the segment names.
fn filled_journal() -> (MemoryDisk, Vec<String>) {
    let disk = MemoryDisk::default();
    let journal = open(disk.clone()).expect("opens");
    for index in 1..=500_u64 {
        let log = journal.group(index as u32 % 2);
        let index = index.div_ceil(2);
        wait(|done| log.append(vec![record(log.id(), index, 1)], done)).expect("durable");
    }
    journal.close();
    let names = segment_names(&disk);
    assert!(names.len() > 3);
    (disk, names)
}

fn segment_names(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.list().expect("a live disk");
    names.into_iter().filter(|name| name.ends_with(".segment")).collect()
}

fn used_len(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Returns the name and contents of the last segment that has batches.
fn last_used_segment(disk: &MemoryDisk, names: &[String]) -> (String, Vec<u8>) {
    let mut with_batches = names.iter().rev().filter_map(|name| {
        let bytes = disk.contents(name).expect("the file exists");
        (used_len(&bytes) > SEGMENT_HEADER_BYTES).then(|| (name.clone(), bytes))
    });
    with_batches.next().expect("there is one")
}

fn entry_counts(journal: &Journal) -> (usize, usize) {
    let read = |group| journal.group(group).read(0, u64::MAX, usize::MAX).expect("readable").len();
    (read(0), read(1))
}

fn expect_corrupt(disk: &MemoryDisk) -> (String, u64) {
    match open(disk.clone()).err() {
        Some(error @ StoreError::Corrupt { .. }) => {
            assert!(error.is_fatal());
            assert!(error.to_string().contains("node replace"), "it says what to do: {error}");
            let StoreError::Corrupt { file, offset, .. } = error else { unreachable!() };
            (file, offset)
        }
        other => panic!("expected a corruption error, got {other:?}"),
    }
}

#[test]
fn bit_flip_in_last_batch_truncates_only_that_batch() {
    let (disk, names) = filled_journal();
    let (name, mut bytes) = last_used_segment(&disk, &names);
    let end = used_len(&bytes);
    bytes[end - 1] ^= 1;
    disk.put(&name, bytes);
    let journal = open(disk.clone()).expect("a torn tail is legal");
    assert_eq!(entry_counts(&journal), (249, 250));
    // New entries can be appended where the journal was truncated.
    wait(|done| journal.group(0).append(vec![record(0, 250, 2)], done)).expect("durable");
    journal.close();
    assert_eq!(state(&open(disk).expect("opens"), 0).last.map(|last| last.term), Some(2));
}

/// Writes a journal with two groups. The last batch has one entry with a payload of
/// `payload_bytes`. The batch before it has a payload of `shift` bytes, so `shift` controls where
/// the last batch begins.
///
/// Returns the disk, the segment's name and the byte range of the last batch.
fn with_last_batch(shift: usize, payload_bytes: usize) -> (MemoryDisk, String, Range<usize>) {
    let disk = MemoryDisk::default();
    let journal = open(disk.clone()).expect("opens");
    let append = |group, bytes| {
        let entry = LogRecord { payload: vec![0x5a; bytes].into(), ..record(group, 1, 1) };
        wait(|done| journal.group(group).append(vec![entry], done)).expect("durable");
        journal.stats().durable_position as u32 as usize
    };
    append(0, 8);
    let start = append(1, shift);
    let entry = LogRecord { payload: vec![0x5a; payload_bytes].into(), ..record(1, 2, 1) };
    wait(|done| journal.group(1).append(vec![entry], done)).expect("durable");
    let end = journal.stats().durable_position as u32 as usize;
    journal.close();
    let name = segment_names(&disk).swap_remove(0);
    (disk, name, start..end)
}

/// Applies `damage` to a copy of the segment, opens the journal, and returns the suspect groups.
/// Recovery must truncate the last batch.
fn suspects_after(disk: &MemoryDisk, name: &str, damage: impl FnOnce(&mut [u8])) -> Vec<u32> {
    let copy = disk.copy();
    let mut bytes = disk.contents(name).expect("the file exists");
    damage(&mut bytes);
    copy.put(name, bytes);
    let journal = open(copy).expect("the last batch is cut");
    assert_eq!(entry_counts(&journal), (1, 1));
    journal.suspect_groups()
}

#[test]
fn damage_to_any_byte_of_the_last_batch_makes_all_groups_suspect() {
    // Try every alignment of the batch relative to the sector boundaries.
    for shift in (0..SECTOR_BYTES).step_by(8) {
        let (disk, name, batch) = with_last_batch(shift, 16);
        for at in batch.clone().skip(shift / 8 % 8).step_by(8) {
            let suspects = suspects_after(&disk, &name, |bytes| bytes[at] ^= 1 << (at % 8));
            assert_eq!(suspects, [0, 1], "byte {at} of {batch:?}");
        }
        let garbage = suspects_after(&disk, &name, |bytes| bytes[batch.clone()].fill(0xff));
        assert_eq!(garbage, [0, 1], "{batch:?}");
    }
}

#[test]
fn last_batch_with_an_unwritten_sector_makes_no_group_suspect() {
    let (disk, name, batch) = with_last_batch(0, 4 * SECTOR_BYTES);
    for sector in batch.start / SECTOR_BYTES..batch.end.div_ceil(SECTOR_BYTES) {
        let unwritten = (sector * SECTOR_BYTES).max(batch.start)..(sector + 1) * SECTOR_BYTES;
        let suspects = suspects_after(&disk, &name, |bytes| bytes[unwritten].fill(0));
        assert!(suspects.is_empty(), "sector {sector} of {batch:?}");
    }
    let header = batch.start..batch.start + 40;
    let suspects = suspects_after(&disk, &name, |bytes| bytes[header].fill(0));
    assert_eq!(suspects, [0, 1], "a power cut does not zero a part of a sector");
}

#[test]
fn misdirected_last_batch_makes_all_groups_suspect() {
    let (disk, name, batch) = with_last_batch(0, 100);
    for to in [batch.start - SEGMENT_HEADER_BYTES, batch.start + 3 * SEGMENT_HEADER_BYTES] {
        let suspects = suspects_after(&disk, &name, |bytes| {
            bytes.copy_within(batch.clone(), to);
            bytes[batch.clone()].fill(0);
        });
        assert_eq!(suspects, [0, 1], "written at {to}");
    }
}

#[test]
fn groups_stay_suspect_across_power_cuts_until_they_are_cleared() {
    for operations in 0..20 {
        let (disk, name, batch) = with_last_batch(0, 4 * SECTOR_BYTES);
        disk.flip_bits(&name, batch.end as u64 - 1, 1).expect("the file exists");
        disk.stop_after(operations);
        let interrupted = open(disk.clone());
        let disk = disk.power_loss(operations);
        drop(interrupted);
        let journal = open(disk.clone()).expect("opens");
        assert_eq!(journal.suspect_groups(), [0, 1], "cut after {operations} operations");
        wait(|done| journal.group(1).append(vec![record(1, 2, 2)], done)).expect("durable");
        journal.group(1).clear_suspicion();
        let disk = disk.power_loss(operations);
        let journal = open(disk.clone()).expect("opens");
        assert_eq!(journal.accept_loss(), Ok(vec![0]));
        let journal = open(disk.power_loss(operations)).expect("opens");
        assert!(journal.suspect_groups().is_empty());
    }
}

#[test]
fn bit_flip_in_an_older_segment_is_rejected() {
    let (disk, names) = filled_journal();
    for name in &names[..names.len() - 2] {
        let good = disk.contents(name).expect("the file exists");
        let mut bad = good.clone();
        let at = SEGMENT_HEADER_BYTES + used_len(&good[SEGMENT_HEADER_BYTES..]) / 2;
        bad[at] ^= 0x10;
        disk.put(name, bad);
        let (file, offset) = expect_corrupt(&disk);
        assert_eq!(&file, name);
        assert!(
            (SEGMENT_HEADER_BYTES as u64..=at as u64).contains(&offset),
            "{offset} is the batch of {at}"
        );
        disk.put(name, good);
    }
    open(disk).expect("all damage was undone");
}

#[test]
fn bit_flip_before_the_last_batch_of_the_last_segment_is_rejected() {
    let (disk, names) = filled_journal();
    let (name, mut bytes) = last_used_segment(&disk, &names);
    bytes[SEGMENT_HEADER_BYTES + 50] ^= 1;
    disk.put(&name, bytes);
    assert_eq!(expect_corrupt(&disk).0, name);
}

#[test]
fn corrupt_segment_header_is_rejected() {
    let (disk, names) = filled_journal();
    for name in names {
        let good = disk.contents(&name).expect("the file exists");
        let mut bad = good.clone();
        bad[30] ^= 1;
        disk.put(&name, bad);
        assert_eq!(expect_corrupt(&disk), (name.clone(), 0));
        disk.put(&name, good);
    }
}

#[test]
fn other_format_version_is_reported() {
    let (disk, names) = filled_journal();
    let mut bytes = disk.contents(&names[1]).expect("the file exists");
    bytes[8] = 9;
    disk.put(&names[1], bytes);
    let refused = open(disk).err();
    let expected = StoreError::WrongVersion { file: names[1].clone(), found: 9, expected: 1 };
    assert_eq!(refused, Some(expected));
}

#[test]
fn torn_last_batch_is_truncated() {
    let (disk, names) = filled_journal();
    let (name, mut bytes) = last_used_segment(&disk, &names);
    let end = used_len(&bytes);
    bytes[end - 3..].fill(0);
    disk.put(&name, bytes);
    let journal = open(disk.clone()).expect("a torn tail is legal");
    assert_eq!(entry_counts(&journal), (249, 250));
    for index in 250..300 {
        wait(|done| journal.group(0).append(vec![record(0, index, 2)], done)).expect("durable");
    }
    journal.close();
    assert_eq!(entry_counts(&open(disk).expect("opens")), (299, 250));
}

#[test]
fn last_segment_shorter_than_its_initial_length_is_rejected() {
    let (disk, names) = filled_journal();
    let (name, bytes) = last_used_segment(&disk, &names);
    for len in [used_len(&bytes) - 3, used_len(&bytes) / 2, bytes.len() - 1] {
        disk.put(&name, bytes[..len].to_vec());
        assert_eq!(
            expect_corrupt(&disk),
            (name.clone(), len as u64),
            "{len} of {} bytes",
            bytes.len()
        );
    }
    disk.put(&name, bytes);
    assert_eq!(entry_counts(&open(disk).expect("opens")), (250, 250));
}

#[test]
fn truncated_segment_is_rejected() {
    let (disk, names) = filled_journal();
    let bytes = disk.contents(&names[1]).expect("the file exists");
    disk.put(&names[1], bytes[..used_len(&bytes) / 2].to_vec());
    assert_eq!(expect_corrupt(&disk).0, names[1]);
}

#[test]
fn swapped_segments_are_rejected() {
    let (disk, names) = filled_journal();
    let one = disk.contents(&names[0]);
    let two = disk.contents(&names[1]);
    disk.put(&names[0], two.expect("the file exists"));
    disk.put(&names[1], one.expect("the file exists"));
    assert_eq!(expect_corrupt(&disk), (names[0].clone(), 0));
}

#[test]
fn missing_segment_is_rejected_and_named() {
    for missing in 0..3 {
        let (disk, names) = filled_journal();
        disk.remove(&names[missing]).expect("the file exists");
        let (file, _) = expect_corrupt(&disk);
        assert!(
            file == names[missing] || missing > 0 && file == names[0],
            "{file} for {}",
            names[missing]
        );
    }
    // Remove the last segment that has entries. Recovery must notice, because the previous segment
    // is sealed, which proves that it had a successor.
    let (disk, names) = filled_journal();
    let (last, _) = last_used_segment(&disk, &names);
    for name in names.iter().filter(|name| **name >= last) {
        disk.remove(name).expect("the file exists");
    }
    expect_corrupt(&disk);
}

#[test]
fn batches_from_another_segment_are_ignored() {
    // Simulate a recycled file that still contains batches of its previous segment. Each stale
    // batch is at exactly the offset at which it was originally written.
    let (disk, names) = filled_journal();
    let (name, bytes) = last_used_segment(&disk, &names);
    let old = disk.contents(&names[0]).expect("the file exists");
    let end = used_len(&bytes).next_multiple_of(8);
    let mut mixed = bytes.clone();
    mixed[end..].copy_from_slice(&old[end..]);
    disk.put(&name, mixed);
    let journal = open(disk).expect("the stale batches are ignored");
    assert_eq!(entry_counts(&journal), (250, 250));
}

#[test]
fn recycled_segments_do_not_bring_old_entries_back() {
    let disk = MemoryDisk::default();
    let mut recycled = false;
    let mut journal = open(disk.clone()).expect("opens");
    for round in 0..60_u64 {
        let log = journal.group(1);
        let from = round * 60 + 1;
        for index in from..from + 60 {
            wait(|done| log.append(vec![record(1, index, 1)], done)).expect("durable");
        }
        wait(|done| log.purge(LogPosition { term: 1, node: 2, index: from + 50 }, done))
            .expect("durable");
        drop(log);
        journal.close();
        let files = disk.list().expect("a live disk");
        recycled |= files.iter().any(|name| name.ends_with(".spare"));
        journal = open(disk.clone()).expect("opens");
        assert!(journal.suspect_groups().is_empty(), "old records do not look like damage");
        assert_eq!(state(&journal, 1).last.map(|last| last.index), Some(from + 59));
        assert_eq!(journal.group(1).read(0, u64::MAX, usize::MAX).expect("readable").len(), 9);
    }
    assert!(recycled, "the test must recycle a segment");
}

#[test]
fn no_single_bit_flip_yields_wrong_entries() {
    let disk = MemoryDisk::default();
    let mut workload = RandomWorkload::new(99, 3);
    let mut states: Vec<JournalModel> = Vec::new();
    let journal = open(disk.clone()).expect("opens");
    for _ in 0..600 {
        workload.submit_random_call(&journal);
        states.push(workload.model.clone());
    }
    journal.close();
    let full = &states[states.len() - 1];
    let cut = &states[states.len() - 2];
    let files: Vec<_> = disk
        .list()
        .expect("a live disk")
        .into_iter()
        .map(|name| (disk.contents(&name).expect("the file exists"), name))
        .collect();
    let segments: Vec<_> = files.iter().filter(|(_, name)| name.ends_with(".segment")).collect();
    let mut rng = SeededRng(7);
    let mut refused = 0;
    for _ in 0..400 {
        let (good, name) = segments[rng.below(segments.len() as u64) as usize];
        let mut bad = good.clone();
        let at = rng.below(used_len(good) as u64) as usize;
        bad[at] ^= 1 << rng.below(8);
        let disk = MemoryDisk::default();
        files.iter().for_each(|(bytes, name)| disk.put(name, bytes.clone()));
        disk.put(name, bad);
        match open(disk) {
            // Opening succeeds only if the flipped bit was in padding, the tail, stale data in a
            // recycled file, or a segment that was about to be removed.
            Ok(journal) => {
                let explained =
                    [full, cut].iter().any(|state| state.difference(&journal, 3).is_none());
                assert!(explained, "byte {at} of {name}");
            }
            Err(StoreError::Corrupt { .. }) => refused += 1,
            Err(StoreError::WrongVersion { .. } | StoreError::WrongIdentity { .. }) => {
                assert!(at < SEGMENT_HEADER_BYTES);
                refused += 1;
            }
            Err(other) => panic!("byte {at} of {name}: {other}"),
        }
    }
    assert!(refused > 200, "only {refused} flips were rejected");
}

#[test]
fn read_detects_corruption() {
    let (disk, names) = filled_journal();
    let journal = open(disk.clone()).expect("opens");
    let name = &names[0];
    // Write to the file that the journal has open; `put` would replace it with a new one.
    let file = disk.open(name).expect("the file exists");
    let mut byte = [0];
    file.read_at(&mut byte, 4096 + 400).expect("inside");
    file.write_at(&[byte[0] ^ 1], 4096 + 400).expect("inside");
    let errors = [0, 1].map(|group| journal.group(group).read(0, 100, usize::MAX).err());
    assert!(
        errors
            .iter()
            .flatten()
            .any(|error| matches!(error, StoreError::Corrupt { file, .. } if file == name))
    );
}
