//! Tests linearizable reads.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, future::join};
use raft::{GroupId, ReadError, ThreadingMode};
use tokio::time::Instant;

use crate::harness::{Cluster, eventually, nodes::ALL_NODES};

const GROUP: GroupId = GroupId(1);

#[tokio::test]
async fn read_on_any_node_sees_all_acknowledged_writes() {
    let cluster = Cluster::start(1, |config| config.threading = ThreadingMode::Dedicated(1)).await;
    for number in 0..20 {
        cluster.write(GROUP, &format!("{number}")).await;
        for node in ALL_NODES {
            cluster.group(node, GROUP).ensure_linearizable().await.expect("a leader confirms");
            assert!(cluster.table(node, GROUP).list().len() > number, "stale on {node}");
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn isolated_leader_does_not_serve_stale_reads() {
    let cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    let old = cluster.leader(GROUP).await;
    let others: Vec<_> = ALL_NODES.into_iter().filter(|other| *other != old).collect();
    cluster.isolate(old);
    // Tell only the other nodes that the old leader is down. The old leader's own failure detector
    // notices nothing, so only the quorum check can stop it from serving the read.
    others.iter().for_each(|other| cluster.set_liveness(*other, old, false));
    let leader = cluster.leader_among(&others, GROUP).await;
    cluster.group(leader, GROUP).propose("after".into()).await.expect("the majority commits");
    assert!(cluster.group(old, GROUP).status().is_leader, "it still considers itself the leader");
    let read = cluster.group(old, GROUP).ensure_linearizable().await;
    assert_eq!(read, Err(ReadError::Unavailable));

    cluster.network.heal();
    others.iter().for_each(|other| cluster.set_liveness(*other, old, true));
    eventually("reads work again", || async {
        cluster.group(old, GROUP).ensure_linearizable().await.is_ok()
    })
    .await;
    assert_eq!(cluster.table(old, GROUP).list().last(), Some(&Bytes::from("after")));
    cluster.stop().await;
}

#[tokio::test]
async fn concurrent_readers_share_rounds() {
    let cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    let leader = cluster.leader(GROUP).await;
    cluster.network.set_delay(Duration::from_millis(5));
    let before = cluster.network.calls();
    let group = cluster.group(leader, GROUP);
    let reads = (0..1000).map(|_| group.ensure_linearizable());
    for read in futures::future::join_all(reads).await {
        read.expect("confirmed");
    }
    let calls = cluster.network.calls() - before;
    assert!(calls < 100, "1000 readers cost {calls} calls");
    cluster.stop().await;
}

#[tokio::test]
async fn pause_between_rounds_lets_more_readers_join() {
    const ATTEMPTS: usize = 10;
    let cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    let leader = cluster.leader(GROUP).await;
    let group = cluster.group(leader, GROUP);
    eventually("a round is fast, so that later ones do not overlap", || async {
        let started_at = Instant::now();
        group.ensure_linearizable().await.is_ok() && started_at.elapsed().as_millis() < 5
    })
    .await;
    cluster.network.set_delay(Duration::from_millis(20));
    let before = cluster.network.calls();
    group.ensure_linearizable().await.expect("confirmed");
    let calls_per_round = cluster.network.calls() - before;
    let mut shared = 0;
    for _ in 0..ATTEMPTS {
        let before = cluster.network.calls();
        let mut first = pin!(group.ensure_linearizable());
        let mut second = pin!(group.ensure_linearizable());
        assert!(first.as_mut().now_or_never().is_none());
        eventually("a round is in flight", || async { cluster.network.calls() > before }).await;
        assert!(second.as_mut().now_or_never().is_none(), "it waits for the next round");
        first.await.expect("confirmed");
        // The second ReadIndex round starts only after a pause. A third reader that arrives during
        // that pause therefore shares the round with the second reader.
        let (second, third) = join(second, group.ensure_linearizable()).await;
        second.and(third).expect("confirmed");
        shared += usize::from(cluster.network.calls() - before < 3 * calls_per_round);
    }
    assert!(shared > ATTEMPTS / 2, "{shared} of {ATTEMPTS} times");
    cluster.stop().await;
}

#[tokio::test]
async fn heartbeat_repeats_a_commit_index_that_was_sent_one_way_and_lost() {
    let cluster = Cluster::start(1, |_| ()).await;
    cluster.write(GROUP, "before").await;
    cluster.network.drop_one_way_requests();
    let lost_before = cluster.network.one_way_requests();
    for number in 0..3 {
        cluster.write(GROUP, &format!("{number}")).await;
        let is_applied = |node: &_| cluster.table(*node, GROUP).list().len() > number + 1;
        eventually("all replicas apply it", || async { ALL_NODES.iter().all(is_applied) }).await;
    }
    assert!(cluster.network.one_way_requests() > lost_before);
    cluster.stop().await;
}
