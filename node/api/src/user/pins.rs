//! Endpoints that pin messages for all members of a conversation, and list the pinned ones.

use std::sync::Arc;

use api_types::changes::ChangeIdQuery;
use api_types::messages::{PinCursorQuery, PinPage};
use api_types::reads::ConsistencyQuery;
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{ConversationId, MessageOp, Seq, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::scan::{PAGE_BYTES_MAX, PageSize, message_bytes};
use shard::read::history::{self, DeliveryStatuses, HistoryPage, MessageRange};
use shard::read::query::{LocalShard, Query, QueryError};

use super::messages::{page_response, parse_consistency};
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiQuery, PathParam, invalid_field};
use crate::problems::ApiError;

/// Pin a message.
///
/// Needs the capability `pin`. Every member who can see the message sees the pin. A conversation
/// can have at most 50 pinned messages. A pin is removed when its message is deleted or expires.
#[utoipa::path(
    put,
    path = "/v1/messages/{id}/pin",
    operation_id = "pinMessage",
    tag = "Messages",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The message's canonical id."),
        ChangeIdQuery,
    ),
    responses((status = 204, description = "The message is pinned.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "message_expired",
        "message_deleted",
        "not_a_member",
        "not_allowed",
        "too_many_pins",
        "quota_exceeded",
        "blocked",
        "conflict",
    ]))),
)]
pub(crate) async fn pin(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(query): ApiQuery<ChangeIdQuery>,
) -> Result<StatusCode, ApiError> {
    let changed = state.change_message(&caller, &id, query.change_id, MessageOp::Pin(true)).await;
    changed.map(|_| StatusCode::NO_CONTENT)
}

/// Unpin a message.
///
/// Needs the capability `pin`. It does not matter who pinned the message.
#[utoipa::path(
    delete,
    path = "/v1/messages/{id}/pin",
    operation_id = "unpinMessage",
    tag = "Messages",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The message's canonical id."),
        ChangeIdQuery,
    ),
    responses((status = 204, description = "The message is not pinned.")),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "no_such_message",
        "message_expired",
        "message_deleted",
        "not_a_member",
        "not_allowed",
        "quota_exceeded",
        "blocked",
        "conflict",
    ]))),
)]
pub(crate) async fn unpin(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(query): ApiQuery<ChangeIdQuery>,
) -> Result<StatusCode, ApiError> {
    let changed = state.change_message(&caller, &id, query.change_id, MessageOp::Pin(false)).await;
    changed.map(|_| StatusCode::NO_CONTENT)
}

/// List the pinned messages of a conversation.
///
/// Leaves out pinned messages that the caller cannot see in the conversation's history.
#[utoipa::path(
    get,
    path = "/v1/conversations/{conversation}/pins",
    operation_id = "listPins",
    tag = "Messages",
    params(
        ("conversation" = scalars::ConversationId, Path, description = "The conversation id."),
        PinCursorQuery,
        ConsistencyQuery,
    ),
    responses((status = 200, description = "The pinned messages, newest first.", body = PinPage)),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(cursor): ApiQuery<PinCursorQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<PinPage>, ApiError> {
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    let (user, consistency) = (&caller.user, parse_consistency(&consistency));
    let query = ReadPins { user: user.clone(), id, before: Seq(cursor.before.unwrap_or(u64::MAX)) };
    let PinnedMessages { page, statuses, next } =
        state.history.read(user, id, consistency, query).await?;
    let batches = page_response(&page, &statuses).messages;
    let pins = batches.into_iter().flat_map(|batch| batch.payload).rev().collect();
    Ok(Json(PinPage { pins, next_before: next.map(|seq| seq.0) }))
}

/// Reads the pinned messages below `before` that `user` may see.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadPins {
    user: UserId,
    id: ConversationId,
    before: Seq,
}

/// The output of [`ReadPins`].
#[derive(Serialize, Deserialize)]
pub(crate) struct PinnedMessages {
    /// The newest pinned messages that fit into a page, in ascending order.
    page: HistoryPage,
    statuses: DeliveryStatuses,
    /// The `before` of the next page, if there is one.
    next: Option<Seq>,
}

impl Query for ReadPins {
    const NAME: &'static str = "pinned_messages";
    const IS_BACKGROUND: bool = true;
    type Output = PinnedMessages;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let not_found = || Problem::from_code(ProblemCode::NoSuchConversation);
        let visible =
            history::visible_history(shard, &self.user, self.id)?.ok_or_else(not_found)?;
        let pins = shard.head(self.id)?.ok_or_else(not_found)?.pins;
        let mut page = visible.empty_page();
        let mut size = PageSize::new(PAGE_BYTES_MAX);
        let mut next = None;
        for seq in pins.range(..self.before).rev().filter(|seq| visible.contains(**seq)) {
            let mut found = shard.messages(self.id, MessageRange::single(*seq))?;
            // Skip a message that has been deleted since the list of pins was read from the
            // conversation's head.
            found.retain(chat::Message::has_content);
            let patches = visible.patches(shard, &found)?;
            if !found.iter().all(|message| size.try_add(message_bytes(message, patches.get(seq)))) {
                next = Some(seq.next());
                break;
            }
            page.messages.extend(found);
            page.patches.extend(patches);
        }
        page.messages.reverse();
        let statuses = DeliveryStatuses::read(shard, &page.messages)?;
        Ok(PinnedMessages { page, statuses, next })
    }
}
