//! What an operator sees who looks at the cluster in between, and what has to be seen there.

use std::time::Duration;

use tokio::time::Instant;

use super::site::Cluster;
use crate::cluster::SNAPSHOTS_RECEIVED;
use crate::cluster::time::rest;

/// How long `synod health` may take, whatever is the matter.
const HEALTH_WITHIN: Duration = Duration::from_secs(1);
/// How long idle nodes are watched: their processor time is counted in hundredths of a second.
const IDLE_FOR: Duration = Duration::from_secs(20);

/// An operator is told within a second that this node is cut off, on either side of the partition, and what that means to a shard.
pub(super) fn cut_off(cluster: &Cluster, node: u64) -> Result<(), String> {
    let other = cluster.numbers().into_iter().find(|other| *other != node).ok_or("one node")?;
    for (at, shard) in [(other, "degraded"), (node, "down")] {
        let wrong = |what| format!("node {node} is cut off, and at node {at} {what}");
        let begun = Instant::now();
        let health = cluster.told(at, &["health"])?;
        if begun.elapsed() > HEALTH_WITHIN {
            return Err(wrong(format!("health took {:?}", begun.elapsed())));
        }
        let named = format!("node {node} runs, and is not heard");
        if health["health"] != "degraded" || !health["reasons"].to_string().contains(&named) {
            return Err(wrong(format!("health says {health}")));
        }
        // It tells of one moment, which may be that of a handover: the next one is not.
        let explain = || cluster.told(at, &["shard", "explain", "2"]);
        if explain()?["health"] != shard {
            let explained = explain()?;
            if explained["health"] != shard {
                return Err(wrong(format!("a shard is explained so: {explained}")));
            }
        }
    }
    Ok(())
}

/// Waits until a node has applied all that any other one had when this was called.
pub(super) fn caught_up(cluster: &Cluster, node: u64) -> Result<(), String> {
    let mut goal = Vec::new();
    for other in cluster.numbers().into_iter().filter(|other| *other != node) {
        goal.extend(cluster.applied(other)?);
    }
    cluster.until("the node has caught up", |cluster| {
        let applied = cluster.applied(node)?;
        Ok(goal.iter().all(|(group, index)| applied.get(group) >= Some(index)))
    })
}

/// A node that was restarted has been sent nothing but the log since.
pub(super) fn caught_up_by_log(cluster: &Cluster, node: u64) -> Result<(), String> {
    match cluster.counted(node, SNAPSHOTS_RECEIVED)? as u64 {
        0 => Ok(()),
        some => Err(format!("node {node} was restarted, and took {some} snapshots")),
    }
}

/// The part of a core that the busiest node takes from now on.
pub(super) fn busiest(cluster: &Cluster) -> Result<f64, String> {
    let seconds = || -> Result<Vec<f64>, String> {
        let nodes = cluster.numbers().into_iter();
        nodes.map(|node| cluster.counted(node, "process_cpu_seconds_total")).collect()
    };
    let (begun, before) = (Instant::now(), seconds()?);
    rest(IDLE_FOR);
    let (time, after) = (begun.elapsed(), seconds()?);
    let most = after.iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
    Ok(most / time.as_secs_f64())
}
