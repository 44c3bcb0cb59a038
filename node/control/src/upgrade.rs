//! Finds out which feature levels the nodes of the cluster support during a rolling upgrade.

mod gate;
#[cfg(any(debug_assertions, feature = "planted"))]
mod simulated_release;

use std::collections::BTreeMap;

use cluster_config::{ClusterConfig, FeatureLevel, NodeId, NodeState};
use futures::future::join_all;
use runtime::upgrade::SupportedLevels;
use shard::routing::peers::PeerClient;

pub use gate::LevelGate;
#[cfg(any(debug_assertions, feature = "planted"))]
pub(crate) use simulated_release::propose_simulated_commands;

/// Does nothing: release builds cannot simulate the next release.
#[cfg(not(any(debug_assertions, feature = "planted")))]
pub(crate) async fn propose_simulated_commands(_raft: raft::Raft, _meta: shard::meta::MetaClient) {}

/// Queries every node of the cluster for its supported levels. Nodes that do not respond are
/// omitted.
pub async fn query_supported_levels(
    local_node: NodeId,
    peers: &PeerClient,
    config: &ClusterConfig,
) -> BTreeMap<NodeId, SupportedLevels> {
    let queries = config.nodes.keys().map(|node| async move {
        let supported = if *node == local_node {
            Some(SupportedLevels::local())
        } else {
            peers.query_supported_levels(node.0).await
        };
        Some((*node, supported?))
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Returns each node's highest level, in the form that commands to the metadata group use.
///
/// A node that is being decommissioned and does not respond counts as supporting
/// [`FeatureLevel::MIN`]. Below that level no shard runs, so such a node could never be removed,
/// and would keep the cluster down for ever. If it returns with an older build, it stops when it
/// reads the new level.
pub fn max_levels(
    config: &ClusterConfig,
    supported: &BTreeMap<NodeId, SupportedLevels>,
) -> BTreeMap<NodeId, FeatureLevel> {
    let leaving = config.nodes.iter().filter(|(_, node)| node.state == NodeState::Leaving);
    let mut levels: BTreeMap<_, _> = leaving.map(|(id, _)| (*id, FeatureLevel::MIN)).collect();
    levels.extend(supported.iter().map(|(node, supported)| (*node, supported.max)));
    levels
}

/// Returns the highest level that all nodes support, or `None` unless all have reported.
pub(crate) fn max_common_level(
    config: &ClusterConfig,
    supported: &BTreeMap<NodeId, SupportedLevels>,
) -> Option<FeatureLevel> {
    let highest =
        config.nodes.keys().map(|node| supported.get(node).map(|supported| supported.max));
    highest.min().flatten()
}
