//! Generates the demo's fault schedule deterministically from a seed.

use std::time::Duration;

use common::random::{DurationRange, duration_between, seeded_rng};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

/// A kind of fault. The names appear in the JSON verdict and must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// SIGKILL, followed by a restart on the same data.
    Kill,
    /// Silently drops all traffic to and from the other nodes, until healed.
    Partition,
}

impl FaultKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            FaultKind::Kill => "kill",
            FaultKind::Partition => "partition",
        }
    }
}

/// The node that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    /// The node that leads the most shards, where a fault has the largest impact.
    BusiestLeader,
    /// The node with this index.
    Node(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PlannedFault {
    /// Fault-free time before the fault.
    pub(crate) pause: Duration,
    pub(crate) kind: FaultKind,
    pub(crate) target: FaultTarget,
    /// How long the node stays dead or partitioned.
    pub(crate) duration: Duration,
}

/// Time that must remain after a fault, to heal it and to observe the sends that follow.
const RECOVERY_TIME: Duration = Duration::from_millis(1500);
/// Range of a fault's duration. Nodes declare a peer dead after 400 ms, so a shorter fault might go
/// unnoticed.
const DURATION: DurationRange = DurationRange { low_ms: 1500, high_ms: 3000 };
/// Range of the pause between faults.
///
/// The demo measures how long sends stall because of each fault, and includes the sends that start
/// up to 2 s after the fault ends. The pause is longer than 2 s, so that this measurement ends
/// before the next fault begins.
const PAUSE: DurationRange = DurationRange { low_ms: 2200, high_ms: 3500 };
/// Range of the pause before the first fault, in which the bots start sending.
const FIRST_PAUSE: DurationRange = DurationRange { low_ms: 1000, high_ms: 1600 };
/// The shortest run time that is long enough for one fault, whatever the seed.
pub(crate) const RUN_TIME_MIN: Duration = Duration::from_secs(5);

/// An endless sequence of faults.
pub(crate) struct FaultSchedule {
    rng: ChaCha8Rng,
    generated: u64,
}

impl FaultSchedule {
    pub(crate) fn new(seed: u64) -> FaultSchedule {
        FaultSchedule { rng: seeded_rng(seed, 1), generated: 0 }
    }

    /// Returns the next fault. Kills and partitions alternate. The first of each kind hits the
    /// busiest leader; later ones may hit any node.
    pub(crate) fn next_fault(&mut self, nodes: usize) -> PlannedFault {
        let range = if self.generated == 0 { FIRST_PAUSE } else { PAUSE };
        let pause = duration_between(&mut self.rng, range);
        let kind =
            if self.generated.is_multiple_of(2) { FaultKind::Kill } else { FaultKind::Partition };
        let index = self.rng.random_range(0..nodes);
        let busiest = self.generated < 2 || self.rng.random_ratio(2, 3);
        let target = if busiest { FaultTarget::BusiestLeader } else { FaultTarget::Node(index) };
        let duration = duration_between(&mut self.rng, DURATION);
        self.generated += 1;
        PlannedFault { pause, kind, target, duration }
    }
}

impl PlannedFault {
    /// Fits the fault into the `remaining` run time, shortening it if needed. Returns `None` if
    /// even the shortest fault does not fit.
    pub(crate) fn fit_within(mut self, remaining: Duration) -> Option<PlannedFault> {
        let available = remaining.checked_sub(self.pause + RECOVERY_TIME)?;
        if available < Duration::from_millis(DURATION.low_ms) {
            return None;
        }
        self.duration = self.duration.min(available);
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_schedule() {
        let faults = |seed| {
            let mut schedule = FaultSchedule::new(seed);
            (0..20).map(|_| schedule.next_fault(3)).collect::<Vec<_>>()
        };
        assert_eq!(faults(5), faults(5));
        assert_ne!(faults(5), faults(6));
    }

    #[test]
    fn shortest_run_fits_a_kill_and_thirty_seconds_fit_both_kinds() {
        for seed in 0..200 {
            let faults = |total: u64| {
                let mut schedule = FaultSchedule::new(seed);
                let mut remaining = Duration::from_secs(total);
                let mut kinds = Vec::new();
                while let Some(fault) = schedule.next_fault(3).fit_within(remaining) {
                    kinds.push(fault.kind);
                    remaining -= fault.pause + fault.duration;
                }
                kinds
            };
            assert_eq!(faults(RUN_TIME_MIN.as_secs()), [FaultKind::Kill], "seed {seed}");
            assert_eq!(faults(8).first(), Some(&FaultKind::Kill), "seed {seed}");
            let both = faults(30);
            assert!(
                both.contains(&FaultKind::Partition) && both.len() >= 4,
                "seed {seed}: {both:?}"
            );
        }
    }

    #[test]
    fn fault_is_shortened_or_skipped_when_time_runs_out() {
        let fault = PlannedFault {
            pause: Duration::from_secs(2),
            kind: FaultKind::Kill,
            target: FaultTarget::BusiestLeader,
            duration: Duration::from_secs(3),
        };
        assert_eq!(fault.fit_within(Duration::from_secs(4)), None);
        let fitted = fault.fit_within(Duration::from_millis(5500)).expect("a shortened fault fits");
        assert_eq!(fitted.duration, Duration::from_secs(2));
    }
}
