//! Checks on the cluster's observable state between lifecycle steps.

use std::time::Duration;

use tokio::time::Instant;

use super::local_cluster::LocalCluster;
use crate::cluster::SNAPSHOTS_RECEIVED;
use crate::cluster::time::sleep;

/// `synod health` must respond within this time, even during a partition.
const HEALTH_LATENCY_MAX: Duration = Duration::from_secs(1);
/// How long idle CPU use is measured. CPU time is counted in units of 10 ms, so an accurate result
/// needs a long measurement.
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(20);

/// Checks that the CLI reports that `node` is isolated, both when it asks `node` itself and when it
/// asks another node.
///
/// `synod health` must report `node` as unreachable within a second, and `synod shard explain` must
/// report the effect on a shard.
pub(super) fn check_partition_reported(cluster: &LocalCluster, node: u64) -> Result<(), String> {
    let other = cluster
        .node_ids()
        .into_iter()
        .find(|other| *other != node)
        .ok_or("the cluster has only one node")?;
    for (via, expected) in [(other, "degraded"), (node, "down")] {
        let describe = |what| format!("node {node} is isolated, but on node {via} {what}");
        let started = Instant::now();
        let health = cluster.admin_on_node(via, &["health"])?;
        if started.elapsed() > HEALTH_LATENCY_MAX {
            return Err(describe(format!("health took {:?}", started.elapsed())));
        }
        let expected_reason = format!("node {node} is running, but unreachable");
        if health["health"] != "degraded"
            || !health["reasons"].to_string().contains(&expected_reason)
        {
            return Err(describe(format!("health reports {health}")));
        }
        // Retry once, because the first sample may coincide with a leadership transfer.
        let explain = || cluster.admin_on_node(via, &["shard", "explain", "2"]);
        if explain()?["health"] != expected {
            let explained = explain()?;
            if explained["health"] != expected {
                return Err(describe(format!("shard explain reports {explained}")));
            }
        }
    }
    Ok(())
}

/// Waits until `node` has caught up in the groups that are assigned to it: it must have applied
/// everything that any other node had applied at the time of the call.
pub(super) fn wait_until_caught_up(cluster: &LocalCluster, node: u64) -> Result<(), String> {
    let mut targets = Vec::new();
    for other in cluster.node_ids().into_iter().filter(|other| *other != node) {
        targets.extend(cluster.applied_indexes(other)?);
    }
    cluster.wait_until("the node has caught up", |cluster| {
        let is_ready = cluster.is_ready(node)?;
        let applied = cluster.applied_indexes(node)?;
        let has_applied =
            |(group, index): &(u64, u64)| applied.get(group).is_none_or(|own| own >= index);
        Ok(is_ready && targets.iter().all(has_applied))
    })
}

/// Returns the groups of which `node` has a copy.
pub(super) fn stored_groups(cluster: &LocalCluster, node: u64) -> Result<Vec<u64>, String> {
    let applied = cluster.applied_indexes(node)?.into_iter();
    Ok(applied.filter(|(_, index)| *index > 0).map(|(group, _)| group).collect())
}

/// Checks that a restarted node caught up from the log, without receiving a snapshot. This applies
/// to the groups in `stored`, which the node held before the restart.
///
/// Shards may be rebalanced at any time as they grow, so the node may have gained groups since the
/// restart. One snapshot is allowed for each such group.
pub(super) fn check_caught_up_from_log(
    cluster: &LocalCluster,
    node: u64,
    stored: &[u64],
) -> Result<(), String> {
    let snapshots = cluster.counter_value(node, SNAPSHOTS_RECEIVED)? as usize;
    let groups = cluster.applied_indexes(node)?.into_keys();
    let added = groups.filter(|group| !stored.contains(group)).count();
    if snapshots > added {
        return Err(format!(
            "node {node} received {snapshots} snapshots for {added} new groups after its restart"
        ));
    }
    Ok(())
}

/// Measures the nodes' CPU use for a while and returns the highest, as a fraction of a core.
pub(super) fn max_cpu_usage(cluster: &LocalCluster) -> Result<f64, String> {
    let seconds = || -> Result<Vec<f64>, String> {
        let nodes = cluster.node_ids().into_iter();
        nodes.map(|node| cluster.counter_value(node, "process_cpu_seconds_total")).collect()
    };
    let started = Instant::now();
    let before = seconds()?;
    sleep(IDLE_MEASUREMENT_TIME);
    let elapsed = started.elapsed();
    let after = seconds()?;
    let max_seconds =
        after.iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
    Ok(max_seconds / elapsed.as_secs_f64())
}
