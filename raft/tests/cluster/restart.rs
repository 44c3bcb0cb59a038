//! Tests that acknowledged commands survive restarts, even if the tables lose unflushed writes.

use bytes::Bytes;
use raft::{GroupId, NodeId, ThreadingMode};

use crate::harness::{Cluster, eventually, nodes::ALL_NODES};

const GROUP: GroupId = GroupId(1);

#[tokio::test]
async fn restart_replays_entries_that_were_not_flushed() {
    let mut cluster =
        Cluster::start(1, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    for number in 0..100 {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    let before = cluster.wait_converged(&ALL_NODES, GROUP, 100).await;
    for node in ALL_NODES {
        cluster.kill(node).await;
        cluster.lose_power(node, node.0);
        let left = cluster.table(node, GROUP).list().len();
        assert!(left < 100, "the test must lose something, {left} are left");
    }
    for node in ALL_NODES {
        cluster.boot(node).await;
    }
    cluster.write(GROUP, "after").await;
    let list = cluster.wait_converged(&ALL_NODES, GROUP, 101).await;
    assert_eq!(list[..100], before);
    assert_eq!(list[100], Bytes::from("after"));
    cluster.stop().await;
}

#[tokio::test]
async fn restarted_follower_catches_up_from_the_log() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    cluster.leader(GROUP).await;
    let offline = NodeId(3);
    cluster.kill(offline).await;
    cluster.report_down(offline);
    for number in 0..200 {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    cluster.boot(offline).await;
    cluster.report_up(offline);
    cluster.wait_converged(&ALL_NODES, GROUP, 201).await;
    assert_eq!(cluster.network.snapshots(), 0, "no snapshot was needed");
    cluster.stop().await;
}

#[tokio::test]
async fn undetected_leader_restart_does_not_delay_the_election() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    let leader = cluster.leader(GROUP).await;
    cluster.kill(leader).await;
    cluster.boot(leader).await;
    // The followers still hold the old leader's lease. The election must not wait for it to expire.
    eventually("a leader is elected", || async {
        cluster.group(leader, GROUP).status().leader.is_some()
    })
    .await;
    cluster.write(GROUP, "after").await;
    assert_eq!(cluster.wait_converged(&ALL_NODES, GROUP, 2).await.len(), 2);
    cluster.stop().await;
}
