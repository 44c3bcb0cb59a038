//! The plaintext format of a backup chunk: one kind byte followed by the body.

use bytes::{BufMut as _, Bytes, BytesMut};
use chat::{AssetId, Digest};
use prost::Message as _;

use super::manifest::{CHUNK_BYTES_MAX, ChunkName, ChunkRef};
use super::{migration, v1};
use crate::DecodeError;

const KIND_ROWS: u8 = 1;
// Kind 2 is taken by `migration`.
const KIND_ASSET_DATA: u8 = 3;
const KIND_ENTRIES: u8 = 4;
const KIND_CHANGES: u8 = 5;
const KIND_INDEX: u8 = 6;
/// The kind byte of a compressed chunk. It is followed by a zstd frame that holds an encoded chunk.
/// Decompress the frame before calling [`decode_chunk`].
pub const KIND_COMPRESSED: u8 = 7;

/// The decoded content of a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chunk {
    /// Table rows as key-value pairs, sorted by key.
    Rows(Vec<(Bytes, Bytes)>),
    /// A range of an asset's data.
    AssetData(Bytes),
    /// Raft log entries of shards. The entries of each group are in log order.
    Entries(Vec<ArchivedEntry>),
    /// A part of a layer, which is a sorted run of a shard's rows and tombstones. The keys are in
    /// ascending order, each with its value or `None` for a tombstone.
    Changes(Vec<(Bytes, Option<Bytes>)>),
    /// An index that locates consecutive `Changes` chunks of a layer.
    Index(Vec<IndexEntry>),
}

/// Locates one [`Chunk::Changes`] of a layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The chunk.
    pub chunk: DataChunkRef,
    /// Its lowest key.
    pub first_key: Bytes,
    /// Its highest key.
    pub last_key: Bytes,
}

/// An entry of a shard's Raft log in the log archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedEntry {
    /// The Raft group.
    pub group: u32,
    /// The log index.
    pub index: u64,
    /// An encoded [`log::Entry`](crate::log::Entry). Empty for Raft's own entries, which hold no
    /// commands.
    pub payload: Bytes,
}

/// An asset in a backup and the chunks that hold its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredAsset {
    /// The asset's id.
    pub asset: AssetId,
    /// The size in bytes.
    pub size: u64,
    /// The SHA-256 of the complete data.
    pub sha256: Digest,
    /// The data chunks in order, or `None` if no node had the data when the backup was made.
    pub chunks: Option<Vec<DataChunkRef>>,
}

/// A reference from one chunk to another, which holds asset data or a part of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataChunkRef {
    /// The chunk's name.
    pub name: ChunkName,
    /// The size of the chunk's file in bytes.
    pub bytes: u64,
}

impl From<ChunkRef> for DataChunkRef {
    fn from(chunk: ChunkRef) -> Self {
        Self { name: chunk.name, bytes: chunk.bytes }
    }
}

/// Encodes a chunk. The result is not encrypted yet.
#[must_use]
pub fn encode_chunk(chunk: &Chunk) -> Bytes {
    match chunk {
        Chunk::Rows(rows) => {
            let row =
                |(key, value): &(Bytes, Bytes)| v1::Row { key: key.clone(), value: value.clone() };
            prefix_with_kind(
                KIND_ROWS,
                &v1::Rows { rows: rows.iter().map(row).collect() }.encode_to_vec(),
            )
        }
        Chunk::AssetData(bytes) => prefix_with_kind(KIND_ASSET_DATA, bytes),
        Chunk::Entries(entries) => {
            let entry = |entry: &ArchivedEntry| v1::Entry {
                group: entry.group,
                index: entry.index,
                payload: entry.payload.clone(),
            };
            let entries = entries.iter().map(entry).collect();
            prefix_with_kind(KIND_ENTRIES, &v1::Entries { entries }.encode_to_vec())
        }
        Chunk::Changes(changes) => {
            let changes =
                changes.iter().cloned().map(|(key, value)| v1::Change { key, value }).collect();
            prefix_with_kind(KIND_CHANGES, &v1::Changes { changes }.encode_to_vec())
        }
        Chunk::Index(entries) => {
            let entry = |entry: &IndexEntry| v1::IndexEntry {
                name: Bytes::copy_from_slice(&entry.chunk.name.0),
                bytes: entry.chunk.bytes,
                first_key: entry.first_key.clone(),
                last_key: entry.last_key.clone(),
            };
            let entries = entries.iter().map(entry).collect();
            prefix_with_kind(KIND_INDEX, &v1::Index { entries }.encode_to_vec())
        }
    }
}

fn prefix_with_kind(kind: u8, body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + body.len());
    out.put_u8(kind);
    out.put_slice(body);
    out.freeze()
}

/// Decodes a decrypted chunk.
///
/// # Errors
/// [`DecodeError`] if the chunk is too long, malformed or of an unknown kind, or if its rows are
/// not sorted.
pub fn decode_chunk(bytes: Bytes) -> Result<Chunk, DecodeError> {
    if bytes.len() as u64 > CHUNK_BYTES_MAX {
        return Err(DecodeError::new("chunk", "too long"));
    }
    let Some(kind) = bytes.first().copied() else { return Err(DecodeError::missing("chunk.kind")) };
    let body = bytes.slice(1..);
    match kind {
        KIND_ROWS => {
            let rows = v1::Rows::decode(body).map_err(DecodeError::for_field("chunk.rows"))?.rows;
            let rows: Vec<_> = rows.into_iter().map(|row| (row.key, row.value)).collect();
            let ascending = rows.windows(2).all(|pair| pair[0].0 < pair[1].0);
            if ascending {
                Ok(Chunk::Rows(rows))
            } else {
                Err(DecodeError::new("chunk.rows", "keys are not in ascending order"))
            }
        }
        KIND_ASSET_DATA => Ok(Chunk::AssetData(body)),
        KIND_ENTRIES => {
            let entries =
                v1::Entries::decode(body).map_err(DecodeError::for_field("chunk.entries"))?;
            let entry =
                |v1::Entry { group, index, payload }| ArchivedEntry { group, index, payload };
            Ok(Chunk::Entries(entries.entries.into_iter().map(entry).collect()))
        }
        KIND_CHANGES => decode_changes(body),
        KIND_INDEX => decode_index(body),
        kind => migration::convert_chunk(kind, body),
    }
}

fn decode_changes(body: Bytes) -> Result<Chunk, DecodeError> {
    const FIELD: &str = "chunk.changes";
    let changes = v1::Changes::decode(body).map_err(DecodeError::for_field(FIELD))?.changes;
    if !changes.is_sorted_by(|a, b| a.key < b.key) {
        return Err(DecodeError::new(FIELD, "keys are not in ascending order"));
    }
    Ok(Chunk::Changes(changes.into_iter().map(|change| (change.key, change.value)).collect()))
}

fn decode_index(body: Bytes) -> Result<Chunk, DecodeError> {
    const FIELD: &str = "chunk.index";
    let index = v1::Index::decode(body).map_err(DecodeError::for_field(FIELD))?;
    let mut entries = Vec::new();
    for v1::IndexEntry { name, bytes, first_key, last_key } in index.entries {
        let name =
            name[..].try_into().map_err(|_| DecodeError::new(FIELD, "invalid chunk name"))?;
        let chunk = DataChunkRef { name: ChunkName(name), bytes };
        entries.push(IndexEntry { chunk, first_key, last_key });
    }
    Ok(Chunk::Index(entries))
}

/// Encodes one entry of a backup's asset list. In that list, the entry has the same key as the
/// asset's record has in its shard.
#[must_use]
pub fn encode_stored_asset(stored: &StoredAsset) -> Bytes {
    asset_to_wire(stored).encode_to_vec().into()
}

/// Decodes a value of the asset list.
///
/// # Errors
/// [`DecodeError`] if it is malformed.
pub fn decode_stored_asset(value: &[u8]) -> Result<StoredAsset, DecodeError> {
    asset_from_wire(&v1::Asset::decode(value).map_err(DecodeError::for_field("chunk.assets"))?)
}

fn asset_to_wire(stored: &StoredAsset) -> v1::Asset {
    // `chunks: None`, which means that the data was missing, is encoded as an empty list. This is
    // unambiguous, because even an empty asset has one (empty) chunk.
    let chunk_ref = |chunk_ref: &DataChunkRef| v1::DataChunk {
        name: Bytes::copy_from_slice(&chunk_ref.name.0),
        bytes: chunk_ref.bytes,
    };
    v1::Asset {
        asset: Bytes::copy_from_slice(stored.asset.as_bytes()),
        size: stored.size,
        sha256: Bytes::copy_from_slice(&stored.sha256.0),
        chunks: stored.chunks.iter().flatten().map(chunk_ref).collect(),
    }
}

pub(super) fn asset_from_wire(asset: &v1::Asset) -> Result<StoredAsset, DecodeError> {
    let wrong_length = |field| move |_| DecodeError::new(field, "wrong length");
    let chunk_ref = |chunk_ref: &v1::DataChunk| {
        let name = chunk_ref.name[..].try_into().map_err(wrong_length("chunk.assets.name"))?;
        Ok::<_, DecodeError>(DataChunkRef { name: ChunkName(name), bytes: chunk_ref.bytes })
    };
    let chunks = asset.chunks.iter().map(chunk_ref).collect::<Result<Vec<_>, _>>()?;
    Ok(StoredAsset {
        asset: AssetId::from_bytes(&asset.asset)
            .map_err(|_| DecodeError::new("chunk.assets.asset", "invalid asset id"))?,
        size: asset.size,
        sha256: Digest(asset.sha256[..].try_into().map_err(wrong_length("chunk.assets.sha256"))?),
        chunks: (!chunks.is_empty()).then_some(chunks),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unsorted_rows_are_rejected() {
        let row = |key: u8| (Bytes::from(vec![key]), Bytes::from_static(b"v"));
        for rows in [vec![row(2), row(1)], vec![row(1), row(1)]] {
            assert!(decode_chunk(encode_chunk(&Chunk::Rows(rows))).is_err());
        }
    }

    proptest! {
        #[test]
        fn chunks_round_trip(
            rows in proptest::collection::btree_map(
                proptest::collection::vec(any::<u8>(), 1..9),
                proptest::collection::vec(any::<u8>(), 0..9),
                0..9,
            ),
            ids in proptest::collection::vec(any::<[u8; 16]>(), 0..4),
            chunks in proptest::collection::vec((any::<[u8; 32]>(), any::<u64>()), 0..4),
            raw_entries in proptest::collection::vec((any::<u32>(), any::<u64>(), any::<u8>()), 0..4),
        ) {
            let entry = |(group, index, byte): (u32, u64, u8)| {
                ArchivedEntry { group, index, payload: vec![byte; usize::from(byte % 3)].into() }
            };
            let entries: Vec<ArchivedEntry> = raw_entries.into_iter().map(entry).collect();
            let rows = rows.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
            let chunks: Vec<_> =
                chunks.into_iter().map(|(name, bytes)| DataChunkRef { name: ChunkName(name), bytes }).collect();
            let chunks = (!chunks.is_empty()).then_some(chunks);
            let assets = ids.into_iter().map(|id| StoredAsset {
                asset: AssetId::new(id),
                size: 7,
                sha256: Digest([3; 32]),
                chunks: chunks.clone(),
            });
            for asset in assets {
                prop_assert_eq!(decode_stored_asset(&encode_stored_asset(&asset)), Ok(asset));
            }
            for chunk in [
                Chunk::Rows(rows),
                Chunk::AssetData(Bytes::from_static(b"bytes")),
                Chunk::Entries(entries),
            ] {
                prop_assert_eq!(decode_chunk(encode_chunk(&chunk)), Ok(chunk));
            }
        }

        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode_chunk(bytes.into());
        }
    }
}
