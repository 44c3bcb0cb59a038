//! `GET /v1/conversations`: lists a user's conversations, most recently active first.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_types::conversations::{self as api, ConversationCursorQuery, ConversationPage};
use api_types::reads::{ConsistencyQuery, LimitQuery};
use axum::Json;
use axum::extract::State;
use chat::{
    ConversationId, ConversationKind, ConversationView, EncryptedPayload, Handshake, Message,
    MlsContent, Seq, Timestamp, UserId,
};
use futures::future::try_join_all;
use proto::spec_json::MessageView;
use proto::{Destination, Problem};
use store::StoreError;

use super::ApiState;
use super::caller::Caller;
use super::extract::{ApiQuery, invalid_field};
use super::messages::{message_response, parse_consistency, parse_limit};
use super::problems::{self, ApiError};
use crate::runtime::pool::yield_periodically;
use crate::shard::history::{self, Consistency, DeliveryStatuses, Direction, MessageRange};

/// Sort key of the list: time of the last activity, with the id as a tie-breaker so that pages
/// neither skip nor repeat entries.
type SortKey = (Timestamp, ConversationId);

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
pub(super) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ApiQuery(limit): ApiQuery<LimitQuery>,
    ApiQuery(cursor): ApiQuery<ConversationCursorQuery>,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<ConversationPage>, ApiError> {
    let limit = parse_limit(&limit)? as usize;
    let after = cursor.after.as_deref().map(parse_cursor).transpose()?;
    let linearizable = parse_consistency(&consistency) != Consistency::Local;
    if linearizable {
        let slot = caller.user.slot();
        state.router.linearize(slot).await.map_err(|error| problems::from_route(&error))?;
    }
    let mut keys = state.sorted_conversations(&caller.user, after).await?;
    let has_more = keys.len() > limit;
    keys.truncate(limit);
    if linearizable {
        let slots: BTreeSet<u16> = keys.iter().map(|((_, id), _)| id.slot()).collect();
        let reads = slots.into_iter().map(|slot| state.router.linearize(slot));
        try_join_all(reads).await.map_err(|error| problems::from_route(&error))?;
    }
    let next = keys.last().filter(|_| has_more).map(|((at, id), _)| format!("{at}-{id}"));
    let mut conversations = Vec::with_capacity(keys.len());
    let _scan = state.lists.scan_locks.lock(&caller.user).await;
    for ((_, id), muted) in keys {
        conversations.extend(state.conversation_summary(&caller.user, id, muted)?);
        tokio::task::yield_now().await;
    }
    Ok(Json(ConversationPage { conversations, next_after: next }))
}

fn parse_cursor(text: &str) -> Result<SortKey, Problem> {
    let invalid_cursor = || invalid_field("after", "must be the next_after of a previous page");
    let (at, id) = text.split_once('-').ok_or_else(invalid_cursor)?;
    let at = at.parse().map_err(|_| invalid_cursor())?;
    Ok((Timestamp(at), id.parse().map_err(|_| invalid_cursor())?))
}

impl ApiState {
    /// Returns the sort keys of the user's conversations that follow `after`, in list order, each
    /// with whether it is muted.
    async fn sorted_conversations(
        &self,
        user: &UserId,
        after: Option<SortKey>,
    ) -> Result<Vec<(SortKey, bool)>, Problem> {
        let store_error = |error| problems::from_store(&error);
        let mut keys = Vec::new();
        let _scan = self.lists.scan_locks.lock(user).await;
        for (count, (id, link)) in
            self.replica.links(user).map_err(store_error)?.into_iter().enumerate()
        {
            yield_periodically(count).await;
            let head = self.replica.head(id).map_err(store_error)?;
            let key = (head.map_or(link.at, |head| head.last_at), id);
            if after.is_none_or(|after| key < after) {
                keys.push((key, link.muted));
            }
        }
        keys.sort_unstable_by(|one, other| other.cmp(one));
        Ok(keys)
    }

    /// Builds one entry of the list. Returns `None` if the user is no longer a member.
    pub(crate) fn conversation_summary(
        &self,
        user: &UserId,
        id: ConversationId,
        muted: bool,
    ) -> Result<Option<api::Conversation>, Problem> {
        let store_error = |error| problems::from_store(&error);
        let Some(conversation) = self.replica.view(id, &[user]).map_err(store_error)? else {
            return Ok(None);
        };
        let Some(visible_from) = conversation.visible_from(user) else { return Ok(None) };
        let (after, before) = (Seq(visible_from.0 - 1), Some(conversation.head.last_seq.next()));
        let span = MessageRange { after, before, limit: 1, direction: Direction::NewestFirst };
        let last = self.replica.messages(id, span).map_err(store_error)?.pop();
        let cursor = conversation.user_progress(user);
        let unread =
            history::unread_count(&*self.replica, id, &conversation, user).map_err(store_error)?;
        let head = &conversation.head;
        let (kind, peer, group_id, name) = match &head.kind {
            ConversationKind::Direct { low, high } => {
                let peer = if user == low { high } else { low };
                (api::ConversationKind::Direct, Some(peer.into()), None, None)
            }
            ConversationKind::Group { group, name, .. } => {
                (api::ConversationKind::Group, None, Some(group.into()), Some(name.clone()))
            }
        };
        let is_group = kind == api::ConversationKind::Group;
        let custom = is_group.then(|| self.replica.group_custom(id));
        let custom = custom.transpose().map_err(store_error)?.flatten();
        let mut entry = api::Conversation {
            conversation_id: id.into(),
            kind,
            user_id: peer,
            group_id,
            name,
            custom: custom.as_ref().map(Into::into),
            member_count: is_group.then(|| conversation.member_count()),
            last_sequence: head.last_seq.0,
            last_change: head.last_change.0,
            last_activity: head.last_at.into(),
            last_message: None,
            unread,
            muted,
            delivered: cursor.delivered.0,
            read: cursor.read.0,
            encrypted: head.encryption.is_some(),
            retention: head.retention.map(Into::into),
            expired_up_to: head.expired.0,
        };
        if let Some(last) = last {
            entry.last_message = Some(self.last_message(conversation, last).map_err(store_error)?);
        }
        Ok(Some(entry))
    }

    /// Builds the newest message of a list entry.
    fn last_message(
        &self,
        view: ConversationView,
        mut message: Message,
    ) -> Result<api_types::messages::Message, StoreError> {
        // Strip the key material from a handshake: a page full of handshakes would be very large.
        message.body.encrypted = message.body.encrypted.take().map(strip_key_material);
        let (replica, messages) = (&*self.replica, std::slice::from_ref(&message));
        let overlays = history::overlays(replica, message.conversation, &view.head, messages)?;
        let kind = view.head.kind.clone();
        // Only a group's counts need the sender's progress.
        let statuses = match kind {
            ConversationKind::Direct { .. } => DeliveryStatuses::new(Some(view)),
            ConversationKind::Group { .. } => DeliveryStatuses::read(replica, messages)?,
        };
        Ok(message_response(MessageView {
            message: &message,
            overlay: overlays.get(&message.seq),
            to: Destination::for_sender(&kind, &message.sender),
            status: statuses.status_of(&message),
        }))
    }
}

fn strip_key_material(sealed: Arc<EncryptedPayload>) -> Arc<EncryptedPayload> {
    match &sealed.content {
        MlsContent::Message(_) => sealed,
        MlsContent::Handshake(handshake) => {
            let stripped = Handshake { change: handshake.change, ..Handshake::default() };
            Arc::new(EncryptedPayload {
                epoch: sealed.epoch,
                content: MlsContent::Handshake(stripped),
            })
        }
    }
}
