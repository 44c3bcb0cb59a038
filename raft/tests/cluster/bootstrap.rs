//! Tests groups that are bootstrapped from existing state.

use bytes::Bytes;
use raft::{GroupId, NodeId};

use crate::harness::{
    Cluster, eventually,
    nodes::{ALL_NODES, SMALL_SEGMENT_BYTES},
};

const GROUP: GroupId = GroupId(1);

fn restored_list() -> Vec<Bytes> {
    vec![Bytes::from_static(b"from"), Bytes::from_static(b"before")]
}

#[tokio::test]
async fn group_continues_from_its_restored_state() {
    let mut cluster = Cluster::prepare(&ALL_NODES, 1, SMALL_SEGMENT_BYTES, |_| {});
    for node in ALL_NODES {
        cluster.restore_state(node, GROUP, 700, restored_list());
    }
    for node in ALL_NODES {
        cluster.boot(node).await;
    }
    cluster.write(GROUP, "after").await;
    let list = cluster.wait_converged(&ALL_NODES, GROUP, 3).await;
    assert_eq!(list, [restored_list(), vec![Bytes::from_static(b"after")]].concat());
    let leader = cluster.leader(GROUP).await;
    let status = cluster.group(leader, GROUP).status();
    assert!(status.term >= 1 && status.applied_index > Some(700), "{status:?}");
    assert_eq!(status.voters, ALL_NODES.into());
    for node in ALL_NODES {
        cluster.kill(node).await;
        cluster.lose_power(node, node.0);
        cluster.boot(node).await;
    }
    assert_eq!(cluster.wait_converged(&ALL_NODES, GROUP, 3).await, list);
    cluster.stop().await;
}

#[tokio::test]
async fn empty_replica_of_a_restored_group_receives_a_snapshot() {
    let mut cluster = Cluster::prepare(&ALL_NODES, 1, SMALL_SEGMENT_BYTES, |_| {});
    let [one, other, empty] = ALL_NODES;
    for node in [one, other] {
        cluster.restore_state(node, GROUP, 700, restored_list());
    }
    for node in ALL_NODES {
        cluster.boot(node).await;
    }
    cluster.write(GROUP, "after").await;
    cluster.wait_converged(&ALL_NODES, GROUP, 3).await;
    assert!(cluster.network.snapshots() > 0, "only a snapshot can deliver the restored state");
    assert_ne!(cluster.leader(GROUP).await, empty);
    cluster.stop().await;
}

#[tokio::test]
async fn view_matches_its_applied_state_and_ignores_later_writes() {
    let cluster = Cluster::start(1, |_| {}).await;
    for number in 0..5 {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    cluster.wait_converged(&ALL_NODES, GROUP, 5).await;
    let group = cluster.group(NodeId(2), GROUP);
    let (state, mut rows) = group.view().await.expect("the group is running");
    assert_eq!(state.position.map(|at| at.index), group.status().applied_index);
    cluster.write(GROUP, "later").await;
    eventually("the later write is applied", || async {
        cluster.table(NodeId(2), GROUP).list().len() == 6
    })
    .await;
    let mut seen = 0;
    while let Some(chunk) = rows.next_chunk(1).expect("readable") {
        seen += chunk.len();
    }
    assert_eq!(seen, 5, "the view does not include later writes");
    cluster.stop().await;
}
