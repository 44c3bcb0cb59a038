//! Group invitations. An owner or admin creates a signed token, and any signed-in user who presents
//! it joins the group.
//!
//! Invitations are not stored. The node verifies the token, and the group's state machine decides
//! whether it still admits the user.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_types::groups::{
    self, AcceptInvitationRequest, CreateInvitationRequest, GroupIds, InvitationPreview,
};
use api_types::retention::DAY_SECONDS;
use api_types::scalars;
use auth::tokens::{INVITATION_TTL_SECONDS_MAX as TTL_SECONDS_MAX, Invitation, TokenError};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{
    ChangeNumber, Command, ConversationHead, ConversationId, ConversationKind, InvitationId,
    Permission, PrefetchedRows, Timestamp, UserId,
};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::Consistency;
use shard::read::query::{LocalShard, Query, QueryError, Recency};

use super::groups::group_ids;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{self, ApiJson, PathParam, invalid_field};
use crate::problems::{self, ApiError};
use crate::proposals::{Roster, require_accepted};

/// Default lifetime of an invitation: long enough for a recipient who reads mail once a week.
pub(crate) const TTL_SECONDS_DEFAULT: u64 = 7 * DAY_SECONDS;
const _: () = assert!(TTL_SECONDS_MAX == 2_592_000, "update `CreateInvitationRequest`");

/// Create an invitation to a group.
///
/// Owners and admins only. The invitation works only while its creator is allowed to add members.
#[utoipa::path(
    post,
    path = "/v1/groups/{group}/invitations",
    operation_id = "createInvitation",
    tag = "Invitations",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body = CreateInvitationRequest,
    responses((status = 201, description = "The invitation.", body = groups::Invitation)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
    ]))),
)]
pub(crate) async fn create(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
    ApiJson(request): ApiJson<CreateInvitationRequest>,
) -> Result<(StatusCode, Json<groups::Invitation>), ApiError> {
    let group = extract::parse_group_id("group", &group)?;
    let ttl = request.ttl.unwrap_or(TTL_SECONDS_DEFAULT);
    if !(1..=TTL_SECONDS_MAX).contains(&ttl) {
        return Err(
            invalid_field("ttl", format!("must be from 1 to {TTL_SECONDS_MAX} seconds")).into()
        );
    }
    let id = ConversationId::group(&group);
    let query = AuthorizeInvitation { user: caller.user.clone(), id };
    let change = state.shards.query_with(Recency::Linearizable, query).await?;
    let now = state.clock.now();
    let expires_at = Timestamp(now.0 + ttl * 1000);
    let invitation = Invitation { group, by: caller.user, expires_at, change };
    let token = state.tokens.sign_invitation(now, &invitation).map_err(problems::from_token)?;
    let token = scalars::InvitationToken(token);
    Ok((StatusCode::CREATED, Json(groups::Invitation { token, expires_at: expires_at.into() })))
}

/// Preview an invitation.
///
/// Only for users who could accept the invitation.
#[utoipa::path(
    get,
    path = "/v1/invitations/{invitation}",
    operation_id = "getInvitation",
    tag = "Invitations",
    params(("invitation" = scalars::InvitationToken, Path, description = "The invitation token.")),
    responses(
        (status = 200, description = "The group's name and the inviter.", body = InvitationPreview),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_invitation",
        "invitation_expired",
        "invitation_revoked",
        "banned",
        "inviter_not_allowed",
        "not_allowed",
        "no_such_conversation",
    ]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(token): PathParam,
) -> Result<Json<InvitationPreview>, ApiError> {
    let invitation = state.verify_invitation(&token)?;
    let id = ConversationId::group(&invitation.group);
    state.require_active_inviter(&invitation).await?;
    let query = PreviewInvitation {
        user: caller.user,
        id,
        inviter: invitation.by.clone(),
        invitation: invitation.id(),
        now: state.clock.now(),
    };
    let name = state.shards.query_with(Recency::Linearizable, query).await?;
    Ok(Json(InvitationPreview { name, by: (&invitation.by).into() }))
}

/// Accept an invitation.
///
/// Joins the group. Idempotent. A user who was removed from the group after the invitation was
/// created needs a new one.
#[utoipa::path(
    post,
    path = "/v1/invitations",
    operation_id = "acceptInvitation",
    tag = "Invitations",
    request_body = AcceptInvitationRequest,
    responses((status = 200, description = "The group that was joined.", body = GroupIds)),
    extensions(("x-problem-codes" = json!([
        "no_such_invitation",
        "invitation_expired",
        "invitation_revoked",
        "banned",
        "inviter_not_allowed",
        "not_allowed",
        "too_many_members",
        "no_such_conversation",
        "quota_exceeded",
    ]))),
)]
pub(crate) async fn accept(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<AcceptInvitationRequest>,
) -> Result<Json<GroupIds>, ApiError> {
    let invitation = state.verify_invitation(&request.token)?;
    let id = ConversationId::group(&invitation.group);
    if let Err(problem) = state.require_active_inviter(&invitation).await {
        // The inviter is no longer active. But if the caller has already joined, this request is a
        // retry, and it must still succeed.
        state.history.catch_up(id, Consistency::Linearizable).await?;
        if !state.history.is_member(&caller.user, id).await? {
            return Err(problem.into());
        }
    }
    let user = caller.user.clone();
    let inviter = invitation.by.clone();
    let command = Command::AcceptInvitation { user, inviter, invitation: invitation.id() };
    state.pipeline.check_management(&caller, id, &command).await?;
    let proposed = state.propose_to_conversation(id, &command).await?;
    let is_member = |conversation: &Roster| conversation.is_member(&caller.user);
    let users = std::slice::from_ref(&caller.user);
    state.check_applied(id, &caller.user, users, &proposed, is_member).await?;
    state
        .lists
        .add_group_to_lists(&invitation.group, &BTreeSet::from([caller.user]), &Default::default())
        .await;
    Ok(Json(group_ids(&invitation.group, id)))
}

/// Revoke an invitation.
///
/// For its creator, and for owners and admins. Users who have accepted it remain members.
#[utoipa::path(
    delete,
    path = "/v1/invitations/{invitation}",
    operation_id = "revokeInvitation",
    tag = "Invitations",
    params(("invitation" = scalars::InvitationToken, Path, description = "The invitation token.")),
    responses((status = 204, description = "The invitation admits nobody any more.")),
    extensions(("x-problem-codes" = json!([
        "no_such_invitation",
        "invitation_expired",
        "too_many_revocations",
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
    ]))),
)]
pub(crate) async fn revoke(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(token): PathParam,
) -> Result<StatusCode, ApiError> {
    let invitation = state.verify_invitation(&token)?;
    let id = ConversationId::group(&invitation.group);
    let by = caller.user;
    let inviter = invitation.by.clone();
    let command = Command::RevokeInvitation { by, inviter, invitation: invitation.id() };
    require_accepted(&state.propose_to_conversation(id, &command).await?.outcome)?;
    Ok(StatusCode::NO_CONTENT)
}

impl ApiState {
    /// Verifies an invitation token and returns its content.
    fn verify_invitation(&self, token: &str) -> Result<Invitation, Problem> {
        let verified = self.tokens.verify_invitation(self.clock.now(), token);
        verified.map_err(|error| match error {
            TokenError::Expired => Problem::from_code(ProblemCode::InvitationExpired),
            TokenError::NewerKey => problems::from_token(error),
            _ => Problem::from_code(ProblemCode::NoSuchInvitation),
        })
    }

    /// Fails if the user who created the invitation is suspended or deleted. This is checked here
    /// because the group's shard cannot read that user's account.
    async fn require_active_inviter(&self, invitation: &Invitation) -> Result<(), Problem> {
        match self.current_account(&invitation.by).await?.map(|account| account.state) {
            Some(chat::AccountState::Active) => Ok(()),
            _ => Err(Problem::from_code(ProblemCode::InviterNotAllowed)),
        }
    }
}

/// Checks that `user` has `permission` in the group, and returns the group's summary row (its
/// head).
pub(crate) fn require_permission(
    shard: &LocalShard,
    user: &UserId,
    id: ConversationId,
    permission: Permission,
) -> Result<ConversationHead, QueryError> {
    let head =
        shard.head(id)?.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
    let role = shard.member(id, user)?.map(|member| member.role);
    head.authorize(role, permission).map_err(Problem::from)?;
    Ok(head)
}

/// A query that checks that `user` may create an invitation, and returns the epoch to store in the
/// invitation.
///
/// The epoch is the group's last change number, or a channel's membership epoch. Any later removal
/// of a member has a higher epoch.
#[derive(Serialize, Deserialize)]
pub(crate) struct AuthorizeInvitation {
    user: UserId,
    id: ConversationId,
}

impl Query for AuthorizeInvitation {
    const NAME: &'static str = "authorize_invitation";
    type Output = ChangeNumber;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        Ok(require_permission(shard, &self.user, self.id, Permission::Invite)?.invitation_epoch())
    }
}

/// Checks that an invitation admits `user` at `now`, and reads the group's name.
#[derive(Serialize, Deserialize)]
pub(crate) struct PreviewInvitation {
    user: UserId,
    id: ConversationId,
    inviter: UserId,
    invitation: InvitationId,
    now: Timestamp,
}

impl Query for PreviewInvitation {
    const NAME: &'static str = "preview_invitation";
    type Output = String;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let not_found = || Problem::from_code(ProblemCode::NoSuchConversation);
        let mut group = shard.conversation(self.id)?.ok_or_else(not_found)?;
        // Load the inviter's membership separately. A channel is loaded without its ordinary
        // members, but in a managed channel an ordinary member may be allowed to invite.
        let inviter = shard.member(self.id, &self.inviter)?;
        group.members.extend(inviter.map(|member| (self.inviter.clone(), member)));
        let rows = PrefetchedRows {
            departures: [(self.user.clone(), shard.departure(self.id, &self.user)?)].into(),
            revoked_invitations: shard.revoked_invitations(self.id, &self.inviter)?,
            ..PrefetchedRows::default()
        };
        group
            .check_invitation(self.now, &self.user, &self.inviter, self.invitation, &rows)
            .map_err(Problem::from)?;
        match group.head.kind {
            ConversationKind::Group { name, .. } => Ok(name),
            ConversationKind::Direct { .. } => Err(not_found().into()),
        }
    }
}
