//! The format of snapshot chunks: a kind byte, a CRC32C checksum, then the body.
//!
//! Each chunk is verified separately. The last chunk of a snapshot, and of each part of one,
//! carries the row count, so a truncated stream is never mistaken for a complete one.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use proto::peer as wire;
use store::KeyRange;

use super::malformed;
use crate::Error;

const KIND_ROWS: u8 = 1;
const KIND_END: u8 = 2;
const KIND_END_OF_PART: u8 = 3;
const KIND_RANGES: u8 = 4;
/// The size of the kind and the checksum.
const HEADER_BYTES: usize = 5;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SnapshotChunk {
    /// Rows in key order.
    Rows(Vec<(Bytes, Bytes)>),
    /// Key ranges that a partial snapshot replaces. Their rows follow in later chunks. In row
    /// counts, this whole chunk counts as one row.
    Ranges(Vec<KeyRange>),
    /// The end of the snapshot, with its total number of rows.
    End(u64),
    /// The end of a part, with the number of rows in this and all earlier parts.
    EndOfPart(u64),
}

pub(crate) fn encode_rows(rows: Vec<(Bytes, Bytes)>) -> Bytes {
    let rows = rows.into_iter().map(|(key, value)| wire::SnapshotRow { key, value }).collect();
    frame_chunk(KIND_ROWS, &wire::SnapshotRows { rows }.encode_to_vec())
}

/// Encodes each range like a row, with its start as the key and its end as the value.
pub(crate) fn encode_ranges(ranges: Vec<KeyRange>) -> Bytes {
    let row = |KeyRange { start, end }| wire::SnapshotRow { key: start, value: end };
    let rows = ranges.into_iter().map(row).collect();
    frame_chunk(KIND_RANGES, &wire::SnapshotRows { rows }.encode_to_vec())
}

pub(crate) fn encode_end(rows: u64) -> Bytes {
    frame_chunk(KIND_END, &rows.to_be_bytes())
}

pub(crate) fn encode_end_of_part(rows: u64) -> Bytes {
    frame_chunk(KIND_END_OF_PART, &rows.to_be_bytes())
}

/// Prefixes `body` with `kind` and the checksum of both.
pub(crate) fn frame_chunk(kind: u8, body: &[u8]) -> Bytes {
    let mut chunk = BytesMut::with_capacity(HEADER_BYTES + body.len());
    chunk.put_u8(kind);
    chunk.put_u32(checksum(kind, body));
    chunk.put_slice(body);
    chunk.freeze()
}

fn checksum(kind: u8, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[kind]), body)
}

/// Returns whether this is the last chunk of a snapshot, without verifying its checksum.
pub(crate) fn is_end_chunk(chunk: &[u8]) -> bool {
    chunk.first() == Some(&KIND_END)
}

pub(crate) fn decode_chunk(mut chunk: Bytes) -> Result<SnapshotChunk, Error> {
    const WHAT: &str = "snapshot chunk";
    if chunk.len() < HEADER_BYTES {
        return Err(malformed(WHAT, "short"));
    }
    let kind = chunk.get_u8();
    let sum = chunk.get_u32();
    if sum != checksum(kind, &chunk) {
        return Err(malformed(WHAT, "checksum"));
    }
    match kind {
        KIND_ROWS => {
            let rows = wire::SnapshotRows::decode(chunk).map_err(|e| malformed(WHAT, e))?;
            Ok(SnapshotChunk::Rows(rows.rows.into_iter().map(|row| (row.key, row.value)).collect()))
        }
        KIND_RANGES => {
            let rows = wire::SnapshotRows::decode(chunk).map_err(|e| malformed(WHAT, e))?;
            let ranges = rows.rows.into_iter().map(|row| KeyRange::new(row.key, row.value));
            Ok(SnapshotChunk::Ranges(ranges.collect()))
        }
        KIND_END if chunk.len() == size_of::<u64>() => Ok(SnapshotChunk::End(chunk.get_u64())),
        KIND_END_OF_PART if chunk.len() == size_of::<u64>() => {
            Ok(SnapshotChunk::EndOfPart(chunk.get_u64()))
        }
        KIND_END | KIND_END_OF_PART => Err(malformed(WHAT, "end")),
        _ => Err(malformed(WHAT, "kind")),
    }
}
