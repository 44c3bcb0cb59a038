//! Receipt summary keys: `conversation -> how far the members of a large group have received and
//! read it`. The row is part of the conversation's state.

use bytes::Bytes;
use chat::ConversationId;

use super::encoding::{KeyBuilder, RECEIPTS, STATE};

/// Returns the key of a group's receipt summary.
pub fn receipts(conversation: ConversationId) -> Bytes {
    KeyBuilder::conversation(STATE, conversation).byte(RECEIPTS).finish()
}
