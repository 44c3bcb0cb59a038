//! Account keys: `user -> account`. The slot is derived from the user id, and a group of the same
//! name would have the same slot.

use std::ops::Range;

use bytes::Bytes;
use chat::UserId;

use super::encoding::{ACCOUNT, KeyBuilder, KeyReader};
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
