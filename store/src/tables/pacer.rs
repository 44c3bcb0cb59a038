//! Spreads the writing of table files over time, so that it delays no request for long.
//!
//! Draining a full write buffer keeps a core busy for about 200 ms, and so does a step of a merge.
//! On a node with no core to spare, every message send takes twice as long during that time, and
//! those sends are the node's slowest 1 %. But there is no need to write the files that quickly,
//! because the next buffer takes seconds to fill.
//!
//! So the thread that writes a file works for a millisecond, and then rests (sleeps) for four. A
//! caller that waits for the result holds a [`Hurry`] guard, and the thread does not rest while any
//! such guard exists. `docs/decisions/0107-paced-table-writes.md` has the measurements.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;

/// How long a writer works between two rests.
const WORK_TIME: Duration = Duration::from_millis(1);
/// How long a writer sleeps after each millisecond of work. This limits writing to a fifth of a
/// core. That is enough: under full load on two cores, writing needs about a tenth of a core.
const REST_TIME: Duration = Duration::from_millis(4);

/// Tells the threads that write one engine's table files when to rest (sleep). Clones share their
/// state.
#[derive(Clone, Default)]
pub(super) struct Pacer(Arc<PacerState>);

#[derive(Default)]
struct PacerState {
    /// Whether writers rest at all. False for an engine without a write buffer, because its callers
    /// wait for every write.
    is_enabled: bool,
    hurries: AtomicUsize,
    rests: Mutex<Rests>,
}

#[derive(Clone, Copy, Default)]
struct Rests {
    /// When the last rest ended, on the disk's clock.
    last_end: Duration,
    total: Duration,
}

/// A guard that suspends pacing. While any such guard exists, no writer rests.
#[must_use]
pub(super) struct Hurry(Pacer);

impl Pacer {
    /// Returns a pacer that makes the threads which write table files pause regularly. A pacer from
    /// `Default` never pauses them.
    pub(super) fn enabled() -> Self {
        Self(Arc::new(PacerState { is_enabled: true, ..PacerState::default() }))
    }

    pub(super) fn hurry(&self) -> Hurry {
        self.0.hurries.fetch_add(1, Relaxed);
        Hurry(self.clone())
    }

    /// Returns whether writers rest at present.
    pub(super) fn is_pacing(&self) -> bool {
        self.0.is_enabled && self.0.hurries.load(Relaxed) == 0
    }

    /// Lets the calling thread sleep, if it has worked for long enough. A writer calls this after each block.
    pub(super) fn rest_if_due(&self, now: impl Fn() -> Duration, sleep: impl FnOnce(Duration)) {
        if !self.is_pacing() {
            return;
        }
        let started = now();
        if started < self.0.rests.lock().last_end + WORK_TIME {
            return;
        }
        sleep(REST_TIME);
        // Read the clock again instead of assuming when the sleep ended. On a busy node the thread
        // wakes late, and that delay must not shorten its next period of work.
        let mut rests = self.0.rests.lock();
        rests.last_end = now();
        rests.total = rests.total + rests.last_end.saturating_sub(started);
    }

    /// Returns how long writers have rested since the engine was opened.
    pub(super) fn time_rested(&self) -> Duration {
        self.0.rests.lock().total
    }
}

impl Drop for Hurry {
    fn drop(&mut self) {
        self.0.0.hurries.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns how many milliseconds it takes to do 100 ms of work, if each sleep overruns by
    /// `late`.
    fn time_for_work(pacer: &Pacer, late: Duration) -> u128 {
        let started = Duration::from_secs(1);
        let now = Cell::new(started);
        for _ in 0..1000 {
            pacer.rest_if_due(|| now.get(), |rest| now.set(now.get() + rest + late));
            now.set(now.get() + Duration::from_micros(100));
        }
        now.get().saturating_sub(started).as_millis()
    }

    #[test]
    fn writer_takes_a_fifth_of_the_time_unless_somebody_is_in_a_hurry() {
        let pacer = Pacer::enabled();
        let (first, second) = (pacer.hurry(), pacer.hurry());
        drop(first);
        assert_eq!(time_for_work(&pacer, Duration::ZERO), 100);
        drop(second);
        assert_eq!(time_for_work(&pacer, Duration::ZERO), 500);
        assert_eq!(pacer.time_rested(), Duration::from_millis(400));
        assert_eq!(time_for_work(&Pacer::default(), Duration::ZERO), 100);
    }

    #[test]
    fn writer_that_wakes_late_rests_no_more_often() {
        assert_eq!(time_for_work(&Pacer::enabled(), Duration::from_millis(2)), 700);
    }
}
