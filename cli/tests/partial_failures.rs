//! Tests partial node failures with the default settings: which nodes keep serving, which
//! disconnect their clients, and what is reported to the operator.

use api_types::cluster::ShardInfo;
use serde_json::{Value, json};
use tests::{ExternalClient, name_in, with_timeout};

use crate::api::{create_api_key, readyz, start_cluster_with, start_default_cluster};
use crate::node_clients::TestCluster;
use crate::synod::{TestHome, eventually, stderr, stdout};

fn wait_for_health(cluster: &TestCluster<'_>, health: &str, problem: &str) {
    eventually(&format!("the cluster is {health}: {problem}"), || {
        let report = cluster.run_unchecked(&["health"]);
        report["health"] == health && report["reasons"].to_string().contains(problem)
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leaders_avoid_a_cut_link_and_an_isolated_node_sends_its_clients_away() {
    let home = TestHome::new();
    let (cluster, clients) = start_cluster_with::<3>(&home, "[faults]\nenabled = true\n");
    cluster.wait_for_voters(3);
    wait_for_health(&cluster, "healthy", "");
    let backend = clients[0].with_token(&create_api_key(&cluster, "backend", &[]));
    let users: Vec<String> = (0..8).map(|number| format!("user{number}")).collect();
    for user in &users {
        let (status, body) = backend.call(&format!("PUT /v1/admin/users/{user}"), json!({})).await;
        assert_eq!(status, 201, "{body}");
    }

    cluster.partition(1, &[2]);
    eventually("node 3 leads every group", || cluster.shards().iter().all(|it| it["leader"] == 3));
    wait_for_health(&cluster, "degraded", "node 2 is running, but unreachable from node 1");
    for (node, client) in clients.iter().enumerate() {
        let sender = backend.via(client.address).as_user(&users[0]).retrying();
        for user in &users[1..] {
            let message =
                json!({"receiverId": user, "messageId": format!("m{node}"), "messageText": "hi"});
            sender.ok("POST /v1/messages", message).await;
        }
    }

    cluster.partition(1, &[2, 3]);
    wait_for_health(&cluster, "degraded", "node 1 sends its clients away");
    assert_eq!(readyz(cluster.nodes[0].operations).0, 503);
    cluster.partition(1, &[]);
    wait_for_health(&cluster, "healthy", "");
}

/// Cuts two network links among four nodes, so that every node is unable to reach exactly one other
/// node. With such a symmetric failure, no leadership moves.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn node_that_misses_only_the_leader_of_a_shard_disconnects_its_users() {
    let home = TestHome::new();
    let (cluster, apis) = start_cluster_with::<4>(&home, "[faults]\nenabled = true\n");
    let mut found = None;
    eventually("no move is left, and shard 1 has its preferred leader", || {
        let plan = cluster.get(&["plan"]);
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
    let address = apis[follower as usize - 1].address;
    let user = ExternalClient::register(address, &name_in(&shard, "eve")).await;
    let mut chat = user.open_chat().await;

    cluster.partition(others[0] as usize, &[others[1]]);
    eventually("the preferred leader leads", || cluster.shards()[1]["leader"] == leader);
    cluster.partition(follower as usize, &[leader]);
    with_timeout(async { while chat.next_frame().await.get("goAway").is_none() {} }).await;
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
    eventually("the node has left", || {
        cluster.get(&["nodes"])["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3)
    });
    eventually("another node has a backup", || warnings() == Value::Array(Vec::new()));

    let listed = &cluster.run_ok(&["node", "ls"])["nodes"][0];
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
    // Limit backups to one byte per second, so that the backup is still running when its node dies.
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
