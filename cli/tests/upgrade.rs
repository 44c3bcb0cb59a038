//! Tests a rolling upgrade of six real nodes with three replicas per shard, under load.
//!
//! No send may fail, and every acknowledged message must be readable through every node, once and
//! in order. Nodes of each build must be able to read shards from nodes of the other build. New
//! formats must not be written before all nodes can read them, and an old build must refuse to
//! start on data that it cannot read.
//!
//! The next release is simulated. It is this build with two additions: one more field in remote
//! queries and in their answers, and one more feature level, at which it writes a new format.
//! `cargo xtask upgrade` passes a build of changed sources in `SYNOD_NEXT_BINARY`. If
//! `SYNOD_OTHER_BINARY` names the binary of the previous release, the test instead
//! upgrades from that release to this build.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::net::SocketAddr;

use crate::load::{BackgroundLoad, Receivers, assert_history};
use crate::node_clients::{Release, TestCluster, TestNode};
use crate::remote_shards::wait_until_balanced;
use crate::synod::{TestHome, block_on, eventually, stderr};
use api_types::cluster::ShardInfo;
use harness::ports;
use serde_json::{Value, json};
use synod_client::Config;
use tests::{RestClient, name_in};

/// The exit code of a node that is too old for its cluster, and of a rejected command.
const REJECTED: i32 = 5;
const NODES: usize = 6;

/// Returns the old and the new build.
fn releases() -> (Release, Release) {
    if let Some(binary) = std::env::var_os("SYNOD_NEXT_BINARY") {
        return (Release::Current, Release::Other(binary.into()));
    }
    match std::env::var_os("SYNOD_OTHER_BINARY") {
        Some(binary) => (Release::Other(binary.into()), Release::Current),
        None => (Release::Current, Release::Next),
    }
}

/// Starts the nodes on `release`. Also returns their plain HTTP addresses.
fn start_cluster<'a>(
    home: &'a TestHome,
    release: &Release,
) -> (TestCluster<'a>, [SocketAddr; NODES]) {
    let plain = [(); NODES].map(|()| ports::free());
    let mut nodes = plain.iter().zip(1..).map(|(address, number)| {
        let mut node = TestNode::with_defaults(home, number, &format!("plain = \"{address}\"\n"));
        node.release = release.clone();
        node
    });
    let mut cluster = TestCluster::bootstrap(home, nodes.next().expect("a first node"), NODES);
    let token = cluster.join_token.clone();
    nodes.for_each(|node| cluster.join(node, &token));
    (cluster, plain)
}

/// A user and a chat group with one message, all in one shard.
struct RemoteData {
    shard: ShardInfo,
    plain: [SocketAddr; NODES],
    api_key: String,
}

impl RemoteData {
    const TEXT: &str = "heliotrope";

    fn write(cluster: &TestCluster<'_>, plain: [SocketAddr; NODES], shard: ShardInfo) -> Self {
        let user = name_in(&shard, "user");
        let group = name_in(&shard, "group");
        let created = cluster.run_ok(&["api-key", "create", "backend"]);
        let api_key = created["key"].as_str().expect("a key").to_owned();
        let data = Self { shard, plain, api_key };
        let message = json!({ "groupId": group, "messageId": "m", "messageText": Self::TEXT });
        for (request, body) in [
            (format!("PUT /v1/admin/users/{user}"), json!({})),
            (
                "POST /v1/groups".to_owned(),
                json!({ "groupId": group, "name": "Team", "members": [] }),
            ),
            ("POST /v1/messages".to_owned(), message),
        ] {
            let client = if request.contains("/admin/") { data.backend(1) } else { data.user(1) };
            block_on(client.ok(&request, body));
        }
        data
    }

    /// Returns a client that calls `node` with the API key. The client retries, because nodes and
    /// shards restart under load.
    fn backend(&self, node: usize) -> RestClient {
        RestClient::new(self.plain[node - 1]).with_token(&self.api_key).retrying()
    }

    fn user(&self, node: usize) -> RestClient {
        self.backend(node).as_user(&name_in(&self.shard, "user"))
    }

    /// Reads the message in three ways through `node`. That node does not hold the shard, so it has
    /// to query the shard's replicas.
    fn assert_readable_through(&self, cluster: &TestCluster<'_>, node: usize) {
        let history = format!("GET /messages/{}", name_in(&self.shard, "group"));
        let search = format!("GET /v1/search?q={}", Self::TEXT);
        for request in ["GET /v1/conversations", &history, &search] {
            eventually(&format!("node {node} answers {request}"), || {
                block_on(self.user(node).ok(request, Value::Null)).to_string().contains(Self::TEXT)
            });
        }
        let shards = wait_until_balanced(cluster);
        let shard = shards.iter().find(|shard| shard.group == self.shard.group);
        assert_eq!(shard.map(replicas_of), Some(replicas_of(&self.shard)), "the shard has moved");
    }
}

fn replicas_of(shard: &ShardInfo) -> Vec<usize> {
    (1..=NODES).filter(|node| shard.voters.contains(&(*node as u64))).collect()
}

/// Returns `upgrade status` from `node`, which must run the new build.
fn upgrade_status(cluster: &TestCluster<'_>, node: usize) -> Value {
    cluster.run_ok(&["upgrade", "status", "--addr", &node.to_string()])
}

/// Asserts that `upgrade finish` is refused, and that the error names `nodes`.
fn assert_finish_refused(home: &TestHome, cluster: &TestCluster<'_>, queried: usize, nodes: &str) {
    let address = cluster.nodes[queried - 1].client.to_string();
    let ca = cluster.ca.display().to_string();
    let finish = ["upgrade", "finish", "--ctx", "synod", "--addr", &address, "--ca", &ca];
    let refused = home.run(&finish);
    assert_eq!(refused.status.code(), Some(REJECTED), "{}", stderr(&refused));
    assert!(
        stderr(&refused).contains(&format!("is not supported by {nodes}:")),
        "{}",
        stderr(&refused)
    );
}

/// Checks that the upgrade tests can detect a real bug. If a release writes the new format too
/// early, the nodes that still run the old build must stop.
#[test]
fn format_written_too_early_stops_the_old_nodes() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    cluster.upgrade(1, &Release::NextWritingEarly);
    // Node 1 writes the new format as soon as it leads any group. That happens without help from
    // the test, because a restarted node gets its previous leaderships back.
    eventually("the other nodes stop", || cluster.nodes[1..].iter_mut().all(TestNode::has_exited));
    for test_node in &cluster.nodes[1..] {
        assert!(test_node.log().contains("stopped: "), "{}", test_node.log());
    }
}

#[test]
fn rolling_upgrade_works_under_load_and_is_final_once_finished() {
    let home = TestHome::new();
    let (old, new) = releases();
    let (mut cluster, plain) = start_cluster(&home, &old);
    let data = RemoteData::write(&cluster, plain, wait_until_balanced(&cluster).remove(0));
    let replicas = replicas_of(&data.shard);
    let others: Vec<usize> = (1..=NODES).filter(|node| !replicas.contains(node)).collect();
    let [first, second, last] = others[..] else { panic!("the replicas are {replicas:?}") };
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    let config = Config::new(all.clone(), ca.clone());
    let load = BackgroundLoad::start(&config);
    let receivers = Receivers::start(&load, &config);

    // Check that a node on the new build can read a shard whose replicas run the old build, and
    // that the new features stay off.
    cluster.upgrade(first, &new);
    load.wait_for_acks(60);
    data.assert_readable_through(&cluster, first);
    let mixed = upgrade_status(&cluster, first);
    let before = mixed["level"].as_u64();
    let next = mixed["next"].as_u64();
    assert!(before < next, "{mixed}");
    let old_nodes: Vec<usize> = (1..=NODES).filter(|node| *node != first).collect();
    assert_eq!(mixed["waitsFor"], json!(old_nodes));

    // Check that a node on the old build can read a shard whose replicas run the new build.
    for node in &replicas {
        cluster.upgrade(*node, &new);
        load.wait_for_acks(60);
    }
    data.assert_readable_through(&cluster, last);
    assert_finish_refused(&home, &cluster, first, &format!("nodes {second}, {last}"));
    cluster.upgrade(second, &new);
    load.wait_for_acks(60);
    for queried in [second, last] {
        assert_finish_refused(&home, &cluster, queried, &format!("node {last}"));
    }

    // A downgrade is possible until the feature level is raised.
    cluster.upgrade(replicas[0], &old);
    load.wait_for_acks(60);
    for node in [replicas[0], last] {
        cluster.upgrade(node, &new);
        load.wait_for_acks(60);
    }
    assert_eq!(
        upgrade_status(&cluster, 3)["level"].as_u64(),
        before,
        "the level is not raised immediately"
    );

    let dry_run = cluster.run_ok(&["upgrade", "finish", "--dry-run", "--addr", "3"]);
    assert_eq!((dry_run["to"].as_u64(), dry_run["level"].as_u64()), (next, before));
    let raised = cluster.run_ok(&["upgrade", "finish", "--addr", "3"]);
    assert_eq!(raised["level"].as_u64(), next);
    assert_eq!(raised["waitsFor"], json!([]));
    if let Release::Current = old {
        let writes_new_format = |test_node: &TestNode| {
            test_node.log().contains("something new is written from here on")
        };
        eventually("all nodes write the new format", || {
            cluster.nodes.iter().all(writes_new_format)
        });
    }
    load.wait_for_acks(100);

    // From now on, a node that runs the old build is refused, whether it is already a member or
    // tries to join.
    let code = cluster.upgrade_expecting_exit(2, &old);
    let log = cluster.nodes[1].log();
    match old {
        Release::Current => {
            assert_eq!(code, REJECTED, "{log}");
            let expected = format!("the cluster is at feature level {}", next.expect("a number"));
            assert!(log.contains(&expected) && log.contains("-next or later"), "{log}");
        }
        _ => assert_ne!(code, 0, "{log}"),
    }
    load.wait_for_acks(60);
    cluster.nodes[1].release = new.clone();
    cluster.restart(2);
    let token =
        cluster.run_ok(&["node", "join-token"])["token"].as_str().expect("a string").to_owned();
    let mut late = TestNode::prepare(&home, NODES + 1);
    late.release = old.clone();
    late.start(&home, Some(&token));
    eventually("a node that joins with the old release is refused", || {
        late.exit_code() == Some(REJECTED)
    });
    assert!(late.log().contains("the joining node supports only up to level"), "{}", late.log());
    load.wait_for_acks(60);

    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &all, &ca);
    receivers.assert_delivered(&sent);
    for log in cluster.nodes.iter().map(TestNode::log) {
        assert!(!log.contains("a shard query"), "a query could not be decoded: {log}");
    }
}
