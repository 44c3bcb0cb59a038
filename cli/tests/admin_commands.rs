//! The commands for users, settings, the operations port and load generation, on one node.

use serde_json::{Value, json};
use tests::{PASSWORD, RestClient};

use crate::api::{create_api_key, metric, start_default_cluster};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TestHome, block_on, eventually, stderr, stdout};

#[test]
fn an_operator_administers_a_new_cluster_which_is_closed() {
    let home = TestHome::new();
    let api = RestClient::new(free());
    let node = TestNode::with_defaults(&home, 1, &format!("plain = \"{}\"\n", api.address));
    let cluster = TestCluster::bootstrap(&home, node.with_default_registration(), 1);
    assert_eq!(block_on(api.register("eve", PASSWORD)), 403);
    cluster.run_ok(&["bench", "fanout", "--members", "2", "--duration", "1s", "--warmup", "0s"]);
    an_operator_manages_users(&home, &cluster);
    an_operator_exports_and_erases_a_user(&cluster, &api);
    an_operator_changes_settings(&cluster);
    the_operations_port_takes_the_node_key_or_an_operator_token(&home, &cluster);
}

fn an_operator_manages_users(home: &TestHome, cluster: &TestCluster<'_>) {
    let file = home.dir.path().join("password");
    std::fs::write(&file, PASSWORD).expect("writable");
    let file = file.to_str().expect("plain");
    let id = "op/1?#";
    let user = |args: &[&str]| cluster.run_ok(&[&["user"], args].concat());
    let created = user(&["create", id, "--name", "Op", "--password-file", file]);
    assert_eq!((&created["schema"], &created["userId"]), (&json!("synod/user/v1"), &json!(id)));
    assert_eq!(user(&["ls", "--prefix", "op/"])["users"][0]["displayName"], "Op");
    assert!(user(&["session", id])["accessToken"].is_string());
    user(&["reset-password", id, "--password-file", file]);
    user(&["sign-out", id]);
    user(&["suspend", id]);
    assert_eq!(user(&["show", id])["state"], "suspended");
    assert_eq!(user(&["unsuspend", id])["state"], "active");
    assert_eq!(home.run(&["user", "show", "nobody", "--ctx", "synod"]).status.code(), Some(3));
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(audit.contains("unsuspend user op/1?#"), "{audit}");
}

fn an_operator_exports_and_erases_a_user(cluster: &TestCluster<'_>, api: &RestClient) {
    // `serde_json` gives this key a special meaning. The CLI's commands must nevertheless treat it
    // as ordinary text.
    const KEY: &str = "$serde_json::private::RawValue";
    let custom = json!({ "text": json!({ KEY: "[[1]]" }).to_string(), "inner": [KEY] });
    let backend = api.with_token(&create_api_key(cluster, "backend", &[]));
    let created =
        block_on(backend.send_json("PUT /v1/admin/users/me", json!({ "custom": custom })));
    assert_eq!(created.status, 201);
    assert_eq!(cluster.run_ok(&["user", "show", "me"])["custom"], custom);
    let export = cluster.run_plain(&["user", "export", "me"]);
    assert!(export.status.success(), "{}", stderr(&export));
    let export = stdout(&export);
    assert!(export.contains(&custom.to_string()), "{export}");
    let lines: Vec<Value> =
        export.lines().map(|line| proto::json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines, block_on(backend.export("me")));

    let passes =
        || metric(cluster.nodes[0].operations, "synod_cleanup_passes_total{result=\"complete\"}");
    let before = passes();
    assert_eq!(cluster.run_ok(&["user", "delete", "me", "--erase"])["state"], "deleted");
    eventually("the erasure is finished and counted", || {
        let user = block_on(backend.get("/v1/admin/users/me"));
        user["deletion"] == json!({ "messages": "erase", "finished": true }) && passes() > before
    });
}

fn an_operator_changes_settings(cluster: &TestCluster<'_>) {
    for (name, text, value) in [
        ("open_registration", "true", json!(true)),
        ("push_content", "true", json!(true)),
        ("link_previews", "true", json!(true)),
        ("start_direct", "\"backend\"", json!("backend")),
        ("start_encryption", "nobody", json!("nobody")),
        ("set_profile", "backend", json!("backend")),
        ("storage_quota_bytes", "30000", json!(30_000)),
        ("message_retention", "10", json!(10)),
        ("event_retention", "10", json!(10)),
    ] {
        cluster.run_ok(&["settings", "set", &format!("{name}={text}")]);
        assert_eq!(cluster.get(&["settings"])[name], value, "{name}");
    }
}

fn the_operations_port_takes_the_node_key_or_an_operator_token(
    home: &TestHome,
    cluster: &TestCluster<'_>,
) {
    let node = &cluster.nodes[0];
    let port = node.operations.to_string();
    assert!(home.run(&["config", "reload", "--config", node.config_path()]).status.success());
    cluster.run_ok(&["config", "reload", "--operations", &port]);
    cluster.run_ok(&["backup", "now", "--operations", &port, "--no-wait"]);
    let wrong = home.dir.path().join("wrong.token");
    std::fs::write(&wrong, "x".repeat(48)).expect("writable");
    let wrong = wrong.to_str().expect("plain");
    let refused = home.run(&["backup", "ls", "--operations", &port, "--token-file", wrong]);
    assert_eq!(refused.status.code(), Some(4), "{}", stderr(&refused));
}

#[test]
fn config_check_refuses_what_start_would_refuse() {
    let home = TestHome::new();
    let [file, keys] = ["check.toml", "keys"].map(|name| home.dir.path().join(name));
    std::fs::write(keys, r#"{"keys":[]}"#).expect("written");
    for (config, expected) in [
        ("[[auth.issuers]]\nissuer = 'app'\nkeys = 'keys'", "audience"),
        ("[[auth.issuers]]\nissuer = 'app'\naudience = 'chat'\nkeys = 'keys'", "auth.issuers"),
        ("push.ca_file = 'missing.pem'", "missing.pem"),
        ("tls.client_certificate = 'missing.pem'\ntls.client_key = 'keys'", "missing.pem"),
        ("storage.node_key = 'keys'", "32"),
        ("log.filter = 'a=b=c'", "log.filter"),
    ] {
        std::fs::write(&file, format!("data = 'data'\n{config}")).expect("written");
        let refused = home.run(&["config", "check", "--config", file.to_str().expect("UTF-8")]);
        assert!(!refused.status.success() && stderr(&refused).contains(expected), "{refused:?}");
    }
}

#[test]
fn the_receipts_of_a_group_share_commands() {
    let home = TestHome::new();
    let (cluster, _) = start_default_cluster::<1>(&home);
    let metric = |name| metric(cluster.nodes[0].operations, name);
    let load = "--members 30 --rate 2 --duration 3s --warmup 0s --confirm --json";
    let arguments = ["bench", "fanout", "--ctx", "synod"].into_iter().chain(load.split(' '));
    let output = home.run(&Vec::from_iter(arguments));
    assert!(output.status.success(), "{}", stderr(&output));
    let measured: Value = serde_json::from_str(&stdout(&output)).expect("one object");
    let receipts = metric("synod_receipts_total");
    let commands = metric("synod_receipt_commands_total");
    assert!(
        receipts >= 30.0 && commands > 0.0 && commands * 5.0 <= receipts,
        "{commands} for {receipts}: {measured}"
    );
}

#[test]
fn bench_sends_by_rest() {
    let home = TestHome::new();
    let (cluster, _) = start_default_cluster::<1>(&home);
    let node = cluster.nodes[0].client.to_string();
    let ca = cluster.ca.display().to_string();
    let bench = ["bench", "send", "--transport", "rest", "--addr", &node, "--ca", &ca, "--json"];
    let output =
        home.run(&[&bench[..], &["--clients", "2", "--duration", "1s", "--warmup", "0s"]].concat());
    assert!(output.status.success(), "{}", stderr(&output));
    let measured: Value = serde_json::from_str(&stdout(&output)).expect("one object");
    assert!(measured["transport"] == "rest" && measured["delivered"] != 0, "{measured}");
}
