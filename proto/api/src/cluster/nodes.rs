//! The nodes of a cluster and their lifecycle.

use cluster_config::NodeState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PlanStep;

/// The lifecycle state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum ClusterNodeState {
    /// Admitted, but not yet hosting replicas.
    Joining,
    /// Hosts replicas and serves clients.
    Ready,
    /// Hands off its leaderships and clients, but keeps its replicas.
    Draining,
    /// Being decommissioned: hands off its replicas too.
    Leaving,
    /// Unreachable for so long that its replicas are replaced on other nodes.
    Lost,
    /// No longer in the cluster.
    Removed,
    /// Ready, but not responding. Only the CLI reports this state.
    Unreachable,
    /// Ready and responding, but its `/readyz` fails. Only the CLI reports this state.
    NotReady,
}

impl std::fmt::Display for ClusterNodeState {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Writes the name that JSON uses.
        self.serialize(out)
    }
}

impl From<NodeState> for ClusterNodeState {
    fn from(state: NodeState) -> Self {
        match state {
            NodeState::Joining => Self::Joining,
            NodeState::Ready => Self::Ready,
            NodeState::Draining => Self::Draining,
            NodeState::Leaving => Self::Leaving,
            NodeState::Lost => Self::Lost,
        }
    }
}

/// The node states that an operator can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum TargetNodeState {
    /// Host replicas and serve clients.
    Ready,
    /// Hand off leaderships and clients.
    Draining,
    /// Hand off replicas too, then leave the cluster.
    Leaving,
}

impl From<TargetNodeState> for NodeState {
    fn from(state: TargetNodeState) -> Self {
        match state {
            TargetNodeState::Ready => Self::Ready,
            TargetNodeState::Draining => Self::Draining,
            TargetNodeState::Leaving => Self::Leaving,
        }
    }
}

/// A node, as the cluster config and the responding node describe it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterNode {
    /// The node's id.
    pub node: u64,
    /// Its lifecycle state.
    pub state: ClusterNodeState,
    /// Whether the responding node can reach it.
    pub alive: bool,
    /// If the node is unreachable, how long ago the responding node last heard from it. This is at
    /// most the responding node's uptime.
    pub silent_seconds: Option<u64>,
    /// Whether it reports a slow disk.
    #[serde(default)]
    pub slow_disk: bool,
    /// The address of its client listener.
    pub client: String,
    /// The address of its peer transport.
    pub peer: String,
    /// The address of its operations port.
    pub operations: String,
    /// Its failure domain.
    pub zone: Option<String>,
    /// Its share of the load relative to other nodes.
    pub weight: u32,
    /// Whether it is a voter of the metadata group.
    pub metadata_voter: bool,
    /// The shards of which it is a voter.
    pub votes: Vec<u32>,
    /// The SHA-256 fingerprint of its public key, once registered.
    pub key: Option<String>,
}

/// All nodes of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/cluster-nodes/v1", rename_all = "camelCase")]
pub struct ClusterNodeList {
    /// The version of the cluster config.
    pub epoch: u64,
    /// The nodes, by ascending id.
    pub nodes: Vec<ClusterNode>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/node/v1", rename_all = "camelCase")]
pub struct ClusterNodeResponse {
    /// The node.
    #[serde(flatten)]
    pub node: ClusterNode,
}

/// A request to drain or decommission a node, or to undo either.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SetNodeStateRequest {
    /// The new state.
    pub state: TargetNodeState,
    /// When undoing a drain or a decommission: the state that the node is expected to be in now.
    /// The request is refused if the node is in another state.
    pub from: Option<TargetNodeState>,
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// The effect of changing a node's state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/node-state/v1", rename_all = "camelCase")]
pub struct NodeStateChange {
    /// The node's id.
    pub node: u64,
    /// Its new state.
    pub state: ClusterNodeState,
    /// The moves that follow from the change.
    pub moves: Vec<PlanStep>,
    /// The smallest number of voters that any shard has afterwards.
    pub voters_after: usize,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}

/// The body of a request whose only option is a dry run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DryRunRequest {
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of releasing a node's disk reserve.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/node-reserve/v1", rename_all = "camelCase")]
pub struct ReserveRelease {
    /// The node's id.
    pub node: u64,
    /// Whether the node was low on disk space.
    pub was_low: bool,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}
