//! Runs one search across the shards of its conversations (scatter-gather).
//!
//! The shards say what the user may read. The indexes of their replicas then supply hits, with one
//! request per node, and the shards verify the newest of them.
//!
//! For each shard the coordinator asks this node first and then the other replicas, until one has a
//! complete index. If none has, it takes an incomplete one, and the page says so. If no replica
//! answers, the page names that shard's conversations as unavailable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chat::{ConversationId, Timestamp, UserId};
use futures::future::join_all;
use proto::Problem;
use raft::NodeId;
use runtime::cost;
use shard::meta::cluster_view::ClusterView;
use shard::read::history::Consistency;
use shard::read::history::batch::{read_available, read_keys};
use shard::read::history::scan::{PAGE_BYTES_MAX, PageSize, message_bytes};
use shard::read::query::{Recency, Shards};
use shard::routing::peers::PeerClient;

use super::queries::{ReadScope, SearchMatch, VerifyHits};
use super::source::{FindHits, FoundHits, Freshness, HITS_PER_QUERY};
use super::{INDEX_LAG_MAX, Search, SearchHit, SearchQuery, SearchScope};

/// How long another node may take for its read barriers, its wait for the index and its query.
const REMOTE_TIMEOUT: Duration = INDEX_LAG_MAX.saturating_add(Duration::from_secs(2));
/// Most hits whose messages are read at once, before their size is known.
const HITS_PER_VERIFICATION: usize = 32;

/// Searches any conversations of the cluster.
pub struct SearchCoordinator {
    /// This node's index.
    pub local: Search,
    /// Reads and writes any shard.
    pub shards: Shards,
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
}

/// What to search for.
pub struct SearchRequest {
    /// What to look for.
    pub terms: SearchQuery,
    /// Only matches that are older than this.
    pub before: Option<SearchHit>,
    /// The most matches to return.
    pub limit: usize,
    /// How recent the result must be.
    pub consistency: Consistency,
}

/// The conversations that a user may search.
#[derive(Default)]
pub struct UserScope {
    visible: SearchScope,
    /// Those that are end-to-end encrypted, ascending.
    pub encrypted: Vec<ConversationId>,
    /// Those whose shards could not be read.
    unavailable: BTreeSet<ConversationId>,
}

/// One page of a search.
pub struct MatchPage {
    /// Newest first.
    pub matches: Vec<(SearchHit, SearchMatch)>,
    pub has_next: bool,
    /// The time up to which all indexes that were used are complete.
    pub indexed_through: Option<Timestamp>,
    /// The conversations that could not be searched.
    pub unavailable: BTreeSet<ConversationId>,
}

/// One way to get the hits of a shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    /// `None` for this node.
    node: Option<NodeId>,
    allow_incomplete: bool,
}

impl SearchCoordinator {
    /// Reads what `user` may search in `conversations`.
    ///
    /// # Errors
    /// On a storage error.
    pub async fn scope(
        &self,
        user: &UserId,
        conversations: Vec<ConversationId>,
        recency: Recency,
    ) -> Result<UserScope, Problem> {
        let (mut scope, query) = (UserScope::default(), ReadScope { user: user.clone() });
        let scopes = read_available(&self.shards, recency, &query, &conversations).await?;
        for (id, found) in conversations.into_iter().zip(scopes) {
            scope.unavailable.extend(found.is_none().then_some(id));
            if let Some(found) = found.flatten() {
                scope.visible.insert(id, found.visible_from);
                scope.encrypted.extend(found.is_encrypted.then_some(id));
            }
        }
        scope.encrypted.sort_unstable();
        Ok(scope)
    }

    /// Returns the newest matches in `scope`. Unless the consistency is `Local`, `scope` must have
    /// been read at that consistency.
    ///
    /// # Errors
    /// `unavailable` if a shard fails between supplying hits and verifying them.
    pub async fn page(
        &self,
        user: &UserId,
        scope: &UserScope,
        request: SearchRequest,
    ) -> Result<MatchPage, Problem> {
        let SearchRequest { terms, before, limit, consistency } = request;
        let verify = VerifyHits { user: user.clone(), terms: terms.clone() };
        let freshness = match consistency {
            Consistency::Local => Freshness::Recent,
            Consistency::Linearizable | Consistency::AtLeast(_) => Freshness::Acknowledged,
        };
        let mut find = FindHits {
            user: user.clone(),
            scope: SearchScope::new(),
            terms,
            before,
            freshness,
            allow_incomplete: false,
        };
        let (mut matches, mut indexed_through) = (Vec::new(), Some(self.local.0.clock.now()));
        // Only a verified match beyond the page proves that a next page exists. Stopping earlier
        // would reveal hits on deleted or edited text. The loop repeats only for such stale hits
        // and for texts that have all terms of a word but in another order.
        let (mut has_more, mut unavailable) = (true, scope.unavailable.clone());
        let (mut has_next, mut size) = (false, PageSize::new(PAGE_BYTES_MAX));
        while has_more && !has_next {
            let answers = self.ask_sources(&find, &scope.visible, &mut unavailable).await?;
            let times = answers.iter().map(|answer| answer.indexed_through);
            indexed_through = times.fold(indexed_through, Ord::min);
            let mut hits;
            (hits, has_more) = merge(answers);
            (find.before, find.freshness) = (hits.last().copied(), Freshness::Any);
            while !hits.is_empty() && !has_next {
                let count = hits.len().min(limit + 1 - matches.len()).min(HITS_PER_VERIFICATION);
                let newest: Vec<SearchHit> = hits.drain(..count).collect();
                let verified =
                    read_keys(&self.shards, Recency::Monotonic, &verify, &newest).await?;
                for (hit, found) in newest.into_iter().zip(verified) {
                    let Some(found) = found else { continue };
                    has_next = matches.len() == limit
                        || !size.try_add(message_bytes(&found.message, found.patch.as_ref()));
                    if has_next {
                        break;
                    }
                    matches.push((hit, found));
                }
            }
        }
        Ok(MatchPage { matches, has_next, indexed_through, unavailable })
    }

    /// Sends `find` with parts of `scope` to as many nodes as it takes to cover all of it. Skips the
    /// `unavailable` conversations, and adds those for which no node answers.
    async fn ask_sources(
        &self,
        find: &FindHits,
        scope: &SearchScope,
        unavailable: &mut BTreeSet<ConversationId>,
    ) -> Result<Vec<FoundHits>, Problem> {
        let (mut answers, mut pending) = (Vec::new(), scope.clone());
        pending.retain(|id, _| !unavailable.contains(id));
        let (mut tried, mut failed_nodes) = (BTreeSet::new(), BTreeSet::new());
        while !pending.is_empty() {
            let mut plan: BTreeMap<Attempt, SearchScope> = BTreeMap::new();
            for (id, from) in std::mem::take(&mut pending) {
                let Some(attempt) = self.next_attempt(id.slot(), &tried, &failed_nodes) else {
                    unavailable.insert(id);
                    continue;
                };
                plan.entry(attempt).or_default().insert(id, from);
            }
            let mut requests = Vec::new();
            for (attempt, scope) in &plan {
                let (scope, allow_incomplete) = (scope.clone(), attempt.allow_incomplete);
                requests.push(
                    self.ask(attempt.node, FindHits { scope, allow_incomplete, ..find.clone() }),
                );
            }
            let results = join_all(requests).await;
            for ((attempt, mut rest), result) in plan.into_iter().zip(results) {
                match result? {
                    Some(answer) => {
                        let count = rest.len();
                        rest.retain(|id, _| answer.declined.contains(&id.slot()));
                        answers.extend((rest.len() < count).then_some(answer));
                    }
                    None => failed_nodes.extend(attempt.node),
                }
                tried.extend(rest.keys().map(|id| (id.slot(), attempt)));
                pending.extend(rest);
            }
        }
        Ok(answers)
    }

    /// Returns the best way to get the hits of `slot` that has not been tried.
    fn next_attempt(
        &self,
        slot: u16,
        tried: &BTreeSet<(u16, Attempt)>,
        failed_nodes: &BTreeSet<NodeId>,
    ) -> Option<Attempt> {
        let is_local = self.shards.local_shard(slot).is_some();
        for allow_incomplete in [false, true] {
            let is_new = |node| !tried.contains(&(slot, Attempt { node, allow_incomplete }));
            if is_local && is_new(None) {
                return Some(Attempt { node: None, allow_incomplete });
            }
            let node = self.cluster.other_replicas(slot).into_iter().find(|node| {
                is_new(Some(*node)) && !failed_nodes.contains(node) && self.peers.is_alive(node.0)
            });
            if node.is_some() {
                return Some(Attempt { node, allow_incomplete });
            }
        }
        None
    }

    /// Returns the answer of `node`, or `None` if that is another node and it gave none.
    async fn ask(
        &self,
        node: Option<NodeId>,
        find: FindHits,
    ) -> Result<Option<FoundHits>, Problem> {
        let Some(node) = node else {
            return self.local.find_hits(&self.shards, find, BTreeSet::new()).await.map(Some);
        };
        let response = self.peers.request(node, &find, REMOTE_TIMEOUT).await;
        let response = response.inspect(|(_, cpu_time)| cost::charge_cpu(*cpu_time));
        match response.map(|(result, _)| result) {
            Ok(Ok(answer)) => return Ok(Some(answer)),
            Ok(Err(problem)) => {
                tracing::debug!(%node, code = %problem.code, "a node refused a search")
            }
            Err(error) => tracing::debug!(%node, %error, "a node did not answer a search"),
        }
        Ok(None)
    }
}

/// Returns the newest hits of all `answers`, newest first, and whether there are more. No hit is
/// skipped, because a node that has more has sent as many as are kept.
fn merge(answers: Vec<FoundHits>) -> (Vec<SearchHit>, bool) {
    let has_more = answers.iter().any(|answer| answer.has_more);
    let hits: BTreeSet<SearchHit> = answers.into_iter().flat_map(|answer| answer.hits).collect();
    let has_more = (has_more && !hits.is_empty()) || hits.len() > HITS_PER_QUERY;
    (hits.into_iter().rev().take(HITS_PER_QUERY).collect(), has_more)
}

#[cfg(test)]
mod tests {
    use chat::Seq;

    use super::*;
    use shard::testing::user;

    #[test]
    fn merge_skips_no_hit_of_a_node_that_has_more() {
        let conversation = ConversationId::direct(&user("alice"), &user("bob"));
        let answer = |times: Vec<u64>, has_more| FoundHits {
            hits: Vec::from_iter(times.into_iter().map(|at| SearchHit {
                at: Timestamp(at),
                seq: Seq(1),
                conversation,
            })),
            has_more,
            indexed_through: None,
            declined: BTreeSet::new(),
        };
        let full: Vec<u64> = (500..).take(HITS_PER_QUERY).collect();
        let (hits, has_more) = merge(vec![answer(full, true), answer(vec![9000, 1], false)]);
        let ends = (hits[0].at, hits[HITS_PER_QUERY - 1].at);
        assert_eq!((ends, has_more), ((Timestamp(9000), Timestamp(501)), true));
        let (hits, has_more) = merge(vec![answer(vec![2], false), answer(vec![3, 1], false)]);
        assert_eq!(
            (hits.iter().map(|hit| hit.at.0).collect::<Vec<_>>(), has_more),
            (vec![3, 2, 1], false)
        );
    }
}
