//! A fault that blocks incoming connections to one node's peer port with a firewall. The node can
//! still connect to the others.

use crate::cluster::{Cluster, HarnessError, Host, PEER_PORT};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

#[derive(Debug, Default)]
pub(in crate::nemesis) struct BlockedPort {
    victim: Option<u8>,
}

impl Fault for BlockedPort {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: "port-blocked", impact: FaultImpact::Victims, targets_leader: true }
    }

    fn may_crash_nodes(&self) -> bool {
        false
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        _rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let victim = scope.victims[0];
        cluster.network().firewall(Host::Node(victim)).block_port(Some(PEER_PORT))?;
        self.victim = Some(victim);
        Ok(InstalledFault::new(format!("n{victim} drops packets for port {PEER_PORT}")))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let victim = self.victim.ok_or("the fault is not installed")?;
        let probe = cluster.probe();
        let mut others = cluster.all_nodes().into_iter().filter(|node| *node != victim);
        if !others.any(|other| probe.considers_alive(other, victim) == Some(false)) {
            return Err(format!("n{victim} is not yet considered dead"));
        }
        if probe.is_ready(victim) {
            Err(format!("n{victim} is still ready"))
        } else {
            Ok(format!("n{victim} is considered dead, and is not ready"))
        }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let Some(victim) = self.victim.take() else { return Ok(()) };
        cluster.network().firewall(Host::Node(victim)).block_port(None)
    }
}
