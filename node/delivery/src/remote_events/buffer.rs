//! Keeps the recent events of this node's replicas, in one ring buffer per shard. Gateways (the
//! nodes that clients are connected to) poll these events for the shards that they do not serve.
//!
//! An event's position is the index of its log entry, which is stored with the event. The apply
//! batch could not serve as a position, because each replica groups the same entries into different
//! batches.
//!
//! Nothing is stored while every node serves every shard and no gateway polls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chat::ConversationId;
use parking_lot::{Mutex, RwLock};
use raft::GroupId;
use shard::state::{EventBatch, ShardEvent, ShardListener};
use tokio::sync::watch;
use tokio::time::Instant;

use super::protocol::estimated_bytes;

/// The total size of the stored events, in bytes. Each shard gets a share in proportion to its
/// slots, but at least [`SHARD_BYTES_MIN`].
pub(super) const BYTES_MAX: usize = 64 << 20;
const SHARD_BYTES_MIN: usize = 1 << 20;
/// Events that are older than this are not returned. This leaves a gateway enough time to notice
/// that the node it polls has failed, and to switch to another node.
pub(super) const AGE_MAX: Duration = Duration::from_secs(30);

/// The events that one batch of applied log entries produced, each with its log index. Only events
/// that concern sessions are kept.
pub(super) struct StoredBatch {
    pub(super) events: Vec<(u64, ShardEvent)>,
    last_index: u64,
    bytes: usize,
    stored_at: Instant,
}

/// The result of [`EventBuffer::read`].
pub(super) struct BufferTail {
    pub(super) slots: Range<u16>,
    /// The replica has published every event up to this index.
    pub(super) index: u64,
    /// The batches up to `index` that contain events after the checkpoint. `None` if some of those
    /// events are no longer stored.
    pub(super) batches: Option<Vec<Arc<StoredBatch>>>,
}

struct Ring {
    slots: Range<u16>,
    published_index: u64,
    /// Every event after this index is stored.
    stored_after: u64,
    batches: VecDeque<Arc<StoredBatch>>,
    bytes: usize,
    /// When a gateway last read the ring. `None` if none has within `AGE_MAX`.
    read_at: Option<Instant>,
}

impl Ring {
    fn trim(&mut self, now: Instant, retention: Duration) {
        let share = BYTES_MAX / usize::from(chat::SLOTS) * self.slots.len();
        while let Some(oldest) = self.batches.front()
            && (self.bytes > share.max(SHARD_BYTES_MIN) || oldest.stored_at + retention < now)
        {
            self.bytes -= oldest.bytes;
            self.stored_after = self.stored_after.max(oldest.last_index);
            self.batches.pop_front();
        }
        self.read_at = self.read_at.filter(|at| now <= *at + AGE_MAX);
    }
}

/// The ring buffers of this node. Cheap to clone.
///
/// The buffers get their events because this type is a [`ShardListener`].
#[derive(Clone, Default)]
pub struct EventBuffer(Arc<Shared>);

#[derive(Default)]
struct Shared {
    rings: RwLock<BTreeMap<GroupId, Mutex<Ring>>>,
    /// Whether there is a node that does not serve every shard. Such a node may choose to poll this
    /// node for events.
    is_needed: AtomicBool,
    published: watch::Sender<()>,
    /// Replaces `AGE_MAX` as the time for which events are kept. The simulator shortens it to
    /// cause gaps.
    retention: Option<Duration>,
}

impl EventBuffer {
    /// Creates a buffer that keeps events for `retention`, or by default for `AGE_MAX`.
    pub fn new(retention: Option<Duration>) -> Self {
        Self(Arc::new(Shared { retention, ..Shared::default() }))
    }

    fn retention(&self) -> Duration {
        self.0.retention.unwrap_or(AGE_MAX)
    }

    /// Sets whether to store the events of shards that no gateway is polling.
    pub(super) fn set_needed(&self, is_needed: bool) {
        self.0.is_needed.store(is_needed, Ordering::Relaxed);
    }

    /// Returns a receiver that is notified when a shard that is being polled has applied a batch.
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.0.published.subscribe()
    }

    /// Returns the events of `group` after the log index `checkpoint`. Returns `None` if this node
    /// has no state for `group`.
    pub(super) fn read(&self, group: GroupId, checkpoint: Option<u64>) -> Option<BufferTail> {
        let tail = self.with_ring(group, |ring| {
            let now = Instant::now();
            let index = ring.published_index;
            ring.trim(now, self.retention());
            ring.read_at = Some(now);
            let batches = checkpoint.filter(|after| *after >= ring.stored_after).map(|after| {
                let first = ring.batches.partition_point(|batch| batch.last_index <= after);
                let newer = ring.batches.range(first..);
                newer.take_while(|batch| batch.last_index <= index).cloned().collect()
            });
            BufferTail { slots: ring.slots.clone(), index, batches }
        });
        // A replica at index 0 counts as having no state yet, because entry 0 only lists a new
        // group's members.
        tail.filter(|tail| tail.index > 0)
    }

    /// Passes the events of `group` after the log index `checkpoint` to `visit`. Returns the next
    /// checkpoint, and whether all events up to it were still stored. Returns `None` if this node has
    /// no state of `group`.
    pub fn visit_after(
        &self,
        group: GroupId,
        checkpoint: Option<u64>,
        mut visit: impl FnMut(&ShardEvent),
    ) -> Option<(u64, bool)> {
        let tail = self.read(group, checkpoint)?;
        let after = checkpoint.unwrap_or_default();
        let events = tail.batches.iter().flatten().flat_map(|batch| &batch.events);
        events.filter(|(index, _)| *index > after).for_each(|(_, event)| visit(event));
        Some((tail.index.max(after), tail.batches.is_some()))
    }

    fn with_ring<T>(&self, group: GroupId, action: impl FnOnce(&mut Ring) -> T) -> Option<T> {
        let rings = self.0.rings.read();
        let mut ring = rings.get(&group)?.lock();
        Some(action(&mut ring))
    }
}

impl ShardListener for EventBuffer {
    fn on_batch(&self, batch: &EventBatch<'_>) {
        let Some(&last_index) = batch.indexes.last() else { return };
        self.with_ring(batch.group, |ring| {
            if ring.read_at.is_none() && !self.0.is_needed.load(Ordering::Relaxed) {
                ring.stored_after = last_index;
                ring.bytes = 0;
                return ring.batches.clear();
            }
            let mut events = Vec::new();
            let mut bytes = 0;
            let stored_at = Instant::now();
            for (index, event) in batch.indexes.iter().zip(batch.events) {
                if let Some(size) = estimated_bytes(event) {
                    bytes += size;
                    events.push((*index, event.clone()));
                }
            }
            if !events.is_empty() {
                ring.bytes += bytes;
                ring.batches.push_back(Arc::new(StoredBatch {
                    events,
                    last_index,
                    bytes,
                    stored_at,
                }));
            }
            ring.trim(stored_at, self.retention());
        });
    }

    fn on_applied(&self, group: GroupId, index: u64, _conversations: &BTreeSet<ConversationId>) {
        let is_polled = self.with_ring(group, |ring| {
            ring.published_index = ring.published_index.max(index);
            ring.read_at.is_some()
        });
        if is_polled == Some(true) {
            self.0.published.send_replace(());
        }
    }

    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        let ring = Ring {
            slots,
            published_index: index,
            stored_after: index,
            batches: VecDeque::new(),
            bytes: 0,
            read_at: None,
        };
        self.0.rings.write().insert(group, Mutex::new(ring));
        self.0.published.send_replace(());
    }

    fn on_slots_reduced(&self, group: GroupId, slots: Range<u16>) {
        self.with_ring(group, |ring| ring.slots = slots);
    }

    fn on_removed(&self, group: GroupId, _slots: Range<u16>) {
        self.0.rings.write().remove(&group);
        self.0.published.send_replace(());
    }
}
