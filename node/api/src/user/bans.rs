//! Endpoints with which a group's owners and admins ban users.

use std::sync::Arc;

use api_types::moderation::{AfterQuery, BanPage};
use api_types::reads::LimitQuery;
use api_types::scalars;
use auth::tokens::Identity;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{Command, ConversationId, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::{self, Consistency};
use shard::read::query::{LocalShard, Query, QueryError, Recency};

use super::invitations::require_permission;
use super::messages::parse_limit;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{self, ApiQuery, PathParam, PathParams};
use crate::problems::ApiError;
use crate::proposals::require_applied;

/// Ban a user from a group.
///
/// Removes the user if they are a member. Only owners and admins can ban users, and only an owner
/// can ban an owner or admin. In a managed group, the group's permissions decide instead.
#[utoipa::path(
    put,
    path = "/v1/groups/{group}/bans/{user}",
    operation_id = "banUser",
    tag = "Moderation",
    params(
        ("group" = scalars::Name, Path, description = "The group id."),
        ("user" = scalars::Name, Path, description = "The user id."),
    ),
    responses((status = 204, description = "The user is banned.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "no_such_user",
        "quota_exceeded",
    ]))),
)]
pub(crate) async fn ban(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParams(group, user): PathParams,
) -> Result<StatusCode, ApiError> {
    state.set_ban(&caller, &group, &user, true).await
}

/// Lift a ban.
///
/// Owners and admins only. The user does not become a member again.
#[utoipa::path(
    delete,
    path = "/v1/groups/{group}/bans/{user}",
    operation_id = "unbanUser",
    tag = "Moderation",
    params(
        ("group" = scalars::Name, Path, description = "The group id."),
        ("user" = scalars::Name, Path, description = "The user id."),
    ),
    responses((status = 204, description = "The user is not banned.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "no_such_user",
    ]))),
)]
pub(crate) async fn unban(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParams(group, user): PathParams,
) -> Result<StatusCode, ApiError> {
    state.set_ban(&caller, &group, &user, false).await
}

/// List a group's banned users.
///
/// Owners and admins only.
#[utoipa::path(
    get,
    path = "/v1/groups/{group}/bans",
    operation_id = "listBans",
    tag = "Moderation",
    params(
        ("group" = scalars::Name, Path, description = "The group id."),
        LimitQuery,
        AfterQuery,
    ),
    responses((status = 200, description = "A page of banned users.", body = BanPage)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "limit_out_of_range",
    ]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(cursor): ApiQuery<AfterQuery>,
) -> Result<Json<BanPage>, ApiError> {
    let id = ConversationId::group(&extract::parse_group_id("group", &group)?);
    let limit = parse_limit(&limit)? as usize;
    let after = cursor.after.map(|after| extract::parse_user_id("after", &after)).transpose()?;
    let query = ReadBans { user: caller.user, id, after, limit: limit + 1 };
    let banned = state.shards.query_with(Recency::Linearizable, query).await?;
    let next = (banned.len() > limit).then(|| banned[limit - 1].to_string());
    Ok(Json(BanPage { bans: banned.iter().take(limit).map(Into::into).collect(), next }))
}

impl ApiState {
    async fn set_ban(
        &self,
        caller: &Identity,
        group: &str,
        user: &str,
        banned: bool,
    ) -> Result<StatusCode, ApiError> {
        let id = ConversationId::group(&extract::parse_group_id("group", group)?);
        let user = extract::parse_user_id("user", user)?;
        let command = Command::SetBan { by: caller.user.clone(), user: user.clone(), banned };
        self.pipeline.check_management(caller, id, &command).await?;
        if history::find_account(&self.shards, &user).await?.is_none() {
            return Err(Problem::from_code(ProblemCode::NoSuchUser).into());
        }
        let proposed = self.propose_to_conversation(id, &command).await?;
        require_applied(&proposed, self.has_ban_state(id, &user, banned)).await?;
        Ok(StatusCode::NO_CONTENT)
    }

    /// Checks with a linearizable read that the group exists, and that `user` is banned from it if
    /// `banned` is true, or not banned if it is false.
    async fn has_ban_state(
        &self,
        id: ConversationId,
        user: &UserId,
        banned: bool,
    ) -> Result<bool, Problem> {
        self.history.catch_up(id, Consistency::Linearizable).await?;
        let exists = self.shards.head(id).await?.is_some();
        Ok(exists && self.shards.departure(id, user).await?.banned == banned)
    }
}

/// Reads a page of a group's banned users for an owner or admin.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadBans {
    user: UserId,
    id: ConversationId,
    after: Option<UserId>,
    limit: usize,
}

impl Query for ReadBans {
    const NAME: &'static str = "group_bans";
    type Output = Vec<UserId>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        require_permission(shard, &self.user, self.id, chat::Permission::Moderate)?;
        Ok(shard.bans(self.id, self.after.as_ref(), self.limit)?)
    }
}
