//! Tests the I/O cost of the engine's operations. The tests count the bytes that an operation reads
//! and writes, first with few stored messages and then with nine times as many.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::disk::DiskTraffic;

const MESSAGES_PER_CONVERSATION: u8 = 60;
const FILE_BYTES: u64 = 64 << 10;

fn key(conversation: u16, seq: u8) -> Vec<u8> {
    vec![10 + (conversation % 16) as u8, (conversation / 16) as u8, seq]
}

fn messages(conversations: Range<u16>, seq: u8) -> Batch {
    let mut batch = Batch::new();
    for key in conversations.map(|conversation| key(conversation, seq)) {
        let word = |number: u8| xxh3_64(&[&key[..], &[number]].concat());
        batch.put(key.clone(), format!("secret {:?}", [0, 1, 2, 3, 4].map(word)));
    }
    batch
}

/// Tables that hold several conversations. Each write batch added only one message to each
/// conversation, as happens when conversations are written slowly.
struct History {
    disk: MemoryDisk,
    options: TablesOptions,
}

impl History {
    fn new(conversations: u16) -> Self {
        let options =
            TablesOptions { file_bytes: FILE_BYTES, cipher: Some(new_cipher()), ..options() };
        let history = Self { disk: new_disk(), options };
        history.measure(|tables| {
            for seq in 0..MESSAGES_PER_CONVERSATION {
                tables.write(messages(0..conversations, seq)).expect("written");
                while merge_step(tables).expect("merged") {}
            }
        });
        history
    }

    /// Runs `job` after a restart, so that nothing is cached.
    fn measure(&self, job: impl FnOnce(&LsmTables)) -> DiskTraffic {
        let tables = try_open(&self.disk, &self.options).expect("intact");
        self.disk.take_traffic();
        job(&tables);
        self.disk.take_traffic()
    }
}

#[test]
fn jobs_cost_what_they_touch_whatever_is_stored() {
    for conversations in [50, 450] {
        let history = History::new(conversations);
        let stored = history.disk.used();

        let page = history.measure(|tables| {
            let range = KeyRange::with_prefix(&key(7, 0)[..2]);
            let rows = tables.scan(range, Direction::Descending, 50).expect("readable");
            assert!(rows.iter().map(|(key, _)| key[2]).eq((10..MESSAGES_PER_CONVERSATION).rev()));
        });
        assert!(page.read_bytes < 48 << 10, "{page:?}");

        let mut mirror = Mirror::default();
        let everything = history.measure(|tables| mirror.update(checkpoint(tables)));
        assert!(everything.read_bytes <= stored, "{everything:?} of {stored}");

        let idle = history.measure(|tables| {
            assert_eq!(checkpoint(tables).summaries().len(), 16);
            mirror.update(checkpoint(tables));
            tables.compact().expect("compacted");
        });
        assert_eq!(idle, DiskTraffic::default());

        history.measure(|tables| {
            let mut batch = messages(0..10, MESSAGES_PER_CONVERSATION);
            batch.delete(key(7, 3));
            tables.write(batch).expect("written");
        });
        let changes = history.measure(|tables| mirror.update(checkpoint(tables)));
        assert!(changes.read_bytes < 2 << 10, "{changes:?}");

        let erasure = history.measure(|tables| tables.compact().expect("compacted"));
        assert!(
            erasure.written_bytes < FILE_BYTES && erasure.read_bytes < 2 * FILE_BYTES,
            "{erasure:?}"
        );
        history.measure(|tables| assert_erased(tables, &mirror.rows));
    }
}

#[test]
fn erasure_in_every_file_needs_room_for_one_file() {
    let history = History::new(150);
    history.measure(|tables| {
        let mut batch = Batch::new();
        (0..150).for_each(|conversation| batch.delete(key(conversation, 0)));
        tables.write(batch).expect("written");
        history.disk.set_capacity(history.disk.used() + FILE_BYTES);
        tables.compact().expect("there is room");
        assert_erased(tables, &all_rows(tables).expect("readable"));
    });
}

#[test]
fn deleting_all_rows_leaves_no_files() {
    let history = History::new(50);
    history.measure(|tables| {
        let mut batch = Batch::new();
        all_rows(tables).expect("readable").into_keys().for_each(|key| batch.delete(key));
        tables.write(batch).expect("written");
        history.disk.take_traffic();
        assert_eq!(tables.scan(KeyRange::all(), Direction::Ascending, 1), Ok(Vec::new()));
        assert_eq!(history.disk.take_traffic().read_bytes, 0, "a scan reads no tombstones");
        tables.compact().expect("compacted");
    });
    assert_eq!(history.disk.list().expect("readable"), MANIFEST_FILES.map(|(name, _)| name));
}

#[test]
fn reads_cross_the_blocks_and_sections_of_a_file() {
    let tables =
        try_open(&new_disk(), &TablesOptions { file_bytes: 8 << 20, ..options() }).expect("new");
    let batch = Batch { changes: (0..7).flat_map(|seq| messages(0..700, seq).changes).collect() };
    tables.write(batch).expect("written");
    let rows = all_rows(&tables).expect("readable");
    assert_reads(&tables, &rows, &KeyRange::all());
    for (key, value) in &rows {
        assert_eq!(tables.get(key).expect("readable").as_ref(), Some(value));
        let before = KeyRange::new(key.slice(..2), key.clone());
        assert_eq!(
            tables.scan(before, Direction::Descending, 9).expect("readable").len(),
            key[2].into()
        );
    }
}

#[test]
fn erasing_a_row_of_state_rewrites_no_history() {
    let history = History::new(150);
    let rename = |tables: &LsmTables, name: &str| {
        let mut batch = Batch::new();
        batch.put(vec![1, 1, 0], format!("secret {name}"));
        // Add rows whose keys sort before and after the name's key. They also make the run that
        // holds the name due for a merge.
        (0..150).for_each(|number| batch.put(vec![number % 3, 0, number], format!("{name} wrote")));
        tables.write(batch).expect("written");
        while merge_step(tables).expect("merged") {}
    };
    history.measure(|tables| {
        ["Ann", "Anne", "Anna"].into_iter().for_each(|name| rename(tables, name))
    });
    history.measure(|tables| {
        tables.compact().expect("compacted");
        let history_files = || {
            let manifest = tables.tree.current();
            let runs = manifest.runs[manifest.state_runs()..].iter();
            Vec::from_iter(runs.flat_map(|run| &run.files).map(|file| file.sst.id()))
        };
        let before = history_files();
        let mut batch = Batch::new();
        batch.put(vec![1, 1, 0], "secret Annie");
        tables.write(batch).expect("written");
        tables.compact().expect("compacted");
        assert_eq!(history_files(), before);
        assert_erased(tables, &all_rows(tables).expect("readable"));
    });
}

#[test]
fn scan_of_state_reads_no_file_of_history() {
    let layout = RowLayout { prefix_len: |_| None, ..LAYOUT };
    let history = History { disk: new_disk(), options: TablesOptions { layout, ..options() } };
    let mut batch = Batch::new();
    [0, 2].into_iter().for_each(|kind| batch.put(vec![1, kind, 0], "history"));
    history.measure(|tables| tables.write(batch).expect("written"));
    let traffic = history.measure(|tables| {
        let state = KeyRange::with_prefix(&[1, 1]);
        assert_eq!(tables.scan(state, Direction::Ascending, 1), Ok(Vec::new()));
    });
    assert_eq!(traffic.read_bytes, 0);
}

/// Returns a batch with one state row (a row that is not message history) per conversation, for 250
/// conversations in each of three partitions.
fn state_rows(version: u8) -> Batch {
    let mut batch = Batch::new();
    for key in (0..3).flat_map(|partition| (0..250).map(move |id| vec![partition, 1, id])) {
        let word = |number: u8| xxh3_64(&[&key[..], &[version, number]].concat()).to_be_bytes();
        batch.put(key.clone(), [0, 1, 2, 3, 4, 5, 6, 7].map(word).concat());
    }
    batch
}

fn tables_of_state() -> History {
    History { disk: new_disk(), options: TablesOptions { file_bytes: 8 << 20, ..options() } }
}

#[test]
fn row_of_state_is_read_from_a_small_block_also_after_a_merge() {
    let history = tables_of_state();
    let assert_small_read = || {
        let traffic = history.measure(|tables| {
            // The first read caches the file's filter and indexes.
            tables.get(&[0, 1, 0]).expect("readable");
            history.disk.take_traffic();
            assert!(tables.get(&[1, 1, 100]).expect("readable").is_some());
        });
        assert!((1..1200).contains(&traffic.read_bytes), "{traffic:?}");
    };
    history.measure(|tables| tables.write(state_rows(0)).expect("written"));
    assert_small_read();
    history.measure(|tables| {
        (1..3).for_each(|version| tables.write(state_rows(version)).expect("written"));
        while merge_step(tables).expect("merged") {}
        assert_eq!(tables.stats().runs, 1);
    });
    assert_small_read();
}

#[test]
fn batch_does_not_read_again_what_its_writer_has_read() {
    let history = tables_of_state();
    history.measure(|tables| tables.write(state_rows(0)).expect("written"));
    let traffic = history.measure(|tables| {
        let batch = state_rows(1);
        for change in batch.changes() {
            tables.get(&change.key).expect("readable");
        }
        history.disk.take_traffic();
        tables.write(batch).expect("written");
    });
    assert_eq!(traffic.read_bytes, 0);
}
