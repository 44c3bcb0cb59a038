//! Chooses the shards' leaders so that each node leads its share of the slots.
//!
//! Shards differ in width (their number of slots), so counting shards is not enough. Also, only a
//! voter can lead a shard. A node that leads too many slots may therefore have no shard that it can
//! simply give away. Suppose that A leads too many slots and C too few, but there is no shard in
//! which both vote. Then A passes a shard to B, and B passes another to C. Such a chain of
//! transfers may also end where it began: A passes a wide shard to B, and takes a narrow one in
//! return.
//!
//! A chain is used only if every node on it ends up with less load than the first node had before.
//! Each chain thus makes the list of loads, sorted from the highest, lexicographically smaller, so
//! balancing terminates.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::width_load;
use crate::{ClusterConfig, GroupId, NodeId};

/// The leadership of one shard.
struct Leadership<'a> {
    leader: NodeId,
    candidates: &'a BTreeSet<NodeId>,
    load: u128,
    /// The adjacent shards that this one was split from, or that were split from it.
    ///
    /// A hot shard is split in order to give its halves different leaders, so balancing must not
    /// put both halves under the same leader again.
    other_halves: Vec<GroupId>,
}

/// One step in a chain of leadership transfers: a shard and its new leader.
#[derive(Clone, Copy)]
struct Transfer {
    group: GroupId,
    to: NodeId,
}

struct Leaderships<'a> {
    config: &'a ClusterConfig,
    shards: BTreeMap<GroupId, Leadership<'a>>,
    /// The shards that each node leads.
    led: BTreeMap<NodeId, BTreeSet<GroupId>>,
    /// The total load of the shards that each node leads.
    totals: BTreeMap<NodeId, u128>,
}

/// Chooses a leader for each shard in `candidates`, from among that shard's candidate nodes.
///
/// A shard keeps its preferred leader, unless that node is not a candidate or a transfer improves
/// the balance.
pub(super) fn balance_by_slots(
    config: &ClusterConfig,
    candidates: &BTreeMap<GroupId, BTreeSet<NodeId>>,
) -> BTreeMap<GroupId, NodeId> {
    let mut leaderships = Leaderships {
        config,
        shards: BTreeMap::new(),
        led: BTreeMap::new(),
        totals: BTreeMap::new(),
    };
    let mut leaderless = Vec::new();
    for (group, nodes) in candidates {
        match config.target_voters(*group).first().filter(|leader| nodes.contains(leader)) {
            Some(leader) => leaderships.insert(*group, nodes, *leader),
            None => leaderless.push((*group, nodes)),
        }
    }
    for (group, nodes) in leaderless {
        let load = width_load(config, &config.shards[&group]);
        if let Some(leader) = nodes.iter().min_by_key(|id| leaderships.load(**id, load, 0)) {
            leaderships.insert(group, nodes, *leader);
        }
    }
    // Balancing terminates by itself. The loop's bound is only a safeguard.
    for _ in 0..candidates.len() * config.nodes.len() {
        let Some(chain) = leaderships.find_chain() else { break };
        chain.into_iter().for_each(|transfer| leaderships.transfer(transfer));
    }
    leaderships.shards.into_iter().map(|(group, shard)| (group, shard.leader)).collect()
}

impl<'a> Leaderships<'a> {
    fn insert(&mut self, group: GroupId, candidates: &'a BTreeSet<NodeId>, leader: NodeId) {
        let shard = &self.config.shards[&group];
        let other_halves = self.config.shards.iter().filter(|(id, other)| {
            (shard.parent == Some(**id) || other.parent == Some(group))
                && (shard.slots.end == other.slots.start || other.slots.end == shard.slots.start)
        });
        let other_halves = other_halves.map(|(id, _)| *id).collect();
        let load = width_load(self.config, shard);
        self.shards.insert(group, Leadership { leader, candidates, load, other_halves });
        self.led.entry(leader).or_default().insert(group);
        *self.totals.entry(leader).or_default() += load;
    }

    fn transfer(&mut self, Transfer { group, to }: Transfer) {
        let Some(shard) = self.shards.get_mut(&group) else { return };
        let from = std::mem::replace(&mut shard.leader, to);
        self.led.entry(from).or_default().remove(&group);
        self.led.entry(to).or_default().insert(group);
        *self.totals.entry(from).or_default() -= shard.load;
        *self.totals.entry(to).or_default() += shard.load;
    }

    /// Returns the load that node `id` would have after adding `gained` and subtracting `lost`,
    /// divided by its weight.
    fn load(&self, id: NodeId, gained: u128, lost: u128) -> u128 {
        let total = self.totals.get(&id).copied().unwrap_or(0) + gained - lost;
        total / u128::from(self.config.nodes[&id].weight.max(1))
    }

    fn led_by(&self, id: NodeId) -> impl Iterator<Item = GroupId> {
        self.led.get(&id).into_iter().flatten().copied()
    }

    /// Returns the transfers that are allowed for `group`.
    fn transfers(&self, group: GroupId) -> impl Iterator<Item = Transfer> {
        let shard = &self.shards[&group];
        let leads_other_half = move |id: NodeId| {
            let mut halves = shard.other_halves.iter().filter_map(|half| self.shards.get(half));
            halves.any(|half| half.leader == id)
        };
        let others = shard.candidates.iter().filter(move |id| **id != shard.leader);
        others.filter(move |id| !leads_other_half(**id)).map(move |to| Transfer { group, to: *to })
    }

    /// Finds a chain of transfers that lowers some node's load, trying the most loaded node first.
    fn find_chain(&self) -> Option<Vec<Transfer>> {
        let mut nodes: Vec<NodeId> = self.led.keys().copied().collect();
        nodes.sort_by_key(|id| Reverse(self.load(*id, 0, 0)));
        nodes.into_iter().find_map(|from| {
            // Run one search for each distinct load among the shards that `from` leads. The
            // searches can differ: whether a chain may end back at `from` depends on the load of
            // the shard that `from` gave away first.
            let loads: BTreeSet<u128> = self.led_by(from).map(|it| self.shards[&it].load).collect();
            loads.into_iter().rev().find_map(|load| self.find_chain_from(from, load))
        })
    }

    /// Finds a chain of leadership transfers that lowers the load of node `from`. In the first
    /// transfer, `from` gives away a shard whose load is `first_load`.
    ///
    /// The search is breadth-first, so that few leaders change. It tries to transfer each shard
    /// only once.
    fn find_chain_from(&self, from: NodeId, first_load: u128) -> Option<Vec<Transfer>> {
        let limit = self.load(from, 0, 0);
        let load_of = |group: GroupId| self.shards[&group].load;
        let first_shards = self.led_by(from).filter(|group| load_of(*group) == first_load);
        let first_links = first_shards.flat_map(|group| self.transfers(group));
        let mut chains: VecDeque<Vec<Transfer>> = first_links.map(|link| vec![link]).collect();
        let mut tried: BTreeSet<GroupId> = self.led_by(from).collect();
        while let Some(chain) = chains.pop_front() {
            let last = chain.last()?;
            let gained = load_of(last.group);
            let lost = if last.to == from { first_load } else { 0 };
            if self.load(last.to, gained, lost) < limit {
                return Some(chain);
            }
            for group in self.led_by(last.to) {
                if self.load(last.to, gained, load_of(group)) < limit && tried.insert(group) {
                    let is_new = |next: &Transfer| chain.iter().all(|link| link.to != next.to);
                    let links = self.transfers(group).filter(is_new);
                    chains.extend(links.map(|link| [chain.as_slice(), &[link]].concat()));
                }
            }
        }
        None
    }
}
