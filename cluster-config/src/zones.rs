//! Finds the zones whose failure would cost some Raft group its quorum.

use std::collections::BTreeMap;

use crate::{ClusterConfig, GroupId, Node, NodeState};

/// The groups that would stop if one zone failed, because most of their voters are there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ZoneMajority {
    /// In ascending order.
    pub groups: Vec<GroupId>,
    /// Whether at least one of these groups could be placed on the ready nodes so that no zone has
    /// a majority of its voters.
    pub is_avoidable: bool,
}

impl ClusterConfig {
    /// Returns each zone that holds a majority of the voters of some group, the metadata group included.
    pub fn zone_majorities(&self) -> BTreeMap<&str, ZoneMajority> {
        let ready = || self.nodes.values().filter(|node| node.state == NodeState::Ready);
        let can_spread = can_avoid_zone_majority(ready(), 3);
        let mut majorities = BTreeMap::<&str, ZoneMajority>::new();
        for group in self.groups() {
            let voters = self.replicas(group);
            let (zones, _) = count_by_zone(voters.iter().filter_map(|id| self.nodes.get(id)));
            if let Some((zone, _)) = zones.into_iter().find(|(_, count)| count * 2 > voters.len()) {
                let majority = majorities.entry(zone).or_default();
                majority.groups.push(group);
                majority.is_avoidable |= can_spread && (group.is_meta() || self.replication >= 3);
            }
        }
        majorities
    }
}

/// Returns whether `count` of `nodes` can be chosen so that no zone has a majority of them.
pub(crate) fn can_avoid_zone_majority<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    count: usize,
) -> bool {
    let (zones, without_zone) = count_by_zone(nodes);
    without_zone + zones.values().map(|size| (count / 2).min(*size)).sum::<usize>() >= count
}

/// Counts the nodes in each zone, and separately the nodes without a zone. Each node without a zone
/// is its own failure domain.
fn count_by_zone<'a>(nodes: impl Iterator<Item = &'a Node>) -> (BTreeMap<&'a str, usize>, usize) {
    let (mut zones, mut without_zone) = (BTreeMap::new(), 0);
    for node in nodes {
        match node.zone.as_deref() {
            Some(zone) => *zones.entry(zone).or_default() += 1,
            None => without_zone += 1,
        }
    }
    (zones, without_zone)
}
