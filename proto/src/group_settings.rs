//! Conversions of a group's permissions and tags between `chat` types and protobuf. Rows and commands
//! share them.

use std::collections::BTreeSet;

use chat::{GroupSettings, Permissions, RolePermissions, Tag};

use crate::{DecodeError, log, rows};

impl From<RolePermissions> for rows::RolePermissions {
    fn from(RolePermissions { member, admin }: RolePermissions) -> Self {
        Self { member: member.0, admin: admin.0 }
    }
}

impl From<rows::RolePermissions> for RolePermissions {
    fn from(row: rows::RolePermissions) -> Self {
        Self { member: Permissions(row.member), admin: Permissions(row.admin) }
    }
}

pub(crate) fn tags_to_wire(tags: &BTreeSet<Tag>) -> Vec<String> {
    tags.iter().map(|tag| tag.as_str().to_owned()).collect()
}

pub(crate) fn tags_from_wire(
    field: &'static str,
    tags: &[String],
) -> Result<BTreeSet<Tag>, DecodeError> {
    tags.iter().map(|tag| Tag::parse(tag).map_err(DecodeError::for_field(field))).collect()
}

/// Converts `settings` to protobuf. Returns `None` if no setting changes, so that the field
/// is left out.
pub(crate) fn to_wire(settings: &GroupSettings) -> Option<log::GroupSettings> {
    (*settings != GroupSettings::default()).then(|| log::GroupSettings {
        permissions: settings.permissions.map(Into::into),
        sets_tags: settings.tags.is_some(),
        tags: settings.tags.as_ref().map(tags_to_wire).unwrap_or_default(),
        avatar: settings.avatar.clone().map(Into::into),
    })
}

pub(crate) fn from_wire(wire: Option<log::GroupSettings>) -> Result<GroupSettings, DecodeError> {
    let wire = wire.unwrap_or_default();
    let tags = wire.sets_tags.then(|| tags_from_wire("group_settings.tags", &wire.tags));
    Ok(GroupSettings {
        permissions: wire.permissions.map(Into::into),
        tags: tags.transpose()?,
        avatar: wire.avatar.map(Into::into),
    })
}
