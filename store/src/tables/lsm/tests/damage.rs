//! Damages the files in every possible place, and checks that no read ever returns a wrong row.

use super::super::block::Entry;
use super::super::manifest::RunContents;
use super::super::storage::file_name;
use super::*;

const BATCHES: u8 = 4;

fn replicated_options() -> TablesOptions {
    TablesOptions { has_replicas: true, ..options() }
}

/// Tables with several runs, in which later batches replace and delete rows of earlier ones.
fn filled_disk(options: &TablesOptions) -> MemoryDisk {
    let disk = new_disk();
    let tables = try_open(&disk, options).expect("new");
    (0..BATCHES).for_each(|number| tables.write(numbered_batch(number)).expect("written"));
    disk
}

/// Reads every key that was ever written. Each read must return the right value. Only the read of a
/// key in `lost` is allowed to fail.
fn assert_right_or_lost(tables: &LsmTables, rows: &Rows, lost: &[KeyRange]) {
    for RowChange { key, .. } in (0..=BATCHES).flat_map(|number| numbered_batch(number).changes) {
        match tables.get(&key) {
            Ok(value) => assert_eq!(value.as_ref(), rows.get(&key), "{key:?}"),
            Err(error) => assert!(error.is_damage() && lost.iter().any(|it| it.contains(&key))),
        }
    }
}

fn repair_from(tables: &LsmTables, rows: &Rows) -> Result<(), StoreError> {
    for range in tables.lost_ranges()? {
        let mut right = Vec::from_iter(rows.clone());
        right.retain(|(key, _)| range.contains(key));
        tables.repair(&range, &mut right.into_iter().map(Ok))?;
    }
    Ok(())
}

/// Reads everything, as the scrub does, and returns what is lost.
fn scrub(tables: &LsmTables) -> Result<Vec<KeyRange>, StoreError> {
    drop(all_rows(tables));
    tables.lost_ranges()
}

fn assert_repairable(disk: &MemoryDisk, options: &TablesOptions) {
    let rows = rows_after(BATCHES);
    let tables = try_open(disk, options).expect("one damaged file does not keep the tables closed");
    let lost = scrub(&tables).expect("salvaged");
    assert!(lost.iter().all(|range| !(LAYOUT.is_vital)(&range.start)), "{lost:?}");
    assert_right_or_lost(&tables, &rows, &lost);
    // The lost block may have held the newest version of a row, while an older run still has an
    // outdated version. Check that neither merges, erasure nor a restart make the outdated version
    // readable.
    while merge_step(&tables).expect("merged") {}
    tables.compact().expect("compacted");
    let tables = try_open(&disk.power_loss(1), options).expect("intact");
    assert_eq!(tables.lost_ranges().as_ref(), Ok(&lost));
    assert_right_or_lost(&tables, &rows, &lost);

    repair_from(&tables, &rows).expect("repaired");
    assert_eq!(all_rows(&tables).as_ref(), Ok(&rows));
    assert!(!tables.has_damage());
    tables.compact().expect("compacted");
    assert_erased(&tables, &rows);
}

#[test]
fn any_flipped_bit_and_any_short_or_missing_file_costs_only_a_range() {
    let options = TablesOptions { cipher: Some(new_cipher()), ..replicated_options() };
    let intact = filled_disk(&options);
    for name in intact.list().expect("readable") {
        let contents = intact.contents(&name).expect("listed");
        assert!(!contents.windows(6).any(|bytes| bytes == b"secret"), "{name} is encrypted");
        // Flip a bit every `step` bytes. Every block, filter and index is longer than that, so each
        // one is hit.
        let step = if parse_file_name(&name).is_some() { 29 } else { 499 };
        for offset in (0..contents.len() as u64).step_by(step) {
            let disk = intact.copy();
            disk.flip_bits(&name, offset, 1 << (offset % 8)).expect("in the file");
            assert_repairable(&disk, &options);
        }
        let disk = intact.copy();
        disk.put(&name, contents[..contents.len() / 2].to_vec());
        assert_repairable(&disk, &options);
        let disk = intact.copy();
        disk.remove(&name).expect("listed");
        assert_repairable(&disk, &options);
    }
    let other_key = TablesOptions { cipher: Some(new_cipher()), ..options };
    assert!(matches!(try_open(&intact, &other_key), Err(StoreError::WrongKey { .. })));
}

#[test]
fn tables_stay_closed_without_a_manifest_or_without_the_only_copy_of_a_file() {
    let disk = filled_disk(&options());
    disk.remove(&file_name(1)).expect("written");
    assert!(matches!(try_open(&disk, &options()), Err(StoreError::Corrupt { .. })));

    let disk = filled_disk(&options());
    MANIFEST_FILES.iter().for_each(|(name, _)| disk.flip_bits(name, 3, 1).expect("written"));
    assert!(matches!(try_open(&disk, &replicated_options()), Err(StoreError::Corrupt { .. })));
}

#[test]
fn batch_and_backup_go_on_when_a_batch_meets_the_damage_first() {
    let intact = filled_disk(&options());
    for name in intact.list().expect("readable").iter().filter(|it| it.ends_with(".sst")) {
        let disk = intact.copy();
        let mut mirror = Mirror::default();
        mirror.update(checkpoint(&open(&disk)));
        disk.flip_bits(name, 0, 1).expect("in the file");
        let tables = open(&disk);
        tables.write(numbered_batch(BATCHES)).expect("damage does not fail a batch");
        let rows = rows_after(BATCHES + 1);
        assert_right_or_lost(&tables, &rows, &scrub(&tables).expect("salvaged"));
        repair_from(&tables, &rows).expect("repaired");
        assert_eq!(all_rows(&tables).as_ref(), Ok(&rows));
        mirror.update(checkpoint(&tables));
        assert_eq!(mirror.rows, rows);
    }
}

#[test]
fn crash_at_any_operation_of_a_repair_shows_no_wrong_row() {
    let rows = rows_after(BATCHES);
    let damaged = filled_disk(&options());
    let newest = open(&damaged).tree.current().files().map(|file| file.sst.id()).max();
    damaged.flip_bits(&file_name(newest.expect("written") - 1), 0, 1).expect("in the file");
    for operations in 0.. {
        let disk = damaged.copy();
        let tables = open(&disk);
        disk.stop_after(operations);
        if scrub(&tables).and_then(|_| repair_from(&tables, &rows)).is_ok() {
            return assert!(operations > 20, "the repair has {operations} operations");
        }
        let tables = open(&disk.power_loss(operations));
        assert_right_or_lost(&tables, &rows, &scrub(&tables).expect("salvaged"));
        repair_from(&tables, &rows).expect("repaired");
        assert_eq!(all_rows(&tables).as_ref(), Ok(&rows));
    }
}

#[test]
fn scan_succeeds_if_it_ends_before_the_lost_range() {
    let tables = open(&filled_disk(&options()));
    tables.mark_lost(&KeyRange::with_prefix(&[1])).expect("marked");
    for direction in [Direction::Ascending, Direction::Descending] {
        assert_eq!(tables.scan(KeyRange::all(), direction, 2).expect("readable").len(), 2);
        assert!(tables.scan(KeyRange::all(), direction, 100).is_err_and(|error| error.is_damage()));
    }
}

#[test]
fn scrub_finds_a_filter_that_hides_a_row_and_no_row_is_lost() {
    let disk = new_disk();
    let tables = open(&disk);
    let mut writer = tables.tree.lock_writer().expect("intact");
    let mut batch = Batch::new();
    batch.put(vec![1, 0, 0], "row");
    let mut manifest = tables.tree.ingest(&mut writer, batch.changes()).expect("written");
    let mut forged =
        output::RunWriter::new(&tables.tree.storage, &mut writer.file_set, RunContents::History);
    let entry = Entry { key: &[1, 0, 0], value: Some(b"row"), written: 1, erased: 0 };
    forged.add(entry, KeyHash::new(b"another key")).expect("written");
    manifest.runs[0].files = forged.finish().expect("written");
    tables.tree.commit_generation(&mut writer, manifest).expect("saved");
    drop(writer);
    assert_eq!(tables.get(&[1, 0, 0]), Ok(None), "the filter hides the row");

    assert_eq!(scrub(&tables), Ok(Vec::new()));
    assert_eq!(tables.get(&[1, 0, 0]), Ok(Some("row".into())));
}

/// Opens a copy of the files of `tables`, with `plain` as its manifest.
fn open_with_manifest(disk: &MemoryDisk, tables: &LsmTables, plain: &[u8]) -> LsmTables {
    let mut sealed = Vec::new();
    tables.tree.storage.seal(MANIFEST_FILE, plain, &mut sealed);
    let copy = disk.copy();
    copy.put(MANIFEST_FILE, sealed);
    open(&copy)
}

#[test]
fn manifest_of_0_2_gets_vital_rows_and_mixed_runs() {
    let disk = filled_disk(&options());
    let tables = open(&disk);
    let without_extension = postcard::to_stdvec(&*tables.tree.current()).expect("encoded");
    let reopened = open_with_manifest(&disk, &tables, &without_extension);
    assert_eq!(reopened.tree.current().vital_rows, tables.tree.current().vital_rows);
    assert!(reopened.tree.current().runs.iter().all(|run| run.contents == RunContents::Mixed));
    reopened.write(numbered_batch(BATCHES)).expect("written");
    while merge_step(&reopened).expect("merged") {}
    assert_right_or_lost(&reopened, &rows_after(BATCHES + 1), &[]);
}

#[test]
fn manifest_of_0_3_keeps_its_lost_ranges() {
    let disk = filled_disk(&options());
    let tables = open(&disk);
    tables.mark_lost(&KeyRange::with_prefix(&[1])).expect("marked");
    let with_prefix = [vec![0xff; 10], tables.tree.current().encode()].concat();
    let reopened = open_with_manifest(&disk, &tables, &with_prefix);
    assert_eq!(reopened.tree.current().lost_in(&KeyRange::all()), [KeyRange::with_prefix(&[1])]);
}

/// Returns tables with three rows, two of which are damaged. The first and the last row in key
/// order are history rows. They are in the only history file, which is damaged. The row between
/// them is not a history row, and is intact.
fn tables_with_lost_history() -> LsmTables {
    let disk = new_disk();
    let mut batch = Batch::new();
    [0, 1, 2].into_iter().for_each(|kind| batch.put(vec![1, kind, 0], "row"));
    let tables = open(&disk);
    tables.write(batch).expect("written");
    let history = tables.tree.current().runs[1].files[0].sst.id();
    drop(tables);
    disk.flip_bits(&file_name(history), 0, 1).expect("in the file");
    let tables = open(&disk);
    scrub(&tables).expect("salvaged");
    tables
}

#[test]
fn bad_block_of_history_costs_no_other_rows() {
    let tables = tables_with_lost_history();
    assert_eq!(tables.get(&[1, 1, 0]), Ok(Some("row".into())));
    assert!(tables.get(&[1, 0, 0]).is_err() && tables.get(&[1, 2, 0]).is_err());
}

#[test]
fn deleting_a_lost_row_outdates_the_summaries_and_adding_a_row_does_not() {
    let tables = tables_with_lost_history();
    let mut addition = Batch::new();
    addition.put(vec![1, 0, 1], "new");
    tables.write(addition).expect("written");
    assert!(!checkpoint(&tables).has_outdated_summaries());
    let mut deletion = Batch::new();
    deletion.delete(vec![1, 0, 0]);
    tables.write(deletion).expect("written");
    assert!(checkpoint(&tables).has_outdated_summaries());
    repair_from(&tables, &Rows::new()).expect("repaired");
    assert!(!checkpoint(&tables).has_outdated_summaries());
}
