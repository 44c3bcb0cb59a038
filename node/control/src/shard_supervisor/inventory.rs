//! Decides which replicas start on this node and which rows belong to no replica, given the cluster
//! config and what is on the disk.
//!
//! A replica with stored state always starts, with its stored slots. This holds even if the cluster
//! config does not list the replica, because after a cancelled move its group may need its vote.
//!
//! A replica without state starts if its shard is placed on this node or its log has entries. It
//! claims only the slots that the shard has now. The slots that were split off belong to other
//! shards, which may already be on this node or may belong on other nodes. Without those slots, the
//! replica cannot replay a log that contains a split, so it starts from a snapshot instead.
//!
//! Another replica on this node may still have some of the claimed slots, for example a parent that
//! has not applied the split yet. The new replica then waits until the other replica catches up or
//! is removed.
//!
//! There is one exception to starting from a snapshot. If a replica has its whole log, and its
//! shard's initial slots are all free on this node, it claims the initial slots and replays the
//! log, splits included.

use std::collections::BTreeMap;
use std::ops::Range;

use cluster_config::{ClusterConfig, GroupId, NodeId, SHARDS_MAX, SLOTS};
use proto::keys::{self, Key};
use raft::{FatalError, LogSummary, Position, Raft, StartMode};
use shard::routing::router::SlotOwners;
use shard::state::{decode_applied, decode_owned_slots};
use store::tables::{Direction, KeyRange, Tables};

use crate::membership::start_mode;

/// The replicas and logs on this node.
#[derive(Default)]
pub(super) struct Inventory {
    /// The slots of each replica that is starting, running, or being removed or repaired.
    pub(super) active: BTreeMap<GroupId, Range<u16>>,
    pub(super) stored: BTreeMap<GroupId, StoredReplica>,
    pub(super) logs: BTreeMap<GroupId, LogSummary>,
}

/// A replica that has state in the tables.
pub(super) struct StoredReplica {
    pub(super) slots: Range<u16>,
    pub(super) applied: Option<Position>,
}

/// How to start one replica.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StartPlan {
    pub(super) group: GroupId,
    pub(super) slots: Range<u16>,
    pub(super) mode: StartMode,
    /// Whether the group starts only after another node has sent a snapshot.
    pub(super) needs_snapshot: bool,
}

/// Returns whether the cluster config places the shard on `node`, as a current voter or as a target
/// of its move. A group that is still being split off has the same placement as its parent.
pub(super) fn is_placed(config: &ClusterConfig, group: GroupId, node: NodeId) -> bool {
    let group = config.pending_split_into(group).map_or(group, |(parent, _)| parent);
    planted::bug!(ReplicaDeletedWithoutProof => return config.target_voters(group).contains(&node));
    config.replicas(group).contains(&node) || config.target_voters(group).contains(&node)
}

/// Reads the shards that have applied state or a committed snapshot installation.
pub(super) fn read_stored(
    config: &ClusterConfig,
    tables: &dyn Tables,
) -> Result<BTreeMap<GroupId, StoredReplica>, FatalError> {
    let first = GroupId(1);
    let end = GroupId(u32::MAX);
    // A committed snapshot installation leaves a marker row, which holds the applied state that the
    // replica gets when it is opened. Both kinds of row can therefore be decoded in the same way.
    let ranges = [
        KeyRange::new(keys::installing(first), keys::installing(end)),
        KeyRange::new(keys::applied(first), keys::applied(end)),
    ];
    let mut stored = BTreeMap::new();
    for range in ranges {
        for (key, row) in tables.scan(range, Direction::Ascending, SHARDS_MAX as usize)? {
            let Ok(Key::Installing(group) | Key::Applied(group)) = keys::parse(&key) else {
                return Err(FatalError::new(format!("invalid key of an applied state: {key:?}")));
            };
            let slots = decode_owned_slots(&row)?.or_else(|| config.initial_slots(group));
            let slots = slots.ok_or_else(|| {
                FatalError::new(format!("group {group} has applied state, but no known slots"))
            })?;
            let applied = decode_applied(&row)?.position;
            stored.entry(group).or_insert(StoredReplica { slots, applied });
        }
    }
    Ok(stored)
}

impl Inventory {
    pub(super) fn read(
        config: &ClusterConfig,
        owners: &SlotOwners,
        tables: &dyn Tables,
        raft: &Raft,
    ) -> Result<Self, FatalError> {
        // Read the slots of the running (active) replicas first, and the stored state second. A
        // running replica may apply a split between the two reads, and with this order the new
        // group's slots cannot be missed.
        //
        // A split stores the new group's state before the parent gives up the slots. So either the
        // first read still sees the slots in the parent, or the second read sees them in the new
        // group.
        let active = owners.local_slots();
        let stored = read_stored(config, tables)?;
        Ok(Self { active, stored, logs: raft.log_summaries() })
    }

    /// Returns the replicas with state that can start now.
    pub(super) fn stored_starts(&self, config: &ClusterConfig, node: NodeId) -> Vec<StartPlan> {
        let mut taken: Vec<Range<u16>> = self.active.values().cloned().collect();
        let mut plans = Vec::new();
        for (&group, StoredReplica { slots, applied }) in &self.stored {
            if self.active.contains_key(&group) || !is_free(&taken, slots) {
                continue;
            }
            taken.push(slots.clone());
            let mode = start_mode(config, group, node);
            let needs_snapshot = self.log(group).needs_snapshot(*applied);
            plans.push(StartPlan { group, slots: slots.clone(), mode, needs_snapshot });
        }
        plans
    }

    /// Returns a start plan for each replica that has no state on this node. These replicas can
    /// start once the [`Self::unowned_ranges`] contain no rows.
    ///
    /// If a parent shard and a group that was split off from it would both claim the same slots,
    /// the parent gets those slots.
    pub(super) fn empty_starts(&self, config: &ClusterConfig, node: NodeId) -> Vec<StartPlan> {
        let mut taken = self.claimed_slots();
        let mut plans = Vec::new();
        for (group, slots) in self.absent_shards(config) {
            let log = self.log(group);
            if !is_placed(config, group, node) && !log.has_entries() && !log.is_suspect {
                continue;
            }
            let mode = start_mode(config, group, node);
            let mut plan =
                StartPlan { group, slots, mode, needs_snapshot: log.needs_snapshot(None) };
            // A shard may be able to rebuild its state by replaying its log from the beginning,
            // starting with its initial slots. A shard that was created by a split cannot, because
            // its log never starts at index 0.
            let initial = config.initial_slots(group).filter(|_| plan.mode != StartMode::Split);
            if let Some(initial) = initial.filter(|initial| *initial != plan.slots) {
                let mut can_replay =
                    log.has_entries() && log.purged.is_none() && is_free(&taken, &initial);
                planted::bug!(ReplicaClaimsInitialSlots => can_replay = true);
                if can_replay {
                    // Replay the log instead of waiting for a snapshot. A power loss can leave
                    // every replica without state, and then no replica could send a snapshot.
                    plan.slots = initial;
                } else {
                    plan.mode = StartMode::Snapshot;
                    plan.needs_snapshot = true;
                }
            }
            if is_free(&taken, &plan.slots) {
                taken.push(plan.slots.clone());
                plans.push(plan);
            }
        }
        plans
    }

    /// Returns the key ranges that no replica owns, and that no replica can come to own through a
    /// split.
    pub(super) fn unowned_ranges(&self, config: &ClusterConfig) -> Vec<KeyRange> {
        let mut claimed = self.claimed_slots();
        claimed.sort_by_key(|slots| slots.start);
        let mut ranges = Vec::new();
        let mut next = 0;
        for slots in &claimed {
            if next < slots.start {
                ranges.push(keys::slot_range(next, slots.start));
            }
            next = slots.end.max(next);
        }
        if next < SLOTS {
            ranges.push(keys::slot_range(next, SLOTS));
        }
        for (group, slots) in self.absent_shards(config) {
            if is_free(&claimed, &slots) {
                ranges.push(keys::outbox_range(group));
                ranges.push(keys::staging_range(group));
                ranges.push(keys::feed_range(group));
            }
        }
        ranges.into_iter().map(|range| KeyRange::new(range.start, range.end)).collect()
    }

    fn claimed_slots(&self) -> Vec<Range<u16>> {
        let stored = self.stored.values().map(|replica| &replica.slots);
        self.active.values().chain(stored).cloned().collect()
    }

    /// Returns each shard that has no replica on this node, with its current slots. A shard that is
    /// still being split off counts too.
    fn absent_shards(&self, config: &ClusterConfig) -> BTreeMap<GroupId, Range<u16>> {
        let mut shards = BTreeMap::new();
        for (group, shard) in &config.shards {
            shards.insert(*group, shard.slots.clone());
            shards.extend(shard.splitting.iter().map(|split| (split.to, split.slots.clone())));
        }
        shards.retain(|id, _| !self.active.contains_key(id) && !self.stored.contains_key(id));
        shards
    }

    fn log(&self, group: GroupId) -> LogSummary {
        self.logs.get(&group).copied().unwrap_or_default()
    }
}

fn is_free(taken: &[Range<u16>], slots: &Range<u16>) -> bool {
    taken.iter().all(|other| other.end <= slots.start || slots.end <= other.start)
}
