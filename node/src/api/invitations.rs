//! Group invitations. An owner or admin creates a signed token, and any signed-in user who presents
//! it joins the group.
//!
//! Invitations are not stored. Accepting one proposes `AddMembers` on behalf of the inviter, so the
//! group's state machine decides whether the inviter still has permission.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_types::groups::{
    self, AcceptInvitationRequest, CreateInvitationRequest, GroupIds, InvitationPreview,
};
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{
    ChangeKind, ChangeNumber, Command, Conversation, ConversationHead, ConversationId,
    ConversationKind, Role, Timestamp, UserId,
};
use proto::spec_json::DAY_SECONDS;
use proto::{Problem, ProblemCode};

use super::ApiState;
use super::caller::Caller;
use super::extract::{self, ApiJson, PathParam, invalid_field};
use super::groups::group_ids;
use super::problems::{self, ApiError};
use crate::auth::tokens::{INVITATION_TTL_SECONDS_MAX as TTL_SECONDS_MAX, Invitation, TokenError};
use crate::shard::history::Consistency;

/// Default lifetime of an invitation: long enough for a recipient who reads mail once a week.
pub(crate) const TTL_SECONDS_DEFAULT: u64 = 7 * DAY_SECONDS;
const _: () = assert!(TTL_SECONDS_MAX == 2_592_000, "update `CreateInvitationRequest`");
/// Changes read before yielding to other tasks.
pub(crate) const CHANGE_BATCH_SIZE: usize = 256;
/// Most batches read for one invitation. If the group has changed more than that since, the
/// invitation counts as expired, because checking for a removal would be too expensive.
pub(crate) const CHANGE_BATCHES_MAX: usize = 64;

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
pub(super) async fn create(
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
    state.history.catch_up(id, Consistency::Linearizable).await?;
    let change = state.require_group_admin(&caller.user, id)?.last_change;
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
        "inviter_not_allowed",
        "not_allowed",
        "no_such_conversation",
    ]))),
)]
pub(super) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(token): PathParam,
) -> Result<Json<InvitationPreview>, ApiError> {
    let invitation = state.verify_invitation(&token)?;
    let id = ConversationId::group(&invitation.group);
    state.history.catch_up(id, Consistency::Linearizable).await?;
    let head = state.require_group_admin(&invitation.by, id).map_err(as_inviter_problem)?;
    state.check_not_removed(&caller.user, id, invitation.change).await?;
    let ConversationKind::Group { name, .. } = head.kind else {
        return Err(Problem::from_code(ProblemCode::NoSuchConversation).into());
    };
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
        "inviter_not_allowed",
        "not_allowed",
        "too_many_members",
        "no_such_conversation",
    ]))),
)]
pub(super) async fn accept(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiJson(request): ApiJson<AcceptInvitationRequest>,
) -> Result<Json<GroupIds>, ApiError> {
    let invitation = state.verify_invitation(&request.token)?;
    let id = ConversationId::group(&invitation.group);
    // Propose nothing for a current member: the command could commit after a concurrent removal and
    // undo it.
    state.history.catch_up(id, Consistency::Linearizable).await?;
    if !state.history.is_member(&caller.user, id)? {
        state.check_not_removed(&caller.user, id, invitation.change).await?;
        let members = BTreeSet::from([caller.user.clone()]);
        let command =
            Command::AddMembers { by: invitation.by, members: members.clone(), passive: false };
        let proposed = state.propose_to_conversation(id, &command).await?;
        let is_member = |conversation: &Conversation| conversation.is_member(&caller.user);
        state.check_applied(id, &proposed, is_member).await.map_err(as_inviter_problem)?;
        state.lists.add_group_to_lists(&invitation.group, &members).await;
    }
    Ok(Json(group_ids(&invitation.group, id)))
}

/// Maps a permission error to `inviter_not_allowed`, since it concerns the inviter and not the
/// caller.
fn as_inviter_problem(problem: Problem) -> Problem {
    match problem.code {
        ProblemCode::NotAMember | ProblemCode::NotAllowed => {
            Problem::from_code(ProblemCode::InviterNotAllowed)
        }
        _ => problem,
    }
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

    /// Checks on the local replica that `user` is an owner or admin of the group, and returns the
    /// group's head.
    fn require_group_admin(
        &self,
        user: &UserId,
        id: ConversationId,
    ) -> Result<ConversationHead, Problem> {
        let store_error = |error| problems::from_store(&error);
        let head = self.replica.head(id).map_err(store_error)?;
        let head = head.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
        match self.replica.member(id, user).map_err(store_error)?.map(|member| member.role) {
            Some(Role::Owner | Role::Admin) => Ok(head),
            Some(Role::Member) => Err(Problem::from_code(ProblemCode::NotAllowed)),
            None => Err(Problem::from_code(ProblemCode::NotAMember)),
        }
    }

    /// Fails if another member removed `user` after change `since` and the user has not been added
    /// again, so that an old invitation cannot undo a removal. A user who left voluntarily may
    /// rejoin.
    async fn check_not_removed(
        &self,
        user: &UserId,
        id: ConversationId,
        since: ChangeNumber,
    ) -> Result<(), Problem> {
        if self.removed_by(user, id, since).await?.is_some_and(|by| by != *user) {
            let detail = "you were removed from the group after this invitation was created; ask for a new one";
            return Err(Problem::new(ProblemCode::NotAllowed, detail));
        }
        Ok(())
    }

    /// Returns whether `user` left the group voluntarily and an invitation from before then may
    /// still admit them. Always `false` unless `admin` may remove members.
    pub(super) async fn has_left(
        &self,
        admin: &UserId,
        user: &UserId,
        id: ConversationId,
    ) -> Result<bool, Problem> {
        self.history.catch_up(id, Consistency::Linearizable).await?;
        let Ok(head) = self.require_group_admin(admin, id) else { return Ok(false) };
        if self.history.is_member(user, id)? {
            return Ok(false);
        }
        let window = (CHANGE_BATCH_SIZE * CHANGE_BATCHES_MAX - 1) as u64;
        let since = ChangeNumber(head.last_change.0.saturating_sub(window));
        // If the log cannot be read to its end, recording the removal is the safe choice.
        Ok(self.removed_by(user, id, since).await.map_or(true, |by| by.as_ref() == Some(user)))
    }

    /// Returns who last removed `user` after change `since`, unless the user was added again.
    async fn removed_by(
        &self,
        user: &UserId,
        id: ConversationId,
        since: ChangeNumber,
    ) -> Result<Option<UserId>, Problem> {
        let (mut after, mut removed_by) = (since, None);
        for _ in 0..CHANGE_BATCHES_MAX {
            let changes = self.replica.changes(id, after, CHANGE_BATCH_SIZE);
            let changes = changes.map_err(|error| problems::from_store(&error))?;
            for change in &changes {
                match &change.kind {
                    ChangeKind::Removed { member, .. } if member == user => {
                        removed_by = Some(change.by.clone());
                    }
                    ChangeKind::Added { members } if members.contains(user) => removed_by = None,
                    _ => {}
                }
            }
            match changes.last() {
                Some(last) if changes.len() == CHANGE_BATCH_SIZE => after = last.number,
                _ => return Ok(removed_by),
            }
            tokio::task::yield_now().await;
        }
        let detail =
            "the group has changed too often since this invitation was created; ask for a new one";
        Err(Problem::new(ProblemCode::InvitationExpired, detail))
    }
}
