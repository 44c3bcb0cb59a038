//! Encoding of the custom data that the application attaches to a group.

use bytes::Bytes;
use chat::CustomData;
use prost::Message as _;

use crate::{DecodeError, convert, rows};

/// Encodes a group's custom data.
pub fn encode_group_custom(custom: &CustomData) -> Bytes {
    rows::GroupCustom { custom: custom.as_str().to_owned() }.encode_to_vec().into()
}

/// Decodes a group's custom data.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_group_custom(bytes: &[u8]) -> Result<CustomData, DecodeError> {
    let field = "group_custom";
    let row = rows::GroupCustom::decode(bytes).map_err(DecodeError::for_field(field))?;
    convert::custom_field(field, &row.custom)?.ok_or_else(|| DecodeError::missing(field))
}
