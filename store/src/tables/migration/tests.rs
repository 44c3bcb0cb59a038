//! Tests the order of the migration's steps. Real data of version 0.1 is in the frozen archive in
//! `cli/tests`.

use std::cell::Cell;

use bytes::Bytes;

use super::*;
use crate::tables::{Direction, open_tables};

const ROWS: u8 = 40;

fn rows() -> Vec<Row> {
    (0..ROWS).map(|number| (vec![0, number, 0x10].into(), vec![number; 300].into())).collect()
}

fn write_old_files(path: &Path, engine: Engine) {
    if engine == Engine::Sled {
        let database = sled::open(path.join(OLD_ROWS_DIR)).expect("new");
        for (key, value) in rows() {
            database.insert(key, &value[..]).expect("written");
        }
        database.flush().expect("flushed");
    } else {
        let tree = fjall::open_tree(&path.join(OLD_ROWS_DIR)).expect("new");
        let mut run = tree.ingestion().expect("started");
        rows().iter().for_each(|(key, value)| run.write(&key[..], &value[..]).expect("written"));
        run.finish().expect("written");
    }
}

fn old_tables(engine: Engine) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    write_old_files(dir.path(), engine);
    let name = if engine == Engine::Sled { "sled" } else { "fjall" };
    std::fs::write(dir.path().join("tables"), format!("synod-tables 9 {name} plain\n"))
        .expect("written");
    dir
}

fn open_and_read(
    path: &Path,
    engine: Engine,
    convert_rows: ConvertRows,
) -> Result<Vec<Row>, StoreError> {
    let options =
        TablesOptions { write_buffer_bytes: 2000, convert_rows, ..TablesOptions::default() };
    open_tables(engine, path, &options)?.scan(KeyRange::all(), Direction::Ascending, usize::MAX)
}

/// A view that passes each result of another view, including the final `None`, through a function.
struct Mapped(Box<dyn RowView>, fn(NextRow) -> NextRow);
type NextRow = Result<Option<Row>, StoreError>;

impl RowView for Mapped {
    fn next(&mut self) -> NextRow {
        self.1(self.0.next())
    }
}

#[test]
fn interrupted_migration_starts_again_and_converts_once() {
    thread_local!(static ROWS_LEFT: Cell<u8> = const { Cell::new(0) });
    let stop_midway: ConvertRows = |rows| {
        Box::new(Mapped(rows, |row| {
            ROWS_LEFT.set(ROWS_LEFT.get().checked_sub(1).ok_or(StoreError::Closed)?);
            Ok(row?.map(|(key, value)| (key.slice(..2), value)))
        }))
    };
    for engine in [Engine::Lsm, Engine::Sled] {
        let dir = old_tables(engine);
        for rows_left in [0, ROWS / 2, ROWS] {
            ROWS_LEFT.set(rows_left);
            assert_eq!(open_and_read(dir.path(), engine, stop_midway), Err(StoreError::Closed));
        }
        // A process that is killed during the migration would also leave a partial copy behind, so
        // create one.
        std::fs::create_dir_all(dir.path().join("rows")).expect("created");
        std::fs::write(dir.path().join("rows/manifest"), "torn").expect("written");
        assert_eq!(open_and_read(dir.path(), engine, |rows| rows), Ok(rows()));
        // Put the old files back, as if the process had died after replacing the marker but before
        // removing them.
        write_old_files(dir.path(), engine);
        assert_eq!(open_and_read(dir.path(), engine, stop_midway), Ok(rows()));
        assert!(
            !dir.path().join(OLD_ROWS_DIR).exists() && !dir.path().join(OLD_PACKS_DIR).exists()
        );
    }
}

#[test]
fn old_files_stay_if_the_copy_lacks_rows() {
    let dir = old_tables(Engine::Lsm);
    let one_key: ConvertRows =
        |rows| Box::new(Mapped(rows, |row| Ok(row?.map(|(_, value)| (Bytes::from("key"), value)))));
    let error = open_and_read(dir.path(), Engine::Lsm, one_key).expect_err("rows are lost");
    assert!(error.to_string().contains("0.1 are unchanged"), "{error}");
    assert_eq!(open_and_read(dir.path(), Engine::Lsm, |rows| rows), Ok(rows()));
}

#[test]
fn migration_needs_room_for_a_copy() {
    let dir = old_tables(Engine::Lsm);
    let error = check_space(dir.path(), 300 * u64::from(ROWS)).expect_err("too little");
    assert!(error.to_string().contains("free some space"), "{error}");
    check_space(dir.path(), 1 << 20).expect("enough");
}
