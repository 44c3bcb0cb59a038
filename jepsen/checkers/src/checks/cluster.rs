//! Checks what the nodes report about the cluster: leadership never regresses, each conversation
//! has one owning shard, and replicas have the same state at the same applied index.

use super::{Checker, IndexedHistory};
use crate::history::OpValue;
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};
use std::collections::hash_map::Entry;
use std::hash::Hash;

/// Checks that a shard's leadership, as reported by a majority of nodes, never goes back to an
/// earlier one.
///
/// Leaderships are ordered by `(term, node)`, not by term alone. In this Raft implementation, a
/// node with a higher id may be granted votes in a term that already has a leader, which deposes
/// that leader. If `(term, node)` decreases, some node has forgotten a vote that it had granted.
pub(super) struct LeadersChecker;

/// Checks that a conversation has one owning shard in each epoch of the cluster config.
pub(super) struct PlacementChecker;

/// Checks that replicas of a shard have the same state digest at the same applied index.
pub(super) struct DigestChecker;

/// Remembers the first value reported for each key, with the index of the op that reported it. All
/// later values for that key must equal the first.
struct LastValues<K, V> {
    first: IntMap<K, (V, u64)>,
}

impl<K: Hash + Eq, V: PartialEq + Copy> LastValues<K, V> {
    fn new() -> LastValues<K, V> {
        LastValues { first: IntMap::default() }
    }

    /// Records a value. Returns the index of the first op for this key if that op reported a
    /// different value.
    fn conflicting_op(&mut self, key: K, value: V, op: u64) -> Option<u64> {
        match self.first.entry(key) {
            Entry::Occupied(first) => (first.get().0 != value).then_some(first.get().1),
            Entry::Vacant(vacant) => {
                vacant.insert((value, op));
                None
            }
        }
    }
}

impl Checker for LeadersChecker {
    fn name(&self) -> &'static str {
        "leaders"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let mut highest: IntMap<u32, ((u64, u8), u64)> = IntMap::default();
        for op in &history.ops {
            let OpValue::Leader { shard, node, term } = op.value else { continue };
            let reported = ((term, node), op.index);
            let previous = *highest.entry(shard).or_insert(reported);
            findings.check(previous.0 <= reported.0, || {
                let ((previous_term, previous_node), _) = previous;
                let description = format!(
                    "leader-back: shard {shard} is led by n{node} in term {term} after being \
                     led by n{previous_node} in term {previous_term}"
                );
                Violation::new(description, [previous.1, op.index])
            });
            highest.insert(shard, previous.max(reported));
        }
        findings.into_verdict()
    }
}

impl Checker for PlacementChecker {
    fn name(&self) -> &'static str {
        "placement"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let mut owners = LastValues::new();
        for op in &history.ops {
            let OpValue::Owner { conv, shard, epoch } = op.value else { continue };
            let conflicting_op = owners.conflicting_op((conv, epoch), shard, op.index);
            findings.check(conflicting_op.is_none(), || {
                let description =
                    format!("two-owners: two shards own the same conversation in epoch {epoch}");
                Violation::new(description, conflicting_op.into_iter().chain([op.index]))
                    .in_conversation(conv, [])
            });
        }
        findings.into_verdict()
    }
}

impl Checker for DigestChecker {
    fn name(&self) -> &'static str {
        "digest"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let mut digests = LastValues::new();
        for op in &history.ops {
            let OpValue::Digest { shard, index, digest, .. } = op.value else { continue };
            let conflicting_op = digests.conflicting_op((shard, index), digest, op.index);
            findings.check(conflicting_op.is_none(), || {
                let description =
                    format!("states-differ: two replicas of shard {shard} differ at index {index}");
                Violation::new(description, conflicting_op.into_iter().chain([op.index]))
            });
        }
        findings.into_verdict()
    }
}
