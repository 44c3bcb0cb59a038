//! Writes the config files and the certificates of a test cluster.

use std::fmt::Write as _;
use std::path::PathBuf;

use harness::{Home, Polling, TestNode};
use tempfile::TempDir;
use toml::{Table, Value};

use super::peer_network::Network;
use super::{Backend, Cluster, NodeAddresses, VirtualNode};
use crate::TestCa;
use crate::net::free_address;
use crate::time::{BINARY_VARIABLE, is_virtual};

/// The default cluster size. With five nodes, five shards and three replicas of each shard, a node
/// holds three of the shards and must ask other nodes about the remaining two.
const DEFAULT_NODES: u64 = 5;

/// The settings in which a test cluster differs from the shipped defaults.
///
/// Tests need to register users, to inject faults and to receive pushes. Journal segments are
/// small, because a node fills two of them with zeros each time it starts.
const TEST_SETTINGS: &str = r#"
data = "data"
cluster = { id = "test", open_registration = true }
faults.enabled = true
push = { allow_plain = true, allow_private = true, ca_file = "../ca.pem" }
storage.segment_bytes = 2097152

[tls]
ca_file = "../ca.pem"
client_certificate = "client.pem"
client_key = "client.key"
peer_certificate = "peer.pem"
peer_key = "peer.key"
"#;

/// The size and the settings of a [`Cluster`].
#[derive(Debug, Clone)]
#[must_use]
pub struct ClusterBuilder {
    nodes: u64,
    settings: Table,
}

impl ClusterBuilder {
    pub(super) fn new() -> Self {
        Self { nodes: DEFAULT_NODES, settings: Table::new() }.config(TEST_SETTINGS)
    }

    /// Sets the number of nodes. With three or fewer, every node holds every shard.
    pub fn nodes(self, nodes: u64) -> Self {
        Self { nodes, ..self }.config(&format!("cluster.replication = {}", nodes.min(3)))
    }

    /// Merges TOML into every node's config file, replacing earlier values of the same keys.
    pub fn config(mut self, toml: &str) -> Self {
        merge(&mut self.settings, toml.parse().expect("valid TOML"));
        self
    }

    /// Starts all nodes and waits until each is ready.
    pub async fn start(self) -> Cluster {
        let mut cluster = self.prepare();
        cluster.start_all().await;
        cluster
    }

    /// Writes the files of all nodes without starting them.
    #[must_use]
    pub fn prepare(self) -> Cluster {
        let dir = TempDir::new().expect("a temporary directory can be created");
        let name = self.settings["cluster"]["id"].as_str().expect("the id is a string");
        let ca = TestCa::create(name, dir.path());
        let home = Home::create(&binary(), dir.path(), Polling::TEST).expect("writable");
        let addresses: Vec<NodeAddresses> = (0..self.nodes)
            .map(|_| NodeAddresses {
                client: free_address(),
                peer: free_address(),
                operations: free_address(),
                plain: free_address(),
            })
            .collect();
        let network = Network::default();
        let backend = |(number, it): (usize, &NodeAddresses)| {
            if is_virtual() {
                return Backend::Virtual(VirtualNode::new(network.clone()));
            }
            Backend::Process(TestNode::new(&home, number, [it.client, it.peer, it.operations], ""))
        };
        let nodes = (1..).zip(&addresses).map(backend).collect();
        let cluster = Cluster { nodes, addresses, home, ca, operator: Default::default(), dir };
        for node in cluster.node_ids() {
            let node_dir = cluster.node_dir(node);
            std::fs::create_dir_all(&node_dir).expect("the directory is writable");
            cluster.ca.write_node_files(node, &node_dir);
            let settings = self.clone().config(&address_settings(&cluster, node)).settings;
            std::fs::write(cluster.config_file(node), settings.to_string()).expect("writable");
        }
        cluster
    }
}

fn address_settings(cluster: &Cluster, node: u64) -> String {
    let ports = |node| {
        let NodeAddresses { client, peer, operations, .. } = cluster.node_addresses(node);
        format!("client = '{client}'\npeer = '{peer}'\noperations = '{operations}'\n")
    };
    let plain = cluster.plain_address(node);
    let mut text = format!("node = {node}\n[listen]\nplain = '{plain}'\n{}", ports(node));
    for member in cluster.node_ids() {
        let _ = write!(text, "[[cluster.nodes]]\nid = {member}\n{}", ports(member));
    }
    text
}

pub(super) fn merge(settings: &mut Table, changes: Table) {
    for (key, change) in changes {
        match (settings.get_mut(&key), change) {
            (Some(Value::Table(section)), Value::Table(change)) => merge(section, change),
            (_, change) => drop(settings.insert(key, change)),
        }
    }
}

/// Returns the binary under test. By default it is the one that cargo has built beside this test.
fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os(BINARY_VARIABLE) {
        // A relative path is resolved from the repository root, which is what the person who
        // configured it expects. The working directory cannot be used, because Cargo runs a test in
        // its package's directory.
        return PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    }
    let test = std::env::current_exe().expect("the test has a path");
    test.parent().expect("the test is in `deps`").with_file_name("synod")
}
