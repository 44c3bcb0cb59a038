//! Reads the backups of version 0.1, whose format version is 7.
//!
//! Their manifest has the same fields, but no layers:
//!
//! - A shard's rows are in the chunks of [`GroupSection::chunks`](super::GroupSection::chunks).
//!   They have to be converted too, which the `backup` crate does when it restores them.
//! - The list of assets is in [`AssetSection::chunks`](super::AssetSection::chunks), in a kind of
//!   chunk that is converted here.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;

use super::chunk::asset_from_wire;
use super::{Chunk, encode_stored_asset, v1};
use crate::{DecodeError, keys};

/// The format version of the backups of version 0.1.
pub const FORMAT_VERSION_0_1: u32 = 7;
const KIND_ASSETS: u8 = 2;

/// Returns whether `version` is an earlier format version that this build reads.
pub(super) fn is_readable(version: u32) -> bool {
    version == FORMAT_VERSION_0_1
}

/// Decodes a chunk of a kind that is no longer written. A list of assets becomes the part of a
/// layer that has the same assets.
pub(super) fn convert_chunk(kind: u8, body: Bytes) -> Result<Chunk, DecodeError> {
    if kind != KIND_ASSETS {
        return Err(DecodeError::new("chunk.kind", format!("unknown chunk kind {kind}")));
    }
    let list = v1::Assets::decode(body).map_err(DecodeError::for_field("chunk.assets"))?;
    let mut entries = BTreeMap::new();
    for asset in &list.assets {
        let stored = asset_from_wire(asset)?;
        entries.insert(keys::asset(stored.asset), Some(encode_stored_asset(&stored)));
    }
    Ok(Chunk::Changes(entries.into_iter().collect()))
}
