//! Asset keys: `asset -> record`. The slot is derived from the asset id.

use std::ops::Range;

use bytes::Bytes;
use chat::AssetId;

use super::encoding::{ASSET, ASSETS, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of an asset's record.
pub fn asset(id: AssetId) -> Bytes {
    KeyBuilder::slot(id.slot(), ASSETS).byte(ASSET).bytes(id.as_bytes()).finish()
}

/// Returns the key range of all assets in a slot, sorted by id.
pub fn asset_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::slot(slot, ASSETS).byte(ASSET).prefix_range()
}

/// Decodes an asset key.
///
/// # Errors
/// If `key` is not an asset key.
pub fn decode_asset(key: &[u8]) -> Result<AssetId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.asset");
    let slot = reader.u16()?;
    reader.expect(ASSETS)?;
    reader.expect(ASSET)?;
    let id = AssetId::new(reader.array()?);
    if id.slot() != slot {
        return Err(reader.error("the slot does not match the asset id"));
    }
    reader.finish(id)
}
