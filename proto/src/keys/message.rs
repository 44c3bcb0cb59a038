//! Message keys: `conversation, seq -> message`, sorted by seq.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, Seq};

use super::encoding::{KeyBuilder, KeyReader, MESSAGE};
use crate::DecodeError;

/// Returns the key of a message.
pub fn message(conversation: ConversationId, seq: Seq) -> Bytes {
    KeyBuilder::conversation(MESSAGE, conversation).u64(seq.0).finish()
}

/// Returns the key range of a conversation's messages `from..to`.
pub fn message_range(conversation: ConversationId, from: Seq, to: Seq) -> Range<Bytes> {
    message(conversation, from)..message(conversation, to)
}

/// Returns the key range of all messages of a conversation.
pub fn all_messages_range(conversation: ConversationId) -> Range<Bytes> {
    KeyBuilder::conversation(MESSAGE, conversation).prefix_range()
}

/// Decodes a message key.
///
/// # Errors
/// If `key` is not a message key.
pub fn decode_message(key: &[u8]) -> Result<(ConversationId, Seq), DecodeError> {
    let mut reader = KeyReader::new(key, "key.message");
    let conversation = reader.conversation(MESSAGE)?;
    let seq = Seq(reader.u64()?);
    reader.finish((conversation, seq))
}
