//! Creates the groups that the application's backend owns, and parses their permissions and tags
//! (`docs/reference/managed-groups.md`). [`super::groups`] changes them like any other group.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_types::groups::{
    CreateManagedGroupRequest, GroupIds, GroupKind, PermissionName, RolePermissions,
};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{
    Command, ConversationId, GroupSettings, HistoryVisibility, Permission, Permissions, Posting,
    TAGS_MAX, Tag, UserId,
};
use proto::Problem;

use crate::caller::Backend;
use crate::extract::{ApiJson, invalid_field, parse_group_id};
use crate::problems::ApiError;
use crate::proposals::Roster;
use crate::user::groups::{group_ids, has_name, parse_custom};
use crate::{ApiState, display_name};

/// Create a managed group.
///
/// A managed group has no owner, and `permissions` determines what its members may do. The group
/// appears in the members' conversation lists once it has its first message.
#[utoipa::path(
    post,
    path = "/v1/admin/groups",
    operation_id = "adminCreateGroup",
    tag = "Groups",
    request_body = CreateManagedGroupRequest,
    responses((status = 201, description = "Group created.", body = GroupIds)),
    extensions(("x-problem-codes" = json!([
        "name_taken",
        "no_such_user",
        "user_deleted",
        "not_allowed",
        "too_large",
        "too_many_members",
    ]))),
)]
pub(crate) async fn create(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    ApiJson(request): ApiJson<CreateManagedGroupRequest>,
) -> Result<(StatusCode, Json<GroupIds>), ApiError> {
    let group = match &request.group_id {
        Some(id) => parse_group_id("groupId", id)?,
        None => state.generate_group_id(),
    };
    let (id, by) = (ConversationId::group(&group), UserId::from(&group));
    let is_channel = request.kind == Some(GroupKind::Channel);
    let settings = parse_settings(request.permissions.as_ref(), request.tags.as_deref())?;
    check_settings(&settings, true, is_channel)?;
    let name = display_name::normalize(&request.name.unwrap_or_default());
    let custom = parse_custom(request.custom.as_ref())?;
    let members = state.parse_members(&request.members.unwrap_or_default(), is_channel).await?;
    let command = Command::CreateGroup {
        group: group.clone(),
        name: name.clone(),
        owner: by.clone(),
        members: members.clone(),
        history: request.history.map_or(HistoryVisibility::All, Into::into),
        passive: false,
        custom,
        channel: is_channel.then_some(Posting::Members),
        origin: None,
        settings,
    };
    command.check_size().map_err(Problem::from)?;
    state.audit(&backend, format!("create group {group}")).await?;
    if request.group_id.is_some() {
        state.authenticator.names.reserve(&by).await?;
    }
    let proposed = state.propose_to_conversation(id, &command).await?;
    let is_created = |roster: &Roster| {
        roster.head.is_managed()
            && has_name(roster, &name)
            && members.iter().all(|member| roster.is_member(member))
    };
    state.check_applied(id, &by, &Vec::from_iter(members.clone()), &proposed, is_created).await?;
    state.lists.add_group_to_lists(&group, &members, &Default::default()).await;
    Ok((StatusCode::CREATED, Json(group_ids(&group, id))))
}

/// Parses the fields `permissions` and `tags` of a request.
pub(crate) fn parse_settings(
    permissions: Option<&RolePermissions>,
    tags: Option<&[String]>,
) -> Result<GroupSettings, Problem> {
    Ok(GroupSettings {
        permissions: permissions.map(parse_role_permissions).transpose()?,
        tags: tags.map(parse_tags).transpose()?,
        avatar: None,
    })
}

/// Checks that a group can have these settings, and returns an error that explains why not.
///
/// The group's shard would refuse such settings too, but only with `not_allowed` and no
/// explanation.
pub(super) fn check_settings(
    settings: &GroupSettings,
    is_managed: bool,
    is_channel: bool,
) -> Result<(), Problem> {
    if settings.permissions.is_some() && !is_managed {
        let reason = "are only for a managed group; create one with POST /v1/admin/groups";
        return Err(invalid_field("permissions", reason));
    }
    if is_channel && settings.tags.as_ref().is_some_and(|tags| !tags.is_empty()) {
        return Err(invalid_field("tags", "cannot be set on a channel"));
    }
    Ok(())
}

fn parse_role_permissions(given: &RolePermissions) -> Result<chat::RolePermissions, Problem> {
    if let Some(role) = given.unknown.keys().next() {
        let reason = format!("has the unknown role `{role:.32}`; use `member` or `admin`");
        return Err(invalid_field("permissions", reason));
    }
    let member = given.member.as_deref().map_or(Ok(Permissions::WRITE), parse_permissions)?;
    let admin = given.admin.as_deref().map_or(Ok(member), parse_permissions)?;
    Ok(chat::RolePermissions { member, admin })
}

fn parse_permissions(names: &[PermissionName]) -> Result<Permissions, Problem> {
    names.iter().try_fold(Permissions::NONE, |all, PermissionName(name)| {
        let found = Permission::GRANTABLE.into_iter().find(|it| it.name() == name);
        found.map(|permission| all | permission).ok_or_else(|| {
            let known = Permissions::of(&Permission::GRANTABLE);
            invalid_field("permissions", format!("has the unknown name `{name:.32}`; use {known}"))
        })
    })
}

fn parse_tags(texts: &[String]) -> Result<BTreeSet<Tag>, Problem> {
    let tags: BTreeSet<Tag> =
        texts.iter().map(|text| parse_tag("tags", text)).collect::<Result<_, _>>()?;
    if tags.len() <= TAGS_MAX {
        Ok(tags)
    } else {
        Err(invalid_field("tags", format!("must have at most {TAGS_MAX} entries")))
    }
}

/// Parses one tag in the request's `field`.
pub(crate) fn parse_tag(field: &str, text: &str) -> Result<Tag, Problem> {
    Tag::parse(text).map_err(|error| invalid_field(field, error))
}
