//! Tests the rotation of certificates and of the CA under load, on three real nodes. The rotation
//! needs no restart, and clients that pinned the old CA keep working.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use crate::api::is_ready;
use crate::incidents::build_clock_library;
use crate::load::{BackgroundLoad, assert_history};
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, eventually, stderr, stdout};
use serde_json::Value;
use synod_client::Config;

/// The `daysLeft` of a newly issued certificate.
const NEW_CERT_DAYS_LEFT: i64 = 89;

fn certificates(cluster: &TestCluster<'_>) -> Vec<Value> {
    cluster.get(&["certificates"])["nodes"].as_array().expect("nodes").clone()
}

fn wait_for_certificate_reports(cluster: &TestCluster<'_>) {
    eventually("every node has reported its certificate", || {
        certificates(cluster).iter().all(|node| node["caGeneration"] == 0)
    });
}

#[test]
fn certificates_and_ca_rotate_under_load_without_failed_sends() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    // Use a copy, so that the clients' pinned CA does not change with the node's file.
    let pinned = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let old_ca = home.dir.path().join("pinned.pem");
    std::fs::write(&old_ca, &pinned).expect("writable");
    cluster.ca.clone_from(&old_ca);
    wait_for_certificate_reports(&cluster);
    let load = BackgroundLoad::start(&Config::new(cluster.addresses(), pinned.clone()));
    load.wait_for_acks(40);

    let before = certificates(&cluster);
    cluster.run_ok(&["cert", "rotate"]);
    for (node, before) in certificates(&cluster).iter().zip(&before) {
        assert_eq!(node["daysLeft"], NEW_CERT_DAYS_LEFT, "{node}");
        assert!(node["issuedAtMs"].as_u64() > before["issuedAtMs"].as_u64(), "{node}");
    }
    load.wait_for_acks(40);
    let keys = cluster.run_ok(&["cert", "rotate-token-key"]);
    assert_eq!(keys["keys"].as_array().map(Vec::len), Some(2), "{keys}");
    load.wait_for_acks(40);

    let token =
        cluster.run_ok(&["node", "join-token"])["token"].as_str().expect("a token").to_owned();
    let done = cluster.run_ok(&["cert", "rotate-ca"]);
    assert_eq!(done["rotation"], Value::Null, "{done}");
    assert_eq!(done["ca"]["generation"], 1);
    eventually("no node trusts the old CA", || {
        certificates(&cluster)
            .iter()
            .all(|node| node["caGeneration"] == 1 && node["trusts"] == serde_json::json!([1]))
    });
    load.wait_for_acks(40);
    // A restart forces new client and peer connections after the rotation.
    cluster.restart(2);
    load.wait_for_acks(40);
    let (runtime, sent) = load.stop();
    let new = cluster.run_ok(&["cert", "ca"])["certificate"].as_str().expect("PEM").to_owned();
    assert_ne!(new.trim(), String::from_utf8_lossy(&pinned).trim());
    assert_history(&runtime, &sent, &cluster.addresses(), &pinned);
    assert_history(&runtime, &sent, &cluster.addresses(), new.as_bytes());

    let mut late = TestNode::prepare(&home, 4);
    late.start(&home, Some(&token));
    eventually("a join token that pins the old CA is refused", || late.has_exited());
    let created = cluster.run_ok(&["node", "join-token"]);
    cluster.join(TestNode::prepare(&home, 5), created["token"].as_str().expect("a token"));
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    let steps = [
        "distributing the new CA",
        "CA generation 1 is now the issuer",
        "only generation 1 is trusted",
    ];
    for expected in steps.into_iter().chain(["token key"]) {
        assert!(audit.contains(expected), "{expected}: {audit}");
    }
}

#[test]
fn ca_rotation_is_refused_until_all_nodes_are_up() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    wait_for_certificate_reports(&cluster);
    cluster.kill(3);
    let is_down = |node: &Value| node["node"] == 3 && node["alive"] == false;
    eventually("node 3 is reported down", || certificates(&cluster).iter().any(is_down));
    let refused = home.run(&["cert", "rotate-ca", "--ctx", "synod"]);
    assert_eq!(refused.status.code(), Some(5), "{}", stdout(&refused));
    assert!(
        stderr(&refused).contains("cannot renew the certificate of node 3"),
        "{}",
        stderr(&refused)
    );
    let refused_dry_run = home.run(&["cert", "rotate-ca", "--dry-run", "--ctx", "synod"]);
    assert_eq!(refused_dry_run.status.code(), Some(5), "{}", stdout(&refused_dry_run));
    cluster.restart(3);
    // Wait until every node has noticed that node 3 is back. They do not all notice at the same
    // moment, and the next command may go to any of them.
    for node in 1..=3 {
        eventually("every node reaches all others", || {
            let listed = cluster.get_from(node, &["certificates"]);
            listed["nodes"].as_array().is_some_and(|all| all.iter().all(|n| n["alive"] == true))
        });
    }
    let dry_run = cluster.run_ok(&["cert", "rotate-ca", "--dry-run"]);
    let all = dry_run["rotation"]["waitsFor"].as_array().map(Vec::len);
    assert_eq!(all, Some(3), "{dry_run}");
    let listed = cluster.run_ok(&["cert", "ls"]);
    assert_eq!((&listed["rotation"], &listed["ca"]["generation"]), (&Value::Null, &0.into()));
    let done = cluster.run_ok(&["cert", "rotate-ca"]);
    assert_eq!(done["ca"]["generation"], 1, "{done}");
}

#[test]
fn health_and_doctor_announce_the_expiry_of_a_rotated_ca_until_it_is_rotated_again() {
    let home = TestHome::new();
    let clock_file = home.dir.path().join("clock");
    let clock =
        [("LD_PRELOAD", build_clock_library(&home)), ("CLOCK_OFFSET_FILE", clock_file.clone())];
    let mut node = TestNode::prepare(&home, 1);
    node.environment = clock.to_vec();
    let mut cluster = TestCluster::bootstrap(&home, node, 1);
    wait_for_certificate_reports(&cluster);
    // The first CA never expires, so replace it with one that does.
    cluster.run_ok(&["cert", "rotate-ca"]);
    cluster.kill(1);
    let hours = (10 * 365 - 10) * 24;
    std::fs::write(&clock_file, vec![0; hours]).expect("writable");
    cluster.restart(1);
    let node = &cluster.nodes[0];
    eventually("the node is ready", || is_ready(node.operations));

    let run = |args: &[&str]| home.command(args).envs(clock.clone()).output().expect("it runs");
    let operations = node.operations.to_string();
    let health = || stdout(&run(&["health", "--operations", &operations]));
    let problem = "the cluster's CA certificate expires in 9 days  → run `synod cert rotate-ca`";
    eventually("health reports the CA", || health().contains(problem));
    let doctor = stdout(&run(&["doctor", "--config", node.config_path(), "--json"]));
    let doctor: Value = serde_json::from_str(&doctor).expect("JSON");
    let checks = doctor["checks"].as_array().expect("checks");
    let check = |name: &str| checks.iter().find(|it| it["check"] == name).expect("it is reported");
    assert!(check("ca")["fix"].to_string().contains("`synod cert rotate-ca`"), "{doctor}");
    assert_eq!(check("client-cert")["state"], "ok", "{doctor}");

    let rotated = run(&["cert", "rotate-ca", "--ctx", "synod"]);
    assert!(rotated.status.success(), "{}", stderr(&rotated));
    eventually("the node reports its new CA without a restart", || {
        let report = health();
        !report.starts_with("unhealthy") && !report.contains("certificate")
    });
}
