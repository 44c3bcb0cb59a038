//! Settings keys: `user -> settings`.

use bytes::Bytes;
use chat::UserId;

use super::encoding::{KeyBuilder, KeyReader, SETTINGS};
use crate::DecodeError;

/// Returns the key of a user's settings.
pub fn settings(user: &UserId) -> Bytes {
    KeyBuilder::user(user).byte(SETTINGS).finish()
}

/// Decodes a settings key.
///
/// # Errors
/// If `key` is not a settings key.
pub fn decode_settings(key: &[u8]) -> Result<UserId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.settings");
    let user = reader.user()?;
    reader.expect(SETTINGS)?;
    reader.finish(user)
}
