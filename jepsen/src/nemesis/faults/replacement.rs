//! Permanently removes a node and joins a new one with an empty disk in its place.
//!
//! A disk is wiped only while the cluster is healthy, because two nodes may hold the only copies of
//! a shard's data.

use std::time::Duration;

use crate::cluster::{Cluster, HarnessError, poll_until};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// Time allowed for the cluster to move voters to the most recently added node.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How the old node leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum Departure {
    /// The node's disk is lost, and the node is replaced with `synod node replace`.
    DiskLost,
    /// It is decommissioned, and a new node joins once it has been removed.
    Decommissioned,
}

/// Replaces one node with a new one.
#[derive(Debug)]
pub(in crate::nemesis) struct ReplacementFault {
    name: &'static str,
    departure: Departure,
    /// The harness's number for the node that is replaced, and the id that the node had in the
    /// cluster before.
    removed: Option<(u8, u64)>,
}

impl ReplacementFault {
    pub(in crate::nemesis) fn new(name: &'static str, departure: Departure) -> Self {
        Self { name, departure, removed: None }
    }
}

impl Fault for ReplacementFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: self.name, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let node = super::pick_victim(cluster, rng, scope)?;
        if !wait_until_healthy(cluster) {
            return Err(SkippedFault::new("the cluster is not healthy"));
        }
        let id = cluster.node_id(node);
        let id_arg = id.to_string();
        match self.departure {
            Departure::DiskLost => cluster.wipe_and_rejoin(node, &["node", "replace", &id_arg])?,
            Departure::Decommissioned => drop(cluster.admin(&["node", "decommission", &id_arg])?),
        }
        self.removed = Some((node, id));
        Ok(InstalledFault::new(format!("n{node}, which was node {id}")))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let (node, id) = self.removed.ok_or("not installed")?;
        match self.departure {
            Departure::DiskLost => match cluster.probe().status(node) {
                Ok(status) if status.node != id => {
                    Ok(format!("n{node} is node {} now", status.node))
                }
                _ => Err(format!("no new node has joined as n{node} yet")),
            },
            Departure::Decommissioned => {
                if cluster.is_known(id, node) {
                    Err(format!("node {id} is still a member"))
                } else {
                    Ok(format!("node {id} has been removed"))
                }
            }
        }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let Some((node, id)) = self.removed.take() else { return Ok(()) };
        match self.departure {
            Departure::DiskLost => {}
            Departure::Decommissioned => {
                // Cancel the decommission if it has not finished. The decommission may still finish
                // at any moment, so check again afterwards whether the node is still a member.
                let undo = ["node", "decommission", &id.to_string(), "--undo"];
                let undone = if cluster.is_known(id, node) {
                    cluster.admin(&undo).map(drop)
                } else {
                    Ok(())
                };
                if cluster.is_known(id, node) {
                    undone?;
                } else {
                    cluster.wipe_and_rejoin(node, &["node", "join-token"])?;
                }
            }
        }
        // Wait until the cluster is healthy, because the next fault may destroy another replica. If
        // another fault keeps the cluster unhealthy, continue anyway.
        wait_until_healthy(cluster);
        Ok(())
    }
}

/// Waits until all nodes are ready and rebalancing is done. Returns `false` on timeout.
pub(super) fn wait_until_healthy(cluster: &mut Cluster) -> bool {
    let is_healthy = || cluster.check_healthy().is_ok_and(|is_healthy| is_healthy).then_some(());
    poll_until(HEALTHY_TIMEOUT, POLL_INTERVAL, is_healthy).is_some()
}
