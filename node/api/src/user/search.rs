//! Full-text search endpoints, for one conversation or for all of the caller's.

use std::sync::Arc;
use std::time::Duration;

use api_types::messages::{Message, MessageBatch, SearchPage, SearchParams};
use api_types::reads::{ConsistencyQuery, LimitQuery};
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use chat::{CanonicalId, ConversationId, Timestamp, UserId};
use proto::{Destination, Problem, ProblemCode};
use search::{SearchCoordinator, SearchHit, SearchMatch, SearchQuery, SearchRequest};
use shard::read::conversation_lists::ListPages;
use shard::read::history::Consistency;
use shard::read::query::Recency;

use super::messages::{parse_consistency, parse_limit};
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiQuery, PathParam, invalid_field};
use crate::problems::{self, ApiError};

/// The maximum length of a query. It is counted in characters rather than bytes, so that the limit
/// is the same in every writing system.
const QUERY_CHARS_MAX: usize = 256;
/// The retry delay that is suggested to the client when no replica of the requested conversation
/// can be searched.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Search all your conversations.
///
/// Matches the current text and the file names of the messages that the caller may read.
/// Fails with `not_found` if
/// search is disabled on this node.
#[utoipa::path(
    get,
    path = "/v1/search",
    operation_id = "searchMessages",
    tag = "Search",
    params(SearchParams, LimitQuery, ConsistencyQuery),
    responses((status = 200, description = "A page of matches, newest first.", body = SearchPage)),
    extensions(("x-problem-codes" = json!(["limit_out_of_range", "not_found"]))),
)]
pub(crate) async fn search_all(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(params): ApiQuery<SearchParams>,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<SearchPage>, ApiError> {
    let search = state.search_coordinator()?;
    let request = parse_request(&params, &limit)?;
    let consistency = parse_consistency(&consistency);
    let mut recency = Recency::Monotonic;
    if consistency != Consistency::Local {
        recency = Recency::Linearizable;
        let barrier = state.shards.router().read_barrier(caller.user.slot()).await;
        barrier.map_err(|error| problems::from_route(&error))?;
    }
    let _permit = search.local.admit(&caller.user)?;
    let mut list = ListPages::after(&caller.user, None);
    let mut conversations = Vec::new();
    while let Some(page) = list.next_page(&state.shards).await? {
        conversations.extend(page.into_iter().map(|(id, _)| id));
    }
    state.search_page(&caller.user, conversations, recency, request).await
}

/// Search one conversation.
#[utoipa::path(
    get,
    path = "/v1/conversations/{conversation}/search",
    operation_id = "searchConversation",
    tag = "Search",
    params(
        ("conversation" = scalars::ConversationId, Path, description = "The conversation id."),
        SearchParams,
        LimitQuery,
        ConsistencyQuery,
    ),
    responses((status = 200, description = "A page of matches, newest first.", body = SearchPage)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "limit_out_of_range",
    ]))),
)]
pub(crate) async fn search_conversation(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(params): ApiQuery<SearchParams>,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<SearchPage>, ApiError> {
    let search = state.search_coordinator()?;
    let request = parse_request(&params, &limit)?;
    let consistency = parse_consistency(&consistency);
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    let visible = state.history.visible_history(&caller.user, id, consistency).await?;
    visible.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchConversation))?;
    let _permit = search.local.admit(&caller.user)?;
    let page = state.search_page(&caller.user, vec![id], Recency::Monotonic, request).await?;
    if !page.unavailable.is_empty() {
        let detail = "no reachable replica of this conversation has search enabled";
        let problem = Problem::new(ProblemCode::Unavailable, detail);
        return Err(problem.with_retry_after(RETRY_AFTER).into());
    }
    Ok(page)
}

fn parse_request(params: &SearchParams, limit: &LimitQuery) -> Result<SearchRequest, Problem> {
    let text = &params.q;
    if text.chars().count() > QUERY_CHARS_MAX {
        return Err(invalid_field("q", format!("must be at most {QUERY_CHARS_MAX} characters")));
    }
    let terms = SearchQuery::parse(text)
        .ok_or_else(|| invalid_field("q", "must contain at least one word"))?;
    Ok(SearchRequest {
        terms,
        before: params.before.as_deref().map(parse_cursor).transpose()?,
        limit: parse_limit(limit)? as usize,
    })
}

fn parse_cursor(text: &str) -> Result<SearchHit, Problem> {
    let invalid_cursor = || invalid_field("before", "must be the next_before of a previous page");
    let (at, id) = text.split_once('-').ok_or_else(invalid_cursor)?;
    let at = at.parse().map_err(|_| invalid_cursor())?;
    let CanonicalId { conversation, seq } = id.parse().map_err(|_| invalid_cursor())?;
    Ok(SearchHit { at: Timestamp(at), seq, conversation })
}

impl ApiState {
    fn search_coordinator(&self) -> Result<&SearchCoordinator, Problem> {
        let not_found = || Problem::new(ProblemCode::NotFound, "search is disabled on this node");
        self.search.as_ref().ok_or_else(not_found)
    }

    /// Searches `conversations` and returns one page of results. It first reads which of their
    /// messages `user` may see; `recency` says how up to date that read must be.
    async fn search_page(
        &self,
        user: &UserId,
        conversations: Vec<ConversationId>,
        recency: Recency,
        request: SearchRequest,
    ) -> Result<Json<SearchPage>, ApiError> {
        let search = self.search_coordinator()?;
        let started_at = self.clock.now();
        let scope = {
            let _scan = self.lists.scan_locks.lock(user).await;
            search.scope(user, conversations, request.before, recency).await?
        };
        let page = search.page(user, scope, request).await?;
        let next = page.matches.last().filter(|_| page.has_next).map(|found| &found.message);
        let next = next.map(|last| format!("{}-{}-{}", last.at, last.conversation, last.seq));
        let payload: Vec<Message> = page.matches.iter().map(match_response).collect();
        Ok(Json(SearchPage {
            messages: if payload.is_empty() { Vec::new() } else { vec![MessageBatch { payload }] },
            next_before: next,
            incomplete: page.is_incomplete,
            indexed_through: (!page.is_incomplete).then(|| started_at.into()),
            left_out: page.encrypted.into_iter().map(scalars::ConversationId::from).collect(),
            unavailable: page.unavailable.into_iter().map(scalars::ConversationId::from).collect(),
        }))
    }
}

fn match_response(found: &SearchMatch) -> Message {
    let SearchMatch { kind, message, patch, status } = found;
    let to = Destination::for_sender(kind, &message.sender);
    api_types::messages::Message::new(message, patch.as_ref(), to, *status)
}
