//! Tests of what is specific to the LSM tree: compaction, erasure and error classification.

use super::*;
use crate::tables::marker::Marker;
use crate::tables::{Engine, TablesOptions, open_tables};

fn open(path: &Path) -> FjallTables {
    let marker = Marker { engine: Engine::Fjall, encrypted: false };
    let claimed = TablesDir::claim(path, &marker).expect("it is free");
    FjallTables::open(Arc::new(claimed), TreeKind::Rows, &TreeCaches::new(1 << 20))
        .expect("it is intact")
}

fn write(tables: &dyn Tables, key: &str, value: Option<&str>) {
    let mut batch = Batch::new();
    match value {
        Some(value) => batch.put(key.to_owned(), value.to_owned()),
        None => batch.delete(key.to_owned()),
    }
    tables.write(batch).expect("written");
    tables.flush().expect("flushed");
}

fn everything() -> KeyRange {
    KeyRange::new(vec![0], vec![0xff; 2000])
}

/// Counts the files below `path` that contain `marker`.
fn count_files_with(path: &Path, marker: &str) -> usize {
    if path.is_dir() {
        let entries = std::fs::read_dir(path).expect("readable");
        return entries.map(|entry| count_files_with(&entry.expect("listed").path(), marker)).sum();
    }
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(marker).into()
}

#[test]
fn row_is_written_to_one_file_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let tables = open_tables(Engine::Fjall, dir.path(), &TablesOptions::default()).expect("new");
    write(&*tables, "a", Some("the only copy"));
    assert_eq!(count_files_with(dir.path(), "the only copy"), 1);
}

#[test]
fn last_change_of_a_key_in_an_unsorted_batch_wins() {
    let dir = tempfile::tempdir().expect("a directory");
    let tables = open(dir.path());
    let mut batch = Batch::new();
    batch.put("b", "1");
    batch.put("a", "1");
    batch.put("b", "2");
    batch.delete("a");
    tables.write(batch).expect("written");
    let rows = tables.scan(everything(), Direction::Ascending, 9).expect("scanned");
    assert_eq!(rows, [("b".into(), "2".into())]);
}

#[test]
fn newest_value_wins_across_compactions_and_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    for restart in 0..5 {
        let tables = open(dir.path());
        for round in 0..2 * LEVEL_0_FILES + restart {
            let value = format!("{restart}.{round}");
            write(&tables, "key", Some(&value));
            assert_eq!(tables.get(b"key").expect("read"), Some(value.clone().into()));
            let rows = tables.scan(everything(), Direction::Descending, 9).expect("scanned");
            assert_eq!(rows, [("key".into(), value.into())]);
        }
    }
}

#[test]
fn level_0_is_compacted_without_further_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let tables = open(dir.path());
    (0..4 * LEVEL_0_FILES).for_each(|round| write(&tables, "key", Some(&round.to_string())));
    let shared = &tables.shared;
    let is_behind = |_: &mut CompactionState| shared.tree.l0_run_count() >= LEVEL_0_FILES.into();
    let timeout = Duration::from_secs(60);
    let waited = shared.changed.wait_while_for(&mut shared.compaction.lock(), is_behind, timeout);
    assert!(!waited.timed_out());
}

#[test]
fn compaction_removes_old_values_from_every_file_and_keeps_current_ones() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path();
    let open = || open_tables(Engine::Fjall, path, &TablesOptions::default()).expect("intact");
    let tables = open();
    tables.compact().expect("empty tables compact");
    write(&*tables, "a", Some("secret in the last level"));
    write(&*tables, "b", Some("secret that is deleted"));
    tables.compact().expect("compacted");
    write(&*tables, "c", Some("secret in level 0"));
    drop(tables);

    let tables = open();
    let mut view = tables.view(everything()).expect("opened");
    write(&*tables, "a", Some("current"));
    write(&*tables, "b", None);
    write(&*tables, "c", Some("current"));
    assert_eq!(count_files_with(path, "secret in"), 2);
    std::thread::scope(|scope| {
        let compaction = scope.spawn(|| tables.compact().expect("compacted"));
        assert_eq!(view.next().expect("read").expect("a row").1, "secret in the last level");
        drop(view);
        compaction.join().expect("no panic");
    });
    assert_eq!(count_files_with(path, "secret"), 0);
    write(&*tables, "d", Some("later"));
    drop(tables);

    let rows = open().scan(everything(), Direction::Ascending, 10).expect("scanned");
    let expected = [("a", "current"), ("c", "current"), ("d", "later")];
    assert_eq!(rows, expected.map(|(key, value)| (Bytes::from(key), Bytes::from(value))));
}

#[test]
fn corruption_marks_tables_suspect_but_a_full_disk_does_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let tables = open(dir.path());
    tables.shared.handle_error(lsm_tree::Error::Io(Errno::NOSPC.into()));
    assert!(!suspect::are_suspect(dir.path()));
    tables.shared.handle_error(lsm_tree::Error::Io(ErrorKind::InvalidData.into()));
    assert!(suspect::are_suspect(dir.path()));
}

#[test]
fn damaged_or_missing_manifest_is_corruption() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || open_tables(Engine::Fjall, dir.path(), &TablesOptions::default());
    write(&*open().expect("new"), "key", Some("value"));
    let pointer = dir.path().join("data").join(CURRENT_VERSION_FILE);
    let number = std::fs::read(&pointer).expect("readable")[0];
    for file in [pointer.with_file_name(format!("v{number}")), pointer] {
        let intact = std::fs::read(&file).expect("readable");
        // The pointer's last byte is unused.
        for offset in 0..intact.len() - 1 {
            let mut damaged = intact.clone();
            damaged[offset] ^= 1;
            std::fs::write(&file, damaged).expect("writable");
            assert!(matches!(open(), Err(StoreError::Corrupt { .. })), "{file:?} at {offset}");
        }
        std::fs::remove_file(&file).expect("removed");
        assert!(matches!(open(), Err(StoreError::Corrupt { .. })), "{file:?} is missing");
        std::fs::write(&file, intact).expect("writable");
    }
    assert_eq!(open().expect("intact").get(b"key").expect("read"), Some("value".into()));
}

#[test]
fn eio_is_corruption_but_enospc_and_emfile_are_not() {
    assert!(is_corruption(&Errno::IO.into()));
    assert!(!is_corruption(&Errno::NOSPC.into()) && !is_corruption(&Errno::MFILE.into()));
}
