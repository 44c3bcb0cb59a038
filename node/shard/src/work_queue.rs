//! Bounded queues for the background work that a shard's leader does on single users or
//! conversations: push, retention and cleanup (decision 0010).
//!
//! A listener records the keys that changed in a [`DirtySet`]. The worker moves them into its
//! [`DueQueue`], which orders them by due time. If a key does not fit, or another node leads its
//! slot, the key is replaced by a request to scan its slot. The scan finds the key again in the
//! tables, so no work is lost however many keys there are.
//!
//! Scan requests also prevent lost work in other situations:
//!
//! * After a restart, the worker scans everything, because a new queue starts with a request for
//!   every slot.
//! * After a leader change or a split, the new leader scans the slots for which it accumulated
//!   requests while it was a follower.
//! * When a shard moves, a slot that this node cannot read keeps its request until the node can
//!   read it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use chat::{ConversationId, SLOTS, UserId};
use parking_lot::Mutex;
use store::StoreError;

use crate::read::query::{LocalShard, Shards};

/// Maximum number of keys in a [`DirtySet`]. Workers empty it several times a second.
const DIRTY_KEYS_MAX: usize = 1 << 15;
/// Maximum number of slots that a scan checks for rows without yielding.
const SLOTS_PER_CHECK: usize = 128;

/// The slots of the shards that this node leads, as observed at some moment. If the value is stale,
/// the only harm is that some work is delayed or repeated.
#[derive(Default)]
pub struct LeaderSlots(pub Vec<Range<u16>>);

impl LeaderSlots {
    /// Returns all slots.
    #[cfg(any(test, feature = "testing"))]
    pub fn all() -> Self {
        Self(std::iter::once(0..SLOTS).collect())
    }

    /// Returns whether this node leads the shard of `slot`.
    pub fn contains(&self, slot: u16) -> bool {
        self.0.iter().any(|slots| slots.contains(&slot))
    }
}

/// The key of a work item, such as a user or a conversation. If the key is dropped from a queue, a
/// scan of its slot must be able to find it again.
pub trait SlotKey: Ord + Clone {
    /// Returns the key's slot. The leader of that slot does the work for this key.
    fn slot(&self) -> u16;
}

impl SlotKey for UserId {
    fn slot(&self) -> u16 {
        UserId::slot(self)
    }
}

impl SlotKey for ConversationId {
    fn slot(&self) -> u16 {
        ConversationId::slot(self)
    }
}

/// The keys and slots that changed since a worker last looked. Cheap to clone.
#[derive(Clone)]
pub struct DirtySet<K>(Arc<Mutex<Dirty<K>>>);

struct Dirty<K> {
    keys: BTreeSet<K>,
    slots: BTreeSet<u16>,
    /// How many keys did not fit.
    overflows: u64,
}

impl<K> Default for Dirty<K> {
    fn default() -> Self {
        Self { keys: BTreeSet::new(), slots: BTreeSet::new(), overflows: 0 }
    }
}

impl<K> Default for DirtySet<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: SlotKey> DirtySet<K> {
    /// Records that `key` changed or, if the set is full, that its slot did.
    pub fn insert(&self, key: K) {
        let mut dirty = self.0.lock();
        if dirty.keys.len() < DIRTY_KEYS_MAX {
            dirty.keys.insert(key);
        } else {
            dirty.slots.insert(key.slot());
            dirty.overflows += 1;
        }
    }

    /// Records that anything in `slots` may have changed.
    pub fn insert_slots(&self, slots: Range<u16>) {
        self.0.lock().slots.extend(slots);
    }
}

/// A bounded queue of the keys that are due soonest. For the keys that do not fit, it records the
/// slots that must be scanned to find them again. `T` is a point in time.
pub struct DueQueue<K, T> {
    /// The worker's name in metrics.
    worker: &'static str,
    capacity: usize,
    by_time: BTreeSet<(T, K)>,
    by_key: BTreeMap<K, T>,
    /// When to scan each slot that may have work which is not in the queue.
    scan_requests: BTreeMap<u16, T>,
    /// The slot ranges that the running scan has yet to check for rows.
    unchecked_ranges: VecDeque<Range<u16>>,
    /// The slots in which the running scan has found rows, and which it has not processed yet.
    non_empty_slots: VecDeque<u16>,
}

impl<K: SlotKey, T: Ord + Copy> DueQueue<K, T> {
    /// Creates a queue of up to `capacity` keys, in which every slot is due for a scan.
    pub fn new(worker: &'static str, capacity: usize, now: T) -> Self {
        Self {
            worker,
            capacity,
            by_time: BTreeSet::new(),
            by_key: BTreeMap::new(),
            scan_requests: (0..SLOTS).map(|slot| (slot, now)).collect(),
            unchecked_ranges: VecDeque::new(),
            non_empty_slots: VecDeque::new(),
        }
    }

    /// Makes `key` due no later than `at`. If the queue is full, the key that is due last is
    /// dropped, and a scan of its slot finds it again.
    pub fn insert(&mut self, key: K, at: T) {
        if let Some(before) = self.by_key.get(&key).copied() {
            if before <= at {
                return;
            }
            self.by_time.remove(&(before, key.clone()));
        }
        self.by_time.insert((at, key.clone()));
        self.by_key.insert(key, at);
        if self.by_key.len() > self.capacity
            && let Some((at, last)) = self.by_time.pop_last()
        {
            self.by_key.remove(&last);
            self.request_scan([last.slot()], at);
            self.count_overflows(1);
        }
    }

    /// Makes `slots` due for a scan no later than `at`.
    pub fn request_scan(&mut self, slots: impl IntoIterator<Item = u16>, at: T) {
        for slot in slots {
            self.scan_requests.entry(slot).and_modify(|due| *due = at.min(*due)).or_insert(at);
        }
    }

    /// Takes everything out of `dirty`. Requests a scan of the slots that it held, and returns the
    /// keys that it held.
    pub fn take_dirty<D>(&mut self, dirty: &DirtySet<D>, now: T) -> BTreeSet<D> {
        let Dirty { keys, slots, overflows } = std::mem::take(&mut *dirty.0.lock());
        self.request_scan(slots, now);
        self.count_overflows(overflows);
        keys
    }

    /// Counts items that did not fit into one of the worker's bounded collections.
    pub fn count_overflows(&self, count: u64) {
        if count > 0 {
            metrics::counter!("synod_work_queue_overflows_total", "worker" => self.worker)
                .increment(count);
        }
    }

    /// Returns when the first key is due.
    pub fn next_at(&self) -> Option<T> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Returns how many keys are due.
    pub fn due_count(&self, now: T) -> usize {
        self.by_time.iter().take_while(|(at, _)| *at <= now).count()
    }

    /// Removes and returns the first due key whose slot is in `leader_slots`.
    ///
    /// A due key whose slot this node does not lead is dropped, and a scan of that slot is
    /// requested instead. The scan finds the key again if this node becomes the slot's leader.
    pub fn pop_due(&mut self, now: T, leader_slots: &LeaderSlots) -> Option<K> {
        while self.next_at()? <= now {
            let (at, key) = self.by_time.pop_first()?;
            self.by_key.remove(&key);
            if leader_slots.contains(key.slot()) {
                return Some(key);
            }
            self.request_scan([key.slot()], at);
        }
        None
    }

    /// Starts a scan of those `leader_slots` that are due for one, unless a scan is running.
    ///
    /// If a slot is requested again during a scan, it waits for the next scan. A frequently
    /// requested slot therefore cannot starve the others.
    pub fn start_scan(&mut self, now: T, leader_slots: &LeaderSlots) {
        if self.is_scanning() {
            return;
        }
        for slots in &leader_slots.0 {
            let due = self.scan_requests.extract_if(slots.clone(), |_, at| *at <= now);
            let due: Vec<u16> = due.map(|(slot, _)| slot).collect();
            let adjacent = due.chunk_by(|slot, next| slot + 1 == *next);
            let runs = adjacent.flat_map(|run| run.chunks(SLOTS_PER_CHECK));
            self.unchecked_ranges.extend(runs.map(|run| run[0]..run[run.len() - 1] + 1));
        }
    }

    /// Returns whether the running scan has slots left.
    pub fn is_scanning(&self) -> bool {
        !self.non_empty_slots.is_empty() || !self.unchecked_ranges.is_empty()
    }

    /// Runs `read` on the next slot of the running scan, and returns what it finds.
    ///
    /// Each call does a limited amount of work, so an empty result does not mean that the scan has
    /// ended. A slot that this node does not hold now is left to the next scan.
    pub fn scan_next_slot<R>(
        &mut self,
        shards: &Shards,
        now: T,
        read: impl FnOnce(&LocalShard, u16) -> Result<Vec<R>, StoreError>,
    ) -> Vec<R> {
        if self.non_empty_slots.is_empty()
            && let Some(mut slots) = self.unchecked_ranges.pop_front()
        {
            if let Some(shard) = shards.local_shard(slots.start) {
                let end = slots.end.min(shard.slots().end);
                self.non_empty_slots = shard.occupied_slots(slots.start..end).into();
                slots.start = end;
            }
            self.request_scan(slots, now);
        }
        let Some(slot) = self.non_empty_slots.pop_front() else { return Vec::new() };
        match shards.local_shard(slot).map(|shard| read(&shard, slot)) {
            Some(Ok(found)) => return found,
            None | Some(Err(StoreError::NotLocal { .. })) => self.request_scan([slot], now),
            Some(Err(error)) if error.is_damage() => self.request_scan([slot], now),
            // It is enough to log the storage error. The shard's state machine uses the same
            // tables, and will stop the process at its next write.
            Some(Err(error)) => {
                tracing::error!(%error, slot, worker = self.worker, "cannot scan a slot for background work");
            }
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use store::tables::{Batch, Tables as _};

    use super::*;
    use crate::testing::{FakeCluster, user};

    /// Returns shards with a row in every slot, so that a scan skips none.
    fn occupied_shards() -> Shards {
        let fake = FakeCluster::new();
        let mut batch = Batch::new();
        for slot in 0..SLOTS {
            batch.put(proto::keys::slot_range(slot, slot + 1).start, bytes::Bytes::new());
        }
        fake.tables.write(batch).expect("in memory");
        fake.shards()
    }

    /// Runs a scan at `now` and returns its slots.
    fn run_scan(
        queue: &mut DueQueue<UserId, u64>,
        now: u64,
        leader_slots: &LeaderSlots,
    ) -> Vec<u16> {
        let shards = occupied_shards();
        let mut slots = Vec::new();
        queue.start_scan(now, leader_slots);
        while queue.is_scanning() {
            slots.extend(queue.scan_next_slot(&shards, now, |_, slot| Ok(vec![slot])));
        }
        slots
    }

    /// Returns a queue that has finished its initial scan.
    fn scanned_queue(capacity: usize) -> DueQueue<UserId, u64> {
        let mut queue = DueQueue::new("test", capacity, 0);
        assert!(run_scan(&mut queue, 0, &LeaderSlots::all()).into_iter().eq(0..SLOTS));
        queue
    }

    #[tokio::test]
    async fn full_queue_keeps_the_soonest_keys_and_scans_for_the_others_when_they_are_due() {
        let mut queue = scanned_queue(2);
        let leader_slots = LeaderSlots::all();
        for (name, at) in [("late", 30), ("second", 40), ("second", 20), ("first", 10)] {
            queue.insert(user(name), at);
        }
        queue.insert(user("first"), 50);
        assert_eq!((queue.pop_due(9, &leader_slots), queue.due_count(20)), (None, 2));
        let due: Vec<UserId> = std::iter::from_fn(|| queue.pop_due(99, &leader_slots)).collect();
        assert_eq!(due, [user("first"), user("second")]);
        assert!(run_scan(&mut queue, 29, &leader_slots).is_empty());
        assert_eq!(run_scan(&mut queue, 30, &leader_slots), [user("late").slot()]);
        assert!(run_scan(&mut queue, 99, &leader_slots).is_empty());
    }

    #[tokio::test]
    async fn key_of_a_slot_led_elsewhere_is_scanned_for_once_this_node_leads() {
        let mut queue = scanned_queue(2);
        let none = LeaderSlots::default();
        queue.insert(user("anna"), 1);
        assert_eq!(queue.pop_due(1, &none), None);
        assert!(run_scan(&mut queue, 1, &none).is_empty());
        assert_eq!(run_scan(&mut queue, 1, &LeaderSlots::all()), [user("anna").slot()]);
    }

    #[tokio::test]
    async fn slot_that_is_not_held_is_scanned_again() {
        let mut queue = scanned_queue(2);
        let shards = occupied_shards();
        queue.request_scan([7], 1);
        queue.start_scan(1, &LeaderSlots::all());
        let found: Vec<u16> =
            queue.scan_next_slot(&shards, 1, |_, slot| Err(StoreError::NotLocal { slot }));
        assert!(found.is_empty() && !queue.is_scanning());
        assert_eq!(run_scan(&mut queue, 1, &LeaderSlots::all()), [7]);
    }

    #[tokio::test]
    async fn full_dirty_set_records_the_slot_instead_of_the_key() {
        let mut queue = scanned_queue(2);
        let dirty = DirtySet::default();
        (0..DIRTY_KEYS_MAX).for_each(|number| dirty.insert(user(&format!("u{number}"))));
        dirty.insert(user("extra"));
        assert_eq!(queue.take_dirty(&dirty, 1).len(), DIRTY_KEYS_MAX);
        assert_eq!(run_scan(&mut queue, 1, &LeaderSlots::all()), [user("extra").slot()]);
    }
}
