//! Plans the next step from the current membership to a target membership.
//!
//! The step is a pure function of the group's current state. Nothing is stored between steps, so a
//! new leader continues where the previous one stopped.

use std::collections::{BTreeMap, BTreeSet};

use crate::NodeId;

/// The maximum lag, in entries, at which a replica may become a voter or the leader. This is less
/// than a busy group appends in one replication round.
pub(crate) const CAUGHT_UP_LAG_MAX: u64 = 64;

type NodeSet = BTreeSet<NodeId>;

/// The membership that a group should reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetMembership {
    /// The voters. Must not be empty.
    pub voters: BTreeSet<NodeId>,
    /// The non-voting replicas. A node that is in both sets is a voter.
    pub learners: BTreeSet<NodeId>,
}

/// The membership and replication progress of a group, as seen by its leader.
#[derive(Clone, Debug)]
pub(crate) struct MembershipState {
    pub(crate) leader: NodeId,
    /// One voter set, or two during joint consensus.
    pub(crate) voter_sets: Vec<NodeSet>,
    pub(crate) learners: NodeSet,
    /// The nodes that the failure detector considers alive, including the leader.
    pub(crate) alive: NodeSet,
    /// Each replica's lag in entries, where known.
    pub(crate) lag: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// The group has the target membership.
    Done,
    AddLearners(NodeSet),
    RemoveLearners(NodeSet),
    /// These nodes must catch up before they become voters. `None` means that the lag is not known
    /// yet.
    AwaitCatchUp(BTreeMap<NodeId, Option<u64>>),
    /// The change must wait for these unreachable nodes. Each of them is either a new voter, or is
    /// needed for a quorum of the target voters.
    AwaitReachable(NodeSet),
    /// Leadership must move to this node first.
    TransferLeader(NodeId),
    /// Makes these the voters, by starting or completing a joint consensus change.
    SetVoters(NodeSet),
}

impl MembershipState {
    /// Returns the next step towards `target`.
    pub(crate) fn next_step(&self, target: &TargetMembership) -> MembershipStep {
        assert!(!target.voters.is_empty(), "the target membership has no voters");
        if let [before, after] = self.voter_sets.as_slice() {
            // The group is in joint consensus. If the target is the old voter set, roll the change
            // back, because the old set may be the only one that is still alive. Otherwise complete
            // the change.
            let to = if *before == target.voters { before } else { after };
            return self
                .transfer_if_leader_excluded(to)
                .unwrap_or_else(|| MembershipStep::SetVoters(to.clone()));
        }
        let voters = &self.voter_sets[0];
        let wanted: NodeSet = target.voters.union(&target.learners).copied().collect();
        let known: NodeSet = voters.union(&self.learners).copied().collect();
        let missing: NodeSet = wanted.difference(&known).copied().collect();
        if !missing.is_empty() {
            return MembershipStep::AddLearners(missing);
        }
        let unwanted: NodeSet = self.learners.difference(&wanted).copied().collect();
        if !unwanted.is_empty() {
            return MembershipStep::RemoveLearners(unwanted);
        }
        if *voters == target.voters {
            return self.transfer_if_leader_excluded(voters).unwrap_or(MembershipStep::Done);
        }
        self.plan_voter_change(voters, &target.voters)
    }

    /// Plans the change of voters, which waits until the new ones are reachable and caught up.
    fn plan_voter_change(&self, voters: &NodeSet, target_voters: &NodeSet) -> MembershipStep {
        let new_voters: NodeSet = target_voters.difference(voters).copied().collect();
        let unreachable: NodeSet = new_voters.difference(&self.alive).copied().collect();
        if !unreachable.is_empty() {
            return MembershipStep::AwaitReachable(unreachable);
        }
        if target_voters.intersection(&self.alive).count() * 2 <= target_voters.len() {
            return MembershipStep::AwaitReachable(
                target_voters.difference(&self.alive).copied().collect(),
            );
        }
        let lagging: BTreeMap<NodeId, Option<u64>> = new_voters
            .iter()
            .filter(|node| !self.has_caught_up(**node))
            .map(|node| (*node, self.lag.get(node).copied()))
            .collect();
        if !lagging.is_empty() {
            return MembershipStep::AwaitCatchUp(lagging);
        }
        if let Some(step) = self.transfer_if_leader_excluded(target_voters) {
            return step;
        }
        let mut to = target_voters.clone();
        if !to.contains(&self.leader) {
            // No target voter can take over yet, so keep the leader as a voter for now.
            to.insert(self.leader);
        }
        MembershipStep::SetVoters(to)
    }

    /// If the leader is not in `voters`, plans to transfer leadership to a node in `voters`. That
    /// node must already be a voter, be alive and have caught up.
    fn transfer_if_leader_excluded(&self, voters: &NodeSet) -> Option<MembershipStep> {
        if voters.contains(&self.leader) {
            return None;
        }
        let can_lead = |node: &&NodeId| {
            self.voter_sets.iter().any(|set| set.contains(node))
                && self.alive.contains(node)
                && self.has_caught_up(**node)
        };
        voters.iter().find(can_lead).map(|node| MembershipStep::TransferLeader(*node))
    }

    fn has_caught_up(&self, node: NodeId) -> bool {
        node == self.leader || self.lag.get(&node).is_some_and(|lag| *lag <= CAUGHT_UP_LAG_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> NodeSet {
        ids.iter().copied().map(NodeId).collect()
    }

    fn target(voters: &[u64], learners: &[u64]) -> TargetMembership {
        TargetMembership { voters: nodes(voters), learners: nodes(learners) }
    }

    /// Returns a state in which node 1 is the leader and all nodes are alive and caught up.
    fn healthy_state(voter_sets: &[&[u64]], learners: &[u64]) -> MembershipState {
        let all: NodeSet =
            voter_sets.iter().flat_map(|set| nodes(set)).chain(nodes(learners)).collect();
        MembershipState {
            leader: NodeId(1),
            voter_sets: voter_sets.iter().map(|set| nodes(set)).collect(),
            learners: nodes(learners),
            alive: all.clone(),
            lag: all.into_iter().map(|node| (node, 0)).collect(),
        }
    }

    #[test]
    fn new_node_becomes_learner_before_voter() {
        let alone = healthy_state(&[&[1]], &[]);
        let grown = target(&[1, 2, 3], &[4]);
        assert_eq!(alone.next_step(&grown), MembershipStep::AddLearners(nodes(&[2, 3, 4])));
        let mut known = healthy_state(&[&[1]], &[2, 3, 4]);
        known.lag.insert(NodeId(2), CAUGHT_UP_LAG_MAX + 1);
        known.lag.remove(&NodeId(3));
        let lagging = BTreeMap::from([(NodeId(2), Some(CAUGHT_UP_LAG_MAX + 1)), (NodeId(3), None)]);
        assert_eq!(known.next_step(&grown), MembershipStep::AwaitCatchUp(lagging));
        let ready = healthy_state(&[&[1]], &[2, 3, 4]);
        assert_eq!(ready.next_step(&grown), MembershipStep::SetVoters(nodes(&[1, 2, 3])));
        assert_eq!(healthy_state(&[&[1, 2, 3]], &[4]).next_step(&grown), MembershipStep::Done);
    }

    #[test]
    fn voter_change_waits_for_new_voters_and_a_live_quorum() {
        let mut state = healthy_state(&[&[1, 2, 3]], &[4, 5]);
        state.alive.remove(&NodeId(4));
        assert_eq!(
            state.next_step(&target(&[1, 2, 4], &[3, 5])),
            MembershipStep::AwaitReachable(nodes(&[4]))
        );
        state.alive = nodes(&[1, 4]);
        // Node 4 is alive, but nodes 2 and 3 are not. Node 4 alone is not a quorum of the three
        // target voters.
        assert_eq!(
            state.next_step(&target(&[2, 3, 4], &[1, 5])),
            MembershipStep::AwaitReachable(nodes(&[2, 3]))
        );
    }

    #[test]
    fn leader_transfers_leadership_before_losing_its_vote() {
        let mut state = healthy_state(&[&[1, 2, 3]], &[4]);
        state.lag.insert(NodeId(2), 1_000);
        assert_eq!(
            state.next_step(&target(&[2, 3, 4], &[1])),
            MembershipStep::TransferLeader(NodeId(3))
        );
        // In this case, none of the target voters is a voter yet. They are first made voters
        // alongside the leader. The leader then transfers leadership to one of them.
        assert_eq!(
            healthy_state(&[&[1]], &[2]).next_step(&target(&[2], &[1])),
            MembershipStep::SetVoters(nodes(&[1, 2]))
        );
        assert_eq!(
            healthy_state(&[&[1, 2]], &[]).next_step(&target(&[2], &[1])),
            MembershipStep::TransferLeader(NodeId(2))
        );
        // The leader (node 1) is already only a learner, so it only has to transfer leadership.
        assert_eq!(
            healthy_state(&[&[2, 3, 4]], &[1]).next_step(&target(&[2, 3, 4], &[1])),
            MembershipStep::TransferLeader(NodeId(2))
        );
    }

    #[test]
    fn joint_consensus_is_completed_or_rolled_back() {
        let joint = healthy_state(&[&[1, 2, 3], &[1, 4, 5]], &[]);
        let complete = MembershipStep::SetVoters(nodes(&[1, 4, 5]));
        assert_eq!(joint.next_step(&target(&[1, 4, 5], &[])), complete);
        assert_eq!(
            joint.next_step(&target(&[1, 2, 3], &[])),
            MembershipStep::SetVoters(nodes(&[1, 2, 3]))
        );
        // Even if the target is a third voter set, the joint change that is in progress is
        // completed first.
        assert_eq!(joint.next_step(&target(&[1, 2, 4], &[])), complete);
    }

    #[test]
    fn only_learners_missing_from_the_target_are_removed() {
        let old = healthy_state(&[&[1, 2, 4]], &[3, 9]);
        assert_eq!(
            old.next_step(&target(&[1, 2, 4], &[3])),
            MembershipStep::RemoveLearners(nodes(&[9]))
        );
        let done = healthy_state(&[&[1, 2, 4]], &[3]);
        assert_eq!(done.next_step(&target(&[1, 2, 4], &[3])), MembershipStep::Done);
    }

    /// Runs the planner for every pair of voter sets and checks each intermediate state.
    #[test]
    fn every_plan_terminates_and_keeps_the_leader_a_voter() {
        let voter_sets = [&[1][..], &[1, 2, 3], &[1, 2, 4], &[2], &[3, 4, 5], &[1, 2, 3, 4, 5]];
        for from in voter_sets {
            for to in voter_sets {
                let mut state = healthy_state(&[from], &[]);
                state.leader = *nodes(from).first().expect("not empty");
                let target = target(to, &[1, 2, 3, 4, 5]);
                let mut steps = 0;
                loop {
                    match state.next_step(&target) {
                        MembershipStep::Done => break,
                        MembershipStep::AddLearners(more) => {
                            state.learners.extend(&more);
                            state.alive.extend(&more);
                            state.lag.extend(more.iter().map(|node| (*node, 0)));
                        }
                        MembershipStep::TransferLeader(node) => {
                            assert!(state.voter_sets.iter().any(|set| set.contains(&node)));
                            state.leader = node;
                        }
                        MembershipStep::SetVoters(set) => {
                            assert!(set.contains(&state.leader), "the leader remains a voter");
                            state.learners.extend(state.voter_sets[0].iter().copied());
                            state.learners = state.learners.difference(&set).copied().collect();
                            state.voter_sets = vec![set];
                        }
                        other => panic!("unexpected step: {other:?}"),
                    }
                    steps += 1;
                    assert!(steps < 8, "the plan from {from:?} to {to:?} does not terminate");
                }
                assert_eq!(state.voter_sets, [nodes(to)]);
                assert!(state.voter_sets[0].contains(&state.leader));
            }
        }
    }
}
