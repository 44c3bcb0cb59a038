//! Account keys: `user -> account`. The slot is derived from the user id, and a group of the same
//! name would have the same slot.

use std::ops::Range;

use bytes::Bytes;
use chat::UserId;

use super::encoding::{ACCOUNT, KeyBuilder, KeyReader, USER};
use crate::DecodeError;

/// Returns the key of a user's account.
pub fn user(user: &UserId) -> Bytes {
    KeyBuilder::user(user).byte(ACCOUNT).finish()
}

/// Returns the key range of a user's rows: account, devices, conversation list, settings and push
/// registrations.
pub fn user_range(user: &UserId) -> Range<Bytes> {
    KeyBuilder::user(user).prefix_range()
}

/// Returns the key range of the rows of those users in `slot` whose id is `from` or sorts after it.
/// The first row in the range is an account.
pub fn users_from(slot: u16, from: &str) -> Range<Bytes> {
    let users = || KeyBuilder::slot(slot, USER);
    users().bytes(from.as_bytes()).finish()..users().prefix_range().end
}

/// Decodes an account key.
///
/// # Errors
/// If `key` is not an account key.
pub fn decode_user(key: &[u8]) -> Result<UserId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.user");
    let user = reader.user()?;
    reader.expect(ACCOUNT)?;
    reader.finish(user)
}
