//! Applied state keys: `group -> applied state`, which records how much of a Raft group's log is
//! applied to the tables.

use std::ops::Range;

use bytes::Bytes;
use cluster_config::GroupId;

use super::encoding::{APPLIED, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a Raft group's applied state.
pub fn applied(group: GroupId) -> Bytes {
    KeyBuilder::reserved(APPLIED).u32(group.0).finish()
}

/// Returns the key range of the applied states of all groups.
pub fn applied_range() -> Range<Bytes> {
    KeyBuilder::reserved(APPLIED).prefix_range()
}

/// Decodes an applied state key.
///
/// # Errors
/// If `key` is not an applied state key.
pub fn decode_applied(key: &[u8]) -> Result<GroupId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.applied");
    reader.reserved(APPLIED)?;
    let group = GroupId(reader.u32()?);
    reader.finish(group)
}
