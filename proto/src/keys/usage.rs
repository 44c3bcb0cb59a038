//! Keys of the bytes that a user stores in a conversation: `conversation, user -> usage` in the
//! conversation's slot, and `user, conversation -> last report` in the user's.

use bytes::Bytes;
use chat::{ConversationId, UserId};

use super::encoding::{KeyBuilder, KeyReader, STATE};
use crate::DecodeError;

/// The subkind of a usage row, under [`STATE`].
pub(super) const CONVERSATION_USAGE: u8 = 0x09;
/// The kind of a usage report.
pub(super) const USAGE_REPORT: u8 = 0xd8;

/// Returns the key of one user's storage usage in a conversation.
pub fn usage(conversation: ConversationId, user: &UserId) -> Bytes {
    let key = KeyBuilder::conversation(STATE, conversation).byte(CONVERSATION_USAGE);
    key.bytes(user.as_str().as_bytes()).finish()
}

pub(super) fn decode_usage(key: &[u8]) -> Result<(ConversationId, UserId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.usage");
    let conversation = reader.conversation(STATE)?;
    reader.expect(CONVERSATION_USAGE)?;
    let user = std::str::from_utf8(reader.rest()).map_err(DecodeError::for_field("key.usage"))?;
    Ok((conversation, UserId::parse(user).map_err(DecodeError::for_field("key.usage"))?))
}

/// Returns the key of a conversation's last report to a user's shard.
pub fn usage_report(user: &UserId, conversation: ConversationId) -> Bytes {
    let key = KeyBuilder::slot(user.slot(), USAGE_REPORT).text(user.as_str());
    key.bytes(conversation.as_bytes()).finish()
}

pub(super) fn decode_usage_report(key: &[u8]) -> Result<(UserId, ConversationId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.usage_report");
    let user = reader.user_with_kind(USAGE_REPORT)?;
    let conversation = reader.conversation_id()?;
    reader.finish((user, conversation))
}
