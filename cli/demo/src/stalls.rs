//! Measures how long sends stalled around each fault. The caller supplies all times.
//!
//! A fault's stall is the longest acknowledgement latency among the sends that were in flight
//! during the fault or started within [`GRACE_PERIOD`] of its end.

use std::time::Duration;

/// A send that starts within this time after the end of a fault still counts towards that fault's
/// stall.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The stalls of all faults of a run. Times are relative to the start of the run.
#[derive(Debug, Default)]
pub(crate) struct StallTracker {
    windows: Vec<FaultWindow>,
}

#[derive(Debug)]
struct FaultWindow {
    started: Duration,
    ended: Option<Duration>,
    longest: Duration,
}

impl StallTracker {
    /// Records the start of a fault, and returns its number.
    pub(crate) fn start_fault(&mut self, at: Duration) -> usize {
        self.windows.push(FaultWindow { started: at, ended: None, longest: Duration::ZERO });
        self.windows.len() - 1
    }

    /// Records the end of a fault: the partition is healed, or the node is serving again.
    pub(crate) fn end_fault(&mut self, fault: usize, at: Duration) {
        self.windows[fault].ended = Some(at);
    }

    /// Records a send that ran from `started` to `completed`.
    pub(crate) fn record_send(&mut self, started: Duration, completed: Duration) {
        for window in self.windows.iter_mut().rev() {
            // Faults are sequential. If a send started too late to count for this fault, it is too
            // late for all earlier faults as well.
            if window.ended.is_some_and(|ended| started > ended + GRACE_PERIOD) {
                break;
            }
            if completed >= window.started {
                window.longest = window.longest.max(completed.saturating_sub(started));
            }
        }
    }

    pub(crate) fn longest(&self, fault: usize) -> Duration {
        self.windows[fault].longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn only_sends_during_or_just_after_a_fault_count() {
        let mut stalls = StallTracker::default();
        let fault = stalls.start_fault(s(10));
        stalls.record_send(s(1), s(9));
        assert_eq!(stalls.longest(fault), s(0), "completed before the fault");
        stalls.record_send(s(8), s(11));
        assert_eq!(stalls.longest(fault), s(3), "in flight when the fault started");
        stalls.end_fault(fault, s(12));
        stalls.record_send(s(14), s(18));
        assert_eq!(stalls.longest(fault), s(4), "started within two seconds after the fault");
        stalls.record_send(s(15), s(25));
        assert_eq!(stalls.longest(fault), s(4), "started after the grace period");
    }

    #[test]
    fn each_fault_has_its_own_stall() {
        let mut stalls = StallTracker::default();
        let first = stalls.start_fault(s(1));
        stalls.end_fault(first, s(2));
        let second = stalls.start_fault(s(10));
        stalls.record_send(s(10), s(16));
        assert_eq!((stalls.longest(first), stalls.longest(second)), (s(0), s(6)));
        stalls.record_send(s(1), s(12));
        assert_eq!(stalls.longest(first), s(11), "one send can stall through both faults");
    }
}
