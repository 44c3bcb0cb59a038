//! Tests that a drained or stopped node moves its clients to other nodes without errors. Three real
//! nodes run under load, and the receivers get every message once and in order.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::time::{Duration, Instant};

use crate::api::readyz;
use crate::load::{BackgroundLoad, Receivers, assert_history};
use crate::node_clients::TestCluster;
use crate::synod::{TestHome, block_on, eventually, fetch_status, stderr};
use synod_client::Config;
use transport::{ClientTls, http};

/// How long a service manager waits before it kills the process.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a node's number of client connections, or `None` if it does not respond.
fn connection_count(cluster: &TestCluster<'_>, node: usize) -> Option<u64> {
    fetch_status(cluster.nodes[node - 1].operations)["connections"].as_u64()
}

/// Returns the HTTP status of `/readyz` on a node's client port, requested without a token.
fn readiness(cluster: &TestCluster<'_>, node: usize) -> Option<u16> {
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate");
    let client = http::Client::new(ClientTls::from_ca_pem(&ca).expect("PEM"));
    let address = cluster.nodes[node - 1].client;
    let request = client.request(http::Method::GET, address, "/readyz", None, None);
    block_on(request).ok().map(|response| response.status)
}

#[test]
fn clients_leave_drained_and_stopped_nodes_without_loss_or_duplicates() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    // Every client connects to the first node at first.
    let config = Config::new(all.clone(), ca.clone());
    let load = BackgroundLoad::start(&config);
    let receivers = Receivers::start(&load, &config);
    eventually("the first node has clients", || connection_count(&cluster, 1) > Some(0));

    cluster.run_ok(&["node", "drain", "1"]);
    eventually("the clients have left node 1", || connection_count(&cluster, 1) == Some(0));
    eventually("the clients have moved to other nodes", || {
        [2, 3].iter().any(|n| connection_count(&cluster, *n) > Some(0))
    });
    load.wait_for_acks(100);
    eventually("a drained node is not ready", || readiness(&cluster, 1) == Some(503));
    assert!(readyz(cluster.nodes[0].operations).1.to_string().contains("this node is draining"));
    cluster.run_ok(&["node", "undrain", "1"]);
    eventually("node 1 is ready again", || readiness(&cluster, 1) == Some(200));
    load.wait_for_acks(20);

    // Drain the node locally with its own key, as a Kubernetes pod's `preStop` hook does. Such a
    // drain ends when the node restarts, so no `undrain` is needed.
    let connections_of = |node: &usize| connection_count(&cluster, *node);
    let busiest = [2, 3].into_iter().max_by_key(connections_of).expect("two nodes");
    let test_node = &cluster.nodes[busiest - 1];
    let drained = home.run(&["node", "drain", "--config", test_node.config_path(), "--wait", "2m"]);
    assert!(drained.status.success(), "{}", stderr(&drained));
    assert!(
        stderr(&drained).contains("leads no groups and has no clients"),
        "{}",
        stderr(&drained)
    );
    assert!(readyz(test_node.operations).1.to_string().contains("drained until it starts again"));
    assert_eq!(cluster.get(&["nodes", &busiest.to_string()])["state"], "ready");

    let mut stop_times = Vec::new();
    for node in [2, 3] {
        cluster.nodes[node - 1].terminate();
        let stopping = Instant::now();
        eventually("the node stops gracefully", || cluster.nodes[node - 1].has_exited());
        stop_times.push(stopping.elapsed());
        load.wait_for_acks(60);
        assert_no_error_is_logged(&cluster);
        cluster.restart(node);
        load.wait_for_acks(20);
    }
    // It is enough that one of the two nodes stopped in time. A brief stall of the test machine
    // would delay just one stop, whereas clients that fail to move to another node would delay
    // both.
    assert!(stop_times.iter().any(|stop_times| *stop_times < STOP_TIMEOUT), "{stop_times:?}");
    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &all, &ca);
    receivers.assert_delivered(&sent);

    // Stop the whole cluster. The last node keeps running for a while after it has lost its quorum.
    cluster.nodes[0].terminate();
    cluster.nodes[1].terminate();
    eventually("node 3 is alone", || cluster.nodes[2].log().contains("quorum lost"));
    assert_failed_request_is_logged(&cluster, 3);
    cluster.nodes[2].terminate();
    eventually("all nodes stop", || cluster.nodes.iter_mut().all(|node| node.has_exited()));
    assert_no_error_is_logged(&cluster);
}

/// Tries to sign in at a node without a quorum, and asserts that the failure is logged. This covers
/// a request that the node handles on its background runtime.
fn assert_failed_request_is_logged(cluster: &TestCluster<'_>, node: usize) {
    let node = &cluster.nodes[node - 1];
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate");
    let client = http::Client::new(ClientTls::from_ca_pem(&ca).expect("PEM"));
    let body = Some(r#"{"userId":"ann","password":"hunter2-hunter2"}"#.into());
    let request =
        client.request(http::Method::POST, node.client, "/v1/sessions?hunter2", None, body);
    let response = tokio::runtime::Runtime::new().expect("a runtime").block_on(request);
    assert_eq!(response.expect("the node responds").status, 503);
    let parts = [r#"method=POST route="/v1/sessions" shard="#, " peer=", "request failed"];
    eventually("one line names the route, the shard and the peer", || {
        node.log().lines().any(|line| parts.iter().all(|part| line.contains(part)))
    });
    assert!(!node.log().contains("hunter2"));
}

fn assert_no_error_is_logged(cluster: &TestCluster<'_>) {
    for node in &cluster.nodes {
        let log = node.log();
        assert!(!log.contains(" ERROR "), "{log}");
    }
}
