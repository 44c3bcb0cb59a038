//! Rebuilds one group's in-memory index by replaying its records during recovery.
//!
//! A checkpoint record may say that the log has entries whose own records were removed together
//! with older segments. Each such entry either reappears as a copy or is purged by a later record.
//! No memory is allocated for it until then, so an entry count read from disk never determines the
//! size of an allocation.

use std::collections::{BTreeMap, VecDeque};

use super::LogPosition;
use super::format::{RecordHeader, RecordKind};
use super::group::IndexSlot;
use super::metadata::GroupMetadata;
use super::segments::RecordLocation;

/// A group's metadata and entry locations, as far as its records have been replayed.
#[derive(Default)]
pub(crate) struct RecoveredGroup {
    pub(crate) metadata: GroupMetadata,
    /// Consecutive entries whose original records were read.
    pub(crate) slots: VecDeque<IndexSlot>,
    /// Log index of the first element of `slots`.
    slots_start: u64,
    /// Older entries whose original records are gone, and which were found only as `Moved` copies.
    copies: BTreeMap<u64, IndexSlot>,
}

impl RecoveredGroup {
    /// Creates the state from a checkpoint record. No records have been read yet for the entries
    /// that the checkpoint covers.
    pub(super) fn from_checkpoint(metadata: GroupMetadata) -> Self {
        Self { metadata, ..Self::default() }
    }

    /// Applies one record of this group. The error describes why the record is invalid here.
    pub(super) fn replay(
        &mut self,
        header: &RecordHeader,
        payload: &[u8],
        location: RecordLocation,
    ) -> Result<(), String> {
        self.metadata.apply(header, payload)?;
        let LogPosition { term, node, index } = header.position;
        let slot =
            || IndexSlot { term, node, location, generation: 0, entry_kind: header.entry_kind };
        match header.kind {
            RecordKind::Entry => {
                if self.slots.is_empty() {
                    self.slots_start = index;
                }
                self.slots.push_back(slot());
            }
            RecordKind::Moved => self.apply_copy(index, slot()),
            RecordKind::Truncate | RecordKind::Purge => self.drop_removed_entries(),
            RecordKind::Vote
            | RecordKind::Committed
            | RecordKind::Checkpoint
            | RecordKind::Dropped => {}
        }
        Ok(())
    }

    /// Returns the half-open range of indexes that the log currently holds.
    fn index_range(&self) -> (u64, u64) {
        let first = self.metadata.first;
        (first, first.saturating_add(self.metadata.entry_count()))
    }

    fn apply_copy(&mut self, index: u64, slot: IndexSlot) {
        let (first, end) = self.index_range();
        if !(first..end).contains(&index) {
            return; // The entry was purged after it was copied.
        }
        let at = index.checked_sub(self.slots_start).and_then(|at| usize::try_from(at).ok());
        match at.and_then(|at| self.slots.get_mut(at)) {
            Some(existing) => *existing = slot,
            None => drop(self.copies.insert(index, slot)),
        }
    }

    fn drop_removed_entries(&mut self) {
        let (first, end) = self.index_range();
        self.copies.retain(|index, _| (first..end).contains(index));
        let distance = |bound: u64, from: u64| {
            usize::try_from(bound.saturating_sub(from)).unwrap_or(usize::MAX)
        };
        self.slots.truncate(distance(end, self.slots_start));
        let purged_count = distance(first, self.slots_start).min(self.slots.len());
        self.slots.drain(..purged_count);
        self.slots_start += purged_count as u64;
    }

    /// Finishes the replay, once the last record has been read: merges `copies` into `slots`. If an
    /// entry of the log has no record, fails with the index of the first such entry.
    pub(super) fn finish(&mut self) -> Result<(), u64> {
        let (first, end) = self.index_range();
        let older_end = if self.slots.is_empty() { end } else { self.slots_start };
        let mut older = VecDeque::with_capacity(self.copies.len() + self.slots.len());
        for (index, slot) in std::mem::take(&mut self.copies) {
            if index != first + older.len() as u64 {
                break;
            }
            older.push_back(slot);
        }
        let next = first + older.len() as u64;
        if next < older_end {
            return Err(next);
        }
        older.append(&mut self.slots);
        self.slots = older;
        self.slots_start = first;
        assert_eq!(
            self.metadata.entry_count(),
            self.slots.len() as u64,
            "the index and the metadata agree"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Reference model with a slot for every entry, whether or not its record was seen.
    #[derive(Default)]
    struct DenseModel {
        metadata: GroupMetadata,
        slots: VecDeque<Option<u32>>,
    }

    impl DenseModel {
        fn replay(
            &mut self,
            header: &RecordHeader,
            location: RecordLocation,
        ) -> Result<(), String> {
            let before = self.metadata.first;
            self.metadata.apply(header, &[])?;
            let index = header.position.index;
            let entries = usize::try_from(self.metadata.entry_count()).expect("few");
            match header.kind {
                RecordKind::Entry => self.slots.push_back(Some(location.offset)),
                RecordKind::Moved => {
                    let at = index.checked_sub(self.metadata.first);
                    let slot = at.and_then(|at| self.slots.get_mut(usize::try_from(at).ok()?));
                    if let Some(slot) = slot {
                        *slot = Some(location.offset);
                    }
                }
                RecordKind::Truncate => self.slots.truncate(entries),
                RecordKind::Purge => {
                    let purged_count = self.metadata.first.saturating_sub(before);
                    let purged_count =
                        usize::try_from(purged_count).expect("few").min(self.slots.len());
                    self.slots.drain(..purged_count);
                }
                RecordKind::Vote
                | RecordKind::Committed
                | RecordKind::Checkpoint
                | RecordKind::Dropped => {}
            }
            Ok(())
        }
    }

    fn record(kind: RecordKind, index: u64) -> RecordHeader {
        let mut raw = [0; super::super::format::RECORD_HEADER_BYTES];
        raw[4] = kind as u8;
        let mut header = RecordHeader::peek(&raw).expect("a valid record kind");
        header.position = LogPosition { term: 1, node: 1, index };
        header
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn sparse_replay_matches_dense_model(
            checkpoint_entries in 0..12_u64,
            steps in prop::collection::vec((0..8_u8, 0..20_u64), 0..40),
        ) {
            let last = (checkpoint_entries > 0).then_some(LogPosition { term: 1, node: 1, index: checkpoint_entries });
            let metadata = GroupMetadata { first: u64::from(checkpoint_entries > 0), last, ..GroupMetadata::default() };
            let mut recovered = RecoveredGroup::from_checkpoint(metadata.clone());
            let slots = (0..checkpoint_entries).map(|_| None).collect();
            let mut dense = DenseModel { metadata, slots };
            for (offset, (choice, index)) in steps.into_iter().enumerate() {
                let next = dense.metadata.next_index().unwrap_or(index);
                let header = match choice {
                    0..=2 => record(RecordKind::Entry, next),
                    3..=5 => record(RecordKind::Moved, index),
                    6 => record(RecordKind::Truncate, index),
                    _ => record(RecordKind::Purge, index),
                };
                let offset = u32::try_from(offset).expect("few");
                let location = RecordLocation { segment: 1, offset, bytes: 1 };
                // Recovery stops at an invalid record.
                if dense.replay(&header, location).is_err() {
                    prop_assert!(recovered.replay(&header, &[], location).is_err());
                    return Ok(());
                }
                recovered.replay(&header, &[], location).expect("the model accepted it");
            }
            let first = dense.metadata.first;
            let expected = match dense.slots.iter().position(Option::is_none) {
                Some(at) => Err(first + at as u64),
                None => Ok(dense.slots.iter().flatten().copied().collect::<Vec<_>>()),
            };
            let offsets = |recovered: &RecoveredGroup| recovered.slots.iter().map(|slot| slot.location.offset).collect();
            prop_assert_eq!(recovered.finish().map(|()| offsets(&recovered)), expected);
        }
    }
}
