//! Tests groups that are split off another group and start from the state that the split creates on
//! each replica.

use bytes::Bytes;
use raft::{Config, Error, GroupId, NodeId, Position};

use crate::harness::{
    Cluster, eventually,
    nodes::{ALL_NODES, preferred_leader},
    state_machine::ListState,
};

const PARENT: GroupId = GroupId(1);
const CHILD: GroupId = GroupId(2);

/// Returns the child group's initial state for a split after the last entry that `node` has
/// applied.
async fn split_state_on(cluster: &Cluster, node: NodeId) -> ListState {
    let (state, _) = cluster.group(node, PARENT).view().await.expect("the group is running");
    let at = state.position.expect("something was applied").index;
    let applied = raft::split_state(&state.membership, at).expect("a valid membership");
    ListState { applied, list: cluster.table(node, PARENT).list() }
}

/// Takes snapshots often and retains almost no log.
fn frequent_snapshots(config: &mut Config) {
    config.snapshot_entries = 50;
    config.retain_entries = 10;
}

async fn cluster_with_split_state() -> (Cluster, ListState) {
    let cluster = Cluster::start(1, frequent_snapshots).await;
    for text in ["from", "before"] {
        cluster.write(PARENT, text).await;
    }
    cluster.wait_converged(&ALL_NODES, PARENT, 2).await;
    let split_state = split_state_on(&cluster, ALL_NODES[0]).await;
    (cluster, split_state)
}

#[tokio::test]
async fn child_starts_from_split_state_and_late_replica_gets_snapshot() {
    let (mut cluster, split_state) = cluster_with_split_state().await;
    let [one, other, late] = ALL_NODES;
    for node in [one, other] {
        assert_eq!(
            split_state_on(&cluster, node).await.applied,
            split_state.applied,
            "the same everywhere"
        );
        cluster.seed_split_state(node, CHILD, split_state.clone());
        cluster.start_split(node, CHILD).await.expect("the group starts");
    }
    // The third node does not have the group yet, which does not block the others.
    let leader = cluster.leader_among(&[one, other], CHILD).await;
    let written = cluster.group(leader, CHILD).propose(Bytes::from_static(b"after")).await;
    written.expect("two of three voters are a quorum");
    cluster.wait_converged(&[one, other], CHILD, 3).await;
    cluster.write(PARENT, "beside").await;
    assert_eq!(cluster.wait_converged(&ALL_NODES, PARENT, 3).await[2], "beside");

    cluster.start_split(late, CHILD).await.expect("the group starts without state");
    let list = cluster.wait_converged(&ALL_NODES, CHILD, 3).await;
    assert_eq!(list, ["from", "before", "after"].map(|text| Bytes::from_static(text.as_bytes())));
    assert!(cluster.network.snapshots() > 0, "only a snapshot can deliver the split state");
    let status = cluster.group(cluster.leader(CHILD).await, CHILD).status();
    assert_eq!(status.voters, ALL_NODES.into());
    cluster.stop().await;
}

#[tokio::test]
async fn crash_during_child_startup_loses_nothing() {
    let (mut cluster, split_state) = cluster_with_split_state().await;
    // Crash before the group starts: the split state exists, but there is no log.
    for node in ALL_NODES {
        cluster.seed_split_state(node, CHILD, split_state.clone());
    }
    for node in ALL_NODES {
        cluster.kill(node).await;
    }
    for node in ALL_NODES {
        cluster.boot(node).await;
    }
    cluster.write(CHILD, "after").await;
    let list = cluster.wait_converged(&ALL_NODES, CHILD, 3).await;
    // Lose power after the first entries. The split state survives, because starting the group
    // flushed it.
    for node in ALL_NODES {
        cluster.kill(node).await;
        cluster.lose_power(node, node.0);
        cluster.boot(node).await;
    }
    assert_eq!(cluster.wait_converged(&ALL_NODES, CHILD, 3).await, list);
    cluster.write(CHILD, "again").await;
    cluster.wait_converged(&ALL_NODES, CHILD, 4).await;
    cluster.stop().await;
}

/// The child group has not started yet and has the same three members as its parent. Two of them
/// are permanently lost.
#[tokio::test]
async fn unstarted_child_is_recovered_on_a_single_survivor() {
    let (mut cluster, split_state) = cluster_with_split_state().await;
    let survivor = preferred_leader(CHILD);
    for node in ALL_NODES {
        cluster.kill(node).await;
    }
    cluster.seed_split_state(survivor, CHILD, split_state.clone());
    cluster.recover_split(survivor, CHILD, &split_state);
    cluster.boot(survivor).await;
    cluster.write(CHILD, "after").await;
    let list = cluster.wait_converged(&[survivor], CHILD, 3).await;
    assert_eq!(list, ["from", "before", "after"].map(|text| Bytes::from_static(text.as_bytes())));
    assert_eq!(cluster.group(survivor, CHILD).status().voters, [survivor].into());
    cluster.stop().await;
}

/// A node loses its tables, and restores the parent shard from a snapshot taken before the split.
/// It therefore applies the split a second time, which gives the new group its initial state again.
/// A snapshot must replace that outdated state.
#[tokio::test]
async fn reapplied_split_state_is_replaced_by_a_snapshot() {
    let (mut cluster, split_state) = cluster_with_split_state().await;
    for node in ALL_NODES {
        cluster.seed_split_state(node, CHILD, split_state.clone());
        cluster.start_split(node, CHILD).await.expect("the group starts");
    }
    for number in 0..150 {
        cluster.write(CHILD, &format!("{number}")).await;
    }
    let node = ALL_NODES[2];
    let purged = || async { cluster.purged_entries(node, CHILD) >= 75 };
    eventually("the log is purged", purged).await;
    cluster.kill(node).await;
    cluster.lose_tables(node);
    cluster.seed_split_state(node, CHILD, split_state);
    cluster.report_down(node);
    cluster.boot(node).await;
    cluster.report_up(node);
    cluster.write(CHILD, "after").await;
    cluster.wait_converged(&ALL_NODES, CHILD, 153).await;
    cluster.stop().await;
}

#[tokio::test]
async fn state_past_the_split_without_a_log_is_fatal() {
    let (mut cluster, mut split_state) = cluster_with_split_state().await;
    let at = split_state.applied.position.expect("present").index;
    split_state.applied.position = Some(Position { term: 1, node: 1, index: at + 1 });
    cluster.seed_split_state(ALL_NODES[0], CHILD, split_state);
    let started = cluster.start_split(ALL_NODES[0], CHILD).await;
    assert!(matches!(started, Err(Error::Fatal(_))), "the log is missing");
    cluster.stop().await;
}
