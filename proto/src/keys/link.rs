//! Conversation list keys: `user, conversation -> link`. A link is one entry of a user's
//! conversation list.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, UserId};

use super::encoding::{KeyBuilder, KeyReader, LINK};
use crate::DecodeError;

/// Returns the key of an entry of a user's conversation list.
pub fn link(user: &UserId, conversation: ConversationId) -> Bytes {
    KeyBuilder::user(user).byte(LINK).bytes(conversation.as_bytes()).finish()
}

/// Returns the key range of a user's conversation list, sorted by conversation.
pub fn link_range(user: &UserId) -> Range<Bytes> {
    KeyBuilder::user(user).byte(LINK).prefix_range()
}

/// Decodes the key of a conversation list entry.
///
/// # Errors
/// If `key` is not a conversation list key.
pub fn decode_link(key: &[u8]) -> Result<(UserId, ConversationId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.link");
    let user = reader.user()?;
    reader.expect(LINK)?;
    let conversation = reader.conversation_id()?;
    reader.finish((user, conversation))
}
