//! Asks other nodes for the Raft status of their replicas.
//!
//! Routing uses this to find the leader of a remote shard. The remote event stream uses it to
//! notice that the replica that it polls is lagging. The cluster API and the operations port use it
//! to report on remote shards.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use raft::{Group, GroupId, NodeId, Raft};
use serde::{Deserialize, Serialize};

use super::peers::PeerClient;
use super::rpc::{PeerRequest, RpcHandlers};

/// The timeout of a status request. It is short, because a node answers such a request from memory.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(750);

/// One node's view of a group that it runs. See [`raft::GroupStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The replica's group.
    pub group: GroupId,
    /// The reporting node.
    pub node: NodeId,
    /// The leader that it knows.
    pub leader: Option<NodeId>,
    /// Its current term.
    pub term: u64,
    /// Whether the reporting node reaches a majority of the voters, not counting stalled ones.
    pub has_quorum: bool,
    /// The members that vote.
    pub voters: BTreeSet<NodeId>,
    /// The members that only receive the log.
    pub learners: BTreeSet<NodeId>,
    /// The last log index that it has applied.
    pub applied_index: Option<u64>,
    /// How many log entries each replica lacks. Only the leader knows this.
    pub lag: BTreeMap<NodeId, u64>,
}

impl ReplicaStatus {
    /// Describes the replica `group` of this node, which is `node`.
    pub fn of(node: NodeId, group: &Group, peers: &PeerClient) -> Self {
        let status = group.status();
        Self {
            group: group.id(),
            node,
            leader: status.leader,
            term: status.term,
            has_quorum: status.has_quorum(|id| id == node || peers.is_alive(id.0)),
            voters: status.voters,
            learners: status.learners,
            applied_index: status.applied_index,
            lag: group.replication_lag(),
        }
    }

    /// Returns the reported leader, or `None` if the reporting node cannot reach a majority. Such a
    /// node may not have heard of a newer leader.
    pub(crate) fn effective_leader(&self) -> Option<NodeId> {
        self.leader.filter(|_| self.has_quorum)
    }
}

/// What the replicas of remote shards reported in the last two rounds of polling. Cheap to clone.
#[derive(Clone, Default)]
pub struct RemoteReports(Arc<Mutex<Rounds>>);

#[derive(Default)]
struct Rounds {
    previous: Vec<ReplicaStatus>,
    latest: Vec<ReplicaStatus>,
}

impl RemoteReports {
    /// Adds a round.
    pub fn record(&self, reports: Vec<ReplicaStatus>) {
        let mut rounds = self.0.lock();
        rounds.previous = std::mem::replace(&mut rounds.latest, reports);
    }

    /// Returns the leader and the term of `group`. The leader is `None` unless it has a quorum.
    pub fn leader(&self, group: GroupId) -> (Option<NodeId>, u64) {
        let rounds = self.0.lock();
        let best = best_report(&rounds.latest, group);
        best.map_or((None, 0), |best| (best.effective_leader(), best.term))
    }

    /// If the first of `candidates` is lagging, returns another candidate that is not lagging.
    /// Otherwise returns `None`.
    ///
    /// A replica is lagging if its applied index in the latest polling round is below the highest
    /// index that any replica reported in the round before.
    pub fn replacement(&self, group: GroupId, candidates: &[NodeId]) -> Option<NodeId> {
        let rounds = self.0.lock();
        let earlier = rounds.previous.iter().filter(|report| report.group == group);
        let target = earlier.filter_map(|report| report.applied_index).max()?;
        let lags = |node: NodeId| {
            let report = rounds.latest.iter().find(|it| it.group == group && it.node == node);
            report.map(|report| report.applied_index < Some(target))
        };
        if !lags(*candidates.first()?)? {
            return None;
        }
        candidates.iter().copied().find(|node| lags(*node) == Some(false))
    }
}

/// A request for the status of `groups`. The receiver reports on those groups that it runs.
#[derive(Serialize, Deserialize)]
struct StatusRequest {
    groups: BTreeSet<GroupId>,
}

impl PeerRequest for StatusRequest {
    const NAME: &'static str = "replica_status";
    type Response = Vec<ReplicaStatus>;
}

/// Answers the status requests of other nodes from now on. `node` is this node.
pub fn serve(handlers: &RpcHandlers, node: NodeId, raft: Raft, peers: PeerClient) {
    handlers.register(move |_from, request: StatusRequest| {
        let running = request.groups.into_iter().filter_map(|group| raft.group(group));
        ready(running.map(|group| ReplicaStatus::of(node, &group, &peers)).collect::<Vec<_>>())
    });
}

/// Asks `node` about `groups`. The result is empty if it does not answer.
pub(crate) async fn fetch(
    peers: &PeerClient,
    node: NodeId,
    groups: BTreeSet<GroupId>,
) -> Vec<ReplicaStatus> {
    if !peers.is_alive(node.0) {
        return Vec::new();
    }
    let request = StatusRequest { groups };
    peers.request(node, &request, REQUEST_TIMEOUT).await.unwrap_or_default()
}

/// Fetches the status of each of `replicas`. Sends one request to each node, all concurrently.
pub async fn fetch_all(peers: &PeerClient, replicas: Vec<(NodeId, GroupId)>) -> Vec<ReplicaStatus> {
    let mut by_node: BTreeMap<NodeId, BTreeSet<GroupId>> = BTreeMap::new();
    for (node, group) in replicas {
        by_node.entry(node).or_default().insert(group);
    }
    let requests: Vec<_> =
        by_node.into_iter().map(|(node, groups)| fetch(peers, node, groups)).collect();
    join_all(requests).await.into_iter().flatten().collect()
}

/// Returns the most authoritative of the `reports` on `group`, which is the current leader's if
/// there is one.
pub fn best_report(reports: &[ReplicaStatus], group: GroupId) -> Option<&ReplicaStatus> {
    reports.iter().filter(|report| report.group == group).max_by_key(|report| {
        let is_leader = report.leader == Some(report.node);
        (report.effective_leader().is_some(), report.term, is_leader, report.applied_index)
    })
}

/// Returns whether a majority of `voters` is reachable.
pub fn has_quorum(voters: &BTreeSet<NodeId>, is_reachable: impl Fn(NodeId) -> bool) -> bool {
    voters.iter().filter(|node| is_reachable(**node)).count() * 2 > voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_requires_a_strict_majority_of_voters() {
        let is_majority = |voters: u64, reachable: &[u64]| {
            let voters = (1..=voters).map(NodeId).collect();
            has_quorum(&voters, |node| reachable.contains(&node.0))
        };
        assert!(is_majority(3, &[1, 3]) && is_majority(1, &[1]));
        assert!(!is_majority(3, &[1, 9]) && !is_majority(4, &[1, 2]));
    }

    #[test]
    fn source_that_stops_applying_is_replaced_by_an_up_to_date_replica() {
        let reports = RemoteReports::default();
        let group = GroupId(1);
        let candidates = [1, 2, 3].map(NodeId);
        let replacement_after = |indexes: [u64; 3]| {
            let report = |(node, index): (NodeId, u64)| ReplicaStatus {
                group,
                node,
                applied_index: Some(index),
                ..ReplicaStatus::default()
            };
            reports.record(candidates.into_iter().zip(indexes).map(report).collect());
            reports.replacement(group, &candidates)
        };
        assert_eq!(replacement_after([10, 10, 12]), None);
        assert_eq!(replacement_after([12, 12, 13]), None, "less than a round behind");
        assert_eq!(replacement_after([12, 12, 13]), Some(NodeId(3)));
        assert_eq!(reports.replacement(group, &candidates[..2]), None, "the other one lags too");
        assert_eq!(reports.replacement(GroupId(2), &candidates), None);
        assert_eq!(replacement_after([13, 12, 13]), None);
    }

    #[test]
    fn current_leader_is_the_best_informed_replica() {
        let report = |node, leader: Option<u64>, term, has_quorum| ReplicaStatus {
            group: GroupId(1),
            node: NodeId(node),
            leader: leader.map(NodeId),
            term,
            has_quorum,
            ..ReplicaStatus::default()
        };
        let leader = report(2, Some(2), 5, true);
        let follower = report(3, Some(2), 5, true);
        let deposed = report(1, Some(1), 4, false);
        let removed = report(4, None, 9, true);
        let reports = [deposed, leader.clone(), follower, removed];
        assert_eq!(best_report(&reports, GroupId(1)), Some(&leader));
        assert_eq!(best_report(&reports, GroupId(2)), None);
    }
}
