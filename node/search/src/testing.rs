//! Search without peers or a worker task, for tests.

use shard::meta::cluster_view::ClusterView;
use shard::read::query::Shards;
use shard::routing::peers::PeerClient;

use super::indexer::Indexer;
use super::{Search, SearchCoordinator};

impl SearchCoordinator {
    /// Creates the coordinator of a node without peers.
    pub fn for_test(local: Search, shards: Shards) -> Self {
        Self { local, shards, peers: PeerClient::default(), cluster: ClusterView::for_test() }
    }
}

impl Search {
    /// Processes the whole backlog synchronously and commits, as the worker would for a query.
    pub fn index_pending(&self, shards: &Shards) {
        self.served_shards(shards);
        self.backlog().request_commit();
        self.run_indexer(shards);
    }

    pub(crate) fn run_indexer(&self, shards: &Shards) {
        let mut indexer = Indexer::default();
        while indexer.is_busy() || self.backlog().has_work() {
            indexer.step(self, shards).expect("memory");
        }
    }
}
