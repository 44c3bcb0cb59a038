//! Builds the parts through which a node reads and writes shards, wherever they are, and answers
//! other nodes' queries.

use std::sync::Arc;

use cluster_config::ClusterConfig;
use shard::meta::cluster_view::ClusterView;
use shard::meta::config_watch::ClusterConfigWatch;
use shard::read::query::{self, QueryServer, Shards};
use shard::routing::local_shards::LocalShards;
use shard::routing::remote_shards::RemoteShards;
use shard::routing::replica_status;
use shard::routing::router::{RaftRouter, Router, SlotOwners};

use super::RunningNode;
use crate::node_handle::NodeHandle;

/// A node's access to the shards of its cluster. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ShardAccess {
    pub(crate) shards: Shards,
    pub(crate) cluster: ClusterView,
    pub(crate) owners: SlotOwners,
    pub(crate) remote: RemoteShards,
    pub(crate) queries: QueryServer,
}

impl RunningNode {
    /// Builds this node's access to the shards. Must be called before the shards' groups start.
    pub(super) fn build_shard_access(
        &mut self,
        cluster: &ClusterConfig,
        config_rx: ClusterConfigWatch,
    ) -> ShardAccess {
        let NodeHandle { id, raft, peers, handlers, .. } = self.node.clone();
        let owners = SlotOwners::default();
        let local = LocalShards::new(id, Arc::clone(&self.tables), owners.clone(), self.node.inbox);
        owners.apply_config(cluster);
        local.apply_config(cluster);
        let remote = RemoteShards::new(id, peers.clone(), owners.clone(), local.clone());
        replica_status::serve(&handlers, id, raft.clone(), peers.clone());
        let router = RaftRouter::new(id, raft.clone(), peers, owners.clone(), remote.clone());
        let shards = Shards::new(Router::new(Arc::new(router)), remote.clone());
        let clear_handlers = handlers.clear_on_drop();
        let stop = self.stop.clone();
        self.tasks.spawn_critical("typed requests", async move {
            stop.cancelled().await;
            drop(clear_handlers);
        });
        let queries = QueryServer::start(shards.clone(), local, handlers, self.background.clone());
        register_queries(&queries);
        let cluster = ClusterView::new(id, config_rx, raft, shards.clone());
        ShardAccess { shards, cluster, owners, remote, queries }
    }
}

/// Registers the queries that need nothing but a shard's rows.
fn register_queries(server: &QueryServer) {
    query::register_row_queries(server);
    delivery::presence::register_queries(server);
    delivery::typing::register_queries(server);
    shard::read::history::register_queries(server);
    shard::read::conversation_lists::register_queries(server);
    shard::read::profiles::register_queries(server);
    server.register::<shard::read::references::ListReferences>();
    session::send::register_queries(server);
    workers::feed::register_queries(server);
    assets::register_queries(server);
    workers::cleanup::register_queries(server);
    search::register_queries(server);
    api::register_queries(server);
}
