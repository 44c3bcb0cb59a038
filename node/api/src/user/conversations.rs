//! The inbox: a user's conversations, most recently active first, and their unread total.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_types::conversations::{self as api, ConversationPage, ConversationQuery};
use api_types::groups::{permission_names, tag_names};
use api_types::reads::{ConsistencyQuery, LimitQuery};
use api_types::scalars;
use api_types::users::{Profile, avatar_version};
use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use chat::limits::NAME_BYTES_MAX;
use chat::{
    ConversationId, ConversationKind, ListTarget, NotificationLevel, Permissions, Timestamp, UserId,
};
use proto::{Destination, Problem, ProblemCode};
use shard::read::conversation_lists::{
    ConversationSummary, LastMessage, ListEntry, ListFilter, ListToken, NameMatcher, PageRequest,
    SortKey, TokenOwner, unread_total,
};
use shard::read::history::Consistency;
use shard::read::history::batch::read_available;
use shard::read::query::Recency;

use super::messages::{parse_consistency, parse_limit};
use super::users::ReadAccounts;
use crate::ApiState;
use crate::backend::managed_groups::parse_tag;
use crate::caller::Caller;
use crate::extract::{ApiQuery, PathParam, invalid_field};
use crate::problems::{self, ApiError};

/// An entry of the conversation list includes the profiles of at most this many users that its last
/// message mentions. That is enough for about one line of preview.
const MENTIONED_PROFILES_MAX: usize = 4;

/// List your conversations.
///
/// The cost of a page does not depend on how many conversations you have. Keep the `token` of the
/// response, and pass it as `since` later to get what has changed. A conversation may then be
/// reported twice, but is never missed.
#[utoipa::path(
    get,
    path = "/v1/conversations",
    operation_id = "listConversations",
    tag = "Conversations",
    params(LimitQuery, ConversationQuery, ConsistencyQuery),
    responses(
        (
            status = 200,
            description = "A page of conversations, most recently active first, or of changes.",
            body = ConversationPage,
        ),
    ),
    extensions(("x-problem-codes" = json!(["limit_out_of_range", "cursor_expired", "not_allowed"]))),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(query): ApiQuery<ConversationQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<ConversationPage>, ApiError> {
    let user = &caller.user;
    let limit = parse_limit(&limit)? as usize;
    let ConversationQuery { after, since, pinned, archived, unread, encrypted, tag, q } = query;
    let tag = tag.map(|tag| parse_tag("tag", &tag)).transpose()?;
    let filter = ListFilter { pinned, archived, unread, encrypted, tag };
    let name = q.filter(|q| !q.trim().is_empty()).map(|q| parse_name_search(&q)).transpose()?;
    let config = state.cluster.config();
    let owner = TokenOwner::new(config.cluster.as_str(), config.history_epoch, user);
    let is_changes = since.is_some();
    let page = match since {
        Some(_) if filter != ListFilter::default() || name.is_some() => {
            return Err(invalid_field("since", "cannot be combined with a filter").into());
        }
        Some(since) => {
            // Prefer `after` to `since`. If the changes to the list span several pages, each page's
            // `next_after` is a token of the same kind as `since`, and the client passes it back as
            // `after`.
            let since =
                after.map_or(parse_token("since", &since), |it| parse_token("after", &it))?;
            state.lists.changes(user, owner, &since, limit).await?
        }
        None => {
            let after = after.as_deref().map(parse_cursor).transpose()?;
            let recency = parse_recency(&consistency);
            state
                .lists
                .page(user, owner, PageRequest { filter, name, after, limit, recency })
                .await?
        }
    };
    let token = BASE64.encode(page.token.to_bytes());
    let next_after = page.next_after.map(|(at, id)| format!("{at}-{id}"));
    let entries = page.entries.into_iter().map(|(summary, entry)| (summary, OwnEntry::new(&entry)));
    let described = state.describe_entries(user, entries.collect()).await?;
    let (hidden, conversations): (Vec<_>, Vec<_>) = described.into_iter().partition(|it| it.hidden);
    let mut removed = Vec::from_iter(page.removed.into_iter().map(Into::into));
    if is_changes {
        removed.extend(hidden.iter().map(|it| it.conversation_id.clone()));
    }
    Ok(Json(ConversationPage {
        conversations,
        hidden,
        unavailable: page.unavailable.iter().map(unavailable_entry).collect(),
        removed,
        next_after: next_after.or(page.has_more_changes.then(|| token.clone())),
        token,
    }))
}

/// Get one entry of your conversation list.
#[utoipa::path(
    get,
    path = "/v1/conversations/{conversation}",
    operation_id = "getConversation",
    tag = "Conversations",
    params(
        ("conversation" = scalars::ConversationId, Path, description = "The conversation id."),
        ConsistencyQuery,
    ),
    responses((status = 200, description = "The conversation.", body = api::Conversation)),
    extensions(("x-problem-codes" = json!(["no_such_conversation", "not_a_member"]))),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<api::Conversation>, ApiError> {
    let user = &caller.user;
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    let not_found = || Problem::from_code(ProblemCode::NoSuchConversation);
    let visible = state.history.visible_history(user, id, parse_consistency(&consistency)).await?;
    visible.ok_or_else(not_found)?;
    if parse_recency(&consistency) == Recency::Linearizable {
        let barrier = state.shards.router().read_barrier(user.slot()).await;
        barrier.map_err(|error| problems::from_route(&error))?;
    }
    // The conversation may have no entry in the user's conversation list yet, because a member can
    // learn of a conversation before it is added to their list.
    let entry = state.shards.list_entry(user, id).await?.map(|entry| ListEntry::new(id, entry));
    let flags = entry.as_ref().map(OwnEntry::new).unwrap_or_default();
    let summary = state.lists.summary(user, id, entry.as_ref()).await?.ok_or_else(not_found)?;
    let described = state.describe_entries(user, vec![(summary, flags)]).await?.pop();
    Ok(Json(described.ok_or_else(not_found)?))
}

/// The fields of a response entry that come from the user's own conversation list, rather than from
/// the conversation.
#[derive(Default)]
struct OwnEntry {
    added_at: Timestamp,
    pinned: bool,
    archived: bool,
    notifications: NotificationLevel,
}

impl OwnEntry {
    fn new(entry: &ListEntry) -> Self {
        let ListEntry { added_at, pinned, archived, .. } = *entry;
        Self { added_at, pinned, archived, notifications: entry.notifications() }
    }
}

/// Parses the parameter `q`. A query without words, such as an emoji, is matched literally.
fn parse_name_search(query: &str) -> Result<Box<NameMatcher>, Problem> {
    if query.len() > NAME_BYTES_MAX {
        return Err(invalid_field("q", format!("must have at most {NAME_BYTES_MAX} bytes")));
    }
    let (words, text) = (search::name_prefixes(query), query.trim().to_owned());
    Ok(Box::new(move |name| {
        if words.is_empty() { name.contains(&text) } else { search::name_matches(name, &words) }
    }))
}

impl ApiState {
    /// Builds the response entries for conversations in the list of `user`, including the profiles
    /// that a client needs to display each one.
    async fn describe_entries(
        &self,
        user: &UserId,
        entries: Vec<(ConversationSummary, OwnEntry)>,
    ) -> Result<Vec<api::Conversation>, Problem> {
        let shown: BTreeSet<UserId> =
            entries.iter().flat_map(|(it, _)| shown_users(user, it)).collect();
        let shown = Vec::from_iter(shown);
        let accounts =
            read_available(&self.shards, Recency::Monotonic, &ReadAccounts {}, &shown).await?;
        let profiles: BTreeMap<&UserId, Profile> = shown
            .iter()
            .zip(accounts)
            .filter_map(|(id, account)| {
                Some((id, Profile { custom: None, ..Profile::new(id, account??) }))
            })
            .collect();
        let mut described = Vec::with_capacity(entries.len());
        for (summary, flags) in entries {
            let shown = shown_users(user, &summary);
            let profiles = shown.iter().filter_map(|id| profiles.get(id)).cloned().collect();
            let role = summary.view.members.get(user).map(|(member, _)| member.role);
            let capabilities =
                role.map(|role| self.pipeline.policies.capabilities(&summary.view.head, role));
            let capabilities = capabilities.unwrap_or_default();
            described.push(list_entry(user, summary, &flags, capabilities, profiles));
            tokio::task::yield_now().await;
        }
        Ok(described)
    }
}

/// Returns the users whose names appear in this conversation's row of the list that `user` sees.
fn shown_users(user: &UserId, summary: &ConversationSummary) -> BTreeSet<UserId> {
    let mut shown = BTreeSet::from_iter(summary.other_members.iter().flatten());
    if let ConversationKind::Direct { low, high } = &summary.view.head.kind {
        shown.insert(if user == low { high } else { low });
    }
    if let Some(LastMessage { message, patch, .. }) = &summary.last_message {
        let edited = patch.as_ref().and_then(|patch| patch.metadata.mentions.as_ref());
        shown.insert(&message.sender);
        shown.extend(edited.unwrap_or(&message.body.mentions).iter().take(MENTIONED_PROFILES_MAX));
    }
    shown.into_iter().cloned().collect()
}

fn parse_token(field: &str, text: &str) -> Result<ListToken, Problem> {
    let token = BASE64.decode(text).ok().and_then(|bytes| ListToken::from_bytes(&bytes));
    token.ok_or_else(|| invalid_field(field, "must be the token of an earlier response"))
}

/// Count your unread messages.
///
/// This is the number to show on an app's badge. Muted conversations are left out. In conversations
/// with the notification level `mentions`, only messages that mention you are counted.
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
    let chat::UnreadTotal { messages, conversations, capped } =
        unread_total(&state.shards, &caller.user, parse_recency(&consistency)).await?;
    Ok(Json(api::UnreadTotal { messages, conversations, capped: capped > 0 }))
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

fn list_entry(
    user: &UserId,
    summary: ConversationSummary,
    entry: &OwnEntry,
    capabilities: Permissions,
    profiles: Vec<Profile>,
) -> api::Conversation {
    let ConversationSummary { id, view, custom, other_members, messages, last_message, is_hidden } =
        summary;
    let head = &view.head;
    let cleared = view.members.get(user).and_then(|(member, _)| member.cleared);
    // Clients count every message after `read` as unread. So advance `read` past the messages that
    // the user may not see, or that were sent before they joined.
    let progress = view.user_progress(user).at_least(view.news_after(user).unwrap_or_default());
    let (kind, peer, group_id, name) = match &head.kind {
        ConversationKind::Direct { low, high } => {
            let peer = if user == low { high } else { low };
            (api::ConversationKind::Direct, Some(peer.into()), None, None)
        }
        ConversationKind::Group { group, name, .. } => {
            let kind = if head.is_channel() {
                api::ConversationKind::Channel
            } else {
                api::ConversationKind::Group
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
        other_members: other_members.map(|users| users.iter().map(Into::into).collect()),
        managed: head.is_managed(),
        tags: tag_names(head),
        avatar: head.avatar.as_ref().map(avatar_version),
        capabilities: Some(permission_names(capabilities)),
        posting: head.posting().map(Into::into),
        last_sequence: head.last_seq.0,
        last_change: head.last_change.0,
        last_activity: chat::last_activity(
            head.last_at,
            view.has_just_joined(user),
            entry.added_at,
        )
        .into(),
        last_message,
        unread: messages.unread.count,
        unread_capped: messages.unread.is_capped,
        mentions: messages.mentions,
        profiles,
        pinned: entry.pinned,
        archived: entry.archived,
        muted: entry.notifications == NotificationLevel::None,
        notifications: entry.notifications.into(),
        marked_unread: messages.unread.is_marked,
        cleared_up_to: cleared.map(|seq| seq.0),
        hidden: is_hidden,
        pins: view.pins(user).into_iter().map(|seq| seq.0).collect(),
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
