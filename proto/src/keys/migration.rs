//! The keys of the rows that only earlier versions wrote.

use std::ops::Range;

use bytes::Bytes;

use super::Kind;
use super::encoding::KeyBuilder;

/// Returns the key range of the markers that version 0.2 wrote for a slot's active conversations.
pub fn activity_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::new(Kind::Activity).in_slot(slot).prefix_range()
}
