//! Endpoints that change how a conversation appears to the caller alone: its notification level, whether it is
//! pinned, archived or marked as unread, and how much of its history is deleted.

use std::sync::Arc;

use api_types::conversations::{ClearHistoryQuery, SetNotificationsRequest};
use api_types::scalars;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{
    Command, ConversationId, ConversationKind, ListFlag, ListTarget, NotificationLevel, Outcome,
    Refusal, Seq, UserCommand, UserId,
};
use proto::{Problem, ProblemCode};
use session::send::Proposal;
use shard::read::conversation_lists::NewEntry;
use shard::read::history::{Consistency, VisibleHistory};

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiJson, ApiQuery, PathParam, invalid_field};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// Set a conversation's notification level.
///
/// The level decides which messages cause push notifications and count in `GET /v1/unread`. All
/// messages are still delivered. If you raise the level, only messages sent afterwards cause
/// notifications.
#[utoipa::path(
    put,
    path = "/v1/conversations/{conversation}/notifications",
    operation_id = "setNotifications",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    request_body = SetNotificationsRequest,
    responses((status = 204, description = "The conversation has this level.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member", "not_allowed"]))),
)]
pub(crate) async fn set_notifications(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiJson(request): ApiJson<SetNotificationsRequest>,
) -> Result<StatusCode, ApiError> {
    state.set_notifications(&caller.user, &id, request.level.into()).await
}

/// Mark a conversation as unread.
///
/// It is listed with `markedUnread` on all of your devices, until one of them confirms reading any of its messages.
/// Your read position, and the receipts that others see, do not change.
#[utoipa::path(
    put,
    path = "/v1/conversations/{conversation}/unread",
    operation_id = "markUnread",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is marked.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member", "not_allowed"]))),
)]
pub(crate) async fn mark_unread(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    let command = Command::MarkUnread { user: caller.user, marked: true };
    state.update_member(parse_id(&id)?, command).await
}

/// Remove the mark that a conversation is unread.
///
/// Messages that you have not read stay unread.
#[utoipa::path(
    delete,
    path = "/v1/conversations/{conversation}/unread",
    operation_id = "unmarkUnread",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is not marked.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member", "not_allowed"]))),
)]
pub(crate) async fn unmark_unread(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    let command = Command::MarkUnread { user: caller.user, marked: false };
    state.update_member(parse_id(&id)?, command).await
}

/// Delete a conversation for yourself.
///
/// Permanently hides the conversation's current messages from your history, search, files and
/// counts. The conversation is left out of your list until its next message. You stay a member. The
/// other members keep all messages and notice nothing.
#[utoipa::path(
    delete,
    path = "/v1/conversations/{conversation}/history",
    operation_id = "clearHistory",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id."), ClearHistoryQuery),
    responses((status = 204, description = "The messages are hidden from you.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member", "not_allowed", "beyond_end"]))),
)]
pub(crate) async fn clear_history(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(query): ApiQuery<ClearHistoryQuery>,
) -> Result<StatusCode, ApiError> {
    let (id, user) = (parse_id(&id)?, caller.user);
    let up_to = match query.up_to {
        Some(seq) => Seq(seq),
        None => state.require_visible(&user, id).await?.last_seq,
    };
    state.update_member(id, Command::ClearHistory { user, up_to }).await
}

/// Mute a conversation.
///
/// The same as the notification level `none`.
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
    state.set_notifications(&caller.user, &id, NotificationLevel::None).await
}

/// Unmute a conversation.
///
/// The same as the notification level `all`.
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
    state.set_notifications(&caller.user, &id, NotificationLevel::All).await
}

/// Pin a conversation.
///
/// It is listed with `pinned` on all of your devices.
#[utoipa::path(
    put,
    path = "/v1/conversations/{conversation}/pin",
    operation_id = "pinConversation",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is pinned.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn pin(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_flag(&caller.user, &id, ListFlag::Pinned, true).await
}

/// Unpin a conversation.
#[utoipa::path(
    delete,
    path = "/v1/conversations/{conversation}/pin",
    operation_id = "unpinConversation",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is not pinned.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn unpin(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_flag(&caller.user, &id, ListFlag::Pinned, false).await
}

/// Archive a conversation.
///
/// It is listed with `archived` on all of your devices, also after new messages. To stop its push
/// notifications and keep it out of the unread total, mute it too.
#[utoipa::path(
    put,
    path = "/v1/conversations/{conversation}/archive",
    operation_id = "archiveConversation",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is archived.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn archive(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_flag(&caller.user, &id, ListFlag::Archived, true).await
}

/// Take a conversation out of the archive.
#[utoipa::path(
    delete,
    path = "/v1/conversations/{conversation}/archive",
    operation_id = "unarchiveConversation",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    responses((status = 204, description = "The conversation is not archived.")),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn unarchive(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    state.set_flag(&caller.user, &id, ListFlag::Archived, false).await
}

fn parse_id(id: &str) -> Result<ConversationId, Problem> {
    id.parse().map_err(|error| invalid_field("conversationId", error))
}

impl ApiState {
    /// Proposes a command that changes the caller's membership row in conversation `id`.
    async fn update_member(
        &self,
        id: ConversationId,
        command: Command,
    ) -> Result<StatusCode, ApiError> {
        let mut proposal = Proposal::new(id, command);
        self.pipeline.prepare(&mut proposal).await?;
        require_accepted(&self.propose_to_conversation(id, &proposal.command).await?.outcome)?;
        Ok(StatusCode::NO_CONTENT)
    }

    async fn require_visible(
        &self,
        user: &UserId,
        id: ConversationId,
    ) -> Result<VisibleHistory, Problem> {
        let visible = self.history.visible_history(user, id, Consistency::Linearizable).await?;
        visible.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))
    }

    async fn set_flag(
        &self,
        user: &UserId,
        id: &str,
        flag: ListFlag,
        on: bool,
    ) -> Result<StatusCode, ApiError> {
        self.update_entry(user, id, |conversation, _| UserCommand::SetListFlag {
            conversation,
            flag,
            on,
        })
        .await
    }

    async fn set_notifications(
        &self,
        user: &UserId,
        id: &str,
        level: NotificationLevel,
    ) -> Result<StatusCode, ApiError> {
        self.update_entry(user, id, |conversation, last_seq| UserCommand::SetNotifications {
            conversation,
            level,
            last_seq,
        })
        .await
    }

    /// Changes a conversation's entry in the conversation list of `user`. The closure `command` is
    /// given the conversation's id and last seq, and returns the command to propose.
    async fn update_entry(
        &self,
        user: &UserId,
        id: &str,
        command: impl FnOnce(ConversationId, Seq) -> UserCommand,
    ) -> Result<StatusCode, ApiError> {
        let id = parse_id(id)?;
        let visible = self.require_visible(user, id).await?;
        let command = command(id, visible.last_seq);
        let mut outcome = self.propose_to_user(user, &command).await?.outcome;
        if outcome == Outcome::Refused(Refusal::NoSuchConversation) {
            // The conversation has no entry in the user's conversation list yet. That is possible
            // because a member can learn of a conversation before it is added to their list. Add
            // the entry, and try again.
            let to = match &*visible.kind {
                ConversationKind::Group { group, .. } => ListTarget::Group(group.clone()),
                ConversationKind::Direct { low, high } => {
                    ListTarget::Peer(if low == user { high } else { low }.clone())
                }
            };
            let entry = NewEntry { user: user.clone(), to, is_unsolicited: false, adder: None };
            self.lists.add_to_lists(id, &[entry]).await;
            outcome = self.propose_to_user(user, &command).await?.outcome;
        }
        require_accepted(&outcome)?;
        Ok(StatusCode::NO_CONTENT)
    }
}
