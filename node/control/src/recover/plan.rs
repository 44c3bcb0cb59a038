//! Chooses the newest copy of every slot among the replicas of surviving nodes and a backup.
//!
//! The choice is made per slot, because some copies may be from before a split and others from
//! after it. A group that was split off has a higher id than its parent, and includes every entry
//! of the parent that concerns its slots. Copies of one slot are therefore ordered by group id
//! first. Within a group, they are ordered as Raft orders logs: by last term, then by last index.

use std::collections::BTreeMap;
use std::ops::Range;

/// Where a copy of a shard is. A node's copy is preferred to an equally recent one in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopySource {
    /// The backup, with its log archive.
    Backup,
    /// The data directory of the node with this id.
    Node(u64),
}

/// The state of one Raft group in one place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardCopy {
    /// Where the copy is.
    pub source: CopySource,
    /// The cluster's history epoch. Log positions of different epochs are not comparable.
    pub history_epoch: u64,
    /// The Raft group.
    pub group: u32,
    /// The slots whose rows the copy has.
    pub slots: Range<u16>,
    /// The term of its last log entry.
    pub term: u64,
    /// The index of its last log entry.
    pub index: u64,
}

impl ShardCopy {
    /// Returns a sort key for comparing two copies of a slot. The newer copy has the higher key.
    pub fn recency(&self) -> (u64, u32, u64, u64, CopySource) {
        (self.history_epoch, self.group, self.term, self.index, self.source)
    }
}

/// The copies from which one shard is recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardPlan {
    /// The shard's id.
    pub shard: u32,
    /// The newest copies of the shard's slots. There is more than one copy only after a split.
    pub copies: Vec<ShardCopy>,
    /// Whether every slot has a copy.
    pub is_complete: bool,
}

/// Returns a plan for each shard in `shards`, which maps shard ids to their slots. For each slot,
/// the plan uses the newest of `copies` that contains the slot.
pub fn plan_shards(shards: &BTreeMap<u32, Range<u16>>, copies: &[ShardCopy]) -> Vec<ShardPlan> {
    let mut newest_first: Vec<&ShardCopy> = copies.iter().collect();
    newest_first.sort_by_key(|copy| std::cmp::Reverse(copy.recency()));
    let mut plans = Vec::with_capacity(shards.len());
    for (shard, slots) in shards {
        let mut plan = ShardPlan { shard: *shard, copies: Vec::new(), is_complete: true };
        for slot in slots.clone() {
            match newest_first.iter().copied().find(|copy| copy.slots.contains(&slot)) {
                Some(copy) if plan.copies.contains(copy) => {}
                Some(copy) => plan.copies.push(copy.clone()),
                None => plan.is_complete = false,
            }
        }
        plans.push(plan);
    }
    plans
}

#[cfg(test)]
mod tests {
    use super::CopySource::{Backup, Node};
    use super::*;

    fn copy(source: CopySource, group: u32, slots: Range<u16>, term: u64, index: u64) -> ShardCopy {
        ShardCopy { source, history_epoch: 0, group, slots, term, index }
    }

    /// Returns the sources that the plan chooses for shard 1 (slots 0 to 9) and for shard 2 (slots
    /// 10 to 19). A shard's entry is `None` if some of its slots have no copy.
    fn sources(copies: &[ShardCopy]) -> Vec<Option<Vec<CopySource>>> {
        let plans = plan_shards(&[(1, 0..10), (2, 10..20)].into(), copies);
        let sources = |plan: &ShardPlan| {
            plan.is_complete.then(|| plan.copies.iter().map(|copy| copy.source).collect())
        };
        plans.iter().map(sources).collect()
    }

    #[test]
    fn newest_copy_of_each_shard_is_chosen() {
        let mut copies = vec![copy(Node(1), 1, 0..10, 2, 90), copy(Node(2), 1, 0..10, 3, 80)];
        assert_eq!(sources(&copies), [Some(vec![Node(2)]), None], "the term decides first");
        copies.extend([copy(Backup, 1, 0..10, 3, 80), copy(Backup, 2, 10..20, 1, 50)]);
        assert_eq!(sources(&copies), [Some(vec![Node(2)]), Some(vec![Backup])]);
        copies.push(copy(Node(1), 2, 10..20, 1, 49));
        assert_eq!(sources(&copies)[1], Some(vec![Backup]), "the survivor was lagging");
        copies.push(ShardCopy { history_epoch: 1, ..copy(Node(3), 2, 10..20, 1, 20) });
        assert_eq!(sources(&copies)[1], Some(vec![Node(3)]), "the others predate a recovery");
    }

    #[test]
    fn copy_from_before_a_split_provides_only_slots_without_a_later_copy() {
        let backup = copy(Backup, 1, 0..20, 5, 50);
        let parent = copy(Node(1), 1, 0..10, 5, 70);
        let child = copy(Node(2), 2, 10..20, 1, 61);
        assert_eq!(sources(&[backup.clone(), parent]), [Some(vec![Node(1)]), Some(vec![Backup])]);
        assert_eq!(sources(&[backup, child]), [Some(vec![Backup]), Some(vec![Node(2)])]);
        // Shard 2 was split into a group that the cluster config does not list yet.
        let halves = [copy(Node(1), 2, 10..15, 1, 9), copy(Node(1), 3, 15..20, 0, 9)];
        assert_eq!(sources(&halves), [None, Some(vec![Node(1), Node(1)])]);
        assert_eq!(sources(&halves[..1]), [None, None], "half of a shard is not the shard");
    }
}
