//! A test cluster, whose nodes run in virtual time or as processes of the real binary.

mod builder;
mod peer_network;
mod virtual_node;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use api_types::cluster::ShardInfo;
use cluster_config::FeatureLevel;
use harness::{Home, TestNode};
use node::config::Config;
use serde_json::{Value, json};
use store::tables::Tables;
use tempfile::TempDir;
use tokio::sync::OnceCell;

pub use self::builder::ClusterBuilder;
pub use self::virtual_node::VirtualNode;
use crate::time::TestClock;
use crate::{ExternalClient, RestClient, TestCa, wait_until};

/// How much of each process's log a failed test prints.
const LOG_LINES: usize = 15;

struct NodeAddresses {
    client: SocketAddr,
    peer: SocketAddr,
    operations: SocketAddr,
    plain: SocketAddr,
}

enum Backend {
    Virtual(VirtualNode),
    Process(TestNode),
}

impl Backend {
    fn is_started(&self) -> bool {
        match self {
            Self::Virtual(node) => node.is_started(),
            Self::Process(node) => node.is_started(),
        }
    }

    /// If the node has exited although the test did not stop it, returns a description of the
    /// failure.
    fn failure(&mut self) -> Option<String> {
        match self {
            Self::Virtual(node) => node.failure(),
            Self::Process(node) => (node.is_started() && node.has_exited()).then(|| node.log()),
        }
    }

    async fn stop(&mut self) {
        match self {
            Self::Virtual(node) => node.stop().await,
            Self::Process(node) => {
                node.terminate();
                wait_until("the node stops", async || node.has_exited()).await;
                assert_eq!(node.exit_code(), Some(0), "{}", node.log());
                node.kill();
            }
        }
    }
}

/// A test cluster of nodes with the ids 1 to n. The nodes are virtual in a
/// [`cluster_test`](crate::cluster_test), and are real processes in any other test.
///
/// Every method panics if its operation fails. Dropping the cluster ends its nodes, and fails the
/// test if a node has exited by itself.
pub struct Cluster {
    nodes: Vec<Backend>,
    addresses: Vec<NodeAddresses>,
    home: Home,
    ca: TestCa,
    /// The token of [`Self::operator`].
    operator: OnceCell<String>,
    // This field is declared last, so that the directory is removed after the nodes have ended.
    dir: TempDir,
}

fn asset_id(uri: &str) -> &str {
    uri.rsplit_once('/').expect("an asset's URI is a path").1
}

fn file_names_below(dir: &std::path::Path) -> Vec<String> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
        if entry.path().is_dir() {
            names.extend(file_names_below(&entry.path()));
        } else {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names
}

fn index(node: u64) -> usize {
    usize::try_from(node - 1).expect("ids are small")
}

impl Cluster {
    /// Starts five nodes with the shipped settings, and waits until each is ready.
    pub async fn start() -> Self {
        Self::builder().start().await
    }

    /// Returns a builder for a cluster with another size or other settings.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::new()
    }

    fn node_addresses(&self, node: u64) -> &NodeAddresses {
        &self.addresses[index(node)]
    }

    /// Returns the ids of all nodes.
    #[must_use]
    pub fn node_ids(&self) -> RangeInclusive<u64> {
        1..=self.addresses.len() as u64
    }

    /// Returns a node's directory. Its data is in the `data` subdirectory.
    #[must_use]
    pub fn node_dir(&self, node: u64) -> PathBuf {
        self.dir.path().join(format!("site-{node}"))
    }

    /// Returns the path at which a node that runs as a process stores the asset with this URI.
    #[must_use]
    pub fn asset_file(&self, node: u64, uri: &str) -> PathBuf {
        let id = asset_id(uri);
        self.node_dir(node).join("data/assets").join(&id[..2]).join(id)
    }

    /// Counts the nodes that have the asset with this URI on their disk.
    #[must_use]
    pub fn asset_copies(&self, uri: &str) -> usize {
        let has_copy = |id: &u64| match &self.nodes[index(*id)] {
            Backend::Virtual(node) => store::Disk::open(&node.blobs, asset_id(uri)).is_ok(),
            Backend::Process(_) => self.asset_file(*id, uri).exists(),
        };
        self.node_ids().filter(has_copy).count()
    }

    /// Returns the address of a node's client listener. Only nodes that run as processes have one.
    #[must_use]
    pub fn client_address(&self, node: u64) -> SocketAddr {
        self.node_addresses(node).client
    }

    /// Returns the client listener addresses of all nodes.
    #[must_use]
    pub fn client_addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().map(|addresses| addresses.client).collect()
    }

    /// Returns the address of a node's peer transport.
    #[must_use]
    pub fn peer_address(&self, node: u64) -> SocketAddr {
        self.node_addresses(node).peer
    }

    /// Returns the address at which a node serves plain HTTP.
    #[must_use]
    pub fn plain_address(&self, node: u64) -> SocketAddr {
        self.node_addresses(node).plain
    }

    /// Returns the address of a node's operations port.
    #[must_use]
    pub fn operations_address(&self, node: u64) -> SocketAddr {
        self.node_addresses(node).operations
    }

    /// Returns the CA certificate to pin, in PEM format.
    #[must_use]
    pub fn ca_pem(&self) -> Vec<u8> {
        self.ca.ca_pem()
    }

    /// Returns the cluster's CA.
    #[must_use]
    pub fn ca(&self) -> &TestCa {
        &self.ca
    }

    /// Returns the path of a node's config file.
    #[must_use]
    pub fn config_file(&self, node: u64) -> PathBuf {
        self.node_dir(node).join("node.toml")
    }

    /// Loads a node's config file.
    #[must_use]
    pub fn config(&self, node: u64) -> Config {
        Config::load(&self.config_file(node)).expect("the config is valid")
    }

    /// Merges TOML into a node's config file, for its next start.
    pub fn configure(&self, node: u64, toml: &str) {
        let file = self.config_file(node);
        let text = std::fs::read_to_string(&file).expect("the config file exists");
        let mut settings = text.parse().expect("valid TOML");
        builder::merge(&mut settings, toml.parse().expect("valid TOML"));
        std::fs::write(file, settings.to_string()).expect("the directory is writable");
    }

    /// Returns a node's process. Panics in virtual time.
    #[must_use]
    pub fn process(&self, node: u64) -> &TestNode {
        match &self.nodes[index(node)] {
            Backend::Process(process) => process,
            Backend::Virtual(_) => panic!("this test needs processes, but runs in virtual time"),
        }
    }

    /// Opens the tables of a stopped node that uses the default engine.
    #[must_use]
    pub fn open_tables(&self, node: u64) -> Arc<dyn Tables> {
        let data = match &self.nodes[index(node)] {
            Backend::Virtual(node) => return node.tables(),
            Backend::Process(process) => &process.data,
        };
        node::open_stopped_tables(data, None, &data.join("tables")).expect("the tables open")
    }

    /// Returns the virtual node, which gives access to its disks and table rows, or `None` if the
    /// node runs as a process.
    #[must_use]
    pub fn virtual_node(&self, node: u64) -> Option<&VirtualNode> {
        match &self.nodes[index(node)] {
            Backend::Virtual(node) => Some(node),
            Backend::Process(_) => None,
        }
    }

    /// Returns the names of the files in a node's asset store, including unfinished uploads.
    #[must_use]
    pub fn asset_file_names(&self, node: u64) -> Vec<String> {
        match self.virtual_node(node) {
            Some(node) => store::Disk::list(&node.blobs).expect("memory can be read"),
            None => file_names_below(&self.node_dir(node).join("data/assets")),
        }
    }

    /// Starts a stopped node without waiting for it to be ready.
    pub fn start_node(&mut self, node: u64) {
        assert!(!self.is_running(node), "node {node} is already running");
        let config = self.config(node);
        match &mut self.nodes[index(node)] {
            Backend::Virtual(node) => node.start(config),
            Backend::Process(node) => node.start(&self.home, None),
        }
    }

    /// Starts an extra process with a node's config file, asserts that the process fails, and
    /// returns its error output.
    pub async fn refused_start(&self, node: u64) -> String {
        let command = self.home.command(&["start", "--config", self.process(node).config_path()]);
        let output = tokio::process::Command::from(command).kill_on_drop(true).output();
        let output = crate::with_timeout(output).await.expect("the binary runs");
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{error}");
        error
    }

    /// Starts the nodes that are not running, and waits until every node is ready.
    pub async fn start_all(&mut self) {
        for node in self.node_ids() {
            if !self.is_running(node) {
                self.start_node(node);
            }
        }
        for node in self.node_ids() {
            self.wait_ready(node).await;
        }
    }

    /// Waits until a node is ready, knows a leader for every shard, and has reached the highest
    /// feature level.
    pub async fn wait_ready(&mut self, node: u64) {
        wait_until(&format!("node {node} is ready"), async || {
            self.assert_no_failure();
            self.probe(node, "/readyz?shards=all").await == Some(200)
                && self.status(node).await["level"] == FeatureLevel::MAX.0
        })
        .await;
    }

    fn assert_no_failure(&mut self) {
        for (id, node) in self.node_ids().zip(&mut self.nodes) {
            if let Some(failure) = node.failure() {
                panic!("node {id} has exited by itself: {failure}");
            }
        }
    }

    /// Returns whether a node was started, and has been neither stopped nor killed since.
    #[must_use]
    pub fn is_running(&self, node: u64) -> bool {
        self.nodes[index(node)].is_started()
    }

    /// Stops a node gracefully, as SIGTERM does.
    pub async fn stop_node(&mut self, node: u64) {
        self.nodes[index(node)].stop().await;
    }

    /// Stops all running nodes gracefully, at the same time.
    pub async fn stop_all(&mut self) {
        let running = self.nodes.iter_mut().filter(|node| node.is_started());
        futures::future::join_all(running.map(Backend::stop)).await;
    }

    /// Ends a node at once, as SIGKILL does.
    pub fn kill(&mut self, node: u64) {
        self.assert_no_failure();
        match &mut self.nodes[index(node)] {
            Backend::Virtual(node) => node.kill(),
            Backend::Process(node) => node.kill(),
        }
    }

    /// Partitions `node` from `others` in both directions, so there is no need to make the same
    /// call for the other nodes. An empty list heals the partition.
    pub async fn partition(&self, node: u64, others: &[u64]) {
        self.operations_with_token(node, "/fault")
            .ok("POST /fault", json!({ "cut": others }))
            .await;
    }

    /// Returns a client for a node's plain HTTP port, without a credential.
    #[must_use]
    pub fn api(&self, node: u64) -> RestClient {
        RestClient::new(self.plain_address(node))
    }

    /// Returns a client for those routes of a node's operations port that need no token.
    #[must_use]
    pub fn operations(&self, node: u64) -> RestClient {
        RestClient::new(self.operations_address(node))
    }

    /// Like [`Self::operations`], but the client has a token for the protected route `path`. The
    /// token is valid for 10 s.
    #[must_use]
    pub fn operations_with_token(&self, node: u64, path: &str) -> RestClient {
        let token = node::identity::request_token(&self.config(node), &TestClock, path);
        self.operations(node).with_token(&token.expect("a node that was started has a key"))
    }

    /// Returns the status of `GET path` at a node's operations port, or `None` without a response.
    pub async fn probe(&self, node: u64, path: &str) -> Option<u16> {
        Some(self.operations(node).try_send(&format!("GET {path}"), &[], b"").await?.status)
    }

    /// Returns a node's `/status`, which describes its shards.
    pub async fn status(&self, node: u64) -> Value {
        self.operations(node).get("/status").await
    }

    /// Returns a node's metrics in the Prometheus text format. A virtual node records no counters
    /// or histograms, because their recorder is global to a process.
    pub async fn metrics(&self, node: u64) -> String {
        self.operations(node).get("/metrics").await.as_str().expect("text").to_owned()
    }

    /// Registers a user at `node` and logs in.
    pub async fn create_user(&self, node: u64, name: &str) -> ExternalClient {
        ExternalClient::register(self.plain_address(node), name).await
    }

    fn first_running(&self) -> u64 {
        self.node_ids().find(|node| self.is_running(*node)).expect("a node is running")
    }

    /// Creates an operator account and returns its token. It uses the procedure for claiming a
    /// cluster, with a request that is signed with a node's key.
    pub async fn create_operator(&self, name: &str) -> String {
        let node = self.first_running();
        let signed =
            node::identity::sign_claim(&self.config(node), &TestClock, &node::SystemEntropy);
        let (secret, signed) = signed.expect("a node that was started has a key");
        self.operations(node).ok("POST /claim", json!(signed)).await;
        let token = format!("{name:x>48}");
        let claim = json!({ "secret": secret, "name": name, "token": token });
        self.api(node).ok("POST /v1/cluster/claim", claim).await;
        token
    }

    /// Returns a client for the first running node, authenticated as the operator `tester`. The
    /// first call creates that operator.
    pub async fn operator(&self) -> RestClient {
        let token = self.operator.get_or_init(|| self.create_operator("tester")).await;
        self.api(self.first_running()).with_token(token)
    }

    /// Changes a cluster setting, and waits until every running node has it.
    pub async fn change_setting(&self, name: &str, value: Value) {
        let operator = self.operator().await;
        operator.ok("PATCH /v1/cluster/settings", json!({ name: value })).await;
        for node in self.node_ids().filter(|node| self.is_running(*node)) {
            let operator = operator.via(self.plain_address(node));
            let is_set = async || operator.get("/v1/cluster/settings").await[name] == value;
            wait_until("the node has the setting", is_set).await;
        }
    }

    /// Creates an API key with `scopes`, or with all scopes if `scopes` is empty. Returns a client
    /// that uses the key and sends its requests to the first running node.
    pub async fn create_api_key(&self, name: &str, scopes: &[&str]) -> RestClient {
        let operator = self.operator().await;
        let request = json!({ "name": name, "scopes": (!scopes.is_empty()).then_some(scopes) });
        let created = operator.ok("POST /v1/cluster/api-keys", request).await;
        operator.with_token(created["key"].as_str().expect("a key"))
    }

    /// Returns all Raft groups, the metadata group first.
    pub async fn raft_groups(&self) -> Vec<ShardInfo> {
        let mut list = self.operator().await.get("/v1/cluster/shards").await;
        serde_json::from_value(list["shards"].take()).expect("a list of shards")
    }

    /// Returns the entry of `GET /v1/cluster/shards` for the shard that owns `slot`.
    pub async fn shard_of(&self, slot: u16) -> Value {
        let list = self.operator().await.get("/v1/cluster/shards").await;
        let slot = Some(u64::from(slot));
        let owns = |it: &&Value| (it["slots"][0].as_u64()..it["slots"][1].as_u64()).contains(&slot);
        let mut shards = list["shards"].as_array().expect("a list").iter();
        shards.find(owns).expect("every slot has a shard").clone()
    }

    /// Waits until a running node reports that it leads the shard of `slot`, and returns that node.
    pub async fn leader_of(&self, slot: u16) -> u64 {
        let group = self.shard_of(slot).await["group"].take();
        let leads = |shard: &Value| shard["group"] == group && shard["role"] == "leader";
        let mut leader = None;
        wait_until("the shard has a leader", async || {
            for node in self.node_ids().filter(|node| self.is_running(*node)) {
                if self.status(node).await["shards"].as_array().expect("a list").iter().any(leads) {
                    leader = Some(node);
                }
            }
            leader.is_some()
        })
        .await;
        leader.expect("the wait has ended")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return self.assert_no_failure();
        }
        for (id, node) in self.node_ids().zip(&mut self.nodes) {
            let log = match node {
                Backend::Process(process) if process.is_started() => process.log(),
                _ => node.failure().unwrap_or_default(),
            };
            for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES)) {
                eprintln!("node {id}: {line}");
            }
        }
    }
}
