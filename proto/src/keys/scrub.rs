//! The key of this node's scrub progress. It is the only row that belongs to no Raft group.

use bytes::Bytes;

use super::encoding::{KeyBuilder, SCRUB};

/// Returns the key of the scrub progress.
pub fn scrub() -> Bytes {
    KeyBuilder::reserved(SCRUB).finish()
}
