//! Endpoints that turn a conversation's push notifications off and on.

use std::sync::Arc;

use api_types::scalars;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{ConversationId, ConversationKind, ListTarget, Outcome, Refusal, UserCommand, UserId};
use proto::{Problem, ProblemCode};
use shard::read::history::Consistency;

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{PathParam, invalid_field};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// Mute a conversation.
///
/// Its messages are still delivered, but cause no push notifications.
#[utoipa::path(
    put,
    path = "/v1/conversations/{conversation}/mute",
    operation_id = "muteConversation",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is muted.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn mute(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_muted(&caller.user, &id, true).await
}

/// Unmute a conversation.
///
/// Only later messages cause push notifications.
#[utoipa::path(
    delete,
    path = "/v1/conversations/{conversation}/mute",
    operation_id = "unmuteConversation",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is not muted.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn unmute(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_muted(&caller.user, &id, false).await
}

impl ApiState {
    async fn set_muted(
        &self,
        user: &UserId,
        id: &str,
        muted: bool,
    ) -> Result<StatusCode, ApiError> {
        let id: ConversationId =
            id.parse().map_err(|error| invalid_field("conversationId", error))?;
        let visible = self.history.visible_history(user, id, Consistency::Linearizable).await?;
        let visible = visible.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
        let command = UserCommand::SetMuted { conversation: id, muted, last_seq: visible.last_seq };
        let mut outcome = self.propose_to_user(user, &command).await?.outcome;
        if outcome == Outcome::Refused(Refusal::NoSuchConversation) {
            // A member can learn of a conversation before it is on their list.
            let to = match &*visible.kind {
                ConversationKind::Group { group, .. } => ListTarget::Group(group.clone()),
                ConversationKind::Direct { low, high } => {
                    ListTarget::Peer(if low == user { high } else { low }.clone())
                }
            };
            self.lists.add_to_lists(id, &[(user.clone(), to)]).await;
            outcome = self.propose_to_user(user, &command).await?.outcome;
        }
        require_accepted(&outcome)?;
        Ok(StatusCode::NO_CONTENT)
    }
}
