//! Staging keys: `group, key -> row`. The rows of an incoming snapshot are staged here until it is
//! installed.

use std::ops::Range;

use bytes::Bytes;
use cluster_config::GroupId;

use super::encoding::{KeyBuilder, KeyReader, STAGING};
use crate::DecodeError;

/// Returns the staging key of the row that will be installed under `key`.
pub fn staging(group: GroupId, key: &[u8]) -> Bytes {
    KeyBuilder::reserved(STAGING).u32(group.0).bytes(key).finish()
}

/// Returns the key range of a group's staged rows, sorted by their final keys.
pub fn staging_range(group: GroupId) -> Range<Bytes> {
    KeyBuilder::reserved(STAGING).u32(group.0).prefix_range()
}

/// Decodes a staging key into its group and the row's final key.
///
/// # Errors
/// If `key` is not a staging key.
pub fn decode_staging(key: &[u8]) -> Result<(GroupId, &[u8]), DecodeError> {
    let mut reader = KeyReader::new(key, "key.staging");
    reader.reserved(STAGING)?;
    let group = GroupId(reader.u32()?);
    Ok((group, reader.rest()))
}
