//! Group info keys: `conversation -> MLS GroupInfo`, which a device needs to join an encrypted
//! conversation.
//!
//! The row is stored apart from the conversation's state, which is loaded for every message, and
//! from its messages, which can expire.

use bytes::Bytes;
use chat::ConversationId;

use super::encoding::{GROUP_INFO, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a conversation's MLS group info.
pub fn group_info(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(GROUP_INFO, conversation).finish()
}

/// Decodes a group info key.
///
/// # Errors
/// If `key` is not a group info key.
pub fn decode_group_info(key: &[u8]) -> Result<ConversationId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.group_info");
    let id = reader.conversation(GROUP_INFO)?;
    reader.finish(id)
}
