//! Decides whether a request may start before the previous one is answered (decision 0097).
//!
//! A round costs the same CPU whatever it carries. So while rounds are short, one runs at a time, and
//! what arrives meanwhile shares the next. If even the fastest recent round was long, rounds wait for
//! the network or a disk. They then overlap, within a window of bytes that follows the queueing delay.

use std::time::Duration;

use tokio::time::Instant;

/// The most requests in flight. They start this many times per round trip at most.
pub(crate) const DEPTH: u32 = 16;
/// Requests overlap if the fastest recent one took this long. A busy machine has faster ones.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(10);
/// A short round trip is forgotten slowly: it grows by the time since, divided by this.
const SHORT_AGING_DIVISOR: u32 = 1000;
/// A long one is forgotten within seconds, so that a longer path is not taken for a queue.
const LONG_AGING_DIVISOR: u32 = 20;
/// The window grows after a request that took at most this much longer than the fastest.
const QUEUEING_LOW: Duration = Duration::from_millis(100);
/// The window shrinks after one that took this much longer. A retransmitted packet adds less.
const QUEUEING_HIGH: Duration = Duration::from_millis(250);
/// It also shrinks after one that took this long in all, in case the queue has never been empty.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(700);
/// Small, because many groups share one link.
const WINDOW_BYTES_MIN: usize = 4 << 10;
const WINDOW_BYTES_INITIAL: usize = 32 << 10;
const WINDOW_BYTES_MAX: usize = 4 << 20;

/// What the recent requests of one kind say about the path that they take.
pub(crate) struct Pipeline {
    /// The fastest recent round trip, as of the time beside it.
    fastest: Option<(Duration, Instant)>,
    latest: Duration,
    window_bytes: usize,
}

impl Default for Pipeline {
    fn default() -> Self {
        Self { fastest: None, latest: Duration::ZERO, window_bytes: WINDOW_BYTES_INITIAL }
    }
}

impl Pipeline {
    /// Records that the request from `started_at` has succeeded. It had brought the bytes in flight to
    /// `bytes_in_flight`.
    pub(crate) fn record(&mut self, started_at: Instant, bytes_in_flight: usize) {
        let now = Instant::now();
        let took = now - started_at;
        let divisor = self.long_round_trip().map_or(SHORT_AGING_DIVISOR, |_| LONG_AGING_DIVISOR);
        let aged = self.fastest.map(|(fastest, at)| fastest + (now - at) / divisor);
        let fastest = aged.map_or(took, |aged| aged.min(took));
        self.fastest = Some((fastest, now));
        self.latest = took;
        if took > (fastest + QUEUEING_HIGH).min(ROUND_TRIP_MAX) {
            self.window_bytes = self.window_bytes.min(bytes_in_flight / 2);
        } else if took < fastest + QUEUEING_LOW {
            self.window_bytes = self.window_bytes.max(bytes_in_flight * 2);
        }
        self.window_bytes = self.window_bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }

    /// Records that a request has timed out. If it was large, the window applies until one is fast again.
    pub(crate) fn record_timeout(&mut self, bytes_in_flight: usize) {
        if bytes_in_flight > WINDOW_BYTES_INITIAL {
            let fastest = self.fastest.map_or(LONG_ROUND_TRIP, |(it, _)| it.max(LONG_ROUND_TRIP));
            self.fastest = Some((fastest, Instant::now()));
            self.window_bytes = self.window_bytes.min(WINDOW_BYTES_INITIAL);
        }
    }

    /// Returns the latest round trip if requests overlap, and otherwise `None`.
    pub(crate) fn long_round_trip(&self) -> Option<Duration> {
        self.fastest.filter(|(fastest, _)| *fastest >= LONG_ROUND_TRIP).map(|_| self.latest)
    }

    /// Returns when a request may join the `count` in flight, the last of which started at `newest`.
    /// Returns `None` if it must wait for an answer.
    pub(crate) fn next_start(&self, count: usize, newest: Instant) -> Option<Instant> {
        let round_trip = self.long_round_trip().filter(|_| count < DEPTH as usize)?;
        Some(newest + round_trip / DEPTH)
    }

    /// Returns how many bytes may join the `bytes_in_flight`.
    pub(crate) fn available_bytes(&self, bytes_in_flight: usize) -> usize {
        match self.long_round_trip() {
            Some(_) => self.window_bytes.saturating_sub(bytes_in_flight),
            None => usize::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn answer(pipeline: &mut Pipeline, ms: u64, bytes_in_flight: usize) {
        let started_at = Instant::now();
        tokio::time::advance(Duration::from_millis(ms)).await;
        pipeline.record(started_at, bytes_in_flight);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_overlap_only_once_no_round_has_been_fast_for_a_while() {
        let mut pipeline = Pipeline::default();
        answer(&mut pipeline, 1, 0).await;
        for _ in 0..50 {
            answer(&mut pipeline, 160, 0).await;
            assert_eq!(pipeline.next_start(1, Instant::now()), None, "the machine may be busy");
        }
        for _ in 0..10 {
            answer(&mut pipeline, 160, 0).await;
        }
        let now = Instant::now();
        assert_eq!(pipeline.next_start(1, now), Some(now + Duration::from_millis(10)));
        assert_eq!(pipeline.next_start(DEPTH as usize, now), None);
        answer(&mut pipeline, 1, 0).await;
        assert_eq!((pipeline.next_start(1, now), pipeline.available_bytes(0)), (None, usize::MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn window_doubles_while_it_is_used_and_halves_when_requests_queue() {
        let mut pipeline = Pipeline::default();
        for (ms, kib_in_flight, window_kib) in
            [(150, 1, 32), (150, 32, 64), (300, 64, 64), (550, 64, 32), (550, 64, 32), (550, 1, 4)]
        {
            answer(&mut pipeline, ms, kib_in_flight << 10).await;
            assert_eq!(
                pipeline.available_bytes(0),
                window_kib << 10,
                "{ms} ms with {kib_in_flight} KiB"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn window_applies_after_a_large_request_has_timed_out_and_recovers_on_a_longer_path() {
        let mut pipeline = Pipeline::default();
        pipeline.record_timeout(100);
        assert_eq!(pipeline.available_bytes(0), usize::MAX, "its size was not the cause");
        pipeline.record_timeout(1 << 20);
        assert_eq!(pipeline.available_bytes(0), WINDOW_BYTES_INITIAL);
        for _ in 0..25 {
            let window = pipeline.available_bytes(0);
            answer(&mut pipeline, 300, window).await;
        }
        assert_eq!(pipeline.available_bytes(0), WINDOW_BYTES_MAX);
    }
}
