//! Avatar keys: `user -> the bytes of the image`, without further encoding.
//!
//! The row is outside the user's range, which the state machine loads and caches as a whole.

use bytes::Bytes;
use chat::UserId;

use super::encoding::{AVATAR, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a user's avatar.
pub fn avatar(user: &UserId) -> Bytes {
    KeyBuilder::slot(user.slot(), AVATAR).text(user.as_str()).finish()
}

pub(super) fn decode_avatar(key: &[u8]) -> Result<UserId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.avatar");
    let user = reader.user_with_kind(AVATAR)?;
    reader.finish(user)
}
