//! A fault that grows and shrinks the cluster: a single installation adds all of the plan's joining
//! nodes and decommissions them again.
//!
//! Shards move both while the cluster grows and while it shrinks. During each of these two phases,
//! one of the added nodes is isolated and then one of the initial nodes is killed. Once the cluster
//! has grown, each shard must run only on the nodes that are assigned as its replicas, and the
//! initial nodes must free the disk space of the shards that moved away from them. If a step does
//! not finish, healing fails, which makes the run a violation.

use std::time::Duration;

use crate::cluster::{Cluster, HarnessError, poll_until, shell, sleep};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault, find_fault};
use crate::rng::SeededRng;

use super::format_nodes;

/// The fault's name.
pub(crate) const SCALE_CYCLE: &str = "scale-cycle";
/// Time allowed for each step, such as all moves in one direction.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Time allowed for a kill or a partition to be observed.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node stays dead or isolated after the effect has been observed.
const OUTAGE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(in crate::nemesis) struct ScaleCycle {
    /// What happened so far.
    evidence: Vec<String>,
    /// A kill or a partition that had no observed effect.
    ineffective: Option<String>,
    /// Why the cycle did not finish.
    failure: Option<HarnessError>,
}

impl ScaleCycle {
    fn run(&mut self, cluster: &mut Cluster, rng: &mut SeededRng) -> Result<(), HarnessError> {
        let initial = cluster.all_nodes();
        let before = wait_for("the tables are measured", || table_kib(cluster, &initial))?;
        let added = add_nodes(cluster)?;
        self.isolate_then_kill(cluster, *rng.pick(&added), *rng.pick(&initial), rng)?;
        wait_until_balanced(cluster)?;
        // Check that the initial nodes have deleted the replicas that moved away. The workload only
        // adds messages, so nothing else can make their tables shrink.
        let shrunk = format!("the tables of the initial nodes use less than {before} KiB");
        let after = wait_for(&shrunk, || table_kib(cluster, &initial).filter(|kib| *kib < before))?;
        self.evidence
            .push(format!("the initial nodes' tables shrank from {before} to {after} KiB"));

        for node in &added {
            let id = cluster.node_id(*node).to_string();
            cluster.admin(&["node", "decommission", &id])?;
        }
        self.isolate_then_kill(cluster, *rng.pick(&added), *rng.pick(&initial), rng)?;
        let probe = cluster.probe();
        let lists_only_initial =
            |node: &u8| probe.status(*node).is_ok_and(|status| status.nodes.len() == initial.len());
        wait_for("the decommissioned nodes are removed", || {
            initial.iter().all(lists_only_initial).then_some(())
        })?;
        for _ in &added {
            cluster.delete_last_node()?;
        }
        wait_until_balanced(cluster)
    }

    /// Isolates one node and then kills one. The two faults do not overlap, because two nodes may
    /// be a majority of a shard's replicas.
    fn isolate_then_kill(
        &mut self,
        cluster: &mut Cluster,
        isolated: u8,
        killed: u8,
        rng: &mut SeededRng,
    ) -> Result<(), HarnessError> {
        for (name, victim) in [("isolate-one", isolated), ("kill-one", killed)] {
            let mut fault = find_fault(name).expect("the catalogue has the fault");
            let installed = fault.install(cluster, rng, &FaultScope { victims: vec![victim] });
            installed.map_err(|skipped| HarnessError::new(skipped.reason))?;
            match poll_until(EFFECT_TIMEOUT, POLL_INTERVAL, || fault.verify(cluster).ok()) {
                Some(_) => self.evidence.push(format!("{name} n{victim}")),
                None => self.ineffective = Some(format!("{name} had no effect on n{victim}")),
            }
            sleep(OUTAGE);
            fault.heal(cluster)?;
        }
        Ok(())
    }
}

/// Starts all joining nodes, and returns their numbers once each is a member.
fn add_nodes(cluster: &mut Cluster) -> Result<Vec<u8>, HarnessError> {
    let mut added = Vec::new();
    while cluster.plan().joining_nodes > 0 {
        let token = cluster.create_token(&["node", "join-token"])?;
        let node = cluster.add_planned_node()?;
        cluster.join_with_empty_disk(node, token)?;
        let probe = cluster.probe();
        wait_for(&format!("n{node} has joined"), || {
            probe.status(node).ok().filter(|status| !status.nodes.is_empty())
        })?;
        added.push(node);
    }
    Ok(added)
}

/// Waits until no voter move is left, and the total number of replicas on all nodes equals the
/// number of shards times the replication factor.
fn wait_until_balanced(cluster: &mut Cluster) -> Result<(), HarnessError> {
    let probe = cluster.probe();
    let nodes = cluster.all_nodes();
    wait_for(&format!("{} are ready and no move is left", format_nodes(&nodes)), || {
        let is_ready = nodes.iter().all(|node| probe.is_ready(*node));
        (is_ready && cluster.check_healthy().ok()?).then_some(())
    })?;
    let replication = usize::from(cluster.plan().replication).min(nodes.len());
    wait_for(&format!("each shard runs on {replication} nodes"), || {
        let mut replicas = 0;
        let mut shards = 0;
        for node in &nodes {
            let status = probe.status(*node).ok()?;
            let held = status.shards.iter().filter(|shard| shard.group != 0).count();
            replicas += held;
            shards = held + status.remote_shards.len();
        }
        (replicas == shards * replication).then_some(())
    })
}

/// Returns the disk space that the tables of `nodes` use together, or `None` if a file was deleted
/// during the measurement.
fn table_kib(cluster: &Cluster, nodes: &[u8]) -> Option<u64> {
    let measure = |node: &u8| {
        let tables = cluster.data_dir(*node).join("tables");
        let output = shell::run("du", &["-sk", &*tables.to_string_lossy()]).ok()?;
        output.split_whitespace().next()?.parse::<u64>().ok()
    };
    nodes.iter().map(measure).sum()
}

fn wait_for<T>(description: &str, poll: impl FnMut() -> Option<T>) -> Result<T, HarnessError> {
    poll_until(STEP_TIMEOUT, POLL_INTERVAL, poll)
        .ok_or_else(|| HarnessError::new(format!("timed out waiting until {description}")))
}

impl Fault for ScaleCycle {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: SCALE_CYCLE, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn may_crash_nodes(&self) -> bool {
        false
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        _: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let initial = cluster.node_count();
        let joining = cluster.plan().joining_nodes;
        if joining == 0 {
            return Err(SkippedFault::new("the plan has no nodes to add"));
        }
        *self = Self::default();
        self.failure = self.run(cluster, rng).err();
        Ok(InstalledFault::new(format!("from {initial} nodes to {} and back", initial + joining)))
    }

    fn verify(&mut self, _: &mut Cluster) -> Result<String, String> {
        let failure = self.failure.as_ref().map(ToString::to_string);
        failure
            .or_else(|| self.ineffective.clone())
            .map_or_else(|| Ok(self.evidence.join(", ")), Err)
    }

    fn heal(&mut self, _: &mut Cluster) -> Result<(), HarnessError> {
        self.failure.take().map_or(Ok(()), Err)
    }
}
