//! Group custom keys: `conversation -> the application's data of a group`.
//!
//! The row is stored apart from the conversation's head, which every message rewrites.

use bytes::Bytes;
use chat::ConversationId;

use super::encoding::{GROUP_CUSTOM, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a group's custom data.
pub fn group_custom(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(GROUP_CUSTOM, conversation).finish()
}

/// Decodes the key of a group's custom data.
///
/// # Errors
/// If `key` is not such a key.
pub fn decode_group_custom(key: &[u8]) -> Result<ConversationId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.group_custom");
    let id = reader.conversation(GROUP_CUSTOM)?;
    reader.finish(id)
}
