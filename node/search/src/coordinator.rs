//! Runs one search across the shards of its conversations (scatter-gather).
//!
//! Every node asks the replicas of a shard in the same order, so a conversation is indexed on only
//! one replica, whichever node the client talks to. If no replica answers, the result page lists
//! that shard's conversations as unavailable.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use chat::{ConversationId, UserId};
use futures::future::join_all;
use proto::{Problem, ProblemCode};
use raft::NodeId;
use runtime::cost;
use shard::meta::cluster_view::ClusterView;
use shard::read::history::batch::read_available;
use shard::read::query::{Recency, Shards};
use shard::routing::peers::PeerClient;

use super::matches::NewestMatches;
use super::replica::{CATCH_UP_TIMEOUT, FindMatches, FoundMatches};
use super::scope::{Position, ReadScope};
use super::{Search, SearchHit, SearchMatch, SearchQuery};

/// How long to wait for another node's answer. It covers the time for its replica to catch up and
/// for its part of the search.
const REMOTE_TIMEOUT: Duration = CATCH_UP_TIMEOUT.saturating_add(Duration::from_secs(3));
/// Maximum number of conversations that the replicas are asked to search in one round. Each is
/// given as a position, which names its newest message that has not been searched yet.
const POSITIONS_PER_ROUND: usize = 256;
/// A search stops indexing after this many bytes: about 45,000 messages of 300 bytes.
const INDEX_BYTES_MAX: usize = 16 << 20;

/// Runs searches over the whole cluster, whichever nodes hold the conversations.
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
    /// If set, only matches that are older than this hit are returned. [`SearchCoordinator::scope`]
    /// applies it when it chooses where the search starts.
    pub before: Option<SearchHit>,
    /// The most matches to return.
    pub limit: usize,
}

/// The messages that a search covers.
#[derive(Default)]
pub struct SearchScope {
    positions: BinaryHeap<Position>,
    encrypted: Vec<ConversationId>,
    unavailable: BTreeSet<ConversationId>,
}

/// One page of a search.
pub struct MatchPage {
    /// Newest first.
    pub matches: Vec<SearchMatch>,
    /// Whether there is an older match.
    pub has_next: bool,
    /// Whether the search stopped early because too many messages were not indexed yet. There may
    /// be older matches, and repeating the search reaches further back.
    pub is_incomplete: bool,
    /// The conversations that are end-to-end encrypted, ascending.
    pub encrypted: Vec<ConversationId>,
    /// The conversations that could not be searched.
    pub unavailable: BTreeSet<ConversationId>,
}

impl SearchCoordinator {
    /// Creates the coordinator of a node without peers.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test(local: Search, shards: Shards) -> Self {
        Self { local, shards, peers: PeerClient::default(), cluster: ClusterView::for_test() }
    }

    /// Reads which messages of `conversations` are to be searched for `user`. The result page
    /// reflects the state at the time of this read.
    ///
    /// # Errors
    /// On a storage error.
    pub async fn scope(
        &self,
        user: &UserId,
        conversations: Vec<ConversationId>,
        before: Option<SearchHit>,
        recency: Recency,
    ) -> Result<SearchScope, Problem> {
        let mut scope = SearchScope::default();
        let query = ReadScope { user: user.clone(), before };
        let scopes = read_available(&self.shards, recency, &query, &conversations).await?;
        for (id, found) in conversations.into_iter().zip(scopes) {
            scope.unavailable.extend(found.is_none().then_some(id));
            if let Some(found) = found.flatten() {
                scope.positions.extend(found.start);
                scope.encrypted.extend(found.is_encrypted.then_some(id));
            }
        }
        scope.encrypted.sort_unstable();
        Ok(scope)
    }

    /// Returns the newest matches in `scope`. The work of all nodes is charged to the current
    /// task's payer, the party on whose behalf the task runs.
    ///
    /// # Errors
    /// On a storage error, or if the user has too many searches in progress on another node.
    pub async fn page(
        &self,
        user: &UserId,
        scope: SearchScope,
        request: SearchRequest,
    ) -> Result<MatchPage, Problem> {
        self.page_within(user, scope, request, INDEX_BYTES_MAX).await
    }

    pub(crate) async fn page_within(
        &self,
        user: &UserId,
        scope: SearchScope,
        SearchRequest { terms, limit, .. }: SearchRequest,
        index_bytes_max: usize,
    ) -> Result<MatchPage, Problem> {
        let SearchScope { mut positions, encrypted, mut unavailable } = scope;
        let mut matches = NewestMatches::new(limit, None);
        // The search has two budgets for messages that are not indexed yet. First it indexes up to
        // `to_index` bytes of them. Then it reads up to `to_read` more bytes without indexing them.
        //
        // In the second phase, it reads only a few messages of a conversation at a time instead of
        // a whole index segment. So it visits the messages of all conversations almost in time
        // order, newest first. That way the page gets the newest matches even when there are many
        // conversations.
        let mut to_index = index_bytes_max;
        let mut to_read = index_bytes_max / 8;
        // The pairs `(node, shard)` for which the node has failed to answer during this search.
        let mut failed = BTreeSet::new();
        let shard_of = |slot| self.cluster.shard_of(slot);
        while to_read > 0 && !positions.is_empty() {
            cost::pace().await;
            let mut requests: BTreeMap<NodeId, FindMatches> = BTreeMap::new();
            for position in std::iter::from_fn(|| positions.pop()).take(POSITIONS_PER_ROUND) {
                let id = position.next.conversation;
                let mut replicas = self.replicas(id.slot());
                let Some(node) =
                    replicas.find(|node| !failed.contains(&(*node, shard_of(id.slot()))))
                else {
                    unavailable.insert(id);
                    continue;
                };
                let request = requests.entry(node).or_insert_with(|| FindMatches {
                    user: user.clone(),
                    terms: terms.clone(),
                    positions: Vec::new(),
                    limit,
                    overflow: matches.overflow(),
                    may_index: to_index > 0,
                });
                request.positions.push(position);
            }
            let answers = join_all(requests.iter().map(|(node, request)| self.ask(*node, request)));
            for (answer, (node, request)) in answers.await.into_iter().zip(requests) {
                let Some(found) = answer? else {
                    let slots = request.positions.iter().map(|it| it.next.conversation.slot());
                    failed.extend(slots.map(|slot| (node, shard_of(slot))));
                    positions.extend(request.positions);
                    continue;
                };
                failed.extend(found.declined.into_iter().map(|slot| (node, shard_of(slot))));
                positions.extend(found.positions);
                matches.merge(found.matches);
                let left = if request.may_index { &mut to_index } else { &mut to_read };
                *left = left.saturating_sub(found.unindexed_bytes);
            }
            positions.retain(|position| matches.is_wanted(position.next));
        }
        let unsearched = positions.peek().map(|position| position.next);
        let is_incomplete = unsearched.is_some();
        let has_next = !is_incomplete && matches.overflow().is_some();
        let matches = matches.newer_than(unsearched);
        Ok(MatchPage { matches, has_next, is_incomplete, encrypted, unavailable })
    }

    /// Returns the reachable replicas of `slot`, in the order in which to ask them. That order is
    /// the same on every node.
    fn replicas(&self, slot: u16) -> impl Iterator<Item = NodeId> {
        let is_reachable =
            |node: &NodeId| *node == self.cluster.node() || self.peers.is_alive(node.0);
        self.cluster.read_replicas(slot).into_iter().filter(is_reachable)
    }

    /// Sends `request` to `node` and returns the answer, or `None` if `node` is a remote node that
    /// did not answer.
    async fn ask(
        &self,
        node: NodeId,
        request: &FindMatches,
    ) -> Result<Option<FoundMatches>, Problem> {
        if node == self.cluster.node() {
            return self.local.find_matches(&self.shards, request.clone()).await.map(Some);
        }
        let response = self.peers.request(node, request, REMOTE_TIMEOUT).await;
        let response = response.inspect(|measured| cost::charge_cpu(measured.cpu_time));
        match response.map(|measured| measured.result) {
            Ok(Ok(answer)) => return Ok(Some(answer)),
            // The node refused the request. Return its error instead of asking the next replica,
            // because that replica would build a second index of the same conversations.
            Ok(Err(problem)) if problem.code != ProblemCode::Internal => return Err(problem),
            Ok(Err(_)) => tracing::debug!(%node, "a node could not read its tables for a search"),
            Err(error) => tracing::debug!(%node, %error, "a node did not answer a search"),
        }
        Ok(None)
    }
}
