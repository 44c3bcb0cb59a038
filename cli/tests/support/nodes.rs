//! A test cluster of real `synod` processes. It wraps the test harness's cluster, and adds methods
//! that panic on failure.

#![allow(unreachable_pub, reason = "the tests use it")]

use std::ops::{Deref, DerefMut};
use std::path::Path;

use harness::Cluster;
pub use harness::{Release, TestNode};
use serde_json::{Value, json};
use synod_client::{AdminClient, Config};
use tests::RestClient;

use crate::synod::{TestHome, block_on, eventually, stderr, stdout};

/// Posts to a protected route of the operations port, with a token signed by the node's key.
/// Returns the status.
pub fn post_signed(test_node: &TestNode, path: &str, body: Value) -> u16 {
    let config = node::config::Config::load(Path::new(test_node.config_path()));
    let token =
        node::identity::request_token(&config.expect("a valid file"), &node::SystemClock, path);
    let token = token.expect("a node that was started has a key");
    let client = RestClient::new(test_node.operations).with_token(&token);
    block_on(client.call(&format!("POST {path}"), body)).0
}

/// A cluster whose nodes run in one test's home directory.
pub struct TestCluster<'a> {
    home: &'a TestHome,
    cluster: Cluster,
}

impl Deref for TestCluster<'_> {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for TestCluster<'_> {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl<'a> TestCluster<'a> {
    /// Bootstraps a cluster of `nodes` nodes with one operator, and waits until all are ready.
    pub fn start(home: &'a TestHome, nodes: usize) -> TestCluster<'a> {
        TestCluster::start_with_release(home, nodes, &Release::Current)
    }

    /// Like [`Self::start`], with the given build.
    pub fn start_with_release(
        home: &'a TestHome,
        nodes: usize,
        release: &Release,
    ) -> TestCluster<'a> {
        let prepare = |number| {
            let mut test_node = TestNode::prepare(home, number);
            test_node.release = release.clone();
            test_node
        };
        let mut cluster = TestCluster::bootstrap(home, prepare(1), nodes.saturating_sub(1).max(1));
        cluster.join_all((2..=nodes).map(prepare));
        cluster
    }

    /// See [`Cluster::bootstrap`].
    pub fn bootstrap(home: &'a TestHome, first: TestNode, others: usize) -> TestCluster<'a> {
        let cluster = Cluster::bootstrap(home, first, others);
        TestCluster { home, cluster: cluster.unwrap_or_else(|error| panic!("{error}")) }
    }

    /// Starts another node with this join token, and waits until the cluster lists it as ready.
    pub fn join(&mut self, test_node: TestNode, token: &str) {
        self.add(test_node, Some(token)).unwrap_or_else(|error| panic!("{error}"));
        let added = self.nodes.last().expect("the node was just added");
        eventually("the node is ready", || added.id_if_ready(&self.get(&["nodes"])).is_some());
    }

    /// Starts these nodes with the join token of `init`, and waits until the cluster lists all as
    /// ready. They get their ids in this order, and catch up at the same time.
    pub fn join_all(&mut self, nodes: impl IntoIterator<Item = TestNode>) {
        let token = self.join_token.clone();
        for test_node in nodes {
            self.add(test_node, Some(&token)).unwrap_or_else(|error| panic!("{error}"));
        }
        eventually("the nodes are ready", || {
            let listing = self.get(&["nodes"]);
            self.nodes.iter().all(|test_node| test_node.id_if_ready(&listing).is_some())
        });
    }

    /// Waits until no moves are running or planned.
    pub fn wait_for_moves(&self) {
        eventually("no moves are running or planned", || {
            let plan = self.get(&["plan"]);
            plan["moving"] == json!([]) && plan["moves"] == json!([])
        });
    }

    /// Partitions `node` from `others`, replacing its previous partition. Needs `faults.enabled`.
    pub fn partition(&self, node: usize, others: &[u64]) {
        assert_eq!(post_signed(&self.nodes[node - 1], "/fault", json!({ "cut": others })), 200);
    }

    /// Waits until every node is a voter in `shards` shards. Until then, stopping one node could
    /// leave a shard without a quorum.
    pub fn wait_for_voters(&self, shards: usize) {
        eventually("every node votes in all shards", || {
            let nodes = self.get(&["nodes"])["nodes"].as_array().cloned().unwrap_or_default();
            let votes = |node: &Value| node["votes"].as_array().map_or(0, Vec::len);
            !nodes.is_empty() && nodes.iter().all(|node| votes(node) == shards)
        });
    }

    /// Kills a node and restarts it with its original command line. Nodes are counted from 1 in the
    /// order of joining.
    pub fn restart(&mut self, node: usize) {
        let join = self.join_token.clone();
        let test_node = &mut self.cluster.nodes[node - 1];
        test_node.kill();
        test_node.start(self.home, (node > 1).then_some(join.as_str()));
        test_node.wait_until_serving();
    }

    /// Stops a node gracefully.
    pub fn stop(&mut self, node: usize) {
        self.nodes[node - 1].stop(harness::Polling::TEST).expect("the node stops cleanly");
    }

    /// Stops a node gracefully and restarts it with another build.
    pub fn upgrade(&mut self, node: usize, release: &Release) {
        let test_node = &mut self.cluster.nodes[node - 1];
        test_node.stop(self.home.polling).expect("the node stops");
        test_node.release = release.clone();
        self.restart(node);
    }

    /// Like [`Self::upgrade`], for a build that is expected to exit. Returns the exit code.
    pub fn upgrade_expecting_exit(&mut self, node: usize, release: &Release) -> i32 {
        let test_node = &mut self.cluster.nodes[node - 1];
        test_node.stop(self.home.polling).expect("the node stops");
        test_node.release = release.clone();
        self.start_expecting_exit(node)
    }

    /// Starts a stopped node that is expected to exit. Returns the exit code.
    pub fn start_expecting_exit(&mut self, node: usize) -> i32 {
        let join = self.join_token.clone();
        let test_node = &mut self.cluster.nodes[node - 1];
        test_node.start(self.home, (node > 1).then_some(join.as_str()));
        let mut code = None;
        eventually("the node exits by itself", || {
            code = test_node.exit_code();
            code.is_some()
        });
        code.expect("the process has exited")
    }

    pub fn kill(&mut self, node: usize) {
        self.nodes[node - 1].kill();
    }

    /// Returns the token of the context's operator.
    pub fn operator_token(&self) -> String {
        let token = std::fs::read_to_string(self.operator_token_file());
        token.expect("the operator token exists").trim().to_owned()
    }

    /// Returns a cluster API client that authenticates with the operator's token.
    pub fn admin_client(&self) -> AdminClient {
        let token = self.operator_token();
        let ca = std::fs::read(&self.ca).expect("the CA certificate is readable");
        AdminClient::new(&Config::new(self.addresses(), ca), Some(token)).expect("usable")
    }

    /// Reads `path` below `/v1/cluster` from the cluster API. Returns null on failure. For polling,
    /// this is cheaper than starting a command.
    pub fn get(&self, path: &[&str]) -> Value {
        blocking_get(&self.admin_client(), path)
    }

    /// Like [`Self::get`], from the given node, counted from 1.
    pub fn get_from(&self, node: usize, path: &[&str]) -> Value {
        blocking_get(&self.admin_client().for_node(self.nodes[node - 1].client), path)
    }

    /// Returns all groups, including the metadata group.
    pub fn shards(&self) -> Vec<Value> {
        let value = self.get(&["shards"]);
        value["shards"].as_array().expect("a node responds").clone()
    }

    /// Runs an operator command with `--json`, asserts that it succeeds, and returns its output.
    /// `--addr N` stands for the address of node N.
    pub fn run_ok(&self, args: &[&str]) -> Value {
        let (full_args, output) = self.execute(args);
        assert!(output.status.success(), "{full_args:?}: {}", stderr(&output));
        proto::json::from_str(&stdout(&output)).expect("JSON")
    }

    /// Like [`Self::run_ok`], but returns `None` if the command fails.
    pub fn try_run(&self, args: &[&str]) -> Option<Value> {
        let (_, output) = self.execute(args);
        output.status.success().then(|| serde_json::from_str(&stdout(&output)).expect("JSON"))
    }

    /// Like [`Self::run_ok`], but ignores the exit code. Returns null if the output is not JSON.
    pub fn run_unchecked(&self, args: &[&str]) -> Value {
        serde_json::from_str(&stdout(&self.execute(args).1)).unwrap_or_default()
    }

    /// Runs an operator command without `--json`, and returns its exit status, stdout and stderr.
    pub fn run_plain(&self, args: &[&str]) -> std::process::Output {
        self.home.run(&[args, &["--ctx", "synod"]].concat())
    }

    /// Runs a status command without the context, and repeats it until it prints JSON. Retries are
    /// needed because, on a busy machine, all nodes may miss the command's short timeout.
    pub fn run_until_json(&self, args: &[&str]) -> Value {
        let mut value = Value::Null;
        eventually("a node responds in time", || {
            let output = self.home.run(&[args, &["--json"]].concat());
            value = serde_json::from_str(&stdout(&output)).unwrap_or_default();
            !value.is_null()
        });
        value
    }

    fn execute(&self, args: &[&str]) -> (Vec<String>, std::process::Output) {
        let mut full_args = Vec::new();
        let mut parts = args.iter();
        while let Some(arg) = parts.next() {
            full_args.push((*arg).to_owned());
            if *arg == "--addr" {
                let number: usize = parts.next().expect("a number").parse().expect("a number");
                let ca = self.ca.to_str().expect("plain").to_owned();
                full_args.extend([
                    self.nodes[number - 1].client.to_string(),
                    "--ca".to_owned(),
                    ca,
                ]);
            }
        }
        full_args.extend(["--ctx", "synod", "--json"].map(str::to_owned));
        let parts: Vec<&str> = full_args.iter().map(String::as_str).collect();
        let output = self.home.run(&parts);
        (full_args, output)
    }
}

fn blocking_get(client: &AdminClient, path: &[&str]) -> Value {
    block_on(client.get(path)).unwrap_or_default()
}
