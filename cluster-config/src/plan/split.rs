//! Decides which shard to split, and where.
//!
//! Each Raft group has a fixed cost per round, and a split cannot be undone. So a cluster has as few
//! shards as it needs, and each reason for a split has a bound:
//!
//! - **Size.** A scan must confirm the size, and each half must get a quarter of the threshold. That
//!   bounds the splits by the amount of data, however large one conversation is.
//! - **Nodes.** Every ready node should lead a shard.
//! - **Load.** Both halves must be busy, and the new one must get a thread or a node of its own.

use std::cmp::Reverse;

use super::has_departing_voter;
use crate::{
    ClusterConfig, Command, GroupId, Halves, NodeId, NodeState, SHARDS_MAX, Shard, ShardLoad,
};

/// Each half of a split by size has at least the threshold divided by this.
const HALF_MIN_DIVISOR: u64 = 4;
/// With fewer replicas per node than this, the planner cannot balance the nodes' bytes.
const REPLICAS_PER_NODE_MIN: usize = 4;
/// The threshold is divided by this while there are too few replicas per node.
const FEW_SHARDS_DIVISOR: u64 = 8;

/// Why a shard that exceeds the setting `shard_split_bytes` is not split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitObstacle {
    /// The cluster has [`SHARDS_MAX`] shards.
    ShardLimit,
    /// Most of the shard's bytes are in one slot.
    LargeSlot,
    /// An operator has frozen the shard.
    Frozen,
}

impl ClusterConfig {
    /// Returns the size above which a shard is split, or `None` if automatic splits are off. It is
    /// below the setting while the cluster has too few shards for its nodes.
    pub fn split_threshold(&self) -> Option<u64> {
        let bytes = Some(self.settings.shard_split_bytes).filter(|bytes| *bytes > 0)?;
        let ready = self.ready_nodes().count();
        let replicas = self.shards.len() * self.replication as usize;
        let has_few_shards =
            ready > self.replication as usize && replicas < ready * REPLICAS_PER_NODE_MIN;
        Some(if has_few_shards { bytes / FEW_SHARDS_DIVISOR } else { bytes })
    }

    /// Returns what keeps `group` from being split, if it exceeds the setting `shard_split_bytes`
    /// and waiting does not help.
    pub fn split_obstacle(&self, group: GroupId) -> Option<SplitObstacle> {
        let shard = self.shards.get(&group)?;
        let threshold = self.split_threshold()?;
        let halves = halves_if_above(shard, self.settings.shard_split_bytes)?;
        if !is_even(shard, halves, threshold) {
            Some(SplitObstacle::LargeSlot)
        } else if self.planned_shard_count() >= SHARDS_MAX as usize {
            Some(SplitObstacle::ShardLimit)
        } else {
            shard.frozen.then_some(SplitObstacle::Frozen)
        }
    }

    fn ready_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready).map(|(id, _)| *id)
    }
}

/// Returns the next automatic split, unless one is in progress. Does not split a shard that moves or
/// must move, or has a voter that is not reachable.
pub fn plan_split(
    config: &ClusterConfig,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Option<Command> {
    let threshold = config.split_threshold()?;
    let is_splitting = config.shards.values().any(|shard| shard.splitting.is_some());
    if is_splitting || config.shards.len() >= SHARDS_MAX as usize {
        return None;
    }
    let can_split = |(group, shard): &(&GroupId, &Shard)| {
        !shard.is_pinned()
            && shard.moving.is_none()
            && !has_departing_voter(config, **group)
            && shard.replicas.iter().all(|node| is_reachable(*node))
    };
    let mut splittable: Vec<_> = config.shards.iter().filter(can_split).collect();
    splittable.sort_by_key(|(group, shard)| (Reverse(shard.size.bytes), **group));
    let first_with = |boundary: &dyn Fn(&Shard) -> Option<u16>| {
        splittable
            .iter()
            .find_map(|(group, shard)| Some((**group, boundary(shard)?..shard.slots.end)))
    };
    let (group, slots) = first_with(&|shard| boundary_by_size(shard, threshold))
        .or_else(|| first_with(&|shard| boundary_for_nodes(config, shard)))
        .or_else(|| first_with(&|shard| boundary_by_load(config, shard)))?;
    Some(Command::SplitShard { group, slots, if_epoch: config.epoch })
}

fn boundary_by_size(shard: &Shard, threshold: u64) -> Option<u16> {
    let halves = halves_if_above(shard, threshold)?;
    is_even(shard, halves, threshold).then_some(halves.boundary)
}

/// Halves one of the widest shards while there are fewer shards than nodes. Waiting for such a
/// shard keeps the shards even, in whatever order the nodes join.
fn boundary_for_nodes(config: &ClusterConfig, shard: &Shard) -> Option<u16> {
    let nodes_provided_for = config.shards.len().max(config.bootstrap_nodes as usize);
    // The new shard is of use only if it can be moved.
    if config.ready_nodes().count() <= nodes_provided_for || !config.settings.rebalance {
        return None;
    }
    let widths = config.shards.values().filter(|it| !it.frozen).map(|it| it.slots.len());
    // Equal shards differ by a slot, and a halved one by half, so three quarters separates them.
    let is_wide = shard.slots.len() * 4 > widths.max()? * 3;
    Some(shard.slots.start.midpoint(shard.slots.end)).filter(|at| is_wide && is_inside(shard, *at))
}

fn boundary_by_load(config: &ClusterConfig, shard: &Shard) -> Option<u16> {
    let ShardLoad { boundary, threads } = shard.load?;
    // Every replica applies every message, so all of them need the thread.
    let has_idle_thread = shard.replicas.iter().all(|node| {
        let held = config.shards.values().filter(|it| it.replicas.contains(node));
        held.count() < threads as usize
    });
    let has_idle_node =
        config.settings.rebalance && config.shards.len() < config.ready_nodes().count();
    (is_inside(shard, boundary) && (has_idle_thread || has_idle_node)).then_some(boundary)
}

/// Returns the shard's halves if both its current size and its last scan exceed `bytes`.
fn halves_if_above(shard: &Shard, bytes: u64) -> Option<Halves> {
    shard.size.halves.filter(|halves| halves.total_bytes().min(shard.size.bytes) > bytes)
}

fn is_even(shard: &Shard, halves: Halves, threshold: u64) -> bool {
    is_inside(shard, halves.boundary) && halves.smaller_bytes() >= threshold / HALF_MIN_DIVISOR
}

fn is_inside(shard: &Shard, boundary: u16) -> bool {
    shard.slots.start < boundary && boundary < shard.slots.end
}
