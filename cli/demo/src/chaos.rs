//! Injects the scheduled faults, and heals each one afterwards.
//!
//! However many nodes the cluster has, only one fails at a time. Two failed nodes could be a
//! majority of a shard's three replicas.

use std::{sync::Arc, time::Duration};

use common::exit::Failure;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    clock::DemoClock,
    cluster::DemoCluster,
    dashboard::{Dashboard, NodeState},
    schedule::{FaultKind, FaultSchedule, FaultTarget, PlannedFault},
};

/// The other nodes must detect a partition within this time. Their failure detector's timeout is
/// 400 ms.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to retry toggling a partition. The request normally returns at once, but a node that
/// was just killed externally has to restart first.
const TOGGLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct FaultInjector {
    pub(crate) cluster: Arc<DemoCluster>,
    pub(crate) dashboard: Arc<Mutex<Dashboard>>,
    pub(crate) clock: DemoClock,
    pub(crate) schedule: FaultSchedule,
}

impl FaultInjector {
    /// Injects faults until `until` or until `stop` is cancelled. All faults are healed when it
    /// returns `Ok`.
    pub(crate) async fn run(
        &mut self,
        until: Instant,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        while !stop.is_cancelled() {
            let remaining = until.saturating_duration_since(Instant::now());
            let Some(planned) = self.schedule.next_fault(self.cluster.len()).fit_within(remaining)
            else {
                break;
            };
            if stop.run_until_cancelled(sleep(planned.pause)).await.is_some() {
                self.inject(planned, stop).await?;
            }
        }
        stop.run_until_cancelled(tokio::time::sleep_until(until)).await;
        Ok(())
    }

    async fn inject(&self, planned: PlannedFault, stop: &CancellationToken) -> Result<(), Failure> {
        let index = match planned.target {
            FaultTarget::BusiestLeader => self.cluster.busiest_leader(),
            FaultTarget::Node(index) => index,
        };
        // Skip a node that is already down and being restarted.
        if self.cluster.state(index) != NodeState::Serving {
            return Ok(());
        }
        let Some(fault) = self.dashboard.lock().start_fault(planned.kind, index, self.clock.now())
        else {
            return Ok(());
        };
        match planned.kind {
            FaultKind::Kill => self.kill_and_restart(index, fault, planned.duration, stop).await?,
            FaultKind::Partition => {
                self.partition_and_heal(index, fault, planned.duration, stop).await?
            }
        }
        self.dashboard.lock().end_fault(fault, self.clock.now());
        Ok(())
    }

    async fn kill_and_restart(
        &self,
        index: usize,
        fault: usize,
        duration: Duration,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        if self.cluster.kill(index).await {
            self.dashboard.lock().mark_fault_effective(fault);
        }
        stop.run_until_cancelled(sleep(duration)).await;
        self.cluster.restart(index).await
    }

    async fn partition_and_heal(
        &self,
        index: usize,
        fault: usize,
        duration: Duration,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        self.set_partitioned(index, true).await?;
        let heal_at = Instant::now() + duration;
        let detected = timeout(DETECTION_TIMEOUT, async {
            while !self.cluster.is_seen_as_down(index).await {
                sleep(POLL_INTERVAL).await;
            }
        });
        // The fault took effect if the other nodes detected the partition. It also counts if the
        // node was killed from outside the demo in the meantime, because a dead node is cut off
        // from the others too.
        if detected.await.is_ok() || self.cluster.state(index) != NodeState::Partitioned {
            self.dashboard.lock().mark_fault_effective(fault);
        }
        stop.run_until_cancelled(tokio::time::sleep_until(heal_at)).await;
        self.set_partitioned(index, false).await
    }

    async fn set_partitioned(&self, index: usize, partitioned: bool) -> Result<(), Failure> {
        let deadline = Instant::now() + TOGGLE_TIMEOUT;
        loop {
            match self.cluster.set_partitioned(index, partitioned).await {
                Ok(()) => return Ok(()),
                // The request to heal the partition failed because the node has died. There is
                // nothing left to heal, because the node restarts without the partition.
                Err(_) if !partitioned && self.cluster.state(index) != NodeState::Partitioned => {
                    return Ok(());
                }
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::DemoDir;

    #[tokio::test]
    async fn node_killed_during_a_partition_needs_no_healing() {
        let dir = DemoDir::open(None, 28_600, 3, None, true).expect("a new directory");
        let dashboard = Arc::new(Mutex::new(Dashboard::new(1, true, None)));
        let clock = DemoClock::default();
        let cluster =
            DemoCluster::new(&dir, dashboard.clone(), clock.clone()).expect("three nodes");
        let injector = FaultInjector {
            cluster: Arc::new(cluster),
            dashboard,
            clock,
            schedule: FaultSchedule::new(1),
        };
        injector.dashboard.lock().nodes[0].state = NodeState::Partitioned;
        // Simulates the monitor task, which notices that the node's process has exited and marks
        // the node as dead.
        let monitor = async {
            sleep(Duration::from_millis(1500)).await;
            injector.dashboard.lock().nodes[0].state = NodeState::Dead;
        };
        let (healed, ()) = tokio::join!(injector.set_partitioned(0, false), monitor);
        assert_eq!(healed, Ok(()));
        dir.close();
    }
}
