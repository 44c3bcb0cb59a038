//! A DNS fault: the name servers stop responding, and then two nodes are paused for long enough to
//! lose their connections.

use std::time::Duration;

use crate::cluster::{Cluster, HarnessError, sleep};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

/// How long each node is paused, and also how long to wait before pausing the next one.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(in crate::nemesis) struct DnsFault {
    name: &'static str,
    silent_servers: usize,
    ignored_before: u64,
}

impl DnsFault {
    pub(in crate::nemesis) fn new(name: &'static str, silent_servers: usize) -> Self {
        Self { name, silent_servers, ignored_before: 0 }
    }
}

impl Fault for DnsFault {
    fn spec(&self) -> FaultSpec {
        FaultSpec { name: self.name, impact: FaultImpact::Exclusive, targets_leader: false }
    }

    fn may_crash_nodes(&self) -> bool {
        false
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        _scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        if !cluster.plan().peer_names {
            return Err(SkippedFault::new("the nodes have no DNS names"));
        }
        self.ignored_before = cluster.name_servers().ignored_queries();
        cluster.name_servers().silence(self.silent_servers);
        let first = *rng.pick(&cluster.all_nodes());
        let paused = [first, first % cluster.node_count() + 1];
        for node in paused {
            cluster.pause(node)?;
            sleep(PAUSE);
            cluster.resume(node)?;
            sleep(PAUSE);
        }
        let (silent, paused) = (self.silent_servers, super::format_nodes(&paused));
        Ok(InstalledFault::new(format!("{silent} of 2 name servers are silent; {paused} paused")))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        match cluster.name_servers().ignored_queries() - self.ignored_before {
            0 => Err("no node has asked a silent name server".to_owned()),
            count => Ok(format!("{count} queries were ignored")),
        }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        cluster.name_servers().silence(0);
        Ok(())
    }
}
