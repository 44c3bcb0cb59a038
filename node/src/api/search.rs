//! Full-text search endpoints, for one conversation or for all of the caller's.
//!
//! Every index hit is verified against the local replica, so results contain only messages that the
//! caller may read now and whose current text matches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_types::messages::{Message, MessageBatch, SearchPage, SearchParams};
use api_types::reads::{ConsistencyQuery, LimitQuery};
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use chat::{CanonicalId, ConversationId, Timestamp, UserId};
use futures::future::try_join_all;
use proto::spec_json::MessageView;
use proto::{Destination, Problem, ProblemCode};

use super::ApiState;
use super::caller::Caller;
use super::extract::{ApiQuery, PathParam, invalid_field};
use super::messages::{message_response, parse_consistency, parse_limit};
use super::problems::{self, ApiError};
use crate::runtime::pool::yield_periodically;
use crate::search::{self, Search, SearchHit, SearchQuery, SearchScope};
use crate::shard::history::{
    Consistency, DeliveryStatuses, LIMIT_MAX, MessageRange, VisibleHistory, visible_from,
};

/// Counted in characters, so that the limit does not depend on the script.
const QUERY_CHARS_MAX: usize = 256;
/// Hits fetched from the index at once: the largest page, and as many again to replace stale hits.
const HITS_PER_QUERY: usize = 2 * LIMIT_MAX as usize;

/// The parsed query parameters of a search.
struct SearchRequest {
    terms: SearchQuery,
    before: Option<SearchHit>,
    limit: usize,
    consistency: Consistency,
}

/// Search all your conversations.
///
/// Matches the current text of the messages that the caller may read. Fails with `not_found` if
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
pub(super) async fn search_all(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(params): ApiQuery<SearchParams>,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<SearchPage>, ApiError> {
    let search = state.search_index()?;
    let request = SearchRequest::parse(&params, &limit, &consistency)?;
    if request.consistency != Consistency::Local {
        let slots = state.recent_activity.one_slot_per_shard().into_iter();
        let reads = slots.map(|slot| state.router.linearize(slot));
        try_join_all(reads).await.map_err(|error| problems::from_route(&error))?;
        search.catch_up().await;
    } else {
        search.refresh().await;
    }
    let _permit = search.admit(&caller.user)?;
    let links = state.replica.links(&caller.user).map_err(|error| problems::from_store(&error))?;
    let conversations: BTreeSet<ConversationId> = links.into_iter().map(|(id, _)| id).collect();
    state.search_page(search, &caller.user, conversations, request).await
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
pub(super) async fn search_conversation(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(params): ApiQuery<SearchParams>,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<SearchPage>, ApiError> {
    let search = state.search_index()?;
    let request = SearchRequest::parse(&params, &limit, &consistency)?;
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    state.history.catch_up_for(&caller.user, id, request.consistency).await?;
    let not_found = || Problem::from_code(ProblemCode::NoSuchConversation);
    state.history.visible_history(&caller.user, id)?.ok_or_else(not_found)?;
    if request.consistency == Consistency::Local {
        search.refresh().await;
    } else {
        search.catch_up().await;
    }
    let _permit = search.admit(&caller.user)?;
    state.search_page(search, &caller.user, [id].into(), request).await
}

impl SearchRequest {
    fn parse(
        params: &SearchParams,
        limit: &LimitQuery,
        consistency: &ConsistencyQuery,
    ) -> Result<Self, Problem> {
        let text = &params.q;
        if text.chars().count() > QUERY_CHARS_MAX {
            return Err(invalid_field(
                "q",
                format!("must be at most {QUERY_CHARS_MAX} characters"),
            ));
        }
        let terms = SearchQuery::parse(text)
            .ok_or_else(|| invalid_field("q", "must contain at least one word"))?;
        Ok(Self {
            terms,
            before: params.before.as_deref().map(parse_cursor).transpose()?,
            limit: parse_limit(limit)? as usize,
            consistency: parse_consistency(consistency),
        })
    }
}

fn parse_cursor(text: &str) -> Result<SearchHit, Problem> {
    let invalid_cursor = || invalid_field("before", "must be the next_before of a previous page");
    let (at, id) = text.split_once('-').ok_or_else(invalid_cursor)?;
    let at = at.parse().map_err(|_| invalid_cursor())?;
    let CanonicalId { conversation, seq } = id.parse().map_err(|_| invalid_cursor())?;
    Ok(SearchHit { at: Timestamp(at), seq, conversation })
}

/// Verifies index hits and collects the matches for one page.
struct MatchCollector<'a> {
    state: &'a ApiState,
    user: &'a UserId,
    terms: &'a SearchQuery,
    /// Cache of what the user may read in each conversation that had a hit; `None` if nothing.
    access: BTreeMap<ConversationId, Option<VisibleHistory>>,
    /// The verified matches, newest first.
    matches: Vec<(SearchHit, Message)>,
}

impl ApiState {
    fn search_index(&self) -> Result<&Search, Problem> {
        let not_found = || Problem::new(ProblemCode::NotFound, "search is disabled on this node");
        self.search.as_ref().ok_or_else(not_found)
    }

    /// What `user` may read of these conversations, and the ids of the readable ones that are
    /// end-to-end encrypted.
    async fn search_scope(
        &self,
        user: &UserId,
        conversations: BTreeSet<ConversationId>,
    ) -> Result<(SearchScope, Vec<scalars::ConversationId>), Problem> {
        let store_error = |error| problems::from_store(&error);
        let (mut scope, mut encrypted) = (SearchScope::new(), Vec::new());
        let _scan = self.lists.scan_locks.lock(user).await;
        for (count, id) in conversations.into_iter().enumerate() {
            yield_periodically(count).await;
            let Some(head) = self.replica.head(id).map_err(store_error)? else { continue };
            let Some(member) = self.replica.member(id, user).map_err(store_error)? else {
                continue;
            };
            scope.insert(id, visible_from(&head, &member));
            encrypted.extend(head.encryption.map(|_| scalars::ConversationId::from(id)));
        }
        Ok((scope, encrypted))
    }

    async fn search_page(
        &self,
        search: &Search,
        user: &UserId,
        conversations: BTreeSet<ConversationId>,
        request: SearchRequest,
    ) -> Result<Json<SearchPage>, ApiError> {
        let indexed_through = search.indexed_until();
        let (scope, encrypted) = self.search_scope(user, conversations).await?;
        let scope = Arc::new(scope);
        let SearchRequest { terms, mut before, limit, .. } = request;
        let access = BTreeMap::new();
        let mut collector =
            MatchCollector { state: self, user, terms: &terms, access, matches: Vec::new() };
        // Only a verified match beyond the page proves that a next page exists. Stopping earlier
        // would reveal hits on deleted or edited text. The loop repeats only for such stale hits
        // and for texts that have all terms of a word but in another order.
        let mut more = true;
        while more && collector.matches.len() <= limit {
            let query = (Arc::clone(&scope), terms.clone());
            let (hits, has_more) = search.find(query, before, HITS_PER_QUERY).await?;
            (before, more) = (hits.last().copied(), has_more);
            for hit in hits {
                collector.verify_hit(hit)?;
                if collector.matches.len() > limit {
                    break;
                }
                tokio::task::yield_now().await;
            }
        }
        let mut matches = collector.matches;
        let has_next = matches.len() > limit;
        matches.truncate(limit);
        let next = matches.last().filter(|_| has_next);
        let next = next.map(|(hit, _)| format!("{}-{}-{}", hit.at, hit.conversation, hit.seq));
        let payload: Vec<Message> = matches.into_iter().map(|(_, message)| message).collect();
        Ok(Json(SearchPage {
            messages: if payload.is_empty() { Vec::new() } else { vec![MessageBatch { payload }] },
            next_before: next,
            indexed_through: indexed_through.map(Into::into),
            left_out: encrypted,
        }))
    }
}

impl MatchCollector<'_> {
    /// Adds the message to the matches if the user may read it and its current text matches.
    fn verify_hit(&mut self, hit: SearchHit) -> Result<(), Problem> {
        let (state, id) = (self.state, hit.conversation);
        let store_error = |error| problems::from_store(&error);
        if !self.access.contains_key(&id) {
            let readable = match state.history.visible_history(self.user, id) {
                Err(Problem {
                    code: ProblemCode::NotAMember | ProblemCode::NoSuchConversation,
                    ..
                }) => None,
                other => other?,
            };
            self.access.insert(id, readable);
        }
        let Some(Some(readable)) = self.access.get(&id) else { return Ok(()) };
        if !readable.contains(hit.seq) {
            return Ok(());
        }
        let messages =
            state.replica.messages(id, MessageRange::single(hit.seq)).map_err(store_error)?;
        let overlays = state.history.overlays(readable, &messages)?;
        let Some(message) = messages.first() else { return Ok(()) };
        let overlay = overlays.get(&message.seq);
        if search::searchable_text(message, overlay).is_some_and(|text| self.terms.matches(text)) {
            let to = Destination::for_sender(&readable.kind, &message.sender);
            let statuses =
                DeliveryStatuses::read(&*state.replica, &messages).map_err(store_error)?;
            let view = MessageView { message, overlay, to, status: statuses.status_of(message) };
            self.matches.push((hit, message_response(view)));
        }
        Ok(())
    }
}
