//! Search without peers or a worker task, for tests.

use super::indexer::Indexer;
use super::{Search, SearchCoordinator};
use crate::shard::cluster_view::ClusterView;
use crate::shard::peers::PeerClient;
use crate::shard::query::Shards;

impl SearchCoordinator {
    /// Creates the coordinator of a node without peers.
    pub(crate) fn for_test(local: Search, shards: Shards) -> Self {
        Self { local, shards, peers: PeerClient::default(), cluster: ClusterView::for_test() }
    }
}

impl Search {
    /// Processes the whole backlog synchronously and commits, as the worker would for a query.
    pub(crate) fn index_pending(&self, shards: &Shards) {
        self.served_shards(shards);
        self.backlog().request_commit();
        self.run_indexer(shards);
    }

    pub(super) fn run_indexer(&self, shards: &Shards) {
        let mut indexer = Indexer::default();
        while indexer.is_busy() || self.backlog().has_work() {
            indexer.step(self, shards).expect("memory");
        }
    }
}
