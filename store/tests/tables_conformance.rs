//! Conformance suite for the `Tables` trait, run on every engine with and without encryption.
//! Crashes are covered by `tables_crash.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::tables::{EngineVariant, all_rows, drain, full_range, put};
use store::{Batch, Direction, KeyRange, StoreError, Tables, open_tables};

fn open_fresh(variant: EngineVariant) -> (tempfile::TempDir, Arc<dyn Tables>) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let tables = variant.open(dir.path());
    (dir, tables)
}

fn keys(rows: &[store::Row]) -> Vec<String> {
    rows.iter().map(|(key, _)| String::from_utf8_lossy(key).into_owned()).collect()
}

fn row_is_readable_until_deleted(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    assert_eq!(tables.get(b"a").expect("read"), None);
    put(&*tables, "a", "1");
    put(&*tables, "a", "2");
    assert_eq!(tables.get(b"a").expect("read").as_deref(), Some(b"2".as_slice()));
    let mut batch = Batch::new();
    batch.delete("a");
    batch.delete("never there");
    tables.write(batch).expect("written");
    assert_eq!(tables.get(b"a").expect("read"), None);
    assert!(all_rows(&*tables).is_empty());
}

fn empty_value_is_stored_and_empty_batch_is_a_no_op(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    put(&*tables, "empty", "");
    tables.write(Batch::new()).expect("written");
    assert_eq!(tables.get(b"empty").expect("read").as_deref(), Some(b"".as_slice()));
    assert_eq!(keys(&all_rows(&*tables)), ["empty"]);
}

fn last_change_of_a_key_in_a_batch_wins(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    let mut batch = Batch::new();
    batch.put("kept", "1");
    batch.delete("kept");
    batch.put("kept", "2");
    batch.put("gone", "1");
    batch.delete("gone");
    tables.write(batch).expect("written");
    assert_eq!(tables.get(b"kept").expect("read").as_deref(), Some(b"2".as_slice()));
    assert_eq!(tables.get(b"gone").expect("read"), None);
}

fn scans_respect_direction_bounds_and_limit(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    for key in ["d", "a", "c", "b", "aa", "b\u{0}"] {
        put(&*tables, key, key);
    }
    let scan = |start: &'static str, end: &'static str, direction, rows_max| {
        keys(&tables.scan(KeyRange::new(start, end), direction, rows_max).expect("scanned"))
    };
    use Direction::{Ascending, Descending};
    assert_eq!(scan("a", "z", Ascending, 100), ["a", "aa", "b", "b\u{0}", "c", "d"]);
    assert_eq!(scan("a", "z", Descending, 100), ["d", "c", "b\u{0}", "b", "aa", "a"]);
    assert_eq!(scan("aa", "c", Ascending, 100), ["aa", "b", "b\u{0}"], "end is exclusive");
    assert_eq!(scan("aa", "c", Descending, 2), ["b\u{0}", "b"]);
    assert_eq!(scan("a", "z", Ascending, 1), ["a"]);
    assert_eq!(scan("a", "z", Ascending, 0), [""; 0]);
    assert_eq!(scan("b", "b", Ascending, 9), [""; 0], "an empty range");
    assert_eq!(scan("c", "a", Descending, 9), [""; 0], "a range from high to low is empty");
    assert_eq!(scan("x", "z", Ascending, 9), [""; 0], "no row in range");
}

fn keys_are_ordered_as_bytes(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    let mut expected: Vec<Vec<u8>> =
        (0..=255u8).flat_map(|a| [vec![a], vec![a, 0], vec![a, 255]]).collect();
    let mut batch = Batch::new();
    for key in expected.iter().rev() {
        batch.put(key.clone(), key.clone());
    }
    tables.write(batch).expect("written");
    expected.sort();
    let found = tables.scan(KeyRange::new(vec![0], vec![255; 9]), Direction::Ascending, 1000);
    let found: Vec<Vec<u8>> = found.expect("scanned").iter().map(|(key, _)| key.to_vec()).collect();
    assert_eq!(found, expected);
}

fn large_keys_and_values_round_trip(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    let key = vec![7; store::tables::KEY_BYTES_MAX];
    let value: Vec<u8> = (0..3_000_000u32).map(|i| (i % 251) as u8).collect();
    let mut batch = Batch::new();
    batch.put(key.clone(), value.clone());
    batch.put("small", "1");
    tables.write(batch).expect("written");
    tables.flush().expect("flushed");
    assert!(tables.get(&key).expect("read").as_deref() == Some(value.as_slice()));
}

fn flushed_rows_survive_reopening(variant: EngineVariant) {
    if !variant.is_durable() {
        return;
    }
    let (dir, tables) = open_fresh(variant);
    put(&*tables, "stays", "1");
    put(&*tables, "goes", "1");
    tables.flush().expect("flushed");
    let mut batch = Batch::new();
    batch.delete("goes");
    batch.put("large", vec![3; 700_000]);
    tables.write(batch).expect("written");
    tables.flush().expect("flushed");
    let before = all_rows(&*tables);
    drop(tables);
    let tables = variant.open(dir.path());
    assert!(all_rows(&*tables) == before);
    assert_eq!(before.len(), 2);
}

fn directory_cannot_be_opened_twice(variant: EngineVariant) {
    if !variant.is_durable() {
        return;
    }
    let (dir, tables) = open_fresh(variant);
    let path = dir.path().join("tables");
    let options = store::TablesOptions::default();
    let error = open_tables(variant.engine, &path, &options).err().expect("accepted");
    assert!(matches!(error, StoreError::Locked { .. }), "{error:?}");
    drop(tables);
    drop(variant.open(dir.path()));
}

fn view_is_unaffected_by_later_writes(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    // Write more rows than a view reads in one chunk, so that the later writes fall between two
    // chunks.
    let mut batch = Batch::new();
    for i in 0..2000 {
        batch.put(format!("k{i:05}"), format!("old {i}"));
    }
    tables.write(batch).expect("written");
    let before = all_rows(&*tables);
    let mut view = tables.view(full_range()).expect("a view");
    let first = view.next().expect("read").expect("a row");
    assert_eq!(first, before[0]);

    let mut batch = Batch::new();
    for i in 0..2000 {
        match i % 4 {
            0 => batch.put(format!("k{i:05}"), "new"),
            1 => batch.delete(format!("k{i:05}")),
            2 => batch.put(format!("k{i:05}+"), "inserted"),
            _ => {}
        }
    }
    tables.write(batch).expect("written");
    put(&*tables, "k00000", "newer");
    tables.flush().expect("flushed");

    assert!(drain(&mut *view) == before[1..], "the view changed");
    assert!(view.next().expect("read").is_none(), "an exhausted view stays exhausted");
    let after = all_rows(&*tables);
    assert_eq!(after.len(), 2000, "500 deleted, 500 inserted");
    assert!(drain(&mut *tables.view(full_range()).expect("a view")) == after);
}

fn view_returns_only_its_range(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    for key in ["a", "b", "c", "d"] {
        put(&*tables, key, key);
    }
    let mut view = tables.view(KeyRange::new("b", "d")).expect("a view");
    let mut none = tables.view(KeyRange::new("d", "b")).expect("a view");
    for key in ["a", "bb", "d", "dd"] {
        put(&*tables, key, "later");
    }
    assert_eq!(keys(&drain(&mut *view)), ["b", "c"]);
    assert!(drain(&mut *none).is_empty());
}

/// Stops the writer thread, even when an assertion panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Every batch transfers an amount between two rows, so every consistent read finds the same sum.
fn readers_never_see_half_a_batch(variant: EngineVariant) {
    let (_dir, tables) = open_fresh(variant);
    const ROWS: u64 = 600;
    const INITIAL_BALANCE: u64 = 1000;
    let key = |row: u64| format!("r{row:04}");
    let mut batch = Batch::new();
    for row in 0..ROWS {
        batch.put(key(row), INITIAL_BALANCE.to_be_bytes().to_vec());
    }
    tables.write(batch).expect("written");
    let amount = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("8 bytes"));
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut balance = [INITIAL_BALANCE; ROWS as usize];
            let mut step = 0u64;
            while !done.load(Ordering::Relaxed) {
                step += 1;
                let from = step * 7 % ROWS;
                let to = step * 13 % ROWS;
                if from == to || balance[from as usize] == 0 {
                    continue;
                }
                balance[from as usize] -= 1;
                balance[to as usize] += 1;
                let mut batch = Batch::new();
                for row in [from, to] {
                    batch.put(key(row), balance[row as usize].to_be_bytes().to_vec());
                }
                tables.write(batch).expect("written");
            }
        });
        let _stop = StopOnDrop(&done);
        // Open one view early, and keep at least one unread view open at all times.
        let mut views = vec![tables.view(full_range()).expect("a view")];
        for read_number in 0..30 {
            let seen = match read_number % 3 {
                0 => all_rows(&*tables),
                1 => tables.scan(full_range(), Direction::Descending, 9999).expect("scanned"),
                _ => {
                    views.push(tables.view(full_range()).expect("a view"));
                    // Some views are read immediately, others only after many more writes.
                    let at = if read_number % 2 == 0 { 0 } else { views.len() - 1 };
                    drain(&mut *views.swap_remove(at))
                }
            };
            assert_eq!(seen.len() as u64, ROWS);
            let sum: u64 = seen.iter().map(|(_, value)| amount(value)).sum();
            assert_eq!(sum, ROWS * INITIAL_BALANCE, "read {read_number} saw half a batch");
        }
    });
}

macro_rules! suite {
    ($($name:ident: $engine:ident, $encrypted:literal;)*) => {$(
        mod $name {
            use super::EngineVariant;

            const KIND: EngineVariant = EngineVariant { engine: store::Engine::$engine, encrypted: $encrypted };

            suite!(@tests
                row_is_readable_until_deleted,
                empty_value_is_stored_and_empty_batch_is_a_no_op,
                last_change_of_a_key_in_a_batch_wins,
                scans_respect_direction_bounds_and_limit,
                keys_are_ordered_as_bytes,
                large_keys_and_values_round_trip,
                flushed_rows_survive_reopening,
                directory_cannot_be_opened_twice,
                view_is_unaffected_by_later_writes,
                view_returns_only_its_range,
                readers_never_see_half_a_batch,
            );
        }
    )*};
    (@tests $($test:ident,)*) => {$(
        #[test]
        fn $test() {
            super::$test(KIND);
        }
    )*};
}

suite! {
    lsm: Lsm, false;
    lsm_encrypted: Lsm, true;
    sled: Sled, false;
    sled_encrypted: Sled, true;
    memory: Memory, false;
    memory_encrypted: Memory, true;
}
