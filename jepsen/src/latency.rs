//! Computes the Rust client's acknowledgement latencies from a history: before, during and after
//! the fault phase.
//!
//! A victim is a node that a fault targets. Clients that were connected to a victim had to fail
//! over, and are reported separately. The latencies do not affect the verdict.

use std::fmt;

use checkers::{FaultPhase, History, OpKind, OpTransport, OpValue};
use serde::Serialize;

/// The acknowledgement latencies of a run, by phase.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PhaseLatencies {
    /// Sends acknowledged before the first fault.
    pub before: LatencySummary,
    /// Sends during the fault phase through a node that was not a victim.
    pub during: LatencySummary,
    /// Sends during the fault phase by clients that were connected to a victim, or that were not
    /// connected at all.
    pub displaced: LatencySummary,
    /// Sends invoked after the last fault was healed.
    pub after: LatencySummary,
    /// The number of failed or indeterminate sends.
    pub unacknowledged: u64,
}

/// A summary of acknowledgement latencies.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LatencySummary {
    /// The number of samples.
    pub count: usize,
    /// The 99th percentile, in milliseconds.
    pub p99_ms: f64,
    /// The maximum, in milliseconds.
    pub longest_ms: f64,
}

/// Sorts `samples` and returns a percentile (nearest rank), or `None` if there are none.
pub(crate) fn percentile<T: Ord + Copy>(samples: &mut [T], percent: usize) -> Option<T> {
    samples.sort_unstable();
    samples.get((samples.len() * percent).div_ceil(100).saturating_sub(1)).copied()
}

impl LatencySummary {
    fn from_samples(mut times_ns: Vec<u64>) -> Self {
        let count = times_ns.len();
        let mut ms = |percent| percentile(&mut times_ns, percent).unwrap_or_default() as f64 / 1e6;
        Self { count, p99_ms: ms(99), longest_ms: ms(100) }
    }
}

impl PhaseLatencies {
    /// Computes the latencies from a history. Excludes external clients, which have their own retry
    /// logic.
    #[must_use]
    pub fn from_history(history: &History) -> Self {
        let faults = || history.ops.iter().filter(|op| matches!(op.value, OpValue::Fault { .. }));
        let start = faults().next().map_or(u64::MAX, |op| op.time);
        let end = faults().next_back().map_or(u64::MAX, |op| op.time);
        let mut before: Vec<u64> = Vec::new();
        let mut during: Vec<u64> = Vec::new();
        let mut displaced: Vec<u64> = Vec::new();
        let mut after: Vec<u64> = Vec::new();
        let mut victims: Vec<u8> = Vec::new();
        let mut unacknowledged: u64 = 0;
        for op in &history.ops {
            match &op.value {
                // When a fault is installed, the op's `detail` is a JSON list of the nodes that are
                // victims for that fault period.
                OpValue::Fault { detail, phase: FaultPhase::Install, .. } => {
                    victims = serde_json::from_str(detail).unwrap_or_default();
                }
                OpValue::Send { .. }
                    if op.transport != OpTransport::Text && op.kind == OpKind::Ok =>
                {
                    let invocation = history.paired_op(op).unwrap_or(op);
                    let must_fail_over = |node: u8| node == 0 || victims.contains(&node);
                    let latencies = if op.time < start {
                        &mut before
                    } else if invocation.time > end {
                        &mut after
                    } else if must_fail_over(invocation.node) || must_fail_over(op.node) {
                        &mut displaced
                    } else {
                        &mut during
                    };
                    latencies.push(op.time.saturating_sub(invocation.time));
                }
                OpValue::Send { .. }
                    if op.transport != OpTransport::Text && op.kind != OpKind::Invoke =>
                {
                    unacknowledged += 1;
                }
                _ => {}
            }
        }
        let [before, during, displaced, after] =
            [before, during, displaced, after].map(LatencySummary::from_samples);
        Self { before, during, displaced, after, unacknowledged }
    }
}

impl fmt::Display for LatencySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1}, {:.0} ms", self.p99_ms, self.longest_ms)
    }
}

impl fmt::Display for PhaseLatencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { before, during, displaced, after, unacknowledged } = self;
        write!(
            f,
            "acknowledgement latency (p99, max): {before} before faults; {during} during \
             faults, {displaced} if connected to a victim; {after} after faults; \
             {unacknowledged} sends not acknowledged"
        )
    }
}

#[cfg(test)]
mod tests {
    use checkers::Recorder;

    use super::*;

    const MS: u64 = 1_000_000;

    /// Records a send invoked at `at` ms on `nodes[0]` and completed `took` ms later on `nodes[1]`.
    fn send(recorder: &Recorder, process: u32, at: u64, took: u64, nodes: [u8; 2], kind: OpKind) {
        let conv = recorder.conversation("c");
        let device = recorder.device("anna", "1");
        let value = |seq| OpValue::Send {
            conv,
            device,
            order: 1,
            hash: 1,
            seq,
            duplicate: false,
            error: None,
        };
        recorder.record(at * MS, process, OpKind::Invoke, nodes[0], OpTransport::Quic, value(0));
        recorder.record((at + took) * MS, process, kind, nodes[1], OpTransport::Quic, value(1));
    }

    #[test]
    fn clients_of_victims_are_reported_separately() {
        let recorder = Recorder::new();
        send(&recorder, 1, 10, 5, [1, 1], OpKind::Ok);
        recorder.record_fault(100 * MS, "isolate-one", "[1]", FaultPhase::Install, true);
        // Invoked before the fault but acknowledged during it.
        send(&recorder, 2, 90, 70, [2, 2], OpKind::Ok);
        send(&recorder, 3, 110, 900, [1, 3], OpKind::Ok);
        send(&recorder, 4, 120, 800, [0, 3], OpKind::Ok);
        send(&recorder, 5, 130, 10, [3, 3], OpKind::Info);
        recorder.record_fault(2000 * MS, "isolate-one", "", FaultPhase::Healed, true);
        send(&recorder, 6, 2001, 7, [1, 1], OpKind::Ok);
        let latencies = PhaseLatencies::from_history(&recorder.finish());
        let count_and_max = |summary: &LatencySummary| (summary.count, summary.longest_ms);
        assert_eq!(count_and_max(&latencies.before), (1, 5.0));
        assert_eq!(count_and_max(&latencies.during), (1, 70.0));
        assert_eq!(count_and_max(&latencies.displaced), (2, 900.0));
        assert_eq!(count_and_max(&latencies.after), (1, 7.0));
        assert_eq!(latencies.unacknowledged, 1);
    }

    #[test]
    fn p99_excludes_the_slowest_of_100_samples() {
        let times: Vec<u64> = (1..=100).map(|ms| ms * MS).collect();
        let summary = LatencySummary { count: 100, p99_ms: 99.0, longest_ms: 100.0 };
        assert_eq!(LatencySummary::from_samples(times), summary);
        assert_eq!(
            LatencySummary::from_samples(Vec::new()),
            LatencySummary { count: 0, p99_ms: 0.0, longest_ms: 0.0 }
        );
    }
}
