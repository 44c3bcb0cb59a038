//! The reasons for which the metadata group refuses a command.

use serde::{Deserialize, Serialize};

use crate::{FeatureLevel, GroupId, NodeId, NodeState};

/// The reason why a command was refused. Refusals are deterministic, so every node computes the
/// same one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The cluster has not been bootstrapped.
    #[error("the cluster has not been bootstrapped yet")]
    NotBootstrapped,
    /// The cluster is already bootstrapped.
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// The node does not exist.
    #[error("node {0} does not exist: list the nodes with `synod node ls`")]
    NoSuchNode(NodeId),
    /// The token key does not exist.
    #[error("token key {0} does not exist")]
    NoSuchKey(u64),
    /// A different token key has this id.
    #[error("token key {0} already exists")]
    KeyExists(u64),
    /// The only active token key cannot be retired.
    #[error("the only signing key cannot be retired: add another first")]
    LastKey,
    /// The node state transition is not allowed.
    #[error("node {node} is {from} and cannot become {to}", from = from.as_str(), to = to.as_str())]
    InvalidTransition {
        /// The affected node.
        node: NodeId,
        /// Its current state.
        from: NodeState,
        /// The requested state.
        to: NodeState,
    },
    /// The cluster has no CA key with which to sign a node's certificate.
    #[error(
        "nodes cannot join by token because the cluster does not have the CA's private key: \
         it was bootstrapped without tls.ca_key_file"
    )]
    NoCaKey,
    /// The join token is not valid.
    #[error(
        "the join token is unknown, revoked, used up or expired: create a new one with `synod \
         node join-token`"
    )]
    NoSuchJoinToken,
    /// The identity key does not match the one registered for the node.
    #[error(
        "node {0} is registered with a different identity key, so this data directory does \
         not belong to it; node ids are never reused: replace the node with `synod node \
         replace {0}`"
    )]
    IdentityMismatch(NodeId),
    /// The operator claim is not valid.
    #[error(
        "the claim is unknown, revoked, used or expired: create a new one with `synod operator \
         invite`, or, if there is no operator yet, run `synod operator invite --config FILE` \
         on a node's host"
    )]
    NoSuchClaim,
    /// No claim or join token has this id.
    #[error("no claim or join token has this id: list them with `synod operator secrets`")]
    NoSuchSecret,
    /// An operator already has this name or token.
    #[error(
        "operator {0} already exists, or the token belongs to another operator: use a \
         different name and --ctx"
    )]
    NameTaken(String),
    /// The operator does not exist.
    #[error("operator {0} does not exist: list the operators with `synod operator ls`")]
    NoSuchOperator(String),
    /// The API key does not exist.
    #[error("API key {0} does not exist: list the keys with `synod api-key ls`")]
    NoSuchApiKey(String),
    /// Another API key has this name or secret.
    #[error("API key {0} already exists: choose another name, or revoke that key first")]
    ApiKeyExists(String),
    /// The cluster has the maximum number of API keys.
    #[error("the cluster already has {} API keys: revoke one first", crate::API_KEYS_MAX)]
    TooManyApiKeys,
    /// The group does not exist.
    #[error("shard {0} does not exist: list the shards with `synod shard ls`")]
    NoSuchGroup(GroupId),
    /// The config has changed since the command was planned.
    #[error(
        "the change was planned at config epoch {planned_at}, but the cluster is now at epoch \
         {epoch}: plan it again"
    )]
    StalePlan {
        /// The epoch that the command expected.
        planned_at: u64,
        /// The current epoch.
        epoch: u64,
    },
    /// The number of voters is even. That is refused because one voter fewer would tolerate just as
    /// many failures.
    #[error("the number of voters must be odd")]
    EvenVoters,
    /// A node in this state cannot become a voter.
    #[error("node {node} is {state} and cannot be given replicas", state = state.as_str())]
    NodeNotEligible {
        /// The affected node.
        node: NodeId,
        /// Its current state.
        state: NodeState,
    },
    /// The group is not moving to the given voters.
    #[error("shard {0} is not moving to these nodes")]
    NotMoving(GroupId),
    /// A group cannot be split while it is moving.
    #[error("shard {0} is moving to other nodes: wait for the move to finish")]
    MoveInProgress(GroupId),
    /// A shard cannot be moved or split again while it is being split.
    #[error("shard {0} is being split: wait for the split to finish")]
    SplitInProgress(GroupId),
    /// An operator has frozen the shard.
    #[error("shard {0} is frozen: unfreeze it with `synod shard freeze {0} --off`")]
    Frozen(GroupId),
    /// No split of the shard into the given group is in progress.
    #[error("shard {0} has no matching split in progress")]
    NotSplitting(GroupId),
    /// A node cannot be removed while it is a voter.
    #[error("node {node} is still a voter of group {group}")]
    StillVoter {
        /// The affected node.
        node: NodeId,
        /// One of the groups in which the node is a voter.
        group: GroupId,
    },
    /// Only a leaving or lost node can be removed.
    #[error("node {node} is {state}: decommission it first", state = state.as_str())]
    NotDecommissioned {
        /// The affected node.
        node: NodeId,
        /// Its current state.
        state: NodeState,
    },
    /// The last operator cannot be removed.
    #[error("the last operator cannot be removed: invite another one first")]
    LastOperator,
    /// During a CA rotation, no other rotation can start and no node can join.
    #[error(
        "a CA rotation is in progress: wait until `synod cert ls` shows that it has finished; \
         an unreachable node blocks it until the node returns or is decommissioned"
    )]
    RotationInProgress,
    /// A node cannot take part in a certificate renewal or CA rotation.
    #[error("cannot renew the certificate of node {node}: {reason}")]
    CannotRenew {
        /// The affected node.
        node: NodeId,
        /// The reason.
        reason: String,
    },
    /// The cluster's feature level is not the expected one, or is above the requested one.
    #[error(
        "the upgrade was planned at feature level {planned_at}, but the cluster is at level \
         {level}: check the current level and try again"
    )]
    LevelMismatch {
        /// The level that the command expected.
        planned_at: FeatureLevel,
        /// The current level.
        level: FeatureLevel,
    },
    /// The joining node's build is too old.
    #[error(
        "the cluster is at feature level {level}, but the joining node supports only up to \
         level {max_level}: run synod {release} or later on that node"
    )]
    JoiningNodeTooOld {
        /// The cluster's level.
        level: FeatureLevel,
        /// The highest level that the node supports.
        max_level: FeatureLevel,
        /// A release that supports the cluster's level.
        release: String,
    },
    /// Some nodes do not support the requested feature level.
    #[error(
        "feature level {level} is not supported by {}: upgrade to a newer release there, or \
         remove them from the cluster",
        format_nodes(.nodes)
    )]
    LevelNotSupported {
        /// The requested level.
        level: FeatureLevel,
        /// The nodes that have not reported support for it.
        nodes: Vec<NodeId>,
    },
    /// A value is outside its documented bounds.
    #[error("{what} is out of bounds")]
    OutOfBounds {
        /// The name of the value.
        what: String,
    },
}

/// Formats nodes as `node 1` or `nodes 1, 2`.
fn format_nodes(nodes: &[NodeId]) -> String {
    let list = nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    format!("node{} {list}", if nodes.len() == 1 { "" } else { "s" })
}
