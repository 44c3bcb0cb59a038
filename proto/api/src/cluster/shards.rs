//! Shards, their placement and the rebalancing plan.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The slots and voters of a shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShardPlacement {
    /// The shard's Raft group.
    pub group: u32,
    /// The shard's range of slots: its first slot, and the slot after its last.
    pub slots: [u16; 2],
    /// The voters, the preferred leader first.
    pub voters: Vec<u64>,
}

/// A Raft group, as the cluster config and one of its replicas describe it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShardInfo {
    /// The group id; 0 is the metadata group.
    pub group: u32,
    /// The shard's range of slots: its first slot, and the slot after its last. Null for the
    /// metadata group.
    pub slots: Option<[u16; 2]>,
    /// The voters in the cluster config, the preferred leader first.
    pub voters: Vec<u64>,
    /// The target voters of a move in progress.
    pub moving: Option<Vec<u64>>,
    /// Whether the planner skips the shard.
    pub frozen: bool,
    /// Whether a repair of the shard is unfinished.
    #[serde(default)]
    pub repairing: bool,
    /// The split in progress.
    pub splitting: Option<PendingSplit>,
    /// The shard from which this one was split off.
    pub parent: Option<u32>,
    /// The size that the shard's leader last reported; null for the metadata group.
    pub size_bytes: Option<u64>,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// The voters according to the group's own Raft membership, as opposed to the cluster config.
    pub voters_in_force: Vec<u64>,
    /// The replicas that do not vote.
    pub learners: Vec<u64>,
    /// The index of the last log entry that the responding node has applied. If that node does not
    /// hold the shard, it reports the index of a replica that it asked.
    pub applied: Option<u64>,
    /// How far each replica is behind the leader; empty if the leader did not respond.
    #[serde(default)]
    pub lag: Vec<ReplicaLag>,
}

/// How far one replica is behind its leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaLag {
    /// The replica's node.
    pub node: u64,
    /// The number of log entries that the replica lacks.
    pub entries: u64,
}

/// A shard split in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PendingSplit {
    /// The new shard.
    pub to: u32,
    /// The range of slots that move to the new shard: the first of them, and the slot after the
    /// last.
    pub slots: [u16; 2],
}

/// All Raft groups of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/cluster-shards/v1", rename_all = "camelCase")]
pub struct ShardList {
    /// The version of the cluster config.
    pub epoch: u64,
    /// The groups, the metadata group first.
    pub shards: Vec<ShardInfo>,
}

/// One Raft group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/shard/v1", rename_all = "camelCase")]
pub struct ShardResponse {
    /// The group.
    #[serde(flatten)]
    pub shard: ShardInfo,
    /// In the response to a change: whether the change was only simulated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
}

/// A request to transfer a shard's leadership, or to freeze the shard so that the planner skips it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangeShardRequest {
    /// The voter that should lead.
    pub leader: Option<u64>,
    /// Whether the planner should skip the shard.
    #[serde(default, deserialize_with = "super::non_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub frozen: Option<bool>,
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// The severity of a Raft group's condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum GroupHealth {
    /// No action is needed.
    Good,
    /// The group is available, but less fault-tolerant or slower than it should be.
    Degraded,
    /// The group is unavailable.
    Down,
}

impl std::fmt::Display for GroupHealth {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Writes the name that JSON uses.
        self.serialize(out)
    }
}

/// A diagnosis of a Raft group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/explanation/v1", rename_all = "camelCase")]
pub struct ShardExplanation {
    /// The group id.
    pub group: u32,
    /// A stable code for the most serious finding, such as `no_quorum` or `healthy`.
    pub verdict: String,
    /// The severity of the verdict.
    pub health: GroupHealth,
    /// The observations that support the verdict, one sentence each.
    pub evidence: Vec<String>,
    /// What the operator should do next, if anything.
    pub next: Option<String>,
    /// The node that made the diagnosis: the responding node, or a replica that it asked.
    pub answered_by: u64,
}

/// A request to move slots to a new shard; by default the upper half.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SplitShardRequest {
    /// The first slot to move. Requires `lastSlot`.
    pub first_slot: Option<u16>,
    /// The last slot to move, inclusive. Requires `firstSlot`.
    pub last_slot: Option<u16>,
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of a split.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/shard-split/v1", rename_all = "camelCase")]
pub struct ShardSplit {
    /// The shard that is split.
    pub group: u32,
    /// The new shard.
    pub to: u32,
    /// The old and the new shard once the split has finished.
    pub after: [ShardPlacement; 2],
    /// False if these slots had already been split off.
    pub changed: bool,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}

/// A change of a group's voters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShardMove {
    /// The group id.
    pub group: u32,
    /// The current voters.
    pub from: Vec<u64>,
    /// The target voters.
    pub to: Vec<u64>,
}

/// One step of the rebalancing plan.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum PlanStep {
    /// Changes the voters of a group.
    Move(ShardMove),
    /// Splits a shard in two.
    Split {
        /// The shard's group.
        split: u32,
    },
    /// Removes a node that no longer hosts replicas.
    Remove {
        /// The node's id.
        remove: u64,
    },
}

/// The rebalancing plan: the moves that are in progress, and all further steps that are planned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/plan/v1", rename_all = "camelCase")]
pub struct RebalancePlan {
    /// The version of the cluster config.
    pub epoch: u64,
    /// Whether planned moves start automatically.
    pub rebalance: bool,
    /// The moves in progress.
    pub moving: Vec<ShardMove>,
    /// The steps that are still planned.
    pub moves: Vec<PlanStep>,
}

/// A request to start the next moves.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplyPlanRequest {
    /// Refuse the request if the cluster config has changed since this epoch.
    pub epoch: Option<u64>,
}

/// The moves that were started.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/plan-applied/v1", rename_all = "camelCase")]
pub struct AppliedPlan {
    /// The version of the cluster config.
    pub epoch: u64,
    /// The moves.
    pub moves: Vec<PlanStep>,
}

/// A request to repair the shards that have lost their quorum.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RepairRequest {
    /// The nodes to remove permanently. This must list all unreachable nodes. If it is empty,
    /// nothing is changed.
    pub remove: BTreeSet<u64>,
    /// The shards that may start empty if there is no copy of them.
    pub accept_loss: BTreeSet<u32>,
}

/// What a repair removes and restarts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/repair/v1", rename_all = "camelCase")]
pub struct RepairPlan {
    /// The unreachable nodes.
    pub lost_nodes: BTreeSet<u64>,
    /// The shards that have no quorum without the unreachable nodes.
    pub shards: Vec<RepairedShard>,
    /// Whether the repair was started.
    pub started: bool,
}

/// Where one lost shard restarts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepairedShard {
    /// The shard's Raft group.
    pub group: u32,
    /// The node that restarts it.
    pub node: u64,
    /// What that node restarts it from.
    pub source: RepairedShardSource,
    /// If the shard restarts from a backup: the time after which its writes are lost (RFC 3339).
    pub backup_at: Option<String>,
}

/// What a lost shard restarts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RepairedShardSource {
    /// A surviving replica. The last writes before the failure may be lost.
    Replica,
    /// A backup and its log archive.
    Backup,
    /// The shard restarts empty. Its users and conversations are lost.
    Empty,
}
