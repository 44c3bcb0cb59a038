//! Tests of the operations routes against a fake node, without sockets.

mod metrics;

use api_types::cluster::{CertificateKind, ReplicaRole};
use axum::body::Body;
use axum::http::Request;
use serde_json::json;
use tower::ServiceExt as _;

use super::*;

#[derive(Default)]
struct FakeNode {
    serving_state: ServingState,
    shards: Vec<ShardStatus>,
    remote_shards: Vec<RemoteShardStatus>,
    caught_up: AtomicBool,
    startup_obstacles: parking_lot::Mutex<Vec<String>>,
    faults_enabled: bool,
    partitioned_from: parking_lot::Mutex<BTreeSet<u64>>,
}

impl AdminBackend for FakeNode {
    fn node_id(&self) -> u64 {
        1
    }
    fn now_ms(&self) -> u64 {
        77
    }
    fn cluster_name(&self) -> String {
        "test".to_owned()
    }
    fn expected_groups(&self) -> Option<BTreeSet<u32>> {
        Some([0, 1].into())
    }
    fn remote_shards(&self) -> Vec<RemoteShardStatus> {
        self.remote_shards.clone()
    }
    fn caught_up_flag(&self) -> &AtomicBool {
        &self.caught_up
    }
    fn startup_obstacles(&self) -> Vec<String> {
        self.startup_obstacles.lock().clone()
    }
    fn shards(&self) -> Vec<ShardStatus> {
        self.shards.clone()
    }
    fn peers(&self) -> Vec<PeerStatus> {
        Vec::new()
    }
    fn serving_state(&self) -> ServingState {
        self.serving_state
    }
    fn session_count(&self) -> usize {
        0
    }
    fn partition_from(&self, nodes: BTreeSet<u64>) -> Option<()> {
        self.faults_enabled.then(|| *self.partitioned_from.lock() = nodes)
    }
    fn certificate_expiries(&self) -> Vec<CertificateExpiry> {
        vec![CertificateExpiry {
            kind: CertificateKind::Peer,
            managed: true,
            valid_from_ms: 0,
            expires_at_ms: 1_795_406_840_000,
        }]
    }
    fn journal_stats(&self) -> store::JournalStats {
        store::JournalStats { free_bytes: Some(1), ..store::JournalStats::default() }
    }
    fn backups(&self) -> Option<BackupService> {
        None
    }
    fn key_file(&self) -> Option<&Path> {
        // Any readable file will do as a key.
        Some(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")))
    }
}

fn shard(group: u32, leader: Option<u64>, applied: u64) -> ShardStatus {
    let role = ReplicaRole::Follower;
    let quorum = true;
    ShardStatus {
        group,
        leader,
        quorum,
        role,
        term: 3,
        applied,
        last: applied,
        ..Default::default()
    }
}

fn node(shards: Vec<ShardStatus>, faults: bool) -> Arc<FakeNode> {
    Arc::new(FakeNode {
        serving_state: ServingState::Serving,
        shards,
        faults_enabled: faults,
        ..FakeNode::default()
    })
}

async fn send_request(
    node: Arc<FakeNode>,
    request: Request<Body>,
) -> (StatusCode, serde_json::Value) {
    let state = OperationsState::new(node, MetricsHandle::detached());
    let response = router(state).oneshot(request).await.expect("infallible");
    let status = response.status();
    let body =
        axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("the body is complete");
    (status, serde_json::from_slice(&body).unwrap_or_default())
}

fn get_request(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).expect("a valid request")
}

#[tokio::test]
async fn startup_obstacle_keeps_only_a_starting_node_from_being_ready() {
    let node = node(vec![shard(0, Some(1), 4), shard(1, Some(2), 9)], false);
    for (obstacles, reasons) in
        [(vec!["away"], vec!["away"]), (vec![], vec![]), (vec!["away"], vec![])]
    {
        *node.startup_obstacles.lock() = obstacles.into_iter().map(str::to_owned).collect();
        let (_, ready) = send_request(node.clone(), get_request("/readyz")).await;
        let (_, status) = send_request(node.clone(), get_request("/status")).await;
        assert_eq!([&ready["reasons"], &status["notReady"]], [&json!(reasons); 2]);
    }
}

#[tokio::test]
async fn starting_node_needs_a_leader_and_an_applied_entry_in_its_groups() {
    let healthy = node(vec![shard(0, Some(1), 4), shard(1, Some(2), 9)], false);
    assert_eq!(send_request(healthy, get_request("/readyz")).await.0, StatusCode::OK);

    let leaderless = node(vec![shard(0, Some(1), 4), shard(1, None, 9)], false);
    let (status, body) = send_request(leaderless, get_request("/readyz")).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(body["reasons"], json!(["group 1 has no known leader"]));

    let partial = node(vec![shard(0, Some(1), 0)], false);
    let (status, body) = send_request(partial, get_request("/readyz")).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    let missing = json!(["only 1 of 2 groups are running", "group 0 has applied nothing yet"]);
    assert_eq!(body["reasons"], missing);
}

#[tokio::test]
async fn leaderless_shard_fails_only_the_check_of_all_shards() {
    let leaderless = shard(1, None, 9);
    let remote = RemoteShardStatus {
        group: 2,
        replicas: vec![2, 3, 4],
        leader: None,
        term: 0,
        size_bytes: None,
    };
    // Two cases: a node that has caught up before, and a node that starts while the shard has no
    // quorum.
    for (has_caught_up, quorum) in [(true, true), (false, false)] {
        let learner = shard(2, None, 0);
        let node = Arc::new(FakeNode {
            serving_state: ServingState::Serving,
            shards: vec![
                shard(0, Some(1), 4),
                ShardStatus { quorum, ..leaderless.clone() },
                learner,
            ],
            remote_shards: vec![remote.clone()],
            caught_up: AtomicBool::new(has_caught_up),
            ..FakeNode::default()
        });
        assert_eq!(send_request(Arc::clone(&node), get_request("/readyz")).await.0, StatusCode::OK);
        assert!(node.caught_up.load(Ordering::Relaxed));
        let (status, body) = send_request(node, get_request("/readyz?shards=all")).await;
        let reasons = json!(["group 1 has no known leader", "group 2 has no known leader"]);
        assert_eq!((status, &body["reasons"]), (StatusCode::SERVICE_UNAVAILABLE, &reasons));
    }
}

#[test]
fn node_in_a_minority_is_not_ready() {
    for leader in [None, Some(1)] {
        let meta = ShardStatus { quorum: false, ..shard(0, leader, 4) };
        let node = node(vec![meta, shard(1, Some(1), 9)], false);
        node.caught_up.store(true, Ordering::Relaxed);
        assert!(!readiness(&*node).ready, "leader {leader:?}");
    }
}

#[tokio::test]
async fn ready_requires_that_clients_are_served() {
    for (clients, reason) in [
        (ServingState::Starting, "clients are not served yet"),
        (ServingState::Stopping, "this node is stopping and redirects its clients"),
    ] {
        let shards = vec![shard(0, Some(1), 4), shard(1, Some(2), 9)];
        let node = Arc::new(FakeNode { serving_state: clients, shards, ..FakeNode::default() });
        let (status, body) = send_request(node, get_request("/readyz")).await;
        assert_eq!((status, &body["reasons"]), (StatusCode::SERVICE_UNAVAILABLE, &json!([reason])));
    }
}

#[tokio::test]
async fn fault_injection_is_refused_unless_enabled() {
    let key = std::fs::read(node(vec![], false).key_file().expect("the fake node has a key file"))
        .expect("readable");
    let bearer = format!("Bearer {}", control::identity::sign_request(&key, "/fault", 78));
    let request = || {
        Request::post("/fault")
            .header(header::AUTHORIZATION, &bearer)
            .body(Body::from(r#"{"cut":[2,3]}"#))
            .expect("valid")
    };
    assert_eq!(send_request(node(vec![], false), request()).await.0, StatusCode::FORBIDDEN);
    let enabled = node(vec![], true);
    assert_eq!(send_request(Arc::clone(&enabled), request()).await.0, StatusCode::OK);
    assert_eq!(*enabled.partitioned_from.lock(), BTreeSet::from([2, 3]));
}

#[tokio::test]
async fn process_metrics_are_served() {
    let state = OperationsState::new(node(vec![], false), MetricsHandle::detached());
    let response = router(state).oneshot(get_request("/metrics")).await.expect("infallible");
    let body =
        axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("the body is complete");
    let text = String::from_utf8(body.to_vec()).expect("text");
    assert!(text.contains("process_cpu_seconds_total "), "{text}");
    assert!(text.contains("process_resident_memory_bytes "), "{text}");
}
