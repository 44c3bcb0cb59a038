//! A block: one or a few KiB of sorted entries, the unit of compression, encryption and caching.
//!
//! Its parts are compressed separately, because they have little in common:
//!
//! ```text
//! zstd(for each entry: its header, then the bytes of its key that differ from the previous key)
//! zstd(the values, without their random suffixes)
//! the random suffixes
//! ```

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::{CParameter, find_frame_compressed_size, get_frame_content_size};

use crate::tables::{RowChange, VALUE_BYTES_MAX};

/// The size and compression level with which blocks are written.
///
/// Reading one row decodes its whole block, so these options trade the space that rows take against
/// the time that a lookup takes (decision 0106).
///
/// A reader need not know the options: the index has a block's length, and zstd frames describe
/// themselves. So the options can change without a new file format.
#[derive(Clone, Copy)]
pub(super) struct BlockOptions {
    /// A data block ends at this size before compression.
    pub(super) target_bytes: usize,
    pub(super) compression_level: i32,
}

impl BlockOptions {
    /// The options for messages, which are most of the data and are read a page at a time. Level 1
    /// is the fastest zstd level with Huffman coding, which provides most of the compression on
    /// short texts.
    pub(super) const FOR_SIZE: Self = Self { target_bytes: 8 << 10, compression_level: 1 };
    /// The options for small rows that are read one by one and soon replaced. A negative zstd level
    /// only removes repetitions, as LZ4 does, so a reader has no Huffman table to build.
    pub(super) const FOR_LOOKUPS: Self = Self { target_bytes: 1 << 10, compression_level: -1 };
}

/// The number of a batch that was written to the engine, counted from 1.
pub(super) type Generation = u64;

/// One version of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub(super) key: &'a [u8],
    /// `None` is a tombstone: it hides the row's older versions.
    pub(super) value: Option<&'a [u8]>,
    /// The generation of the batch that wrote this version.
    pub(super) written: Generation,
    /// The generation of the last batch that erased content of this row, or 0 if none did.
    pub(super) erased: Generation,
}

impl Entry<'_> {
    pub(super) fn to_change(self) -> RowChange {
        RowChange {
            key: Bytes::copy_from_slice(self.key),
            value: self.value.map(Bytes::copy_from_slice),
        }
    }

    pub(super) fn byte_len(&self) -> u64 {
        (self.key.len() + self.value.map_or(0, <[u8]>::len)) as u64
    }
}

/// The header of an entry in a block. It is encoded with postcard, which writes each number as a
/// varint.
#[derive(Serialize, Deserialize)]
struct EntryHeader {
    is_tombstone: bool,
    erased: Generation,
    random_len: usize,
    shared_key_len: usize,
    own_key_len: usize,
    written: Generation,
    compressible_len: usize,
}

/// Collects entries in ascending order of their keys.
#[derive(Default)]
pub(super) struct BlockBuilder {
    keys: Vec<u8>,
    values: Vec<u8>,
    random: Vec<u8>,
    last_key: Vec<u8>,
    newest: Generation,
}

/// An encoded block, with the information that its index entry needs.
pub(super) struct EncodedBlock {
    pub(super) bytes: Vec<u8>,
    pub(super) last_key: Vec<u8>,
    pub(super) newest: Generation,
}

impl BlockBuilder {
    /// Adds an entry. The last `random_len` bytes of its value are random, and are stored without
    /// compression. If the value is shorter than that, all of it counts as random.
    pub(super) fn add(&mut self, entry: Entry<'_>, random_len: usize) {
        let value = entry.value.unwrap_or_default();
        let (compressible, random) = value.split_at(value.len().saturating_sub(random_len));
        let shared = self.last_key.iter().zip(entry.key).take_while(|(one, other)| one == other);
        let shared_key_len = shared.count();
        let own_key = &entry.key[shared_key_len..];
        let header = EntryHeader {
            is_tombstone: entry.value.is_none(),
            erased: entry.erased,
            random_len: random.len(),
            shared_key_len,
            own_key_len: own_key.len(),
            written: entry.written,
            compressible_len: compressible.len(),
        };
        let mut buffer = [0; 64];
        let header = postcard::to_slice(&header, &mut buffer).expect("six varints and a byte fit");
        self.keys.extend_from_slice(header);
        self.keys.extend_from_slice(own_key);
        self.values.extend_from_slice(compressible);
        self.random.extend_from_slice(random);
        self.last_key.truncate(shared_key_len);
        self.last_key.extend_from_slice(own_key);
        self.newest = self.newest.max(entry.written);
    }

    /// Returns the size before compression.
    pub(super) fn byte_len(&self) -> usize {
        self.keys.len() + self.values.len() + self.random.len()
    }

    /// Encodes the entries, if there are any, and starts a new block.
    pub(super) fn finish(&mut self, compression_level: i32) -> Option<EncodedBlock> {
        if self.keys.is_empty() {
            return None;
        }
        let keys = compress(&self.keys, compression_level);
        let values = compress(&self.values, compression_level);
        let bytes = [&keys[..], &values, &self.random].concat();
        self.keys.clear();
        self.values.clear();
        self.random.clear();
        let last_key = std::mem::take(&mut self.last_key);
        Some(EncodedBlock { bytes, last_key, newest: std::mem::take(&mut self.newest) })
    }
}

pub(super) fn compress(plain: &[u8], level: i32) -> Vec<u8> {
    thread_local! {
        static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::default();
    }
    COMPRESSOR.with_borrow_mut(|compressor| {
        compressor.set_parameter(CParameter::CompressionLevel(level)).expect("a valid level");
        compressor.compress(plain).expect("the buffer has the size that zstd asks for")
    })
}

/// Takes one zstd frame off the front of `input`.
fn decompress(input: &mut &[u8]) -> Option<Vec<u8>> {
    thread_local! {
        static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
    }
    let frame = input.split_off(..find_frame_compressed_size(input).ok()?)?;
    let size = get_frame_content_size(frame).ok()??;
    let size = usize::try_from(size).ok().filter(|size| *size <= 2 * VALUE_BYTES_MAX)?;
    DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress(frame, size).ok())
}

/// A decoded block.
pub(super) struct Block {
    /// Each entry's key, followed by its value.
    bytes: Vec<u8>,
    entries: Vec<EntryOffsets>,
}

struct EntryOffsets {
    key: u32,
    value: u32,
    end: u32,
    is_tombstone: bool,
    written: Generation,
    erased: Generation,
}

impl EntryOffsets {
    fn key_range(&self) -> Range<usize> {
        self.key as usize..self.value as usize
    }
}

impl Block {
    /// Returns `None` if `encoded` is not a block.
    pub(super) fn decode(mut encoded: &[u8]) -> Option<Self> {
        let mut keys = &decompress(&mut encoded)?[..];
        let mut values = &decompress(&mut encoded)?[..];
        let mut random = encoded;
        let mut bytes = Vec::with_capacity(2 * keys.len() + values.len() + random.len());
        let mut entries: Vec<EntryOffsets> = Vec::with_capacity(keys.len() / 12);
        while !keys.is_empty() {
            let header: EntryHeader;
            (header, keys) = postcard::take_from_bytes(keys).ok()?;
            let previous = entries.last().map_or(0..0, EntryOffsets::key_range);
            if header.shared_key_len > previous.len() {
                return None;
            }
            let key = u32::try_from(bytes.len()).ok()?;
            bytes.extend_from_within(previous.start..previous.start + header.shared_key_len);
            bytes.extend_from_slice(keys.split_off(..header.own_key_len)?);
            let value = u32::try_from(bytes.len()).ok()?;
            bytes.extend_from_slice(values.split_off(..header.compressible_len)?);
            bytes.extend_from_slice(random.split_off(..header.random_len)?);
            let end = u32::try_from(bytes.len()).ok()?;
            let EntryHeader { is_tombstone, written, erased, .. } = header;
            entries.push(EntryOffsets { key, value, end, is_tombstone, written, erased });
        }
        (!entries.is_empty()).then_some(Self { bytes, entries })
    }

    /// Returns the number of entries, at least 1.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.entries.capacity() * size_of::<EntryOffsets>()
    }

    pub(super) fn key(&self, position: usize) -> &[u8] {
        &self.bytes[self.entries[position].key_range()]
    }

    pub(super) fn last_key(&self) -> &[u8] {
        self.key(self.len() - 1)
    }

    pub(super) fn entry(&self, position: usize) -> Entry<'_> {
        let offsets = &self.entries[position];
        let value = &self.bytes[offsets.value as usize..offsets.end as usize];
        Entry {
            key: &self.bytes[offsets.key_range()],
            value: if offsets.is_tombstone { None } else { Some(value) },
            written: offsets.written,
            erased: offsets.erased,
        }
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        (0..self.len()).map(|position| self.entry(position))
    }

    /// Returns whether the block is consistent with its index entry: the keys ascend, the last one
    /// is `last_key`, and no entry is newer than the generation `newest`.
    ///
    /// If a block did not match its index, a lookup or an incremental backup could miss a row.
    pub(super) fn matches_index(&self, last_key: &[u8], newest: Generation) -> bool {
        self.last_key() == last_key
            && self.entries.iter().all(|entry| entry.written <= newest)
            && self.entries().is_sorted_by(|one, next| one.key < next.key)
    }

    /// Returns the position of the first entry whose key is not less than `key`.
    pub(super) fn lower_bound(&self, key: &[u8]) -> usize {
        self.entries.partition_point(|offsets| &self.bytes[offsets.key_range()] < key)
    }

    /// Like [`Self::lower_bound`], but returns the position of the last entry if all keys are less
    /// than `key`.
    pub(super) fn nearest(&self, key: &[u8]) -> usize {
        self.lower_bound(key).min(self.len() - 1)
    }
}
