//! What the remote event stream needs to know of the cluster: which shards are local, and where to poll the
//! others. It is a trait so that the protocol can be tested without Raft.

use std::ops::Range;
use std::time::Duration;

use cluster_config::Slot;
use futures::future::BoxFuture;
use raft::{GroupId, NodeId, Raft};
use shard::meta::config_watch::ClusterConfigWatch;
use shard::routing::peers::PeerClient;
use shard::routing::remote_shards::RemoteShards;
use shard::routing::replica_status::RemoteReports;

use super::protocol::{Poll, ShardUpdate};

/// Resolves to the response to a poll, or to `None` if it failed.
pub(crate) type PollFuture = BoxFuture<'static, Option<Vec<ShardUpdate>>>;

/// Where the shards are, as seen from one node.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// The shards that the node serves, with their slots.
    pub(super) local: Vec<(GroupId, Range<u16>)>,
    pub(super) remote: Vec<GroupId>,
    /// Whether the cluster has a node that serves only some of the shards, or none.
    pub(super) is_partial: bool,
}

/// One node's view of the cluster.
pub trait Topology: Send + Sync + 'static {
    /// Returns where the shards are now.
    fn placement(&self) -> Placement;
    /// Returns the shard that has `slot`, if this node knows the cluster's shards.
    fn shard_of(&self, slot: u16) -> Option<GroupId>;
    /// Returns whether this node's replica of `group` can reach a leader and a quorum.
    fn is_connected(&self, group: GroupId) -> bool;
    /// Returns the node to poll for `group`, if any is reachable. If the current source lags
    /// behind, another node is chosen.
    fn source(&self, group: GroupId) -> Option<NodeId>;
    /// From now on, prefers any other replica over `node` as the source of `group`.
    fn skip_source(&self, group: GroupId, node: NodeId);
    /// Returns the minimum log index of `group`: every query made after this call sees the group's
    /// state at that index or a later one.
    fn min_index(&self, group: GroupId) -> u64;
    /// Raises [`Topology::min_index`] to `index`.
    fn observe(&self, group: GroupId, slots: &Range<u16>, index: u64);
    /// Asks `node` for events. The result is `None` if it does not answer.
    fn poll(&self, node: NodeId, poll: Poll, timeout: Duration) -> PollFuture;
}

/// The [`Topology`] of a running node. For a remote shard, the node polls events from the same
/// replica to which it sends its queries.
pub struct ClusterTopology {
    /// This node.
    pub node: NodeId,
    /// This node's Raft groups.
    pub raft: Raft,
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// Reaches the shards of other nodes.
    pub remote: RemoteShards,
    /// The cluster config as applied on this node.
    pub config: ClusterConfigWatch,
    /// What other nodes have reported about their replicas.
    pub reports: RemoteReports,
}

impl Topology for ClusterTopology {
    fn placement(&self) -> Placement {
        let local = self.remote.local().served_slots();
        let config = self.config.borrow().clone();
        let Some(config) = config else { return Placement { local, ..Placement::default() } };
        // A group that has just been split off may have no replica here yet. It still counts as
        // local if the local replica of its parent has not applied the split, because that replica
        // still has the new group's slots.
        let is_local = |group: GroupId| {
            let split = || config.pending_split_into(group).map(|(_, split)| &split.slots);
            let slots = config.shards.get(&group).map(|shard| &shard.slots).or_else(split);
            let has_slots = |range: &Range<u16>| slots.is_some_and(|it| range.contains(&it.start));
            local.iter().any(|(id, range)| *id == group || has_slots(range))
        };
        let remote = config.shard_groups().filter(|group| !is_local(*group)).collect();
        let is_partial = config
            .shard_groups()
            .any(|group| config.serving_replicas(group).len() < config.nodes.len());
        Placement { local, remote, is_partial }
    }

    fn shard_of(&self, slot: u16) -> Option<GroupId> {
        Some(self.config.borrow().as_ref()?.shard_of(Slot(slot)))
    }

    fn is_connected(&self, group: GroupId) -> bool {
        let Some(status) = self.raft.group(group).map(|group| group.status()) else { return false };
        let is_reachable = |node: NodeId| node == self.node || self.peers.is_alive(node.0);
        let reachable = status.voters.iter().filter(|node| is_reachable(**node)).count();
        status.leader.is_some_and(is_reachable) && reachable * 2 > status.voters.len()
    }

    fn source(&self, group: GroupId) -> Option<NodeId> {
        let candidates = self.remote.candidates(group);
        // Replace the polled replica if it has stopped applying entries. Its poll responses do not
        // show that, because they look like those of an idle shard. So use the reports that the
        // nodes send about their replicas.
        let mut replacement = self.reports.replacement(group, &candidates);
        planted::bug!(StalledSourceKept => replacement = None);
        if let Some(node) = replacement {
            tracing::debug!(%group, %node, "replacing a remote event source that lags");
            self.remote.set_source(group, node);
        }
        replacement.or(candidates.first().copied())
    }

    fn skip_source(&self, group: GroupId, node: NodeId) {
        self.remote.skip_source(group, node);
    }

    fn min_index(&self, group: GroupId) -> u64 {
        self.remote.local().min_index(group)
    }

    fn observe(&self, group: GroupId, slots: &Range<u16>, index: u64) {
        self.remote.local().observe(group, slots, index);
    }

    fn poll(&self, node: NodeId, poll: Poll, timeout: Duration) -> PollFuture {
        let peers = self.peers.clone();
        Box::pin(async move {
            peers.request(node, &poll, timeout).await.unwrap_or_else(|error| {
                tracing::debug!(%node, %error, "a remote event source did not answer");
                None
            })
        })
    }
}
