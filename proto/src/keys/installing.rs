//! Snapshot install marker keys: `group -> marker`. The marker records that a group's snapshot is
//! completely staged, so its installation rolls forward.

use bytes::Bytes;
use cluster_config::GroupId;

use super::encoding::{INSTALLING, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a Raft group's snapshot install marker.
pub fn installing(group: GroupId) -> Bytes {
    KeyBuilder::reserved(INSTALLING).u32(group.0).finish()
}

/// Decodes the key of a snapshot install marker.
///
/// # Errors
/// If `key` is not an install marker key.
pub fn decode_installing(key: &[u8]) -> Result<GroupId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.installing");
    reader.reserved(INSTALLING)?;
    let group = GroupId(reader.u32()?);
    reader.finish(group)
}
