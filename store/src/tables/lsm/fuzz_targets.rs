//! Fuzz targets for the table engine's blocks and manifest.
//!
//! The engine decodes only bytes whose checksum has matched, and a fuzzer rarely guesses a checksum
//! or a zstd frame. So the targets add those to their input. Bad input must produce an error, never a
//! panic.

use std::sync::Arc;

use super::LsmTables;
use super::block::{Block, BlockBuilder, BlockOptions, Entry, compress};
use super::manifest::{MANIFEST_FILE, Manifest};
use crate::MemoryDisk;
use crate::tables::{Batch, Direction, KeyRange, Tables as _, TablesOptions};

/// Decodes `bytes` as a block. Also builds a block from `bytes`, using the first two bytes as the
/// lengths of the keys and of the values, and decodes that.
///
/// A block that decodes must be the same after it is encoded again.
pub fn table_block(bytes: &[u8]) {
    drop(Block::decode(bytes));
    let [keys_len, values_len, rest @ ..] = bytes else { return };
    let (keys, rest) = rest.split_at(rest.len().min((*keys_len).into()));
    let (values, random) = rest.split_at(rest.len().min((*values_len).into()));
    let level = BlockOptions::FOR_SIZE.compression_level;
    let encoded = [&compress(keys, level)[..], &compress(values, level), random].concat();
    let Some(block) = Block::decode(&encoded) else { return };
    assert!(block.nearest(random) < block.len());
    let mut builder = BlockBuilder::default();
    block.entries().for_each(|entry| builder.add(entry, random.len()));
    let again = builder.finish(level).and_then(|encoded| Block::decode(&encoded.bytes));
    let again = again.expect("the builder's output decodes");
    assert_eq!(Vec::<Entry<'_>>::from_iter(again.entries()), Vec::from_iter(block.entries()));
}

/// Opens tables with a few real files and with `bytes` as their manifest, and reads all rows.
pub fn table_manifest(bytes: &[u8]) {
    if let Some(manifest) = Manifest::decode(bytes) {
        assert!(Manifest::decode(&manifest.encode()).is_some(), "the encoder's output decodes");
    }
    let (disk, tables) = sample_tables();
    let mut sealed = Vec::new();
    tables.tree.storage.seal(MANIFEST_FILE, bytes, &mut sealed);
    drop(tables);
    disk.put(MANIFEST_FILE, sealed);
    let Ok(tables) = LsmTables::open(Arc::new(disk), &options(), None) else { return };
    drop((tables.get(b"b1"), tables.stats()));
    for direction in [Direction::Ascending, Direction::Descending] {
        drop(tables.scan(KeyRange::all(), direction, usize::MAX));
    }
    let mut rows = tables.view(KeyRange::all()).expect("opening a view reads nothing");
    while let Ok(Some(_)) = rows.next() {}
}

/// Returns valid inputs for [`table_manifest`]: without and with a lost range.
#[must_use]
pub fn table_manifest_seeds() -> Vec<Vec<u8>> {
    let (_, tables) = sample_tables();
    let intact = tables.tree.current().encode();
    tables.mark_lost(&KeyRange::with_prefix(b"c")).expect("the disk works");
    vec![intact, tables.tree.current().encode()]
}

fn options() -> TablesOptions {
    TablesOptions { cache_bytes: 64 << 10, has_replicas: true, ..TablesOptions::default() }
}

fn sample_tables() -> (MemoryDisk, LsmTables) {
    let disk = MemoryDisk::default();
    let tables = LsmTables::open(Arc::new(disk.clone()), &options(), None).expect("the disk works");
    for (put, deleted) in [(["a1", "b1", "c1"], "b2"), (["a2", "b1", "b2"], "a1")] {
        let mut batch = Batch::new();
        put.into_iter().for_each(|key| batch.put(key, deleted));
        batch.delete(deleted);
        tables.write(batch).expect("the disk works");
    }
    (disk, tables)
}
