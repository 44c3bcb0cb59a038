//! Keys of the event feed: `group, number -> the events of one log entry`, where the number is that
//! of the row's last event, and the single row that holds all webhooks.

use std::ops::Range;

use bytes::Bytes;
use cluster_config::GroupId;

use super::encoding::{FEED, KeyBuilder, KeyReader, WEBHOOKS};
use crate::DecodeError;

/// Returns the key of the feed row whose last event has this number.
pub fn feed(group: GroupId, number: u64) -> Bytes {
    KeyBuilder::reserved(FEED).u32(group.0).u64(number).finish()
}

/// Returns the key range of a group's feed, oldest row first.
pub fn feed_range(group: GroupId) -> Range<Bytes> {
    KeyBuilder::reserved(FEED).u32(group.0).prefix_range()
}

/// Decodes a feed key into its group and the number of the row's last event.
///
/// # Errors
/// If `key` is not a feed key.
pub fn decode_feed(key: &[u8]) -> Result<(GroupId, u64), DecodeError> {
    let mut reader = KeyReader::new(key, "key.feed");
    reader.reserved(FEED)?;
    let group = GroupId(reader.u32()?);
    let number = reader.u64()?;
    reader.finish((group, number))
}

/// Returns the key of the row that holds all webhooks.
pub fn webhooks() -> Bytes {
    KeyBuilder::slot(chat::WEBHOOK_SLOT, WEBHOOKS).finish()
}
