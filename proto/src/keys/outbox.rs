//! Outbox keys: `group, number -> outbox item`. The outbox holds the updates that a shard still has
//! to send to other shards, in the order they were created.

use std::ops::Range;

use bytes::Bytes;
use cluster_config::GroupId;

use super::encoding::{KeyBuilder, KeyReader, OUTBOX};
use crate::DecodeError;

/// Returns the key of an outbox item.
pub fn outbox(group: GroupId, number: u64) -> Bytes {
    KeyBuilder::reserved(OUTBOX).u32(group.0).u64(number).finish()
}

/// Returns the key range of a group's outbox, oldest item first.
pub fn outbox_range(group: GroupId) -> Range<Bytes> {
    KeyBuilder::reserved(OUTBOX).u32(group.0).prefix_range()
}

/// Decodes an outbox key into its group and item number.
///
/// # Errors
/// If `key` is not an outbox key.
pub fn decode_outbox(key: &[u8]) -> Result<(GroupId, u64), DecodeError> {
    let mut reader = KeyReader::new(key, "key.outbox");
    reader.reserved(OUTBOX)?;
    let group = GroupId(reader.u32()?);
    let number = reader.u64()?;
    reader.finish((group, number))
}
