//! Tracks which group owns each slot, from the cluster config and from the splits that the local
//! replicas have applied.
//!
//! Invariants:
//! * The owner of a slot is the highest-numbered group known to have had it. Slots only move to a
//!   newly split-off group, which has a higher id, so stale information never reverts an owner.
//! * No two state machines on this node hold the same slot, so each row has a single writer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use cluster_config::{ClusterConfig, SLOTS, Split};
use parking_lot::Mutex;
use raft::{FatalError, GroupId, NodeId};
use tokio::sync::watch;

use crate::routing::replica_status::has_quorum;

/// The owning group of each slot. Cheap to clone.
#[derive(Clone)]
pub struct SlotOwners(Arc<Inner>);

struct Inner {
    /// The owner's group id, indexed by slot; 0 if not known.
    highest: Box<[AtomicU32]>,
    /// The slots that each local state machine holds.
    local: Mutex<BTreeMap<GroupId, Range<u16>>>,
    /// The current and the target voters of each group according to the cluster config.
    voters: Mutex<BTreeMap<GroupId, [BTreeSet<NodeId>; 2]>>,
    /// The unfinished splits in the cluster config, by parent.
    splits: Mutex<BTreeMap<GroupId, Split>>,
    /// The nodes that answer reads of each group according to the cluster config.
    serving: Mutex<BTreeMap<GroupId, Vec<NodeId>>>,
    /// A counter that is incremented on every update.
    version: watch::Sender<u64>,
}

impl Default for SlotOwners {
    fn default() -> Self {
        let highest = (0..SLOTS).map(|_| AtomicU32::new(0)).collect();
        let version = watch::Sender::new(0);
        Self(Arc::new(Inner {
            highest,
            local: Default::default(),
            voters: Default::default(),
            splits: Default::default(),
            serving: Default::default(),
            version,
        }))
    }
}

impl SlotOwners {
    /// Updates the owners and voters from the cluster config.
    pub fn apply_config(&self, config: &ClusterConfig) {
        let voters = config.shard_groups().map(|group| {
            // A new group inherits its parent's voters.
            let listed = config.pending_split_into(group).map_or(group, |(parent, _)| parent);
            let sets = [config.replicas(listed), config.target_voters(listed)];
            (group, sets.map(|voters| voters.iter().copied().collect::<BTreeSet<_>>()))
        });
        *self.0.voters.lock() = voters.collect();
        let splits = config.shards.iter();
        let splits = splits.filter_map(|(id, shard)| Some((*id, shard.splitting.clone()?)));
        *self.0.splits.lock() = splits.collect();
        let serving = config.shard_groups().map(|group| (group, config.serving_replicas(group)));
        *self.0.serving.lock() = serving.collect();
        // Update the owners last, so that a reader that sees a new owner also finds its replicas.
        config.shards.iter().for_each(|(group, shard)| self.raise_owner(*group, &shard.slots));
        self.notify();
    }

    /// Returns the group that owns `slot`, or `None` if it is not known or the slot is out of
    /// range.
    pub fn owner(&self, slot: u16) -> Option<GroupId> {
        let group = self.0.highest.get(usize::from(slot))?.load(Ordering::Acquire);
        (group != 0).then_some(GroupId(group))
    }

    /// Returns the current and the target voters of `group` in the latest cluster config; empty if
    /// that does not list the group yet.
    pub(crate) fn possible_voters(&self, group: GroupId) -> BTreeSet<NodeId> {
        self.0.voters.lock().get(&group).into_iter().flatten().flatten().copied().collect()
    }

    /// Returns whether a majority of the current voters of `group`, or a majority of its target
    /// voters, is reachable.
    ///
    /// Either set counts, because the cluster config does not say how far a move from one set to
    /// the other has progressed.
    pub(crate) fn is_quorum_reachable(
        &self,
        group: GroupId,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> bool {
        let sets = self.0.voters.lock().get(&group).cloned();
        sets.is_none_or(|sets| sets.iter().any(|voters| has_quorum(voters, &is_reachable)))
    }

    /// Returns whether the latest cluster config says that only other nodes serve `group`: it lists
    /// the group, and `node` is not among the group's serving replicas.
    pub(crate) fn is_served_elsewhere(&self, group: GroupId, node: NodeId) -> bool {
        self.0.serving.lock().get(&group).is_some_and(|nodes| !nodes.contains(&node))
    }

    /// Learns the new owner of `slot` after `group` has answered a command for that slot with
    /// `Moved`.
    ///
    /// That answer proves that the group's split is committed, so the slot belongs to the new
    /// group. The cluster config shows the split as done only later, once the new group is serving.
    pub(crate) fn learn_moved(&self, group: GroupId, slot: u16) {
        let split = self.0.splits.lock().get(&group).cloned();
        if let Some(split) = split.filter(|split| split.slots.contains(&slot)) {
            self.learn_owner(split.to, &split.slots);
        }
    }

    /// Returns [`ClusterConfig::serving_replicas`] of the latest cluster config.
    pub fn serving_replicas(&self, group: GroupId) -> Vec<NodeId> {
        self.0.serving.lock().get(&group).cloned().unwrap_or_default()
    }

    /// Records that `group` owns `slots`, as learned from that group's replica on another node. A
    /// group that the cluster config does not list yet is ignored, because its replicas are
    /// unknown.
    pub(crate) fn learn_owner(&self, group: GroupId, slots: &Range<u16>) {
        let is_news = self.owner(slots.start).is_some_and(|owner| owner < group);
        if is_news && slots.end <= SLOTS && self.0.serving.lock().contains_key(&group) {
            self.raise_owner(group, slots);
            self.notify();
        }
    }

    /// Records that the local state machine of `group` now holds exactly `slots`.
    ///
    /// # Errors
    /// If another local state machine holds any of them, since both would write the same rows.
    pub(crate) fn hold(&self, group: GroupId, slots: Range<u16>) -> Result<(), FatalError> {
        let mut local = self.0.local.lock();
        if let Some(other) = other_holder(&local, group, &slots) {
            return Err(FatalError::new(format!(
                "groups {group} and {other} would both write slots {slots:?}"
            )));
        }
        self.raise_owner(group, &slots);
        local.insert(group, slots);
        drop(local);
        self.notify();
        Ok(())
    }

    /// Records that the local state machine of `group` gave `slots` to the group `to` and now holds
    /// `rest`.
    pub fn split_off(&self, group: GroupId, rest: Range<u16>, to: GroupId, slots: Range<u16>) {
        let mut local = self.0.local.lock();
        // Update the owner and the held slots under one lock. A reader that sees the new owner then
        // cannot also see the old group as holding those slots.
        self.raise_owner(to, &slots);
        local.insert(group, rest);
        drop(local);
        self.notify();
    }

    /// Returns whether the local state machine of `group` holds all of `slots`.
    pub fn holds(&self, group: GroupId, slots: &Range<u16>) -> bool {
        let local = self.0.local.lock();
        local.get(&group).is_some_and(|local| local.start <= slots.start && slots.end <= local.end)
    }

    /// Returns the slots that each local state machine holds.
    pub fn local_slots(&self) -> BTreeMap<GroupId, Range<u16>> {
        self.0.local.lock().clone()
    }

    /// Records that the local state machine of `group` has stopped and holds no slots.
    pub fn release(&self, group: GroupId) {
        self.0.local.lock().remove(&group);
        self.notify();
    }

    /// Returns a receiver that is notified of every update.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.version.subscribe()
    }

    /// Notifies all subscribers.
    pub fn notify(&self) {
        self.0.version.send_modify(|count| *count += 1);
    }

    fn raise_owner(&self, group: GroupId, slots: &Range<u16>) {
        for slot in slots.clone() {
            self.0.highest[usize::from(slot)].fetch_max(group.0, Ordering::AcqRel);
        }
    }
}

fn other_holder(
    local: &BTreeMap<GroupId, Range<u16>>,
    group: GroupId,
    slots: &Range<u16>,
) -> Option<GroupId> {
    let overlaps = |other: &Range<u16>| other.start < slots.end && slots.start < other.end;
    let mut others = local.iter().filter(|(other, _)| **other != group);
    others.find(|(_, other)| overlaps(other)).map(|(other, _)| *other)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: GroupId = GroupId(1);
    const NEW: GroupId = GroupId(5);
    const NEWER: GroupId = GroupId(6);

    #[test]
    fn stale_information_does_not_revert_an_owner() {
        let owners = SlotOwners::default();
        assert_eq!(owners.owner(7), None);
        owners.hold(OLD, 0..10).expect("the slots are free");
        owners.split_off(OLD, 0..5, NEW, 5..10);
        assert_eq!((owners.owner(4), owners.owner(7)), (Some(OLD), Some(NEW)));
        assert!(!owners.holds(OLD, &(7..8)) && owners.holds(OLD, &(0..5)));
        assert!(!owners.holds(NEW, &(7..8)), "the new group has not started on this node");
        // Report the old group as the owner again, as a lagging replica or a cluster config from
        // before the split would. This stale information must not change the owner.
        owners.raise_owner(OLD, &(0..10));
        assert_eq!(owners.owner(7), Some(NEW));
        owners.raise_owner(NEWER, &(8..10));
        owners.raise_owner(NEW, &(5..10));
        assert_eq!((owners.owner(7), owners.owner(8)), (Some(NEW), Some(NEWER)));
        assert_eq!(owners.owner(SLOTS), None);
    }

    #[test]
    fn moved_command_reveals_the_group_of_an_unfinished_split() {
        let owners = SlotOwners::default();
        owners.raise_owner(OLD, &(0..10));
        owners.0.splits.lock().insert(OLD, Split { to: NEW, slots: 5..10 });
        owners.0.serving.lock().insert(NEW, vec![NodeId(1)]);
        owners.learn_moved(OLD, 4);
        assert_eq!(owners.owner(7), Some(OLD), "that slot is not part of the split");
        owners.learn_moved(OLD, 7);
        assert_eq!([4, 5, 9].map(|slot| owners.owner(slot)), [Some(OLD), Some(NEW), Some(NEW)]);
    }

    #[test]
    fn two_local_groups_cannot_hold_the_same_slot() {
        let owners = SlotOwners::default();
        owners.hold(OLD, 0..10).expect("the slots are free");
        assert!(owners.hold(NEW, 9..12).is_err());
        owners.hold(OLD, 0..9).expect("a group may shrink its own range");
        owners.hold(NEW, 9..12).expect("the slots are free again");
        assert!(owners.hold(OLD, 0..10).is_err());
        owners.release(NEW);
        owners.hold(OLD, 0..10).expect("the other group has stopped");
        assert_eq!(owners.owner(9), Some(NEW), "the slot still belongs to the newer group");
    }
}
