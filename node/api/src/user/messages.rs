//! Message history endpoints: pages of a conversation, and a single message with its delivery
//! status and changes.

use std::sync::Arc;

use api_types::messages::{self, HistoryCursorQuery, HistoryPage, MessageBatch};
use api_types::reads::{ConsistencyQuery, LimitQuery, ReadConsistency};
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use chat::{
    CanonicalId, Change, ChangeNumber, ConversationView, Message, MessagePatch, Seq, UserId,
};
use proto::{Destination, Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::scan::PAGE_BYTES_MAX;
use shard::read::history::{
    self, Consistency, DeliveryStatuses, HistoryQuery, HistoryScope, LIMIT_DEFAULT, LIMIT_MAX,
    LIMIT_MIN, MessageRef, PagePosition,
};
use shard::read::query::{LocalShard, Query, QueryError};

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{self, ApiQuery, PathParam, invalid_field};
use crate::problems::ApiError;

const _: () = assert!(LIMIT_MAX == 100 && LIMIT_DEFAULT == 50, "update `LimitQuery`");

/// List the messages exchanged with a user or in a group.
///
/// Returns messages in ascending order of sequence. Without a cursor, starts at the first message
/// that the caller can see. If the messages are large, a page may have fewer than `limit` of them.
/// You have reached the end only when the returned cursor is null.
#[utoipa::path(
    get,
    path = "/messages/{name}",
    operation_id = "listMessages",
    tag = "Messages",
    params(
        ("name" = scalars::Name, Path, description = "A user or group id."),
        HistoryCursorQuery,
        LimitQuery,
        ConsistencyQuery,
    ),
    responses(
        (
            status = 200,
            description = "A page of messages, with next_after_id by default, next_before_id for \
                before_id, and both for around_id.",
            body = HistoryPage,
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_user",
        "not_a_member",
        "limit_out_of_range",
        "ambiguous_id",
        "message_expired",
        "not_found",
    ]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(name): PathParam,
    ApiQuery(cursor): ApiQuery<HistoryCursorQuery>,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<HistoryPage>, ApiError> {
    let target = HistoryScope::Name(extract::parse_user_id("userId", &name)?);
    history_response(&state, &caller.user, target, &cursor, &limit, &consistency).await
}

/// List the messages of a conversation.
///
/// The same as `GET /messages/{name}`, by conversation id.
#[utoipa::path(
    get,
    path = "/v1/conversations/{conversation}/messages",
    operation_id = "listConversationMessages",
    tag = "Messages",
    params(
        ("conversation" = scalars::ConversationId, Path, description = "The conversation id."),
        HistoryCursorQuery,
        LimitQuery,
        ConsistencyQuery,
    ),
    responses((status = 200, description = "A page of messages.", body = HistoryPage)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "limit_out_of_range",
        "ambiguous_id",
        "message_expired",
        "not_found",
    ]))),
)]
pub(crate) async fn list_by_conversation(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(cursor): ApiQuery<HistoryCursorQuery>,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<HistoryPage>, ApiError> {
    let id = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    let target = HistoryScope::Conversation(id);
    history_response(&state, &caller.user, target, &cursor, &limit, &consistency).await
}

async fn history_response(
    state: &ApiState,
    user: &UserId,
    target: HistoryScope,
    cursor: &HistoryCursorQuery,
    limit: &LimitQuery,
    consistency: &ConsistencyQuery,
) -> Result<Json<HistoryPage>, ApiError> {
    let query = HistoryQuery {
        target,
        position: parse_position(cursor)?,
        limit: parse_limit(limit)?,
        consistency: parse_consistency(consistency),
        bytes_max: PAGE_BYTES_MAX,
    };
    let (page, statuses) = state.history.page_with_statuses(user, &query).await?;
    // The response has a cursor only for the directions that the request asked for.
    let has_after = !matches!(query.position, PagePosition::Before(_));
    let has_before = !matches!(query.position, PagePosition::After(_));
    Ok(Json(HistoryPage {
        next_after_id: has_after.then(|| page.next_after().map(Into::into)),
        next_before_id: has_before.then(|| page.next_before().map(Into::into)),
        ..page_response(&page, &statuses)
    }))
}

/// Returns the public form of a page, without cursors.
pub(super) fn page_response(
    page: &history::HistoryPage,
    statuses: &DeliveryStatuses,
) -> HistoryPage {
    let entities = page.kind.iter().flat_map(|kind| {
        page.messages.iter().map(|message| {
            let patch = page.patches.get(&message.seq);
            let status = statuses.status_of(message);
            messages::Message::new(
                message,
                patch,
                Destination::for_sender(kind, &message.sender),
                status,
            )
        })
    });
    let payload: Vec<_> = entities.collect();
    HistoryPage {
        messages: Vec::from_iter((!payload.is_empty()).then_some(MessageBatch { payload })),
        next_after_id: None,
        next_before_id: None,
        expired_up_to: (page.expired > Seq(0)).then_some(page.expired.0),
    }
}

/// Get a message and its delivery status.
///
/// In a group, also lists the members who have received it and who have read it. A channel has no
/// receipts.
#[utoipa::path(
    get,
    path = "/v1/messages/{id}",
    operation_id = "getMessage",
    tag = "Messages",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The message's canonical id."),
        ConsistencyQuery,
    ),
    responses((status = 200, description = "The message.", body = messages::Message)),
    extensions(("x-problem-codes" = json!(["not_found", "message_expired", "not_a_member"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<messages::Message>, ApiError> {
    let id: CanonicalId = id.parse().map_err(|error| invalid_field("canonicalId", error))?;
    let StoredMessage { message, patch, conversation, trail } =
        state.read_message(&caller.user, id, parse_consistency(&consistency)).await?;
    let to = Destination::for_sender(&conversation.head.kind, &message.sender);
    let lists_receipts = matches!(to, Destination::Group(_)) && !conversation.head.is_channel();
    let others = |users: Vec<&UserId>| {
        users.into_iter().filter(|user| **user != message.sender).map(Into::into).collect()
    };
    let status = DeliveryStatuses::new(Some(conversation.clone())).status_of(&message);
    Ok(Json(messages::Message {
        trail: Some(trail.iter().map(Into::into).collect()),
        delivered_to: lists_receipts.then(|| others(conversation.delivered_to(message.seq))),
        read_by: lists_receipts.then(|| others(conversation.read_by(message.seq))),
        ..messages::Message::new(&message, patch.as_ref(), to, status)
    }))
}

impl ApiState {
    /// Reads a message and all of its changes (its trail) for `user`.
    pub(crate) async fn read_message(
        &self,
        user: &UserId,
        id: CanonicalId,
        consistency: Consistency,
    ) -> Result<StoredMessage, Problem> {
        self.history
            .read(user, id.conversation, consistency, ReadMessage { user: user.clone(), id })
            .await
    }
}

/// A message with its receipts and changes.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredMessage {
    message: Message,
    patch: Option<MessagePatch>,
    /// The conversation's state, with all of its members. For a channel, only the owners and admins
    /// are included.
    conversation: ConversationView,
    /// The changes to the message, in order.
    pub(crate) trail: Vec<Change>,
}

/// A query for a message that `user` may read, and for its changes (edits, deletion and reactions).
/// The limit on edits keeps the changes of one message below 5 MiB in total.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadMessage {
    user: UserId,
    id: CanonicalId,
}

impl Query for ReadMessage {
    const NAME: &'static str = "message_detail";
    const IS_BACKGROUND: bool = true;
    type Output = StoredMessage;

    fn slot(&self) -> u16 {
        self.id.conversation.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let CanonicalId { conversation: id, seq } = self.id;
        let not_found = || Problem::new(ProblemCode::NotFound, "no such message");
        let readable = history::visible_history(shard, &self.user, id)?.ok_or_else(not_found)?;
        let (message, patch) = readable.message(shard, seq)?.ok_or_else(not_found)?;
        let conversation = shard.view_of_all_members(id)?.ok_or_else(not_found)?;
        let numbers = patch.iter().flat_map(MessagePatch::change_numbers);
        let mut trail = Vec::new();
        for number in numbers {
            trail.extend(shard.changes(id, ChangeNumber(number.0 - 1), 1)?);
        }
        Ok(StoredMessage { message, patch, conversation, trail })
    }
}

fn parse_position(cursor: &HistoryCursorQuery) -> Result<PagePosition, Problem> {
    let by_id = |name: &str| MessageRef::Id(name.to_owned());
    if let Some(around) = cursor.around_id.as_deref() {
        let is_only_cursor = cursor.after_id.is_none() && cursor.before_id.is_none();
        let conflict =
            || invalid_field("around_id", "cannot be combined with after_id or before_id");
        return is_only_cursor.then(|| PagePosition::Around(by_id(around))).ok_or_else(conflict);
    }
    match (cursor.after_id.as_deref(), cursor.before_id.as_deref()) {
        (Some(_), Some(_)) => Err(invalid_field("before_id", "cannot be combined with after_id")),
        (None, Some(before)) => Ok(PagePosition::Before(by_id(before))),
        (after, None) => Ok(PagePosition::After(after.map(by_id))),
    }
}

/// Parses the page size `limit`, which must be from 1 to 100.
pub(crate) fn parse_limit(query: &LimitQuery) -> Result<u32, Problem> {
    match query.limit.unwrap_or(LIMIT_DEFAULT) {
        limit @ LIMIT_MIN..=LIMIT_MAX => Ok(limit),
        _ => {
            let detail = format!("limit must be from {LIMIT_MIN} to {LIMIT_MAX}");
            Err(Problem::new(ProblemCode::LimitOutOfRange, detail).with_field("limit"))
        }
    }
}

/// Returns the requested consistency. If the request has `consistency=at_least` but gives no
/// sequence number, the read is linearizable.
pub(crate) fn parse_consistency(query: &ConsistencyQuery) -> Consistency {
    match (query.consistency, query.at_least) {
        (Some(ReadConsistency::Local), _) => Consistency::Local,
        (Some(ReadConsistency::AtLeast), Some(seq)) => Consistency::AtLeast(Seq(seq)),
        _ => Consistency::Linearizable,
    }
}
