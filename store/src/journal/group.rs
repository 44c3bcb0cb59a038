//! The in-memory state of one group's log: an index of all entries and a cache of recent payloads.
//!
//! A submitted change is visible as soon as the call returns, before it is durable. An entry stays
//! cached at least until the writer has published its location on disk, so it is always readable.
//! Purges bound the index, and the configuration bounds the cache.

use super::format::RecordKind;
use super::metadata::GroupMetadata;
use super::segments::{RecordLocation, SegmentSet};
use super::{GroupState, LogPosition};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;

/// The index's information about one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexSlot {
    pub(crate) term: u64,
    pub(crate) node: u64,
    /// Location on disk. Its segment is 0 until the writer publishes it.
    pub(crate) location: RecordLocation,
    /// The group's generation when this entry was appended. Each truncation increments the
    /// generation. The value therefore distinguishes this entry from an earlier, truncated entry
    /// with the same index.
    pub(crate) generation: u32,
    pub(crate) entry_kind: u8,
}

/// One Raft group, shared by its handles, the writer and the maintenance thread.
pub(crate) struct Group {
    pub(crate) id: u32,
    state: Mutex<LogIndex>,
}

/// A group's metadata, entry index and payload cache.
pub(crate) struct LogIndex {
    /// The metadata after all submitted calls, including those that are not written yet. It is
    /// therefore ahead of the writer's copy.
    pub(crate) metadata: GroupMetadata,
    slots: VecDeque<IndexSlot>,
    /// Payloads of the newest entries.
    cache: VecDeque<Bytes>,
    cache_bytes: usize,
    generation: u32,
}

impl Group {
    pub(crate) fn new(id: u32, metadata: GroupMetadata, slots: VecDeque<IndexSlot>) -> Self {
        debug_assert_eq!(metadata.entry_count(), slots.len() as u64);
        let state =
            LogIndex { metadata, slots, cache: VecDeque::new(), cache_bytes: 0, generation: 0 };
        Self { id, state: Mutex::new(state) }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LogIndex> {
        self.state.lock()
    }

    /// Records where the writer put the entries of one operation, given as
    /// `(kind, index, location)`, and trims the cache.
    pub(crate) fn publish_locations(
        &self,
        generation: u32,
        locations: impl Iterator<Item = (RecordKind, u64, RecordLocation)>,
        segments: &SegmentSet,
        cache_bytes_max: usize,
    ) {
        let mut log = self.state.lock();
        let mut live = segments.live();
        for (kind, index, location) in locations {
            let Some(slot) = log.slot_mut(index) else {
                continue;
            };
            let is_current = match kind {
                RecordKind::Entry => slot.generation == generation && !slot.location.is_known(),
                // A `Moved` record is a copy of an entry. If the entry has been replaced since the
                // copy was made, the copy is out of date, so ignore its location.
                RecordKind::Moved => slot.generation <= generation && slot.location.is_known(),
                _ => false,
            };
            if is_current {
                live.remove(slot.location);
                live.add(location);
                slot.location = location;
            }
        }
        drop(live);
        log.evict(cache_bytes_max);
    }
}

impl LogIndex {
    pub(crate) fn generation(&self) -> u32 {
        self.generation
    }

    pub(crate) fn slot(&self, index: u64) -> Option<&IndexSlot> {
        let at = index.checked_sub(self.metadata.first)?;
        self.slots.get(usize::try_from(at).ok()?)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut IndexSlot> {
        let at = index.checked_sub(self.metadata.first)?;
        self.slots.get_mut(usize::try_from(at).ok()?)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = (u64, &IndexSlot)> {
        (self.metadata.first..).zip(&self.slots)
    }

    /// Returns the payload if it is cached.
    pub(crate) fn cached(&self, index: u64) -> Option<&Bytes> {
        let at = usize::try_from(index.checked_sub(self.metadata.first)?).ok()?;
        self.cache.get(at.checked_sub(self.slots.len() - self.cache.len())?)
    }

    /// Returns the position of `index` if the log has an entry at that index, or if it is the last
    /// purged index.
    pub(crate) fn position(&self, index: u64) -> Option<LogPosition> {
        if let Some(purged) = self.metadata.purged.filter(|purged| purged.index == index) {
            return Some(purged);
        }
        self.slot(index).map(|slot| LogPosition { term: slot.term, node: slot.node, index })
    }

    /// Appends entries. `metadata` must already include them.
    pub(crate) fn extend(
        &mut self,
        metadata: GroupMetadata,
        added: impl Iterator<Item = (IndexSlot, Bytes)>,
    ) {
        for (slot, payload) in added {
            self.cache_bytes += payload.len();
            self.slots.push_back(IndexSlot { generation: self.generation, ..slot });
            self.cache.push_back(payload);
        }
        self.metadata = metadata;
        assert_eq!(
            self.metadata.entry_count(),
            self.slots.len() as u64,
            "the index has every entry"
        );
    }

    /// Updates the index and the cache to match `metadata` after a purge or a truncation.
    pub(crate) fn drop_removed_entries(&mut self, previous_first: u64, segments: &SegmentSet) {
        let entry_count =
            usize::try_from(self.metadata.entry_count()).expect("the index is in memory");
        let purged_count = self.metadata.first.saturating_sub(previous_first);
        let at_front = usize::try_from(purged_count).unwrap_or(usize::MAX).min(self.slots.len());
        let mut live = segments.live();
        for slot in self.slots.drain(..at_front) {
            live.remove(slot.location);
        }
        while self.cache.len() > self.slots.len() {
            self.cache_bytes -= self.cache.pop_front().map_or(0, |payload| payload.len());
        }
        if self.slots.len() > entry_count {
            // Entries are being truncated. The writer may still publish their locations on disk
            // later, when new entries already have the same indexes. Start a new generation, so
            // that those outdated locations are not attached to the new entries.
            self.generation += 1;
        }
        while self.slots.len() > entry_count {
            if let Some(slot) = self.slots.pop_back() {
                live.remove(slot.location);
            }
            self.cache_bytes -= self.cache.pop_back().map_or(0, |payload| payload.len());
        }
        assert_eq!(entry_count, self.slots.len(), "the index has every entry and no other");
    }

    fn evict(&mut self, cache_bytes_max: usize) {
        while self.cache_bytes > cache_bytes_max {
            let oldest = self.slots.len() - self.cache.len();
            let Some(slot) = self.slots.get(oldest) else {
                return;
            };
            if !slot.location.is_known() {
                return;
            }
            self.cache_bytes -= self.cache.pop_front().map_or(0, |payload| payload.len());
        }
    }

    pub(crate) fn state(&self) -> GroupState {
        let GroupMetadata { vote, committed, purged, first, last } = self.metadata.clone();
        GroupState { vote, committed, first, last, purged }
    }
}
