//! Groups and channels, their members and invitations.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::retention::Retention;
use crate::scalars::{ConversationId, Custom, DateTime, InvitationToken, Name};

/// Whether a group is a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum GroupKind {
    /// Up to 1,024 members, who all send messages and see each other's receipts.
    Group,
    /// Up to 100,000 members besides the owners and admins. It has no receipts.
    Channel,
}

impl From<&chat::ConversationHead> for GroupKind {
    fn from(head: &chat::ConversationHead) -> Self {
        if head.is_channel() { Self::Channel } else { Self::Group }
    }
}

/// Who may post in a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Posting {
    /// Its owners and admins.
    Admins,
    /// Every member.
    Members,
}

impl From<chat::Posting> for Posting {
    fn from(value: chat::Posting) -> Self {
        match value {
            chat::Posting::Admins => Self::Admins,
            chat::Posting::Members => Self::Members,
        }
    }
}

/// A member's role in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Has the rights of an admin, and may also set roles and the retention. A managed group has no
    /// owner.
    Owner,
    /// Has the rights of a member, and may also add and remove members, and rename the group.
    Admin,
    /// May read, react and, unless a channel's `posting` is `admins`, send messages.
    Member,
}

impl From<chat::Role> for Role {
    fn from(value: chat::Role) -> Self {
        match value {
            chat::Role::Owner => Self::Owner,
            chat::Role::Admin => Self::Admin,
            chat::Role::Member => Self::Member,
        }
    }
}

impl From<Role> for chat::Role {
    fn from(value: Role) -> Self {
        match value {
            Role::Owner => Self::Owner,
            Role::Admin => Self::Admin,
            Role::Member => Self::Member,
        }
    }
}

/// Which messages new members of a group can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HistoryVisibility {
    /// Those sent after they joined.
    SinceJoin,
    /// All of them.
    All,
}

impl From<chat::HistoryVisibility> for HistoryVisibility {
    fn from(value: chat::HistoryVisibility) -> Self {
        match value {
            chat::HistoryVisibility::SinceJoin => Self::SinceJoin,
            chat::HistoryVisibility::All => Self::All,
        }
    }
}

impl From<HistoryVisibility> for chat::HistoryVisibility {
    fn from(value: HistoryVisibility) -> Self {
        match value {
            HistoryVisibility::SinceJoin => Self::SinceJoin,
            HistoryVisibility::All => Self::All,
        }
    }
}

/// A kind of action in a conversation: `post`, `attach`, `react`, `edit`, `delete`, `leave`, `invite`,
/// `remove`, `moderate`, `update`, `pin`, `mention_all`, `retention`, `encrypt` or `destroy`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[a-z_]+$", examples("post"))]
pub struct PermissionName(pub String);

/// Returns the names of `permissions`.
pub fn permission_names(permissions: chat::Permissions) -> Vec<PermissionName> {
    permissions.grantable().map(|permission| PermissionName(permission.name().to_owned())).collect()
}

/// Returns the tags of a conversation, in ascending order.
pub fn tag_names(head: &chat::ConversationHead) -> Vec<String> {
    head.tags.iter().map(|tag| tag.as_str().to_owned()).collect()
}

/// What each role may do in a managed group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RolePermissions {
    /// Defaults to `post`, `attach`, `react`, `edit` and `delete`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<Vec<PermissionName>>,
    /// Defaults to the permissions of `member`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin: Option<Vec<PermissionName>>,
    /// Collects the roles that this version does not know, so that a request with such a role can
    /// be refused.
    ///
    /// If a misspelt role name were ignored instead, the intended role would get the default
    /// permissions.
    #[serde(flatten)]
    #[schema(ignore)]
    pub unknown: std::collections::BTreeMap<String, Vec<PermissionName>>,
}

impl From<chat::RolePermissions> for RolePermissions {
    /// Omits `admin` if it equals its default, the permissions of `member`.
    fn from(chat::RolePermissions { member, admin }: chat::RolePermissions) -> Self {
        let admin = (admin != member).then(|| permission_names(admin));
        Self { member: Some(permission_names(member)), admin, unknown: Default::default() }
    }
}

/// Creates a group that the application's backend owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateManagedGroupRequest {
    /// The group's id; generated if omitted. If you choose an id, such as `ticket-17`, a repeated
    /// request does not create a second group, but fails with `name_taken`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_id: Option<Name>,
    /// The display name. At most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The initial members; at most 1,000 for a channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1024)]
    pub members: Option<Vec<Name>>,
    /// Defaults to `group`. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub kind: Option<GroupKind>,
    /// Defaults to `all`. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub history: Option<HistoryVisibility>,
    /// What the members may do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permissions: Option<RolePermissions>,
    /// Labels of up to 128 bytes, by which lists can be filtered. A channel has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 16)]
    pub tags: Option<Vec<String>>,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// Selects groups by a tag.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct TagQuery {
    /// Lists only the groups that have this tag.
    pub tag: Option<String>,
}

/// Creates a group, with the caller as its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateGroupRequest {
    /// Defaults to `group`. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub kind: Option<GroupKind>,
    /// Only for a channel; defaults to `admins`. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub posting: Option<Posting>,
    /// Generated if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_id: Option<Name>,
    /// The display name. At most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The other initial members; at most 1,000 for a channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1024)]
    pub members: Option<Vec<Name>>,
    /// Defaults to `since_join` for a group, and to `all` for a channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub history: Option<HistoryVisibility>,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// Identifies a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupIds {
    /// The group.
    pub group_id: Name,
    /// The group's conversation.
    pub conversation_id: ConversationId,
}

/// A group with its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Group {
    /// The group.
    pub group_id: Name,
    /// The group's conversation.
    pub conversation_id: ConversationId,
    /// Group or channel.
    pub kind: GroupKind,
    /// The display name.
    #[schema(max_length = 256)]
    pub name: String,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub custom: Option<Custom>,
    /// Which messages new members can read.
    pub history: HistoryVisibility,
    /// True if the application's backend owns the group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub managed: bool,
    /// The backend's labels on the group; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub tags: Vec<String>,
    /// The version of the group's avatar, which changes with the image; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub avatar: Option<String>,
    /// What each role may do. Present only for a managed group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub permissions: Option<RolePermissions>,
    /// What the caller may currently do in this group, given their permissions and the cluster's
    /// policies; absent under `/v1/admin`. Later versions may add names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub capabilities: Option<Vec<PermissionName>>,
    /// The current members. For a channel, only the owners and admins are listed.
    #[schema(max_items = 1024)]
    pub members: Vec<Member>,
    /// The number of all members.
    pub member_count: usize,
    /// Who may post. Present only for a channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub posting: Option<Posting>,
    /// The caller's role; absent under `/v1/admin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub role: Option<Role>,
    /// When the group was created.
    pub created_at: DateTime,
    /// Null if messages are kept forever.
    #[schema(required)]
    pub retention: Option<Retention>,
}

/// A group in the list of all groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupSummary {
    /// The group.
    pub group_id: Name,
    /// The group's conversation.
    pub conversation_id: ConversationId,
    /// Group or channel.
    pub kind: GroupKind,
    /// The display name.
    #[schema(max_length = 256)]
    pub name: String,
    /// The number of all members.
    pub member_count: usize,
    /// When the group was created.
    pub created_at: DateTime,
    /// True if the application's backend owns the group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub managed: bool,
    /// The backend's labels on the group; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub tags: Vec<String>,
    /// The version of the group's avatar, which changes with the image; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub avatar: Option<String>,
    /// When the group's last message was sent, or when the group was created if it has no message.
    pub last_activity: DateTime,
}

/// A page of groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupPage {
    /// In ascending byte order of their ids.
    #[schema(max_items = 1000)]
    pub groups: Vec<GroupSummary>,
    /// The value to pass as `after` to get the next page; null on the last page.
    #[schema(required)]
    pub next: Option<Name>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// The user.
    pub user_id: Name,
    /// The user's role.
    pub role: Role,
}

/// The size of a page of members.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct MemberLimitQuery {
    /// Page size; defaults to 100.
    #[serde(default, deserialize_with = "crate::query::limit")]
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// A page of a group's members, sorted by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberPage {
    /// The members.
    #[schema(max_items = 1000)]
    pub members: Vec<Member>,
    /// The `after` of the next page; null at the end.
    #[schema(required)]
    pub next: Option<String>,
}

/// Adds users to a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AddMembersRequest {
    /// The users to add; at most 1,000 for a channel.
    #[schema(min_items = 1, max_items = 1024)]
    pub members: Vec<Name>,
}

/// Changes a group. At least one field is required.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpdateGroupRequest {
    /// The new display name. At most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Replaces the application's data as a whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
    /// Replaces the permissions of all roles. Allowed only under `/v1/admin`, and only for a
    /// managed group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permissions: Option<RolePermissions>,
    /// Replaces all tags. Allowed only under `/v1/admin`. A channel cannot have tags.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 16)]
    pub tags: Option<Vec<String>>,
}

/// A group's ids, and the fields that a request set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdatedGroup {
    /// The group.
    pub group_id: Name,
    /// The group's conversation.
    pub conversation_id: ConversationId,
    /// The new display name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256, nullable = false)]
    pub name: Option<String>,
    /// The new permissions.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub permissions: Option<RolePermissions>,
    /// The new tags.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub tags: Option<Vec<String>>,
    /// The new data of the application.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub custom: Option<Custom>,
}

/// Changes a member's role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SetRoleRequest {
    /// The new role.
    #[serde(deserialize_with = "crate::scalars::variant_name")]
    pub role: Role,
}

/// A user's membership of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    /// The group.
    pub group_id: Name,
    /// The group's conversation.
    pub conversation_id: ConversationId,
    /// The member.
    pub user_id: Name,
    /// The member's role.
    pub role: Role,
}

/// Creates an invitation to a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CreateInvitationRequest {
    /// Lifetime in seconds; defaults to one week.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 2592000)]
    pub ttl: Option<u64>,
}

/// An invitation to a group.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Invitation {
    /// Any signed-in user who presents this token joins the group.
    pub token: InvitationToken,
    /// When the invitation expires.
    pub expires_at: DateTime,
}

/// What an invitation leads to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InvitationPreview {
    /// The group's display name.
    #[schema(max_length = 256)]
    pub name: String,
    /// The user who created the invitation.
    pub by: Name,
}

/// Accepts an invitation.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct AcceptInvitationRequest {
    /// The token of the invitation.
    pub token: InvitationToken,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn enum_fields_accept_only_strings() {
        assert!(from_value::<SetRoleRequest>(json!({ "role": "owner" })).is_ok());
        assert!(from_value::<SetRoleRequest>(json!({ "role": { "owner": null } })).is_err());
        assert!(from_value::<CreateGroupRequest>(json!({ "history": null })).is_ok());
        assert!(from_value::<CreateGroupRequest>(json!({ "history": { "all": null } })).is_err());
    }
}
