//! Encoding of the entries in the index that lists all groups by id.

use bytes::Bytes;
use chat::GroupOrigin;
use prost::Message as _;

use crate::{DecodeError, rows};

/// Encodes an entry of the index of groups. The value is the group's origin, which says who chose
/// its id. Without an origin, the value is empty.
pub fn encode_group_name(origin: Option<GroupOrigin>) -> Bytes {
    rows::GroupName { origin: group_origin_to_wire(origin) }.encode_to_vec().into()
}

/// Decodes an entry of the index of groups into the group's origin.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_group_name(bytes: &[u8]) -> Result<Option<GroupOrigin>, DecodeError> {
    let row = rows::GroupName::decode(bytes).map_err(DecodeError::for_field("group_name"))?;
    group_origin_from_wire(row.origin)
}

pub(crate) fn group_origin_to_wire(origin: Option<GroupOrigin>) -> i32 {
    i32::from(match origin {
        None => rows::GroupOrigin::Unspecified,
        Some(GroupOrigin::User) => rows::GroupOrigin::User,
        Some(GroupOrigin::Import) => rows::GroupOrigin::Import,
    })
}

pub(crate) fn group_origin_from_wire(origin: i32) -> Result<Option<GroupOrigin>, DecodeError> {
    Ok(match rows::GroupOrigin::try_from(origin).map_err(DecodeError::for_field("origin"))? {
        rows::GroupOrigin::Unspecified => None,
        rows::GroupOrigin::User => Some(GroupOrigin::User),
        rows::GroupOrigin::Import => Some(GroupOrigin::Import),
    })
}
