//! [`ClusterView`]: what this node knows about the cluster's settings, placement and leaders.

#[cfg(any(test, feature = "testing"))]
mod testing;

use std::sync::Arc;

use cluster_config::{ClusterConfig, FeatureLevel, NodeState, Settings, Slot};
use raft::{GroupId, NodeId, Raft};

use super::config_watch::ClusterConfigWatch;
use crate::read::query::{LocalShard, Shards};
use crate::work_queue::LeaderSlots;

/// The cluster as this node sees it now. Every answer comes from memory and may be stale. Cheap to
/// clone.
#[derive(Clone)]
pub struct ClusterView {
    node: NodeId,
    status: Arc<dyn NodeStatus>,
}

impl ClusterView {
    /// Creates the view of a node that has joined its cluster.
    pub fn new(node: NodeId, config: ClusterConfigWatch, raft: Raft, shards: Shards) -> Self {
        Self { node, status: Arc::new(LiveStatus { config, raft, shards }) }
    }

    /// Returns the replicated cluster settings.
    pub fn settings(&self) -> Settings {
        self.status.settings()
    }

    /// Returns the cluster's feature level, which never falls.
    pub fn level(&self) -> FeatureLevel {
        self.status.config().level()
    }

    /// Returns whether this node leads the shard of `slot`.
    pub fn is_leader(&self, slot: u16) -> bool {
        self.status.is_leader(slot)
    }

    /// Returns the Raft term in which this node leads `shard`, or `None` if it does not lead it.
    pub(crate) fn leader_term(&self, shard: &LocalShard) -> Option<u64> {
        self.status.leader_term(shard)
    }

    /// Returns the current cluster config.
    pub fn config(&self) -> Arc<ClusterConfig> {
        self.status.config()
    }

    /// Returns the slots of the shards that this node leads.
    pub fn leader_slots(&self) -> LeaderSlots {
        self.status.leader_slots()
    }

    /// Returns whether this node can read `slot` from its own replica.
    pub fn is_local(&self, slot: u16) -> bool {
        self.status.is_local(slot)
    }

    /// Returns the nodes that should store a slot's assets: the voters of its shard.
    pub fn placement(&self, slot: u16) -> Vec<u64> {
        let config = self.status.config();
        let group = config.shard_of(Slot(slot));
        // If the shard is being moved, include the voters that it is moving to, so that they
        // already receive new assets.
        let current = config.replicas(group);
        let incoming = config.target_voters(group).iter().filter(|node| !current.contains(node));
        current.iter().chain(incoming).map(|node| node.0).collect()
    }

    /// Returns the nodes that serve the shard of `slot`.
    ///
    /// Their order is the same on every node, and does not depend on which of them leads. The lists
    /// of different shards begin with different nodes.
    pub fn read_replicas(&self, slot: u16) -> Vec<NodeId> {
        let config = self.status.config();
        let group = config.shard_of(Slot(slot));
        let mut replicas = config.serving_replicas(group);
        replicas.sort_unstable();
        let first = group.0 as usize % replicas.len().max(1);
        replicas.rotate_left(first);
        replicas
    }

    /// Returns the shard that the cluster config assigns `slot` to.
    pub fn shard_of(&self, slot: u16) -> GroupId {
        self.status.config().shard_of(Slot(slot))
    }

    /// Returns this node's id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns all nodes but this one.
    pub fn other_nodes(&self) -> Vec<NodeId> {
        self.status.config().nodes.keys().copied().filter(|node| *node != self.node).collect()
    }

    /// Returns whether any node is being decommissioned.
    pub fn is_any_node_leaving(&self) -> bool {
        self.status.config().nodes.values().any(|node| node.state == NodeState::Leaving)
    }
}

/// The source of the information that a [`ClusterView`] returns. Tests that run no Raft groups have
/// their own implementation.
trait NodeStatus: Send + Sync {
    fn config(&self) -> Arc<ClusterConfig>;
    fn settings(&self) -> Settings;
    fn is_leader(&self, slot: u16) -> bool;
    fn leader_term(&self, shard: &LocalShard) -> Option<u64>;
    fn leader_slots(&self) -> LeaderSlots;
    fn is_local(&self, slot: u16) -> bool;
}

struct LiveStatus {
    config: ClusterConfigWatch,
    raft: Raft,
    shards: Shards,
}

impl LiveStatus {
    fn leads(&self, group: GroupId) -> bool {
        self.raft.group(group).is_some_and(|group| group.status().is_leader)
    }
}

impl NodeStatus for LiveStatus {
    fn config(&self) -> Arc<ClusterConfig> {
        self.config.borrow().clone().expect("a cluster view is only created after bootstrap")
    }

    fn settings(&self) -> Settings {
        self.config().settings.clone()
    }

    fn is_leader(&self, slot: u16) -> bool {
        self.leads(self.config().shard_of(Slot(slot)))
    }

    fn leader_term(&self, shard: &LocalShard) -> Option<u64> {
        let status = self.raft.group(shard.group())?.status();
        status.is_leader.then_some(status.term)
    }

    fn leader_slots(&self) -> LeaderSlots {
        let config = self.config();
        let led = config.shards.iter().filter(|(group, _)| self.leads(**group));
        LeaderSlots(led.map(|(_, shard)| shard.slots.clone()).collect())
    }

    fn is_local(&self, slot: u16) -> bool {
        self.shards.local_shard(slot).is_some()
    }
}
