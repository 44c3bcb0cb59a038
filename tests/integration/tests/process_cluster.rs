//! A cluster of child processes, for tests that kill nodes. It has three nodes, or as many as
//! `SYNOD_TEST_NODES` says.

use std::net::SocketAddr;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, ClusterOptions, http};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Generous, because other tests run concurrently.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A power of two, so that the top bits of a slot give its shard.
const SHARDS: u32 = 4;

/// Node processes, killed on drop. They are not tied to a Tokio runtime, so tests can share
/// them.
pub(crate) struct ProcessCluster {
    cluster: Cluster,
    children: Vec<Option<Child>>,
}

impl ProcessCluster {
    pub(crate) async fn start() -> Self {
        Self::start_with_config("").await
    }

    /// Like [`Self::start`], but with `extra_config` appended to each node's config file.
    pub(crate) async fn start_with_config(extra_config: &str) -> Self {
        let options = ClusterOptions { shards: SHARDS, ..ClusterOptions::from_env() };
        let cluster = Cluster::prepare_named("test", options, extra_config);
        let children = cluster.node_ids().map(|node| Some(spawn_node(&cluster, node))).collect();
        let this = Self { cluster, children };
        for node in this.cluster.node_ids() {
            this.wait_ready(node).await;
        }
        this
    }

    /// Restarts killed nodes and waits until they are ready.
    pub(crate) async fn restart(&mut self, nodes: &[u64]) {
        for node in nodes {
            let child = spawn_node(&self.cluster, *node);
            let previous = self.children[usize::try_from(*node).expect("small") - 1].replace(child);
            assert!(previous.is_none(), "the node is still running");
        }
        for node in nodes {
            self.wait_ready(*node).await;
        }
    }

    /// Shuts down all nodes gracefully, so that their state is on disk.
    pub(crate) async fn stop_all(&mut self) {
        for child in self.children.iter_mut().filter_map(Option::as_mut) {
            // A node stops when its standard input is closed.
            drop(child.stdin.take());
        }
        for child in self.children.iter_mut().filter_map(Option::as_mut) {
            assert!(wait_for_exit(child).await.success(), "the node exits successfully");
        }
        self.children.fill_with(|| None);
    }

    async fn wait_ready(&self, node: u64) {
        wait_until(async || self.cluster.probe(node, "/readyz?shards=all").await == Some(200))
            .await;
    }

    /// Returns the cluster's addresses, directories and certificates.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(crate) fn plain_address(&self, node: u64) -> SocketAddr {
        self.cluster.plain_address(node)
    }

    /// Waits until a running node reports that it leads the shard of `user`, and returns that node.
    pub(crate) async fn leader_of(&self, user: &str) -> u64 {
        let slot = chat::UserId::parse(user).expect("a name").slot();
        let group = 1 + u32::from(slot) * SHARDS / u32::from(chat::SLOTS);
        tokio::time::timeout(TIMEOUT, async {
            loop {
                for node in self.cluster.node_ids().filter(|node| self.is_running(*node)) {
                    let address = self.cluster.operations_address(node);
                    let (_, status) = http::json(address, "GET", "/status", None, None).await;
                    let leads =
                        |shard: &Value| shard["group"] == json!(group) && shard["role"] == "leader";
                    if status["shards"].as_array().is_some_and(|all| all.iter().any(leads)) {
                        return node;
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
        .await
        .expect("a leader is elected in time")
    }

    fn is_running(&self, node: u64) -> bool {
        self.children[usize::try_from(node).expect("small") - 1].is_some()
    }

    /// Sends SIGKILL to a node and waits for it to exit.
    pub(crate) async fn kill(&mut self, node: u64) {
        let child = self.children[usize::try_from(node).expect("small") - 1].take();
        let mut child = child.expect("the node is running");
        child.kill().expect("the process can be killed");
        wait_for_exit(&mut child).await;
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        for child in self.children.iter_mut().filter_map(Option::as_mut) {
            // Ignore errors: the process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn spawn_node(cluster: &Cluster, node: u64) -> Child {
    Command::new(env!("CARGO_BIN_EXE_test_node"))
        .arg(cluster.node_dir(node).join("node.toml"))
        .stdin(Stdio::piped())
        .spawn()
        .expect("the binary was built with this test")
}

async fn wait_for_exit(child: &mut Child) -> ExitStatus {
    let exit = async {
        loop {
            if let Some(status) = child.try_wait().expect("the process can be polled") {
                return status;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, exit).await.expect("the process exits in time")
}

/// Polls until `condition` holds. Panics on timeout.
pub(crate) async fn wait_until(condition: impl AsyncFn() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.expect("the condition holds in time");
}
