//! Endpoints that edit, delete and react to messages, and that list these changes for a
//! conversation.

use std::sync::Arc;

use api_types::changes::{
    AppliedChange, ChangeCursorQuery, ChangeIdQuery, ChangePage, EditMessageRequest,
    SetReactionRequest,
};
use api_types::reads::{ConsistencyQuery, LimitQuery};
use api_types::scalars;
use auth::tokens::Identity;
use axum::Json;
use axum::extract::State;
use chat::{
    CanonicalId, ChangeMessage, ChangeNumber, Command, ConversationId, MessageEdit, MessageId,
    MessageOp, MetadataEdit, Outcome,
};
use session::send::Proposal;

use super::groups::parse_custom;
use super::messages::{parse_consistency, parse_limit};
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiJson, ApiQuery, JsonObject, PathParam, invalid_field, parse_user_id};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// Edit a message.
///
/// Only the sender may edit a message. An edit replaces the text, the custom data or the mentions.
#[utoipa::path(
    patch,
    path = "/v1/messages/{id}",
    operation_id = "editMessage",
    tag = "Messages",
    params(("id" = scalars::CanonicalId, Path, description = "The message's canonical id.")),
    request_body = EditMessageRequest,
    responses(
        (
            status = 200,
            description = "The change, applied by this request or by an earlier one with the \
                same `changeId`.",
            body = AppliedChange,
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "message_expired",
        "message_deleted",
        "not_a_member",
        "not_allowed",
        "too_large",
        "too_many_edits",
        "too_many_mentions",
        "quota_exceeded",
        "message_rejected",
        "encrypted_only",
        "blocked",
        "conflict",
    ]))),
)]
pub(crate) async fn edit(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    body: JsonObject,
) -> Result<Json<AppliedChange>, ApiError> {
    if let Some(field) = EditMessageRequest::FIXED_FIELDS.into_iter().find(|it| body.has(it)) {
        let reason = "cannot be changed; only messageText, custom and mentions can";
        return Err(invalid_field(field, reason).into());
    }
    let EditMessageRequest { message_text, custom, mentions, change_id } = body.into_type()?;
    let users =
        |names: Vec<scalars::Name>| names.iter().map(|it| parse_user_id("mentions", it)).collect();
    let metadata = MetadataEdit {
        custom: custom.map(|new| parse_custom(new.as_ref())).transpose()?,
        mentions: mentions.map(users).transpose()?,
    };
    if message_text.is_none() && metadata.is_empty() {
        return Err(invalid_field(
            "messageText",
            "is required, unless custom or mentions is given",
        )
        .into());
    }
    let op = MessageOp::Edit(MessageEdit { text: message_text, metadata });
    state.change_message(&caller, &id, change_id, op).await
}

/// Delete a message for everyone.
///
/// Allowed for the sender and, in a group, for admins and owners. The content is erased.
#[utoipa::path(
    delete,
    path = "/v1/messages/{id}",
    operation_id = "deleteMessage",
    tag = "Messages",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The message's canonical id."),
        ChangeIdQuery,
    ),
    responses(
        (
            status = 200,
            description = "The change, applied by this request or by an earlier one with the \
                same `changeId`.",
            body = AppliedChange,
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "message_expired",
        "not_a_member",
        "not_allowed",
        "conflict",
    ]))),
)]
pub(crate) async fn delete(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(query): ApiQuery<ChangeIdQuery>,
) -> Result<Json<AppliedChange>, ApiError> {
    state.change_message(&caller, &id, query.change_id, MessageOp::Delete).await
}

/// Set your reaction to a message.
#[utoipa::path(
    put,
    path = "/v1/messages/{id}/reaction",
    operation_id = "setReaction",
    tag = "Messages",
    params(("id" = scalars::CanonicalId, Path, description = "The message's canonical id.")),
    request_body = SetReactionRequest,
    responses(
        (
            status = 200,
            description = "The change, applied by this request or by an earlier one with the \
                same `changeId`.",
            body = AppliedChange,
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "message_expired",
        "message_deleted",
        "not_a_member",
        "too_large",
        "too_many_reactions",
        "quota_exceeded",
        "encrypted_only",
        "blocked",
        "conflict",
        "message_rejected",
    ]))),
)]
pub(crate) async fn react(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiJson(request): ApiJson<SetReactionRequest>,
) -> Result<Json<AppliedChange>, ApiError> {
    let op = MessageOp::React(request.reaction);
    state.change_message(&caller, &id, request.change_id, op).await
}

/// Remove your reaction from a message.
#[utoipa::path(
    delete,
    path = "/v1/messages/{id}/reaction",
    operation_id = "deleteReaction",
    tag = "Messages",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The message's canonical id."),
        ChangeIdQuery,
    ),
    responses(
        (
            status = 200,
            description = "The change, applied by this request or by an earlier one with the \
                same `changeId`.",
            body = AppliedChange,
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "message_expired",
        "message_deleted",
        "not_a_member",
        "blocked",
        "quota_exceeded",
        "conflict",
    ]))),
)]
pub(crate) async fn unreact(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(query): ApiQuery<ChangeIdQuery>,
) -> Result<Json<AppliedChange>, ApiError> {
    state.change_message(&caller, &id, query.change_id, MessageOp::React(String::new())).await
}

/// List the changes of a conversation.
///
/// Returns changes in ascending order. Changes to messages that the caller cannot see are omitted.
#[utoipa::path(
    get,
    path = "/v1/conversations/{conversation}/changes",
    operation_id = "listChanges",
    tag = "Conversations",
    params(
        ("conversation" = scalars::ConversationId, Path, description = "The conversation id."),
        LimitQuery,
        ChangeCursorQuery,
        ConsistencyQuery,
    ),
    responses((status = 200, description = "A page of changes.", body = ChangePage)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "limit_out_of_range",
    ]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(cursor): ApiQuery<ChangeCursorQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<ChangePage>, ApiError> {
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    let limit = parse_limit(&limit)? as usize;
    let after = ChangeNumber(cursor.after.unwrap_or(0));
    let consistency = parse_consistency(&consistency);
    let (changes, next) =
        state.history.changes(&caller.user, id, after, limit, consistency).await?;
    let changes = changes.iter().map(Into::into).collect();
    Ok(Json(ChangePage { changes, next_after: next.map(|number| number.0) }))
}

impl ApiState {
    /// Proposes an edit, deletion or reaction. If the client gave no `change_id`, a random one is
    /// used, so a repeated request is not recognised as a duplicate.
    pub(super) async fn change_message(
        &self,
        caller: &Identity,
        message: &str,
        change_id: Option<scalars::ChangeId>,
        op: MessageOp,
    ) -> Result<Json<AppliedChange>, ApiError> {
        let message: CanonicalId =
            message.parse().map_err(|error| invalid_field("canonicalId", error))?;
        let change_id = change_id.map(|id| id.0).unwrap_or_else(|| {
            format!("{:016x}{:016x}", self.entropy.next_u64(), self.entropy.next_u64())
        });
        let change_id =
            MessageId::parse(&change_id).map_err(|error| invalid_field("changeId", error))?;
        let command = Command::Change(ChangeMessage {
            by: caller.user.clone(),
            device: caller.device,
            change_id: change_id.clone(),
            seq: message.seq,
            op,
        });
        let mut proposal = Proposal::new(message.conversation, command);
        self.pipeline.prepare(&mut proposal).await?;
        let proposed =
            self.propose_to_conversation(message.conversation, &proposal.command).await?;
        require_accepted(&proposed.outcome)?;
        let (Outcome::Accepted(position) | Outcome::Duplicate(position)) = proposed.outcome else {
            unreachable!("all other outcomes returned an error above")
        };
        Ok(Json(AppliedChange {
            change_id: scalars::ChangeId(change_id.as_str().to_owned()),
            conversation_id: message.conversation.into(),
            sequence: message.seq.0,
            canonical_id: message.into(),
            change: position.change.0,
            timestamp: position.at.into(),
        }))
    }
}
