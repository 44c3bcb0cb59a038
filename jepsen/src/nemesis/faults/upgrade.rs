//! A rolling upgrade under load: restarts each node gracefully with the next release, rolls one
//! node back and forward again, and then raises the feature level.
//!
//! The node that leads the most groups (the busiest leader) is killed twice: once while both
//! releases are running, and once after the new release has written data that only the new release
//! can read. One variant also isolates another node during each restart. An upgrade cannot be
//! undone, so this fault is injected only once per run.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, ClusterPlan, HarnessError, sleep};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

use super::partition::{PartitionFault, PartitionShape};
use super::{format_nodes, restart};

/// How long a node that was rolled back serves clients.
const ROLLED_BACK_FOR: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(in crate::nemesis) struct UpgradeFault {
    name: &'static str,
    /// The partition to install during each restart, if any.
    partition: Option<PartitionFault>,
    /// The feature level before the upgrade.
    previous_level: u64,
}

/// Returns the output of `synod upgrade status`.
fn upgrade_status(cluster: &mut Cluster) -> Result<Value, HarnessError> {
    cluster.admin(&["upgrade", "status"])
}

fn parse_level(status: &Value) -> Result<u64, HarnessError> {
    status["level"]
        .as_u64()
        .ok_or_else(|| HarnessError::new("the upgrade status has no feature level"))
}

/// Checks that the cluster's feature level is, for every node, the highest level that the node
/// supports. Returns that level.
///
/// If the new release has no new formats, the level is the same as before the upgrade.
fn check_level_is_highest(status: &Value) -> Result<u64, String> {
    let level = parse_level(status).map_err(|error| error.to_string())?;
    let nodes = status["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    match nodes.iter().find(|node| node["supportedLevels"][1] != level) {
        Some(node) => Err(format!("the feature level is {level}, but a node reports {node}")),
        None if nodes.is_empty() => Err("no node reports its supported levels".to_owned()),
        None => Ok(level),
    }
}

impl UpgradeFault {
    pub(in crate::nemesis) fn new(name: &'static str, with_partitions: bool) -> Self {
        let partition = with_partitions.then(|| PartitionFault::new(name, PartitionShape::Isolate));
        Self { name, partition, previous_level: 0 }
    }

    fn upgrade_all(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
    ) -> Result<String, HarnessError> {
        let mut killed = Vec::new();
        for node in cluster.all_nodes() {
            cluster.use_next_release(node)?;
            if let Some(partition) = &mut self.partition {
                let others: Vec<u8> =
                    cluster.all_nodes().into_iter().filter(|other| *other != node).collect();
                let scope = FaultScope { victims: vec![*rng.pick(&others)] };
                let partition = partition.install(cluster, rng, &scope);
                partition.map_err(|skipped| HarnessError::new(skipped.reason))?;
            }
            restart(cluster, node)?;
            if let Some(partition) = &mut self.partition {
                partition.heal(cluster)?;
            }
            if killed.is_empty() {
                killed.extend(kill_leader(cluster)?);
            }
        }
        let rolled_back = self.roll_back_and_forward(cluster)?;
        // Judge success by the feature level instead of by the command's result. `admin` may retry
        // the command, and a retry is refused if an earlier attempt succeeded.
        let finished = cluster.admin(&["upgrade", "finish"]);
        if check_level_is_highest(&upgrade_status(cluster)?).is_err() {
            finished?;
        }
        killed.extend(kill_leader(cluster)?);
        let partition =
            if self.partition.is_some() { ", with another node isolated each time" } else { "" };
        Ok(format!(
            "every node, one at a time{partition}; n{rolled_back} rolled back once; leaders \
             killed: {}",
            format_nodes(&killed)
        ))
    }

    /// Rolls the busiest leader back and upgrades it again. Returns that node. While rolled back,
    /// the node runs the previous release on data that the next release has written.
    fn roll_back_and_forward(&self, cluster: &mut Cluster) -> Result<u8, HarnessError> {
        let node = cluster.busiest_leader().ok_or_else(|| HarnessError::new("no node leads"))?;
        cluster.use_previous_release(node);
        restart(cluster, node)?;
        // While a node is rolled back, this command is either refused or has nothing to do. In both
        // cases it must not change the feature level.
        let _ = cluster.admin(&["upgrade", "finish"]);
        if parse_level(&upgrade_status(cluster)?)? != self.previous_level {
            return Err(HarnessError::new("the feature level rose while a node was rolled back"));
        }
        sleep(ROLLED_BACK_FOR);
        cluster.use_next_release(node)?;
        restart(cluster, node).map(|_| node)
    }
}

/// Returns the version number that `binary` prints, without its commit.
fn version(binary: &Path) -> Option<String> {
    let output = Command::new(binary).arg("--version").output().ok()?;
    String::from_utf8_lossy(&output.stdout).split_whitespace().nth(1).map(str::to_owned)
}

/// Kills the busiest leader, restarts it and waits until it is back.
fn kill_leader(cluster: &mut Cluster) -> Result<Option<u8>, HarnessError> {
    let Some(leader) = cluster.busiest_leader() else { return Ok(None) };
    cluster.kill(leader)?;
    restart(cluster, leader).map(|_| Some(leader))
}

impl Fault for UpgradeFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: self.name, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        _: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        if self.partition.is_some() && cluster.plan().max_failures() < 2 {
            return Err(SkippedFault::new(
                "two nodes would be unavailable at once, which needs a cluster of five",
            ));
        }
        if cluster.plan().next_release.is_none() {
            return Err(SkippedFault::new("no next release: specify its binary with --next"));
        }
        if cluster.all_nodes().into_iter().any(|node| cluster.node(node).runs_next_release()) {
            return Err(SkippedFault::new("the cluster was already upgraded in this run"));
        }
        self.previous_level = parse_level(&upgrade_status(cluster)?)?;
        let result = self.upgrade_all(cluster, rng);
        // Remove any partition that a failed step left behind.
        self.heal(cluster)?;
        Ok(InstalledFault::new(result?))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let status = upgrade_status(cluster).map_err(|error| error.to_string())?;
        let level = check_level_is_highest(&status)?;
        // If the current and the next binary have the same version number, the next one is a test
        // build that simulates a release with new formats. The feature level must then have risen.
        let ClusterPlan { synod, next_release, .. } = cluster.plan();
        if level == self.previous_level
            && next_release.as_deref().map(version) == Some(version(synod))
        {
            return Err(format!("the feature level is still {level}"));
        }
        Ok(format!(
            "the feature level was {} and is {level}, the highest that the nodes support",
            self.previous_level
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.partition.as_mut().map_or(Ok(()), |partition| partition.heal(cluster))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn upgrade_ends_at_the_highest_level_of_all_nodes() {
        let status = |level: u64, max_levels: [Option<u64>; 2]| {
            let node = |max: &Option<u64>| json!({ "node": 1, "supportedLevels": max.map(|max| [1, max]) });
            json!({ "level": level, "nodes": max_levels.iter().map(node).collect::<Vec<_>>() })
        };
        assert_eq!(check_level_is_highest(&status(4, [Some(4), Some(4)])), Ok(4));
        for (level, max_levels) in
            [(3, [Some(4), Some(4)]), (4, [Some(4), Some(3)]), (4, [Some(4), None])]
        {
            assert!(
                check_level_is_highest(&status(level, max_levels)).is_err(),
                "{level} {max_levels:?}"
            );
        }
        assert!(check_level_is_highest(&json!({})).is_err());
    }
}
