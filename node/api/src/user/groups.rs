//! Group endpoints: create, show, rename and delete a group, and manage its members and their roles.
//! A channel is a group, and has the same endpoints.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use api_types::groups::{
    AddMembersRequest, CreateGroupRequest, Group, GroupIds, GroupKind, Member, Membership, Posting,
    SetRoleRequest, UpdateGroupRequest, UpdatedGroup, permission_names, tag_names,
};
use api_types::scalars;
use api_types::users::avatar_version;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::limits::{CHANNEL_BATCH_MAX, MEMBERS_MAX};
use chat::{
    Command, ConversationId, ConversationKind, CustomData, Departure, GroupId, GroupOrigin,
    GroupSettings, HistoryVisibility, Permission, Role, UserId,
};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::conversation_lists::UnsolicitedMembers;
use shard::read::history::batch::{KeyRead, read_keys};
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use shard::state::ShardReader;
use store::StoreError;

use super::users::ReadAccounts;
use crate::ApiState;
use crate::backend::managed_groups::parse_settings;
use crate::caller::Caller;
use crate::display_name;
use crate::extract::{self, ApiJson, PathParam, PathParams, invalid_field};
use crate::problems::ApiError;
use crate::proposals::Roster;

/// Create a group or a channel.
#[utoipa::path(
    post,
    path = "/v1/groups",
    operation_id = "createGroup",
    tag = "Groups",
    request_body = CreateGroupRequest,
    responses(
        (
            status = 201,
            description = "Group created, with the caller as its owner.",
            body = GroupIds,
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "name_taken",
        "blocked",
        "policy_denied",
        "quota_exceeded",
        "no_such_user",
        "too_many_members",
        "too_many_conversations",
        "message_rejected",
    ]))),
)]
pub(crate) async fn create(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<CreateGroupRequest>,
) -> Result<(StatusCode, Json<GroupIds>), ApiError> {
    let group = match &request.group_id {
        Some(id) if caller.is_backend() => extract::parse_group_id("groupId", id)?,
        Some(id) => (&extract::parse_chosen_id("groupId", id)?).into(),
        None => state.generate_group_id(),
    };
    let name = display_name::normalize(&request.name.unwrap_or_default());
    let channel = parse_channel(request.kind, request.posting)?;
    let history = match request.history {
        Some(history) => history.into(),
        None if channel.is_some() => HistoryVisibility::All,
        None => HistoryVisibility::SinceJoin,
    };
    let custom = parse_custom(request.custom.as_ref())?;
    state.pipeline.policies.check_new_group(&caller, request.group_id.is_some())?;
    let members =
        state.parse_members(&request.members.unwrap_or_default(), channel.is_some()).await?;
    let id = ConversationId::group(&group);
    state.check_not_blocked_by(&members, &caller.user, id).await?;
    let unsolicited = state.check_group_rate(id, &caller, &members, channel.is_some()).await?;
    let all_members = members.iter().chain([&caller.user]).cloned().collect();
    let is_chosen = request.group_id.is_some() && !caller.is_backend();
    let command = Command::CreateGroup {
        group: group.clone(),
        name: name.clone(),
        owner: caller.user.clone(),
        members,
        history,
        passive: !caller.is_backend(),
        custom,
        channel,
        origin: is_chosen.then_some(GroupOrigin::User),
        settings: GroupSettings::default(),
    };
    state.pipeline.check_management(&caller, id, &command).await?;
    let names = &state.authenticator.names;
    match request.group_id {
        Some(_) if caller.is_backend() => names.reserve(&(&group).into()).await?,
        Some(_) => names.claim(&(&group).into()).await?,
        None => {}
    }
    let proposed = state.propose_to_conversation(id, &command).await?;
    let by = &caller.user;
    let is_created = |conversation: &Roster| {
        conversation.head.channel.map(|it| it.posting) == channel
            && has_name(conversation, &name)
            && has_role(conversation, by, Role::Owner)
    };
    state.check_applied(id, by, slice::from_ref(by), &proposed, is_created).await?;
    state.lists.add_group_to_lists(&group, &all_members, &unsolicited).await;
    Ok((StatusCode::CREATED, Json(group_ids(&group, id))))
}

/// Get a group that you belong to.
///
/// For a channel, the member list contains only the owners and admins.
#[utoipa::path(
    get,
    path = "/v1/groups/{group}",
    operation_id = "getGroup",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses((status = 200, description = "The group.", body = Group)),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
) -> Result<Json<Group>, ApiError> {
    let group = extract::parse_group_id("group", &group)?;
    Ok(Json(state.read_group(&group, Some(caller.user)).await?))
}

/// Add members to a group.
///
/// A user who has left can be added only with an API key, but can accept an invitation. A channel
/// takes up to 1,000 users in one request.
#[utoipa::path(
    post,
    path = "/v1/groups/{group}/members",
    operation_id = "addMembers",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body = AddMembersRequest,
    responses((status = 200, description = "The users are now members.", body = GroupIds)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "blocked",
        "banned",
        "left_group",
        "no_such_user",
        "too_many_members",
        "too_many_conversations",
        "quota_exceeded",
        "message_rejected",
    ]))),
)]
pub(crate) async fn add(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
    ApiJson(request): ApiJson<AddMembersRequest>,
) -> Result<Json<GroupIds>, ApiError> {
    let group = extract::parse_group_id("group", &group)?;
    let id = ConversationId::group(&group);
    if request.members.is_empty() {
        return Err(invalid_field("members", "must not be empty").into());
    }
    let head = state.pipeline.authorize(id, &caller.user, Permission::Invite).await?;
    let members = state.parse_members(&request.members, head.is_channel()).await?;
    let unsolicited = state.check_group_rate(id, &caller, &members, head.is_channel()).await?;
    state.check_not_blocked_by(&members, &caller.user, id).await?;
    let passive = !caller.is_backend();
    let command =
        Command::AddMembers { by: caller.user.clone(), members: members.clone(), passive };
    state.pipeline.check_management(&caller, id, &command).await?;
    let proposed = state.propose_to_conversation(id, &command).await?;
    let are_members =
        |conversation: &Roster| members.iter().all(|member| conversation.is_member(member));
    let users: Vec<UserId> = members.iter().cloned().collect();
    if let Err(problem) =
        state.check_applied(id, &caller.user, &users, &proposed, are_members).await
    {
        return Err(state.name_refused_member(problem, id, &users).await.into());
    }
    state.lists.add_group_to_lists(&group, &members, &unsolicited).await;
    Ok(Json(group_ids(&group, id)))
}

/// Change a group's name or custom data.
///
/// Needs the permission `update`, which in an ordinary group owners and admins have.
#[utoipa::path(
    patch,
    path = "/v1/groups/{group}",
    operation_id = "updateGroup",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body = UpdateGroupRequest,
    responses((status = 200, description = "The group is changed.", body = UpdatedGroup)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "too_large",
        "quota_exceeded",
        "message_rejected",
    ]))),
)]
pub(crate) async fn update(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
    ApiJson(request): ApiJson<UpdateGroupRequest>,
) -> Result<Json<UpdatedGroup>, ApiError> {
    let group = extract::parse_group_id("group", &group)?;
    let id = ConversationId::group(&group);
    if request.permissions.is_some() || request.tags.is_some() {
        let detail =
            "only the application's backend sets permissions and tags, under /v1/admin/groups";
        return Err(Problem::new(ProblemCode::NotAllowed, detail).into());
    }
    let (command, updated) = parse_update(&group, caller.user.clone(), request)?;
    state.pipeline.check_management(&caller, id, &command).await?;
    let proposed = state.propose_to_conversation(id, &command).await?;
    let is_renamed = |conversation: &Roster| {
        updated.name.as_ref().is_some_and(|name| has_name(conversation, name))
    };
    state.check_applied(id, &caller.user, &[], &proposed, is_renamed).await?;
    Ok(Json(updated))
}

/// Set a member's role.
///
/// Owners only. The last owner cannot be demoted until the group has another owner.
#[utoipa::path(
    put,
    path = "/v1/groups/{group}/members/{user}",
    operation_id = "setMemberRole",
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
        "not_a_member",
        "not_allowed",
        "too_many_members",
        "quota_exceeded",
    ]))),
)]
pub(crate) async fn set_role(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParams(group, member): PathParams,
    ApiJson(request): ApiJson<SetRoleRequest>,
) -> Result<Json<Membership>, ApiError> {
    let group = extract::parse_group_id("group", &group)?;
    let member = extract::parse_user_id("user", &member)?;
    let id = ConversationId::group(&group);
    let role = Role::from(request.role);
    let command = Command::SetRole { by: caller.user.clone(), member: member.clone(), role };
    state.pipeline.check_management(&caller, id, &command).await?;
    let proposed = state.propose_to_conversation(id, &command).await?;
    let is_set = |conversation: &Roster| has_role(conversation, &member, role);
    state.check_applied(id, &caller.user, slice::from_ref(&member), &proposed, is_set).await?;
    Ok(Json(Membership {
        group_id: (&group).into(),
        conversation_id: id.into(),
        user_id: (&member).into(),
        role: request.role,
    }))
}

/// Remove a member or leave a group.
#[utoipa::path(
    delete,
    path = "/v1/groups/{group}/members/{user}",
    operation_id = "removeMember",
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
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
    ]))),
)]
pub(crate) async fn remove(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParams(group, member): PathParams,
) -> Result<StatusCode, ApiError> {
    let group = extract::parse_group_id("group", &group)?;
    let member = extract::parse_user_id("user", &member)?;
    let id = ConversationId::group(&group);
    if member == caller.user {
        workers::cleanup::hand_over(&state.shards, id, &member).await?;
    }
    let command = Command::RemoveMember { by: caller.user.clone(), member: member.clone() };
    let proposed = state.propose_to_conversation(id, &command).await?;
    let is_gone = |conversation: &Roster| !conversation.is_member(&member);
    state.check_applied(id, &caller.user, slice::from_ref(&member), &proposed, is_gone).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a group.
///
/// Needs the permission `destroy`, which in an ordinary group owners have. The members lose the group
/// at once, its messages are erased in the background, and its id is never used again.
#[utoipa::path(
    delete,
    path = "/v1/groups/{group}",
    operation_id = "deleteGroup",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    responses((status = 204, description = "The group is deleted.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
    ]))),
)]
pub(crate) async fn delete(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
) -> Result<StatusCode, ApiError> {
    let id = ConversationId::group(&extract::parse_group_id("group", &group)?);
    let command = Command::DeleteGroup { by: caller.user.clone() };
    let proposed = state.propose_to_conversation(id, &command).await?;
    let is_deleted = |conversation: &Roster| conversation.head.deleted;
    state.check_applied(id, &caller.user, &[], &proposed, is_deleted).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Parses an update requested by `by`. Returns the command, and the response to send once the
/// command is applied.
pub(crate) fn parse_update(
    group: &GroupId,
    by: UserId,
    UpdateGroupRequest { name, custom, permissions, tags }: UpdateGroupRequest,
) -> Result<(Command, UpdatedGroup), Problem> {
    let settings = parse_settings(permissions.as_ref(), tags.as_deref())?;
    if name.is_none() && custom.is_none() && settings == GroupSettings::default() {
        return Err(invalid_field("name", "or another field is required"));
    }
    let name = name.as_deref().map(display_name::normalize);
    let data = parse_custom(custom.as_ref())?;
    let command = Command::UpdateGroup { by, name: name.clone(), custom: data, settings };
    let GroupIds { group_id, conversation_id } = group_ids(group, ConversationId::group(group));
    Ok((command, UpdatedGroup { group_id, conversation_id, name, custom, permissions, tags }))
}

/// Parses the fields `kind` and `posting` of a new group. Returns who may post if the group is a
/// channel, or `None` for an ordinary group.
pub(crate) fn parse_channel(
    kind: Option<GroupKind>,
    posting: Option<Posting>,
) -> Result<Option<chat::Posting>, Problem> {
    match (kind, posting) {
        (Some(GroupKind::Channel), Some(Posting::Members)) => Ok(Some(chat::Posting::Members)),
        (Some(GroupKind::Channel), _) => Ok(Some(chat::Posting::Admins)),
        (_, Some(Posting::Admins)) => {
            Err(invalid_field("posting", "can be admins only if kind is channel"))
        }
        _ => Ok(None),
    }
}

pub(crate) fn parse_custom(
    custom: Option<&scalars::Custom>,
) -> Result<Option<CustomData>, Problem> {
    Ok(custom.map(|custom| CustomData::parse(&custom.0)).transpose()?)
}

pub(crate) fn has_name(conversation: &Roster, name: &str) -> bool {
    matches!(&conversation.head.kind, ConversationKind::Group { name: actual, .. } if actual == name)
}

fn has_role(conversation: &Roster, user: &UserId, role: Role) -> bool {
    conversation.members.get(user).is_some_and(|member| member.role == role)
}

pub(crate) fn group_ids(group: &GroupId, id: ConversationId) -> GroupIds {
    GroupIds { group_id: group.into(), conversation_id: id.into() }
}

impl ApiState {
    /// Checks that `caller` may add `members` to group `id` now.
    ///
    /// Each user has a rate limit on the conversations that other users add to that user's
    /// conversation list. The result lists the members for whom this addition counts against that
    /// limit. Additions by the application's backend are not limited.
    async fn check_group_rate(
        &self,
        id: ConversationId,
        caller: &auth::tokens::Identity,
        members: &BTreeSet<UserId>,
        is_channel: bool,
    ) -> Result<UnsolicitedMembers, Problem> {
        if caller.is_backend() {
            return Ok(UnsolicitedMembers::default());
        }
        let users = self.lists.check_group_rate(id, &caller.user, members).await?;
        let added = Vec::from_iter(users.iter().cloned());
        self.lists.check_share_of_adder(id, &caller.user, is_channel, &added).await?;
        let adder = chat::Adder::new(&caller.user, is_channel);
        Ok(UnsolicitedMembers { users, adder: Some(adder) })
    }

    /// Reads a group on behalf of the member `user`, or on behalf of the backend if `user` is
    /// `None`.
    pub(crate) async fn read_group(
        &self,
        group: &GroupId,
        user: Option<UserId>,
    ) -> Result<Group, Problem> {
        let id = ConversationId::group(group);
        let query = ReadGroup { user, id };
        let StoredGroup { roster: Roster { head, members }, role, custom } =
            self.shards.query_with(Recency::Linearizable, query).await?;
        let ConversationKind::Group { name, history, .. } = &head.kind else {
            return Err(Problem::from_code(ProblemCode::NoSuchConversation));
        };
        let member_count =
            head.channel.as_ref().map_or(members.len(), |channel| channel.member_count as usize);
        let members = members
            .iter()
            .map(|(user, member)| Member { user_id: user.into(), role: member.role.into() });
        Ok(Group {
            group_id: group.into(),
            conversation_id: id.into(),
            kind: (&head).into(),
            name: name.clone(),
            custom: custom.as_ref().map(Into::into),
            history: (*history).into(),
            members: members.collect(),
            member_count,
            posting: head.posting().map(Into::into),
            managed: head.is_managed(),
            tags: tag_names(&head),
            avatar: head.avatar.as_ref().map(avatar_version),
            permissions: head.managed.map(Into::into),
            capabilities: role
                .map(|role| permission_names(self.pipeline.policies.capabilities(&head, role))),
            role: role.map(Into::into),
            created_at: head.created_at.into(),
            retention: head.retention.map(Into::into),
        })
    }

    /// If the problem is `banned` or `left_group`, finds out which of `users` caused it and names
    /// that user in the problem.
    pub(crate) async fn name_refused_member(
        &self,
        problem: Problem,
        id: ConversationId,
        users: &[UserId],
    ) -> Problem {
        let is_ban = problem.code == ProblemCode::Banned;
        let reason = match problem.code {
            ProblemCode::Banned => "is banned from the group; lift the ban first",
            ProblemCode::LeftGroup => "has left the group; send them an invitation instead",
            _ => return problem,
        };
        // A failed read is ignored. It only makes the problem's detail less precise.
        let read = ReadDepartures { id };
        let departures =
            read_keys(&self.shards, Recency::Linearizable, &read, users).await.unwrap_or_default();
        let member = users.iter().zip(departures).find_map(|(member, departure)| {
            let is_refused = if is_ban { departure.banned } else { departure.left };
            is_refused.then_some(member)
        });
        let detail = format!("{} {reason}", member.map_or("one of the users", UserId::as_str));
        Problem::new(problem.code, detail).with_field("members")
    }

    /// Generates an unguessable group id.
    pub(crate) fn generate_group_id(&self) -> GroupId {
        let name = format!("g-{:016x}{:016x}", self.entropy.next_u64(), self.entropy.next_u64());
        GroupId::parse(&name).expect("hexadecimal digits are valid in a group id")
    }

    /// Parses the `members` field and checks that every user exists, which the group's shard cannot
    /// check.
    pub(crate) async fn parse_members(
        &self,
        names: &[scalars::Name],
        is_channel: bool,
    ) -> Result<BTreeSet<UserId>, Problem> {
        let (limit, subject) = if is_channel {
            (CHANNEL_BATCH_MAX, "one request can add")
        } else {
            (MEMBERS_MAX, "a group can have")
        };
        if names.len() > limit {
            let detail = format!("{subject} at most {limit} members");
            return Err(
                Problem::new(ProblemCode::TooManyMembers, detail).with_expected(limit as u64)
            );
        }
        let members: BTreeSet<UserId> = names
            .iter()
            .map(|name| extract::parse_user_id("members", name))
            .collect::<Result<_, _>>()?;
        let mut missing: Vec<UserId> = members.iter().cloned().collect();
        // Try a cheaper read first. User records are never removed, so only a user who seems to be
        // missing needs a linearizable read.
        for recency in [Recency::Monotonic, Recency::Linearizable] {
            missing = self.missing_users(recency, missing).await?;
        }
        let Some(user) = missing.first() else { return Ok(members) };
        let detail = format!("user {user} does not exist");
        Err(Problem::new(ProblemCode::NoSuchUser, detail).with_field("members"))
    }

    /// Returns those of `users` who have no account. Fails with `user_deleted` if one was deleted.
    async fn missing_users(
        &self,
        recency: Recency,
        users: Vec<UserId>,
    ) -> Result<Vec<UserId>, Problem> {
        let accounts = read_keys(&self.shards, recency, &ReadAccounts {}, &users).await?;
        let mut missing = Vec::new();
        for (user, account) in users.into_iter().zip(accounts) {
            match account {
                None => missing.push(user),
                Some(account) if account.state == chat::AccountState::Deleted => {
                    let detail = format!("user {user} was deleted");
                    return Err(
                        Problem::new(ProblemCode::UserDeleted, detail).with_field("members")
                    );
                }
                Some(_) => {}
            }
        }
        Ok(missing)
    }
}

/// A query for a group, its custom data, and the role of the member `user`. For a channel, the list
/// of members has only the owners and admins.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadGroup {
    user: Option<UserId>,
    id: ConversationId,
}

/// The answer to [`ReadGroup`].
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredGroup {
    roster: Roster,
    role: Option<Role>,
    custom: Option<CustomData>,
}

impl Query for ReadGroup {
    const NAME: &'static str = "group_detail";
    type Output = StoredGroup;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let head = shard.head(self.id)?.filter(|head| !head.deleted);
        let head = head.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
        let custom = shard.group_custom(self.id)?;
        let roster = Roster { head, members: shard.members(self.id)? };
        // Check membership last, so that a removed caller sees nothing written after the removal.
        let Some(user) = &self.user else { return Ok(StoredGroup { roster, role: None, custom }) };
        let member = shard.member(self.id, user)?;
        let member = member.ok_or_else(|| Problem::from(chat::Refusal::NotAMember))?;
        Ok(StoredGroup { roster, role: Some(member.role), custom })
    }
}

/// A query that looks up, for each of several users, whether they left group `id`, were removed
/// from it or are banned.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadDepartures {
    id: ConversationId,
}

impl KeyRead for ReadDepartures {
    const NAME: &'static str = "departures";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 1024;
    type Key = UserId;
    type Value = Departure;

    fn slot(&self, _user: &UserId) -> u16 {
        self.id.slot()
    }

    fn read(&self, replica: &ShardReader, user: &UserId) -> Result<Departure, StoreError> {
        replica.departure(self.id, user)
    }
}
