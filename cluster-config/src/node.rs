//! The replicated record of a node. The record does not say whether the node is alive, because
//! liveness is measured rather than agreed on through Raft.

use serde::{Deserialize, Serialize};

use crate::{Fingerprint, GroupId};

/// A node's listen addresses, each `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The client listener, which uses this port for both TCP and UDP.
    pub client: String,
    /// The peer transport.
    pub peer: String,
    /// The operations port: metrics and health over plain HTTP.
    pub operations: String,
}

/// A node's entry in the cluster config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's listen addresses.
    pub addresses: Addresses,
    /// The node's failure domain, such as a rack or data centre. Replicas are spread over zones.
    pub zone: Option<String>,
    /// The node's share of the load relative to other nodes; at least 1.
    pub weight: u32,
    /// The node's lifecycle state.
    pub state: NodeState,
    /// The hash of the node's public key; `None` until a bootstrap node has registered it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Fingerprint>,
    /// The disk space for replicas that the node last reported.
    #[serde(default, skip_serializing_if = "Capacity::is_available")]
    pub capacity: Capacity,
    /// Set if a move of a replica to this node was recently abandoned; it names the replica's
    /// group. While it is set, the planner assigns no new replicas to the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_move: Option<GroupId>,
}

impl Node {
    /// Returns whether moving a replica to this node would probably fail, because its disk is full
    /// or a recent move to it was abandoned.
    pub(crate) fn cannot_receive(&self) -> bool {
        self.capacity == Capacity::Full || self.failed_move.is_some()
    }
}

/// How much disk space a node has for replicas. The variants are ordered from most to least.
///
/// A `Full` node hands its replicas only to `Available` nodes, and an `Available` node has enough
/// space that receiving a replica does not make it `Full`. This keeps replicas from moving back and
/// forth between nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Capacity {
    /// The node has enough space for any shard.
    #[default]
    Available,
    /// The node is low on space. It gets a new replica only if a shard lacks a voter and no
    /// `Available` node can be that voter.
    Limited,
    /// The node's free space is below its disk reserve. It gets no new replicas, and hands off
    /// those that it has.
    Full,
}

impl Capacity {
    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    fn is_available(&self) -> bool {
        *self == Capacity::Available
    }

    /// Returns the stable name shown to operators.
    pub fn as_str(self) -> &'static str {
        match self {
            Capacity::Available => "available",
            Capacity::Limited => "limited",
            Capacity::Full => "full",
        }
    }
}

/// The lifecycle state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// Admitted, but not yet hosting replicas.
    Joining,
    /// Hosts replicas and serves clients.
    Ready,
    /// Hands off its leaderships and clients, but keeps its replicas.
    Draining,
    /// The node is being decommissioned. It hands off its leaderships, its clients and also its
    /// replicas.
    Leaving,
    /// Unreachable for so long that its replicas are replaced on other nodes.
    Lost,
}

impl NodeState {
    /// Returns whether a node in this state may be given replicas.
    pub fn accepts_replicas(self) -> bool {
        match self {
            NodeState::Joining | NodeState::Ready => true,
            NodeState::Draining | NodeState::Leaving | NodeState::Lost => false,
        }
    }

    /// Returns the stable name shown to operators.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Joining => "joining",
            NodeState::Ready => "ready",
            NodeState::Draining => "draining",
            NodeState::Leaving => "leaving",
            NodeState::Lost => "lost",
        }
    }
}
