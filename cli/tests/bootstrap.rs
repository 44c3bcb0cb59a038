//! Tests forming a cluster as an operator does: real processes, empty directories, and only the
//! information that the commands print.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{
    TestHome, chown_unprivileged, eventually, paths_with_other_owner, stderr, stdout,
};
use serde_json::{Value, json};
use std::path::PathBuf;

#[test]
fn three_nodes_form_a_cluster_with_the_commands_that_init_prints() {
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 3);
    wait_until_shown_as_ready(&cluster, "3");
    let table = stdout(&home.run(&["node", "ls", "--ctx", "synod"]));
    let first = table.lines().nth(1).unwrap_or_default();
    assert!(first.starts_with("1     ready"), "columns align with their headings: {table}");
    let audit = cluster.run_ok(&["audit", "ls"]);
    let actions: Vec<&str> = audit["records"]
        .as_array()
        .expect("records")
        .iter()
        .filter_map(|record| record["action"].as_str())
        .collect();
    for expected in ["node 2 admitted", "node 3 admitted", "operator ada added"] {
        assert!(actions.contains(&expected), "{expected} is in {actions:?}");
    }
    // The context that `operator claim` wrote is enough to check the cluster's health.
    eventually("the cluster is healthy", || {
        home.run(&["health", "--ctx", "synod"]).status.success()
    });
    // One node's operations port is also enough to check the cluster's health. Container health
    // checks rely on this.
    for test_node in &cluster.nodes {
        let port = test_node.operations.to_string();
        let health = ["health", "--operations", &port];
        eventually("each node reports a healthy cluster", || home.run(&health).status.success());
    }
    eventually("`node show` includes the node's disk status", || {
        let node = cluster.run_ok(&["node", "show", "3"]);
        let is_healthy = node["damaged"] == json!([]) && node["notReadyReasons"] == json!([]);
        is_healthy && node["diskFreeBytes"].as_u64() > Some(0)
    });
    // Retry these commands, because they have a short timeout, which a node may miss on a busy
    // machine.
    for (command, expected, count) in [
        (&["status"][..], "nodes", 3),
        (&["shard", "ls"][..], "shards", 5),
        (&["top", "--once"][..], "nodes", 3),
    ] {
        eventually("all nodes or shards are listed", || {
            cluster.run_unchecked(command)[expected].as_array().map(Vec::len) == Some(count)
        });
    }
    eventually("the bundle covers all nodes", || {
        cluster.run_unchecked(&["debug", "bundle", "--list"]).to_string().contains("nodes/3/")
    });
    // Any node serves any user.
    let test_node = |node: usize| cluster.nodes[node - 1].client.to_string();
    let ca = cluster.ca.to_str().expect("plain").to_owned();
    for (user, node) in [("alice", 2), ("bob", 3)] {
        let args = ["register", user, "--addr", &test_node(node), "--ca", &ca];
        let registered = home.run_with_stdin(&args, "correct horse battery");
        assert!(registered.status.success(), "{}", stderr(&registered));
    }
    let token = home.dir.path().join("alice.json");
    let token = token.to_str().expect("plain");
    let connection_args = ["--addr", &test_node(3), "--ca", &ca, "--token-file", token];
    let login = [&["login", "alice"][..], &connection_args].concat();
    assert!(home.run_with_stdin(&login, "correct horse battery").status.success());
    let sent = home.run(&[&["send", "bob", "hello"][..], &connection_args].concat());
    assert!(sent.status.success(), "{}", stderr(&sent));
}

#[test]
fn join_token_admits_only_its_number_of_nodes() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 2);
    // The join token allowed one node to join the bootstrap node. That has happened, so the token
    // is used up.
    let late = TestNode::prepare(&home, 9);
    let refused =
        home.run(&["start", "--config", late.config_path(), "--join", &cluster.join_token]);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("synod node join-token"), "{}", stderr(&refused));
    // A node cannot join by presenting an existing member's public key either. That key is no
    // secret, because the member presents it on every connection.
    let key = late.data.join("joining.key");
    let member_key = cluster.nodes[1].data.join("identity/key.pem");
    std::fs::copy(member_key, &key).expect("the joining key is writable");
    let refused =
        home.run(&["start", "--config", late.config_path(), "--join", &cluster.join_token]);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    assert!(!late.data.join("identity").exists(), "certificates were issued to a non-member");
    std::fs::remove_file(key).expect("the file exists");
    // A member restarts with its original command line, including the used token.
    cluster.restart(2);
    // A dry run of `node replace` issues no token.
    let dry_run = cluster.run_ok(&["node", "replace", "2", "--dry-run"]);
    assert_eq!(dry_run["token"], Value::Null, "{dry_run}");
    let unknown_node = home.run(&["node", "replace", "9", "--dry-run", "--ctx", "synod"]);
    assert_eq!(unknown_node.status.code(), Some(3), "{}", stderr(&unknown_node));
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(!audit.contains("to replace node"), "{audit}");
    // Create another token through the node that joined last.
    let created = cluster.run_ok(&["node", "join-token", "--addr", "2"]);
    let token = created["token"].as_str().expect("a token").to_owned();
    cluster.join(late, &token);
    wait_until_shown_as_ready(&cluster, "3");
}

/// Waits until `node show` reports `node` as ready.
///
/// The responding node reports a ready node as unreachable until it has received a recent heartbeat
/// from it, which can take a moment after that node has joined.
fn wait_until_shown_as_ready(cluster: &TestCluster<'_>, node: &str) {
    eventually("the node is shown as ready", || {
        let shown = cluster.run_ok(&["node", "show", node]);
        shown["state"] == "ready" && shown["alive"] == true
    });
}

#[test]
fn invalid_token_or_unsuitable_data_directory_is_refused() {
    let home = TestHome::new();
    let node = TestNode::prepare(&home, 1);
    let uninitialized = home.run(&["start", "--config", node.config_path()]);
    assert_eq!(uninitialized.status.code(), Some(2));
    assert!(stderr(&uninitialized).contains("synod init"), "{}", stderr(&uninitialized));
    for wrong in ["", "hello", "sj1.AAAA", "sj1.AAAA.AAAA.AAAA"] {
        let refused = home.run(&["start", "--config", node.config_path(), "--join", wrong]);
        assert_eq!(refused.status.code(), Some(2), "{wrong}: {}", stderr(&refused));
    }
    // Root can run `init` for a node that runs as another user.
    std::fs::create_dir_all(&node.data).expect("a directory");
    chown_unprivileged(&node.data);
    let init_output = home.run(&["init", "--config", node.config_path()]);
    assert!(init_output.status.success());
    assert_eq!(paths_with_other_owner(&node.data), Vec::<PathBuf>::new());
    assert!(stdout(&init_output).contains("synod start --config node.toml --join sj1."));
    let again = home.run(&["init", "--config", node.config_path()]);
    assert_eq!(again.status.code(), Some(5), "{}", stderr(&again));
    let used_dir = TestNode::prepare(&home, 2);
    std::fs::create_dir_all(used_dir.data.join("journal")).expect("a directory");
    let init_output = home.run(&["init", "--config", used_dir.config_path()]);
    assert_eq!(
        init_output.status.code(),
        Some(5),
        "the directory was used before: {}",
        stderr(&init_output)
    );
}

#[test]
fn node_with_a_wiped_disk_rejoins_under_a_new_id() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    cluster.kill(3);
    std::fs::remove_dir_all(&cluster.nodes[2].data).expect("the directory exists");
    let node = &cluster.nodes[2];
    let uninitialized = home.run(&["start", "--config", node.config_path()]);
    assert_eq!(uninitialized.status.code(), Some(2), "{}", stderr(&uninitialized));
    let refused =
        home.run(&["start", "--config", node.config_path(), "--join", &cluster.join_token]);
    assert_eq!(refused.status.code(), Some(5), "the token is used up: {}", stderr(&refused));
    let created = cluster.run_ok(&["node", "join-token"]);
    let token = created["token"].as_str().expect("a token").to_owned();
    let refused =
        home.run(&["start", "--config", cluster.nodes[2].config_path(), "--join", &token]);
    assert!(stderr(&refused).contains("run `synod node replace 3`"), "{}", stderr(&refused));
    let created = cluster.run_ok(&["node", "replace", "3"]);
    let same_addresses = cluster.nodes.remove(2);
    cluster.join(same_addresses, created["token"].as_str().expect("a token"));
    let listed = cluster.run_ok(&["node", "ls"]);
    let mut old = listed["nodes"].as_array().expect("a list").iter().filter(|it| it["node"] == 3);
    assert!(old.all(|it| it["votes"] == Value::Array(Vec::new())), "ready too early: {listed}");
    let ids = cluster.run_ok(&["node", "show", "4"]);
    assert_eq!(ids["node"], Value::from(4), "an id is never reused");
}

#[test]
fn claim_works_once_and_the_last_operator_cannot_be_removed() {
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 1);
    let claim = cluster.claim_secret.as_str();
    let ca = cluster.ca.to_str().expect("plain");
    let address = cluster.nodes[0].client.to_string();
    let thief = ["operator", "claim", claim, "--name", "eve", "--addr", &address, "--ca", ca];
    let refused = home.run(&[&thief[..], &["--ctx", "thief"]].concat());
    assert_eq!(refused.status.code(), Some(4), "{}", stderr(&refused));
    for extra_args in [&["--dry-run"][..], &[]] {
        let last =
            home.run(&[&["operator", "rm", "ada", "--ctx", "synod"][..], extra_args].concat());
        assert_eq!(last.status.code(), Some(5), "{}", stderr(&last));
    }
    // The invitation prints a command that the invited operator can run.
    let output = stderr(&home.run(&["operator", "invite", "--ctx", "synod"]));
    assert!(output.contains(&format!("--addr {address} --ca ca.pem --ctx synod")), "{output}");
    let invited = cluster.run_ok(&["operator", "invite"]);
    let secret = invited["secret"].as_str().expect("a secret");
    let bob = ["operator", "claim", secret, "--name", "bob", "--addr", &address, "--ca", ca];
    assert!(home.run(&[&bob[..], &["--ctx", "bob"]].concat()).status.success());
    let dry_run_output = home.run(&["operator", "rm", "ada", "--dry-run", "--ctx", "bob"]);
    assert!(dry_run_output.status.success(), "{}", stderr(&dry_run_output));
    assert_eq!(cluster.run_ok(&["operator", "ls"])["operators"], json!(["ada", "bob"]));
    assert!(home.run(&["operator", "rm", "ada", "--ctx", "bob"]).status.success());
    let ended = home.run(&["operator", "ls", "--ctx", "synod"]);
    assert_eq!(ended.status.code(), Some(4), "her token is revoked: {}", stderr(&ended));
}

#[test]
fn settings_changes_are_atomic() {
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 1);
    let set = |args: &[&str]| {
        home.run(&[&["settings", "set"][..], args, &["--ctx", "synod", "--json"]].concat())
    };
    assert!(set(&["repair_after=77", "open_registration=false"]).status.success());
    for wrong in [["repair_after=78", "no_such=1"], ["repair_after=79", "access_token_ttl=1"]] {
        assert_eq!(set(&wrong).status.code(), Some(5), "{wrong:?}");
    }
    let dry_run_output = set(&["access_token_ttl=1", "--dry-run"]);
    assert_eq!(dry_run_output.status.code(), Some(5));
    assert!(stderr(&dry_run_output).contains("10 to 86400 seconds"), "{}", stderr(&dry_run_output));
    let dry_run = cluster.run_ok(&["settings", "set", "repair_after=80", "--dry-run"]);
    assert_eq!(dry_run["repair_after"], 80);
    assert_eq!(set(&["repair_after"]).status.code(), Some(2), "the syntax is NAME=VALUE");
    let now = cluster.run_ok(&["settings", "get"]);
    assert_eq!((&now["repair_after"], &now["open_registration"]), (&77.into(), &false.into()));
    let one = cluster.run_ok(&["settings", "get", "repair_after"]);
    assert_eq!((&one["schema"], &one["value"]), (&"synod/setting/v1".into(), &77.into()));
    let plain = home.run(&["settings", "get", "repair_after", "--ctx", "synod"]);
    assert_eq!(stdout(&plain), "77\n");
    let unknown = home.run(&["settings", "get", "no_such", "--ctx", "synod"]);
    assert_eq!(unknown.status.code(), Some(3));
    assert!(stderr(&unknown).contains("repair_after"), "{}", stderr(&unknown));
    let registration =
        home.run_with_stdin(&["register", "eve", "--ctx", "synod"], "a long password");
    assert_eq!(
        registration.status.code(),
        Some(4),
        "registration is closed: {}",
        stderr(&registration)
    );
}

#[test]
fn only_a_member_nodes_key_can_invite_an_operator_locally() {
    let home = TestHome::new();
    let mut node = TestNode::prepare(&home, 1);
    // Discard the output of `init`, including the secret for the first operator. There is then no
    // operator who could invite another.
    assert!(home.run(&["init", "--config", node.config_path()]).status.success());
    node.start(&home, None);
    node.wait_until_serving();
    let invite = |file: &str| home.run(&["operator", "invite", "--config", file, "--json"]);

    // Simulate another user of the machine, who has the key of a different node and points that
    // node's configuration at this node's operations port.
    let thief = TestNode::prepare(&home, 2);
    let text = std::fs::read_to_string(thief.config_path()).expect("the configuration file exists");
    let text = text.replace(&thief.operations.to_string(), &node.operations.to_string());
    std::fs::write(thief.config_path(), text).expect("writable");
    assert_eq!(invite(thief.config_path()).status.code(), Some(2), "its directory holds no node");
    assert!(home.run(&["init", "--config", thief.config_path()]).status.success());
    let mut refused = None;
    eventually("the node knows its cluster", || {
        refused = Some(invite(thief.config_path()));
        refused.as_ref().is_some_and(|refused| refused.status.code() != Some(6))
    });
    let refused = refused.expect("the command ran");
    assert_eq!(refused.status.code(), Some(4), "{}", stderr(&refused));

    let invited = invite(node.config_path());
    assert!(invited.status.success(), "{}", stderr(&invited));
    let invited: Value = serde_json::from_str(&stdout(&invited)).expect("JSON");
    let field_of = |field: &str| invited[field].as_str().expect("a string");
    let connection_args =
        ["--name", "ada", "--addr", field_of("client"), "--ca", field_of("ca"), "--ctx", "synod"];
    let claimed =
        home.run(&[&["operator", "claim", field_of("secret")][..], &connection_args].concat());
    assert!(claimed.status.success(), "{}", stderr(&claimed));
    let token = home.run(&["node", "join-token", "--ctx", "synod"]);
    assert!(stdout(&token).starts_with("sj1."), "{}", stderr(&token));
    let audit = stdout(&home.run(&["audit", "ls", "--ctx", "synod"]));
    let record = audit.lines().find(|line| line.contains("operator claim created"));
    assert!(record.is_some_and(|line| line.contains("  node 1 ")), "{audit}");
}
