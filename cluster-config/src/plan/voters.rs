//! Computes the desired voters of one group from its current voters, with as few changes as
//! possible.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::{ClusterConfig, Node, NodeId, NodeState};

/// The number of shards in which each node votes. The metadata group is not counted, because its
/// load is negligible.
pub(super) struct VoteCounts<'a> {
    pub(super) nodes: &'a BTreeMap<NodeId, Node>,
    pub(super) count: BTreeMap<NodeId, u64>,
}

impl<'a> VoteCounts<'a> {
    pub(super) fn from_config(config: &'a ClusterConfig) -> VoteCounts<'a> {
        let mut count: BTreeMap<NodeId, u64> = config.nodes.keys().map(|id| (*id, 0)).collect();
        for group in config.shards.keys() {
            for id in config.target_voters(*group) {
                *count.entry(*id).or_default() += 1;
            }
        }
        VoteCounts { nodes: &config.nodes, count }
    }

    /// Updates the counts for a group whose voters change from `from` to `to`.
    pub(super) fn record_move(&mut self, from: &BTreeSet<NodeId>, to: &BTreeSet<NodeId>) {
        for id in from.difference(to) {
            *self.count.entry(*id).or_default() -= 1;
        }
        for id in to.difference(from) {
            *self.count.entry(*id).or_default() += 1;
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

    /// Returns the nodes that may become voters.
    pub(super) fn ready(&self) -> impl Iterator<Item = NodeId> {
        let ready = self.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready);
        ready.map(|(id, _)| *id)
    }

    /// Returns the desired number of voters: an odd number, and 1 with fewer than three nodes.
    /// Joining nodes and lost current voters count, since they may be available soon, but the
    /// result never exceeds the current voters plus the ready nodes.
    fn desired_count(&self, current: &BTreeSet<NodeId>, max: u32) -> usize {
        let counts = |id: &&NodeId| {
            self.may_stay(**id) || self.state(**id) == Some(NodeState::Lost) && current.contains(id)
        };
        let nodes = self.nodes.keys().filter(counts).count();
        let others = self.ready().filter(|id| !current.contains(id)).count();
        let count = round_down_to_odd(nodes.min(max as usize));
        round_down_to_odd(count.min(current.len() + others))
    }

    /// Returns the desired voters of a group with the given current voters.
    pub(super) fn desired_voters(&self, current: &BTreeSet<NodeId>, max: u32) -> BTreeSet<NodeId> {
        let count = self.desired_count(current, max);
        let mut to: BTreeSet<NodeId> =
            current.iter().copied().filter(|id| self.may_stay(*id)).collect();
        while to.len() > count {
            self.remove_worst(&mut to);
        }
        while to.len() < count {
            let Some(next) = self.best_candidate(&to) else { break };
            to.insert(next);
        }
        // A departing voter stays if no node can replace it. Leaving nodes are still reachable, so
        // they are preferred over lost ones.
        let mut departing: Vec<NodeId> = current.difference(&to).copied().collect();
        departing.retain(|id| !self.may_stay(*id) && self.nodes.contains_key(id));
        departing.sort_by_key(|id| (self.state(*id) == Some(NodeState::Lost), *id));
        let missing = count.saturating_sub(to.len());
        to.extend(departing.into_iter().take(missing));
        self.spread_over_zones(&mut to);
        to
    }

    /// Returns the best node to add: least used zone, then lowest weighted load, then lowest id.
    fn best_candidate(&self, to: &BTreeSet<NodeId>) -> Option<NodeId> {
        let free = self.ready().filter(|id| !to.contains(id));
        free.min_by_key(|id| (self.zone_peers(*id, to), self.load(*id, 1), *id))
    }

    /// Removes the worst voter by the same criteria, starting with departing nodes.
    fn remove_worst(&self, to: &mut BTreeSet<NodeId>) {
        let worst = to.iter().copied().max_by_key(|id| {
            (!self.may_stay(*id), self.zone_peers(*id, to), self.load(*id, 0), *id)
        });
        let worst = worst.expect("only called with too many voters");
        to.remove(&worst);
    }

    /// Swaps voters out of shared zones while that improves zone diversity.
    fn spread_over_zones(&self, to: &mut BTreeSet<NodeId>) {
        while let Some((out, id)) = self.best_swap(to) {
            to.remove(&out);
            to.insert(id);
        }
    }

    fn best_swap(&self, to: &BTreeSet<NodeId>) -> Option<(NodeId, NodeId)> {
        let conflicts = self.zone_conflicts(to);
        if conflicts == 0 {
            return None;
        }
        let swaps = to.iter().flat_map(|out| {
            let free = self.ready().filter(|id| !to.contains(id));
            free.map(move |id| (*out, id))
        });
        let after = |(out, id): &(NodeId, NodeId)| self.zone_conflicts(&swapped(to, *out, *id));
        let better = swaps.map(|swap| (after(&swap), swap)).filter(|(after, _)| *after < conflicts);
        let best = better.min_by_key(|(after, (out, id))| {
            (*after, self.load(*id, 1), *id, Reverse(self.load(*out, 0)), *out)
        });
        best.map(|(_, swap)| swap)
    }

    /// Returns the number of voter pairs that share a zone. Any swap that lowers it is worth a
    /// move.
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

    /// Returns the node's vote count plus `more`, divided by its weight, in millionths.
    ///
    /// Zero while fewer than three nodes are ready. Shards of such a cluster have one voter, and
    /// spreading them would make both nodes a single point of failure. With equal loads nothing is
    /// rebalanced, and votes that must move all go to the lowest id.
    pub(super) fn load(&self, id: NodeId, more: u64) -> u64 {
        if self.ready().nth(2).is_none() {
            return 0;
        }
        let weight = self.nodes.get(&id).map_or(1, |node| node.weight.max(1));
        let count = self.count.get(&id).copied().unwrap_or(0);
        (count + more) * 1_000_000 / u64::from(weight)
    }
}

/// Returns `to` with `out` replaced by `id`.
pub(super) fn swapped(to: &BTreeSet<NodeId>, out: NodeId, id: NodeId) -> BTreeSet<NodeId> {
    to.iter().copied().filter(|voter| *voter != out).chain([id]).collect()
}

/// Returns the largest odd number up to `max`, and at least 1. An even count tolerates no more
/// failures than the odd one below it.
fn round_down_to_odd(max: usize) -> usize {
    if max < 3 { 1 } else { max - (1 - max % 2) }
}
