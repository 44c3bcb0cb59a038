//! Decides which shard to split, and where.
//!
//! Each Raft group adds a fixed cost to every round of replication, and a split cannot be undone.
//! So a cluster should have no more shards than it needs. There are four reasons for a split, and
//! each has a limit:
//!
//! - **Size.** A shard is larger than the split threshold. A scan of the shard must confirm the
//!   size, and each half must have at least a quarter of the threshold. The number of splits is
//!   therefore bounded by the amount of data, however large a single conversation is.
//! - **Nodes.** There are fewer shards than ready nodes, and every ready node should lead a shard.
//! - **Load.** A shard is busy. It is split only if both halves would be busy, and if the new shard
//!   can get a Raft thread or a node of its own.
//! - **Balance.** A node leads much more than its share of the slots. Moves are tried first, and
//!   these splits stop at three shards for each node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::balance::eligible_leaders;
use super::{PlanLimits, has_departing_voter, plan, to_set};
use crate::{
    ClusterConfig, Command, GroupId, Halves, NodeId, NodeState, SHARDS_MAX, SLOTS, Shard, ShardLoad,
};

/// When a shard is split by size, each half must have at least the split threshold divided by this
/// number.
const HALF_MIN_DIVISOR: u64 = 4;
/// With fewer replicas per node than this, the planner cannot balance the nodes' bytes.
const REPLICAS_PER_NODE_MIN: usize = 4;
/// While there are fewer than `REPLICAS_PER_NODE_MIN` replicas per node, the split threshold is
/// divided by this number, so that shards are split sooner.
const FEW_SHARDS_DIVISOR: u64 = 8;
/// A node may lead up to this percentage of its fair share of the slots. Leading more than that can
/// cause a shard to be split.
const LED_PERCENT_MAX: u64 = 125;
/// No shard is split for balance once there are this many shards per node. The limit is needed
/// because zones and weights can make a balance impossible, however narrow the shards are.
const SHARDS_PER_NODE_MAX: usize = 3;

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
    /// Returns the size above which a shard is split, or `None` if automatic splits are off.
    ///
    /// This is normally the setting `shard_split_bytes`. It is lower while the cluster has too few
    /// shards for its nodes.
    pub fn split_threshold(&self) -> Option<u64> {
        let bytes = Some(self.settings.shard_split_bytes).filter(|bytes| *bytes > 0)?;
        let ready = self.ready_nodes().count();
        let replicas = self.shards.len() * self.replication as usize;
        let has_few_shards =
            ready > self.replication as usize && replicas < ready * REPLICAS_PER_NODE_MIN;
        Some(if has_few_shards { bytes / FEW_SHARDS_DIVISOR } else { bytes })
    }

    /// If the size of `group` exceeds the setting `shard_split_bytes`, returns the reason why it
    /// cannot be split. Temporary obstacles, which go away by waiting, are not reported.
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

/// Returns the next automatic split, unless a split is already in progress.
///
/// A shard is not split while it is moving, while it must move because a voter is leaving or lost,
/// or while one of its voters is unreachable.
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
        .or_else(|| first_with(&|shard| boundary_by_load(config, shard)))
        .or_else(|| split_for_balance(config, &splittable))?;
    Some(Command::SplitShard { group, slots, if_epoch: config.epoch })
}

fn boundary_by_size(shard: &Shard, threshold: u64) -> Option<u16> {
    let halves = halves_if_above(shard, threshold)?;
    is_even(shard, halves, threshold).then_some(halves.boundary)
}

/// Returns the boundary that halves `shard`, if there are fewer shards than nodes and `shard` is
/// one of the widest, that is, one of those with the most slots.
///
/// If no such shard can be split right now, the planner waits rather than splitting a narrower one.
/// That keeps the shards' widths even, in whatever order the nodes join.
fn boundary_for_nodes(config: &ClusterConfig, shard: &Shard) -> Option<u16> {
    let nodes_provided_for = config.shards.len().max(config.bootstrap_nodes as usize);
    // Do not split if rebalancing is off, because the new shard is only useful if it can be moved
    // to another node.
    if config.ready_nodes().count() <= nodes_provided_for || !config.settings.rebalance {
        return None;
    }
    let widths = config.shards.values().filter(|it| !it.frozen).map(|it| it.slots.len());
    // Split only one of the widest shards, meaning those with more than three quarters as many
    // slots as the very widest. With this margin, a shard that is just one slot narrower still
    // qualifies, but a shard that was already halved does not.
    let is_wide = shard.slots.len() * 4 > widths.max()? * 3;
    Some(shard.slots.start.midpoint(shard.slots.end)).filter(|at| is_wide && is_inside(shard, *at))
}

fn boundary_by_load(config: &ClusterConfig, shard: &Shard) -> Option<u16> {
    let ShardLoad { boundary, threads } = shard.load?;
    // Every replica applies every message. So a split that stays on the same nodes only helps if
    // each of those nodes has an idle Raft thread for the new shard.
    let has_idle_thread = shard.replicas.iter().all(|node| {
        let held = config.shards.values().filter(|it| it.replicas.contains(node));
        held.count() < threads as usize
    });
    let has_idle_node =
        config.settings.rebalance && config.shards.len() < config.ready_nodes().count();
    (is_inside(shard, boundary) && (has_idle_thread || has_idle_node)).then_some(boundary)
}

/// Returns a split that relieves the node that leads the most slots, if that node leads far more
/// than its fair share. The split takes a third of the slots off the widest shard that the node
/// leads.
///
/// Splitting into halves would leave all shards about equally wide. Equal shards are hard to
/// balance: for example, 24 of them cannot be spread evenly over 21 nodes. Shards of different
/// widths can be combined in more ways, so fewer splits are needed.
fn split_for_balance(
    config: &ClusterConfig,
    splittable: &[(&GroupId, &Shard)],
) -> Option<(GroupId, Range<u16>)> {
    if !may_split_for_balance(config) {
        return None;
    }
    let node = most_overloaded_leader(config)?;
    let can_pass_on = |shard: &Shard| {
        shard.replicas.first() == Some(&node)
            && eligible_leaders(config, &to_set(&shard.replicas)).len() > 1
    };
    let led = splittable.iter().filter(|(_, shard)| can_pass_on(shard));
    let (group, shard) = led.min_by_key(|(group, shard)| (Reverse(shard.slots.len()), **group))?;
    let boundary = shard.slots.end - (shard.slots.end - shard.slots.start) / 3;
    // A split cannot be undone, so it waits until moves cannot improve the balance any further.
    let is_settled = || {
        config.shards.values().all(|shard| shard.moving.is_none())
            && plan(config, PlanLimits::default()).is_empty()
    };
    (is_inside(shard, boundary) && is_settled()).then_some((**group, boundary..shard.slots.end))
}

fn may_split_for_balance(config: &ClusterConfig) -> bool {
    let nodes = config.nodes.len();
    // Do not split while a node is draining or lost. That node may return, which would end the
    // imbalance without a split.
    let are_all_ready = config.ready_nodes().count() == nodes;
    config.settings.rebalance
        && are_all_ready
        && !has_initial_layout(config)
        && (nodes..nodes * SHARDS_PER_NODE_MAX).contains(&config.shards.len())
}

/// Returns whether the cluster still has its initial layout: as many nodes as it was bootstrapped
/// with, and the shards that were chosen for that many nodes.
///
/// Replacing a node does not change the result. Otherwise a replacement could cause a split, which
/// cannot be undone.
fn has_initial_layout(config: &ClusterConfig) -> bool {
    let widths = || config.shards.values().map(|shard| shard.slots.len());
    // The shards of a new cluster differ by at most one slot.
    let are_equally_wide =
        widths().max().zip(widths().min()).is_some_and(|(max, min)| max - min <= 1);
    let has_first_nodes = config.last_node.0 <= u64::from(config.bootstrap_nodes);
    config.nodes.len() == config.bootstrap_nodes as usize && (has_first_nodes || are_equally_wide)
}

/// Returns the node that leads the most slots relative to its weight. Returns `None` unless that
/// node leads more than [`LED_PERCENT_MAX`] percent of its fair share of the slots.
///
/// Fair shares are divided only among the nodes that may lead some shard. For example, a node
/// outside the leader zone gets no share.
fn most_overloaded_leader(config: &ClusterConfig) -> Option<NodeId> {
    let mut eligible = BTreeSet::new();
    let mut led_slots = BTreeMap::<NodeId, u64>::new();
    for shard in config.shards.values() {
        eligible.extend(eligible_leaders(config, &to_set(&shard.replicas)));
        *led_slots.entry(*shard.replicas.first()?).or_default() += shard.slots.len() as u64;
    }
    let weight = |id: &NodeId| config.nodes.get(id).map_or(1, |it| u64::from(it.weight.max(1)));
    let total_weight: u64 = eligible.iter().map(weight).sum();
    let percentages = led_slots.iter().map(|(id, slots)| {
        ((100 * slots * total_weight).div_ceil(u64::from(SLOTS) * weight(id)), *id)
    });
    percentages.max().filter(|(percent, _)| *percent > LED_PERCENT_MAX).map(|(_, id)| id)
}

/// Returns the shard's halves if the shard is larger than `bytes`. Both the shard's current size
/// and the size that its last scan measured must exceed `bytes`.
fn halves_if_above(shard: &Shard, bytes: u64) -> Option<Halves> {
    shard.size.halves.filter(|halves| halves.total_bytes().min(shard.size.bytes) > bytes)
}

fn is_even(shard: &Shard, halves: Halves, threshold: u64) -> bool {
    is_inside(shard, halves.boundary) && halves.smaller_bytes() >= threshold / HALF_MIN_DIVISOR
}

fn is_inside(shard: &Shard, boundary: u16) -> bool {
    shard.slots.start < boundary && boundary < shard.slots.end
}
