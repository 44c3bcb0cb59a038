//! Tests that inspecting a journal reports what recovery would find and modifies no file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::journal::{IDENTITY, config, record, wait};
use bytes::Bytes;
use store::journal::inspect;
use store::{FsDisk, Journal, LogPosition, StoreError};

fn read_all_files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(dir).expect("readable");
    let file = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.expect("readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        (name, std::fs::read(entry.path()).expect("readable"))
    };
    entries.map(file).collect()
}

fn write_journal(dir: &Path) -> Journal {
    let disk = Arc::new(FsDisk::open(dir).expect("the directory can be created"));
    let journal = Journal::open(disk, config()).expect("opens");
    for group in [0, 7] {
        let log = journal.group(group);
        wait(|done| log.save_vote(Bytes::from_static(b"vote"), done)).expect("durable");
        let entries = (1..=50).map(|index| record(group, index, 3)).collect();
        wait(|done| log.append(entries, done)).expect("durable");
    }
    let upto = LogPosition { term: 3, node: 1, index: 20 };
    wait(|done| journal.group(7).purge(upto, done)).expect("durable");
    journal
}

#[test]
fn inspection_summarizes_the_journal_without_changing_it() {
    let dir = tempfile::tempdir().expect("a directory");
    write_journal(dir.path()).close();
    let before = read_all_files(dir.path());
    let summary = inspect(&FsDisk::read_only(dir.path())).expect("readable");
    assert_eq!(read_all_files(dir.path()), before, "nothing was changed");
    assert_eq!(summary.identity, IDENTITY);
    assert!(!summary.segments.is_empty());
    assert_eq!(summary.groups.keys().copied().collect::<Vec<_>>(), [0, 7]);
    let last = Some(LogPosition { term: 3, node: 1, index: 50 });
    assert_eq!((summary.groups[&0].first, summary.groups[&0].last), (1, last));
    assert_eq!((summary.groups[&7].entries, summary.groups[&7].last), (30, last));
    assert_eq!(summary.groups[&7].purged.map(|purged| purged.index), Some(20));
    assert!(summary.groups[&7].bytes > 0);
}

#[test]
fn inspection_fails_while_the_journal_is_open() {
    let dir = tempfile::tempdir().expect("a directory");
    let journal = write_journal(dir.path());
    let refused = inspect(&FsDisk::read_only(dir.path()));
    assert!(matches!(refused, Err(StoreError::Locked { .. })), "{refused:?}");
    journal.close();
    assert!(inspect(&FsDisk::read_only(dir.path())).is_ok());
}

#[test]
fn inspection_reports_corruption_and_a_missing_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    write_journal(dir.path()).close();
    let name = read_all_files(dir.path()).keys().find(|name| name.ends_with(".segment")).cloned();
    let path = dir.path().join(name.expect("a segment"));
    let mut bytes = std::fs::read(&path).expect("readable");
    // Corrupt the first batch, which valid batches follow.
    bytes[4096 + 60] ^= 1;
    std::fs::write(&path, bytes).expect("writable");
    let refused = inspect(&FsDisk::read_only(dir.path()));
    assert!(matches!(refused, Err(StoreError::Corrupt { .. })), "{refused:?}");
    let empty = tempfile::tempdir().expect("a directory");
    assert!(inspect(&FsDisk::read_only(empty.path())).is_err());
    assert_eq!(read_all_files(empty.path()).len(), 0, "not even a lock file was created");
}
