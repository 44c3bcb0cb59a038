//! Records when a group's recent entries became durable and were applied, so that operators can
//! trace a message's latency. The clock is read once per batch, and the times are only used for
//! diagnostics.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use parking_lot::Mutex;

use crate::Clock;

/// The maximum number of persisted batches, and of applied batches, whose times are kept. For a
/// busy group, they take 160 KiB.
const HISTORY_BATCHES_MAX: usize = 4096;

/// The timestamps of one group's recent batches.
pub(crate) struct EntryTimes {
    clock: Arc<dyn Clock>,
    batches: Mutex<BatchHistory>,
}

/// All times are in microseconds since the Unix epoch.
#[derive(Default)]
struct BatchHistory {
    /// Index ranges, each with the time at which it became durable.
    persisted: VecDeque<(Range<u64>, u64)>,
    /// The time at which applying each batch started, with its last index.
    applied: VecDeque<(u64, u64)>,
}

impl EntryTimes {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, batches: Mutex::default() }
    }

    /// Records that `entries` have just become durable.
    pub(crate) fn record_persisted(&self, entries: Range<u64>) {
        let now = self.clock.now_us();
        push_bounded(&mut self.batches.lock().persisted, (entries, now));
    }

    /// Records that the entries up to `last` are about to be applied.
    pub(crate) fn record_applying(&self, last: u64) {
        let now = self.clock.now_us();
        push_bounded(&mut self.batches.lock().applied, (now, last));
    }

    /// Finds the batch that was being applied at `applied_us`, and returns the time at which its
    /// last entry became durable.
    pub(crate) fn persisted_at(&self, applied_us: u64) -> Option<u64> {
        let batches = self.batches.lock();
        let (_, last) = batches.applied.iter().rev().find(|(since, _)| *since <= applied_us)?;
        // Search newest first: an earlier leader may have written a different entry at that index.
        let written = batches.persisted.iter().rev().find(|(entries, _)| entries.contains(last));
        written.map(|(_, at)| *at)
    }
}

fn push_bounded<T>(batches: &mut VecDeque<T>, batch: T) {
    if batches.len() == HISTORY_BATCHES_MAX {
        batches.pop_front();
    }
    batches.push_back(batch);
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Returns 1, 2, 3 … milliseconds on successive calls.
    #[derive(Default)]
    struct CountingClock(AtomicU64);

    impl Clock for CountingClock {
        fn now_ms(&self) -> u64 {
            self.0.fetch_add(1, Ordering::Relaxed) + 1
        }
    }

    #[test]
    fn apply_time_maps_to_persist_time() {
        let times = EntryTimes::new(Arc::new(CountingClock::default()));
        times.record_persisted(0..3);
        times.record_applying(1);
        times.record_persisted(3..5);
        times.record_persisted(4..6);
        times.record_applying(4);
        times.record_applying(6);
        assert_eq!(times.persisted_at(1999), None, "nothing was applied by then");
        assert_eq!(times.persisted_at(2500), Some(1000));
        assert_eq!(times.persisted_at(5000), Some(4000), "the newest write of an index counts");
        assert_eq!(times.persisted_at(6000), None, "applied, but not yet durable locally");
        times.record_persisted(6..7);
        assert_eq!(times.persisted_at(6000), Some(7000));
    }

    #[test]
    fn evicted_batches_have_no_time() {
        let times = EntryTimes::new(Arc::new(CountingClock::default()));
        for index in 0..=HISTORY_BATCHES_MAX as u64 {
            times.record_persisted(index..index + 1);
            times.record_applying(index);
        }
        assert_eq!(times.batches.lock().persisted.len(), HISTORY_BATCHES_MAX);
        assert_eq!(times.persisted_at(2000), None, "the first batch was evicted");
        assert_eq!(times.persisted_at(4000), Some(3000));
    }
}
