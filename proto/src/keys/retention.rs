//! Retention index keys: `conversation -> retention period`.
//!
//! The index is stored apart from the conversation's state, so one short scan finds the few
//! conversations in a slot whose messages expire.

use std::ops::Range;

use bytes::Bytes;
use chat::ConversationId;

use super::encoding::{KeyBuilder, KeyReader, RETENTION};
use crate::DecodeError;

/// Returns the key of a conversation in the retention index.
pub fn retention(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(RETENTION, conversation).finish()
}

/// Returns the key range of a slot's retention index.
pub fn retention_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::slot(slot, RETENTION).prefix_range()
}

/// Decodes a retention index key.
///
/// # Errors
/// If `key` is not a retention index key.
pub fn decode_retention(key: &[u8]) -> Result<ConversationId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.retention");
    let id = reader.conversation(RETENTION)?;
    reader.finish(id)
}
