//! Takes one cluster with the default settings through an operator's mistakes and accidents: growth
//! from one node, clock steps, backup and node keys, drains, and the loss of quorum.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::path::{Path, PathBuf};
use std::process::Command;

use node::{Clock as _, SystemClock};
use serde_json::{Value, json};

use crate::api::{metric, readyz};
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, eventually, stderr, stdout};

/// The default number of shards.
const SHARDS: usize = 3;

fn path_str(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

pub(crate) fn build_clock_library(home: &TestHome) -> PathBuf {
    build_preload_library(home, "clock_offset")
}

/// Compiles `support/NAME.c` for `LD_PRELOAD`.
pub(crate) fn build_preload_library(home: &TestHome, name: &str) -> PathBuf {
    let source = format!("{}/tests/support/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let library = home.dir.path().join(format!("{name}.so"));
    let built =
        Command::new("cc").args(["-shared", "-fPIC", &source, "-o", path_str(&library)]).status();
    assert!(built.expect("a C compiler is installed").success());
    library
}

/// Prepares a node whose configuration sets only addresses, and whose clock [`set_clock_ahead`] can
/// step.
fn default_node(home: &TestHome, number: usize, clock_library: &Path) -> TestNode {
    let mut node = TestNode::with_defaults(home, number, "");
    node.environment = vec![
        ("LD_PRELOAD", clock_library.to_owned()),
        ("CLOCK_OFFSET_FILE", node.data.with_file_name("clock")),
    ];
    node
}

fn set_clock_ahead(node: &TestNode, hours: usize) {
    std::fs::write(node.data.with_file_name("clock"), vec![0; hours]).expect("writable");
}

fn node_entry(cluster: &TestCluster<'_>, node: usize) -> Value {
    cluster.run_unchecked(&["node", "ls"])["nodes"][node - 1].clone()
}

fn send(home: &TestHome, message: &str) {
    eventually("the message is stored", || {
        home.run(&["send", "bob", message, "--ctx", "synod"]).status.success()
    });
}

#[test]
fn a_default_cluster_survives_and_reports_common_accidents() {
    let home = TestHome::new();
    let library = build_clock_library(&home);
    let mut cluster = TestCluster::bootstrap(&home, default_node(&home, 1, &library), 2);
    let token = cluster.join_token.clone();
    cluster.join(default_node(&home, 2, &library), &token);
    a_second_node_gets_no_vote(&home, &mut cluster);
    cluster.join(default_node(&home, 3, &library), &token);
    cluster.wait_for_voters(SHARDS);
    a_clock_step_does_not_enter_the_log(&home, &cluster);
    certificates_are_replaced_after_a_clock_step(&mut cluster);
    all_nodes_use_the_backup_key_of_init(&home, &cluster);
    the_node_key_is_rotated(&home, &mut cluster);
    quorum_loss_is_logged(&mut cluster);
    eventually("round trips and data size are exported", || {
        let series =
            ["synod_peer_round_trip_seconds{peer=\"2\"} ", "synod_data_bytes{part=\"journal\"} "];
        series.iter().all(|series| metric(cluster.nodes[0].operations, series) > 0.0)
    });
    for node in ["1", "2", "3"] {
        eventually("the node is drained", || cluster.try_run(&["node", "drain", node]).is_some());
    }
    eventually("health reports the drains", || {
        let health = cluster.run_unchecked(&["health"]);
        health["health"] == "unhealthy"
            && health.to_string().contains("all running nodes are drained")
    });
}

fn a_second_node_gets_no_vote(home: &TestHome, cluster: &mut TestCluster<'_>) {
    cluster.kill(2);
    eventually("the dead node is not shown as ready", || {
        node_entry(cluster, 2)["state"] == "unreachable"
    });
    for command in [["register", "alice"], ["register", "bob"], ["login", "alice"]] {
        eventually("the first node serves alone", || {
            let args = [&command[..], &["--ctx", "synod"]].concat();
            // Accept exit code 5 too. It means that an earlier attempt timed out but took effect.
            matches!(home.run_with_stdin(&args, "correct horse battery").status.code(), Some(0 | 5))
        });
    }
    send(home, "first");
    cluster.restart(2);
    eventually("the node is back", || node_entry(cluster, 2)["state"] == "ready");
    assert_eq!(node_entry(cluster, 2)["votes"], json!([]));
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(!audit.contains("moving from nodes"), "{audit}");
}

fn a_clock_step_does_not_enter_the_log(home: &TestHome, cluster: &TestCluster<'_>) {
    // Set each node's clock ahead in turn, so that the test covers whichever node leads the
    // conversation's shard. Use a different offset for each, because two nodes with the same offset
    // would form a majority that agrees on the wrong time.
    for (node, hours) in cluster.nodes.iter().zip([8, 9, 10]) {
        set_clock_ahead(node, hours);
        send(home, "at once");
        eventually("the step is logged", || node.log().contains("the system clock stepped"));
        send(home, "later");
        set_clock_ahead(node, 0);
    }
    let mut history = String::new();
    eventually("the history is read", || {
        history = stdout(&home.run(&["history", "bob", "--ctx", "synod", "--json"]));
        history.contains("later")
    });
    let limit = SystemClock.now().0 + 3_600_000;
    let times = history.split("\"at_ms\":").skip(1).map(|rest| {
        let digits = rest.split([',', '}']).next().unwrap_or_default();
        digits.parse().expect("milliseconds")
    });
    let times: Vec<u64> = times.collect();
    assert!(times.len() >= 7 && times.iter().all(|time| *time < limit), "{history}");
}

fn certificates_are_replaced_after_a_clock_step(cluster: &mut TestCluster<'_>) {
    cluster.kill(3);
    // With its clock ahead, node 3 issues itself certificates that are not yet valid for the other
    // nodes.
    set_clock_ahead(&cluster.nodes[2], 100 * 24);
    cluster.restart(3);
    eventually("node 3 has checked its certificates", || {
        cluster.nodes[2].log().contains("loaded the TLS certificate files")
    });
    let is_alive =
        |cluster: &TestCluster<'_>| cluster.get_from(1, &["nodes", "3"])["alive"].clone();
    eventually("it is isolated", || is_alive(cluster) == false);
    set_clock_ahead(&cluster.nodes[2], 0);
    eventually("it rejoins without a restart", || is_alive(cluster) == true);
}

fn all_nodes_use_the_backup_key_of_init(home: &TestHome, cluster: &TestCluster<'_>) {
    let stored = home.dir.path().join("stored.key");
    std::fs::rename(cluster.nodes[0].data.join("backup.key"), &stored).expect("init wrote it");
    for node in [1, 2] {
        let number = node.to_string();
        eventually("a backup is made", || {
            cluster.try_run(&["backup", "now", "--addr", &number]).is_some()
        });
        let backups = cluster.nodes[node - 1].data.join("backups");
        let verified =
            home.run(&["backup", "verify", path_str(&backups), "--key", path_str(&stored)]);
        assert!(verified.status.success(), "node {node}: {}", stderr(&verified));
    }
}

fn the_node_key_is_rotated(home: &TestHome, cluster: &mut TestCluster<'_>) {
    let file = cluster.nodes[2].config_path().to_owned();
    let data = cluster.nodes[2].data.clone();
    let rotate = |extra_args: &[&str]| {
        home.run(&[&["node", "rotate-key", "--config", &file], extra_args].concat())
    };
    let doctor = || {
        let report = stdout(&home.run(&["doctor", "--config", &file, "--json"]));
        let report: Value = serde_json::from_str(&report).expect("JSON");
        let checks = report["checks"].as_array().expect("checks");
        checks.iter().find(|check| check["check"] == "keys").expect("the check")["state"].clone()
    };
    assert_eq!(doctor(), "warning");
    assert_eq!(rotate(&[]).status.code(), Some(5), "the node runs");
    cluster.kill(3);
    let old = data.with_file_name("old.key");
    let new = data.with_file_name("new.key");
    std::fs::copy(data.join("node.key"), &old).expect("the default key");
    assert!(rotate(&[]).status.success());
    assert_eq!(
        rotate(&["--node-key", path_str(&old)]).status.code(),
        Some(5),
        "the old key is useless"
    );
    for _ in 0..2 {
        let moved = rotate(&["--new-key", path_str(&new)]);
        assert!(moved.status.success(), "it can be repeated: {}", stderr(&moved));
    }
    assert!(!data.join("node.key").exists());
    assert_eq!(doctor(), "failed", "the configuration still names the old key");
    let config = std::fs::read_to_string(&file).expect("readable");
    std::fs::write(&file, format!("{config}[storage]\nnode_key = \"new.key\"\n"))
        .expect("writable");
    // Ignore errors: the backup key exists only if this node has made a backup.
    let _ = std::fs::remove_file(data.join("backup.key"));
    assert_eq!(doctor(), "ok");
    cluster.restart(3);
    eventually("it serves its old data", || readyz(cluster.nodes[2].operations).1["ready"] == true);
    assert!(!cluster.nodes[2].log().contains("quarantine"), "{}", cluster.nodes[2].log());
}

fn quorum_loss_is_logged(cluster: &mut TestCluster<'_>) {
    let last_event = |cluster: &TestCluster<'_>| {
        let log = cluster.nodes[0].log();
        let is_event =
            |line: &&str| line.contains("quorum lost") || line.contains("quorum restored");
        log.lines().rfind(is_event).unwrap_or_default().to_owned()
    };
    cluster.kill(2);
    cluster.kill(3);
    eventually("the loss is an error", || last_event(cluster).contains("ERROR"));
    cluster.restart(2);
    cluster.restart(3);
    eventually("the recovery is logged", || last_event(cluster).contains("quorum restored"));
}

#[test]
fn init_says_where_the_keys_are_and_warns_unless_they_are_outside_the_data_directory() {
    let home = TestHome::new();
    let init = |number, keys: &str| {
        let node = TestNode::prepare(&home, number);
        std::fs::write(
            node.config_path(),
            format!("data = \"data\"\n[listen]\nclient = \"{}\"\n{keys}", node.client),
        )
        .expect("writable");
        let output = home.run(&["init", "--config", node.config_path()]);
        assert!(stdout(&output).contains("backup key elsewhere"), "{}", stderr(&output));
        stderr(&output)
    };
    assert!(init(1, "").contains("warning: the node key"));
    assert!(init(2, "[storage]\nnode_key = \"data/keys/k\"\n").contains("warning: the node key"));
    let outside = "[storage]\nnode_key = \"node.key\"\n";
    assert!(init(3, outside).contains("warning: the backup key"));
    assert_eq!(init(4, &format!("{outside}[backup]\nkey = \"backup.key\"\n")), "");
}
