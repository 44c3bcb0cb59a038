//! Adds a node while the node that leads the most groups is isolated from all other nodes,
//! including the new one.
//!
//! Each time the fault is installed, it adds one of the plan's joining nodes. Healing waits until
//! voters have been moved to the new node.

use crate::cluster::{Cluster, HarnessError};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

use super::partition::{PartitionFault, PartitionShape};
use super::replacement::wait_until_healthy;

const NAME: &str = "grow-partition";

#[derive(Debug)]
pub(in crate::nemesis) struct GrowthFault {
    partition: PartitionFault,
    joiner_and_victim: Option<(u8, u8)>,
}

impl GrowthFault {
    pub(in crate::nemesis) fn new() -> Self {
        Self {
            partition: PartitionFault::new(NAME, PartitionShape::Isolate),
            joiner_and_victim: None,
        }
    }

    /// Adds a node during a partition. The join token is created before the partition, so it may
    /// list the isolated node as a contact.
    fn add_node_during_partition(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let token = cluster.create_token(&["node", "join-token"])?;
        let node = cluster.add_planned_node()?;
        let installed = self.partition.install(cluster, rng, scope);
        // Start the node even if installing the partition failed, because the node already counts
        // as part of the cluster.
        cluster.join_with_empty_disk(node, token)?;
        installed?;
        let victim = scope.victims[0];
        self.joiner_and_victim = Some((node, victim));
        Ok(InstalledFault::new(format!("n{node} joins while n{victim} is isolated")))
    }
}

impl Fault for GrowthFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: NAME, impact: FaultImpact::Victims, targets_leader: true }
    }

    fn may_crash_nodes(&self) -> bool {
        false
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        if cluster.plan().joining_nodes == 0 {
            return Err(SkippedFault::new("the plan has no more nodes to add"));
        }
        let result = self.add_node_during_partition(cluster, rng, scope);
        if result.is_err() {
            self.partition.heal(cluster)?;
        }
        result
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let (node, victim) = self.joiner_and_victim.ok_or("not installed")?;
        let probe = cluster.probe();
        if !probe.is_ready(node) {
            return Err(format!("n{node} is not ready yet"));
        }
        let mut others = cluster.all_nodes().into_iter().filter(|other| *other != victim);
        match others.find(|other| probe.considers_alive(*other, victim) != Some(false)) {
            Some(other) => Err(format!("n{other} does not consider n{victim} dead")),
            None => Ok(format!("n{node} is ready, and all others consider n{victim} dead")),
        }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.partition.heal(cluster)?;
        if self.joiner_and_victim.take().is_some() {
            // Continue even if another fault keeps the cluster unhealthy.
            wait_until_healthy(cluster);
        }
        Ok(())
    }
}
