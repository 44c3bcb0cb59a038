//! Tests the removal of a replica from a node, and its return.

use std::time::Duration;

use bytes::Bytes;
use raft::{Error, Group, GroupId, NodeId, Position, StartMode, TargetMembership};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::harness::{
    Cluster, eventually,
    nodes::{ALL_NODES, preferred_leader},
    state_machine::ListStore,
};

const GROUP: GroupId = GroupId(1);
const MOVING: NodeId = NodeId(4);

fn membership(voters: &[u64], learners: &[u64]) -> TargetMembership {
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    TargetMembership { voters: nodes(voters), learners: nodes(learners) }
}

async fn leader(cluster: &Cluster) -> Group {
    cluster.group(cluster.leader_among(&ALL_NODES, GROUP).await, GROUP)
}

/// Starts a cluster in which [`MOVING`] is a fourth voter and has applied one command.
async fn four_voters() -> Cluster {
    let mut cluster = Cluster::start(1, |config| config.rebalance_delay = Duration::MAX).await;
    cluster.write(GROUP, "before").await;
    cluster.join(MOVING).await;
    cluster.change_membership(GROUP, &membership(&[1, 2, 3, 4], &[])).await;
    cluster.wait_converged(&cluster.running(), GROUP, 1).await;
    cluster
}

/// Removes [`MOVING`] from the group, and returns the log position that proves its removal.
async fn remove(cluster: &Cluster) -> Position {
    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[])).await;
    leader(cluster).await.removal_position(MOVING).await.expect("the removal is committed")
}

/// Starts the group on [`MOVING`] with an empty state machine, in the background.
fn start_empty(
    cluster: &Cluster,
    mode: StartMode,
) -> (ListStore, JoinHandle<Result<Group, Error>>) {
    let store = ListStore::default();
    let raft = cluster.raft(MOVING).clone();
    let machine = store.state_machine();
    let start = async move { raft.start(GROUP, machine, mode, preferred_leader(GROUP)).await };
    (store, tokio::spawn(start))
}

#[tokio::test]
async fn log_is_discarded_only_when_stopped_and_covered_by_the_removal() {
    let cluster = four_voters().await;
    let raft = cluster.raft(MOVING);
    assert_eq!(leader(&cluster).await.removal_position(MOVING).await, None, "a voter");
    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[4])).await;
    assert_eq!(leader(&cluster).await.removal_position(MOVING).await, None, "a learner");
    let outdated = remove(&cluster).await;
    assert!(matches!(raft.discard_log(GROUP, outdated).await, Err(Error::AlreadyStarted(_))));

    cluster.change_membership(GROUP, &membership(&[1, 2, 3], &[4])).await;
    cluster.write(GROUP, "added again").await;
    cluster.wait_converged(&cluster.running(), GROUP, 2).await;
    let removed_at = remove(&cluster).await;
    raft.stop_group(GROUP).await;
    assert!(matches!(raft.discard_log(GROUP, outdated).await, Err(Error::Refused(_))));
    assert!(raft.log_summary(GROUP).has_entries());

    let vote = raft.journal().group(GROUP.0).state().vote;
    for _ in 0..2 {
        raft.discard_log(GROUP, removed_at).await.expect("the removal covers the log");
    }
    let log = raft.log_summary(GROUP);
    assert_eq!((log.has_entries(), log.purged), (false, Some(removed_at)));
    assert!(vote.is_some() && raft.journal().group(GROUP.0).state().vote == vote);
    let fatal = timeout(Duration::from_millis(50), raft.wait_for_fatal_error()).await;
    assert!(fatal.is_err(), "{fatal:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn removed_replica_takes_no_part_until_it_returns_with_a_snapshot() {
    let cluster = four_voters().await;
    let removed_at = remove(&cluster).await;
    let raft = cluster.raft(MOVING);
    raft.stop_group(GROUP).await;
    raft.discard_log(GROUP, removed_at).await.expect("the removal covers the log");
    leader(&cluster).await.propose("without it".into()).await.expect("three voters commit");

    // This start waits for a snapshot, but no replica sends one to a node that is not a member. So
    // the start never finishes unless it is cancelled.
    let (_, start) = start_empty(&cluster, StartMode::Join);
    sleep(Duration::from_millis(100)).await;
    assert!(raft.group(GROUP).is_none(), "an empty replica would vote for any candidate");
    eventually("the start is cancelled", || async {
        raft.stop_group(GROUP).await;
        start.is_finished()
    })
    .await;
    assert!(matches!(start.await.expect("no panic"), Err(Error::Stopped)));

    let (store, start) = start_empty(&cluster, StartMode::Join);
    cluster.change_membership(GROUP, &membership(&[1, 2, 3, 4], &[])).await;
    start.await.expect("no panic").expect("the group starts");
    cluster.write(GROUP, "after").await;
    let expected = ["before", "without it", "after"].map(Bytes::from);
    eventually("the replica has caught up", || async { store.list() == expected }).await;
    cluster.stop().await;
}

#[tokio::test]
async fn replica_that_starts_from_a_snapshot_never_gets_the_start_of_the_log() {
    let mut cluster = Cluster::start(1, |config| config.rebalance_delay = Duration::MAX).await;
    cluster.write(GROUP, "before").await;
    cluster.join(MOVING).await;
    cluster.raft(MOVING).stop_group(GROUP).await;
    let (store, start) = start_empty(&cluster, StartMode::Snapshot);
    cluster.change_membership(GROUP, &membership(&[1, 2, 3, 4], &[])).await;
    start.await.expect("no panic").expect("the group starts");
    assert_eq!(store.list(), [Bytes::from("before")]);
    assert_eq!(cluster.purged_entries(NodeId(1), GROUP), 0, "the others have the whole log");
    assert!(cluster.purged_entries(MOVING, GROUP) > 0);
    cluster.stop().await;
}
