//! Converts an [`Adder`] (who added a user to a conversation) to and from two protobuf fields.
//! Commands, outbox items and conversation list entries all have these fields.

use bytes::Bytes;
use chat::Adder;

use crate::{DecodeError, convert};

/// Converts `adder` to the values of the protobuf fields `adder` and `is_channel`.
pub(crate) fn to_fields(adder: Option<Adder>) -> (Bytes, bool) {
    (convert::user_hash_bytes(adder.map(|it| it.user)), adder.is_some_and(|it| it.is_channel))
}

/// The inverse of [`to_fields`]. `field` is the field name to report in an error.
pub(crate) fn from_fields(
    field: &'static str,
    hash: &[u8],
    is_channel: bool,
) -> Result<Option<Adder>, DecodeError> {
    Ok(convert::user_hash(field, hash)?.map(|user| Adder { user, is_channel }))
}
