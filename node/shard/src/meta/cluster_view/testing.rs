//! A [`ClusterView`] for tests that run no Raft groups.

use std::sync::Arc;

use cluster_config::{ClusterConfig, FeatureLevel, RaisedLevel, Settings};
use raft::NodeId;

use super::{ClusterView, LeaderSlots, NodeStatus};
use crate::read::query::LocalShard;
use crate::testing::bootstrapped;

impl ClusterView {
    /// Creates the view of node 1, the only node. It holds and leads all slots, and has the default
    /// settings.
    pub fn for_test() -> Self {
        Self::for_test_placed_on(NodeId(1))
    }

    /// Like [`Self::for_test`], but the cluster config places every shard on `replica`.
    pub fn for_test_placed_on(replica: NodeId) -> Self {
        let mut config = bootstrapped().expect("a config");
        config.shards.values_mut().for_each(|shard| shard.replicas = vec![replica]);
        config.raised = Some(RaisedLevel { level: FeatureLevel::MAX, release: String::new() });
        TestStatus::view(Arc::new(config), Settings::default, LeaderSlots::all)
    }

    /// Takes the cluster settings from `read`.
    pub fn with_settings(self, read: impl Fn() -> Settings + Send + Sync + 'static) -> Self {
        TestStatus::view(self.status.config(), read, move || self.leader_slots())
    }

    /// Returns a view that calls `read` to find out which slots the node leads.
    pub fn with_leader_slots(self, read: impl Fn() -> LeaderSlots + Send + Sync + 'static) -> Self {
        TestStatus::view(self.status.config(), move || self.settings(), read)
    }
}

struct TestStatus {
    config: Arc<ClusterConfig>,
    settings: Box<dyn Fn() -> Settings + Send + Sync>,
    leader_slots: Box<dyn Fn() -> LeaderSlots + Send + Sync>,
}

impl TestStatus {
    fn view(
        config: Arc<ClusterConfig>,
        settings: impl Fn() -> Settings + Send + Sync + 'static,
        leader_slots: impl Fn() -> LeaderSlots + Send + Sync + 'static,
    ) -> ClusterView {
        let status =
            Self { config, settings: Box::new(settings), leader_slots: Box::new(leader_slots) };
        ClusterView { node: NodeId(1), status: Arc::new(status) }
    }
}

impl NodeStatus for TestStatus {
    fn config(&self) -> Arc<ClusterConfig> {
        Arc::clone(&self.config)
    }

    fn settings(&self) -> Settings {
        (self.settings)()
    }

    fn is_leader(&self, slot: u16) -> bool {
        self.leader_slots().contains(slot)
    }

    fn leader_term(&self, shard: &LocalShard) -> Option<u64> {
        self.is_leader(shard.slots().start).then_some(1)
    }

    fn leader_slots(&self) -> LeaderSlots {
        (self.leader_slots)()
    }

    fn is_local(&self, _slot: u16) -> bool {
        true
    }
}
