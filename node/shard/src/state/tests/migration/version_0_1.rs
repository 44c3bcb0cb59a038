//! Tests the conversion of the rows of version 0.1. Converting the rows and then applying a log
//! entry must give the same rows as applying the entry in 0.1 and then converting.
//!
//! `log_of_0_1.txt` holds log entries. Each is followed by the rows that the state machine wrote
//! and deleted for it, in the format of 0.1. Everything is in hex. The file never changes.

use std::collections::BTreeMap;

use proto::keys;
use proto::migration::RowConverter;

use crate::state::tests::costs::channel_with_authors;
use crate::state::tests::*;

fn from_hex(text: &str) -> Bytes {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Calls `check` with each log entry, and with all rows that version 0.1 had after applying it.
fn for_each_entry(mut check: impl FnMut(Bytes, Vec<Row>)) {
    let mut rows = BTreeMap::new();
    for block in include_str!("log_of_0_1.txt").split("\n\n") {
        let mut lines = block.lines();
        let entry = from_hex(lines.next().expect("an entry"));
        for line in lines {
            match line.split_once('=') {
                Some((key, value)) => rows.insert(from_hex(key), from_hex(value)),
                None => rows.remove(&from_hex(line)),
            };
        }
        check(entry, rows.clone().into_iter().collect());
    }
}

fn convert(rows: &[Row]) -> Vec<Row> {
    let mut converter = RowConverter::default();
    let mut converted = Vec::new();
    for (key, value) in rows.iter().cloned() {
        converted.extend(converter.convert(key, value).expect("a valid row"));
    }
    converted.sort();
    converted
}

#[test]
fn replicas_agree_at_whichever_index_they_are_converted() {
    let mut shard = TestShard::new();
    for_each_entry(|entry, rows| {
        shard.apply(&[entry]).expect("applied");
        assert_eq!(convert(&rows), shard.rows(), "before index {}", shard.next_index());
    });
}

#[test]
fn staged_snapshot_is_converted_whatever_is_left_of_the_rows_in_place() {
    let staged = |rows: &[Row]| -> Vec<Row> {
        rows.iter().map(|(key, value)| (keys::staging(GROUP, key), value.clone())).collect()
    };
    let mut states = Vec::new();
    for_each_entry(|_, rows| states.push(rows));
    let last = states.last().expect("the log is not empty");
    for (deleted, snapshot) in states.iter().enumerate() {
        let mut rows = [&last[deleted..], &staged(snapshot)].concat();
        rows.sort();
        let mut converted = convert(&rows);
        converted.retain(|(key, _)| keys::staging_range(GROUP).contains(key));
        assert_eq!(converted, staged(&convert(snapshot)));
    }
}

#[test]
fn view_of_a_channel_that_version_0_1_imported_is_bounded() {
    let [few, many] = [200, 3000].map(|authors| {
        let (shard, tables) = channel_with_authors(authors, true);
        shard.reader().view(team(), &[&user("bob")]).expect("no error").expect("it exists");
        tables.take_rows_read()
    });
    assert_eq!(few, many);
}
