//! A bounded set of seq ranges, used to track which messages of a conversation need a status
//! update.

use chat::Seq;
use serde::{Deserialize, Serialize};

/// Maximum number of ranges. If there are more, the two closest ranges are merged. The only cost is
/// redundant status updates for the messages that lay between them.
const RANGES_MAX: usize = 8;

/// Disjoint ranges in ascending order. A pair `(from, to)` stands for the seqs after `from`, up to
/// and including `to`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeqRanges(Vec<(Seq, Seq)>);

impl SeqRanges {
    /// Adds the seqs after `from` up to and including `to`. Does nothing if that range is empty.
    pub fn insert(&mut self, mut from: Seq, mut to: Seq) {
        if from >= to {
            return;
        }
        self.0.retain(|range| {
            let is_disjoint = range.1 < from || to < range.0;
            if !is_disjoint {
                from = from.min(range.0);
                to = to.max(range.1);
            }
            is_disjoint
        });
        let index = self.0.partition_point(|range| range.0 < from);
        self.0.insert(index, (from, to));
        if self.0.len() > RANGES_MAX {
            self.merge_closest();
        }
    }

    /// Adds all ranges of `other`.
    pub fn insert_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(from, to)| self.insert(*from, *to));
    }

    /// Returns whether no sequence number is included.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ranges in ascending order, each as `(after, last)`. A range starts at the seq
    /// that follows `after`, and includes `last`.
    pub fn iter(&self) -> impl Iterator<Item = (Seq, Seq)> {
        self.0.iter().copied()
    }

    /// Returns the range with the highest seqs.
    pub fn newest(&self) -> Option<(Seq, Seq)> {
        self.0.last().copied()
    }

    /// Removes all seqs after `end`.
    pub fn truncate(&mut self, end: Seq) {
        while let Some((from, to)) = self.0.pop() {
            if from < end {
                return self.0.push((from, to.min(end)));
            }
        }
    }

    fn merge_closest(&mut self) {
        let gap = |index: &usize| self.0[index + 1].0.0 - self.0[*index].1.0;
        let closest = (0..self.0.len() - 1).min_by_key(gap).expect("there are at least two ranges");
        let (_, to) = self.0.remove(closest + 1);
        self.0[closest].1 = to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges_of(pairs: &[(u64, u64)]) -> SeqRanges {
        let mut ranges = SeqRanges::default();
        pairs.iter().for_each(|(from, to)| ranges.insert(Seq(*from), Seq(*to)));
        ranges
    }

    #[test]
    fn only_touching_ranges_are_merged() {
        let range = |from, to| (Seq(from), Seq(to));
        assert_eq!(ranges_of(&[(5, 5), (7, 6)]), SeqRanges::default());
        assert_eq!(ranges_of(&[(8, 9), (0, 3), (5, 8)]).0, [range(0, 3), range(5, 9)]);
        assert_eq!(ranges_of(&[(0, 3), (5, 9), (2, 6)]).0, [range(0, 9)]);
        assert_eq!(ranges_of(&[(4, 5), (0, 9)]).0, [range(0, 9)]);
    }

    #[test]
    fn closest_ranges_are_merged_when_over_the_limit() {
        let far: Vec<(u64, u64)> = (0..8).map(|n| (n * 100, n * 100 + 1)).collect();
        let mut all = ranges_of(&far);
        all.insert(Seq(303), Seq(304));
        assert_eq!(all.0.len(), RANGES_MAX);
        assert!(all.0.contains(&(Seq(300), Seq(304))), "{all:?}");
    }

    #[test]
    fn truncate_removes_the_highest_seqs() {
        let mut ranges = ranges_of(&[(0, 3), (5, 9)]);
        ranges.truncate(Seq(7));
        assert_eq!(ranges.newest(), Some((Seq(5), Seq(7))));
        ranges.truncate(Seq(5));
        assert_eq!(ranges.newest(), Some((Seq(0), Seq(3))));
        ranges.truncate(Seq(0));
        assert!(ranges.is_empty());
    }
}
