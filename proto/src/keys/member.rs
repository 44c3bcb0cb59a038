//! Member keys: `conversation, user -> member`.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, UserId};

use super::encoding::{KeyBuilder, KeyReader, MEMBER, STATE};
use crate::DecodeError;

/// Returns the key of a conversation member.
pub fn member(conversation: ConversationId, user: &UserId) -> Bytes {
    let key = KeyBuilder::conversation(STATE, conversation).byte(MEMBER);
    key.bytes(user.as_str().as_bytes()).finish()
}

/// Returns the key range of a conversation's members, sorted by user id.
pub fn member_range(conversation: ConversationId) -> Range<Bytes> {
    KeyBuilder::conversation(STATE, conversation).byte(MEMBER).prefix_range()
}

/// Decodes a member key.
///
/// # Errors
/// If `key` is not a member key.
pub fn decode_member(key: &[u8]) -> Result<(ConversationId, UserId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.member");
    let conversation = reader.conversation(STATE)?;
    reader.expect(MEMBER)?;
    let user = std::str::from_utf8(reader.rest()).map_err(DecodeError::for_field("key.member"))?;
    Ok((conversation, UserId::parse(user).map_err(DecodeError::for_field("key.member"))?))
}
