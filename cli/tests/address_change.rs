//! Tests nodes that change their addresses through their own configuration files. Peers, the
//! cluster config, operators and clients must all learn the new addresses from the nodes
//! themselves.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use crate::load::{BackgroundLoad, assert_history};
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, eventually, stderr};
use serde_json::Value;
use synod_client::Config;

/// Stops these nodes gracefully and restarts them together on new ports. While they stop, the nodes
/// tell their clients the other nodes' current addresses.
fn relocate(home: &TestHome, cluster: &mut TestCluster<'_>, nodes: &[usize]) {
    for node in nodes {
        let test_node = &mut cluster.nodes[node - 1];
        test_node.terminate();
        eventually("the node exits", || test_node.has_exited());
        test_node.change_ports();
    }
    start_nodes(home, cluster, nodes);
}

fn start_nodes(home: &TestHome, cluster: &mut TestCluster<'_>, nodes: &[usize]) {
    for node in nodes {
        cluster.nodes[node - 1].start(home, None);
    }
    for node in nodes {
        cluster.nodes[node - 1].wait_until_serving();
    }
}

/// Waits until node `queried`, counted from 1, knows the current address of every node and reaches
/// it.
fn wait_for_addresses(cluster: &TestCluster<'_>, queried: usize) {
    eventually("the cluster config has the new addresses", || {
        let listed = cluster.get_from(queried, &["nodes"]);
        let nodes = listed["nodes"].as_array().cloned().unwrap_or_default();
        let is_current = |(node, test_node): (&Value, &TestNode)| {
            let [client, peer] =
                [test_node.client, test_node.peer].map(|address| address.to_string());
            node["client"] == client && node["peer"] == peer && node["alive"] == true
        };
        nodes.len() == cluster.nodes.len() && nodes.iter().zip(&cluster.nodes).all(is_current)
    });
}

#[test]
fn clients_follow_a_rolling_address_change() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let load = BackgroundLoad::start(&Config::new(cluster.addresses(), ca.clone()));
    load.wait_for_acks(40);
    for node in 1..=3 {
        relocate(&home, &mut cluster, &[node]);
        wait_for_addresses(&cluster, 1);
        load.wait_for_acks(40);
    }
    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &cluster.addresses(), &ca);
    let audit = cluster.run_ok(&["audit", "ls", "--addr", "1"]).to_string();
    assert!((1..=3).all(|node| audit.contains(&format!("node {node}: new addresses"))), "{audit}");
}

#[test]
fn clients_of_a_dead_node_fail_over_to_the_new_addresses() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    cluster.wait_for_voters(4);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let load = BackgroundLoad::start(&Config::new(vec![cluster.nodes[0].client], ca.clone()));
    load.wait_for_acks(40);
    for node in [2, 3] {
        relocate(&home, &mut cluster, &[node]);
        wait_for_addresses(&cluster, 1);
        load.wait_for_acks(40);
    }
    cluster.kill(1);
    load.wait_for_acks(40);
    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &cluster.addresses()[1..], &ca);
}

#[test]
fn nodes_that_move_together_find_each_other_through_a_peer() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let load = BackgroundLoad::start(&Config::new(cluster.addresses(), ca.clone()));
    load.wait_for_acks(40);
    let (runtime, sent) = load.stop();

    // Move nodes 2 and 3 at the same time. Neither of them knows the other's new address, and node
    // 1 knows neither of the new addresses.
    relocate(&home, &mut cluster, &[2, 3]);
    wait_for_addresses(&cluster, 1);

    // Move all three nodes, so that every address they know is stale. Only node 1's new peer
    // address is added to the configuration files of nodes 2 and 3.
    for node in 1..=3 {
        cluster.kill(node);
        cluster.nodes[node - 1].change_ports();
    }
    let first = cluster.nodes[0].peer;
    cluster.nodes[1].add_seed_peer(first);
    cluster.nodes[2].add_seed_peer(first);
    start_nodes(&home, &mut cluster, &[1, 2, 3]);
    wait_for_addresses(&cluster, 3);
    assert_history(&runtime, &sent, &cluster.addresses(), &ca);

    // The addresses in the operator's context are stale too. Passing one current address with
    // `--addr` updates the context.
    eventually("the context is updated", || cluster.try_run(&["status", "--addr", "3"]).is_some());
    let nodes = home.run(&["node", "ls", "--ctx", "synod"]);
    assert!(nodes.status.success(), "{}", stderr(&nodes));

    // If the command uses a token other than the context's own, the context is not updated, because
    // it may belong to another cluster.
    let contexts = home.dir.path().join("config/synod/contexts");
    let other = contexts.join("other.toml");
    let token = contexts.join("synod.operator");
    let ca = cluster.ca.to_str().expect("plain");
    let token = token.to_str().expect("plain");
    let text = format!("nodes = [\"127.0.0.1:9\"]\nca = \"{ca}\"\n");
    std::fs::write(&other, &text).expect("writable");
    let address = cluster.nodes[2].client.to_string();
    let connection_args = ["--ctx", "other", "--addr", &address, "--ca", ca, "--token-file", token];
    let status = [&["status"][..], &connection_args].concat();
    eventually("the node responds", || home.run(&status).status.success());
    assert_eq!(std::fs::read_to_string(&other).expect("the file exists"), text);
}
