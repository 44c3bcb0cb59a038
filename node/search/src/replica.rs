//! A replica's part of a search: answers a request from this node or another, doing a bounded
//! amount of work.

use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use chat::{ConversationHead, ConversationId, Seq, UserId};
use proto::Problem;
use runtime::background::BackgroundRuntime;
use runtime::blocking::blocking;
use runtime::cost;
use serde::{Deserialize, Serialize};
use shard::problems;
use shard::read::history::{self, DeliveryStatuses, Direction, MessageRange};
use shard::read::query::{LocalShard, Shards};
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use shard::state::ShardReader;
use store::StoreError;
use tokio::time::{Instant, sleep};

use super::index::{Found, Index, Lookup, MESSAGES_PER_READ, Work, work_bytes};
use super::matches::{NewestMatches, searchable_text};
use super::scope::Position;
use super::{Search, SearchHit, SearchMatch, SearchQuery};

/// The limit on the [`Work`] of one request. Work is measured in bytes, and this much takes about
/// 20 ms.
///
/// The request ends after the step that reaches this limit. The request's caller is then charged
/// and slowed down before it can ask for more.
const REQUEST_BYTES: usize = 1 << 20;
/// How long a request waits for a replica that is behind.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a waiting request checks whether the replica has caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(2);

/// Asks a node to continue a search from `positions`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FindMatches {
    pub(crate) user: UserId,
    pub(crate) terms: SearchQuery,
    pub(crate) positions: Vec<Position>,
    /// The most matches on a page.
    pub(crate) limit: usize,
    /// See [`NewestMatches::overflow`].
    pub(crate) overflow: Option<SearchHit>,
    /// Whether the search may index the messages that are not indexed yet. If not, it reads those
    /// messages directly, a few at a time.
    pub(crate) may_index: bool,
}

/// The answer to [`FindMatches`].
#[derive(Serialize, Deserialize)]
pub(crate) struct FoundMatches {
    pub(crate) matches: NewestMatches,
    /// The new positions in the conversations that are not finished.
    pub(crate) positions: Vec<Position>,
    /// The slots that this node has not searched, because it has no replica of them or its replica
    /// is behind.
    pub(crate) declined: BTreeSet<u16>,
    /// See [`Work::unindexed_bytes`].
    pub(crate) unindexed_bytes: usize,
}

/// The outcome of [`FindMatches`] on another node, and what it cost there.
#[derive(Serialize, Deserialize)]
pub(crate) struct MeasuredMatches {
    pub(crate) result: Result<FoundMatches, Problem>,
    pub(crate) cpu_time: Duration,
}

impl PeerRequest for FindMatches {
    const NAME: &'static str = "find_search_matches";
    type Response = MeasuredMatches;
}

impl Search {
    /// Registers the RPC handler for other nodes' search requests. A node with search disabled has
    /// no handler, so the other nodes ask the next replica.
    pub fn register_requests(
        &self,
        handlers: &RpcHandlers,
        shards: Shards,
        background: BackgroundRuntime,
    ) {
        let search = self.clone();
        handlers.register(move |_from, request: FindMatches| {
            let search = search.clone();
            let shards = shards.clone();
            let background = background.clone();
            let answer = async move {
                let _permit = search.admit(&request.user)?;
                search.find_matches(&shards, request).await
            };
            async move {
                let (result, cpu_time) = cost::measure(background.run(answer)).await;
                MeasuredMatches { result, cpu_time }
            }
        });
    }

    /// Answers `request` from this node's replicas.
    pub(crate) async fn find_matches(
        &self,
        shards: &Shards,
        request: FindMatches,
    ) -> Result<FoundMatches, Problem> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        for position in &request.positions {
            while matches!(open(shards, position), Ok(Replica::Behind)) && Instant::now() < deadline
            {
                sleep(CATCH_UP_INTERVAL).await;
            }
        }
        let thread = Arc::clone(&self.0.threads).acquire_owned().await;
        let search = self.clone();
        let shards = shards.clone();
        let found = blocking(move || {
            let _thread = thread;
            let matches = NewestMatches::new(request.limit, request.overflow);
            let index = &search.0.index;
            Walk { index, request: &request, matches, work: Work::default() }.run(&shards)
        });
        found.await.map_err(|error| problems::from_store(&error))
    }
}

/// This node's replica of a conversation.
enum Replica {
    Ready(LocalShard, Box<ConversationHead>),
    Behind,
    NotLocal,
}

fn open(shards: &Shards, position: &Position) -> Result<Replica, StoreError> {
    let SearchHit { conversation, seq, .. } = position.next;
    let Some(shard) = shards.local_shard(conversation.slot()) else { return Ok(Replica::NotLocal) };
    Ok(match shard.head(conversation)? {
        Some(head) if head.last_seq >= seq && head.last_change >= position.change => {
            Replica::Ready(shard, Box::new(head))
        }
        _ => Replica::Behind,
    })
}

/// The state of one request.
struct Walk<'a> {
    index: &'a Index,
    request: &'a FindMatches,
    matches: NewestMatches,
    work: Work,
}

impl Walk<'_> {
    /// Searches until the page is complete or the work limit is reached. Each step continues in the
    /// conversation that has the newest unsearched message. Blocks.
    fn run(mut self, shards: &Shards) -> Result<FoundMatches, StoreError> {
        let mut pending = BinaryHeap::from(self.request.positions.clone());
        let mut positions = Vec::new();
        let mut declined = BTreeSet::new();
        while self.work.bytes < REQUEST_BYTES
            && let Some(position) = pending.pop().filter(|it| self.matches.is_wanted(it.next))
        {
            let step = open(shards, &position).and_then(|replica| match replica {
                Replica::Ready(shard, head) => self.step(&shard, &head, position.next).map(Some),
                Replica::Behind | Replica::NotLocal => Ok(None),
            });
            match step {
                Ok(Some(next)) => pending.extend(next.map(|next| Position { next, ..position })),
                // `None` means that this node's replica is behind or absent. The two errors mean
                // that the shard has been split or moved in the meantime, or is waiting for a
                // repair. In all these cases, decline to search the slot.
                Ok(None) | Err(StoreError::NotLocal { .. } | StoreError::Damaged { .. }) => {
                    declined.insert(position.next.conversation.slot());
                    positions.push(position);
                }
                Err(error) => return Err(error),
            }
        }
        positions.extend(pending);
        let matches = self.matches;
        let unindexed_bytes = self.work.unindexed_bytes;
        Ok(FoundMatches { matches, positions, declined, unindexed_bytes })
    }

    /// Searches one segment or a few messages, backwards from `next`. Returns the position at which
    /// to continue, or `None` if the conversation is finished.
    fn step(
        &mut self,
        replica: &ShardReader,
        head: &ConversationHead,
        next: SearchHit,
    ) -> Result<Option<SearchHit>, StoreError> {
        let SearchHit { conversation: id, seq: to, .. } = next;
        let Some(member) = replica.member(id, &self.request.user)? else { return Ok(None) };
        let from = head.visible_from(&member);
        if to < from {
            return Ok(None);
        }
        let query = &self.request.terms;
        let may_index = self.request.may_index;
        let lookup = Lookup { replica, id, head, from, to, query, may_index };
        let oldest = match self.index.look_up(&lookup)? {
            Found::Indexed { first, candidates, work } => {
                self.work.bytes += work.bytes;
                self.work.unindexed_bytes += work.unindexed_bytes;
                for seq in candidates.into_iter().rev() {
                    let hit = self.verify(replica, id, head, seq, seq)?;
                    if hit.is_some_and(|hit| !self.matches.is_wanted(hit)) {
                        return Ok(None);
                    }
                }
                Some(first)
            }
            Found::NotIndexed { first, is_postponed } => {
                let bytes_before = self.work.bytes;
                let oldest = self.verify(replica, id, head, first, to)?;
                if is_postponed {
                    self.work.unindexed_bytes += self.work.bytes - bytes_before;
                }
                oldest
            }
        };
        let oldest = oldest.filter(|oldest| oldest.seq > from);
        Ok(oldest.map(|oldest| SearchHit { seq: Seq(oldest.seq.0 - 1), ..oldest }))
    }

    /// Reads the messages in `from..=to`, and keeps those that match. Returns the oldest message
    /// that it read, or `None` if all of them have expired.
    fn verify(
        &mut self,
        replica: &ShardReader,
        id: ConversationId,
        head: &ConversationHead,
        from: Seq,
        to: Seq,
    ) -> Result<Option<SearchHit>, StoreError> {
        let after = Seq(from.0 - 1);
        let before = Some(to.next());
        let limit = MESSAGES_PER_READ as usize;
        let direction = Direction::NewestFirst;
        let messages = replica.messages(id, MessageRange { after, before, limit, direction })?;
        let mut patches = history::patches(replica, id, head, &messages)?;
        let oldest = messages.last().map(SearchHit::from);
        for message in messages {
            let patch = patches.remove(&message.seq);
            let text = searchable_text(&message, patch.as_ref());
            self.work.bytes += work_bytes(text.as_deref());
            if self.matches.is_wanted(SearchHit::from(&message))
                && text.is_some_and(|text| self.request.terms.matches(&text))
            {
                let statuses = DeliveryStatuses::read(replica, std::slice::from_ref(&message))?;
                let kind = head.kind.clone();
                let status = statuses.status_of(&message);
                self.matches.insert(SearchMatch { kind, message, patch, status });
            }
        }
        Ok(oldest)
    }
}
