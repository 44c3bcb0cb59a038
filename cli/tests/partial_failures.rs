//! Nodes that half work, on the shipped defaults: who serves, who sends its clients away, and what
//! the operator is told.

use api_types::cluster::ShardInfo;
use client::Config;
use serde_json::{Value, json};

use crate::api::{as_user, create_api_key, start_cluster_with, start_default_cluster};
use crate::node_clients::{TestCluster, post_signed};
use crate::remote_shards::{User, name_in};
use crate::synod::{TestHome, eventually, http_request, stderr, stdout};

fn cut(cluster: &TestCluster<'_>, node: usize, from: &[u64]) {
    let body = json!({ "cut": from }).to_string();
    let response = post_signed(&cluster.nodes[node - 1], "/fault", &body);
    assert!(response.contains(" 200 "), "{response}");
}

fn wait_for_health(cluster: &TestCluster<'_>, health: &str, problem: &str) {
    eventually(&format!("the cluster is {health}: {problem}"), || {
        let report = cluster.run_unchecked(&["health"]);
        report["health"] == health && report["reasons"].to_string().contains(problem)
    });
}

#[test]
fn leaders_avoid_a_cut_link_and_an_isolated_node_sends_its_clients_away() {
    let home = TestHome::new();
    let (cluster, clients) = start_cluster_with::<3>(&home, "[faults]\nenabled = true\n");
    cluster.wait_for_voters(3);
    wait_for_health(&cluster, "healthy", "");
    let key = create_api_key(&cluster, "backend", &[]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let users: Vec<String> = (0..8).map(|number| format!("user{number}")).collect();
    for user in &users {
        let (status, body) = runtime.block_on(clients[0].call(
            &format!("PUT /v1/admin/users/{user}"),
            &key,
            json!({}),
        ));
        assert_eq!(status, 201, "{body}");
    }

    cut(&cluster, 1, &[2]);
    eventually("node 3 leads every group", || cluster.shards().iter().all(|it| it["leader"] == 3));
    wait_for_health(&cluster, "degraded", "node 2 is running, but unreachable from node 1");
    for (node, client) in clients.iter().enumerate() {
        for user in &users[1..] {
            let message =
                json!({"receiverId": user, "messageId": format!("m{node}"), "messageText": "hi"});
            let (status, body) = runtime.block_on(client.call(
                "POST /v1/messages",
                &as_user(&key, &users[0]),
                message,
            ));
            assert!(status < 300, "{body}");
        }
    }

    cut(&cluster, 1, &[2, 3]);
    wait_for_health(&cluster, "degraded", "node 1 sends its clients away");
    assert!(http_request(cluster.nodes[0].operations, "GET", "/readyz").contains(" 503 "));
    cut(&cluster, 1, &[]);
    wait_for_health(&cluster, "healthy", "");
}

/// With two cut links, every node misses one other, so no leadership moves.
#[test]
fn node_that_misses_only_the_leader_of_a_shard_disconnects_its_users() {
    let home = TestHome::new();
    let (cluster, apis) = start_cluster_with::<4>(&home, "[faults]\nenabled = true\n");
    let mut found = None;
    eventually("no move is left, and shard 1 has its preferred leader", || {
        let plan = cluster.try_run(&["rebalance", "status"]).unwrap_or_default();
        let shard = serde_json::from_value::<ShardInfo>(cluster.shards()[1].clone()).ok();
        found = shard.filter(|it| it.voters.len() == 3 && it.leader == it.voters.first().copied());
        found.is_some() && plan["moving"] == json!([]) && plan["moves"] == json!([])
    });
    let shard = found.expect("found above");
    cluster.run_ok(&["shard", "freeze", &shard.group.to_string()]);
    let leader = shard.voters[0];
    let follower = shard.voters[1];
    let others: Vec<u64> = (1..=4).filter(|node| ![leader, follower].contains(node)).collect();
    let node = &cluster.nodes[follower as usize - 1];
    let api = apis[follower as usize - 1];
    let config = Config::new(vec![node.client], std::fs::read(&cluster.ca).expect("PEM"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let user = runtime.block_on(User::sign_up(&name_in(&shard, "eve"), api, config));
    let mut chat = runtime.block_on(user.connect(""));

    cut(&cluster, others[0] as usize, &[others[1]]);
    eventually("the preferred leader leads", || cluster.shards()[1]["leader"] == leader);
    cut(&cluster, follower as usize, &[leader]);
    runtime.block_on(chat.field("goAway", |_| true));
    let reason = format!("disconnecting its users shard={}", shard.group);
    eventually("the node has seen that it could miss a logout", || node.log().contains(&reason));
}

#[test]
fn node_leaves_only_after_another_has_a_backup_and_a_dead_one_is_explained() {
    let home = TestHome::new();
    let (mut cluster, _) = start_default_cluster::<4>(&home);
    let warnings = || cluster.run_unchecked(&["health"])["warnings"].clone();
    assert!(warnings().to_string().contains("no running node has a backup"));
    let holder = cluster.run_ok(&["backup", "now"])["backup"]["node"].as_u64().expect("a node");
    assert_eq!(warnings(), Value::Array(Vec::new()));
    cluster.run_ok(&["node", "decommission", &holder.to_string()]);
    let nodes = || cluster.try_run(&["node", "ls"]).and_then(|it| it["nodes"].as_array().cloned());
    eventually("the node has left", || nodes().is_some_and(|nodes| nodes.len() == 3));
    eventually("another node has a backup", || warnings() == Value::Array(Vec::new()));

    let listed = &nodes().expect("a list")[0];
    assert_eq!(listed["version"], env!("CARGO_PKG_VERSION"));
    assert!(listed["uptimeSeconds"].is_u64() && listed["diskFreeBytes"].as_u64() > Some(0));
    let dead = if holder == 4 { 3 } else { 4 };
    cluster.kill(dead);
    eventually("the list says what to do", || {
        let list = stdout(&home.run(&["node", "ls", "--ctx", "synod"]));
        list.contains("has not been heard for") && list.contains(&format!("node replace {dead}"))
    });
}

#[test]
fn commands_name_every_dead_node_and_stop_waiting_for_its_backup() {
    let home = TestHome::new();
    // At this rate the backup is still running when its node dies.
    let (mut cluster, _) = start_cluster_with::<2>(&home, "[backup]\nbytes_per_second = 1\n");
    let addresses = cluster.addresses();
    let [backup, status] =
        [["backup", "now"], ["upgrade", "status"]].map(|it| cluster.operator_args(&it, &addresses));
    let error_of = |args: &[String]| {
        let output = home.run(&args.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(6), "{args:?}: {}", stderr(&output));
        stderr(&output)
    };
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| error_of(&backup));
        eventually("the backup is running", || {
            (1..=2).any(|node| cluster.get_from(node, &["backups"])["running"].is_object())
        });
        (1..=2).for_each(|node| cluster.kill(node));
        for command in [&backup, &status].map(|args| scope.spawn(|| error_of(args))) {
            let error = command.join().expect("the command fails");
            assert!(addresses.iter().all(|node| error.contains(&node.to_string())), "{error}");
        }
        let error = waiting.join().expect("the command fails");
        assert!(error.contains("has stopped reporting"), "{error}");
    });
}
