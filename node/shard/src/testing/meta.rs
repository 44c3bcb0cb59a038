//! The metadata group of the fake cluster.

use std::sync::Arc;

use cluster_config::{
    Addresses, AdmissionState, ClusterConfig, ClusterId, Command, NodeId, NodeSpec, Outcome,
    TokenKey,
};
use futures::future::BoxFuture;
use runtime::clock::Clock as _;

use super::FakeCluster;
use crate::meta::MetaGroup;
use crate::routing::router::{RouteError, RouterBackend};

/// Returns the config of a cluster with one node and one shard.
pub fn bootstrapped() -> Option<ClusterConfig> {
    let address = |port| format!("127.0.0.1:{port}");
    let addresses = Addresses { client: address(1), peer: address(2), operations: address(3) };
    let bootstrap = Command::Bootstrap {
        open_registration: false,
        cluster: ClusterId::parse("fake").expect("valid"),
        nodes: [(NodeId(1), NodeSpec { addresses, zone: None, weight: 1 })].into(),
        shards: 1,
        replication: 1,
        token_key: TokenKey { id: 1, seed: [7; 32], created_at_ms: 0, retired: false },
        admission: AdmissionState::default(),
    };
    let mut config = None;
    cluster_config::apply(&mut config, 0, "system", &bootstrap);
    config
}

impl FakeCluster {
    /// Applies a command to the metadata group.
    pub fn apply_to_meta(&self, actor: &str, command: &Command) -> Outcome {
        cluster_config::apply(&mut self.config.lock(), self.clock.now().0, actor, command).outcome
    }
}

impl MetaGroup for FakeCluster {
    fn config(&self) -> Arc<ClusterConfig> {
        Arc::new(self.config.lock().clone().expect("bootstrapped"))
    }

    fn propose<'a>(
        &'a self,
        actor: &'a str,
        command: &'a Command,
    ) -> BoxFuture<'a, Result<Outcome, RouteError>> {
        Box::pin(async move {
            MetaGroup::read_barrier(self).await?;
            Ok(self.apply_to_meta(actor, command))
        })
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), RouteError>> {
        RouterBackend::read_barrier(self, 0)
    }
}
