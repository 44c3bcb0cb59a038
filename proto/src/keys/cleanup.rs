//! The keys with which ended devices and deleted users are cleaned up:
//!
//! - `conversation, user -> ended devices`, part of the conversation's state.
//! - `user, conversation -> nothing`, for each conversation that the user was in and that left their
//!   list or never fitted it. These are unbounded, so they are stored apart from the user's state.
//! - `user -> nothing`, the index of users with pending cleanup.

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, UserId};

use super::encoding::{FORMER_LINK, KeyBuilder, KeyReader, PENDING_CLEANUP, STATE, USER_RECORD};
use crate::DecodeError;

/// Returns the key of a user's record in a conversation.
pub fn user_record(conversation: ConversationId, user: &UserId) -> Bytes {
    let key = KeyBuilder::conversation(STATE, conversation).byte(USER_RECORD);
    key.bytes(user.as_str().as_bytes()).finish()
}

/// Decodes the key of a user's record.
///
/// # Errors
/// If `key` is not such a key.
pub fn decode_user_record(key: &[u8]) -> Result<(ConversationId, UserId), DecodeError> {
    let field = "key.user_record";
    let mut reader = KeyReader::new(key, field);
    let conversation = reader.conversation(STATE)?;
    reader.expect(USER_RECORD)?;
    let user = std::str::from_utf8(reader.rest()).map_err(DecodeError::for_field(field))?;
    Ok((conversation, UserId::parse(user).map_err(DecodeError::for_field(field))?))
}

fn former_links(user: &UserId) -> KeyBuilder {
    KeyBuilder::slot(user.slot(), FORMER_LINK).text(user.as_str())
}

/// Returns the key that records a former conversation of a user.
pub fn former_link(user: &UserId, conversation: ConversationId) -> Bytes {
    former_links(user).bytes(conversation.as_bytes()).finish()
}

/// Returns the key range of a user's former conversations, sorted by conversation.
pub fn former_link_range(user: &UserId) -> Range<Bytes> {
    former_links(user).prefix_range()
}

/// Decodes the key of a former conversation.
///
/// # Errors
/// If `key` is not such a key.
pub fn decode_former_link(key: &[u8]) -> Result<(UserId, ConversationId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.former_link");
    let user = reader.user_with_kind(FORMER_LINK)?;
    let conversation = reader.conversation_id()?;
    reader.finish((user, conversation))
}

/// Returns the key of a user in the index of pending cleanups.
pub fn pending_cleanup(user: &UserId) -> Bytes {
    KeyBuilder::slot(user.slot(), PENDING_CLEANUP).text(user.as_str()).finish()
}

/// Returns the key range of a slot's index of pending cleanups.
pub fn pending_cleanup_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::slot(slot, PENDING_CLEANUP).prefix_range()
}

/// Decodes a key of the index of pending cleanups.
///
/// # Errors
/// If `key` is not such a key.
pub fn decode_pending_cleanup(key: &[u8]) -> Result<UserId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.pending_cleanup");
    let user = reader.user_with_kind(PENDING_CLEANUP)?;
    reader.finish(user)
}
