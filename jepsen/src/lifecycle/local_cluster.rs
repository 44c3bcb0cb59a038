//! The cluster of the lifecycle test: local node processes, each with its own config and directory,
//! administered through the `synod` CLI.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::load::BENCH_BYTES;
use super::network::LifecycleNetwork;
use super::{IDLE_SHARDS, LifecycleArgs, LifecycleMode};
use crate::cluster::time::poll_until;
use crate::cluster::{Host, http_get, sum_counter};

const PORTS_PER_NODE: u16 = 10;
/// Time allowed for the cluster to complete an operator action.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const INITIAL_NODES: usize = 3;
const INITIAL_SHARDS: u32 = 4;
/// The maximum number of nodes ever created, including removed ones.
pub(super) const TOTAL_NODES: u8 = 7;
/// Size of the messages used to fill the disks.
const FILL_MESSAGE_BYTES: u64 = 32_000;
/// How long to send between two checks of the stored volume.
const FILL_ROUND_SECONDS: u64 = 15;
/// The name of the CLI context that holds the operator's credentials.
const CLI_CONTEXT: &str = "lifecycle";

/// A node's process and directory. A replacement is a new instance.
pub(super) struct NodeInstance {
    /// The node id, or 0 until the node has joined.
    pub(super) node: u64,
    /// The creation order, from 1. It determines the node's addresses.
    number: u8,
    pub(super) client: SocketAddr,
    dir: PathBuf,
    child: Option<Child>,
}

/// A cluster of local processes. Dropping it kills them and deletes their data.
pub(super) struct LocalCluster {
    synod: PathBuf,
    /// The binary that nodes run at their next start.
    release: PathBuf,
    run_dir: PathBuf,
    port_base: u16,
    shards: u32,
    pub(super) instances: Vec<NodeInstance>,
    created: u8,
    /// The network namespaces, or `None` to run on loopback.
    pub(super) network: Option<Arc<LifecycleNetwork>>,
}

impl LocalCluster {
    /// Bootstraps one node, joins two more, and waits until rebalancing is done.
    pub(super) fn bootstrap(
        args: &LifecycleArgs,
        synod: &Path,
        network: Option<Arc<LifecycleNetwork>>,
    ) -> Result<Self, String> {
        let (previous_release, port_base) = (args.previous_release.as_deref(), args.port_base);
        let run_dir = std::env::temp_dir().join(format!("synod-lifecycle-{}", std::process::id()));
        fs::create_dir_all(&run_dir).map_err(|e| format!("{}: {e}", run_dir.display()))?;
        let (synod, release) = (synod.to_owned(), previous_release.unwrap_or(synod).to_owned());
        let shards =
            if args.only == Some(LifecycleMode::Idle) { IDLE_SHARDS } else { INITIAL_SHARDS };
        let mut cluster = Self {
            synod,
            release,
            run_dir,
            port_base,
            shards,
            instances: Vec::new(),
            created: 0,
            network,
        };
        let mut first = cluster.create_instance()?;
        let config_path = first.config_path();
        let init_output = cluster.run_json(&["init", "--config", &config_path, "--json"])?;
        let text = |field: &str| init_output[field].as_str().unwrap_or_default().to_owned();
        let ca = cluster.run_dir.join("ca.pem");
        fs::copy(text("ca"), &ca).map_err(|e| format!("cannot copy the CA certificate: {e}"))?;
        cluster.start(&mut first, None)?;
        let (address, ca) = (first.client.to_string(), ca.display().to_string());
        first.node = 1;
        cluster.instances.push(first);
        let claim = text("claim");
        let connection_args =
            ["--name", "operator", "--addr", &address, "--ca", &ca, "--ctx", CLI_CONTEXT];
        let claim_args = [&["operator", "claim", &claim][..], &connection_args].concat();
        cluster.wait_until("the operator claim succeeds", |cluster| {
            Ok(cluster.run(&claim_args).is_ok())
        })?;
        let token = text("joinToken");
        for _ in 1..INITIAL_NODES {
            cluster.join(&token)?;
        }
        cluster.wait_for_rebalance()?;
        Ok(cluster)
    }

    /// Returns the client addresses of all past, current and future nodes, as a cluster-wide DNS
    /// name might. Nodes that are not running refuse connections.
    pub(super) fn all_addresses(&self) -> Vec<SocketAddr> {
        (1..=TOTAL_NODES).map(|number| self.address(number, 0)).collect()
    }

    /// Returns the address of instance `number`'s client (0), peer (1) or operations (2) port.
    fn address(&self, number: u8, port: u16) -> SocketAddr {
        let port = self.port_base + u16::from(number - 1) * PORTS_PER_NODE + port;
        match self.network {
            Some(_) => Host::Node(number).socket_addr(port),
            None => SocketAddr::from(([127, 0, 0, 1], port)),
        }
    }

    /// Isolates a node from all other nodes. Does nothing on loopback.
    pub(super) fn isolate(&mut self, node: u64) -> Result<(), String> {
        let number = self.instance(node)?.number;
        self.network.as_ref().map_or(Ok(()), |network| network.isolate(number))
    }

    /// Returns the ids of the current nodes in ascending order.
    pub(super) fn node_ids(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.instances.iter().map(|instance| instance.node).collect();
        ids.sort_unstable();
        ids
    }

    /// Returns the client addresses of the current nodes.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.instances.iter().map(|instance| instance.client).collect()
    }

    /// Returns the CA certificate in PEM format.
    pub(super) fn ca_pem(&self) -> Result<Vec<u8>, String> {
        fs::read(self.run_dir.join("ca.pem"))
            .map_err(|e| format!("cannot read the CA certificate: {e}"))
    }

    /// Returns the acknowledged messages per second under closed-loop load.
    pub(super) fn measure_throughput(&self, seconds: u64) -> Result<f64, String> {
        let report = self.bench(seconds, BENCH_BYTES as u64)?;
        report["acked_per_s"].as_f64().ok_or_else(|| format!("no rate in {report}"))
    }

    /// Runs `synod bench send` with messages of `bytes` bytes and returns its JSON report.
    fn bench(&self, seconds: u64, bytes: u64) -> Result<Value, String> {
        let (duration, size) = (format!("{seconds}s"), bytes.to_string());
        let mut args = vec!["bench", "send", "--clients", "64", "--json"];
        args.extend(["--duration", &duration, "--size", &size]);
        let ca = self.run_dir.join("ca.pem").display().to_string();
        let addresses: Vec<String> = self.addresses().iter().map(ToString::to_string).collect();
        args.extend(["--ca", &ca]);
        args.extend(addresses.iter().flat_map(|address| ["--addr", address]));
        self.run_json(&args)
    }

    /// Sends large messages until each node stores `mib` MiB of them.
    pub(super) fn fill(&self, mib: u64) -> Result<(), String> {
        let mut stored = 0.0;
        while stored < (mib << 20) as f64 {
            let report = self.bench(FILL_ROUND_SECONDS, FILL_MESSAGE_BYTES)?;
            let acked = report["acked"].as_f64().ok_or_else(|| format!("no count in {report}"))?;
            stored += acked * FILL_MESSAGE_BYTES as f64;
        }
        Ok(())
    }

    /// Creates the directory and config of a new node, without starting it.
    fn create_instance(&mut self) -> Result<NodeInstance, String> {
        self.created += 1;
        let number = self.created;
        let dir = self.run_dir.join(format!("site-{number}"));
        fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        assert!(number <= TOTAL_NODES, "clients only know the addresses of the planned nodes");
        let [client, peer, operations] = [0, 1, 2].map(|port| self.address(number, port));
        // With partitions, one node may be isolated while another is down, so tolerate two
        // failures.
        let replication = if self.network.is_some() { 5 } else { 3 };
        let shards = self.shards;
        let text = format!(
            "data = \"data\"\n[listen]\nclient = \"{client}\"\npeer = \"{peer}\"\noperations = \"{operations}\"\n\
             [runtime]\nconnection_threads = 1\nraft_threads = 1\n\
             [cluster]\nshards = {shards}\nreplication = {replication}\n\
             open_registration = true\n\
             [faults]\nenabled = false\n"
        );
        fs::write(dir.join("node.toml"), text).map_err(|e| e.to_string())?;
        Ok(NodeInstance { node: 0, number, client, dir, child: None })
    }

    fn start(&self, instance: &mut NodeInstance, join: Option<&str>) -> Result<(), String> {
        let log = fs::File::options().create(true).append(true).open(instance.dir.join("log"));
        let log = log.map_err(|e| e.to_string())?;
        let config_path = instance.config_path();
        let mut args = vec!["start", "--config", &config_path];
        args.extend(join.iter().flat_map(|token| ["--join", token]));
        let command = match &self.network {
            Some(network) => network.command(instance.number, &self.release),
            None => Command::new(&self.release),
        };
        let child = self.configure(command, &args).stdout(Stdio::null()).stderr(log).spawn();
        instance.child = Some(child.map_err(|e| format!("{}: {e}", self.release.display()))?);
        Ok(())
    }

    /// Makes nodes run the binary under test from their next start on. Returns whether that is an
    /// upgrade.
    pub(super) fn switch_to_current_release(&mut self) -> bool {
        std::mem::replace(&mut self.release, self.synod.clone()) != self.synod
    }

    /// Joins a new node and waits until it is ready. Returns its id.
    pub(super) fn join(&mut self, token: &str) -> Result<u64, String> {
        let mut instance = self.create_instance()?;
        self.start(&mut instance, Some(token))?;
        let client = instance.client.to_string();
        self.instances.push(instance);
        let mut id = None;
        self.wait_until("a node is ready", |cluster| {
            let nodes = cluster.list_nodes()?;
            let ready = |node: &&Value| node["client"] == *client && node["state"] == "ready";
            id = nodes.iter().find(ready).and_then(|node| node["node"].as_u64());
            Ok(id.is_some())
        })?;
        let id = id.expect("the wait succeeded, so the id is known");
        self.instances.last_mut().expect("the instance was just added").node = id;
        Ok(id)
    }

    /// Joins two more nodes and waits until rebalancing is done.
    pub(super) fn grow(&mut self) -> Result<(), String> {
        let token = self.create_token(&["node", "join-token", "--uses", "2"])?;
        self.join(&token)?;
        self.join(&token)?;
        self.wait_for_rebalance()
    }

    /// Runs the admin command `args` and returns the token in its output.
    pub(super) fn create_token(&self, args: &[&str]) -> Result<String, String> {
        let output = self.admin(args)?;
        output["token"].as_str().map(str::to_owned).ok_or_else(|| format!("no token in {output}"))
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&mut self, node: u64) -> Result<(), String> {
        let instance = self.instance(node)?;
        if let Some(mut child) = instance.child.take() {
            child.kill().and_then(|()| child.wait()).map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    /// Kills a node and abandons its data, simulating a lost disk. The directory is deleted only at
    /// the end, because freeing gigabytes would delay the other nodes' fsyncs on the shared file
    /// system.
    pub(super) fn destroy(&mut self, node: u64) -> Result<(), String> {
        self.kill(node)?;
        self.instances.retain(|instance| instance.node != node);
        Ok(())
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub(super) fn stop(&mut self, node: u64) -> Result<(), String> {
        let Some(mut child) = self.instance(node)?.child.take() else { return Ok(()) };
        let pid = child.id().to_string();
        let sent = Command::new("kill").args(["-s", "TERM", &pid]).status();
        sent.map_err(|e| format!("kill: {e}"))?;
        child.wait().map(|_| ()).map_err(|e| e.to_string())
    }

    /// Starts a stopped node again. Does not wait for it.
    pub(super) fn start_again(&mut self, node: u64) -> Result<(), String> {
        let mut instance = self.instances.remove(self.position(node)?);
        let started = self.start(&mut instance, None);
        self.instances.insert(0, instance);
        started
    }

    fn instance(&mut self, node: u64) -> Result<&mut NodeInstance, String> {
        let position = self.position(node)?;
        Ok(&mut self.instances[position])
    }

    fn position(&self, node: u64) -> Result<usize, String> {
        let found = self.instances.iter().position(|instance| instance.node == node);
        found.ok_or_else(|| format!("unknown node {node}"))
    }

    /// Returns the value of a node's counter metric since its last start.
    pub(super) fn counter_value(&self, node: u64, name: &str) -> Result<f64, String> {
        Ok(sum_counter(&String::from_utf8_lossy(&self.fetch(node, "/metrics")?), name))
    }

    /// Returns a node's last applied index for each Raft group.
    pub(super) fn applied_indexes(&self, node: u64) -> Result<BTreeMap<u64, u64>, String> {
        let status = serde_json::from_slice::<Value>(&self.fetch(node, "/status")?);
        let status = status.map_err(|e| format!("node {node}: {e}"))?;
        let shards = status["shards"].as_array().ok_or(format!("no shards in {status}"))?;
        let parse = |shard: &Value| shard["group"].as_u64().zip(shard["applied"].as_u64());
        shards.iter().map(|shard| parse(shard).ok_or(format!("no index in {shard}"))).collect()
    }

    /// Returns whether a node is ready, runs all of its groups and knows every shard's leader.
    pub(super) fn is_ready(&self, node: u64) -> Result<bool, String> {
        let readiness = serde_json::from_slice::<Value>(&self.fetch(node, "/readyz?shards=all")?);
        Ok(readiness.map_err(|e| format!("node {node}: {e}"))?["ready"] == true)
    }

    /// Fetches `path` from a node's operations port.
    fn fetch(&self, node: u64, path: &str) -> Result<Vec<u8>, String> {
        let operations = self.address(self.instances[self.position(node)?].number, 2);
        http_get(operations, path).map(|(_, body)| body).map_err(|e| format!("node {node}: {e}"))
    }

    /// Returns the nodes listed by `synod node ls`.
    pub(super) fn list_nodes(&self) -> Result<Vec<Value>, String> {
        let nodes = self.admin(&["node", "ls"])?;
        Ok(nodes["nodes"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until no voter move is in progress or planned.
    pub(super) fn wait_for_rebalance(&self) -> Result<(), String> {
        self.wait_until("rebalancing is done", |cluster| {
            let plan = cluster.admin(&["rebalance", "status"])?;
            let is_empty = |field: &str| plan[field].as_array().is_some_and(Vec::is_empty);
            Ok(is_empty("moving") && is_empty("moves"))
        })
    }

    /// Polls `condition` until it is true, retrying on errors. `what` describes it in the timeout
    /// error.
    pub(super) fn wait_until(
        &self,
        what: &str,
        mut condition: impl FnMut(&Self) -> Result<bool, String>,
    ) -> Result<(), String> {
        let mut error = String::new();
        let satisfied = poll_until(WAIT_TIMEOUT, POLL_INTERVAL, || match condition(self) {
            Ok(satisfied) => satisfied.then_some(()),
            Err(reason) => {
                error = reason;
                None
            }
        });
        satisfied.ok_or_else(|| format!("timed out waiting until {what} {error}"))
    }

    /// Runs an admin command on the first running, non-isolated node on which it succeeds, and
    /// returns its JSON output.
    pub(super) fn admin(&self, args: &[&str]) -> Result<Value, String> {
        let mut error = "no node is running".to_owned();
        let isolated = self.network.as_ref().and_then(|network| network.isolated_instance());
        let is_reachable = |instance: &&NodeInstance| {
            instance.child.is_some() && Some(instance.number) != isolated
        };
        for instance in self.instances.iter().filter(is_reachable) {
            match self.with_node_args(instance, args, |full_args| self.run_json(full_args)) {
                Ok(output) => return Ok(output),
                Err(reason) => error = reason,
            }
        }
        Err(error)
    }

    /// Runs an admin command on `node` and returns its JSON output regardless of the exit code,
    /// which may reflect the cluster's health.
    pub(super) fn admin_on_node(&self, node: u64, args: &[&str]) -> Result<Value, String> {
        self.with_node_args(&self.instances[self.position(node)?], args, |full_args| {
            let output = self.output(full_args)?;
            serde_json::from_slice(&output.stdout).map_err(|_| describe_failure(full_args, &output))
        })
    }

    fn with_node_args<T>(
        &self,
        instance: &NodeInstance,
        args: &[&str],
        run: impl Fn(&[&str]) -> T,
    ) -> T {
        let (address, ca) =
            (instance.client.to_string(), self.run_dir.join("ca.pem").display().to_string());
        run(&[args, &["--ctx", CLI_CONTEXT, "--addr", &address, "--ca", &ca, "--json"]].concat())
    }

    fn run_json(&self, args: &[&str]) -> Result<Value, String> {
        let stdout = self.run(args)?;
        let line = stdout.trim();
        serde_json::from_str(line).map_err(|e| format!("synod {}: {e}: {line}", args.join(" ")))
    }

    fn run(&self, args: &[&str]) -> Result<String, String> {
        let output = self.output(args)?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(describe_failure(args, &output)),
        }
    }

    fn output(&self, args: &[&str]) -> Result<Output, String> {
        let output = self.configure(Command::new(&self.synod), args).output();
        output.map_err(|e| format!("{}: {e}", self.synod.display()))
    }

    fn configure(&self, mut command: Command, args: &[&str]) -> Command {
        command.args(args).env("XDG_CONFIG_HOME", self.run_dir.join("config")).stdin(Stdio::null());
        command
    }
}

fn describe_failure(args: &[&str], output: &Output) -> String {
    format!("synod {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim())
}

impl NodeInstance {
    fn config_path(&self) -> String {
        self.dir.join("node.toml").display().to_string()
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for instance in &mut self.instances {
            if let Some(mut child) = instance.child.take() {
                // Ignore errors: the process may have exited already.
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        let _ = fs::remove_dir_all(&self.run_dir);
    }
}
