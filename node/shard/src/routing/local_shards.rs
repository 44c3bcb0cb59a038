//! Tracks the shards that this node serves from its own replicas.
//!
//! Three terms describe a node's relation to a shard:
//! * The shard is *placed* on the nodes that the cluster config names.
//! * A node *serves* the shard if the node is among [`ClusterConfig::serving_replicas`] and its
//!   replica has state. A replica that is still being copied is running, but is not served.
//! * A node *holds* a shard that it serves, and can read it, unless its replica is behind what the
//!   node has seen on another replica.
//!
//! A split gives the new shard a higher group id than its parent, and continues the parent's log
//! indexes. If two groups have had the same slot, the one with the higher id is therefore the
//! newer.
//!
//! Invariants:
//! * A shard that is not held never reads as empty. The only way to read a shard's rows is a
//!   [`LocalShard`], and each of its reads fails unless the key is in that shard and the node still
//!   holds it.
//! * Reads are monotonic. Once this node has seen a shard at some log index, from any replica, it
//!   reads no replica that has applied less.

mod local_tables;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use chat::{ConversationId, UserEvent};
use cluster_config::ClusterConfig;
use parking_lot::{Mutex, RwLock};
use raft::{GroupId, Moment, NodeId};
use store::tables::Tables;
use tokio::sync::watch;

use super::router::SlotOwners;
use crate::read::conversation_lists::{CrowdedLists, DormancyLimits};
use crate::state::{EventBatch, ShardEvent, ShardListener, ShardReader};
use local_tables::LocalTables;

/// Read access to one shard of this node. Cheap to clone.
///
/// A read fails with [`NotLocal`](store::StoreError::NotLocal) if its slot is in another shard, or if
/// the handle has been released because the shard was split, replaced or moved away.
#[derive(Clone)]
pub struct LocalShard(Arc<LocalShardState>);

struct LocalShardState {
    group: GroupId,
    slots: Range<u16>,
    reader: ShardReader,
    released: Arc<AtomicBool>,
    applied_index: AtomicU64,
    growth_bytes: AtomicI64,
    crowded: CrowdedLists,
}

impl LocalShard {
    fn new(
        group: GroupId,
        slots: Range<u16>,
        tables: Arc<dyn Tables>,
        index: u64,
        dormancy: DormancyLimits,
    ) -> Self {
        let released = Arc::new(AtomicBool::new(false));
        let guarded = LocalTables::new(tables, slots.clone(), Arc::clone(&released));
        let reader = ShardReader::new(Arc::new(guarded));
        let applied_index = AtomicU64::new(index);
        let growth_bytes = AtomicI64::new(0);
        Self(Arc::new(LocalShardState {
            group,
            slots,
            reader,
            released,
            applied_index,
            growth_bytes,
            crowded: CrowdedLists::new(dormancy),
        }))
    }

    /// Creates a shard that is never released.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test(group: GroupId, slots: Range<u16>, tables: Arc<dyn Tables>) -> Self {
        Self::new(group, slots, tables, 1, DormancyLimits::default())
    }

    /// Returns the shard's Raft group.
    pub fn group(&self) -> GroupId {
        self.0.group
    }

    /// Returns the slots that this handle covers.
    pub fn slots(&self) -> Range<u16> {
        self.0.slots.clone()
    }

    /// Returns the log index up to which the replica has published its events. The stored rows may
    /// already include one more batch of entries.
    pub fn applied_index(&self) -> u64 {
        self.0.applied_index.load(Ordering::Acquire)
    }

    /// Returns the bytes of the messages that were stored since this handle was created, minus the
    /// bytes of those that were erased.
    ///
    /// The shard's leader adds this to the size from its last scan.
    pub fn growth_bytes(&self) -> i64 {
        self.0.growth_bytes.load(Ordering::Relaxed)
    }

    /// Returns this replica's *crowded* conversation lists: the lists that may have many live
    /// entries.
    ///
    /// A request must read the conversation of every live entry. In a crowded list, it is therefore
    /// worth making the idle entries dormant, so that they use a stored summary instead.
    pub fn crowded_lists(&self) -> &CrowdedLists {
        &self.0.crowded
    }

    /// Returns whether the shard has since been split, replaced or moved away.
    pub fn is_released(&self) -> bool {
        self.0.released.load(Ordering::Acquire)
    }

    fn release(&self) {
        self.0.released.store(true, Ordering::Release);
    }
}

impl Deref for LocalShard {
    type Target = ShardReader;

    fn deref(&self) -> &Self::Target {
        &self.0.reader
    }
}

/// Whether this node can read a slot itself.
pub(crate) enum Holding {
    Local(LocalShard),
    /// This node's replica is behind: this node has already seen a later state of the shard on
    /// another replica.
    Behind,
    NotLocal,
}

/// The set of shard replicas on this node. Cheap to clone.
///
/// It learns of the replicas by being a [`ShardListener`].
#[derive(Clone)]
pub struct LocalShards(Arc<Shared>);

struct Shared {
    node: NodeId,
    tables: Arc<dyn Tables>,
    owners: SlotOwners,
    dormancy: DormancyLimits,
    state: RwLock<State>,
    /// For each group, the start of its latest successful read barrier, and the slots that the
    /// group had when that barrier completed. This bounds how stale this node's reads of the group
    /// can be.
    last_barriers: Mutex<BTreeMap<GroupId, (Moment, Range<u16>)>>,
    /// Notified whenever the served shards may have changed.
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    replicas: BTreeMap<GroupId, LocalShard>,
    /// For each group in the cluster config, whether this node is among its serving replicas.
    placed: BTreeMap<GroupId, bool>,
    /// For each group, the lowest log index that a replica must have applied for this node to read
    /// from it. This is the highest index that this node has seen on a replica that it does not
    /// serve.
    min_indexes: BTreeMap<GroupId, u64>,
}

impl State {
    fn min_index(&self, group: GroupId) -> u64 {
        self.min_indexes.get(&group).copied().unwrap_or(0)
    }

    fn raise_min_index(&mut self, group: GroupId, index: u64) {
        let min_index = self.min_indexes.entry(group).or_default();
        *min_index = index.max(*min_index);
    }

    /// Returns whether this node serves `shard`. Log entry 0 only lists a new group's members, so a
    /// replica that has applied no later entry has no state and is not served.
    fn is_served(&self, shard: &LocalShard) -> bool {
        self.placed.get(&shard.group()) == Some(&true) && shard.applied_index() > 0
    }

    /// Returns this node's replica that has `slot`, or `None` if there is none or it is not served.
    ///
    /// During a split, both the parent and the new shard may have the slot. The replica of `owner`
    /// is chosen if it has the slot, and otherwise the newest one that does.
    fn served(&self, slot: u16, owner: GroupId) -> Option<&LocalShard> {
        let has_slot = |shard: &&LocalShard| shard.0.slots.contains(&slot);
        let shard = self.replicas.get(&owner).filter(has_slot);
        shard
            .or_else(|| self.replicas.values().rev().find(has_slot))
            .filter(|it| self.is_served(it))
    }
}

impl LocalShards {
    /// Creates the set of `node`, which serves no shard yet.
    pub fn new(
        node: NodeId,
        tables: Arc<dyn Tables>,
        owners: SlotOwners,
        dormancy: DormancyLimits,
    ) -> Self {
        let changed = watch::Sender::new(());
        Self(Arc::new(Shared {
            node,
            tables,
            owners,
            dormancy,
            state: Default::default(),
            last_barriers: Default::default(),
            changed,
        }))
    }

    /// Updates which shards are placed on this node.
    pub fn apply_config(&self, config: &ClusterConfig) {
        let mut state = self.0.state.write();
        for group in config.shard_groups() {
            let is_placed = config.serving_replicas(group).contains(&self.0.node);
            let was_placed = state.placed.insert(group, is_placed) == Some(true);
            if let Some(shard) = state.replicas.get(&group).filter(|_| was_placed && !is_placed) {
                // The shard is no longer placed on this node, so later reads go to other replicas.
                // Raise the minimum index, so that those replicas cannot return older data than
                // this node has already read. Queries may have read rows that are one batch ahead
                // of the published index (`applied_index`), so take the stored index into account
                // too.
                let stored = shard.stored_index(group).unwrap_or(0);
                let seen = stored.max(shard.applied_index());
                state.raise_min_index(group, seen);
            }
        }
        drop(state);
        self.0.changed.send_replace(());
    }

    /// Returns whether this node can read `slot` for its own clients.
    pub(crate) fn holding(&self, slot: u16) -> Holding {
        let Some(owner) = self.0.owners.owner(slot) else { return Holding::NotLocal };
        let state = self.0.state.read();
        let Some(shard) = state.served(slot, owner) else { return Holding::NotLocal };
        // Decide which log index the local replica must have reached.
        //
        // After a split, `owner` is the new group, but the local replica may still be the parent
        // group and may not have applied the split yet. If this node has already seen the new group
        // on another node, the local replica must count as behind.
        //
        // So a parent must also reach the minimum index of `owner`. The indexes of the two groups
        // are comparable, because a group that is split off continues its parent's log indexes. A
        // parent that has not applied the split is below every index of the new group.
        let min_index = if shard.group() <= owner {
            state.min_index(shard.group()).max(state.min_index(owner))
        } else {
            state.min_index(shard.group())
        };
        if shard.applied_index() >= min_index {
            Holding::Local(shard.clone())
        } else {
            Holding::Behind
        }
    }

    /// Returns whether this node can read `slot` on behalf of another node. That node believes that
    /// `group` owns the slot, and has seen that group at log index `min_index`.
    pub(crate) fn holding_for_peer(&self, slot: u16, group: GroupId, min_index: u64) -> Holding {
        match self.0.state.read().served(slot, group) {
            // The local replica was split off from the group that the peer named. It includes all
            // entries of that parent that concern its slots, so it cannot be behind the peer.
            Some(shard) if shard.group() > group => Holding::Local(shard.clone()),
            Some(shard) if shard.group() == group && shard.applied_index() >= min_index => {
                Holding::Local(shard.clone())
            }
            Some(_) => Holding::Behind,
            None => Holding::NotLocal,
        }
    }

    /// Returns access to all local rows if the shard of `slot` is placed on other nodes. Only for
    /// the planted bug `unheld_shard_reads_empty`.
    pub(crate) fn planted_replica(&self, slot: u16) -> Option<LocalShard> {
        let owner = self.0.owners.owner(slot)?;
        let is_elsewhere = self.0.state.read().placed.get(&owner) == Some(&false);
        is_elsewhere.then(|| {
            LocalShard::new(owner, 0..chat::SLOTS, Arc::clone(&self.0.tables), 0, self.0.dormancy)
        })
    }

    /// Returns the shards that this node serves, by group id.
    pub fn served(&self) -> Vec<LocalShard> {
        let state = self.0.state.read();
        state.replicas.values().filter(|shard| state.is_served(shard)).cloned().collect()
    }

    /// Returns the groups that this node serves, with their slots.
    pub fn served_slots(&self) -> Vec<(GroupId, Range<u16>)> {
        self.served().iter().map(|shard| (shard.group(), shard.slots())).collect()
    }

    /// Returns a receiver that is notified whenever [`LocalShards::served`] may have changed.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// Releases the replica of `group`. Must be called after the group has stopped and before its
    /// rows are deleted.
    pub fn release(&self, group: GroupId) {
        self.0.state.write().replicas.remove(&group).inspect(LocalShard::release);
        self.0.changed.send_replace(());
    }

    /// Returns the lowest log index that a replica of `group` must have applied for this node to
    /// read from it. `observe` raises it to each index that this node sees on another node, and
    /// `require_index` can raise it too.
    pub fn min_index(&self, group: GroupId) -> u64 {
        self.0.state.read().min_index(group)
    }

    /// Makes this node read `group`, from now on, only from replicas that have applied it up to
    /// `index`.
    pub(crate) fn require_index(&self, group: GroupId, index: u64) {
        self.0.state.write().raise_min_index(group, index);
    }

    /// Records that another node has applied `group` up to `index`, and that the group has `slots`.
    /// Must be called before any data that was read from that node is used.
    pub fn observe(&self, group: GroupId, slots: &Range<u16>, index: u64) {
        self.0.state.write().raise_min_index(group, index);
        self.0.owners.learn_owner(group, slots);
    }

    /// Records that a read barrier on `group` has succeeded. The barrier began no earlier than
    /// `since`, and `slots` are the slots that the group had when it completed.
    pub(crate) fn record_barrier(&self, group: GroupId, slots: Range<u16>, since: Moment) {
        let mut barriers = self.0.last_barriers.lock();
        if barriers.get(&group).is_none_or(|(last, _)| *last < since) {
            barriers.insert(group, (since, slots));
        }
    }

    /// Returns the latest moment that was [recorded](Self::record_barrier) for `slot` in `group`.
    ///
    /// A barrier counts only if the group still had `slot` when the barrier completed. That must be
    /// checked because the group may have lost the slot in a split that this node does not know of.
    pub(crate) fn last_barrier(&self, group: GroupId, slot: u16) -> Option<Moment> {
        let barriers = self.0.last_barriers.lock();
        barriers.get(&group).filter(|(_, slots)| slots.contains(&slot)).map(|(since, _)| *since)
    }

    fn replace(&self, group: GroupId, slots: Range<u16>, index: u64) {
        let mut state = self.0.state.write();
        // A replica can apply a split before this node gets the cluster config that announces the
        // new group. Until that config arrives, assume that the new group belongs on this node if
        // this node serves the parent shard.
        if !state.placed.contains_key(&group) {
            let mut replicas = state.replicas.values();
            let parent = replicas.find(|parent| parent.0.slots.contains(&slots.start));
            let is_placed = parent.is_some_and(|parent| state.is_served(parent));
            state.placed.insert(group, is_placed);
        }
        let shard =
            LocalShard::new(group, slots, Arc::clone(&self.0.tables), index, self.0.dormancy);
        state.replicas.insert(group, shard).inspect(LocalShard::release);
        drop(state);
        self.0.changed.send_replace(());
    }
}

impl ShardListener for LocalShards {
    fn on_batch(&self, batch: &EventBatch<'_>) {
        for event in batch.events {
            if let ShardEvent::User { user, event } = event
                && let UserEvent::AddedToList { .. } | UserEvent::BacklogListed { .. } = event
                && let Some(shard) = self.0.state.read().replicas.get(&batch.group)
            {
                shard.0.crowded.record_addition(user);
            }
        }
    }

    fn on_resized(&self, group: GroupId, bytes: i64) {
        if let Some(shard) = self.0.state.read().replicas.get(&group) {
            shard.0.growth_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn on_applied(&self, group: GroupId, index: u64, _conversations: &BTreeSet<ConversationId>) {
        let state = self.0.state.read();
        let Some(shard) = state.replicas.get(&group) else { return };
        let is_first = shard.0.applied_index.fetch_max(index, Ordering::AcqRel) == 0;
        drop(state);
        if is_first {
            self.0.changed.send_replace(());
        }
    }

    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        self.replace(group, slots, index);
    }

    fn on_slots_reduced(&self, group: GroupId, slots: Range<u16>) {
        let index = self.0.state.read().replicas.get(&group).map_or(0, LocalShard::applied_index);
        self.replace(group, slots, index);
    }

    fn on_removed(&self, group: GroupId, _slots: Range<u16>) {
        self.release(group);
    }
}

#[cfg(test)]
mod tests {
    use proto::{keys, row, rows};
    use store::tables::{Batch, MemoryTables};

    use super::*;
    use crate::testing::bootstrapped;

    #[test]
    fn shard_that_moves_away_keeps_the_index_of_its_rows_as_the_minimum() {
        let group = GroupId(1);
        let tables: Arc<dyn Tables> = Arc::new(MemoryTables::new());
        let mut batch = Batch::new();
        let applied = rows::AppliedState { index: 7, ..Default::default() };
        batch.put(keys::applied(group), row::encode_applied(&applied));
        tables.write(batch).expect("in memory");
        // The config places the shard on another node.
        let local =
            LocalShards::new(NodeId(9), tables, SlotOwners::default(), DormancyLimits::default());
        local.on_started(group, 0..chat::SLOTS, 5);
        local.0.state.write().placed.insert(group, true);
        local.apply_config(&bootstrapped().expect("a config"));
        assert_eq!(local.min_index(group), 7);
    }

    #[test]
    fn read_barrier_does_not_count_for_slots_that_were_split_off() {
        let tables = Arc::new(MemoryTables::new());
        let local =
            LocalShards::new(NodeId(9), tables, SlotOwners::default(), DormancyLimits::default());
        let (group, before, after) = (GroupId(1), Moment::now(), Moment::now());
        local.record_barrier(group, 0..10, after);
        local.record_barrier(group, 0..20, before);
        assert_eq!([9, 10].map(|slot| local.last_barrier(group, slot)), [Some(after), None]);
    }
}
