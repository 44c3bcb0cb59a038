//! The cluster of the lifecycle test, and the operator's actions on it. Its nodes are local
//! processes on fixed addresses, optionally in network namespaces.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use harness::{Cluster, Home, Polling, Release, TestNode};
use serde_json::Value;

use super::network::LifecycleNetwork;
use super::{BENCH_BYTES, IDLE_SHARDS, LifecycleArgs, LifecycleMode};
use crate::cluster::{Host, http_get, sum_counter};

const PORTS_PER_NODE: u16 = 10;
const INITIAL_NODES: usize = 3;
const INITIAL_SHARDS: u32 = 4;
/// The maximum number of nodes ever created, including removed ones.
pub(super) const TOTAL_NODES: u8 = 7;
/// Size of the messages used to fill the disks.
const FILL_MESSAGE_BYTES: u64 = 32_000;
/// While filling the disks, how long to send before checking again how much the nodes have stored.
const FILL_ROUND_SECONDS: u64 = 15;

/// The addresses and the configuration of the nodes.
struct NodePlan {
    port_base: u16,
    config: String,
    /// The build that nodes run at their next start.
    release: Release,
    /// The network namespaces, or `None` to run on loopback.
    network: Option<Arc<LifecycleNetwork>>,
}

impl NodePlan {
    /// Returns the client, peer and operations addresses of the `number`-th node to be created,
    /// counted from 1.
    fn addresses(&self, number: u8) -> [SocketAddr; 3] {
        let first = self.port_base + u16::from(number - 1) * PORTS_PER_NODE;
        [first, first + 1, first + 2].map(|port| match self.network {
            Some(_) => Host::Node(number).socket_addr(port),
            None => SocketAddr::from(([127, 0, 0, 1], port)),
        })
    }

    fn create(&self, home: &Home, number: u8) -> TestNode {
        assert!(number <= TOTAL_NODES, "clients only know the addresses of the planned nodes");
        let mut node = TestNode::new(home, number.into(), self.addresses(number), &self.config);
        node.release = self.release.clone();
        if let Some(network) = self.network.clone() {
            node.launcher = Box::new(move |binary| network.command(number, binary));
        }
        node
    }
}

/// A cluster of local processes. Dropping it kills them and deletes their data.
pub(super) struct LocalCluster {
    /// All nodes that were ever created. A replacement is a new node.
    cluster: Cluster,
    plan: NodePlan,
    /// Maps the id of each current node to its number, which counts the nodes in order of creation.
    numbers: BTreeMap<u64, u8>,
}

impl LocalCluster {
    /// Bootstraps one node, joins two more, and waits until rebalancing is done.
    pub(super) fn bootstrap(
        args: &LifecycleArgs,
        synod: &Path,
        network: Option<Arc<LifecycleNetwork>>,
    ) -> Result<Self, String> {
        let dir = std::env::temp_dir().join(format!("synod-lifecycle-{}", std::process::id()));
        let home = Home::create(synod, &dir, Polling::MEASUREMENT)?;
        let shards =
            if args.only == Some(LifecycleMode::Idle) { IDLE_SHARDS } else { INITIAL_SHARDS };
        // With partitions, one node may be isolated while another is down. Use five replicas in
        // that case, so that a shard tolerates two failures.
        let replication = if network.is_some() { 5 } else { 3 };
        let config = format!(
            "[runtime]\nconnection_threads = 1\nraft_threads = 1\n[faults]\nenabled = false\n\
             [cluster]\nshards = {shards}\nreplication = {replication}\nopen_registration = true\n"
        );
        let release = args.previous_release.clone().map_or(Release::Current, Release::Other);
        let plan = NodePlan { port_base: args.port_base, config, release, network };
        let cluster = Cluster::bootstrap(&home, plan.create(&home, 1), INITIAL_NODES - 1)
            .inspect_err(|_| drop(fs::remove_dir_all(&dir)))?;
        let token = cluster.join_token.clone();
        let mut this = Self { cluster, plan, numbers: BTreeMap::from([(1, 1)]) };
        // Copy the CA certificate, so that admin commands keep using the original certificate after
        // the cluster's CA has been rotated.
        let ca = std::mem::replace(&mut this.cluster.ca, dir.join("ca.pem"));
        fs::copy(ca, &this.cluster.ca)
            .map_err(|e| format!("cannot copy the CA certificate: {e}"))?;
        for _ in 1..INITIAL_NODES {
            this.join(&token)?;
        }
        this.wait_for_rebalance()?;
        Ok(this)
    }

    /// Returns the client addresses of all past, current and future nodes. This imitates a DNS name
    /// for the whole cluster, which may also list nodes that are not running. Those refuse
    /// connections.
    pub(super) fn all_addresses(&self) -> Vec<SocketAddr> {
        (1..=TOTAL_NODES).map(|number| self.plan.addresses(number)[0]).collect()
    }

    /// Returns the network namespaces, or `None` on loopback.
    pub(super) fn network(&self) -> Option<Arc<LifecycleNetwork>> {
        self.plan.network.clone()
    }

    /// Isolates a node from all other nodes. Does nothing on loopback.
    pub(super) fn isolate(&mut self, node: u64) -> Result<(), String> {
        self.network().map_or(Ok(()), |network| network.isolate(self.numbers[&node]))
    }

    /// Returns the ids of the current nodes in ascending order.
    pub(super) fn node_ids(&self) -> Vec<u64> {
        self.numbers.keys().copied().collect()
    }

    /// Returns the client addresses of the current nodes.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.numbers.keys().map(|node| self.node(*node).client).collect()
    }

    /// Returns the CA certificate in PEM format.
    pub(super) fn ca_pem(&self) -> Result<Vec<u8>, String> {
        fs::read(&self.cluster.ca).map_err(|e| format!("cannot read the CA certificate: {e}"))
    }

    /// Returns the acknowledged messages per second under closed-loop load.
    pub(super) fn measure_throughput(&self, seconds: u64) -> Result<f64, String> {
        let report = self.bench(seconds, BENCH_BYTES as u64)?;
        report["acked_per_s"].as_f64().ok_or_else(|| format!("no rate in {report}"))
    }

    /// Runs `synod bench send` with messages of `bytes` bytes and returns its JSON report.
    fn bench(&self, seconds: u64, bytes: u64) -> Result<Value, String> {
        let duration = format!("{seconds}s");
        let size = bytes.to_string();
        let args = ["bench", "send", "--clients", "64", "--duration", &duration, "--size", &size];
        self.cluster.home.run_json(&self.cluster.operator_args(&args, &self.addresses()))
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

    /// Makes nodes run the binary under test from their next start on. Returns whether that is an
    /// upgrade.
    pub(super) fn switch_to_current_release(&mut self) -> bool {
        self.cluster.nodes.iter_mut().for_each(|node| node.release = Release::Current);
        matches!(std::mem::take(&mut self.plan.release), Release::Other(_))
    }

    /// Joins a new node and waits until it is ready.
    pub(super) fn join(&mut self, token: &str) -> Result<(), String> {
        let index = self.cluster.nodes.len();
        let number = index as u8 + 1;
        self.cluster.add(self.plan.create(&self.cluster.home, number), Some(token))?;
        let mut id = None;
        self.wait_until("a node is ready", |this| {
            id = this.cluster.nodes[index].id_if_ready(&this.admin(&["node", "ls"])?);
            Ok(id.is_some())
        })?;
        self.numbers.extend(id.map(|id| (id, number)));
        Ok(())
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
    pub(super) fn kill(&mut self, node: u64) {
        self.node_mut(node).kill();
    }

    /// Kills a node and abandons its data, simulating a lost disk. The directory is deleted only at
    /// the end, because freeing gigabytes would delay the other nodes' fsyncs on the shared file
    /// system.
    pub(super) fn destroy(&mut self, node: u64) {
        self.kill(node);
        self.numbers.remove(&node);
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub(super) fn stop(&mut self, node: u64) -> Result<(), String> {
        self.node_mut(node).stop(Polling::MEASUREMENT)
    }

    /// Starts a stopped node again. Does not wait for it.
    pub(super) fn start_again(&mut self, node: u64) -> Result<(), String> {
        let home = self.cluster.home.clone();
        self.node_mut(node).try_start(&home, None)
    }

    fn node(&self, node: u64) -> &TestNode {
        &self.cluster.nodes[usize::from(self.numbers[&node] - 1)]
    }

    fn node_mut(&mut self, node: u64) -> &mut TestNode {
        &mut self.cluster.nodes[usize::from(self.numbers[&node] - 1)]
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
        let operations = self.node(node).operations;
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
        self.cluster.home.polling.until(what, || condition(self))
    }

    /// Runs an admin command on the first running, non-isolated node on which it succeeds, and
    /// returns its JSON output.
    pub(super) fn admin(&self, args: &[&str]) -> Result<Value, String> {
        let mut error = "no node is running".to_owned();
        let isolated = self.network().and_then(|network| network.isolated_instance());
        let nodes = self.cluster.nodes.iter().zip(1..);
        for (node, _) in
            nodes.filter(|(node, number)| node.is_started() && Some(*number) != isolated)
        {
            match self.cluster.home.run_json(&self.cluster.operator_args(args, &[node.client])) {
                Ok(output) => return Ok(output),
                Err(reason) => error = reason,
            }
        }
        Err(error)
    }

    /// Runs an admin command on `node` and returns its JSON output regardless of the exit code,
    /// which may reflect the cluster's health.
    pub(super) fn admin_on_node(&self, node: u64, args: &[&str]) -> Result<Value, String> {
        let args = self.cluster.operator_args(args, &[self.node(node).client]);
        let output = self.cluster.home.json_output(&args)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout)
            .map_err(|_| format!("synod {}: {stderr}", args.join(" ")))
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.cluster.nodes.clear();
        let _ = fs::remove_dir_all(&self.cluster.home.path);
    }
}
