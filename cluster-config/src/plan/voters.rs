//! Computes the desired voters of one group from its current voters, with as few changes as
//! possible.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{to_set, width_load};
use crate::size::{TOLERANCE_DIVISOR, small_shard_bytes};
use crate::zones::can_avoid_zone_majority;
use crate::{Capacity, ClusterConfig, GroupId, Node, NodeId, NodeState};

/// The load of one replica of a small shard of average width. A shard's width is its number of
/// slots.
///
/// A small shard's load is proportional to its width, which predicts its traffic and its growth. A
/// larger shard has additional load for each byte beyond the size of a small shard.
pub(super) const SMALL_SHARD_LOAD: u128 = 1_000_000;

/// The load that the shards put on the nodes that vote in them. The metadata group is not counted,
/// because its load is negligible.
pub(super) struct NodeLoads<'a> {
    nodes: &'a BTreeMap<NodeId, Node>,
    shard_loads: BTreeMap<GroupId, Load>,
    /// For each node, the total load of the shards in which it votes.
    totals: BTreeMap<NodeId, Load>,
}

/// The load of one replica, or of all replicas on one node.
#[derive(Clone, Copy, Default)]
struct Load {
    total: u128,
    /// The part of `total` that comes from the size of the data, and so changes with time.
    of_bytes: u128,
}

impl<'a> NodeLoads<'a> {
    pub(super) fn from_config(config: &'a ClusterConfig) -> NodeLoads<'a> {
        let small = small_shard_bytes(&config.settings);
        let mut loads = NodeLoads {
            nodes: &config.nodes,
            shard_loads: BTreeMap::new(),
            totals: BTreeMap::new(),
        };
        for (group, shard) in &config.shards {
            let further_bytes = u128::from(shard.planned_bytes.saturating_sub(small));
            let of_bytes = further_bytes * SMALL_SHARD_LOAD / u128::from(small);
            let total = width_load(config, shard) + of_bytes;
            loads.shard_loads.insert(*group, Load { total, of_bytes });
            loads.record_move(*group, &BTreeSet::new(), &to_set(config.target_voters(*group)));
        }
        loads
    }

    /// Returns the load of one replica of `group`.
    pub(super) fn shard_load(&self, group: GroupId) -> u128 {
        self.shard_loads.get(&group).map_or(SMALL_SHARD_LOAD, |load| load.total)
    }

    pub(super) fn are_all_shards_small_and_equal(&self) -> bool {
        self.shard_loads.values().all(|load| load.total == SMALL_SHARD_LOAD)
    }

    pub(super) fn smallest_shard_load(&self) -> u128 {
        self.shard_loads.values().map(|load| load.total).min().unwrap_or(SMALL_SHARD_LOAD)
    }

    /// Updates the loads for a shard whose voters change from `from` to `to`.
    pub(super) fn record_move(
        &mut self,
        group: GroupId,
        from: &BTreeSet<NodeId>,
        to: &BTreeSet<NodeId>,
    ) {
        let load = self.shard_loads.get(&group).copied().unwrap_or_default();
        for id in from.difference(to) {
            let totals = self.totals.entry(*id).or_default();
            totals.total -= load.total;
            totals.of_bytes -= load.of_bytes;
        }
        for id in to.difference(from) {
            let totals = self.totals.entry(*id).or_default();
            totals.total += load.total;
            totals.of_bytes += load.of_bytes;
        }
    }

    fn state(&self, id: NodeId) -> Option<NodeState> {
        self.nodes.get(&id).map(|node| node.state)
    }

    /// Returns whether a node may remain a voter.
    fn may_stay(&self, id: NodeId) -> bool {
        use NodeState::{Draining, Joining, Ready};
        matches!(self.state(id), Some(Ready | Draining | Joining))
    }

    pub(super) fn ready(&self) -> impl Iterator<Item = NodeId> {
        let ready = self.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready);
        ready.map(|(id, _)| *id)
    }

    /// Returns the nodes that may become voters of a group that lacks one.
    fn candidates(&self) -> impl Iterator<Item = NodeId> {
        self.ready().filter(|id| !self.nodes[id].cannot_receive())
    }

    /// Returns whether the ready node `id` may receive a replica in an optional move, that is, one
    /// where the replica could also stay where it is.
    pub(super) fn has_space(&self, id: NodeId) -> bool {
        let node = &self.nodes[&id];
        node.capacity == Capacity::Available && !node.cannot_receive()
    }

    /// If a voter in `to` has a full disk, replaces it with a node that has enough space, provided
    /// that zone diversity allows it. At most one voter is replaced.
    pub(super) fn relieve_full_voter(&self, group: GroupId, to: &mut BTreeSet<NodeId>) {
        let conflicts = self.zone_conflicts(to);
        let swaps = self.swaps(to).filter(|(out, id)| {
            self.nodes[out].capacity == Capacity::Full
                && self.zone_conflicts(&swapped(to, *out, *id)) <= conflicts
        });
        let best = swaps.min_by_key(|(out, id)| {
            (self.load(*id, self.shard_load(group)), *id, self.load(*out, 0), *out)
        });
        if let Some((out, id)) = best {
            *to = swapped(to, out, id);
        }
    }

    /// Returns every possible swap: each pair of a voter in `to` and another node that has disk
    /// space for a replica.
    fn swaps(&self, to: &BTreeSet<NodeId>) -> impl Iterator<Item = (NodeId, NodeId)> {
        to.iter().flat_map(move |out| {
            let free = self.ready().filter(move |id| !to.contains(id) && self.has_space(*id));
            free.map(move |id| (*out, id))
        })
    }

    /// Returns the desired number of voters. It is always odd, and is 1 if there are fewer than
    /// three nodes.
    ///
    /// The number follows the number of nodes, up to `max`. Joining nodes count, and so do current
    /// voters that are lost, since both may be available soon. However, the result never exceeds
    /// the number of current voters plus the number of nodes that can be added now.
    ///
    /// If one zone would hold a majority of that many voters, and a smaller number avoids that, the
    /// smaller number is returned.
    fn desired_count(&self, current: &BTreeSet<NodeId>, max: u32) -> usize {
        let counts = |id: &&NodeId| {
            self.may_stay(**id) || self.state(**id) == Some(NodeState::Lost) && current.contains(id)
        };
        let nodes = self.nodes.keys().filter(counts).count();
        let others = self.candidates().filter(|id| !current.contains(id)).count();
        let count = round_down_to_odd(nodes.min(max as usize));
        let count = round_down_to_odd(count.min(current.len() + others));
        let eligible = || {
            let others = self.candidates().filter(|id| !current.contains(id));
            current.iter().filter(counts).copied().chain(others).map(|id| &self.nodes[&id])
        };
        let mut odd_counts = (3..=count).rev().step_by(2);
        odd_counts.find(|count| can_avoid_zone_majority(eligible(), *count)).unwrap_or(count)
    }

    /// Returns the desired voters of a group with the given current voters.
    pub(super) fn desired_voters(
        &self,
        group: GroupId,
        current: &BTreeSet<NodeId>,
        max: u32,
    ) -> BTreeSet<NodeId> {
        let shard_load = self.shard_load(group);
        let count = self.desired_count(current, max);
        let mut to: BTreeSet<NodeId> =
            current.iter().copied().filter(|id| self.may_stay(*id)).collect();
        while to.len() > count {
            self.remove_worst(&mut to);
        }
        while to.len() < count {
            let Some(next) = self.best_candidate(&to, shard_load) else { break };
            to.insert(next);
        }
        // A voter that is leaving or lost stays if no node can replace it. Prefer to keep a leaving
        // voter over a lost one, because a leaving node is still reachable.
        let mut departing: Vec<NodeId> = current.difference(&to).copied().collect();
        departing.retain(|id| !self.may_stay(*id) && self.nodes.contains_key(id));
        departing.sort_by_key(|id| (self.state(*id) == Some(NodeState::Lost), *id));
        let missing = count.saturating_sub(to.len());
        to.extend(departing.into_iter().take(missing));
        self.spread_over_zones(&mut to, shard_load);
        to
    }

    /// Returns the best node to add. The criteria, in order, are the most disk capacity, the least
    /// used zone, the lowest weighted load and the lowest id.
    fn best_candidate(&self, to: &BTreeSet<NodeId>, shard_load: u128) -> Option<NodeId> {
        self.candidates().filter(|id| !to.contains(id)).min_by_key(|id| {
            (self.nodes[id].capacity, self.zone_peers(*id, to), self.load(*id, shard_load), *id)
        })
    }

    /// Removes the worst voter from `to`. Leaving and lost nodes go first. The further criteria, in
    /// order, are the most used zone, the highest weighted load and the highest id. Unlike
    /// `best_candidate`, this ignores disk capacity.
    fn remove_worst(&self, to: &mut BTreeSet<NodeId>) {
        let worst = to.iter().copied().max_by_key(|id| {
            (!self.may_stay(*id), self.zone_peers(*id, to), self.load(*id, 0), *id)
        });
        let worst = worst.expect("only called with too many voters");
        to.remove(&worst);
    }

    /// Replaces voters in `to` that share a zone with other voters, one at a time, as long as each
    /// replacement reduces the number of zone conflicts.
    fn spread_over_zones(&self, to: &mut BTreeSet<NodeId>, shard_load: u128) {
        while let Some((out, id)) = self.best_swap(to, shard_load) {
            to.remove(&out);
            to.insert(id);
        }
    }

    fn best_swap(&self, to: &BTreeSet<NodeId>, shard_load: u128) -> Option<(NodeId, NodeId)> {
        let conflicts = self.zone_conflicts(to);
        if conflicts == 0 {
            return None;
        }
        let swaps = self.swaps(to);
        let after = |(out, id): &(NodeId, NodeId)| self.zone_conflicts(&swapped(to, *out, *id));
        let better = swaps.map(|swap| (after(&swap), swap)).filter(|(after, _)| *after < conflicts);
        let best = better.min_by_key(|(after, (out, id))| {
            (*after, self.load(*id, shard_load), *id, Reverse(self.load(*out, 0)), *out)
        });
        best.map(|(_, swap)| swap)
    }

    /// Returns the number of voter pairs that share a zone. Any swap that lowers this number is
    /// worth the cost of moving a replica.
    pub(super) fn zone_conflicts(&self, to: &BTreeSet<NodeId>) -> usize {
        to.iter().map(|id| self.zone_peers(*id, to)).sum::<usize>() / 2
    }

    /// Returns how many other nodes of `to` are in the zone of `id`. A node without a zone is its
    /// own failure domain.
    fn zone_peers(&self, id: NodeId, to: &BTreeSet<NodeId>) -> usize {
        let zone = |id: NodeId| self.nodes.get(&id).and_then(|node| node.zone.as_deref());
        let Some(own_zone) = zone(id) else { return 0 };
        to.iter().filter(|other| **other != id && zone(**other) == Some(own_zone)).count()
    }

    /// Returns the node's load plus `more`, divided by its weight.
    pub(super) fn load(&self, id: NodeId, more: u128) -> u128 {
        self.per_weight(id, self.totals.get(&id).map_or(0, |totals| totals.total) + more)
    }

    /// Returns the [load](Self::load) that another node must stay below when it takes over a
    /// replica from `id`.
    ///
    /// The limit is the load of `id` minus a margin. Without the margin, a small change in shard
    /// sizes could make the planner move the replica back.
    ///
    /// Part of a node's load comes from the sizes of its shards in bytes. The margin is that part
    /// divided by `TOLERANCE_DIVISOR`. Small shards add nothing to the margin, because their load
    /// does not depend on their size.
    pub(super) fn receiver_limit(&self, id: NodeId) -> u128 {
        let Load { total, of_bytes } = self.totals.get(&id).copied().unwrap_or_default();
        self.per_weight(id, total - of_bytes / u128::from(TOLERANCE_DIVISOR))
    }

    /// Divides `load` by the node's weight.
    ///
    /// Returns zero while fewer than three nodes are ready. In such a cluster each shard has one
    /// voter, so spreading the shards would make each of the two nodes a single point of failure.
    /// With all loads at zero, nothing is rebalanced, and replicas that must move all go to the
    /// node with the lowest id.
    fn per_weight(&self, id: NodeId, load: u128) -> u128 {
        if self.ready().nth(2).is_none() {
            return 0;
        }
        load / u128::from(self.nodes.get(&id).map_or(1, |node| node.weight.max(1)))
    }
}

/// Returns `to` with `out` replaced by `id`.
pub(super) fn swapped(to: &BTreeSet<NodeId>, out: NodeId, id: NodeId) -> BTreeSet<NodeId> {
    to.iter().copied().filter(|voter| *voter != out).chain([id]).collect()
}

/// Returns the largest odd number up to `max`, and at least 1. An even number of voters would
/// tolerate no more failures than one voter fewer.
fn round_down_to_odd(max: usize) -> usize {
    if max < 3 { 1 } else { max - (1 - max % 2) }
}
