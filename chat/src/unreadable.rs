//! A set of seq ranges that records which messages a member has confirmed without being able to
//! decrypt them.
//!
//! The number of ranges is bounded. When there are too many, the ranges that are closest to each
//! other are merged. The set may thus gain messages that were readable, but never loses an
//! unreadable one. As a result, a receipt may wrongly say "not read", but never wrongly says
//! "read".

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::UNREADABLE_RANGES_MAX;
use crate::number::Seq;

/// A set of seqs, stored as inclusive ranges in ascending order. The ranges neither overlap nor
/// touch, and there are at most [`UNREADABLE_RANGES_MAX`] of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableRanges(Vec<(Seq, Seq)>);

/// Why a client's list of unreadable ranges is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreadableRangesError {
    /// There are more than [`UNREADABLE_RANGES_MAX`] ranges.
    TooMany,
    /// A range is empty, starts at 0, or does not start after the previous one.
    Malformed,
}

impl fmt::Display for UnreadableRangesError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooMany => {
                write!(out, "must have at most {UNREADABLE_RANGES_MAX} ranges; merge the closest")
            }
            Self::Malformed => {
                out.write_str("must be ascending, disjoint ranges with 1 <= first <= last")
            }
        }
    }
}

impl std::error::Error for UnreadableRangesError {}

impl UnreadableRanges {
    /// Validates a list of `(first, last)` ranges. Adjacent ranges are joined.
    ///
    /// # Errors
    /// [`UnreadableRangesError`] if there are too many, or one is empty or out of order.
    pub fn parse(
        ranges: impl IntoIterator<Item = (Seq, Seq)>,
    ) -> Result<Self, UnreadableRangesError> {
        let ranges: Vec<_> = ranges.into_iter().take(UNREADABLE_RANGES_MAX + 1).collect();
        if ranges.len() > UNREADABLE_RANGES_MAX {
            return Err(UnreadableRangesError::TooMany);
        }
        let mut previous = Seq(0);
        for &(first, last) in &ranges {
            if first <= previous || last < first {
                return Err(UnreadableRangesError::Malformed);
            }
            previous = last;
        }
        Ok(Self::covering(ranges))
    }

    /// Returns the smallest set that covers the `(first, last)` ranges, which may overlap and be in
    /// any order. Empty ranges and seq 0 are ignored.
    pub fn covering(ranges: impl IntoIterator<Item = (Seq, Seq)>) -> Self {
        let ranges = ranges.into_iter().map(|(first, last)| (first.max(Seq(1)), last));
        let mut ranges: Vec<_> = ranges.filter(|(first, last)| first <= last).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = next.0.0 - 1 <= kept.1.0;
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        if ranges.len() > UNREADABLE_RANGES_MAX {
            // There are too many ranges, so merge the neighbors that have the narrowest gaps
            // between them. Among gaps of equal width, the one with the lowest seqs is closed
            // first.
            let gaps = ranges.windows(2).map(|pair| (pair[1].0.0 - pair[0].1.0, pair[1].0));
            let mut gaps: Vec<_> = gaps.collect();
            gaps.sort_unstable();
            let narrowest_kept = gaps[ranges.len() - UNREADABLE_RANGES_MAX];
            ranges.dedup_by(|next, kept| {
                let closes = (next.0.0 - kept.1.0, next.0) < narrowest_kept;
                if closes {
                    kept.1 = next.1;
                }
                closes
            });
        }
        Self(ranges)
    }

    /// Returns the `(first, last)` ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (Seq, Seq)> + '_ {
        self.0.iter().copied()
    }

    /// Returns whether the set has no seq.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `seq` is in the set.
    pub fn contains(&self, seq: Seq) -> bool {
        self.iter().any(|(first, last)| first <= seq && seq <= last)
    }

    /// Returns the smallest set that covers both sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        Self::covering(self.iter().chain(other.iter()))
    }

    /// Returns the seqs of the set that are above `after` and at most `up_to`.
    #[must_use]
    pub fn between(&self, after: Seq, up_to: Seq) -> Self {
        let above = self.iter().filter(|(_, last)| *last > after);
        Self::covering(above.map(|(first, last)| (first.max(after.next()), last.min(up_to))))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn seqs(ranges: &[(u64, u64)]) -> Vec<(Seq, Seq)> {
        ranges.iter().map(|&(first, last)| (Seq(first), Seq(last))).collect()
    }

    #[test]
    fn malformed_lists_are_rejected() {
        for ranges in [&[(0, 1)][..], &[(3, 2)], &[(1, 3), (3, 4)], &[(5, 6), (1, 2)]] {
            let parsed = UnreadableRanges::parse(seqs(ranges));
            assert_eq!(parsed, Err(UnreadableRangesError::Malformed), "{ranges:?}");
        }
        let singles = |count: u64| (1..=count).map(|n| (Seq(2 * n), Seq(2 * n)));
        assert_eq!(UnreadableRanges::parse(singles(32)).map(|set| set.iter().count()), Ok(32));
        assert_eq!(UnreadableRanges::parse(singles(33)), Err(UnreadableRangesError::TooMany));
    }

    #[test]
    fn overflow_merges_the_closest_ranges() {
        let spread = (1..=32).map(|n| (Seq(10 * n), Seq(10 * n)));
        let set = UnreadableRanges::covering(spread.chain(seqs(&[(203, 203)])));
        assert_eq!(set.iter().count(), UNREADABLE_RANGES_MAX);
        assert_eq!(set.between(Seq(190), Seq(210)).0, seqs(&[(200, 203), (210, 210)]));
    }

    proptest! {
        #[test]
        fn a_covering_set_is_valid_and_loses_no_seq(
            starts in vec((1..1000_u64, 0..4_u64), 0..100),
        ) {
            let ranges = starts.iter().map(|&(first, more)| (Seq(first), Seq(first + more)));
            let set = UnreadableRanges::covering(ranges.clone());
            prop_assert_eq!(UnreadableRanges::parse(set.iter()), Ok(set.clone()));
            for (first, last) in ranges {
                prop_assert!((first.0..=last.0).all(|seq| set.contains(Seq(seq))));
            }
        }
    }
}
