//! Decides which replicas have diverged, given their digests at one index. Pure logic, without I/O
//! or a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// The SHA-256 digest of a replica's state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateDigest(#[serde(with = "serde_bytes")] pub(crate) [u8; 32]);

impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Show only the first six bytes, which are enough for a person to tell digests apart.
        f.write_str(&hex::encode(&self.0[..6]))
    }
}

impl fmt::Debug for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The digest of each replica that returned one.
pub(crate) type ReplicaDigests = BTreeMap<NodeId, StateDigest>;

/// Maximum number of differing slots to report.
const REPORTED_SLOTS_MAX: usize = 8;
/// The slot number that stands for the rows that belong to no real slot: the outbox and the applied
/// state.
pub(super) const NO_SLOT: u16 = u16::MAX;

/// A comparison in which a group's replicas had different states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The group whose replicas differ.
    pub group: GroupId,
    /// The applied index at which the replicas were compared.
    pub index: u64,
    /// What each replica has computed.
    pub digests: ReplicaDigests,
    /// The replicas that disagree with the majority, or all of them if there is no majority. Never
    /// empty.
    pub(crate) differing: BTreeSet<NodeId>,
    /// The first slots in which the replicas differ, if known.
    pub slots: Vec<u16>,
}

/// Returns the replicas that disagree with the majority: none if all agree, and all if there is no
/// majority.
pub(super) fn differing_replicas(digests: &ReplicaDigests) -> BTreeSet<NodeId> {
    let mut votes: BTreeMap<StateDigest, usize> = BTreeMap::new();
    digests.values().for_each(|digest| *votes.entry(*digest).or_default() += 1);
    if votes.len() < 2 {
        return BTreeSet::new();
    }
    let majority = votes.into_iter().find(|(_, count)| count * 2 > digests.len());
    let differs = |digest: &StateDigest| majority.is_none_or(|(majority, _)| majority != *digest);
    digests.iter().filter(|(_, digest)| differs(digest)).map(|(node, _)| *node).collect()
}

/// Returns the first slots whose digests differ between two replicas.
pub(super) fn differing_slots(one: &[(u16, u64)], other: &[(u16, u64)]) -> Vec<u16> {
    let one: BTreeSet<_> = one.iter().collect();
    let other: BTreeSet<_> = other.iter().collect();
    let slots: BTreeSet<u16> = one.symmetric_difference(&other).map(|(slot, _)| *slot).collect();
    slots.into_iter().take(REPORTED_SLOTS_MAX).collect()
}

impl Divergence {
    /// Returns whether a later comparison, in which all `digests` matched, resolves this
    /// divergence.
    ///
    /// It does if every replica involved in the divergence either took part in the later comparison
    /// or has left the group.
    pub(super) fn is_resolved_by(
        &self,
        digests: &ReplicaDigests,
        replicas: &BTreeSet<NodeId>,
    ) -> bool {
        self.digests.keys().all(|node| digests.contains_key(node) || !replicas.contains(node))
    }

    /// Returns the replicas that disagree with the majority and so should not lead. Empty if there
    /// is no majority.
    pub(super) fn minority(&self) -> BTreeSet<NodeId> {
        if self.differing.len() < self.digests.len() {
            self.differing.clone()
        } else {
            BTreeSet::new()
        }
    }

    /// Returns the replica that is certainly wrong, barring a software bug.
    ///
    /// There is such a replica only if every voter has returned a digest, exactly one replica
    /// differs, and the other voters form a majority.
    pub(super) fn sole_outlier(&self, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let outlier = self.differing.first().filter(|_| self.differing.len() == 1)?;
        let all_responded = voters.iter().all(|voter| self.digests.contains_key(voter));
        let others = voters.iter().filter(|voter| *voter != outlier).count();
        (all_responded && others * 2 > voters.len()).then_some(*outlier)
    }

    /// Describes the divergence in one line, for operators.
    pub fn describe(&self) -> String {
        let list = |nodes: &mut dyn Iterator<Item = &NodeId>| {
            nodes.map(NodeId::to_string).collect::<Vec<_>>().join(", ")
        };
        let outliers = list(&mut self.differing.iter());
        let mut agreeing =
            self.digests.keys().filter(|node| !self.differing.contains(node)).peekable();
        let summary = match agreeing.peek() {
            Some(_) => {
                format!(
                    "the state of node {outliers} differs from that of nodes {}",
                    list(&mut agreeing)
                )
            }
            None => format!("the states of nodes {outliers} differ, with no majority"),
        };
        format!(
            "at index {} of group {} {summary}{}",
            self.index,
            self.group,
            self.describe_slots()
        )
    }

    fn describe_slots(&self) -> String {
        let slots = self.slots.iter().filter(|slot| **slot != NO_SLOT);
        let slots: Vec<String> = slots.map(u16::to_string).collect();
        let mut text = String::new();
        if !slots.is_empty() {
            let more =
                if self.slots.len() >= REPORTED_SLOTS_MAX { " and possibly more" } else { "" };
            text.push_str(&format!("; they differ in slots {}{more}", slots.join(", ")));
        }
        if self.slots.contains(&NO_SLOT) {
            text.push_str("; they differ in the group's outbox or applied state");
        }
        text
    }

    /// Checks a divergence that a peer reported. The report must name at least one differing
    /// replica, and must include the digest of each differing replica.
    pub(super) fn is_valid(&self) -> bool {
        !self.differing.is_empty()
            && self.differing.iter().all(|node| self.digests.contains_key(node))
            && self.slots.len() <= REPORTED_SLOTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shard::routing::rpc::{decode, encode};

    fn digests_of(digests: &[u8]) -> ReplicaDigests {
        let nodes = (1..).map(NodeId);
        nodes.zip(digests.iter().map(|byte| StateDigest([*byte; 32]))).collect()
    }

    fn nodes(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn minority_differs_and_all_differ_without_a_majority() {
        for (digests, expected) in [
            (&[][..], &[][..]),
            (&[1], &[]),
            (&[1, 1, 1], &[]),
            (&[1, 2, 1], &[2]),
            (&[2, 1, 1], &[1]),
            (&[1, 2], &[1, 2]),
            (&[1, 2, 3], &[1, 2, 3]),
            (&[1, 1, 2, 2], &[1, 2, 3, 4]),
            (&[1, 1, 1, 2, 3], &[4, 5]),
        ] {
            assert_eq!(differing_replicas(&digests_of(digests)), nodes(expected), "{digests:?}");
        }
    }

    #[test]
    fn missing_and_altered_slots_both_differ() {
        let one = [(1, 10), (2, 20), (3, 30)];
        assert_eq!(differing_slots(&one, &one), [0u16; 0]);
        assert_eq!(differing_slots(&one, &[(1, 10), (2, 21), (4, 40)]), [2, 3, 4]);
        let many: Vec<(u16, u64)> = (0..100).map(|part| (part, 1)).collect();
        assert_eq!(differing_slots(&many, &[]).len(), REPORTED_SLOTS_MAX);
    }

    fn divergence() -> Divergence {
        let digests = digests_of(&[1, 2, 1]);
        let slots = vec![77, NO_SLOT];
        Divergence {
            group: GroupId(4),
            index: 70,
            differing: differing_replicas(&digests),
            digests,
            slots,
        }
    }

    #[test]
    fn divergence_resolves_when_its_replicas_match_or_have_left() {
        let divergence = divergence();
        let all = nodes(&[1, 2, 3]);
        assert!(divergence.is_resolved_by(&digests_of(&[5, 5, 5]), &all));
        let mut without = digests_of(&[5, 5, 5]);
        without.remove(&NodeId(2));
        assert!(!divergence.is_resolved_by(&without, &all), "node 2 sent no digest");
        assert!(divergence.is_resolved_by(&without, &nodes(&[1, 3, 4])), "node 2 was replaced");
    }

    #[test]
    fn only_a_sole_outlier_is_certainly_wrong() {
        let classify = |digests: &[u8], voters: &[u64]| {
            let by_node = digests_of(digests);
            let divergence = Divergence {
                differing: differing_replicas(&by_node),
                digests: by_node,
                ..divergence()
            };
            (divergence.sole_outlier(&nodes(voters)).map(|node| node.0), divergence.minority())
        };
        assert_eq!(classify(&[1, 2, 1], &[1, 2, 3]), (Some(2), nodes(&[2])));
        assert_eq!(classify(&[1, 1, 1, 2], &[1, 2, 3]), (Some(4), nodes(&[4])), "a learner");
        assert_eq!(classify(&[1, 2, 1], &[1, 2, 4]), (None, nodes(&[2])), "a voter sent no digest");
        assert_eq!(
            classify(&[1, 2, 1], &[2]),
            (None, nodes(&[2])),
            "the outlier is the only voter"
        );
        assert_eq!(classify(&[1, 1, 1, 2, 3], &[1, 2, 3, 4, 5]), (None, nodes(&[4, 5])), "two");
        assert_eq!(classify(&[1, 2], &[1, 2, 3]), (None, nodes(&[])), "no majority");
    }

    #[test]
    fn divergence_round_trips_and_describes_nodes_slots_and_index() {
        let divergence = divergence();
        assert_eq!(decode(&encode(&divergence)), Some(divergence.clone()));
        let description = divergence.describe();
        assert_eq!(
            description,
            "at index 70 of group 4 the state of node 2 differs from that of nodes 1, 3; they \
             differ in slots 77; they differ in the group's outbox or applied state"
        );
        let two = digests_of(&[1, 2]);
        let no_majority = Divergence {
            differing: differing_replicas(&two),
            digests: two,
            slots: vec![],
            ..divergence
        };
        assert!(
            no_majority.describe().contains("the states of nodes 1, 2 differ, with no majority")
        );
    }

    #[test]
    fn malformed_report_is_rejected() {
        let empty = Divergence { differing: nodes(&[]), ..divergence() };
        let unknown_node = Divergence { differing: nodes(&[9]), ..divergence() };
        assert!(!empty.is_valid() && !unknown_node.is_valid());
        assert_eq!(decode::<StateDigest>(&[1; 31]), None);
        assert!(divergence().is_valid());
    }
}
