//! The lifecycle of an embedded node, which may serve HTTP on in-memory listeners.

use std::sync::Arc;

use control::identity;
use operator::operations::{self, MetricsHandle, OperationsState};
use raft::NodeId;
use search::Search;
use shard::routing::peer_network::PeerNetwork;
use tokio_util::sync::CancellationToken;

use super::configured::load_push_services;
use super::listener::ClientPort;
use super::{Error, RunningNode, stored_cluster_config};
use crate::embedded::HttpEnvironment;

impl RunningNode {
    /// Tells Raft and `network` about the peers that a real node knows when it starts.
    pub(crate) fn add_initial_peers(&self, network: &dyn PeerNetwork) -> Result<(), Error> {
        self.node.raft.add_known_nodes(self.known_peers.iter().map(|peer| NodeId(peer.node)));
        let cluster = stored_cluster_config(&*self.tables)?;
        for (node, addresses) in self.candidate_addresses(cluster.as_ref()) {
            addresses.into_iter().for_each(|address| network.add_peer(node, address));
        }
        Ok(())
    }

    /// See [`EmbeddedNode::serve_http`](crate::EmbeddedNode::serve_http).
    pub(crate) async fn run_in_memory(
        &mut self,
        environment: HttpEnvironment,
        shutdown: CancellationToken,
    ) -> Result<(), Error> {
        let raft = self.node.raft.clone();
        let result = tokio::select! {
            biased;
            () = shutdown.cancelled() => Ok(()),
            fatal = raft.wait_for_fatal_error() => Err(Error::Fatal(fatal)),
            served = self.serve_in_memory(environment) => served,
        };
        if result.is_ok() {
            self.hand_off().await;
        }
        self.stop_tasks().await;
        raft.shutdown().await;
        result
    }

    async fn serve_in_memory(&mut self, environment: HttpEnvironment) -> Result<(), Error> {
        self.fingerprint = identity::node_fingerprint(&self.config, &*self.entropy)?;
        self.push_services = Arc::new(load_push_services(&self.config.push).await?);
        let search = Search::open(environment.search_index)?;
        self.search = self.config.search.enabled.then_some(search);

        let state = OperationsState::new(Arc::new(self.node.clone()), MetricsHandle::detached());
        let server = operations::serve(environment.operations, state.clone(), self.stop.clone());
        self.tasks.spawn_critical("operations port", server);

        self.join_and_serve(state, ClientPort::Memory(environment.clients)).await
    }
}
