//! Counts deliveries per message, to detect when a message has reached every member of a group.

use std::collections::BTreeMap;

use tokio::time::Instant;

/// Maximum number of messages that are tracked at once. Beyond that, the oldest is dropped. Without
/// a limit, one disconnected member would make the map grow without bound.
const TRACKED_MAX: usize = 65_536;

/// Delivery counts of the messages in flight, keyed by their scheduled send time.
pub(super) struct ArrivalTracker {
    members: u32,
    counts: BTreeMap<Instant, u32>,
    completed: u64,
}

impl ArrivalTracker {
    /// Creates a tracker for a group with `members` receivers.
    pub(super) fn new(members: u32) -> ArrivalTracker {
        assert!(members > 0, "the group needs at least one receiver");
        ArrivalTracker { members, counts: BTreeMap::new(), completed: 0 }
    }

    /// Records one delivery. Returns whether the message has now reached every member.
    pub(super) fn record(&mut self, scheduled_at: Instant) -> bool {
        let count = self.counts.entry(scheduled_at).or_default();
        *count += 1;
        let is_last = *count == self.members;
        if is_last {
            self.completed += 1;
            self.counts.remove(&scheduled_at);
        } else if self.counts.len() > TRACKED_MAX {
            self.counts.pop_first();
        }
        is_last
    }

    /// Returns the number of messages that have reached every member.
    pub(super) fn completed(&self) -> u64 {
        self.completed
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn last_arrival_of_each_message_is_reported_once() {
        let mut arrivals = ArrivalTracker::new(3);
        let one = Instant::now();
        let other = Instant::now() + Duration::from_millis(1);
        let is_last: Vec<bool> =
            [one, other, one, one, other, other].map(|at| arrivals.record(at)).into();
        assert_eq!(is_last, [false, false, false, true, false, true]);
        assert_eq!(arrivals.completed(), 2);
        assert!(arrivals.counts.is_empty(), "completed messages are no longer tracked");
    }

    #[test]
    fn incomplete_messages_are_eventually_dropped() {
        let mut arrivals = ArrivalTracker::new(2);
        let start = Instant::now();
        for n in 0..2 * TRACKED_MAX as u64 {
            assert!(!arrivals.record(start + Duration::from_nanos(n)));
        }
        assert!(arrivals.counts.len() <= TRACKED_MAX);
    }
}
