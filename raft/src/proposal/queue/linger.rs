//! Adaptive batching: under sustained concurrent load, the next entry lingers to collect more
//! commands.
//!
//! The delay is about one commit round, rounded up to the next tick of a node-wide schedule. A
//! single busy user, a single busy conversation or a single burst never triggers it.
//!
//! Each round costs every replica an fsync, RPCs and a dozen wakeups, regardless of the entry's
//! size. Lingering reduces the number of rounds. The shared schedule makes all groups led by a node
//! propose at the same moments, so that they share fsyncs and network frames.

use std::time::Duration;

use proto::CommandOrigin;
use tokio::time::Instant;

/// An entry counts as concurrent if it has commands from this many users, each in a different
/// conversation.
const CONCURRENT_WRITERS_MIN: usize = 4;
/// Load is sustained if a concurrent entry is proposed within this time after the previous one
/// completed. It spans several linger periods, but is shorter than the interval between the turns
/// of a throttled user (decision 0042).
const SUSTAINED_LOAD_WINDOW: Duration = Duration::from_millis(50);
/// The maximum delay before rounding up to a tick. Well below what a person notices.
const LINGER_MAX: Duration = Duration::from_millis(10);
/// The period of the node-wide schedule. Measured with 256 writers on 16 groups, against a delay of
/// half a round without a schedule: 13.5 instead of 9.9 commands per entry, and a twelfth less CPU
/// per message.
const TICK_INTERVAL: Duration = Duration::from_millis(8);

/// Returns whether `origins` includes enough writers that differ in both user and conversation.
/// They are picked greedily, in order.
pub(super) fn has_concurrent_writers<'a>(
    mut origins: impl Iterator<Item = CommandOrigin<'a>>,
) -> bool {
    let differ = |a: &CommandOrigin<'_>, b: &CommandOrigin<'_>| {
        a.user != b.user && a.conversation != b.conversation
    };
    let mut writers = [None; CONCURRENT_WRITERS_MIN];
    (0..CONCURRENT_WRITERS_MIN).all(|i| {
        writers[i] = origins.find(|new| writers.iter().flatten().all(|old| differ(new, old)));
        writers[i].is_some()
    })
}

/// Detects sustained concurrent load on one group. Holds the completion time of the last concurrent
/// entry.
#[derive(Debug, Default)]
pub(super) struct LoadDetector(Option<Instant>);

impl LoadDetector {
    /// Records a concurrent entry that took `elapsed` to commit. Returns whether the load is
    /// sustained.
    pub(super) fn record_entry(&mut self, now: Instant, elapsed: Duration) -> bool {
        self.0.replace(now).is_some_and(|last| now <= last + SUSTAINED_LOAD_WINDOW + elapsed)
    }
}

/// The times at which a node proposes lingering entries: every [`TICK_INTERVAL`] since its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LingerSchedule {
    start: Instant,
}

impl LingerSchedule {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now() }
    }

    /// Returns when to propose the next entry, given that the previous one took `elapsed`.
    pub(super) fn linger_until(&self, now: Instant, elapsed: Duration) -> Instant {
        let earliest = now + elapsed.min(LINGER_MAX);
        let uptime_ns = (earliest - self.start).as_nanos();
        let until_tick_ns = uptime_ns.next_multiple_of(TICK_INTERVAL.as_nanos()) - uptime_ns;
        // Less than one tick, so the cast is lossless.
        earliest + Duration::from_nanos(until_tick_ns as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn only_closely_spaced_concurrent_entries_count_as_sustained_load() {
        let (mut detector, start) = (LoadDetector::default(), Instant::now());
        let mut is_busy = |at, elapsed| detector.record_entry(start + ms(at), ms(elapsed));
        assert!((1..9).all(|burst| !is_busy(burst * 125, 2)), "bursts");
        assert!(is_busy(1020, 2));
        assert!(is_busy(1500, 470), "the commit time does not count towards the gap");
    }

    #[test]
    fn entry_is_concurrent_with_four_users_in_four_conversations() {
        let is_concurrent = |commands: &str| {
            let origins = commands.split_whitespace().map(|command| command.as_bytes().split_at(1));
            has_concurrent_writers(
                origins.map(|(user, conversation)| CommandOrigin { user, conversation }),
            )
        };
        assert!(is_concurrent("a1 b2 c3 d4") && is_concurrent("a1 a1 a5 b2 e2 c3 a6 d4"));
        assert!(!is_concurrent("") && !is_concurrent("a1 b2 c3 a1 b2 c3"));
        assert!(!is_concurrent("a1 b1 c1 d1 e1 f2 g3"), "many users in one conversation");
        assert!(!is_concurrent("a1 a2 a3 a4 a5 b6 c7"), "one user in many conversations");
    }

    #[test]
    fn linger_ends_on_a_tick_and_is_bounded() {
        let schedule = LingerSchedule::new();
        for (now, elapsed, expected) in
            [(0, 3, 8), (1, 7, 8), (1, 8, 16), (5, 900, 16), (16, 0, 16)]
        {
            let until = schedule.linger_until(schedule.start + ms(now), ms(elapsed));
            assert_eq!(
                until,
                schedule.start + ms(expected),
                "at {now} ms after a round of {elapsed}"
            );
            assert!(expected - now <= (LINGER_MAX + TICK_INTERVAL).as_millis() as u64);
        }
    }

    #[test]
    fn groups_that_commit_at_different_times_propose_together() {
        let schedule = LingerSchedule::new();
        let until = |now| schedule.linger_until(schedule.start + ms(now), ms(4));
        assert_eq!(until(5), until(11));
        assert_ne!(until(5), until(13));
    }

    #[test]
    fn entries_still_linger_after_years_of_uptime() {
        let schedule = LingerSchedule::new();
        let late = schedule.start + Duration::from_secs(3 * 366 * 24 * 3600);
        assert!(late - schedule.start > TICK_INTERVAL * u32::MAX);
        assert_eq!(schedule.linger_until(late, ms(1)), late + TICK_INTERVAL);
        assert_eq!(schedule.linger_until(late + ms(5), ms(4)), late + TICK_INTERVAL * 2);
    }
}
