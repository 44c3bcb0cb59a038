//! Supervises the demo's node processes: starts, monitors, kills, partitions and stops them.

use std::{os::unix::process::ExitStatusExt as _, sync::Arc, time::Duration};

use api_types::cluster::NodeStatus;
use common::exit::{Exit, Failure};
use common::node_config::load_config;
use common::operations;
use common::output::join_ids;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    clock::DemoClock,
    dashboard::{Dashboard, NodeRow, NodeState},
    directory::{DemoDir, NodeLayout},
    process::{LaunchSpec, NodeProcess, is_crash},
};

const MONITOR_INTERVAL: Duration = Duration::from_millis(250);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// How long a node may take to become ready before the demo fails.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to shut down gracefully before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How many more times a restart is attempted if the restarted node fails to become ready.
const RESTART_RETRIES_MAX: u32 = 3;
/// Lines of a node's log that are included in an error.
const LOG_TAIL_LINES: usize = 12;

/// The demo's nodes. Methods identify a node by its zero-based index.
pub(crate) struct DemoCluster {
    nodes: Vec<DemoNode>,
    dashboard: Arc<Mutex<Dashboard>>,
    clock: DemoClock,
}

struct DemoNode {
    layout: NodeLayout,
    launch_spec: LaunchSpec,
    process: tokio::sync::Mutex<Option<NodeProcess>>,
    restart_lock: tokio::sync::Mutex<()>,
    /// The node's latest status response.
    status: Mutex<Option<NodeStatus>>,
}

impl DemoCluster {
    /// Prepares the nodes of a demo directory, without starting them.
    pub(crate) fn new(
        dir: &DemoDir,
        dashboard: Arc<Mutex<Dashboard>>,
        clock: DemoClock,
    ) -> Result<DemoCluster, Failure> {
        let executable = std::env::current_exe().map_err(Failure::internal)?;
        let node = |layout: &NodeLayout| DemoNode {
            layout: layout.clone(),
            launch_spec: LaunchSpec {
                executable: executable.clone(),
                config: layout.dir.join("node.toml"),
                log: layout.dir.join("node.log"),
                cleanup_dir: dir.temporary.then(|| dir.path.clone()),
            },
            process: Default::default(),
            restart_lock: Default::default(),
            status: Mutex::default(),
        };
        let nodes: Vec<DemoNode> = dir.layouts.iter().map(node).collect();
        dashboard.lock().nodes = nodes
            .iter()
            .map(|node| NodeRow {
                id: node.layout.id,
                state: NodeState::Starting,
                shards_led: 0,
                shards: 0,
                remote_shards: 0,
                connections: 0,
                address: node.layout.client.to_string(),
            })
            .collect();
        Ok(DemoCluster { nodes, dashboard, clock })
    }

    pub(crate) fn layouts(&self) -> impl Iterator<Item = &NodeLayout> {
        self.nodes.iter().map(|node| &node.layout)
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn id(&self, index: usize) -> u64 {
        self.nodes[index].layout.id
    }

    pub(crate) fn state(&self, index: usize) -> NodeState {
        self.dashboard.lock().nodes[index].state
    }

    fn set_state(&self, index: usize, state: NodeState) {
        self.dashboard.lock().nodes[index].state = state;
    }

    fn log(&self, message: impl std::fmt::Display) {
        self.dashboard.lock().log(self.clock.now(), message);
    }

    /// Starts all nodes and waits until they are ready.
    pub(crate) async fn start(&self) -> Result<(), Failure> {
        for index in 0..self.nodes.len() {
            self.launch(index).await?;
        }
        for index in 0..self.nodes.len() {
            self.wait_until_ready(index).await?;
        }
        self.log_placement().await;
        Ok(())
    }

    /// For each node that holds only some of the cluster's shards, logs which shards it holds.
    async fn log_placement(&self) {
        for node in self.layouts() {
            let status = operations::fetch_status(&node.operations.into()).await.ok();
            let Some(status) = status.filter(|status| !status.remote_shards.is_empty()) else {
                continue;
            };
            let groups = status.shards.iter().map(|shard| shard.group);
            let local: Vec<u32> = groups.filter(|group| *group != 0).collect();
            let count = local.len();
            let total = local.len() + status.remote_shards.len();
            let id = node.id;
            let local = join_ids(&local);
            self.log(format!("node {id} holds {count} of {total} shards: {local}"));
        }
    }

    /// Spawns a node's process, unless it is already running.
    async fn launch(&self, index: usize) -> Result<(), Failure> {
        let node = &self.nodes[index];
        let mut process = node.process.lock().await;
        if process.is_some() {
            return Ok(());
        }
        self.set_state(index, NodeState::Starting);
        let started = node
            .launch_spec
            .spawn()
            .map_err(|e| Failure::internal(format!("cannot start node {}: {e}", node.layout.id)))?;
        *process = Some(started);
        Ok(())
    }

    /// Restarts a node and waits until it is ready.
    ///
    /// If the node exits before it is ready, it is started again. The demo continues, but the crash
    /// counts against the run's verdict.
    pub(crate) async fn restart(&self, index: usize) -> Result<(), Failure> {
        // Take the lock, because the fault injector and the monitor task may both try to restart
        // the node at the same time.
        let _guard = self.nodes[index].restart_lock.lock().await;
        let mut retries = 0;
        while self.state(index) != NodeState::Serving {
            self.launch(index).await?;
            match self.wait_until_ready(index).await {
                Err(failure) if retries < RESTART_RETRIES_MAX => {
                    retries += 1;
                    // Log and count the exit. If the process handle is gone, the monitor task saw
                    // the exit first and has already done both.
                    if let Some(mut process) = self.nodes[index].process.lock().await.take() {
                        let crashed = process.exit_status().is_none_or(is_crash);
                        self.dashboard.lock().crashes += usize::from(crashed);
                        self.log(failure);
                    }
                }
                result => return result,
            }
        }
        Ok(())
    }

    /// Waits until a launched node is ready.
    async fn wait_until_ready(&self, index: usize) -> Result<(), Failure> {
        let node = &self.nodes[index];
        let deadline = Instant::now() + READY_TIMEOUT;
        while !operations::is_ready(&node.layout.operations.into()).await {
            // The process handle is `None` if the monitor task saw the exit first and removed the
            // handle.
            match node.process.lock().await.as_mut().map(NodeProcess::exit_status) {
                Some(None) => {}
                Some(Some(status)) => {
                    return Err(self.node_failure(index, &format!("exited with {status}")));
                }
                None => return Err(self.node_failure(index, "exited before it became ready")),
            }
            if Instant::now() > deadline {
                return Err(self.node_failure(index, "did not become ready in time"));
            }
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
        self.set_state(index, NodeState::Serving);
        Ok(())
    }

    /// Waits until all nodes are serving. Fails if one does not recover in time.
    pub(crate) async fn wait_until_all_serving(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + READY_TIMEOUT;
        for index in 0..self.nodes.len() {
            while self.state(index) != NodeState::Serving {
                if Instant::now() > deadline {
                    return Err(self.node_failure(index, "did not recover in time"));
                }
                tokio::time::sleep(READY_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn node_failure(&self, index: usize, message: &str) -> Failure {
        let node = &self.nodes[index];
        let log = node.launch_spec.log_tail(LOG_TAIL_LINES);
        let log_suffix =
            if log.is_empty() { String::new() } else { format!("; last lines of its log:\n{log}") };
        Failure::new(Exit::Unhealthy, format!("node {} {message}{log_suffix}", node.layout.id))
    }

    /// Sends SIGKILL and waits for the process to exit. Returns whether it died of that signal.
    pub(crate) async fn kill(&self, index: usize) -> bool {
        let mut process = self.nodes[index].process.lock().await;
        let Some(process) = process.take() else { return false };
        self.set_state(index, NodeState::Dead);
        matches!(process.kill().await, Ok(status) if status.signal() == Some(9))
    }

    /// Partitions a node from all other nodes, or heals that partition.
    ///
    /// Healing marks the node as serving only if it is still marked as partitioned. If the node was
    /// restarted in the meantime, its state is left unchanged.
    pub(crate) async fn set_partitioned(
        &self,
        index: usize,
        partitioned: bool,
    ) -> Result<(), Failure> {
        let node = &self.nodes[index].layout;
        let others: Vec<u64> = self
            .layouts()
            .map(|other| other.id)
            .filter(|id| partitioned && *id != node.id)
            .collect();
        let config = load_config(&self.nodes[index].launch_spec.config)?;
        let credential = operations::Credential::NodeKey(Box::new(config));
        operations::set_partition(&node.operations.into(), &credential, &others).await?;
        match (partitioned, self.state(index)) {
            (true, _) => self.set_state(index, NodeState::Partitioned),
            (false, NodeState::Partitioned) => self.set_state(index, NodeState::Serving),
            (false, _) => {}
        }
        Ok(())
    }

    /// Returns whether all other serving nodes consider this node unreachable.
    pub(crate) async fn is_seen_as_down(&self, index: usize) -> bool {
        let id = self.id(index);
        let mut confirmations = 0;
        for (other, node) in self.nodes.iter().enumerate() {
            if other == index || self.state(other) != NodeState::Serving {
                continue;
            }
            match operations::fetch_status(&node.layout.operations.into()).await {
                Ok(status) if !status.can_reach(id) => confirmations += 1,
                _ => return false,
            }
        }
        confirmations > 0
    }

    /// Returns the index of the node that reports leading the most shards.
    pub(crate) fn busiest_leader(&self) -> usize {
        let shards_led = |index: &usize| {
            self.nodes[*index].status.lock().as_ref().map_or(0, NodeStatus::led_group_count)
        };
        (0..self.nodes.len()).max_by_key(shards_led).unwrap_or(0)
    }

    /// Polls the nodes' status forever. Calls `on_exit` for each node that exits without the demo
    /// having killed it.
    pub(crate) async fn monitor(&self, on_exit: impl Fn(usize, std::process::ExitStatus)) {
        loop {
            for index in 0..self.nodes.len() {
                self.poll_node(index, &on_exit).await;
            }
            tokio::time::sleep(MONITOR_INTERVAL).await;
        }
    }

    async fn poll_node(&self, index: usize, on_exit: &impl Fn(usize, std::process::ExitStatus)) {
        let node = &self.nodes[index];
        if let Ok(mut process) = node.process.try_lock()
            && let Some(status) = process.as_mut().and_then(NodeProcess::exit_status)
        {
            *process = None;
            self.set_state(index, NodeState::Dead);
            let id = node.layout.id;
            if is_crash(status) {
                let last_log_line = node.launch_spec.log_tail(1);
                self.log(format_args!("node {id} crashed, {status}: {last_log_line}"));
            } else if status.success() {
                self.log(format_args!("node {id} was stopped or removed from the cluster"));
            } else {
                self.log(format_args!("node {id} was killed externally: {status}"));
            }
            on_exit(index, status);
        }
        let status = match self.state(index) {
            NodeState::Dead => None,
            _ => operations::fetch_status(&node.layout.operations.into()).await.ok(),
        };
        let mut dashboard = self.dashboard.lock();
        let row = &mut dashboard.nodes[index];
        row.shards_led = status.as_ref().map_or(0, NodeStatus::led_group_count);
        if let Some(status) = &status {
            row.shards = status.shards.len();
            row.remote_shards = status.remote_shards.len();
        }
        row.connections = status.as_ref().map_or(0, |status| status.connections);
        drop(dashboard);
        *node.status.lock() = status;
    }

    /// Stops all nodes, gracefully if possible.
    pub(crate) async fn stop(&self) {
        let stops = self.nodes.iter().map(|node| async {
            if let Some(process) = node.process.lock().await.take() {
                process.stop(STOP_TIMEOUT).await;
            }
        });
        futures::future::join_all(stops).await;
    }
}
