//! A test cluster. Its nodes run as tasks of the test process or, if `SYNOD_TEST_NODE` names a node
//! executable, as child processes.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::{TestCa, http, ports};

/// Timeout for a node to become ready; allows for a slow machine that runs other tests too.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Environment variable with the path of this crate's `test_node` binary. If it is set, nodes run
/// as child processes.
const NODE_BINARY_ENV: &str = "SYNOD_TEST_NODE";
/// Environment variable with the number of nodes for tests that work with any number from three.
const NODE_COUNT_ENV: &str = "SYNOD_TEST_NODES";
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The size and storage engine of a test cluster.
#[derive(Debug, Clone, Copy)]
pub struct ClusterOptions {
    /// Number of nodes.
    pub nodes: u64,
    /// Number of shards.
    pub shards: u32,
    /// The table engine.
    pub engine: &'static str,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self { nodes: 3, shards: 4, engine: "fjall" }
    }
}

impl ClusterOptions {
    /// Returns the default options, with as many nodes as `SYNOD_TEST_NODES` says if it is set.
    /// Each shard still has three replicas, so each of six nodes holds half of the shards.
    ///
    /// # Panics
    /// If the variable is not a number of at least 3.
    #[must_use]
    pub fn from_env() -> Self {
        let Ok(text) = std::env::var(NODE_COUNT_ENV) else { return Self::default() };
        let nodes = text.parse::<u64>().ok().filter(|nodes| *nodes >= 3);
        let nodes = nodes.unwrap_or_else(|| panic!("{NODE_COUNT_ENV} must be 3 or more: {text}"));
        Self { nodes, ..Self::default() }
    }
}

/// Push settings that allow the test's local servers as targets, with short delays and few
/// attempts.
const PUSH_CONFIG: &str = "[push]\nallow_plain = true\nallow_private = true\nca_file = \"../ca.pem\"\n\
                    grace_ms = 200\nretry_min_ms = 50\nretry_max_ms = 200\nattempts_max = 4\n";

struct NodeAddresses {
    client: SocketAddr,
    peer: SocketAddr,
    operations: SocketAddr,
    plain: SocketAddr,
}

struct RunningNode {
    stop: CancellationToken,
    task: JoinHandle<Result<(), String>>,
}

/// A cluster of nodes on loopback, each with its own directory. Dropping it stops the nodes.
pub struct Cluster {
    dir: TempDir,
    ca: TestCa,
    addresses: Vec<NodeAddresses>,
    running: Vec<Option<RunningNode>>,
}

impl Cluster {
    /// Starts all nodes and waits until each is ready.
    ///
    /// # Panics
    /// If a node fails to start or is not ready in time.
    pub async fn start(options: ClusterOptions) -> Self {
        Self::start_named("test", options, "").await
    }

    /// Like [`Cluster::start`], with the arguments of [`Cluster::prepare_named`].
    pub async fn start_named(name: &str, options: ClusterOptions, extra_config: &str) -> Self {
        let mut cluster = Self::prepare_named(name, options, extra_config);
        cluster.start_all().await;
        cluster
    }

    /// Starts all nodes, which must be stopped, and waits until each is ready.
    pub async fn start_all(&mut self) {
        let nodes = self.node_ids();
        nodes.clone().for_each(|node| self.start_node(node));
        for node in nodes {
            self.wait_ready(node).await;
        }
    }

    /// Rewrites the config file of every node.
    ///
    /// # Panics
    /// If a file is missing or not writable.
    pub fn edit_configs(&self, edit: impl Fn(String) -> String) {
        for node in self.node_ids() {
            let file = self.node_dir(node).join("node.toml");
            let text = std::fs::read_to_string(&file).expect("the config file exists");
            std::fs::write(file, edit(text)).expect("the directory is writable");
        }
    }

    /// Writes the config and certificate files of all nodes without starting them.
    ///
    /// # Panics
    /// If the temporary directory is not writable.
    #[must_use]
    pub fn prepare(options: ClusterOptions) -> Self {
        Self::prepare_named("test", options, "")
    }

    /// Like [`Cluster::prepare`], but with the given cluster name and with `extra_config` appended
    /// to each config file.
    ///
    /// # Panics
    /// If the temporary directory is not writable.
    #[must_use]
    pub fn prepare_named(name: &str, options: ClusterOptions, extra_config: &str) -> Self {
        let dir = TempDir::new().expect("a temporary directory can be created");
        let ca = TestCa::create(name, dir.path());
        let addresses: Vec<NodeAddresses> = (0..options.nodes)
            .map(|_| NodeAddresses {
                client: ports::free(),
                peer: ports::free(),
                operations: ports::free(),
                plain: ports::free(),
            })
            .collect();
        let running = addresses.iter().map(|_| None).collect();
        let cluster = Self { dir, ca, addresses, running };
        for node in 1..=options.nodes {
            let node_dir = cluster.node_dir(node);
            std::fs::create_dir_all(&node_dir).expect("the directory is writable");
            cluster.ca.write_node_files(node, &node_dir);
            let text = cluster.config_text(node, options);
            let text = text.replace("id = \"test\"", &format!("id = \"{name}\""));
            let text = format!("{text}{extra_config}");
            std::fs::write(node_dir.join("node.toml"), text).expect("the directory is writable");
        }
        cluster
    }

    fn config_text(&self, node: u64, options: ClusterOptions) -> String {
        let addresses = self.node_addresses(node);
        let mut text = format!(
            "node = {node}\ndata = \"data\"\n\
             [listen]\nclient = \"{}\"\npeer = \"{}\"\noperations = \"{}\"\nplain = \"{}\"\n\
             [tls]\nca_file = \"../ca.pem\"\nclient_certificate = \"client.pem\"\nclient_key = \"client.key\"\n\
             peer_certificate = \"peer.pem\"\npeer_key = \"peer.key\"\n\
             [storage]\nengine = \"{}\"\nsegment_bytes = 2097152\n\
             [runtime]\nconnection_threads = 1\nraft_threads = 2\n\
             [faults]\nenabled = true\n{PUSH_CONFIG}\
             [cluster]\nid = \"test\"\nopen_registration = true\nshards = {}\nreplication = {}\n",
            addresses.client,
            addresses.peer,
            addresses.operations,
            addresses.plain,
            options.engine,
            options.shards,
            options.nodes.min(3),
        );
        for (id, addresses) in (1u64..).zip(&self.addresses) {
            let _ = write!(
                text,
                "[[cluster.nodes]]\nid = {id}\nclient = \"{}\"\npeer = \"{}\"\noperations = \"{}\"\n",
                addresses.client, addresses.peer, addresses.operations,
            );
        }
        text
    }

    fn node_addresses(&self, node: u64) -> &NodeAddresses {
        &self.addresses[usize::try_from(node).expect("small") - 1]
    }

    fn running_mut(&mut self, node: u64) -> &mut Option<RunningNode> {
        &mut self.running[usize::try_from(node).expect("small") - 1]
    }

    /// Returns the ids of all nodes.
    #[must_use]
    pub fn node_ids(&self) -> RangeInclusive<u64> {
        1..=self.addresses.len() as u64
    }

    /// Returns a node's directory. Its data is in the `data` subdirectory.
    #[must_use]
    pub fn node_dir(&self, node: u64) -> PathBuf {
        self.dir.path().join(format!("n{node}"))
    }

    /// Returns the address of a node's client listener.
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

    /// Loads a node's config file, with cheap password hashing enabled.
    ///
    /// # Panics
    /// If the file is invalid.
    #[must_use]
    pub fn config(&self, node: u64) -> node::config::Config {
        let config = node::config::Config::load(&self.node_dir(node).join("node.toml"))
            .expect("the generated config is valid");
        // Full-cost password hashing took an eighth of the tests' total work.
        node::config::Config { cheap_passwords: true, ..config }
    }

    /// Starts a stopped node without waiting for it to be ready.
    ///
    /// # Panics
    /// If the node is already running.
    pub fn start_node(&mut self, node: u64) {
        let stop = CancellationToken::new();
        let run: BoxFuture<'static, Result<(), String>> = match std::env::var_os(NODE_BINARY_ENV) {
            Some(program) => {
                run_process(program, self.node_dir(node).join("node.toml"), stop.clone()).boxed()
            }
            None => {
                let run = node::run(self.config(node), stop.clone());
                async move { run.await.map_err(|error| error.to_string()) }.boxed()
            }
        };
        let task = tokio::spawn(async move {
            let result = run.await;
            if let Err(error) = &result {
                eprintln!("node {node} exited with an error: {error}");
            }
            result
        });
        let previous = self.running_mut(node).replace(RunningNode { stop, task });
        assert!(previous.is_none(), "node {node} is already running");
    }

    /// Stops a node and waits until it has released its resources.
    ///
    /// # Panics
    /// If the node is not running or exits with an error.
    pub async fn stop_node(&mut self, node: u64) {
        let running = self.running_mut(node).take().expect("the node is running");
        running.stop.cancel();
        running.task.await.expect("the node did not panic").expect("the node stops cleanly");
    }

    /// Stops all running nodes and waits for them to exit.
    ///
    /// # Panics
    /// If a node exits with an error.
    pub async fn stop_all(&mut self) {
        let running: Vec<RunningNode> = self.running.iter_mut().filter_map(Option::take).collect();
        for running in &running {
            running.stop.cancel();
        }
        for running in running {
            running.task.await.expect("the node did not panic").expect("the node stops cleanly");
        }
    }

    /// Stops all nodes and removes their directories.
    ///
    /// # Panics
    /// If a node exits with an error.
    pub async fn stop(mut self) {
        self.stop_all().await;
    }

    /// Returns the status of `GET path` at a node's operations port, or `None` without a response.
    pub async fn probe(&self, node: u64, path: &str) -> Option<u16> {
        Some(http::request(self.operations_address(node), "GET", path, None, "").await?.status)
    }

    /// Returns a node's metrics in the Prometheus text format.
    ///
    /// # Panics
    /// If the node does not serve them.
    pub async fn metrics(&self, node: u64) -> String {
        let response = http::request(self.operations_address(node), "GET", "/metrics", None, "");
        let response = response.await.expect("the operations port responds");
        assert_eq!(response.status, 200);
        String::from_utf8(response.body).expect("text")
    }

    /// Waits until a node is ready and knows a leader for every shard.
    ///
    /// # Panics
    /// If the node exits or is not ready in time.
    pub async fn wait_ready(&self, node: u64) {
        let address = self.operations_address(node);
        let running = self.running[usize::try_from(node).expect("small") - 1].as_ref();
        let running = running.expect("the node is running");
        let ready = async {
            while self.probe(node, "/readyz?shards=all").await != Some(200) {
                assert!(!running.task.is_finished(), "node {node} exited before it was ready");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(READY_TIMEOUT, ready).await.is_err() {
            let (_, reason) = http::json(address, "GET", "/readyz?shards=all", None, None).await;
            panic!("node {node} is not ready within {READY_TIMEOUT:?}: {reason}");
        }
    }

    /// Returns a node's `/status` response, which describes its shards.
    ///
    /// # Panics
    /// If the operations port does not respond.
    pub async fn status(&self, node: u64) -> serde_json::Value {
        let (_, body) =
            http::json(self.operations_address(node), "GET", "/status", None, None).await;
        body
    }

    /// Creates an operator through a claim signed with the key of node 1, and returns the
    /// operator's token. Other nodes may learn of it slightly later.
    ///
    /// # Panics
    /// If node 1 is not running or refuses the request.
    pub async fn create_operator(&self, name: &str) -> String {
        let config = self.config(1);
        let signed = node::identity::sign_claim(&config, &node::SystemClock, &node::SystemEntropy);
        let (secret, signed) = signed.expect("a node that was started has a key");
        let open_request = serde_json::to_value(signed).expect("plain values");
        let address = self.operations_address(1);
        let (status, response, _) =
            http::json_until_available(address, "POST", "/claim", None, Some(&open_request)).await;
        assert_eq!(status, 201, "opening the claim failed: {response}");
        let token = format!("{name:x>48}");
        let claim = serde_json::json!({ "secret": secret, "name": name, "token": token });
        let address = self.plain_address(1);
        let path = "/v1/cluster/claim";
        let (status, response, _) =
            http::json_until_available(address, "POST", path, None, Some(&claim)).await;
        assert_eq!(status, 201, "redeeming the claim failed: {response}");
        token
    }

    /// Partitions `node` from `others` in both directions; setting it on one side is enough. An
    /// empty list heals the partition.
    ///
    /// # Panics
    /// If the operations port refuses the request.
    pub async fn partition(&self, node: u64, others: &[u64]) {
        let body = serde_json::json!({ "cut": others });
        let (status, body) = self.operations_request(node, "POST", "/fault", Some(&body)).await;
        assert_eq!(status / 100, 2, "fault injection failed: {body}");
    }

    /// Calls a protected route of a node's operations port with a token made from the node's key.
    ///
    /// # Panics
    /// If the node was never started or does not respond.
    pub async fn operations_request(
        &self,
        node: u64,
        method: &str,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> (u16, serde_json::Value) {
        let token = node::identity::request_token(&self.config(node), &node::SystemClock, path);
        let token = token.expect("a node that was started has a key");
        http::json(self.operations_address(node), method, path, Some(&token), body).await
    }
}

/// Runs a node as a child process until it exits or `stop` is cancelled.
async fn run_process(
    program: OsString,
    config_file: PathBuf,
    stop: CancellationToken,
) -> Result<(), String> {
    let mut command = Command::new(program);
    let child = command
        .arg(config_file)
        .arg("--cheap-passwords")
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = child.map_err(|error| error.to_string())?;
    // The node stops when its standard input is closed.
    let input = child.stdin.take();
    let early_exit = stop.run_until_cancelled(child.wait()).await;
    let result = match early_exit {
        Some(result) => result,
        None => {
            drop(input);
            child.wait().await
        }
    };
    match result {
        Ok(status) if status.success() => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for running in self.running.iter().flatten() {
            running.stop.cancel();
        }
    }
}
