//! Finds where a search starts in each conversation. Any replica can answer this query, because it
//! needs no index.

use chat::{ChangeNumber, ConversationId, Seq, UserId};
use serde::{Deserialize, Serialize};
use shard::read::history::MessageRange;
use shard::read::history::batch::{Batch, KeyRead};
use shard::read::query::QueryServer;
use shard::state::ShardReader;
use store::StoreError;

use super::SearchHit;

/// Answers this query for other nodes.
pub fn register_queries(server: &QueryServer) {
    server.register::<Batch<ReadScope>>();
}

/// The progress of a search in one conversation, which is searched from the newest message to the
/// oldest.
///
/// Of two positions, the one that points to the newer message compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The newest message that has not been searched yet. The timestamp here is an upper bound: the
    /// message's real timestamp may be earlier.
    pub(crate) next: SearchHit,
    /// The number of the conversation's last change (such as an edit or a deletion) when the search
    /// began.
    ///
    /// A replica that has not applied this change, or does not have the message `next`, is too far
    /// behind to answer.
    pub(crate) change: ChangeNumber,
}

/// A query that reads which part of each conversation a search covers. A conversation's result is
/// `None` if `user` is not a member.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadScope {
    pub(crate) user: UserId,
    /// The pagination cursor: only messages that are older than this hit are searched.
    pub(crate) before: Option<SearchHit>,
}

/// The part of a conversation that a search covers.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConversationScope {
    /// The position at which the search starts. It is `None` if the member may not read any of the
    /// messages before the search's cursor.
    pub(crate) start: Option<Position>,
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
        let Some(member) = replica.member(*id, &self.user)? else { return Ok(None) };
        let first = head.visible_from(&member);
        let last = SearchHit { at: head.last_at, seq: head.last_seq, conversation: *id };
        let next = match self.before {
            Some(before) if before <= last => newest_before(replica, before, first, last)?,
            _ => (first <= last.seq).then_some(last),
        };
        let start = next.map(|next| Position { next, change: head.last_change });
        Ok(Some(ConversationScope { start, is_encrypted: head.encryption.is_some() }))
    }
}

/// Finds the newest message that is older than `before`, by binary search. The search covers the
/// seqs `first..last.seq`.
fn newest_before(
    replica: &ShardReader,
    before: SearchHit,
    first: Seq,
    last: SearchHit,
) -> Result<Option<SearchHit>, StoreError> {
    let mut low = first.0;
    let mut high = last.seq.0;
    let mut newest = None;
    while low < high {
        let middle = low.midpoint(high);
        let message = replica.messages(last.conversation, MessageRange::single(Seq(middle)))?.pop();
        // If the message has just expired, the read finds nothing. Treat such a message as older
        // than `before`, so that the search continues among the later seqs.
        match message.as_ref().map(SearchHit::from) {
            Some(hit) if hit >= before => high = middle,
            older => (low, newest) = (middle + 1, older),
        }
    }
    Ok(newest)
}
