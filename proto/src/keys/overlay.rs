//! Overlay keys: `conversation, seq -> overlay`, sorted by seq. An overlay holds the edits,
//! deletion and reactions of a message.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, Seq};

use super::encoding::{CHANGES, KeyBuilder, KeyReader, OVERLAY};
use crate::DecodeError;

/// Returns the key of a message's overlay.
pub fn overlay(conversation: ConversationId, seq: Seq) -> Bytes {
    KeyBuilder::conversation(CHANGES, conversation).byte(OVERLAY).u64(seq.0).finish()
}

/// Returns the key range of the overlays of a conversation's messages `from..to`.
pub fn overlay_range(conversation: ConversationId, from: Seq, to: Seq) -> Range<Bytes> {
    overlay(conversation, from)..overlay(conversation, to)
}

/// Decodes an overlay key.
///
/// # Errors
/// If `key` is not an overlay key.
pub fn decode_overlay(key: &[u8]) -> Result<(ConversationId, Seq), DecodeError> {
    let mut reader = KeyReader::new(key, "key.overlay");
    let conversation = reader.conversation(CHANGES)?;
    reader.expect(OVERLAY)?;
    let seq = Seq(reader.u64()?);
    reader.finish((conversation, seq))
}
