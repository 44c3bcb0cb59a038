//! Tests views of the state at an exact log index, which are used to compare replicas.

use std::time::Duration;

use bytes::Bytes;
use raft::{Config, GroupId, NodeId, Position, RowReader};
use tokio::time::timeout;

use crate::harness::{Cluster, eventually, nodes::ALL_NODES};

const GROUP: GroupId = GroupId(1);

/// The position and the values of a view.
type ViewContents = (Option<Position>, Vec<Bytes>);

fn collect_values(mut rows: Box<dyn RowReader>) -> Vec<Bytes> {
    let mut values = Vec::new();
    while let Some(chunk) = rows.next_chunk(1 << 20).expect("memory is readable") {
        values.extend(chunk.into_iter().map(|(_, value)| value));
    }
    values
}

/// Returns the state of `node` after the entry at `index`, which must be committed eventually.
async fn view_at(cluster: &Cluster, node: NodeId, index: u64) -> Option<ViewContents> {
    let group = cluster.group(node, GROUP);
    let view = timeout(Duration::from_secs(30), group.view_at(index)).await;
    let view = view.expect("the entry is applied in time").expect("the group runs");
    view.map(|(state, rows)| (state.position, collect_values(rows)))
}

#[tokio::test]
async fn replicas_return_identical_views_at_an_index_under_load() {
    let cluster = Cluster::start(1, |_| {}).await;
    cluster.write(GROUP, "before").await;
    let leader = cluster.leader(GROUP).await;
    let last = cluster.group(leader, GROUP).status().last_index.expect("something was written");
    let index = last + 40;
    // Isolate one follower until all writes are done. It then applies the entries in large batches,
    // and has to end a batch early to provide the view at the requested index.
    let isolated = ALL_NODES.into_iter().rfind(|node| *node != leader).expect("there are three");
    cluster.isolate(isolated);
    cluster.report_down(isolated);
    let group = cluster.group(leader, GROUP);
    let writes = async {
        for number in 0..120 {
            let batch = (0..8).map(|part| group.propose(Bytes::from(format!("{number}.{part}"))));
            for written in futures::future::join_all(batch).await {
                written.expect("the write succeeds");
            }
        }
        cluster.network.heal();
        cluster.report_up(isolated);
    };
    let views = futures::future::join_all(ALL_NODES.map(|node| view_at(&cluster, node, index)));
    let (views, ()) = tokio::join!(views, writes);
    let first = views[0].clone().expect("the view was requested in time");
    assert_eq!(
        first.0.map(|at| at.index),
        Some(index),
        "exactly at the index, not at the end of a batch"
    );
    for (node, view) in ALL_NODES.into_iter().zip(&views) {
        assert_eq!(view.as_ref(), Some(&first), "node {node}");
    }
    let written = cluster.wait_converged(&ALL_NODES, GROUP, 961).await;
    assert!(
        first.1.len() < written.len() && written.starts_with(&first.1),
        "writes continued after the index"
    );
    assert_eq!(view_at(&cluster, leader, index).await, None, "the index has passed");
    cluster.stop().await;
}

#[tokio::test]
async fn idle_replica_returns_view_at_its_last_index() {
    let cluster = Cluster::start(1, |_| {}).await;
    for text in ["one", "two"] {
        cluster.write(GROUP, text).await;
    }
    cluster.wait_converged(&ALL_NODES, GROUP, 2).await;
    let leader = cluster.leader(GROUP).await;
    let last = cluster.group(leader, GROUP).status().last_index.expect("something was written");
    for node in ALL_NODES {
        let (at, list) = view_at(&cluster, node, last).await.expect("no later entry was applied");
        assert_eq!(at.map(|at| at.index), Some(last));
        assert_eq!(list, ["one", "two"].map(|text| Bytes::from_static(text.as_bytes())));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn view_at_an_index_skipped_by_a_snapshot_is_none() {
    fn frequent_snapshots(config: &mut Config) {
        config.snapshot_entries = 50;
        config.retain_entries = 10;
    }
    let cluster = Cluster::start(1, frequent_snapshots).await;
    cluster.write(GROUP, "before").await;
    cluster.leader(GROUP).await;
    let isolated = NodeId(3);
    cluster.isolate(isolated);
    cluster.report_down(isolated);
    let at = cluster.group(isolated, GROUP).status().applied_index.expect("an entry was applied");
    let group = cluster.group(isolated, GROUP);
    let pending =
        tokio::spawn(async move { group.view_at(at + 30).await.map(|view| view.is_some()) });
    for number in 0..300 {
        let leader = cluster.leader_among(&ALL_NODES[..2], GROUP).await;
        let written = cluster.group(leader, GROUP).propose(Bytes::from(format!("{number}"))).await;
        written.expect("two of three voters are a quorum");
    }
    let leader = cluster.leader_among(&ALL_NODES[..2], GROUP).await;
    eventually("the log is purged", || async { cluster.purged_entries(leader, GROUP) >= 200 })
        .await;
    cluster.network.heal();
    cluster.report_up(isolated);
    cluster.wait_converged(&ALL_NODES, GROUP, 301).await;
    let result = timeout(Duration::from_secs(30), pending).await.expect("the request is answered");
    assert!(!result.expect("no panic").expect("the group runs"), "the snapshot skipped that index");
    // A replica that caught up by snapshot has the same view as the others.
    let last = cluster.group(leader, GROUP).status().last_index.expect("much was written");
    let views =
        futures::future::join_all(ALL_NODES.map(|node| view_at(&cluster, node, last))).await;
    assert!(views[0].is_some() && views.iter().all(|view| *view == views[0]));
    cluster.stop().await;
}
