//! Tracks where shards are placed, and checks the invariants of partial replication.
//!
//! At all times:
//! * No node deletes its replica of a shard while it is one of the shard's voters.
//! * No two replicas on one disk have the same slot.
//!
//! After healing:
//! * Every move and split finishes.
//! * A node keeps no data of the shards that are not placed on it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cluster_config::{ClusterConfig, GroupId, NodeId, PlanLimits, Slot, plan};
use node::{GroupSummary, NodeView};

use super::World;
use crate::network::{MS, SECOND, Time};
use crate::run_log::RunLog;
use crate::server::{Server, ServerState};

/// The time allowed for a drained cluster to delete the replicas that have moved away.
const DELETION_TIMEOUT: Time = 60 * SECOND;
const DELETION_CHECK_INTERVAL: Time = 250 * MS;

/// Returns the id of the node with this index.
pub(super) fn node_id(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

/// Returns the index of the node with this id.
pub(super) fn node_index(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).expect("the node id fits in usize")
}

/// The state of a running node at one instant.
pub(super) struct NodeSample<'a> {
    pub(super) node: usize,
    pub(super) incarnation: u64,
    pub(super) view: &'a NodeView,
    /// The groups that run on the node.
    pub(super) groups: Vec<GroupSummary>,
    /// The slots of each shard that has applied state on the node's disk.
    pub(super) stored: BTreeMap<u32, Range<u16>>,
}

impl<'a> NodeSample<'a> {
    /// Samples every node that is up.
    pub(super) fn take_all(servers: &'a [Server]) -> Vec<Self> {
        servers.iter().filter_map(Self::take).collect()
    }

    fn take(server: &'a Server) -> Option<Self> {
        let view = server.view().filter(|_| server.state == ServerState::Up)?;
        let incarnation = server.incarnation()?;
        let stored = view.stored_shards().ok()?;
        Some(Self { node: server.index, incarnation, view, groups: view.groups(), stored })
    }

    /// Returns whether a group that runs on the node has the rows of `slot`.
    pub(super) fn has_slot(&self, slot: u16) -> bool {
        let slots = |group: &GroupSummary| self.stored.get(&group.group);
        self.groups.iter().filter_map(slots).any(|slots| slots.contains(&slot))
    }
}

/// A group's voters, as reported by one of its leaders. `position` identifies that leader and how
/// far its log reached.
#[derive(Default)]
struct KnownVoters {
    /// The leader's term, its node and its last log index.
    position: (u64, usize, u64),
    voters: BTreeSet<u64>,
}

/// The state that the placement checks keep from one sample of the cluster to the next.
#[derive(Default)]
pub(super) struct PlacementMonitor {
    /// The latest cluster config that any node has applied.
    config: Option<ClusterConfig>,
    /// The applied index of the metadata group when `config` was last read.
    config_index: u64,
    /// A description of a move or split that `config` still requires, if there is one.
    pending_change: Option<String>,
    voters: BTreeMap<u32, KnownVoters>,
    /// The shards on each disk at the previous sample, by (node, incarnation).
    stored: BTreeMap<(usize, u64), BTreeSet<u32>>,
    /// How many replicas each node has deleted.
    deletions: BTreeMap<usize, u64>,
    /// The nodes for which overlapping replicas were reported.
    overlapping: BTreeSet<usize>,
}

impl PlacementMonitor {
    pub(super) fn config(&self) -> Option<&ClusterConfig> {
        self.config.as_ref()
    }

    pub(super) fn deletions(&self, node: usize) -> u64 {
        self.deletions.get(&node).copied().unwrap_or(0)
    }

    /// Checks the placement invariants on the latest samples of the nodes' state. Returns (node,
    /// group) for each replica that was deleted since the previous samples were taken.
    pub(super) fn check(
        &mut self,
        now: Time,
        samples: &[NodeSample<'_>],
        run_log: &mut RunLog,
    ) -> BTreeSet<(usize, u32)> {
        samples.iter().for_each(|sample| self.observe_groups(sample));
        let mut deleted = BTreeSet::new();
        for sample in samples {
            let node = sample.node;
            let stored = sample.stored.keys().copied().collect();
            let before = self.stored.insert((node, sample.incarnation), stored).unwrap_or_default();
            for group in before.into_iter().filter(|group| !sample.stored.contains_key(group)) {
                deleted.insert((node, group));
                *self.deletions.entry(node).or_default() += 1;
                if self.voters.get(&group).is_some_and(|it| it.voters.contains(&node_id(node).0)) {
                    let violation = format!(
                        "placement: voter-deleted: node {} deleted shard {group} while it votes",
                        node + 1
                    );
                    run_log.record_violation(now, violation);
                }
            }
            if has_overlap(&sample.stored) && self.overlapping.insert(node) {
                let violation = format!(
                    "placement: shared-slot: two replicas on node {} have the same slot: {:?}",
                    node + 1,
                    sample.stored
                );
                run_log.record_violation(now, violation);
            }
        }
        deleted
    }

    /// Updates the known cluster config from the sampled node. For each group that the node leads,
    /// also updates the known voters.
    fn observe_groups(&mut self, sample: &NodeSample<'_>) {
        for group in &sample.groups {
            let applied = group.applied_index.unwrap_or(0);
            if group.group == GroupId::META.0
                && applied > self.config_index
                && let Ok(Some(config)) = sample.view.cluster_config()
            {
                self.config_index = applied;
                if self.config.as_ref().is_none_or(|known| known.epoch < config.epoch) {
                    self.pending_change = describe_pending_change(&config);
                    self.config = Some(config);
                }
            }
            let position = (group.term, sample.node, group.last_index.unwrap_or(0));
            let known = self.voters.entry(group.group).or_default();
            if group.is_leader && position >= known.position {
                known.position = position;
                known.voters.clone_from(&group.voters);
            }
        }
    }
}

fn has_overlap(shards: &BTreeMap<u32, Range<u16>>) -> bool {
    let mut ranges: Vec<&Range<u16>> = shards.values().collect();
    ranges.sort_by_key(|slots| slots.start);
    ranges.windows(2).any(|pair| pair[1].start < pair[0].end)
}

fn describe_pending_change(config: &ClusterConfig) -> Option<String> {
    for group in config.groups() {
        if let Some(to) = config.move_target(group) {
            return Some(format!(
                "group {group} moves from {:?} to {to:?}",
                config.replicas(group)
            ));
        }
    }
    if let Some((group, _)) = config.shards.iter().find(|(_, shard)| shard.splitting.is_some()) {
        return Some(format!("shard {group} is being split"));
    }
    let planned = plan(config, PlanLimits::default()).into_iter().next();
    planned.filter(|_| config.settings.rebalance).map(|command| format!("{command:?} is planned"))
}

impl World {
    /// Returns the latest cluster config that any node has applied.
    ///
    /// # Panics
    /// If the cluster has not formed.
    pub(super) fn cluster_config(&self) -> &ClusterConfig {
        self.monitor.placement.config().expect("the cluster has formed")
    }

    /// Returns the nodes on which the shard that owns `slot` is placed, in index order.
    pub(super) fn holders_of(&self, slot: u16) -> Vec<usize> {
        let config = self.cluster_config();
        let replicas = config.replicas(config.shard_of(Slot(slot)));
        (0..self.servers.len()).filter(|node| replicas.contains(&node_id(*node))).collect()
    }

    /// Returns whether `group` is placed on `node`. The metadata group is on every node. The new
    /// group of an unfinished split is on the same nodes as its parent.
    pub(super) fn is_placed_on(&self, group: u32, node: usize) -> bool {
        let config = self.cluster_config();
        let group = GroupId(group);
        let group = config.pending_split_into(group).map_or(group, |(parent, _)| parent);
        group.is_meta() || config.replicas(group).contains(&node_id(node))
    }

    /// Describes a change of placement that is in progress or still to come, if there is one.
    pub(super) fn pending_placement_change(&self) -> Option<String> {
        let needs_repair = |server: &&Server| {
            let mut shards = self.cluster_config().shards.values();
            self.settings.is_partially_replicated()
                && server.is_lost()
                && shards.any(|shard| shard.replicas.contains(&node_id(server.index)))
        };
        self.monitor.placement.pending_change.clone().or_else(|| {
            let lost = self.servers.iter().find(needs_repair)?;
            Some(format!("node {} is lost and still has shards", lost.index + 1))
        })
    }

    /// Describes the data that a running node still has from shards that are not placed on it.
    pub(super) fn leftovers(&self, node: usize) -> Vec<String> {
        let server = &self.servers[node];
        let Some(view) = server.view() else { return Vec::new() };
        let running = view.groups();
        let mut leftovers = Vec::new();
        for (group, shard) in &self.cluster_config().shards {
            if self.is_placed_on(group.0, node) {
                continue;
            }
            let stored = view.stored_row_kinds(group.0, &shard.slots);
            let mut kinds = stored.unwrap_or_else(|_| vec!["unreadable rows"]);
            kinds.extend((server.log_entries(group.0) > 0).then_some("log entries"));
            kinds.extend(running.iter().any(|it| it.group == group.0).then_some("a Raft group"));
            if !kinds.is_empty() {
                leftovers.push(format!("node {} has {kinds:?} of shard {group}", node + 1));
            }
        }
        leftovers
    }

    /// Waits until no node has any data left from a shard that is not placed on it.
    pub(super) fn check_removed_replicas_are_deleted(&mut self) {
        let deadline = self.now + DELETION_TIMEOUT;
        loop {
            let nodes = 0..self.servers.len();
            let leftovers: Vec<String> = nodes.flat_map(|node| self.leftovers(node)).collect();
            if leftovers.is_empty() {
                break;
            }
            if self.now >= deadline {
                let violation = format!("placement: replica-kept: {}", leftovers.join("; "));
                self.run_log.record_violation(self.now, violation);
                break;
            }
            self.run_for(DELETION_CHECK_INTERVAL);
        }
        let deleted: u64 = self.monitor.placement.deletions.values().sum();
        if deleted > 0 {
            self.notes.push(format!("{deleted} replicas moved away and were deleted"));
        }
    }

    /// Checks that every shard has as many running replicas as the replication factor, so that the
    /// final read covers that many.
    ///
    /// A replica may be missing only if its node is permanently lost and no other node can replace
    /// it.
    pub(super) fn check_shards_are_fully_replicated(&mut self) {
        let samples = NodeSample::take_all(&self.servers);
        let mut violations = Vec::new();
        for (group, shard) in &self.cluster_config().shards {
            let is_complete = |id: &&NodeId| {
                let node = node_index(**id);
                let has_replica = |sample: &NodeSample<'_>| {
                    sample.node == node
                        && sample.groups.iter().any(|it| it.group == group.0)
                        && sample.stored.get(&group.0) == Some(&shard.slots)
                };
                samples.iter().any(has_replica)
                    || (self.servers[node].is_lost() && !self.settings.is_partially_replicated())
            };
            let count = shard.replicas.iter().filter(is_complete).count();
            if count != self.settings.replication {
                violations.push(format!(
                    "placement: replica-count: shard {group} on {:?} has {count} complete replicas",
                    shard.replicas
                ));
            }
        }
        for violation in violations {
            self.run_log.record_violation(self.now, violation);
        }
    }
}
