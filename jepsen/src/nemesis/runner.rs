//! Executes a fault schedule against a cluster and reports the progress of every fault.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::cluster::{Cluster, HarnessError, now_ns, poll_until, sleep};
use crate::rng::SeededRng;

use super::schedule::{Schedule, ScheduleAction, ScheduleMode, ScheduleOptions, Victims};
use super::{Fault, FaultScope};

/// How long to wait for a fault to take effect before the schedule continues. The runner checks for
/// the effect again before it heals the fault.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time allowed for all nodes to be ready between periods. A timeout is reported as an event.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(45);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NemesisPhase {
    /// The fault is being installed.
    Install,
    /// The fault is installed and its effect was observed.
    Installed,
    /// The fault was installed, but no effect was observed.
    Indeterminate,
    /// The fault could not be installed.
    Skipped,
    /// The fault is being healed.
    Heal,
    /// The fault is healed.
    Healed,
}

/// An event reported by the nemesis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NemesisEvent {
    /// The time in nanoseconds of the monotonic clock.
    pub at_ns: u64,
    /// The fault's name, or `settle` for the wait between periods, `heal-all` for the final
    /// healing, or `end` for a node that exited on its own.
    pub fault: &'static str,
    /// The phase that the fault entered.
    pub phase: NemesisPhase,
    /// The targets, parameters, evidence or reason for skipping.
    pub detail: String,
}

/// Counts how many times each fault reached each phase.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NemesisSummary {
    /// The counts by fault name and phase.
    pub counts: BTreeMap<(&'static str, NemesisPhase), u32>,
}

/// Injects and heals faults according to a schedule.
pub struct Nemesis {
    faults: Vec<Box<dyn Fault>>,
    schedule: Schedule,
    /// For each installed fault, its description and whether its effect was observed.
    active: BTreeMap<usize, (String, bool)>,
    period_victims: PeriodVictims,
    summary: NemesisSummary,
}

impl Nemesis {
    /// Creates a nemesis with the schedule that `seed` determines.
    #[must_use]
    pub fn new(
        seed: u64,
        faults: Vec<Box<dyn Fault>>,
        mode: ScheduleMode,
        options: &ScheduleOptions,
    ) -> Self {
        let specs: Vec<_> = faults.iter().map(|fault| fault.spec()).collect();
        let schedule = Schedule::generate(seed, &specs, mode, options);
        Self {
            faults,
            schedule,
            active: BTreeMap::new(),
            period_victims: PeriodVictims::default(),
            summary: NemesisSummary::default(),
        }
    }

    /// Returns the schedule.
    #[must_use]
    pub fn schedule(&self) -> &Schedule {
        &self.schedule
    }

    /// Executes the schedule until it ends or `stop` is set, then heals all faults and verifies
    /// that none remains. Skipped faults and node exits are reported to `on_event` and do not stop
    /// the run.
    ///
    /// # Errors
    /// If a fault cannot be healed.
    pub fn run(
        mut self,
        cluster: &mut Cluster,
        stop: &AtomicBool,
        on_event: &mut dyn FnMut(NemesisEvent),
    ) -> Result<NemesisSummary, HarnessError> {
        let started = now_ns();
        let mut delay = Duration::ZERO;
        for (at, action) in std::mem::take(&mut self.schedule.steps) {
            while Duration::from_nanos(now_ns() - started) < at + delay
                && !stop.load(Ordering::Relaxed)
            {
                sleep(STOP_POLL_INTERVAL);
            }
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let before = now_ns();
            self.execute(action, cluster, on_event)?;
            // If this step was slow, postpone all later steps by the extra time, so that no period
            // is cut short.
            delay += Duration::from_nanos(now_ns() - before).saturating_sub(VERIFY_TIMEOUT);
        }
        self.heal_all(cluster, on_event)
    }

    fn execute(
        &mut self,
        action: ScheduleAction,
        cluster: &mut Cluster,
        on_event: &mut dyn FnMut(NemesisEvent),
    ) -> Result<(), HarnessError> {
        match action {
            ScheduleAction::Settle => {
                self.period_victims = PeriodVictims::default();
                self.settle(cluster, on_event);
            }
            ScheduleAction::Install { fault, victims, seed } => {
                self.install(fault, &victims, seed, cluster, on_event);
            }
            ScheduleAction::Heal { fault } => self.heal(fault, cluster, on_event)?,
        }
        for exit in cluster.collect_exits() {
            let detail =
                format!("n{} exited on its own, {}: {}", exit.node, exit.status, exit.log_tail);
            self.emit(on_event, "end", NemesisPhase::Installed, detail);
        }
        Ok(())
    }

    fn emit(
        &mut self,
        on_event: &mut dyn FnMut(NemesisEvent),
        fault: &'static str,
        phase: NemesisPhase,
        detail: String,
    ) {
        if !matches!(fault, "end" | "settle" | "heal-all") {
            *self.summary.counts.entry((fault, phase)).or_default() += 1;
        }
        on_event(NemesisEvent { at_ns: now_ns(), fault, phase, detail });
    }

    fn settle(&mut self, cluster: &mut Cluster, on_event: &mut dyn FnMut(NemesisEvent)) {
        if !self.active.is_empty() {
            return;
        }
        if let Err(error) = cluster.wait_ready(SETTLE_TIMEOUT) {
            self.emit(on_event, "settle", NemesisPhase::Indeterminate, error.to_string());
        }
    }

    fn install(
        &mut self,
        index: usize,
        victims: &Victims,
        seed: u64,
        cluster: &mut Cluster,
        on_event: &mut dyn FnMut(NemesisEvent),
    ) {
        let name = self.faults[index].spec().name;
        let scope = FaultScope {
            victims: self.period_victims.resolve(victims, || cluster.busiest_leader()),
        };
        self.emit(on_event, name, NemesisPhase::Install, format!("{:?}", scope.victims));
        let fault = &mut self.faults[index];
        match fault.install(cluster, &mut SeededRng::new(seed, 1), &scope) {
            Err(skipped) => self.emit(on_event, name, NemesisPhase::Skipped, skipped.reason),
            Ok(installed) => {
                let evidence =
                    poll_until(VERIFY_TIMEOUT, POLL_INTERVAL, || fault.verify(cluster).ok());
                if let Some(evidence) = &evidence {
                    let detail = format!("{}: {evidence}", installed.detail);
                    self.emit(on_event, name, NemesisPhase::Installed, detail);
                }
                self.active.insert(index, (installed.detail, evidence.is_some()));
            }
        }
    }

    fn heal(
        &mut self,
        index: usize,
        cluster: &mut Cluster,
        on_event: &mut dyn FnMut(NemesisEvent),
    ) -> Result<(), HarnessError> {
        let Some((detail, verified)) = self.active.remove(&index) else { return Ok(()) };
        let fault = &mut self.faults[index];
        let name = fault.spec().name;
        if !verified {
            let (phase, reason) = match fault.verify(cluster) {
                Ok(verified) => (NemesisPhase::Installed, verified),
                Err(reason) => (NemesisPhase::Indeterminate, reason),
            };
            self.emit(on_event, name, phase, format!("{detail}: {reason}"));
        }
        self.emit(on_event, name, NemesisPhase::Heal, String::new());
        self.faults[index].heal(cluster).map_err(|error| error.with_context(name))?;
        self.emit(on_event, name, NemesisPhase::Healed, String::new());
        Ok(())
    }

    fn heal_all(
        mut self,
        cluster: &mut Cluster,
        on_event: &mut dyn FnMut(NemesisEvent),
    ) -> Result<NemesisSummary, HarnessError> {
        let active: Vec<usize> = self.active.keys().copied().collect();
        for index in active {
            self.heal(index, cluster, on_event)?;
        }
        self.emit(on_event, "heal-all", NemesisPhase::Heal, String::new());
        cluster.heal()?;
        self.emit(on_event, "heal-all", NemesisPhase::Healed, String::new());
        Ok(self.summary)
    }
}

/// The victims of the current period: the nodes that its faults may take down.
///
/// If the faults target the leader, the leader is looked up only once per period. A second lookup
/// would be unsafe, because the first fault makes another node the leader. If the second fault
/// targeted that new leader, two of three nodes would be down.
#[derive(Debug, Default)]
struct PeriodVictims(Option<Vec<u8>>);

impl PeriodVictims {
    fn resolve(
        &mut self,
        victims: &Victims,
        busiest_leader: impl FnOnce() -> Option<u8>,
    ) -> Vec<u8> {
        let find = || {
            let mut nodes = victims.nodes.clone();
            if victims.targets_leader
                && let Some(leader) = busiest_leader()
            {
                match nodes.iter().position(|node| *node == leader) {
                    Some(position) => nodes.swap(0, position),
                    None => nodes[0] = leader,
                }
            }
            nodes
        };
        self.0.get_or_insert_with(find).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_is_resolved_once_per_period() {
        let victims = Victims { nodes: vec![2], targets_leader: true };
        let mut period = PeriodVictims::default();
        assert_eq!(period.resolve(&victims, || Some(1)), [1]);
        assert_eq!(period.resolve(&victims, || Some(3)), [1]);
        assert_eq!(
            PeriodVictims::default().resolve(&victims, || Some(3)),
            [3],
            "a new period resolves the leader again"
        );
        assert_eq!(
            PeriodVictims::default().resolve(&victims, || None),
            [2],
            "without a leader the scheduled victim is used"
        );
    }
}
