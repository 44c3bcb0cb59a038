//! Tests of packs on the real engine. The conformance and crash suites cover them too.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use super::*;
use crate::tables::fjall::{FjallTables, TreeCaches, TreeKind};
use crate::tables::marker::{Marker, TablesDir};
use crate::tables::{Engine, TablesOptions, are_suspect, open_raw_tables, open_tables};

fn open(dir: &Path) -> Arc<dyn Tables> {
    let options = TablesOptions { is_packed: |key| key.starts_with(b"m"), ..Default::default() };
    open_tables(Engine::Fjall, dir, &options).expect("intact")
}

/// Spreads consecutive numbers over 50 conversations.
fn key(number: u32) -> Bytes {
    format!("m{:02}{number:08}", number % 50).into()
}

fn text(number: u32) -> Bytes {
    format!("message {number}: {}", "the same few words again, ".repeat(8)).into()
}

fn write(tables: &dyn Tables, numbers: Range<u32>, value: impl Fn(u32) -> Option<Bytes>) {
    let changes = numbers.map(|number| RowChange { key: key(number), value: value(number) });
    tables.write(Batch { changes: changes.collect() }).expect("written");
    tables.flush().expect("flushed");
}

/// Returns the size of each file that holds packs.
fn pack_files(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let entries = std::fs::read_dir(dir.join("packs/tables")).expect("readable").flatten();
    entries.map(|entry| (entry.path(), entry.metadata().expect("exists").len())).collect()
}

/// Returns every value that the packs hold.
fn packed_values(dir: &Path) -> Vec<u8> {
    let claimed = TablesDir::claim(dir, &Marker::read(dir).expect("intact")).expect("free");
    let packs = FjallTables::open(Arc::new(claimed), TreeKind::Packs, &TreeCaches::new(1 << 20));
    let packs = packs.expect("intact");
    let stored = packs.scan(all_keys(), Direction::Ascending, usize::MAX).expect("readable");
    stored.iter().flat_map(|(_, pack)| decompress(pack).expect("valid")).collect()
}

#[test]
fn values_are_compressed_and_written_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let tables = open(dir.path());
    write(&*tables, 0..1000, |number| Some(text(number)));
    let first = pack_files(dir.path());
    assert!(first.values().sum::<u64>() < 1000 * text(0).len() as u64 / 4, "{first:?}");
    for batch in 1..20 {
        write(&*tables, batch * 1000..batch * 1000 + 200, |number| Some(text(number)));
    }
    drop(tables);
    let tables = open(dir.path());
    assert!(first.keys().all(|file| file.exists()), "the first file was not merged");
    assert_eq!(pack_files(dir.path()).len(), 20);
    write(&*tables, 50_000..50_001, |number| Some(text(number)));
    for number in [0, 999, 19_199, 50_000] {
        assert_eq!(tables.get(&key(number)).expect("readable"), Some(text(number)));
    }
}

#[test]
fn compaction_removes_replaced_and_deleted_values_and_keeps_their_neighbours() {
    let dir = tempfile::tempdir().expect("a directory");
    let tables = open(dir.path());
    write(&*tables, 0..2000, |number| Some(text(number)));
    write(&*tables, 7..8, |_| Some("erased".into()));
    write(&*tables, 1000..2000, |_| None);
    tables.compact().expect("compacted");
    let rows = tables.scan(all_keys(), Direction::Ascending, usize::MAX).expect("readable");
    let expected = (0..1000).map(|it| (key(it), if it == 7 { "erased".into() } else { text(it) }));
    assert_eq!(BTreeMap::from_iter(rows), BTreeMap::from_iter(expected));
    drop(tables);
    let values = String::from_utf8_lossy(&packed_values(dir.path())).into_owned();
    assert_eq!((values.matches("message ").count(), values.contains("message 7:")), (999, false));

    let tables = open(dir.path());
    write(&*tables, 0..1000, |_| None);
    tables.compact().expect("compacted");
    assert_eq!(pack_files(dir.path()).len(), 0);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a compaction blocks until the view is dropped")]
fn view_keeps_its_values_during_a_compaction() {
    let dir = tempfile::tempdir().expect("a directory");
    let tables = open(dir.path());
    write(&*tables, 0..500, |number| Some(text(number)));
    let mut view = tables.view(all_keys()).expect("readable");
    write(&*tables, 0..500, |_| None);
    std::thread::scope(|scope| {
        let compaction = scope.spawn(|| tables.compact());
        std::thread::sleep(std::time::Duration::from_millis(200));
        assert_eq!(std::iter::from_fn(|| view.next().expect("readable")).count(), 500);
        drop(view);
        compaction.join().expect("no panic").expect("compacted");
    });
}

#[test]
fn forged_pointer_is_corruption() {
    for forged in
        [Pointer { pack: 0, index: 1 }.encode(), Pointer { pack: 9, index: 0 }.encode(), "x".into()]
    {
        let dir = tempfile::tempdir().expect("a directory");
        write(&*open(dir.path()), 0..2, |number| Some(text(number)));
        write(&*open_raw_tables(dir.path()).expect("intact").1, 0..1, |_| Some(forged.clone()));
        let read = open(dir.path()).get(&key(0));
        assert!(matches!(read, Err(StoreError::Corrupt { .. })), "{read:?}");
        assert!(are_suspect(dir.path()));
    }
}

#[test]
fn large_value_shares_its_pack_with_no_other() {
    let dir = tempfile::tempdir().expect("a directory");
    let value = |number| Some(vec![7; if number == 2 { 380_000 } else { 50 }].into());
    write(&*open(dir.path()), 0..5, value);
    let (_, rows) = open_raw_tables(dir.path()).expect("intact");
    let pack = |number| Some(Pointer::decode(&rows.get(&key(number)).ok()??)?.pack);
    assert_eq!([0, 1, 2, 3, 4].map(pack), [0, 0, 1, 2, 2].map(Some));
}
