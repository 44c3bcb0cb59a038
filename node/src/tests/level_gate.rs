//! Tests that a node serves only at `FeatureLevel::MIN`, and how its cluster gets there.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_config::{Command, FeatureLevel, NodeId, NodeState, Setting};
use control::digest::DigestSchedule;
use control::upgrade::LevelGate;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use operator::operations::{AdminBackend as _, ServingState, readiness};
use proto::peer::{NodeInfoResponse, forward_response};
use shard::routing::peers::encode_response;
use tokio::time::{Instant, sleep};
use transport::peer::{Lane, PeerError, PeerHandler};

use super::membership::TestCluster;

/// Longer than the grace period of an ordinary upgrade.
const LONG_WAIT: Duration = Duration::from_secs(6 * 60);

/// Stands in for node 3. It runs no Raft group, and only tells other nodes its highest level.
struct OtherRelease {
    /// The one node to which it reports support for `FeatureLevel::MIN`.
    is_recent_for: Option<u64>,
}

impl PeerHandler for OtherRelease {
    fn call(&self, from: u64, lane: Lane, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        if lane != Lane::Forward {
            return Box::pin(ready(Err("no such group".to_owned())));
        }
        let level_max = FeatureLevel::MIN.0 - u32::from(self.is_recent_for != Some(from));
        let info = NodeInfoResponse { level_max, ..NodeInfoResponse::default() };
        Box::pin(ready(Ok(encode_response(forward_response::Response::NodeInfo(info)))))
    }

    fn bulk(
        &self,
        _from: u64,
        _header: Bytes,
        _chunks: BoxStream<'static, Result<Bytes, PeerError>>,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(ready(Err("no such group".to_owned())))
    }
}

/// Starts nodes 1 and 2 beside a node 3 that is too old, and turns automatic upgrades off.
async fn start_beside_old_node() -> TestCluster {
    let mut cluster = TestCluster::new(DigestSchedule::default());
    cluster.network.handlers.lock().insert(3, Arc::new(OtherRelease { is_recent_for: None }));
    cluster.start(1, 3);
    cluster.start(2, 3);
    let is_waiting =
        |cluster: &TestCluster| cluster.handles.values().all(|it| it.cannot_serve().is_some());
    cluster.eventually("both nodes wait", is_waiting).await;
    cluster.propose(Command::ChangeSetting(Setting::UpgradeAutomatic(false))).await;
    cluster
}

fn assert_waiting(cluster: &TestCluster, cause: &str) {
    assert!(cluster.config().level() < FeatureLevel::MIN);
    for (node, handle) in &cluster.handles {
        let groups = Vec::from_iter(cluster.views[node].groups().iter().map(|it| it.group));
        assert_eq!((groups, handle.serving_state()), (vec![0], ServingState::Starting));
        let reasons = readiness(handle).reasons;
        assert!(reasons.iter().any(|reason| reason.contains(cause)), "{reasons:?}");
    }
}

async fn assert_serving_soon(cluster: &TestCluster, nodes: u64) {
    let started_at = Instant::now();
    cluster.wait_until_serving(nodes).await;
    assert!(started_at.elapsed() < LevelGate::USUAL_WAIT, "{:?}", started_at.elapsed());
    assert!(cluster.config().level() >= FeatureLevel::MIN);
    assert!(cluster.handles.values().all(|handle| handle.cannot_serve().is_none()));
}

#[tokio::test(start_paused = true)]
async fn new_cluster_passes_the_level_gate_at_once() {
    let mut cluster = TestCluster::new(DigestSchedule::default());
    (1..=3).for_each(|node| cluster.start(node, 3));
    assert_serving_soon(&cluster, 3).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_run_only_the_metadata_group_until_the_old_node_is_upgraded() {
    let mut cluster = start_beside_old_node().await;
    sleep(LONG_WAIT).await;
    assert_waiting(&cluster, "node 3 supports only up to level");

    cluster.start(3, 3);
    assert_serving_soon(&cluster, 3).await;
}

#[tokio::test(start_paused = true)]
async fn follower_raises_the_level_if_the_leader_does_not() {
    let cluster = start_beside_old_node().await;
    let follower = cluster.views.iter().find(|(_, view)| !view.groups()[0].is_leader);
    let is_recent_for = follower.map(|(node, _)| *node);
    cluster.network.handlers.lock().insert(3, Arc::new(OtherRelease { is_recent_for }));
    assert_serving_soon(&cluster, 2).await;
}

#[tokio::test(start_paused = true)]
async fn decommissioned_node_is_waited_for_only_while_it_responds() {
    let cluster = start_beside_old_node().await;
    let leave = Command::SetNodeState { node: NodeId(3), state: NodeState::Leaving };
    cluster.propose(leave).await;
    sleep(LevelGate::USUAL_WAIT).await;
    assert_waiting(&cluster, "node 3 supports only up to level");

    cluster.network.set_connected(3, false);
    assert_serving_soon(&cluster, 2).await;
}
