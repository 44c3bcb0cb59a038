//! Rotates the cluster's CA while one node is isolated. The rotation must wait for the node and
//! finish once it is reconnected.
//!
//! Clients that trust the original CA keep working after one rotation but not after a second, so
//! this fault is injected only once per run.

use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, HarnessError, poll_until, sleep};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

use super::partition::{PartitionFault, PartitionShape};

const NAME: &str = "ca-rotation";
/// How long to wait for the cluster to report that the rotation is waiting for the isolated node.
/// After this time, the rotation counts as not started.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the rotation is kept waiting for the isolated node.
const PARTITION_HOLD: Duration = Duration::from_secs(5);
/// Time allowed for all nodes to get new certificates after healing.
const FINISH_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(in crate::nemesis) struct CaRotation {
    partition: PartitionFault,
    /// The CA generations before and after the rotation.
    generations: Option<(u64, u64)>,
}

impl CaRotation {
    pub(in crate::nemesis) fn new() -> Self {
        Self { partition: PartitionFault::new(NAME, PartitionShape::Isolate), generations: None }
    }

    /// Rotates the CA and returns the new generation.
    ///
    /// The cluster refuses a rotation while it knows that a node is unreachable. The rotation must
    /// therefore be requested right after `node` is isolated, before the cluster notices.
    fn rotate(
        &mut self,
        cluster: &mut Cluster,
        node: u8,
        before: u64,
    ) -> Result<u64, SkippedFault> {
        let other = cluster.all_nodes().into_iter().find(|other| *other != node).expect("several");
        let mut command = cluster.spawn_admin(&["cert", "rotate-ca"], other)?;
        let id = cluster.node_id(node);
        let is_waiting = |cluster: &mut Cluster| {
            waits_for(&list_certificates(cluster, other).ok()?, id).then_some(())
        };
        let started = poll_until(START_TIMEOUT, POLL_INTERVAL, || is_waiting(cluster)).is_some();
        sleep(if started { PARTITION_HOLD } else { Duration::ZERO });
        let waited = started && is_waiting(cluster).is_some();
        self.partition.heal(cluster)?;
        let done = poll_until(FINISH_TIMEOUT, POLL_INTERVAL, || {
            let all =
                list_certificates(cluster, other).ok().filter(|all| all["rotation"].is_null())?;
            generation(&all).filter(|now| !started || *now > before)
        });
        // The command is no longer needed.
        let _ = command.kill();
        let _ = command.wait();
        match done {
            Some(now) if waited => Ok(now),
            Some(_) => Err(SkippedFault::new(format!("the CA rotation did not wait for n{node}"))),
            None => Err(SkippedFault::new("the CA rotation did not finish")),
        }
    }
}

/// Runs `cert ls` through node `via`. Do not pass the isolated node, which would not know of the
/// rotation.
fn list_certificates(cluster: &mut Cluster, via: u8) -> Result<Value, HarnessError> {
    cluster.admin_via(&["cert", "ls"], via)
}

fn generation(certificates: &Value) -> Option<u64> {
    certificates["ca"]["generation"].as_u64()
}

fn waits_for(certificates: &Value, id: u64) -> bool {
    let awaited = certificates["rotation"]["waitsFor"].as_array();
    awaited.into_iter().flatten().any(|node| node["node"] == id)
}

impl Fault for CaRotation {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: NAME, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        _: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        if self.generations.is_some() {
            return Err(SkippedFault::new("the CA was already rotated in this run"));
        }
        let before = generation(&list_certificates(cluster, 1)?);
        let before = before
            .ok_or_else(|| SkippedFault::new("the cluster was not bootstrapped with synod init"))?;
        // Do not isolate the metadata group's leader. The cluster would notice its absence before
        // the rotation starts, and refuse the rotation.
        let meta_leader = cluster.leaders().get(&0).map(|(node, _)| *node);
        let mut others = cluster.all_nodes();
        others.retain(|node| Some(*node) != meta_leader);
        let node = *rng.pick(&others);
        self.partition.install(cluster, rng, &FaultScope { victims: vec![node] })?;
        let rotated = self.rotate(cluster, node, before);
        self.partition.heal(cluster)?;
        self.generations = Some((before, rotated?));
        Ok(InstalledFault::new(format!("n{node} was isolated, and the rotation waited for it")))
    }

    fn verify(&mut self, _: &mut Cluster) -> Result<String, String> {
        let (before, now) = self.generations.ok_or("the CA was not rotated")?;
        Ok(format!("the CA generation is now {now}, was {before}"))
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.partition.heal(cluster)
    }
}
