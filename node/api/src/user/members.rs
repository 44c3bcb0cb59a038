//! `GET /v1/groups/{group}/members`: lists the members of a group or channel, a page at a time.

use std::sync::Arc;

use api_types::groups::{Member, MemberLimitQuery, MemberPage};
use api_types::moderation::AfterQuery;
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use chat::{ConversationId, Role, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Recency};

use super::invitations::require_permission;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{self, ApiQuery, PathParam};
use crate::problems::ApiError;

/// Page size if the caller gives none, as [`MemberLimitQuery`] documents.
const LIMIT_DEFAULT: u32 = 100;
/// Largest page size, as [`MemberLimitQuery`] documents.
const LIMIT_MAX: u32 = 1000;

/// List a group's members.
///
/// In a channel, only owners and admins can list the members.
#[utoipa::path(
    get,
    path = "/v1/groups/{group}/members",
    operation_id = "listMembers",
    tag = "Groups",
    params(
        ("group" = scalars::Name, Path, description = "The group id."),
        MemberLimitQuery,
        AfterQuery,
    ),
    responses((status = 200, description = "A page of members.", body = MemberPage)),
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
    ApiQuery(limit): ApiQuery<MemberLimitQuery>,
    ApiQuery(cursor): ApiQuery<AfterQuery>,
) -> Result<Json<MemberPage>, ApiError> {
    Ok(Json(state.member_page(&group, Some(caller.user), &limit, cursor).await?))
}

impl ApiState {
    /// Reads a page of members on behalf of `user`, or on behalf of the backend if `user` is
    /// `None`.
    pub(crate) async fn member_page(
        &self,
        group: &str,
        user: Option<UserId>,
        limit: &MemberLimitQuery,
        cursor: AfterQuery,
    ) -> Result<MemberPage, Problem> {
        let id = ConversationId::group(&extract::parse_group_id("group", group)?);
        let limit = limit.limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            let detail = format!("limit must be from 1 to {LIMIT_MAX}");
            return Err(Problem::new(ProblemCode::LimitOutOfRange, detail).with_field("limit"));
        }
        let limit = limit as usize;
        let after =
            cursor.after.map(|after| extract::parse_user_id("after", &after)).transpose()?;
        let query = ReadMemberPage { user, id, after, limit: limit + 1 };
        let found = self.shards.query_with(Recency::Linearizable, query).await?;
        let next = (found.len() > limit).then(|| found[limit - 1].0.to_string());
        let members = found.iter().take(limit);
        let members =
            members.map(|(user, role)| Member { user_id: user.into(), role: (*role).into() });
        Ok(MemberPage { members: members.collect(), next })
    }
}

/// Reads up to `limit` members whose ids sort after `after`, if `user` may list them.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadMemberPage {
    user: Option<UserId>,
    id: ConversationId,
    after: Option<UserId>,
    limit: usize,
}

impl Query for ReadMemberPage {
    const NAME: &'static str = "group_member_page";
    type Output = Vec<(UserId, Role)>;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    /// Reads the page first, and checks the caller's access afterwards. This order ensures that a
    /// caller who is removed during the read cannot see members who joined after the removal.
    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let head = shard.head(self.id)?.filter(|head| !head.deleted);
        let head = head.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
        let after = self.after.as_ref();
        if head.is_channel() {
            let check = |user| {
                require_permission(shard, user, self.id, chat::Permission::ListMembers).map(drop)
            };
            // Access is checked both before and after the read. The first check keeps a caller
            // without access from making the node read a page.
            self.user.iter().try_for_each(check)?;
            let rows = shard.channel_members(self.id, after, self.limit)?;
            self.user.iter().try_for_each(check)?;
            return Ok(rows.into_iter().map(|(user, row)| (user, row.member.role)).collect());
        }
        let members = shard.members(self.id)?;
        if self.user.as_ref().is_some_and(|user| !members.contains_key(user)) {
            return Err(Problem::from_code(ProblemCode::NotAMember).into());
        }
        let page = members.into_iter().filter(|(user, _)| Some(user) > after).take(self.limit);
        Ok(page.map(|(user, member)| (user, member.role)).collect())
    }
}
