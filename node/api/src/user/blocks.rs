//! Endpoints with which a user blocks others.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_types::moderation::BlockList;
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::limits::BLOCKS_MAX;
use chat::{BlockListEntry, CleanupCommand, Command, ConversationId, Refusal, UserCommand, UserId};
use futures::future::join_all;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::conversation_lists::UnusedGroup;
use shard::read::history;
use shard::read::history::batch::{KeyRead, read_keys};
use shard::read::query::Recency;
use shard::routing::proposals::commit_info;
use shard::routing::router::RouteError;
use shard::state::ShardReader;
use store::StoreError;

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{self, PathParam, invalid_field};
use crate::problems::{self, ApiError};

/// Block a user.
///
/// They can no longer write in your direct conversation, add you to a group or see your presence.
/// You leave the channels that they have added you to, unless you have read, written in or pinned them.
#[utoipa::path(
    put,
    path = "/v1/blocks/{user}",
    operation_id = "blockUser",
    tag = "Moderation",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses((status = 204, description = "The user is blocked.")),
    extensions(("x-problem-codes" = json!(["no_such_user", "too_many_blocks"]))),
)]
pub(crate) async fn block(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(user): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_block(caller.user, &user, true).await
}

/// Unblock a user.
#[utoipa::path(
    delete,
    path = "/v1/blocks/{user}",
    operation_id = "unblockUser",
    tag = "Moderation",
    params(("user" = scalars::Name, Path, description = "The user id.")),
    responses((status = 204, description = "The user is not blocked.")),
    extensions(("x-problem-codes" = json!(["no_such_user"]))),
)]
pub(crate) async fn unblock(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(user): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_block(caller.user, &user, false).await
}

/// List the users whom you have blocked.
#[utoipa::path(
    get,
    path = "/v1/blocks",
    operation_id = "listBlocks",
    tag = "Moderation",
    responses((status = 200, description = "The blocked users.", body = BlockList)),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<Json<BlockList>, ApiError> {
    let blocked = state.blocked_users(&caller.user).await?;
    Ok(Json(BlockList { blocks: blocked.iter().map(Into::into).collect() }))
}

impl ApiState {
    async fn blocked_users(&self, user: &UserId) -> Result<Vec<UserId>, Problem> {
        self.router
            .read_barrier(user.slot())
            .await
            .map_err(|error| problems::from_route(&error))?;
        self.shards.blocked_users(user).await
    }

    async fn set_block(
        &self,
        by: UserId,
        user: &str,
        blocked: bool,
    ) -> Result<StatusCode, ApiError> {
        let user = extract::parse_user_id("userId", user)?;
        if user == by {
            return Err(invalid_field("userId", "must be another user").into());
        }
        if history::find_account(&self.shards, &user).await?.is_none() {
            return Err(Problem::from_code(ProblemCode::NoSuchUser).into());
        }
        let listed = self.blocked_users(&by).await?;
        if blocked && listed.len() >= BLOCKS_MAX && !listed.contains(&user) {
            return Err(Problem::from(Refusal::TooManyBlocks { limit: BLOCKS_MAX as u64 }).into());
        }
        let id = ConversationId::direct(&by, &user);
        let command = Command::SetBlock { by: by.clone(), user: user.clone(), blocked };
        let changed_at =
            commit_info(&self.propose_to_conversation(id, &command).await?.outcome)?.at;
        // The block is now stored in the direct conversation. The outbox of that conversation's
        // shard will add it to the caller's block list eventually. Update the list here too, so
        // that the caller sees the change immediately.
        //
        // If this fails, report an unknown outcome. The block is already in force, so the error
        // must not suggest that the request had no effect.
        let entry = BlockListEntry { blocked, changed_at };
        let listed =
            self.propose_to_user(&by, &UserCommand::ListBlock { other: user.clone(), entry }).await;
        commit_info(&listed.map_err(|_| problems::from_route(&RouteError::Unknown))?.outcome)?;
        if blocked {
            self.leave_unused_groups(&by, &user).await;
        }
        Ok(StatusCode::NO_CONTENT)
    }

    /// Removes `user` from the unused channels that `adder` added them to. Called after `user` has
    /// blocked `adder`. A channel or group is unused if `user` has never read it or written in it.
    ///
    /// If `adder` has also added `user` to more than 64 unused ordinary groups, `user` is removed
    /// from those groups too.
    ///
    /// If a group's shard is unavailable, `user` stays in that group until they block `adder`
    /// again.
    async fn leave_unused_groups(&self, user: &UserId, adder: &UserId) {
        const CONCURRENT_GROUPS: usize = 64;
        let groups = self.lists.groups_to_leave(user, adder).await.unwrap_or_default();
        let leave = async |&UnusedGroup { id, is_channel }: &UnusedGroup| {
            // If the user owns the group, pass the ownership to another member first. The adder may
            // have made the user an owner, or even the last owner, who cannot simply leave a
            // channel.
            workers::cleanup::hand_over(&self.shards, id, user).await?;
            let command = if is_channel {
                Command::Cleanup(CleanupCommand::LeaveChannel { user: user.clone() })
            } else {
                Command::RemoveMember { by: user.clone(), member: user.clone() }
            };
            self.propose_to_conversation(id, &command).await
        };
        for groups in groups.chunks(CONCURRENT_GROUPS) {
            join_all(groups.iter().map(leave)).await;
        }
    }

    /// Fails with `blocked` if one of `members` has blocked `by` and is not yet in `group`. The
    /// blocks are in other shards, so the group's state machine cannot check this.
    pub(crate) async fn check_not_blocked_by(
        &self,
        members: &BTreeSet<UserId>,
        by: &UserId,
        group: ConversationId,
    ) -> Result<(), Problem> {
        let others: Vec<UserId> = members.iter().filter(|member| *member != by).cloned().collect();
        let read = ReadHasBlocked { other: by.clone() };
        let have_blocked = read_keys(&self.shards, Recency::Linearizable, &read, &others).await?;
        let blocks = others.into_iter().zip(have_blocked);
        let blockers: Vec<UserId> =
            blocks.filter_map(|(member, has_blocked)| has_blocked.then_some(member)).collect();
        let joined = self.lists.are_members(Recency::Linearizable, group, by, &blockers).await?;
        let blocker = blockers.iter().zip(joined).find(|(_, is_member)| !is_member);
        let Some((member, _)) = blocker else { return Ok(()) };
        let detail = format!("{member} has blocked you; leave them out of members");
        Err(Problem::new(ProblemCode::Blocked, detail).with_field("members"))
    }
}

/// Reads whether a user has blocked `other`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadHasBlocked {
    pub(crate) other: UserId,
}

impl KeyRead for ReadHasBlocked {
    const NAME: &'static str = "have_blocked";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 1024;
    type Key = UserId;
    type Value = bool;

    fn slot(&self, blocker: &UserId) -> u16 {
        ConversationId::direct(blocker, &self.other).slot()
    }

    fn read(&self, replica: &ShardReader, blocker: &UserId) -> Result<bool, StoreError> {
        replica.has_blocked(blocker, &self.other)
    }
}
