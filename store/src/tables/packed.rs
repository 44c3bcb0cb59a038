//! Stores the values of append-only rows apart from their keys, compressed (key-value separation).
//!
//! An LSM tree rewrites a row about ten times, and cannot compress values that are encrypted one by
//! one. Messages are most of the data and hardly ever change. So each batch joins their values, in key
//! order, into *packs* of a few KiB, and the row holds only a pointer. A pack is compressed and then
//! encrypted as a whole. The packs are in a tree of their own, under ascending numbers, where new
//! files never overlap old ones and are therefore never merged.
//!
//! - A batch's packs are durable before its pointers are written.
//! - A pointer is not encrypted. The pack has the row's key, so a forged pointer is detected.
//! - A value that no row points to stays in its pack until [`Tables::compact`] removes it.
//!
//! See decision 0079.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use zstd::bulk::{Compressor, Decompressor};

use super::{
    Batch, Direction, GarbageStats, KEY_BYTES_MAX, KeyFilter, KeyRange, Row, RowChange, RowView,
    Tables, VALUE_BYTES_MAX, assert_bounds, suspect,
};
use crate::StoreError;

/// A pack ends at this size before compression. Reading one value decodes all of it.
const PACK_BYTES: usize = 4 << 10;
/// It also ends with this many values, so that a `u64` can mark them.
const PACK_VALUES_MAX: usize = u64::BITS as usize;
/// The largest value of a packed row, so that every pack fits a row itself.
const PACKED_VALUE_BYTES_MAX: usize = VALUE_BYTES_MAX / 2;
/// The fastest zstd level that codes the entropy, which is most of the gain on short texts.
const COMPRESSION_LEVEL: i32 = 1;
/// A compaction writes the packs that it has changed in batches of this size.
const REWRITE_BYTES: usize = 8 << 20;

/// Where a value is. Stored as the pack's number in 5 bytes and the index in 1.
#[derive(Clone, Copy)]
struct Pointer {
    pack: u64,
    index: usize,
}

impl Pointer {
    fn encode(self) -> Bytes {
        Bytes::copy_from_slice(&(self.pack << 8 | self.index as u64).to_be_bytes()[2..])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [a, b, c, d, e, index] = *<&[u8; 6]>::try_from(bytes).ok()?;
        let pack = u64::from_be_bytes([0, 0, 0, a, b, c, d, e]);
        (usize::from(index) < PACK_VALUES_MAX).then_some(Self { pack, index: index.into() })
    }
}

/// The rows of a pack, with an empty key in place of each one that was removed. A pack is stored as
/// the bit mask of the others, and then this list in postcard, compressed.
type PackRows<'a> = Vec<(&'a [u8], &'a [u8])>;

/// Serializes a slice as a whole and not byte by byte. It is the same in postcard.
struct Raw<'a>(&'a [u8]);

impl serde::Serialize for Raw<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

fn encode_pack(compressor: &mut Compressor<'_>, rows: &[(&[u8], &[u8])]) -> Bytes {
    let present =
        rows.iter().rev().fold(0_u64, |mask, (key, _)| mask << 1 | u64::from(!key.is_empty()));
    let rows: Vec<_> = rows.iter().map(|(key, value)| (Raw(key), Raw(value))).collect();
    let plain = postcard::to_stdvec(&rows).expect("bytes can be encoded");
    let compressed =
        compressor.compress(&plain).expect("the buffer has the size that zstd asks for");
    [&present.to_le_bytes()[..], &compressed].concat().into()
}

fn new_compressor() -> Compressor<'static> {
    Compressor::new(COMPRESSION_LEVEL).expect("a valid level")
}

/// Returns the encoded [`PackRows`] of a stored pack.
fn decompress(stored: &[u8]) -> Option<Vec<u8>> {
    thread_local! {
        static DECOMPRESSOR: Mutex<Decompressor<'static>> = Mutex::default();
    }
    let compressed = stored.get(size_of::<u64>()..)?;
    let size = zstd::zstd_safe::get_frame_content_size(compressed).ok()??;
    let size = usize::try_from(size).ok().filter(|size| *size <= VALUE_BYTES_MAX)?;
    DECOMPRESSOR.with(|decompressor| decompressor.lock().decompress(compressed, size).ok())
}

fn pack_key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn all_keys() -> KeyRange {
    KeyRange::new(vec![0], vec![0xff; KEY_BYTES_MAX + 1])
}

/// Tables that keep the values of some rows in packs.
pub(super) struct PackedTables {
    shared: Arc<PackedShared>,
    /// The number of the next pack. Locked during a write.
    next_pack: Mutex<u64>,
    /// Shared while a read follows its pointers, so that a compaction can wait for it.
    reads: RwLock<()>,
}

struct PackedShared {
    rows: Arc<dyn Tables>,
    packs: Arc<dyn Tables>,
    is_packed: KeyFilter,
    /// The tables' directory, which is marked if they are corrupt.
    dir: PathBuf,
}

/// The pack that a read has decoded last, with its number. Consecutive rows are often in one.
type LastPack = Option<(u64, Vec<Row>)>;

impl PackedShared {
    fn corrupt(&self, detail: &str) -> StoreError {
        suspect::mark(&self.dir);
        StoreError::corrupt(&self.dir, 0, detail)
    }

    fn pack_number(&self, key: &[u8]) -> Result<u64, StoreError> {
        key.try_into()
            .map(u64::from_be_bytes)
            .map_err(|_| self.corrupt("a pack has an invalid key"))
    }

    fn pointer(&self, stored: &[u8]) -> Result<Pointer, StoreError> {
        Pointer::decode(stored).ok_or_else(|| self.corrupt("a row has an invalid pointer"))
    }

    fn decode_pack(&self, stored: &[u8]) -> Result<Vec<Row>, StoreError> {
        let invalid = || self.corrupt("a pack cannot be decoded");
        let plain = Bytes::from(decompress(stored).ok_or_else(invalid)?);
        let rows: PackRows<'_> = postcard::from_bytes(&plain).map_err(|_| invalid())?;
        Ok(rows
            .into_iter()
            .map(|(key, value)| (plain.slice_ref(key), plain.slice_ref(value)))
            .collect())
    }

    /// Returns the value of the row that has `key`, and holds `stored`.
    fn resolve(&self, key: &[u8], stored: Bytes, last: &mut LastPack) -> Result<Bytes, StoreError> {
        if !(self.is_packed)(key) {
            return Ok(stored);
        }
        let Pointer { pack, index } = self.pointer(&stored)?;
        let rows = match last {
            Some((number, rows)) if *number == pack => rows,
            _ => {
                let stored = self.packs.get(&pack_key(pack))?;
                let stored = stored.ok_or_else(|| self.corrupt("a pack is missing"))?;
                &last.insert((pack, self.decode_pack(&stored)?)).1
            }
        };
        match rows.get(index) {
            // Copied, so that a long-lived row does not pin its pack.
            Some((packed_key, value)) if packed_key == key => Ok(Bytes::copy_from_slice(value)),
            _ => Err(self.corrupt("a row points to the value of another")),
        }
    }
}

impl PackedTables {
    /// Combines two engines in the directory `dir`. `rows` must not encrypt the rows that are packed.
    pub(super) fn open(
        rows: Arc<dyn Tables>,
        packs: Arc<dyn Tables>,
        is_packed: KeyFilter,
        dir: PathBuf,
    ) -> Result<Self, StoreError> {
        let shared = Arc::new(PackedShared { rows, packs, is_packed, dir });
        let last = shared.packs.scan(all_keys(), Direction::Descending, 1)?.pop();
        let next_pack = last.map_or(Ok(0), |(key, _)| shared.pack_number(&key).map(|it| it + 1))?;
        Ok(Self { shared, next_pack: Mutex::new(next_pack), reads: RwLock::default() })
    }

    /// Returns the number of the oldest pack, and for each from there on the mask of the values that
    /// a row points to. No other value of these packs will ever be pointed to again.
    fn find_live_values(&self) -> Result<(u64, Vec<u64>), StoreError> {
        let shared = &self.shared;
        let next_pack = self.next_pack.lock();
        let end = *next_pack;
        let mut rows = shared.rows.view(all_keys())?;
        drop(next_pack);
        let first = shared.packs.scan(all_keys(), Direction::Ascending, 1)?.pop();
        let first = first.map_or(Ok(end), |(key, _)| shared.pack_number(&key))?.min(end);
        let mut live = vec![0_u64; (end - first) as usize];
        while let Some((key, stored)) = rows.next()? {
            if (shared.is_packed)(&key) {
                let Pointer { pack, index } = shared.pointer(&stored)?;
                let mask = pack.checked_sub(first).and_then(|at| live.get_mut(at as usize));
                *mask.ok_or_else(|| shared.corrupt("a pack is missing"))? |= 1 << index;
            }
        }
        Ok((first, live))
    }

    /// Rewrites each pack that has other values than the `live` ones, which keep their indexes.
    fn remove_dead_values(&self, first: u64, live: &[u64]) -> Result<(), StoreError> {
        let shared = &self.shared;
        let range = KeyRange::new(pack_key(first), pack_key(first + live.len() as u64));
        let mut packs = shared.packs.view(range)?;
        let mut compressor = new_compressor();
        let mut batch = Batch::new();
        let mut bytes = 0;
        while let Some((key, stored)) = packs.next()? {
            let mask = live[(shared.pack_number(&key)? - first) as usize];
            if mask == 0 {
                bytes += size_of::<RowChange>();
                batch.delete(key);
            } else if !stored.starts_with(&mask.to_le_bytes()) {
                let rows = shared.decode_pack(&stored)?;
                let kept =
                    rows.iter().enumerate().map(|(index, (key, value))| match mask >> index & 1 {
                        1 => (&key[..], &value[..]),
                        _ => (&[][..], &[][..]),
                    });
                let pack = encode_pack(&mut compressor, &kept.collect::<PackRows<'_>>());
                bytes += pack.len();
                batch.put(key, pack);
            }
            if bytes >= REWRITE_BYTES {
                shared.packs.write(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        shared.packs.write(batch)
    }
}

impl Tables for PackedTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let _reading = self.reads.read();
        let stored = self.shared.rows.get(key)?;
        stored.map(|stored| self.shared.resolve(key, stored, &mut None)).transpose()
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let _reading = self.reads.read();
        let mut last = None;
        let mut rows = self.shared.rows.scan(range, direction, rows_max)?;
        for (key, value) in &mut rows {
            *value = self.shared.resolve(key, std::mem::take(value), &mut last)?;
        }
        Ok(rows)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        assert_bounds(&batch);
        let mut next_pack = self.next_pack.lock();
        let mut rows = Batch::with_capacity(batch.len());
        let mut packs = Batch::new();
        let mut compressor = new_compressor();
        let mut pack = PackRows::new();
        let mut bytes = 0;
        for RowChange { key, value } in batch.changes() {
            match value {
                Some(value) if (self.shared.is_packed)(key) => {
                    assert!(
                        value.len() <= PACKED_VALUE_BYTES_MAX,
                        "value of {} bytes",
                        value.len()
                    );
                    // Reading a small value must not decode a large one.
                    let needs_own_pack = value.len() >= PACK_BYTES && !pack.is_empty();
                    if needs_own_pack || bytes >= PACK_BYTES || pack.len() == PACK_VALUES_MAX {
                        packs.put(pack_key(*next_pack), encode_pack(&mut compressor, &pack));
                        *next_pack += 1;
                        bytes = 0;
                        pack.clear();
                    }
                    rows.put(key.clone(), Pointer { pack: *next_pack, index: pack.len() }.encode());
                    bytes += key.len() + value.len();
                    pack.push((key, value));
                }
                Some(value) => rows.put(key.clone(), value.clone()),
                None => rows.delete(key.clone()),
            }
        }
        if !pack.is_empty() {
            packs.put(pack_key(*next_pack), encode_pack(&mut compressor, &pack));
            *next_pack += 1;
            self.shared.packs.write(packs)?;
            self.shared.packs.flush()?;
        }
        self.shared.rows.write(rows)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.shared.packs.flush().and_then(|()| self.shared.rows.flush())
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        let rows = self.shared.rows.view(range)?;
        let shared = Arc::clone(&self.shared);
        Ok(Box::new(PackedView { rows, shared, last: None }))
    }

    fn garbage_stats(&self) -> GarbageStats {
        let parts = [&self.shared.rows, &self.shared.packs];
        let file_bytes = parts.iter().map(|part| part.garbage_stats().file_bytes).sum();
        GarbageStats { file_bytes, ..GarbageStats::default() }
    }

    fn compact(&self) -> Result<(), StoreError> {
        let (first, live) = self.find_live_values()?;
        // Older views may still follow pointers that are gone. A compaction waits until they close.
        self.shared.rows.compact()?;
        // Likewise for older reads.
        drop(self.reads.write());
        self.remove_dead_values(first, &live)?;
        self.shared.packs.compact()
    }
}

struct PackedView {
    rows: Box<dyn RowView>,
    shared: Arc<PackedShared>,
    last: LastPack,
}

impl RowView for PackedView {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        let Some((key, stored)) = self.rows.next()? else { return Ok(None) };
        let value = self.shared.resolve(&key, stored, &mut self.last)?;
        Ok(Some((key, value)))
    }
}

#[cfg(test)]
mod tests;
