//! Fence keys: `conversation -> fence`.
//!
//! The fence is stored apart from the conversation's state because it can exist before the
//! conversation does, and only messages with attachments read it.

use bytes::Bytes;
use chat::ConversationId;

use super::encoding::{FENCE, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a conversation's fence.
pub fn fence(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(FENCE, conversation).finish()
}

/// Decodes a fence key.
///
/// # Errors
/// If `key` is not a fence key.
pub fn decode_fence(key: &[u8]) -> Result<ConversationId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.fence");
    let id = reader.conversation(FENCE)?;
    reader.finish(id)
}
