//! Network partitions of various shapes, implemented by dropping packets at the receiver.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, HarnessError, Host};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::net::{PacketCounter, PartitionRules};
use crate::rng::SeededRng;

use super::format_nodes;

/// The shape of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum PartitionShape {
    /// One node is cut off from all other nodes, in both directions.
    Isolate,
    /// Like `Isolate`, for the node that leads the most groups.
    IsolateLeader,
    /// The victims are on one side and all other nodes on the other.
    Halves,
    /// Each node reaches a different majority. Needs at least five nodes.
    Ring,
    /// Two nodes cannot reach each other, but all other nodes reach both.
    Bridge,
    /// One node can send to other nodes but receives nothing from them.
    DropInbound,
    /// One node can receive from other nodes, but its packets to them are dropped.
    DropOutbound,
    /// Clients cannot reach one node.
    ClientsToOne,
    /// One node rejects clients with a TCP reset.
    ClientsReset,
    /// Clients cannot reach any node.
    ClientsToAll,
}

#[derive(Debug)]
pub(in crate::nemesis) struct PartitionFault {
    name: &'static str,
    shape: PartitionShape,
    /// The hosts that drop packets, with their drop counters from before the fault.
    initial_counts: BTreeMap<Host, u64>,
    isolated: Option<(u8, Vec<u8>)>,
}

impl PartitionFault {
    pub(in crate::nemesis) fn new(name: &'static str, shape: PartitionShape) -> Self {
        Self { name, shape, initial_counts: BTreeMap::new(), isolated: None }
    }

    fn counter(&self) -> PacketCounter {
        if self.shape == PartitionShape::ClientsReset {
            PacketCounter::Rejected
        } else {
            PacketCounter::Dropped
        }
    }
}

/// Returns, for each host, the senders whose packets it drops.
fn blocked_senders(
    shape: PartitionShape,
    all: &[u8],
    victims: &[u8],
    rng: &mut SeededRng,
) -> BTreeMap<Host, Vec<Host>> {
    let victim = victims[0];
    let others: Vec<u8> = all.iter().copied().filter(|node| *node != victim).collect();
    let mut blocked: BTreeMap<Host, Vec<Host>> = BTreeMap::new();
    let mut block =
        |receiver: Host, sender: Host| blocked.entry(receiver).or_default().push(sender);
    let node = Host::Node;
    match shape {
        PartitionShape::Isolate | PartitionShape::IsolateLeader => {
            for other in &others {
                block(node(victim), node(*other));
                block(node(*other), node(victim));
            }
        }
        PartitionShape::Halves => {
            for (from, to) in ordered_pairs(all) {
                if victims.contains(&from) != victims.contains(&to) {
                    block(node(from), node(to));
                }
            }
        }
        PartitionShape::Ring => {
            for (from, to) in ordered_pairs(all) {
                let distance = from.abs_diff(to);
                let reach = u8::try_from(all.len() / 4).expect("the node count fits in a u8");
                let length = u8::try_from(all.len()).expect("the node count fits in a u8");
                if distance.min(length - distance) > reach {
                    block(node(from), node(to));
                }
            }
        }
        PartitionShape::Bridge => {
            let other = *rng.pick(&others);
            block(node(victim), node(other));
            block(node(other), node(victim));
        }
        PartitionShape::DropInbound => {
            others.iter().for_each(|other| block(node(victim), node(*other)))
        }
        PartitionShape::DropOutbound => {
            others.iter().for_each(|other| block(node(*other), node(victim)))
        }
        PartitionShape::ClientsToOne | PartitionShape::ClientsReset => {
            block(node(victim), Host::Client)
        }
        PartitionShape::ClientsToAll => {
            all.iter().for_each(|each| block(node(*each), Host::Client))
        }
    }
    blocked
}

/// Returns all ordered pairs of distinct nodes.
fn ordered_pairs(all: &[u8]) -> impl Iterator<Item = (u8, u8)> + '_ {
    let pairs_from = |from: u8| all.iter().map(move |to| (from, *to));
    all.iter().copied().flat_map(pairs_from).filter(|(from, to)| from != to)
}

impl Fault for PartitionFault {
    fn spec(&self) -> FaultSpec {
        let impact = match self.shape {
            PartitionShape::Ring | PartitionShape::ClientsToAll => FaultImpact::QuorumLoss,
            _ => FaultImpact::Victims,
        };
        FaultSpec {
            name: self.name,
            impact,
            targets_leader: self.shape == PartitionShape::IsolateLeader,
        }
    }

    fn may_crash_nodes(&self) -> bool {
        false
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let all = cluster.all_nodes();
        if self.shape == PartitionShape::Ring && all.len() < 5 {
            return Err(SkippedFault::new("a ring of majorities needs five nodes"));
        }
        let blocked = blocked_senders(self.shape, &all, &scope.victims, rng);
        let mut detail = Vec::new();
        for (receiver, senders) in &blocked {
            let firewall = cluster.network().firewall(*receiver);
            self.initial_counts.insert(*receiver, firewall.count(self.counter())?);
            let senders: Vec<String> = senders.iter().map(|host| host.name()).collect();
            detail.push(format!("{} drops packets from {}", receiver.name(), senders.join(" ")));
        }
        let reset = self.shape == PartitionShape::ClientsReset;
        cluster.network_mut().add_partition(self.name, PartitionRules { blocked, reset })?;
        self.isolated = match self.shape {
            PartitionShape::Isolate
            | PartitionShape::IsolateLeader
            | PartitionShape::DropOutbound => {
                let victim = scope.victims[0];
                Some((victim, all.into_iter().filter(|node| *node != victim).collect()))
            }
            _ => None,
        };
        Ok(InstalledFault::new(detail.join(", ")))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let mut dropped = 0;
        for (host, before) in &self.initial_counts {
            let now = cluster.network().firewall(*host).count(self.counter());
            let new = now.map_err(|error| error.to_string())?.saturating_sub(*before);
            if new == 0 {
                return Err(format!("{} has not dropped any packet", host.name()));
            }
            dropped += new;
        }
        let probe = cluster.probe();
        if let Some((victim, others)) = &self.isolated {
            // Ask the other nodes whether they consider the isolated node alive. Another fault may
            // have killed or paused some of them, so ignore those that do not respond.
            let reporting = |alive| {
                let reporting = others
                    .iter()
                    .filter(|other| probe.considers_alive(**other, *victim) == Some(alive));
                reporting.copied().collect::<Vec<u8>>()
            };
            let report_alive = reporting(true);
            let report_dead = reporting(false);
            if !report_alive.is_empty() || report_dead.is_empty() {
                return Err(format!("n{victim} is not yet considered dead"));
            }
            return Ok(format!(
                "{dropped} packets dropped, {} consider n{victim} dead",
                format_nodes(&report_dead)
            ));
        }
        Ok(format!("{dropped} packets dropped"))
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.isolated = None;
        self.initial_counts.clear();
        cluster.network_mut().remove_partition(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(shape: PartitionShape, nodes: u8, victims: &[u8]) -> Vec<(Host, Vec<Host>)> {
        let all: Vec<u8> = (1..=nodes).collect();
        blocked_senders(shape, &all, victims, &mut SeededRng::new(1, 1)).into_iter().collect()
    }

    fn receives(blocked: &[(Host, Vec<Host>)], receiver: u8, sender: u8) -> bool {
        let blocks = |(host, from): &(Host, Vec<Host>)| {
            *host == Host::Node(receiver) && from.contains(&Host::Node(sender))
        };
        !blocked.iter().any(blocks)
    }

    #[test]
    fn one_way_partitions_block_only_one_direction() {
        let mute = partition(PartitionShape::DropOutbound, 3, &[2]);
        assert!(
            receives(&mute, 2, 1)
                && !receives(&mute, 1, 2)
                && !receives(&mute, 3, 2)
                && receives(&mute, 1, 3)
        );
        let deaf = partition(PartitionShape::DropInbound, 3, &[2]);
        assert!(!receives(&deaf, 2, 1) && !receives(&deaf, 2, 3) && receives(&deaf, 1, 2));
    }

    #[test]
    fn ring_gives_each_node_a_different_majority() {
        let ring = partition(PartitionShape::Ring, 5, &[1]);
        let reachable =
            |n: u8| (1..=5).filter(|m| n == *m || receives(&ring, n, *m)).collect::<Vec<_>>();
        for node in 1..=5 {
            assert_eq!(reachable(node).len(), 3, "{:?}", reachable(node));
            assert!((1..=5).all(|other| other == node || reachable(other) != reachable(node)));
        }
    }

    #[test]
    fn halves_separate_victims_and_bridge_cuts_one_pair() {
        let halves = partition(PartitionShape::Halves, 5, &[2, 4]);
        assert!(
            receives(&halves, 2, 4)
                && receives(&halves, 1, 5)
                && !receives(&halves, 1, 2)
                && !receives(&halves, 4, 3)
        );
        let bridge = partition(PartitionShape::Bridge, 3, &[1]);
        assert_eq!(bridge.len(), 2, "one pair, both ways: {bridge:?}");
    }
}
