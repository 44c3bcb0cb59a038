//! Name claim keys: `lowercase user or group id -> the spelling that holds it`.

use bytes::Bytes;
use chat::UserId;

use super::encoding::{KeyBuilder, KeyReader, NAME_CLAIM};
use crate::DecodeError;

/// Returns the key of the claim on all spellings of `lowercase`.
pub fn name_claim(lowercase: &UserId) -> Bytes {
    KeyBuilder::slot(lowercase.slot(), NAME_CLAIM).text(lowercase.as_str()).finish()
}

/// Decodes a name claim key.
///
/// # Errors
/// If `key` is not a name claim key.
pub fn decode_name_claim(key: &[u8]) -> Result<UserId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.name_claim");
    let name = reader.user_with_kind(NAME_CLAIM)?;
    reader.finish(name)
}
