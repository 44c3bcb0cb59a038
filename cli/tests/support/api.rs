//! Clusters with plain HTTP ports, and requests to a node's operations port.

use std::net::SocketAddr;

use cluster_config::FeatureLevel;
use serde_json::Value;
use tests::RestClient;

use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TestHome, block_on, eventually, fetch_status};

/// Starts `N` nodes with the shipped defaults, and returns a client without a credential for each.
pub(crate) fn start_default_cluster<const N: usize>(
    home: &TestHome,
) -> (TestCluster<'_>, [RestClient; N]) {
    start_cluster_with(home, "")
}

/// Like [`start_default_cluster`], with `sections` added to each node's configuration file.
pub(crate) fn start_cluster_with<'a, const N: usize>(
    home: &'a TestHome,
    sections: &str,
) -> (TestCluster<'a>, [RestClient; N]) {
    let clients = [(); N].map(|()| RestClient::new(free()));
    let mut nodes = clients.iter().zip(1..).map(|(client, number)| {
        let config = format!("plain = \"{}\"\n{sections}", client.address);
        TestNode::with_defaults(home, number, &config)
    });
    let mut cluster = TestCluster::bootstrap(home, nodes.next().expect("N is not 0"), N);
    cluster.join_all(nodes);
    for node in &cluster.nodes {
        eventually("the node is ready, at the latest feature level", || {
            is_ready(node.operations)
                && fetch_status(node.operations)["level"] == FeatureLevel::MAX.0
        });
    }
    (cluster, clients)
}

/// Creates an API key with `scopes`, or with all scopes if there are none.
pub(crate) fn create_api_key(cluster: &TestCluster<'_>, name: &str, scopes: &[&str]) -> String {
    let mut args = vec!["api-key", "create", name];
    args.extend(scopes.iter().flat_map(|scope| ["--scope", scope]));
    cluster.run_ok(&args)["key"].as_str().expect("a key").to_owned()
}

/// Returns whether a node is ready and knows a leader for every shard.
pub(crate) fn is_ready(operations: SocketAddr) -> bool {
    let client = RestClient::new(operations);
    block_on(client.call("GET /readyz?shards=all", Value::Null)).0 == 200
}

/// Returns the status and the body of a node's `/readyz`.
pub(crate) fn readyz(operations: SocketAddr) -> (u16, Value) {
    block_on(RestClient::new(operations).call("GET /readyz", Value::Null))
}

/// Returns a node's metrics in the Prometheus text format.
pub(crate) fn metrics(operations: SocketAddr) -> String {
    let page = block_on(RestClient::new(operations).get("/metrics"));
    page.as_str().expect("text").to_owned()
}

/// Returns the value of `series`, a name with its labels, or 0 if the node does not export it yet.
pub(crate) fn metric(operations: SocketAddr, series: &str) -> f64 {
    let page = metrics(operations);
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    value.unwrap_or(0.0)
}
