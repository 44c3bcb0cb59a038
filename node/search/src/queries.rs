//! The reads of a search that go to the conversations' shards: what the user may read, and whether a
//! hit of the index is a match.

use chat::{ConversationId, ConversationKind, Message, MessagePatch, Seq, UserId};
use proto::DeliveryStatus;
use serde::{Deserialize, Serialize};
use shard::read::history::batch::{Batch, KeyRead};
use shard::read::history::{self, DeliveryStatuses, MessageRange, visible_from};
use shard::read::query::QueryServer;
use shard::state::ShardReader;
use store::StoreError;

use super::indexer::searchable_text;
use super::{SearchHit, SearchQuery};

/// Answers these queries for other nodes. They need no index.
pub fn register_queries(server: &QueryServer) {
    server.register::<Batch<ReadScope>>();
    server.register::<Batch<VerifyHits>>();
}

/// Reads what `user` may search in each conversation; `None` if they are not a member.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadScope {
    pub(crate) user: UserId,
}

/// The part of a conversation that a member may search.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConversationScope {
    pub(crate) visible_from: Seq,
    pub(crate) is_encrypted: bool,
}

impl KeyRead for ReadScope {
    const NAME: &'static str = "search_scope";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 256;
    type Key = ConversationId;
    type Value = Option<ConversationScope>;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<Self::Value, StoreError> {
        let Some(head) = replica.head(*id)? else { return Ok(None) };
        Ok(replica.member(*id, &self.user)?.map(|member| ConversationScope {
            visible_from: visible_from(&head, &member),
            is_encrypted: head.encryption.is_some(),
        }))
    }
}

/// Reads the message of each hit, if `user` may read it and its current text matches.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct VerifyHits {
    pub(crate) user: UserId,
    pub(crate) terms: SearchQuery,
}

/// A message that matches a search.
#[derive(Serialize, Deserialize)]
pub struct SearchMatch {
    /// The kind of the conversation.
    pub kind: ConversationKind,
    /// The message as it was sent.
    pub message: Message,
    /// The message's edits, deletion and reactions, if it has any.
    pub patch: Option<MessagePatch>,
    /// Whether the recipients have received and read it.
    pub status: DeliveryStatus,
}

impl KeyRead for VerifyHits {
    const NAME: &'static str = "verify_search_hits";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 1;
    const KEYS_PER_QUERY: usize = 128;
    type Key = SearchHit;
    type Value = Option<SearchMatch>;

    fn slot(&self, hit: &SearchHit) -> u16 {
        hit.conversation.slot()
    }

    fn read(&self, replica: &ShardReader, hit: &SearchHit) -> Result<Self::Value, StoreError> {
        let id = hit.conversation;
        let Some(head) = replica.head(id)? else { return Ok(None) };
        let Some(member) = replica.member(id, &self.user)? else { return Ok(None) };
        if !(visible_from(&head, &member)..=head.last_seq).contains(&hit.seq) {
            return Ok(None);
        }
        let Some(message) = replica.messages(id, MessageRange::single(hit.seq))?.pop() else {
            return Ok(None);
        };
        let messages = std::slice::from_ref(&message);
        let patch = history::patches(replica, id, &head, messages)?.remove(&message.seq);
        if !searchable_text(&message, patch.as_ref()).is_some_and(|text| self.terms.matches(text)) {
            return Ok(None);
        }
        let status = DeliveryStatuses::read(replica, messages)?.status_of(&message);
        Ok(Some(SearchMatch { kind: head.kind, message, patch, status }))
    }
}
