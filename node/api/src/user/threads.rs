//! `GET /v1/messages/{id}/replies`: lists the messages of one thread, using the index of replies
//! that the conversation's shard keeps.

use std::sync::Arc;

use api_types::messages::{HistoryPage, ThreadCursorQuery};
use api_types::reads::{ConsistencyQuery, LimitQuery};
use api_types::scalars;
use axum::Json;
use axum::extract::State;
use chat::{CanonicalId, Seq, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history::scan::{PAGE_BYTES_MAX, PageSize, message_bytes};
use shard::read::history::{self, DeliveryStatuses, MessageRange, MessageRef};
use shard::read::query::{LocalShard, Query, QueryError};

use super::messages::{page_response, parse_consistency, parse_limit};
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiQuery, PathParam, invalid_field};
use crate::problems::ApiError;

/// List a thread.
///
/// Returns the message itself, with `replyCount`, followed by the messages that have it as their
/// `threadId`, in ascending order. Deleted replies are left out.
#[utoipa::path(
    get,
    path = "/v1/messages/{id}/replies",
    operation_id = "listReplies",
    tag = "Messages",
    params(
        ("id" = scalars::CanonicalId, Path, description = "The thread's first message."),
        ThreadCursorQuery,
        LimitQuery,
        ConsistencyQuery,
    ),
    responses((status = 200, description = "A page of the thread.", body = HistoryPage)),
    extensions(("x-problem-codes" = json!([
        "not_found",
        "not_a_member",
        "limit_out_of_range",
        "ambiguous_id",
    ]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(cursor): ApiQuery<ThreadCursorQuery>,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<HistoryPage>, ApiError> {
    let root: CanonicalId = id.parse().map_err(|error| invalid_field("canonicalId", error))?;
    let user = caller.user;
    let limit = parse_limit(&limit)? as usize;
    let query = ReadThread { user: user.clone(), root, after: cursor.after_id, limit };
    let ThreadReplies { page, statuses, next } = state
        .history
        .read(&user, root.conversation, parse_consistency(&consistency), query)
        .await?;
    let mut response = page_response(&page, &statuses);
    let first = response.messages.iter_mut().flat_map(|batch| &mut batch.payload).next();
    if let Some(first) = first.filter(|first| first.sequence == root.seq.0) {
        first.reply_count.get_or_insert(0);
    }
    Ok(Json(HistoryPage { next_after_id: Some(next.map(Into::into)), ..response }))
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadThread {
    user: UserId,
    root: CanonicalId,
    after: Option<String>,
    limit: usize,
}

/// The answer to [`ReadThread`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ThreadReplies {
    page: history::HistoryPage,
    statuses: DeliveryStatuses,
    /// The cursor of the next page.
    next: Option<CanonicalId>,
}

impl Query for ReadThread {
    const NAME: &'static str = "thread_page";
    const IS_BACKGROUND: bool = true;
    type Output = ThreadReplies;

    fn slot(&self) -> u16 {
        self.root.conversation.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let CanonicalId { conversation: id, seq: root } = self.root;
        let not_found = || Problem::new(ProblemCode::NotFound, "no such message");
        let visible = history::visible_history(shard, &self.user, id)?.ok_or_else(not_found)?;
        // If the thread's first message has expired, or was sent before the user joined, the
        // replies are still listed. Such a thread is `not_found` only if it has no visible reply
        // either.
        let hidden_up_to = Seq(visible.visible_from.0.saturating_sub(1));
        if !(visible.expired.0..=visible.last_seq).contains(&root)
            && shard.replies(id, root, hidden_up_to, 1)?.is_empty()
        {
            return Err(not_found().into());
        }
        let after = self
            .after
            .clone()
            .map(|after| visible.resolve(shard, &MessageRef::Id(after), "after_id"));
        let after = after.transpose()?.unwrap_or(Seq(0)).min(visible.last_seq).max(hidden_up_to);
        let mut seqs = Vec::from_iter((root > after).then_some(root));
        seqs.extend(shard.replies(id, root, after, self.limit + 1)?);
        seqs.retain(|seq| visible.contains(*seq));
        let mut page = visible.empty_page();
        let mut size = PageSize::new(PAGE_BYTES_MAX);
        // `last_read` becomes the cursor of the next page. A message may have expired since `seqs`
        // was read. Such a message is not on the page, but `last_read` still advances past it.
        let mut last_read = None;
        for seq in seqs.iter().take(self.limit) {
            let found = shard.messages(id, MessageRange::single(*seq))?;
            let patches = visible.patches(shard, &found)?;
            if !found.iter().all(|message| size.try_add(message_bytes(message, patches.get(seq)))) {
                break;
            }
            page.messages.extend(found);
            page.patches.extend(patches);
            last_read = Some(*seq);
        }
        let last = last_read.filter(|last| Some(last) != seqs.last());
        let next = last.map(|seq| CanonicalId { conversation: id, seq });
        let statuses = DeliveryStatuses::read(shard, &page.messages)?;
        Ok(ThreadReplies { page, statuses, next })
    }
}
