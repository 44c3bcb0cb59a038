//! Endpoints with which the application's backend and operators manage any group, without being a
//! member.
//!
//! The commands that these endpoints propose have no user as their author. They use the group's own
//! id instead, which [stands for the backend](chat::ConversationHead::is_backend). Quotas, blocks
//! and hooks do not apply to these commands.

use std::slice;
use std::sync::Arc;

use api_types::admin_users::UserListQuery;
use api_types::groups::{
    AddMembersRequest, Group, GroupIds, GroupKind, GroupPage, GroupSummary, MemberLimitQuery,
    MemberPage, Membership, SetRoleRequest, TagQuery, UpdateGroupRequest, UpdatedGroup, tag_names,
};
use api_types::moderation::AfterQuery;
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{Command, ConversationId, ConversationKind, GroupId, Refusal, UserId};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{KeyRead, read_keys};
use shard::read::query::Recency;
use shard::state::ShardReader;
use store::StoreError;

use super::managed_groups::{check_settings, parse_tag};
use super::users::{IdKind, IdSearch};
use crate::ApiState;
use crate::caller::Backend;
use crate::extract::{
    ApiJson, ApiQuery, PathParam, PathParams, invalid_field, parse_group_id, parse_user_id,
};
use crate::problems::ApiError;
use crate::proposals::Roster;
use crate::user::groups::{group_ids, parse_update};

/// List groups.
///
/// Includes channels, but not deleted groups.
#[utoipa::path(
    get,
    path = "/v1/admin/groups",
    operation_id = "adminListGroups",
    tag = "Groups",
    params(UserListQuery, TagQuery),
    responses((status = 200, description = "A page of groups.", body = GroupPage)),
    extensions(("x-problem-codes" = json!(["limit_out_of_range"]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    ApiQuery(query): ApiQuery<UserListQuery>,
    ApiQuery(TagQuery { tag }): ApiQuery<TagQuery>,
) -> Result<Json<GroupPage>, ApiError> {
    let kind = match tag {
        Some(tag) => IdKind::TaggedGroup(parse_tag("tag", &tag)?),
        None => IdKind::Group,
    };
    let (ids, next) = IdSearch::new(kind, query)?.find_page(&state.shards).await?;
    let groups = read_keys(&state.shards, Recency::Monotonic, &ReadGroupSummary {}, &ids).await?;
    Ok(Json(GroupPage { groups: groups.into_iter().flatten().collect(), next }))
}

/// Get any group.
///
/// The response is the same as that of `GET /v1/groups/{group}`, but without `role`.
#[utoipa::path(
    get,
    path = "/v1/admin/groups/{group}",
    operation_id = "adminGetGroup",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses((status = 200, description = "The group.", body = Group)),
    extensions(("x-problem-codes" = json!(["no_such_conversation"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    PathParam(group): PathParam,
) -> Result<Json<Group>, ApiError> {
    Ok(Json(state.read_group(&parse_group_id("group", &group)?, None).await?))
}

/// Change any group's name, custom data, permissions or tags.
#[utoipa::path(
    patch,
    path = "/v1/admin/groups/{group}",
    operation_id = "adminUpdateGroup",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body = UpdateGroupRequest,
    responses((status = 200, description = "The group is changed.", body = UpdatedGroup)),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_allowed", "too_large"]))),
)]
pub(crate) async fn update(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(group): PathParam,
    ApiJson(request): ApiJson<UpdateGroupRequest>,
) -> Result<Json<UpdatedGroup>, ApiError> {
    let group = parse_group_id("group", &group)?;
    let (command, updated) = parse_update(&group, (&group).into(), request)?;
    state.manage_group(&backend, "update".to_owned(), &group, &command, &[], |_| false).await?;
    Ok(Json(updated))
}

/// Delete any group.
///
/// The members lose the group at once, its messages are erased in the background, and its id is
/// never used again.
#[utoipa::path(
    delete,
    path = "/v1/admin/groups/{group}",
    operation_id = "adminDeleteGroup",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses((status = 204, description = "The group is deleted.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation"]))),
)]
pub(crate) async fn delete(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(group): PathParam,
) -> Result<StatusCode, ApiError> {
    let group = parse_group_id("group", &group)?;
    let command = Command::DeleteGroup { by: (&group).into() };
    let act = "delete".to_owned();
    state.manage_group(&backend, act, &group, &command, &[], |it| it.head.deleted).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List any group's members.
#[utoipa::path(
    get,
    path = "/v1/admin/groups/{group}/members",
    operation_id = "adminListMembers",
    tag = "Groups",
    params(
        ("group" = scalars::Name, Path, description = "The group id."),
        MemberLimitQuery,
        AfterQuery,
    ),
    responses((status = 200, description = "A page of members.", body = MemberPage)),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "limit_out_of_range"]))),
)]
pub(crate) async fn list_members(
    State(state): State<Arc<ApiState>>,
    _: Backend,
    PathParam(group): PathParam,
    ApiQuery(limit): ApiQuery<MemberLimitQuery>,
    ApiQuery(cursor): ApiQuery<AfterQuery>,
) -> Result<Json<MemberPage>, ApiError> {
    Ok(Json(state.member_page(&group, None, &limit, cursor).await?))
}

/// Add members to any group.
///
/// Users who have left the group are added too, but banned users are not. Up to 1,000 users can be
/// added to a channel in one request. If everyone has left an ordinary group, the added user with
/// the lowest id becomes its owner.
#[utoipa::path(
    post,
    path = "/v1/admin/groups/{group}/members",
    operation_id = "adminAddMembers",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body = AddMembersRequest,
    responses((status = 200, description = "The users are now members.", body = GroupIds)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "banned",
        "no_such_user",
        "too_many_members",
        "too_many_conversations",
    ]))),
)]
pub(crate) async fn add_members(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParam(group): PathParam,
    ApiJson(request): ApiJson<AddMembersRequest>,
) -> Result<Json<GroupIds>, ApiError> {
    let group = parse_group_id("group", &group)?;
    let id = ConversationId::group(&group);
    let by = UserId::from(&group);
    if request.members.is_empty() {
        return Err(invalid_field("members", "must not be empty").into());
    }
    // Check the number of members against the limit for ordinary groups. A request to a channel has
    // a lower limit. The shard enforces that one, because it knows whether this group is a channel.
    let members = state.parse_members(&request.members, false).await?;
    let users = Vec::from_iter(members.clone());
    let names: Vec<&str> = users.iter().map(UserId::as_str).collect();
    let command = Command::AddMembers { by, members: members.clone(), passive: false };
    let act = format!("add {} to", names.join(", "));
    if let Err(problem) = state.manage_group(&backend, act, &group, &command, &[], |_| false).await
    {
        return Err(state.name_refused_member(problem, id, &users).await.into());
    }
    state.lists.add_group_to_lists(&group, &members, &Default::default()).await;
    Ok(Json(group_ids(&group, id)))
}

/// Set a role in any group.
///
/// The last owner cannot be demoted: first make another member an owner. A managed group has only
/// members and admins.
#[utoipa::path(
    put,
    path = "/v1/admin/groups/{group}/members/{user}",
    operation_id = "adminSetMemberRole",
    tag = "Groups",
    params(
        ("group" = scalars::Name, Path, description = "The group id."),
        ("user" = scalars::Name, Path, description = "The user id."),
    ),
    request_body = SetRoleRequest,
    responses((status = 200, description = "The updated membership.", body = Membership)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_user",
        "not_allowed",
        "too_many_members",
    ]))),
)]
pub(crate) async fn set_role(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParams(group, member): PathParams,
    ApiJson(SetRoleRequest { role }): ApiJson<SetRoleRequest>,
) -> Result<Json<Membership>, ApiError> {
    let group = parse_group_id("group", &group)?;
    let member = parse_user_id("user", &member)?;
    let command =
        Command::SetRole { by: (&group).into(), member: member.clone(), role: role.into() };
    let act = format!("set the role of {member} in");
    state.manage_group(&backend, act, &group, &command, &[], |_| false).await?;
    let GroupIds { group_id, conversation_id } = group_ids(&group, ConversationId::group(&group));
    Ok(Json(Membership { group_id, conversation_id, user_id: (&member).into(), role }))
}

/// Remove a member from any group.
///
/// If the member is the group's last owner, an active member becomes the owner. The last owner of a
/// channel can be succeeded only by an admin.
#[utoipa::path(
    delete,
    path = "/v1/admin/groups/{group}/members/{user}",
    operation_id = "adminRemoveMember",
    tag = "Groups",
    params(
        ("group" = scalars::Name, Path, description = "The group id."),
        ("user" = scalars::Name, Path, description = "The user id."),
    ),
    responses(
        (
            status = 204,
            description = "The user is not a member; also returned if they were not one before.",
        ),
    ),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_allowed"]))),
)]
pub(crate) async fn remove_member(
    State(state): State<Arc<ApiState>>,
    backend: Backend,
    PathParams(group, member): PathParams,
) -> Result<StatusCode, ApiError> {
    let group = parse_group_id("group", &group)?;
    let member = parse_user_id("user", &member)?;
    let command = Command::RemoveMember { by: (&group).into(), member: member.clone() };
    let is_gone = |roster: &Roster| !roster.is_member(&member);
    let act = format!("remove {member} from");
    state.manage_group(&backend, act, &group, &command, slice::from_ref(&member), is_gone).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl ApiState {
    /// Records `act` in the audit log, and applies `command`.
    ///
    /// If the command removes the group's last owner, an active member is made an owner first.
    ///
    /// `users` and `is_applied` are passed to [`Self::check_applied`], which uses them to decide
    /// whether the command took effect. They are not needed for a command that also succeeds when
    /// it is repeated.
    pub(crate) async fn manage_group(
        &self,
        backend: &Backend,
        act: String,
        group: &GroupId,
        command: &Command,
        users: &[UserId],
        is_applied: impl Fn(&Roster) -> bool,
    ) -> Result<(), Problem> {
        command.check_size()?;
        let id = ConversationId::group(group);
        let by = UserId::from(group);
        let ids = slice::from_ref(&by);
        let found =
            read_keys(&self.shards, Recency::Linearizable, &ReadGroupSummary {}, ids).await?;
        let found = found.into_iter().flatten().next().ok_or(Refusal::NoSuchConversation)?;
        match command {
            Command::UpdateGroup { settings, .. } if *settings != Default::default() => {
                check_settings(settings, found.managed, found.kind == GroupKind::Channel)?;
            }
            Command::SetRole { role: chat::Role::Owner, .. } if found.managed => {
                let reason = "must be member or admin, because a managed group has no owner";
                return Err(invalid_field("role", reason));
            }
            _ => {}
        }
        self.audit(backend, format!("{act} group {group}")).await?;
        if let Command::RemoveMember { member, .. } = command {
            workers::cleanup::hand_over(&self.shards, id, member).await?;
        }
        let proposed = self.propose_to_conversation(id, command).await?;
        self.check_applied(id, &by, users, &proposed, is_applied).await
    }
}

/// Reads the summary by which a group is shown in the list of groups. A deleted group has no
/// summary.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadGroupSummary {}

impl KeyRead for ReadGroupSummary {
    const NAME: &'static str = "group_summaries";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 8;
    const KEYS_PER_QUERY: usize = 128;
    type Key = UserId;
    type Value = Option<GroupSummary>;

    fn slot(&self, name: &UserId) -> u16 {
        name.slot()
    }

    fn read(&self, replica: &ShardReader, name: &UserId) -> Result<Self::Value, StoreError> {
        let id = ConversationId::group(&name.into());
        let view = replica.view(id, &[])?.filter(|view| !view.head.deleted);
        Ok(view.and_then(|view| match &view.head.kind {
            ConversationKind::Direct { .. } => None,
            ConversationKind::Group { group, name, .. } => Some(GroupSummary {
                group_id: group.into(),
                conversation_id: id.into(),
                kind: (&view.head).into(),
                name: name.clone(),
                member_count: view.member_count(),
                created_at: view.head.created_at.into(),
                managed: view.head.is_managed(),
                tags: tag_names(&view.head),
                avatar: view.head.avatar.as_ref().map(api_types::users::avatar_version),
                last_activity: view.head.last_at.into(),
            }),
        }))
    }
}
