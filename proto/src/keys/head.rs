//! Head keys: `conversation -> head`, the part of a conversation's state that every message
//! updates.

use std::ops::Range;

use bytes::Bytes;
use chat::ConversationId;

use super::encoding::{HEAD, KeyBuilder, KeyReader, STATE};
use crate::DecodeError;

/// Returns the key of a conversation's head.
pub fn head(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(STATE, conversation).byte(HEAD).finish()
}

/// Returns the key range of the state of all conversations in a slot: each head followed by its
/// members, producers and cursors.
pub fn conversation_states_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::slot(slot, STATE).prefix_range()
}

/// Decodes a head key.
///
/// # Errors
/// If `key` is not a head key.
pub fn decode_head(key: &[u8]) -> Result<ConversationId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.head");
    let conversation = reader.conversation(STATE)?;
    reader.expect(HEAD)?;
    reader.finish(conversation)
}
