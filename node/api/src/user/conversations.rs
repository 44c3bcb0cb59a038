//! The inbox: a user's conversations, most recently active first, and their unread total.

use std::sync::Arc;

use api_types::conversations::{self as api, ConversationCursorQuery, ConversationPage};
use api_types::reads::{ConsistencyQuery, LimitQuery};
use axum::Json;
use axum::extract::State;
use chat::{ConversationKind, ListTarget, Timestamp, UserId};
use proto::{Destination, Problem};
use shard::read::conversation_lists::{
    ConversationSummary, LastMessage, ListEntry, SortKey, UnreadTotal, unread_total,
};
use shard::read::history::{Consistency, CountFor};
use shard::read::query::Recency;

use super::messages::{parse_consistency, parse_limit};
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiQuery, invalid_field};
use crate::problems::ApiError;

/// List your conversations.
#[utoipa::path(
    get,
    path = "/v1/conversations",
    operation_id = "listConversations",
    tag = "Conversations",
    params(LimitQuery, ConversationCursorQuery, ConsistencyQuery),
    responses(
        (
            status = 200,
            description = "A page of conversations, most recently active first.",
            body = ConversationPage,
        ),
    ),
    extensions(("x-problem-codes" = json!(["limit_out_of_range"]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(cursor): ApiQuery<ConversationCursorQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<ConversationPage>, ApiError> {
    let limit = parse_limit(&limit)? as usize;
    let after = cursor.after.as_deref().map(parse_cursor).transpose()?;
    let page = state.lists.page(&caller.user, after, limit, parse_recency(&consistency)).await?;
    let mut conversations = Vec::with_capacity(page.entries.len());
    for (summary, entry) in page.entries {
        conversations.push(list_entry(&caller.user, summary, &entry));
        tokio::task::yield_now().await;
    }
    let next_after = page.next_after.map(|(at, id)| format!("{at}-{id}"));
    let unavailable = page.unavailable.iter().map(unavailable_entry).collect();
    Ok(Json(ConversationPage { conversations, unavailable, next_after }))
}

/// Count your unread messages.
///
/// The number for an app's badge. Muted conversations are left out.
#[utoipa::path(
    get,
    path = "/v1/unread",
    operation_id = "getUnread",
    tag = "Conversations",
    params(ConsistencyQuery),
    responses((status = 200, description = "The totals.", body = api::UnreadTotal)),
)]
pub(crate) async fn unread(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<api::UnreadTotal>, ApiError> {
    let _scan = state.lists.scan_locks.lock(&caller.user).await;
    let UnreadTotal { messages, conversations } =
        unread_total(&state.shards, &caller.user, parse_recency(&consistency), CountFor::Request)
            .await?;
    Ok(Json(api::UnreadTotal {
        messages: messages.count,
        conversations,
        capped: messages.is_capped,
    }))
}

fn parse_recency(query: &ConsistencyQuery) -> Recency {
    match parse_consistency(query) {
        Consistency::Local => Recency::Monotonic,
        Consistency::Linearizable | Consistency::AtLeast(_) => Recency::Linearizable,
    }
}

fn unavailable_entry(entry: &ListEntry) -> api::UnavailableConversation {
    let (user_id, group_id) = match &entry.to {
        ListTarget::Peer(peer) => (Some(peer.into()), None),
        ListTarget::Group(group) => (None, Some(group.into())),
    };
    api::UnavailableConversation {
        conversation_id: entry.id.into(),
        user_id,
        group_id,
        muted: entry.muted,
        pinned: entry.pinned,
        archived: entry.archived,
    }
}

fn parse_cursor(text: &str) -> Result<SortKey, Problem> {
    let invalid_cursor = || invalid_field("after", "must be the next_after of a previous page");
    let (at, id) = text.split_once('-').ok_or_else(invalid_cursor)?;
    let at = at.parse().map_err(|_| invalid_cursor())?;
    Ok((Timestamp(at), id.parse().map_err(|_| invalid_cursor())?))
}

fn list_entry(user: &UserId, summary: ConversationSummary, entry: &ListEntry) -> api::Conversation {
    let ConversationSummary { id, view, custom, unread, last_message } = summary;
    let head = &view.head;
    // Clients count unread messages from `read` on, so it covers what is not news.
    let progress = view.user_progress(user).at_least(view.news_after(user).unwrap_or_default());
    let (kind, peer, group_id, name) = match &head.kind {
        ConversationKind::Direct { low, high } => {
            let peer = if user == low { high } else { low };
            (api::ConversationKind::Direct, Some(peer.into()), None, None)
        }
        ConversationKind::Group { group, name, .. } => {
            let kind = match head.is_channel() {
                true => api::ConversationKind::Channel,
                false => api::ConversationKind::Group,
            };
            (kind, None, Some(group.into()), Some(name.clone()))
        }
    };
    let is_group = kind != api::ConversationKind::Direct;
    let last_message = last_message.map(|LastMessage { message, patch, status }| {
        let to = Destination::for_sender(&head.kind, &message.sender);
        api_types::messages::Message::new(&message, patch.as_ref(), to, status)
    });
    let unreadable = view.watermarks().unreadable(user);
    api::Conversation {
        conversation_id: id.into(),
        kind,
        user_id: peer,
        group_id,
        name,
        custom: custom.as_ref().map(Into::into),
        member_count: is_group.then(|| view.member_count()),
        last_sequence: head.last_seq.0,
        last_change: head.last_change.0,
        last_activity: head.last_at.into(),
        last_message,
        unread: unread.count,
        unread_capped: unread.is_capped,
        pinned: entry.pinned,
        archived: entry.archived,
        muted: entry.muted,
        delivered: progress.delivered.0,
        read: progress.read.0,
        unreadable: unreadable
            .iter()
            .map(|(first, last)| api::SequenceRange { first: first.0, last: last.0 })
            .collect(),
        encrypted: head.encryption.is_some(),
        retention: head.retention.map(Into::into),
        expired_up_to: head.expired.0,
    }
}
