//! The initial placement of shards on nodes at bootstrap. It is a pure function, so every node
//! computes the same result. Later rebalancing is in the `plan` module.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{GroupId, Node, NodeId, SLOTS, Shard};

/// Places `shards` shards with `replication` replicas each on the nodes that accept replicas.
///
/// Zones take priority: no two replicas of a shard share a zone while another zone is available.
/// Replicas are then balanced by weight, and preferred leaders as evenly as the replica sets allow.
/// With fewer nodes than `replication`, every node hosts every shard.
///
/// # Panics
/// If no node accepts replicas, or `shards` is 0 or above [`SLOTS`]. The state machine refuses such
/// commands first.
pub fn place_shards(
    nodes: &BTreeMap<NodeId, Node>,
    shards: u32,
    replication: u32,
) -> BTreeMap<GroupId, Shard> {
    assert!(shards >= 1 && shards <= u32::from(SLOTS), "the state machine checks the shard count");
    let nodes: BTreeMap<NodeId, &Node> = nodes
        .iter()
        .filter(|(_, node)| node.state.accepts_replicas())
        .map(|(id, n)| (*id, n))
        .collect();
    assert!(!nodes.is_empty(), "at least one node accepts replicas");
    let count = (replication.max(1) as usize).min(nodes.len());

    let mut replica_counts: BTreeMap<NodeId, u32> = nodes.keys().map(|id| (*id, 0)).collect();
    let mut replicas: Vec<BTreeSet<NodeId>> = Vec::with_capacity(shards as usize);
    for _ in 0..shards {
        let set = choose_replicas(&nodes, &replica_counts, count);
        for id in &set {
            *replica_counts.get_mut(id).expect("chosen among these nodes") += 1;
        }
        replicas.push(set);
    }
    let leaders = choose_leaders(&nodes, &replicas);
    let plan = replicas.into_iter().zip(leaders).enumerate().map(|(index, (set, leader))| {
        let index = u32::try_from(index).expect("there are at most SLOTS shards");
        let others = set.into_iter().filter(|id| *id != leader);
        let replicas = rotate_followers(std::iter::once(leader).chain(others).collect(), index);
        (GroupId(index + 1), Shard::new(slot_range(index, shards), replicas))
    });
    plan.collect()
}

/// Returns the slots of shard `index` (from 0) out of `shards`. Sizes differ by at most one slot.
fn slot_range(index: u32, shards: u32) -> std::ops::Range<u16> {
    let boundary = |at: u32| {
        u16::try_from(u64::from(SLOTS) * u64::from(at) / u64::from(shards))
            .expect("a boundary is at most SLOTS")
    };
    boundary(index)..boundary(index + 1)
}

/// Keeps the leader first and rotates the followers. The second node in the list is the next choice
/// for leader, and the rotation spreads that role over the nodes too.
fn rotate_followers(mut replicas: Vec<NodeId>, by: u32) -> Vec<NodeId> {
    if replicas.len() > 2 {
        let shift = by as usize / replicas.len() % (replicas.len() - 1);
        replicas[1..].rotate_left(shift);
    }
    replicas
}

/// Chooses `count` nodes for the next shard, preferring the least used zone, then the lowest
/// weighted load, then the lowest id.
fn choose_replicas(
    nodes: &BTreeMap<NodeId, &Node>,
    replica_counts: &BTreeMap<NodeId, u32>,
    count: usize,
) -> BTreeSet<NodeId> {
    let mut chosen = BTreeSet::new();
    let mut in_zone: BTreeMap<&str, u32> = BTreeMap::new();
    while chosen.len() < count {
        let free = nodes.iter().filter(|(id, _)| !chosen.contains(*id));
        let best = free.min_by_key(|(id, node)| {
            // A node without a zone counts as a failure domain of its own.
            let neighbours =
                node.zone.as_deref().map_or(0, |zone| *in_zone.get(zone).unwrap_or(&0));
            (neighbours, load_with_one_more(replica_counts[*id], node), **id)
        });
        let (id, node) = best.expect("count is at most the number of nodes");
        chosen.insert(*id);
        if let Some(zone) = node.zone.as_deref() {
            *in_zone.entry(zone).or_default() += 1;
        }
    }
    chosen
}

/// Returns the load that a node would have with `count + 1` replicas or leaderships, divided by the
/// node's weight. The result is in millionths.
fn load_with_one_more(count: u32, node: &Node) -> u64 {
    (u64::from(count) + 1) * 1_000_000 / u64::from(node.weight.max(1))
}

/// Chooses a leader for each replica set, so that the nodes' leader counts are balanced by weight.
///
/// Each set starts with its least loaded replica. Leaderships are then passed along chains of shards
/// (A passes one to B, B passes another to C) until no such chain improves the balance.
fn choose_leaders(nodes: &BTreeMap<NodeId, &Node>, replicas: &[BTreeSet<NodeId>]) -> Vec<NodeId> {
    let mut leader_counts: BTreeMap<NodeId, u32> = nodes.keys().map(|id| (*id, 0)).collect();
    let mut leaders = Vec::with_capacity(replicas.len());
    for set in replicas {
        let least =
            set.iter().min_by_key(|id| (load_with_one_more(leader_counts[*id], nodes[*id]), **id));
        let leader = *least.expect("a replica set is never empty");
        *leader_counts.get_mut(&leader).expect("replicas are among the nodes") += 1;
        leaders.push(leader);
    }
    // Each shift lowers the sum of the squared loads, so this terminates. The bound is only a
    // safeguard.
    for _ in 0..replicas.len() * nodes.len() {
        if !shift_leadership(nodes, replicas, &mut leaders, &mut leader_counts) {
            break;
        }
    }
    leaders
}

/// Finds one augmenting path from a more loaded to a less loaded node and shifts the leaderships
/// along it. Returns `false` if there is none.
fn shift_leadership(
    nodes: &BTreeMap<NodeId, &Node>,
    replicas: &[BTreeSet<NodeId>],
    leaders: &mut [NodeId],
    leader_counts: &mut BTreeMap<NodeId, u32>,
) -> bool {
    let mut by_load: Vec<NodeId> =
        nodes.keys().copied().filter(|id| leader_counts[id] > 0).collect();
    by_load.sort_by_key(|id| {
        (std::cmp::Reverse(load_with_one_more(leader_counts[id] - 1, nodes[id])), *id)
    });
    for from in by_load {
        // Search breadth-first for a chain of leadership handovers that leads from `from` to a less
        // loaded node. For each node found, `reached` has the shard whose leadership the node would
        // take over, and that shard's current leader.
        let mut reached: BTreeMap<NodeId, Option<(usize, NodeId)>> = BTreeMap::from([(from, None)]);
        let mut queue = VecDeque::from([from]);
        while let Some(at) = queue.pop_front() {
            if load_with_one_more(leader_counts[&at], nodes[&at])
                < load_with_one_more(leader_counts[&from] - 1, nodes[&from])
            {
                let mut end = at;
                while let Some((shard, before)) = reached[&end] {
                    leaders[shard] = end;
                    end = before;
                }
                *leader_counts.get_mut(&from).expect("the source is a known node") -= 1;
                *leader_counts.get_mut(&at).expect("the target is a known node") += 1;
                return true;
            }
            for (shard, set) in replicas.iter().enumerate().filter(|(s, _)| leaders[*s] == at) {
                for next in set {
                    if !reached.contains_key(next) {
                        reached.insert(*next, Some((shard, at)));
                        queue.push_back(*next);
                    }
                }
            }
        }
    }
    false
}
