//! Message id index keys: `conversation, message id, device -> seq`. The index deduplicates retried
//! sends, without a time window.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, MessageId};

use super::encoding::{KeyBuilder, KeyReader, MESSAGE_REF};
use crate::DecodeError;

/// Returns the index key for a device's message id.
pub fn message_ref(conversation: ConversationId, id: &MessageId, device: DeviceId) -> Bytes {
    KeyBuilder::conversation_with_text(MESSAGE_REF, conversation, id.as_str())
        .u64(device.0)
        .finish()
}

/// Returns the key range of one message id in a conversation. It has a row for each device that
/// used the id.
pub fn message_ref_range(conversation: ConversationId, id: &MessageId) -> Range<Bytes> {
    KeyBuilder::conversation_with_text(MESSAGE_REF, conversation, id.as_str()).prefix_range()
}

/// Returns the key range of a conversation's entire message id index, sorted by id.
pub fn all_message_refs_range(conversation: ConversationId) -> Range<Bytes> {
    KeyBuilder::conversation(MESSAGE_REF, conversation).prefix_range()
}

/// Decodes a message id index key.
///
/// # Errors
/// If `key` is not a message id index key.
pub fn decode_message_ref(
    key: &[u8],
) -> Result<(ConversationId, MessageId, DeviceId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.message_ref");
    let conversation = reader.conversation(MESSAGE_REF)?;
    let id = reader.message_id()?;
    let device = reader.device()?;
    reader.finish((conversation, id, device))
}
