//! Tests a rolling upgrade of three real nodes under load. No send fails, and every acknowledged
//! message is on every node, once and in order. New formats are not written before all nodes can
//! read them, and an old build refuses to start on data that it cannot read.
//!
//! The next release is simulated: this build with one more feature level, at which it writes a new
//! format. If `SYNOD_OTHER_BINARY` names the binary of an earlier release, the test upgrades from
//! that release to this build instead.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use crate::load::{BackgroundLoad, Receivers, assert_history};
use crate::node_clients::{Release, TestCluster, TestNode};
use crate::synod::{TestHome, eventually, stderr};
use client::Config;
use serde_json::{Value, json};

/// The exit code of a node that is too old for its cluster, and of a rejected command.
const REJECTED: i32 = 5;

/// Returns the old and the new build.
fn releases() -> (Release, Release) {
    match std::env::var_os("SYNOD_OTHER_BINARY") {
        Some(binary) => (Release::Other(binary.into()), Release::Current),
        None => (Release::Current, Release::Next),
    }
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

/// Shows that the simulated release can expose a bug: writing the new format too early is detected.
#[test]
fn format_written_too_early_stops_the_old_nodes() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    cluster.upgrade(1, &Release::NextWritingEarly);
    // Leading any group is enough, and node 1 gets its previous leaderships back.
    eventually("the other nodes stop", || cluster.nodes[1..].iter_mut().all(TestNode::has_exited));
    for test_node in &cluster.nodes[1..] {
        assert!(test_node.log().contains("stopped: "), "{}", test_node.log());
    }
}

#[test]
fn rolling_upgrade_works_under_load_and_is_final_once_finished() {
    let home = TestHome::new();
    let (old, new) = releases();
    let mut cluster = TestCluster::start_with_release(&home, 3, &old);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    let config = Config::new(all.clone(), ca.clone());
    let load = BackgroundLoad::start(&config);
    let receivers = Receivers::start(&load, &config);

    // In a mixed cluster both builds lead and follow, and the new features stay off.
    cluster.upgrade(1, &new);
    load.wait_for_acks(60);
    let mixed = upgrade_status(&cluster, 1);
    let before = mixed["level"].as_u64();
    let next = mixed["next"].as_u64();
    assert!(before < next, "{mixed}");
    assert_eq!(mixed["waitsFor"], json!([2, 3]));
    assert_finish_refused(&home, &cluster, 1, "nodes 2, 3");
    cluster.upgrade(2, &new);
    load.wait_for_acks(60);
    for queried in [2, 3] {
        assert_finish_refused(&home, &cluster, queried, "node 3");
    }

    // A downgrade is possible until the feature level is raised.
    cluster.upgrade(2, &old);
    load.wait_for_acks(60);
    for node in [2, 3] {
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
    if let Release::Next = new {
        let writes_new_format = |test_node: &TestNode| {
            test_node.log().contains("something new is written from here on")
        };
        eventually("all nodes write the new format", || {
            cluster.nodes.iter().all(writes_new_format)
        });
    }
    load.wait_for_acks(100);

    // Now the old build is refused, both for a member and for a joining node.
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
    let mut late = TestNode::prepare(&home, 4);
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
}
