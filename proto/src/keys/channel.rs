//! Keys of the rows that a channel has for each member: `conversation, user -> channel member` and
//! `conversation, user -> usage`.
//!
//! They are outside [`conversation_range`](super::conversation_range), so loading a channel does not
//! read them. They follow it directly, so a snapshot can install the members with the head.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, UserId};

use super::encoding::{CHANNEL_MEMBER, CHANNEL_USAGE, KeyBuilder, KeyReader, STATE};
use super::moderation::trailing_user;
use crate::DecodeError;

fn members(channel: ConversationId) -> KeyBuilder {
    KeyBuilder::conversation(STATE, channel).byte(CHANNEL_MEMBER)
}

/// Returns the key of a member of a channel.
pub fn channel_member(channel: ConversationId, user: &UserId) -> Bytes {
    members(channel).bytes(user.as_str().as_bytes()).finish()
}

/// Returns the key range of a channel's members that sort after `after`.
pub fn channel_member_range(channel: ConversationId, after: Option<&UserId>) -> Range<Bytes> {
    let all = members(channel).prefix_range();
    after.map_or(all.start, |user| members(channel).text(user.as_str()).finish())..all.end
}

/// Decodes the key of a member of a channel.
///
/// # Errors
/// If `key` is not such a key.
pub fn decode_channel_member(key: &[u8]) -> Result<(ConversationId, UserId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.channel_member");
    let channel = reader.conversation(STATE)?;
    reader.expect(CHANNEL_MEMBER)?;
    Ok((channel, trailing_user(&mut reader)?))
}

/// Returns the key of the storage usage of a user who has never been an owner or admin of a channel.
pub fn channel_usage(channel: ConversationId, user: &UserId) -> Bytes {
    let key = KeyBuilder::conversation(STATE, channel).byte(CHANNEL_USAGE);
    key.bytes(user.as_str().as_bytes()).finish()
}
