//! Process faults: SIGKILL, power loss, SIGSTOP and the cgroup freezer.

use crate::cluster::{Cluster, HarnessError};
use crate::nemesis::schedule::FaultSpec;
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::rng::SeededRng;

use super::{Target, format_nodes};

/// How a node is taken down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum CrashKind {
    /// SIGKILL. Unsynced writes survive in the page cache.
    Kill,
    /// SIGKILL and a power cut of the disk. Unsynced writes are lost.
    PowerLoss,
    /// SIGSTOP.
    Pause,
    /// The cgroup freezer.
    Freeze,
}

/// Takes nodes down until the fault is healed.
#[derive(Debug)]
pub(in crate::nemesis) struct CrashFault {
    name: &'static str,
    kind: CrashKind,
    target: Target,
    affected: Vec<u8>,
}

impl CrashFault {
    pub(in crate::nemesis) fn new(name: &'static str, kind: CrashKind, target: Target) -> Self {
        Self { name, kind, target, affected: Vec::new() }
    }
}

impl Fault for CrashFault {
    fn spec(&self) -> FaultSpec {
        self.target.spec(self.name)
    }

    fn may_crash_nodes(&self) -> bool {
        self.kind == CrashKind::PowerLoss
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let nodes = self.target.choose(cluster, rng, scope)?;
        let mut detail = format_nodes(&nodes);
        match self.kind {
            CrashKind::Kill => drop(cluster.kill_all(&nodes)?),
            CrashKind::PowerLoss => {
                if !nodes.iter().all(|node| cluster.node(*node).disk.is_image()) {
                    return Err(SkippedFault::new("the node's disk is not a loop image"));
                }
                let took = cluster.power_loss(&nodes)?;
                detail += &format!(" within {} µs", took.as_micros());
            }
            CrashKind::Pause => {
                for node in &nodes {
                    cluster.pause(*node)?;
                }
            }
            CrashKind::Freeze => {
                for node in &nodes {
                    cluster.node(*node).cgroups.freeze(true)?;
                }
            }
        }
        self.affected = nodes;
        Ok(InstalledFault::new(detail))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let probe = cluster.probe();
        for id in &self.affected {
            let node = cluster.node(*id);
            let is_down = match self.kind {
                CrashKind::Kill => !cluster.is_running(*id),
                CrashKind::PowerLoss => !cluster.is_running(*id) && !node.disk.is_usable(),
                CrashKind::Pause => {
                    let (stopped, all) = node.count_threads_in_state('T');
                    all > 0 && stopped == all
                }
                CrashKind::Freeze => node.cgroups.is_frozen().unwrap_or(false),
            };
            if !is_down {
                return Err(format!("n{id} is still running"));
            }
            // Probe only nodes that were killed. A request to a dead node fails immediately, but a
            // request to a paused node would have to time out.
            if matches!(self.kind, CrashKind::Kill | CrashKind::PowerLoss) && probe.is_alive(*id) {
                return Err(format!("n{id} still responds"));
            }
        }
        let others = cluster.all_nodes().into_iter().filter(|node| !self.affected.contains(node));
        let noticed = others.filter(|node| {
            self.affected
                .iter()
                .all(|affected| probe.considers_alive(*node, *affected) == Some(false))
        });
        let state = match self.kind {
            CrashKind::Kill | CrashKind::PowerLoss => "gone",
            CrashKind::Pause | CrashKind::Freeze => "paused",
        };
        Ok(format!(
            "{} {state}, considered dead by {} others",
            self.affected.len(),
            noticed.count()
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        for node in std::mem::take(&mut self.affected) {
            match self.kind {
                CrashKind::Kill | CrashKind::PowerLoss => cluster.start(node)?,
                CrashKind::Pause => cluster.resume(node)?,
                CrashKind::Freeze => cluster.node(node).cgroups.freeze(false)?,
            }
        }
        Ok(())
    }
}
