//! Looks up hits in this node's index, for its own clients and for other nodes.
//!
//! One request covers any number of shards and costs one index query. The node declines the slots
//! that it cannot answer for, so a shard that is missing from its index never counts as having no
//! hits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chat::{ConversationId, Timestamp, UserId};
use futures::future::join_all;
use proto::Problem;
use raft::GroupId;
use runtime::background::BackgroundRuntime;
use runtime::cost;
use serde::{Deserialize, Serialize};
use shard::read::history::LIMIT_MAX;
use shard::read::query::{LocalShard, Shards};
use shard::routing::rpc::{PeerRequest, RpcHandlers};

use super::{Search, SearchHit, SearchQuery, SearchScope};

/// Hits fetched from an index at once: the largest page, and as many again to replace stale hits.
pub(crate) const HITS_PER_QUERY: usize = 2 * LIMIT_MAX as usize;

/// What an index must contain before it is queried. A node waits for it for at most
/// [`INDEX_LAG_MAX`](super::INDEX_LAG_MAX).
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Freshness {
    /// Everything that was acknowledged before the search.
    Acknowledged,
    /// All but the latest changes: see [`Search::refresh`].
    Recent,
    /// Whatever it has, because the search has waited already.
    Any,
}

/// Asks for the newest hits in `scope` that are older than `before`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FindHits {
    pub(crate) user: UserId,
    pub(crate) scope: SearchScope,
    pub(crate) terms: SearchQuery,
    pub(crate) before: Option<SearchHit>,
    pub(crate) freshness: Freshness,
    /// Whether to answer for slots whose first scan is unfinished.
    pub(crate) allow_incomplete: bool,
}

/// The hits in those conversations of a request that the node has not declined.
#[derive(Serialize, Deserialize)]
pub(crate) struct FoundHits {
    /// At most [`HITS_PER_QUERY`], newest first.
    pub(crate) hits: Vec<SearchHit>,
    pub(crate) has_more: bool,
    /// As [`Search::indexed_until`]. `None` if the first scan of any slot is unfinished.
    pub(crate) indexed_through: Option<Timestamp>,
    /// The slots for which another node must be asked.
    pub(crate) declined: BTreeSet<u16>,
}

impl PeerRequest for FindHits {
    const NAME: &'static str = "find_search_hits";
    /// With the CPU time that it took.
    type Response = (Result<FoundHits, Problem>, Duration);
}

impl Search {
    /// Answers other nodes' requests from now on. A node without an index has no handler, so they
    /// ask the next replica.
    pub fn register_requests(
        &self,
        handlers: &RpcHandlers,
        shards: Shards,
        background: BackgroundRuntime,
    ) {
        let search = self.clone();
        handlers.register(move |_from, request: FindHits| {
            let answer = search.clone().answer_peer(shards.clone(), request);
            let background = background.clone();
            async move { cost::measure(background.run(answer)).await }
        });
    }

    async fn answer_peer(self, shards: Shards, request: FindHits) -> Result<FoundHits, Problem> {
        let _permit = self.admit(&request.user)?;
        let mut declined = self.unanswerable_slots(&shards, &request);
        if request.freshness == Freshness::Acknowledged {
            let slots = &slots_of(&request.scope) - &declined;
            declined.extend(run_read_barriers(&shards, slots).await);
        }
        self.find_hits(&shards, request, declined).await
    }

    /// Answers `request`, except for the slots in `declined`. For [`Freshness::Acknowledged`], the
    /// caller must have run the read barriers.
    pub(crate) async fn find_hits(
        &self,
        shards: &Shards,
        mut request: FindHits,
        mut declined: BTreeSet<u16>,
    ) -> Result<FoundHits, Problem> {
        declined.extend(self.unanswerable_slots(shards, &request));
        request.scope.retain(|id, _| !declined.contains(&id.slot()));
        if request.scope.is_empty() {
            return Ok(FoundHits {
                hits: Vec::new(),
                has_more: false,
                indexed_through: None,
                declined,
            });
        }
        match request.freshness {
            Freshness::Acknowledged => self.catch_up().await,
            Freshness::Recent => self.refresh().await,
            Freshness::Any => {}
        }
        let slots = slots_of(&request.scope);
        let indexed_through = self.indexed_until().filter(|_| self.is_complete(&slots));
        let FindHits { scope, terms, before, .. } = request;
        let (mut hits, mut has_more) = self.find(scope, terms, before).await?;
        // A shard has left or was replaced meanwhile, and its documents may have been deleted.
        if indexed_through.is_some() && !self.is_complete(&slots) {
            declined.extend(slots);
            (hits, has_more) = (Vec::new(), false);
        }
        Ok(FoundHits { hits, has_more, indexed_through, declined })
    }

    /// Returns the slots of `request` that this node does not hold or has not indexed well enough.
    fn unanswerable_slots(&self, shards: &Shards, request: &FindHits) -> BTreeSet<u16> {
        // A shard that has just arrived then counts as pending work, for which a query waits.
        self.served_shards(shards);
        let mut slots = slots_of(&request.scope);
        slots.retain(|slot| {
            let is_indexed = request.allow_incomplete || self.0.coverage.lock().is_complete(*slot);
            !is_indexed || shards.local_shard(*slot).is_none()
        });
        slots
    }

    fn is_complete(&self, slots: &BTreeSet<u16>) -> bool {
        let coverage = self.0.coverage.lock();
        slots.iter().all(|slot| coverage.is_complete(*slot))
    }
}

fn slots_of(scope: &SearchScope) -> BTreeSet<u16> {
    scope.keys().map(ConversationId::slot).collect()
}

/// Runs a read barrier on each local replica that has any of `slots`. Returns the slots for which
/// that failed.
async fn run_read_barriers(shards: &Shards, slots: BTreeSet<u16>) -> Vec<u16> {
    let mut by_group: BTreeMap<GroupId, (LocalShard, Vec<u16>)> = BTreeMap::new();
    let mut failed = Vec::new();
    for slot in slots {
        match shards.local_shard(slot) {
            Some(shard) => {
                by_group.entry(shard.group()).or_insert((shard, Vec::new())).1.push(slot)
            }
            None => failed.push(slot),
        }
    }
    let mut barriers = Vec::new();
    for (shard, slots) in by_group.into_values() {
        barriers.push(async move {
            let barrier = shards.router().local_read_barrier(shard.slots().start).await;
            // After a split, the barrier does not cover the slots of the new shard.
            if barrier.is_ok() && !shard.is_released() { Vec::new() } else { slots }
        });
    }
    failed.extend(join_all(barriers).await.into_iter().flatten());
    failed
}
