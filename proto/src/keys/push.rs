//! Keys for push notifications: the index of users who have registrations, the registrations
//! themselves, and each registration's notifications and dead letters (by number) and marks (by
//! conversation).

use std::ops::Range;

use bytes::Bytes;
use chat::{ConversationId, PushId, UserId};

use super::encoding::{
    DEAD_LETTER, KeyBuilder, KeyReader, PUSH_MARK, PUSH_NOTIFICATION, PUSH_REGISTRATION, PUSH_USER,
};
use crate::DecodeError;

/// Returns the index key which records that `user` has push registrations.
pub fn push_user(user: &UserId) -> Bytes {
    KeyBuilder::slot(user.slot(), PUSH_USER).text(user.as_str()).finish()
}

/// Returns the key range of the users in a slot who have push registrations, sorted by id.
pub fn push_user_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::slot(slot, PUSH_USER).prefix_range()
}

/// Decodes a key of the push user index.
///
/// # Errors
/// If `key` is not a push user index key.
pub fn decode_push_user(key: &[u8]) -> Result<UserId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.push_user");
    let user = reader.user_with_kind(PUSH_USER)?;
    reader.finish(user)
}

/// Returns the key of a push registration.
pub fn push_registration(user: &UserId, push: PushId) -> Bytes {
    KeyBuilder::user(user).byte(PUSH_REGISTRATION).u64(push.0).finish()
}

/// Returns the key range of a user's push registrations with their notifications, marks and dead
/// letters.
pub fn push_range(user: &UserId) -> Range<Bytes> {
    let start = KeyBuilder::user(user).byte(PUSH_REGISTRATION).finish();
    start..KeyBuilder::user(user).byte(DEAD_LETTER).prefix_range().end
}

/// Decodes a push registration key.
///
/// # Errors
/// If `key` is not a push registration key.
pub fn decode_push_registration(key: &[u8]) -> Result<(UserId, PushId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.registration");
    let (user, push) = read_registration_prefix(&mut reader, PUSH_REGISTRATION)?;
    reader.finish((user, push))
}

/// Returns the key of a push notification.
pub fn push_notification(user: &UserId, push: PushId, number: u64) -> Bytes {
    KeyBuilder::user(user).byte(PUSH_NOTIFICATION).u64(push.0).u64(number).finish()
}

/// Decodes a push notification key.
///
/// # Errors
/// If `key` is not a push notification key.
pub fn decode_push_notification(key: &[u8]) -> Result<(UserId, PushId, u64), DecodeError> {
    decode_numbered(key, "key.push_notification", PUSH_NOTIFICATION)
}

/// Returns the key of a push mark, the seq up to which a registration has notifications for a
/// conversation.
pub fn push_mark(user: &UserId, push: PushId, conversation: ConversationId) -> Bytes {
    KeyBuilder::user(user).byte(PUSH_MARK).u64(push.0).bytes(conversation.as_bytes()).finish()
}

/// Decodes a push mark key.
///
/// # Errors
/// If `key` is not a push mark key.
pub fn decode_push_mark(key: &[u8]) -> Result<(UserId, PushId, ConversationId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.push_mark");
    let (user, push) = read_registration_prefix(&mut reader, PUSH_MARK)?;
    let conversation = reader.conversation_id()?;
    reader.finish((user, push, conversation))
}

/// Returns the key of a dead letter.
pub fn dead_letter(user: &UserId, push: PushId, number: u64) -> Bytes {
    KeyBuilder::user(user).byte(DEAD_LETTER).u64(push.0).u64(number).finish()
}

/// Decodes a dead letter key.
///
/// # Errors
/// If `key` is not a dead letter key.
pub fn decode_dead_letter(key: &[u8]) -> Result<(UserId, PushId, u64), DecodeError> {
    decode_numbered(key, "key.dead_letter", DEAD_LETTER)
}

fn decode_numbered(
    key: &[u8],
    field: &'static str,
    kind: u8,
) -> Result<(UserId, PushId, u64), DecodeError> {
    let mut reader = KeyReader::new(key, field);
    let (user, push) = read_registration_prefix(&mut reader, kind)?;
    let number = reader.u64()?;
    reader.finish((user, push, number))
}

fn read_registration_prefix(
    reader: &mut KeyReader<'_>,
    kind: u8,
) -> Result<(UserId, PushId), DecodeError> {
    let user = reader.user()?;
    reader.expect(kind)?;
    Ok((user, PushId(reader.u64()?)))
}
