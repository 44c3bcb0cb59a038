//! Change keys: `conversation, number -> change`, sorted by change number.

use std::ops::Range;

use bytes::Bytes;
use chat::{ChangeNumber, ConversationId};

use super::encoding::{CHANGE, CHANGES, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a change.
pub fn change(conversation: ConversationId, number: ChangeNumber) -> Bytes {
    KeyBuilder::conversation(CHANGES, conversation).byte(CHANGE).u64(number.0).finish()
}

/// Returns the key range of a conversation's changes `from..to`.
pub fn change_range(
    conversation: ConversationId,
    from: ChangeNumber,
    to: ChangeNumber,
) -> Range<Bytes> {
    change(conversation, from)..change(conversation, to)
}

/// Decodes a change key.
///
/// # Errors
/// If `key` is not a change key.
pub fn decode_change(key: &[u8]) -> Result<(ConversationId, ChangeNumber), DecodeError> {
    let mut reader = KeyReader::new(key, "key.change");
    let conversation = reader.conversation(CHANGES)?;
    reader.expect(CHANGE)?;
    let number = ChangeNumber(reader.u64()?);
    reader.finish((conversation, number))
}
