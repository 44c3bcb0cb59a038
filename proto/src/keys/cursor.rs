//! Cursor keys: `conversation, device -> cursor`, the device's delivery and read position.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, DeviceId};

use super::encoding::{CURSOR, KeyBuilder, KeyReader, STATE};
use crate::DecodeError;

/// Returns the key of a device's cursor.
pub fn cursor(conversation: ConversationId, device: DeviceId) -> Bytes {
    KeyBuilder::conversation(STATE, conversation).byte(CURSOR).u64(device.0).finish()
}

/// Returns the key range of a conversation's cursors, sorted by device.
pub fn cursor_range(conversation: ConversationId) -> Range<Bytes> {
    KeyBuilder::conversation(STATE, conversation).byte(CURSOR).prefix_range()
}

/// Decodes a cursor key.
///
/// # Errors
/// If `key` is not a cursor key.
pub fn decode_cursor(key: &[u8]) -> Result<(ConversationId, DeviceId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.cursor");
    let conversation = reader.conversation(STATE)?;
    reader.expect(CURSOR)?;
    let device = reader.device()?;
    reader.finish((conversation, device))
}
