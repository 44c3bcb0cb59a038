//! A test cluster of real `synod` processes, formed with the operator's commands. Each node has its
//! own configuration file and data directory.

#![allow(
    unreachable_pub,
    clippy::disallowed_methods,
    reason = "it watches real processes in real time"
)]

use std::{
    net::SocketAddr,
    path::PathBuf,
    process::{Child, Stdio},
};

use client::{AdminClient, Config};
use serde_json::Value;

use crate::ports::free;
use crate::synod::{TestHome, eventually, fetch_status, stderr, stdout};

/// One node's addresses, files and process.
pub struct TestNode {
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub operations: SocketAddr,
    pub data: PathBuf,
    config_file: PathBuf,
    child: Option<Child>,
    /// The build that the next start runs.
    pub release: Release,
    /// Environment variables for the next start.
    pub environment: Vec<(&'static str, PathBuf)>,
}

/// Which build of the binary a node runs.
#[derive(Clone, Default)]
pub enum Release {
    /// The build under test.
    #[default]
    Current,
    /// The build under test, simulating the next release.
    Next,
    /// Like `Next`, but writes the new format before all nodes can read it.
    NextWritingEarly,
    /// The binary at this path.
    Other(PathBuf),
}

impl TestNode {
    /// Writes a configuration with free ports and small test settings.
    pub fn prepare(home: &TestHome, number: usize) -> TestNode {
        TestNode::prepare_with(home, number, "")
    }

    /// Like [`Self::prepare`], with `extra_config` appended. Journal segments are small, because
    /// each node fills two with zeros and reads them at every start.
    pub fn prepare_with(home: &TestHome, number: usize, extra_config: &str) -> TestNode {
        let dir = home.dir.path().join(format!("site-{number}"));
        std::fs::create_dir_all(&dir).expect("a directory");
        let [client, peer, operations] = [free(), free(), free()];
        let text = format!(
            "data = \"data\"\n[listen]\nclient = \"{client}\"\npeer = \"{peer}\"\n\
             operations = \"{operations}\"\n[runtime]\nconnection_threads = 1\nraft_threads = 1\n\
             [storage]\nsegment_bytes = 2097152\n[cluster]\nopen_registration = true\nshards = 4\n{extra_config}"
        );
        let file = dir.join("node.toml");
        std::fs::write(&file, text).expect("writable");
        TestNode {
            client,
            peer,
            operations,
            data: dir.join("data"),
            config_file: file,
            child: None,
            release: Release::Current,
            environment: Vec::new(),
        }
    }

    /// Prepares a node on the shipped defaults. Its configuration has only open registration,
    /// addresses and then `extra_config`, which may continue the `[listen]` section.
    pub fn with_defaults(home: &TestHome, number: usize, extra_config: &str) -> TestNode {
        let test_node = TestNode::prepare(home, number);
        let TestNode { client, peer, operations, .. } = &test_node;
        let text = format!(
            "data = \"data\"\n[cluster]\nopen_registration = true\n\
             [listen]\nclient = \"{client}\"\npeer = \"{peer}\"\n\
             operations = \"{operations}\"\n{extra_config}"
        );
        std::fs::write(&test_node.config_file, text).expect("writable");
        test_node
    }

    /// Leaves registration at its default in the cluster that this node bootstraps.
    pub fn with_default_registration(self) -> TestNode {
        let text =
            std::fs::read_to_string(&self.config_file).expect("the configuration file exists");
        std::fs::write(&self.config_file, text.replace("open_registration = true\n", ""))
            .expect("writable");
        self
    }

    /// Makes the node advertise a host name, as nodes in containers do.
    pub fn with_host_name(self) -> TestNode {
        let text =
            std::fs::read_to_string(&self.config_file).expect("the configuration file exists");
        let port = self.client.port();
        let text = format!("{text}[advertise]\nclient = \"localhost:{port}\"\n");
        std::fs::write(&self.config_file, text).expect("writable");
        self
    }

    /// Assigns new ports, which take effect at the next start.
    pub fn change_ports(&mut self) {
        let mut text =
            std::fs::read_to_string(&self.config_file).expect("the configuration file exists");
        for address in [&mut self.client, &mut self.peer, &mut self.operations] {
            let next = free();
            text = text.replace(&address.to_string(), &next.to_string());
            *address = next;
        }
        std::fs::write(&self.config_file, text).expect("writable");
    }

    /// Adds `peer` to the addresses at which the node looks for the cluster at its next start.
    pub fn add_seed_peer(&mut self, peer: SocketAddr) {
        let text =
            std::fs::read_to_string(&self.config_file).expect("the configuration file exists");
        let text = format!("peers = [\"{peer}\"]\n{text}");
        std::fs::write(&self.config_file, text).expect("writable");
    }

    pub fn config_path(&self) -> &str {
        self.config_file.to_str().expect("plain")
    }

    /// Posts to a protected route of the operations port, with a token signed by the node's key.
    /// Returns the whole HTTP response.
    pub fn post_signed(&self, path: &str, body: &str) -> String {
        let config = node::config::Config::load(&self.config_file).expect("a valid file");
        let token = node::identity::request_token(&config, &node::SystemClock, path);
        let token = token.expect("a node that was started has a key");
        crate::synod::http_request_with_token(self.operations, "POST", path, &token, body)
    }

    pub fn start(&mut self, home: &TestHome, join: Option<&str>) {
        let mut args = vec!["start", "--config", self.config_path()];
        args.extend(join.iter().flat_map(|token| ["--join", token]));
        let log = std::fs::File::create(self.config_file.with_extension("log")).expect("writable");
        let mut command = match &self.release {
            Release::Other(binary) => home.command_for(binary, &args),
            Release::Current | Release::Next | Release::NextWritingEarly => home.command(&args),
        };
        let simulate_next = match self.release {
            Release::Next => Some("1"),
            Release::NextWritingEarly => Some("early"),
            Release::Current | Release::Other(_) => None,
        };
        command.envs(simulate_next.map(|mode| ("SYNOD_REHEARSE_NEXT", mode)));
        command.envs(self.environment.iter().cloned());
        let child = command.stderr(Stdio::from(log)).spawn();
        self.child = Some(child.expect("the binary runs"));
    }

    /// Waits until the node reports its status. Panics if it exits first.
    pub fn wait_until_serving(&mut self) {
        eventually("the node serves", || {
            let child = self.child.as_mut().expect("the node was started");
            if let Some(status) = child.try_wait().expect("waiting for the child succeeds") {
                let log = std::fs::read_to_string(self.config_file.with_extension("log"));
                panic!("the node exited with {status}: {}", log.unwrap_or_default());
            }
            fetch_status(self.operations)["node"].is_u64()
        });
    }

    /// Sends SIGTERM, as a service manager does.
    pub fn terminate(&self) {
        let child = self.child.as_ref().expect("the node was started");
        crate::synod::signal(child.id(), "TERM");
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node was started").id()
    }

    /// Returns the log since the last start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.config_file.with_extension("log"))
            .expect("the node was started")
    }

    /// Returns the exit code, or `None` if the process is running or was killed by a signal.
    pub fn exit_code(&mut self) -> Option<i32> {
        let child = self.child.as_mut().expect("the node was started");
        child.try_wait().expect("waiting for the child succeeds").and_then(|status| status.code())
    }

    /// Returns whether the process has exited.
    pub fn has_exited(&mut self) -> bool {
        let child = self.child.as_mut().expect("the node was started");
        child.try_wait().expect("waiting for the child succeeds").is_some()
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A cluster that its first node bootstrapped and the others joined.
pub struct TestCluster<'a> {
    home: &'a TestHome,
    pub nodes: Vec<TestNode>,
    pub ca: PathBuf,
    /// The join token that `init` printed.
    pub join_token: String,
    /// The first operator's claim secret, already used.
    pub claim_secret: String,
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
        let mut first = TestNode::prepare(home, 1);
        first.release = release.clone();
        let mut cluster = TestCluster::bootstrap(home, first, nodes.saturating_sub(1).max(1));
        let join = cluster.join_token.clone();
        for number in 2..=nodes {
            let mut test_node = TestNode::prepare(home, number);
            test_node.release = release.clone();
            cluster.join(test_node, &join);
        }
        cluster
    }

    /// Bootstraps a one-node cluster and claims its first operator. The join token admits `others`
    /// more nodes.
    pub fn bootstrap(home: &'a TestHome, mut first: TestNode, others: usize) -> TestCluster<'a> {
        let others = others.to_string();
        let init_output =
            home.run(&["init", "--config", first.config_path(), "--others", &others, "--json"]);
        assert!(init_output.status.success(), "{}", stderr(&init_output));
        let init_output: Value = serde_json::from_str(&stdout(&init_output)).expect("JSON");
        let text = |field: &str| init_output[field].as_str().expect("a string").to_owned();
        let (ca, join, claim) = (PathBuf::from(text("ca")), text("joinToken"), text("claim"));
        first.start(home, None);
        first.wait_until_serving();
        let (address, ca_text) = (first.client.to_string(), text("ca"));
        let cluster =
            TestCluster { home, nodes: vec![first], ca, join_token: join, claim_secret: claim };
        let claim_args = ["--name", "ada", "--addr", &address, "--ca", &ca_text, "--ctx", "synod"];
        eventually("the operator claim succeeds", || {
            let claimed = home.run(
                &[&["operator", "claim", cluster.claim_secret.as_str()][..], &claim_args].concat(),
            );
            claimed.status.success()
        });
        cluster
    }

    /// Starts another node with this join token, and waits until the cluster lists it as ready.
    pub fn join(&mut self, mut test_node: TestNode, token: &str) {
        test_node.start(self.home, Some(token));
        // Match by port, because the node may advertise a host name.
        let port = format!(":{}", test_node.client.port());
        self.nodes.push(test_node);
        eventually("the node is ready", || {
            let nodes = self.get(&["nodes"])["nodes"].as_array().cloned().unwrap_or_default();
            let is_new_node = |node: &Value| {
                node["client"].as_str().is_some_and(|address| address.ends_with(&port))
            };
            nodes.iter().any(|node| is_new_node(node) && node["state"] == "ready")
        });
        self.nodes.last_mut().expect("the node was just added").wait_until_serving();
    }

    /// Waits until every node votes in `shards` shards. Before that, losing one node may cost a
    /// shard its quorum.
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
        let test_node = &mut self.nodes[node - 1];
        test_node.kill();
        test_node.start(self.home, (node > 1).then_some(join.as_str()));
        test_node.wait_until_serving();
    }

    /// Stops a node gracefully and restarts it with another build.
    pub fn upgrade(&mut self, node: usize, release: &Release) {
        let test_node = &mut self.nodes[node - 1];
        test_node.terminate();
        eventually("the node stops gracefully", || test_node.has_exited());
        test_node.release = release.clone();
        self.restart(node);
    }

    /// Like [`Self::upgrade`], for a build that is expected to exit. Returns the exit code.
    pub fn upgrade_expecting_exit(&mut self, node: usize, release: &Release) -> i32 {
        let test_node = &mut self.nodes[node - 1];
        test_node.terminate();
        eventually("the node stops gracefully", || test_node.has_exited());
        test_node.release = release.clone();
        self.start_expecting_exit(node)
    }

    /// Starts a stopped node that is expected to exit. Returns the exit code.
    pub fn start_expecting_exit(&mut self, node: usize) -> i32 {
        let join = self.join_token.clone();
        let test_node = &mut self.nodes[node - 1];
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
        let path = self.home.dir.path().join("config/synod/contexts/synod.operator");
        std::fs::read_to_string(path).expect("the operator token exists").trim().to_owned()
    }

    /// Returns an admin API client with that token.
    pub fn admin_client(&self) -> AdminClient {
        let token = self.operator_token();
        let ca = std::fs::read(&self.ca).expect("the CA certificate is readable");
        let nodes = self.nodes.iter().map(|test_node| test_node.client).collect();
        AdminClient::new(&Config::new(nodes, ca), Some(token)).expect("usable")
    }

    /// Reads `path` below `/v1/cluster` from the admin API. Returns null on failure. For polling,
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

    /// Repeats a status command, without the context, until it prints JSON. On a busy machine all
    /// nodes may miss its short timeout.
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
        let (mut full_args, mut parts) = (Vec::new(), args.iter());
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
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(client.get(path)).unwrap_or_default()
}
