//! The steps of the lifecycle test, in order. Each step ends when the cluster is stable again.

use std::time::Duration;

use harness::load::BackgroundLoad;
use serde_json::Value;
use tokio::time::Instant;

use super::local_cluster::LocalCluster;
use super::{FILL_SECONDS, LifecycleArgs, LifecycleMode, StepKind, StepResult, checks};
use crate::cluster::time::sleep;
use crate::latency::percentile;

/// Minimum time for which latency is measured after a step starts.
const MEASUREMENT_TIME_MIN: Duration = Duration::from_secs(3);
/// How long a node stays isolated after a step starts. The step must progress without the node and
/// finish once it is back.
const PARTITION_OVERLAP: Duration = Duration::from_secs(3);
/// Data per node for the large replacement, in MiB.
const LARGE_MIB: u64 = 2048;
/// Time for leadership to stop moving after a change.
const LEADER_SETTLE_TIME: Duration = Duration::from_secs(12);
/// Number of rolling restarts with `--only restarts`.
const RESTART_ROUNDS: u32 = 3;

/// Runs steps and measures their effect on latency.
struct StepRunner<'a, T: FnMut(StepResult)> {
    load: &'a BackgroundLoad,
    baseline: Duration,
    on_step: T,
    /// The number of partitions so far, used to isolate the nodes round-robin.
    partitions: usize,
}

impl<T: FnMut(StepResult)> StepRunner<'_, T> {
    /// Measures a planned change that affects the `involved` nodes.
    fn measure_change(
        &mut self,
        cluster: &mut LocalCluster,
        name: &str,
        involved: &[u64],
        action: impl FnOnce(&mut LocalCluster) -> Result<(), String>,
    ) -> Result<(), String> {
        self.measure(cluster, name, involved, StepKind::Change, action)
    }

    /// Waits for the baseline period, then runs and measures `action`.
    ///
    /// If the run uses network partitions, it first isolates one node that is not in `involved`,
    /// and measures the isolation as a separate step. That node is reconnected
    /// [`PARTITION_OVERLAP`] after the action starts, whether or not the action has finished.
    fn measure(
        &mut self,
        cluster: &mut LocalCluster,
        name: &str,
        involved: &[u64],
        kind: StepKind,
        action: impl FnOnce(&mut LocalCluster) -> Result<(), String>,
    ) -> Result<(), String> {
        let Some(network) = cluster.network() else {
            sleep(self.baseline);
            return self.measure_now(name, kind, || action(cluster));
        };
        let others: Vec<u64> =
            cluster.node_ids().into_iter().filter(|n| !involved.contains(n)).collect();
        let node = others[self.partitions % others.len()];
        self.partitions += 1;
        self.measure_now(format!("  node {node} is isolated"), StepKind::Partition, || {
            cluster.isolate(node)
        })?;
        checks::check_partition_reported(cluster, node)?;
        sleep(self.baseline);
        std::thread::scope(|scope| {
            let healed = scope.spawn(|| {
                sleep(PARTITION_OVERLAP);
                network.heal()
            });
            self.measure_now(name, kind, || action(cluster))?;
            healed.join().expect("the healing thread should not panic")
        })?;
        self.measure_now(format!("  node {node} is reconnected"), StepKind::Partition, || {
            wait_until_reachable(cluster, node)
        })
    }

    /// Runs `action` and reports the latencies of the messages that were scheduled while it ran,
    /// together with the latencies of the baseline period before it.
    fn measure_now(
        &mut self,
        name: impl Into<String>,
        kind: StepKind,
        action: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let started = Instant::now();
        action()?;
        let took = started.elapsed();
        sleep(MEASUREMENT_TIME_MIN.saturating_sub(took));
        let ended = started + took.max(MEASUREMENT_TIME_MIN);
        let mut before = self.load.latencies(started - self.baseline, started);
        self.load.wait_for_responses(ended)?;
        let mut during = self.load.latencies(started, ended);
        let p99_and_max = |samples: &mut [(Duration, Instant)]| {
            [99, 100].map(|rank| percentile(samples, rank).unwrap_or((Duration::ZERO, started)))
        };
        let [(baseline_p99, _), (baseline_max, _)] = p99_and_max(&mut before);
        let [(p99, _), (max, slowest_due)] = p99_and_max(&mut during);
        (self.on_step)(StepResult {
            name: name.into(),
            took,
            acknowledged: during.len(),
            baseline_p99_ms: baseline_p99.as_secs_f64() * 1000.0,
            baseline_max_ms: baseline_max.as_millis() as u64,
            p99_ms: p99.as_secs_f64() * 1000.0,
            max_ms: max.as_millis() as u64,
            slowest_due_after: slowest_due - started,
            kind,
        });
        Ok(())
    }
}

/// Runs the steps that `args` selects. Calls `on_step` with the result of each.
pub(super) fn run(
    args: &LifecycleArgs,
    cluster: &mut LocalCluster,
    load: &BackgroundLoad,
    on_step: impl FnMut(StepResult),
) -> Result<(), String> {
    let baseline = Duration::from_secs(args.seconds);
    let mut runner = StepRunner { load, baseline, on_step, partitions: 0 };
    match args.only {
        None => {}
        Some(LifecycleMode::LeaderTransfers) => {
            return transfer_leadership(args, cluster, &mut runner);
        }
        Some(LifecycleMode::Replacements) => {
            grow_and_fill(cluster)?;
            return [3, 2]
                .into_iter()
                .try_for_each(|node| replace(cluster, &mut runner, node, StepKind::Change));
        }
        Some(LifecycleMode::LargeReplacement) => {
            cluster.grow()?;
            cluster.fill(LARGE_MIB)?;
            return replace(cluster, &mut runner, 3, StepKind::LargeReplacement);
        }
        Some(LifecycleMode::Restarts) => {
            grow_and_fill(cluster)?;
            return (0..RESTART_ROUNDS).try_for_each(|_| rolling_restart(cluster, &mut runner));
        }
        Some(LifecycleMode::Idle) => {
            sleep(baseline);
            return Ok(());
        }
    }
    runner.measure_change(cluster, "grow from three to five", &[], LocalCluster::grow)?;
    transfer_leadership(args, cluster, &mut runner)?;
    runner.measure_change(cluster, "drain node 1", &[1], |cluster| drain(cluster))?;
    runner.measure_change(cluster, "undrain node 1", &[1], |cluster| {
        cluster.admin(&["node", "undrain", "1"])?;
        cluster.wait_for_rebalance()
    })?;
    replace(cluster, &mut runner, 3, StepKind::Change)?;
    // In a run with partitions, the node is decommissioned at the end of the test instead of here.
    // Decommissioning leaves four nodes. They would lose their quorum in a later step, if one were
    // isolated while another was down.
    if !args.partitions {
        decommission(cluster, &mut runner)?;
    }
    runner.measure_change(cluster, "split shard 1", &[], |cluster| {
        let new_shard = cluster.admin(&["shard", "split", "1"])?["to"].to_string();
        cluster.wait_until("the new shard has a leader", |cluster| {
            let shard = cluster.admin(&["shard", "show", &new_shard])?;
            Ok(shard["leader"].is_u64())
        })?;
        cluster.wait_for_rebalance()
    })?;
    runner.measure_change(cluster, "rotate the CA", &[], |cluster| rotate_ca(cluster))?;
    rolling_restart(cluster, &mut runner)?;
    kill_each_node(args, cluster, &mut runner)?;
    if args.partitions {
        decommission(cluster, &mut runner)?;
    }
    Ok(())
}

/// Measures five idle nodes, and with partitions also while one is isolated. Returns the highest
/// CPU use as a fraction of a core.
pub(super) fn measure_idle_cpu(
    cluster: &mut LocalCluster,
    mut print_line: impl FnMut(&str),
) -> Result<f64, String> {
    cluster.grow()?;
    let mut measure = |cluster: &LocalCluster, label: &str| {
        sleep(LEADER_SETTLE_TIME);
        let max_cpu = checks::max_cpu_usage(cluster)?;
        print_line(&format!(
            "five idle nodes, {label}: {:.1} % of a core at most",
            max_cpu * 100.0
        ));
        Ok::<_, String>(max_cpu)
    };
    let connected = measure(cluster, "all connected")?;
    let Some(network) = cluster.network() else { return Ok(connected) };
    cluster.isolate(1)?;
    let partitioned = measure(cluster, "one isolated")?;
    network.heal()?;
    wait_until_reachable(cluster, 1)?;
    Ok(connected.max(partitioned))
}

/// Kills the nodes round-robin. Each is restarted and must catch up from the log before the next
/// kill.
fn kill_each_node<T: FnMut(StepResult)>(
    args: &LifecycleArgs,
    cluster: &mut LocalCluster,
    runner: &mut StepRunner<'_, T>,
) -> Result<(), String> {
    for node in cluster.node_ids().into_iter().cycle().take(args.kills as usize) {
        let stored = checks::stored_groups(cluster, node)?;
        let name = format!("kill node {node}");
        runner.measure(cluster, &name, &[node], StepKind::Kill, |cluster| {
            cluster.kill(node);
            Ok(())
        })?;
        cluster.start_again(node)?;
        wait_until_reachable(cluster, node)?;
        checks::wait_until_caught_up(cluster, node)?;
        checks::check_caught_up_from_log(cluster, node, &stored)?;
        cluster.wait_for_rebalance()?;
    }
    Ok(())
}

fn decommission<T: FnMut(StepResult)>(
    cluster: &mut LocalCluster,
    runner: &mut StepRunner<'_, T>,
) -> Result<(), String> {
    runner.measure_change(cluster, "decommission node 2: four are left", &[2], |cluster| {
        cluster.admin(&["node", "decommission", "2"])?;
        wait_until_removed(cluster, 2)
    })?;
    cluster.stop(2)?;
    cluster.destroy(2);
    Ok(())
}

fn rotate_ca(cluster: &LocalCluster) -> Result<(), String> {
    let mut output = Value::Null;
    // Rotation is refused while a node is unreachable, so retry.
    cluster.wait_until("the CA rotation is accepted", |cluster| {
        output = cluster.admin(&["cert", "rotate-ca"])?;
        Ok(true)
    })?;
    if output["rotation"].is_null() {
        cluster.wait_for_rebalance()
    } else {
        Err(format!("the CA rotation did not finish: {output}"))
    }
}

/// Grows to five nodes and fills them with data, so that later changes have something to transfer
/// and flush.
fn grow_and_fill(cluster: &mut LocalCluster) -> Result<(), String> {
    cluster.grow()?;
    cluster.measure_throughput(FILL_SECONDS).map(drop)
}

/// Destroys a node and its disk, then replaces it with a new node.
fn replace<T: FnMut(StepResult)>(
    cluster: &mut LocalCluster,
    runner: &mut StepRunner<'_, T>,
    node: u64,
    kind: StepKind,
) -> Result<(), String> {
    // The kill is measured as a step of its own. The baseline latency for the replacement step is
    // measured after the kill.
    let name = format!("destroy node {node} and its disk");
    runner.measure_now(name, StepKind::Kill, || {
        cluster.destroy(node);
        Ok(())
    })?;
    runner.measure(cluster, &format!("replace node {node}"), &[], kind, |cluster| {
        let token = cluster.create_token(&["node", "replace", &node.to_string()])?;
        cluster.join(&token)?;
        wait_until_removed(cluster, node)
    })
}

fn rolling_restart<T: FnMut(StepResult)>(
    cluster: &mut LocalCluster,
    runner: &mut StepRunner<'_, T>,
) -> Result<(), String> {
    let name =
        if cluster.switch_to_current_release() { "rolling upgrade" } else { "rolling restart" };
    let all = cluster.node_ids();
    runner.measure_change(cluster, name, &all[..1], |cluster| {
        for node in all.iter().copied() {
            cluster.admin(&["node", "drain", &node.to_string()])?;
            wait_until_leads_nothing(cluster, node)?;
            let stored = checks::stored_groups(cluster, node)?;
            cluster.stop(node)?;
            cluster.start_again(node)?;
            wait_until_reachable(cluster, node)?;
            cluster.admin(&["node", "undrain", &node.to_string()])?;
            cluster.wait_for_rebalance()?;
            // When the next node is restarted, its clients fail over to the other nodes, so those
            // must have caught up.
            all.iter().try_for_each(|node| checks::wait_until_caught_up(cluster, *node))?;
            checks::check_caught_up_from_log(cluster, node, &stored)?;
        }
        Ok(())
    })
}

/// Waits until a node is no longer a member and rebalancing is done.
fn wait_until_removed(cluster: &LocalCluster, node: u64) -> Result<(), String> {
    cluster.wait_until("the node is removed", |cluster| {
        Ok(cluster.list_nodes()?.iter().all(|listed| listed["node"] != node))
    })?;
    cluster.wait_for_rebalance()
}

/// Waits until the cluster reports a node as alive.
fn wait_until_reachable(cluster: &LocalCluster, node: u64) -> Result<(), String> {
    cluster.wait_until("the node is reachable again", |cluster| {
        let listed = cluster.list_nodes()?;
        let found = listed.iter().find(|listed| listed["node"] == node);
        Ok(found.is_some_and(|found| found["alive"] == true))
    })
}

fn leader(cluster: &LocalCluster, shard: &str) -> Result<u64, String> {
    let output = cluster.admin(&["shard", "show", shard])?;
    output["leader"].as_u64().ok_or_else(|| format!("shard {shard} has no leader"))
}

/// Transfers the leadership of shard 1 from voter to voter, as often as configured.
fn transfer_leadership<T: FnMut(StepResult)>(
    args: &LifecycleArgs,
    cluster: &mut LocalCluster,
    runner: &mut StepRunner<'_, T>,
) -> Result<(), String> {
    cluster.admin(&["shard", "freeze", "1"])?;
    for _ in 0..args.transfers {
        let output = cluster.admin(&["shard", "show", "1"])?;
        let voters: Vec<u64> = output["votersInForce"]
            .as_array()
            .map(|voters| voters.iter().filter_map(Value::as_u64).collect())
            .unwrap_or_default();
        let current = leader(cluster, "1")?;
        // Go round-robin, so that every voter takes part.
        let next = voters.iter().find(|voter| **voter > current).or(voters.first());
        let to =
            *next.filter(|to| **to != current).ok_or("no other voter to transfer leadership to")?;
        let name = format!("transfer from node {current} to node {to}");
        runner.measure(cluster, &name, &[current, to], StepKind::LeaderTransfer, |cluster| {
            cluster.admin(&["shard", "transfer", "1", "--to", &to.to_string()])?;
            cluster.wait_until("the target node is the leader", |cluster| {
                Ok(leader(cluster, "1")? == to)
            })
        })?;
    }
    cluster.admin(&["shard", "freeze", "1", "--off"])?;
    cluster.wait_for_rebalance()
}

fn drain(cluster: &LocalCluster) -> Result<(), String> {
    cluster.admin(&["node", "drain", "1"])?;
    wait_until_leads_nothing(cluster, 1)
}

fn wait_until_leads_nothing(cluster: &LocalCluster, node: u64) -> Result<(), String> {
    cluster.wait_until("the node leads no group", |cluster| {
        for shard in 0..=4 {
            if leader(cluster, &shard.to_string())? == node {
                return Ok(false);
            }
        }
        Ok(true)
    })
}
