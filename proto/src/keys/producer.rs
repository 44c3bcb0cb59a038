//! Producer keys: `conversation, device -> producer state`, which tracks the last message that the
//! device sent to the conversation.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, DeviceId};

use super::encoding::{KeyBuilder, KeyReader, PRODUCER, STATE};
use crate::DecodeError;

/// Returns the key of a device's producer state.
pub fn producer(conversation: ConversationId, device: DeviceId) -> Bytes {
    KeyBuilder::conversation(STATE, conversation).byte(PRODUCER).u64(device.0).finish()
}

/// Returns the key range of a conversation's producers, sorted by device.
pub fn producer_range(conversation: ConversationId) -> Range<Bytes> {
    KeyBuilder::conversation(STATE, conversation).byte(PRODUCER).prefix_range()
}

/// Decodes a producer key.
///
/// # Errors
/// If `key` is not a producer key.
pub fn decode_producer(key: &[u8]) -> Result<(ConversationId, DeviceId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.producer");
    let conversation = reader.conversation(STATE)?;
    reader.expect(PRODUCER)?;
    let device = reader.device()?;
    reader.finish((conversation, device))
}
