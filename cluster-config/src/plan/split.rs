//! Decides which shard to split because of its size, and where.
//!
//! A split cannot be undone, so it needs a scan that confirms the size, and must leave a quarter of
//! the threshold in each half. That bounds the number of splits by the amount of data, however
//! large one conversation is.

use std::cmp::Reverse;

use super::has_departing_voter;
use crate::{ClusterConfig, Command, GroupId, Halves, NodeId, NodeState, SHARDS_MAX, Shard};

/// Each half of a split has at least the threshold divided by this.
const HALF_MIN_DIVISOR: u64 = 4;
/// With fewer replicas per node than this, the planner cannot balance the nodes.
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
    /// Returns the size above which a shard is split, or `None` if splitting by size is off. It is
    /// below the setting while the cluster has too few shards for its nodes.
    pub fn split_threshold(&self) -> Option<u64> {
        let bytes = Some(self.settings.shard_split_bytes).filter(|bytes| *bytes > 0)?;
        let ready = self.nodes.values().filter(|node| node.state == NodeState::Ready).count();
        let replicas = self.shards.len() * self.replication as usize;
        let has_few_shards =
            ready > self.replication as usize && replicas < ready * REPLICAS_PER_NODE_MIN;
        Some(if has_few_shards { bytes / FEW_SHARDS_DIVISOR } else { bytes })
    }

    /// Returns what keeps `group` from being split, if it exceeds the setting `shard_split_bytes`
    /// and waiting does not help.
    pub fn split_obstacle(&self, group: GroupId) -> Option<SplitObstacle> {
        let (shard, threshold) = (self.shards.get(&group)?, self.split_threshold()?);
        let halves = halves_if_above(shard, self.settings.shard_split_bytes)?;
        obstacle(self, shard, halves, threshold)
    }
}

/// Returns the command that splits the largest shard above the threshold, unless a split is in
/// progress. Skips a shard that moves or must move, or has a voter that is not reachable.
pub fn plan_split(
    config: &ClusterConfig,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Option<Command> {
    let threshold = config.split_threshold()?;
    let is_splitting = config.shards.values().any(|shard| shard.splitting.is_some());
    if is_splitting {
        return None;
    }
    let candidates = config.shards.iter().filter_map(|(group, shard)| {
        let halves = halves_if_above(shard, threshold)?;
        let can_split = obstacle(config, shard, halves, threshold).is_none()
            && shard.moving.is_none()
            && !has_departing_voter(config, *group)
            && shard.replicas.iter().all(|node| is_reachable(*node));
        can_split.then_some((*group, shard.size.bytes, halves.boundary..shard.slots.end))
    });
    let (group, _, slots) = candidates.min_by_key(|(group, bytes, _)| (Reverse(*bytes), *group))?;
    Some(Command::SplitShard { group, slots, if_epoch: config.epoch })
}

/// Returns the shard's halves if both its current size and its last scan exceed `bytes`.
fn halves_if_above(shard: &Shard, bytes: u64) -> Option<Halves> {
    shard.size.halves.filter(|halves| halves.total_bytes().min(shard.size.bytes) > bytes)
}

fn obstacle(
    config: &ClusterConfig,
    shard: &Shard,
    halves: Halves,
    threshold: u64,
) -> Option<SplitObstacle> {
    let is_inside = shard.slots.start < halves.boundary && halves.boundary < shard.slots.end;
    if !is_inside || halves.smaller_bytes() < threshold / HALF_MIN_DIVISOR {
        Some(SplitObstacle::LargeSlot)
    } else if config.planned_shard_count() >= SHARDS_MAX as usize {
        Some(SplitObstacle::ShardLimit)
    } else {
        shard.frozen.then_some(SplitObstacle::Frozen)
    }
}
