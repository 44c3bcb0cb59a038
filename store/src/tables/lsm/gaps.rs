//! Remembers *gaps*: key ranges in which scans have found only tombstones. Later scans skip them.
//!
//! Merges do not always remove tombstones (decision 0093). Without gaps, a scan of a queue, or of
//! an index whose rows come and go, would have to pass the tombstone of every row that has ever
//! been there.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use super::block::Generation;
use crate::tables::{Direction, KeyRange, RowChange};

/// A scan that passes this many consecutive tombstones records a gap. Reading past fewer tombstones
/// is cheaper than a new seek.
pub(super) const GAP_TOMBSTONES_MIN: usize = 128;
/// Maximum number of gaps, at about 200 bytes each. At the limit, all gaps are forgotten, and later
/// scans find them again.
const GAPS_MAX: usize = 32_768;

/// Disjoint key ranges that have no rows.
#[derive(Default)]
pub(super) struct Gaps(Mutex<GapState>);

#[derive(Default)]
struct GapState {
    /// The generation (batch number) at which the gaps are known to hold no rows. The gaps must not
    /// be used for any other generation.
    generation: Generation,
    /// The end of each gap, by its start.
    ends: BTreeMap<Bytes, Bytes>,
}

impl GapState {
    /// Returns the gaps that overlap `range`, last first.
    fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let earlier = self.ends.range::<Bytes, _>(..&range.end).rev();
        earlier.take_while(|(_, end)| **end > range.start)
    }
}

impl Gaps {
    /// Returns the first gap in `direction` that overlaps `range`, as of `generation`.
    pub(super) fn first_in(
        &self,
        generation: Generation,
        range: &KeyRange,
        direction: Direction,
    ) -> Option<KeyRange> {
        let state = self.0.lock();
        let last = state.overlapping(range).next().filter(|_| state.generation == generation)?;
        let (start, end) = match direction {
            Direction::Descending => last,
            Direction::Ascending => {
                let before = state.ends.range::<Bytes, _>(..=&range.start).next_back();
                let before = before.filter(|(_, end)| **end > range.start);
                before.or_else(|| state.ends.range::<Bytes, _>(&range.start..).next())?
            }
        };
        Some(KeyRange::new(start.clone(), end.clone()))
    }

    /// Records that `range` had no rows at `generation`. Any recorded gaps that overlap `range` are
    /// merged with it.
    pub(super) fn insert(&self, generation: Generation, mut range: KeyRange) {
        let mut state = self.0.lock();
        if state.generation > generation || range.is_empty() {
            return;
        }
        if state.generation < generation || state.ends.len() >= GAPS_MAX {
            *state = GapState { generation, ends: BTreeMap::new() };
        }
        let merged: Vec<Bytes> =
            state.overlapping(&range).map(|(start, _)| start.clone()).collect();
        for start in merged {
            range.end = range.end.max(state.ends.remove(&start).unwrap_or_default());
            range.start = range.start.min(start);
        }
        state.ends.insert(range.start, range.end);
    }

    /// Forgets all gaps. Call it when rows have changed at `generation` in some way other than
    /// through an ordinary batch.
    pub(super) fn clear(&self, generation: Generation) {
        *self.0.lock() = GapState { generation, ends: BTreeMap::new() };
    }

    /// Updates the gaps for the batch with this `generation`, so that no gap covers a key that the
    /// batch writes. Must be called before that batch becomes visible.
    pub(super) fn advance(&self, generation: Generation, changes: &[RowChange]) {
        let mut state = self.0.lock();
        state.generation = generation;
        for RowChange { key, .. } in changes.iter().filter(|change| change.value.is_some()) {
            let gap = state.ends.range_mut::<Bytes, _>(..=key).next_back();
            let Some((start, end)) = gap.filter(|(_, end)| **end > *key) else { continue };
            let start = start.clone();
            let after =
                KeyRange::new(successor(key), std::mem::replace(end, Bytes::copy_from_slice(key)));
            if start == *key {
                state.ends.remove(&start);
            }
            if !after.is_empty() && state.ends.len() < GAPS_MAX {
                state.ends.insert(after.start, after.end);
            }
        }
    }
}

/// Returns the key that directly follows `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
