//! The async runtime for openraft: tokio, with long sleeps aligned to a common period per thread
//! (timer coalescing).
//!
//! Each group ticks about five times per heartbeat interval, with its own phase. Without alignment,
//! a thread with many groups wakes up for every tick and heartbeats never share a network frame;
//! with 64 idle groups, that was most of a node's work. If no period is set (tests, simulation),
//! all sleeps are exact.

use std::{cell::Cell, future::Future, time::Duration};

use openraft::{AsyncRuntime, OptionalSend, impls::TokioRuntime};

type Instant = <TokioRuntime as AsyncRuntime>::Instant;

/// Sleeps up to this long are not aligned, because openraft uses them to wait for replies and
/// batches.
const EXACT_SLEEP_MAX: Duration = Duration::from_millis(5);

thread_local! {
    /// The origin and the period of this thread's timer alignment.
    static ALIGNMENT: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Makes long sleeps on this thread end at multiples of `period` from now. Must be called within
/// the thread's runtime.
pub(crate) fn set_timer_alignment(period: Duration) {
    assert!(!period.is_zero(), "the alignment period must not be zero");
    ALIGNMENT.set(Some((now(), period)));
}

fn now() -> Instant {
    <Instant as openraft::Instant>::now()
}

/// Rounds the `deadline` of a long sleep up to the next multiple of the period.
fn align_deadline(
    now: Instant,
    deadline: Instant,
    alignment: Option<(Instant, Duration)>,
) -> Instant {
    let Some((start, period)) = alignment else { return deadline };
    if deadline <= now + EXACT_SLEEP_MAX {
        return deadline;
    }
    let offset = (deadline - start).as_nanos() % period.as_nanos();
    // The cast cannot truncate: the value is less than one period.
    let offset = Duration::from_nanos(offset as u64);
    if offset.is_zero() { deadline } else { deadline + (period - offset) }
}

/// `TokioRuntime` with an aligned `sleep_until`.
#[derive(Debug)]
pub(crate) struct AlignedRuntime(TokioRuntime);

impl AsyncRuntime for AlignedRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    /// openraft uses this for its ticks, and for microsecond waits while it batches completed
    /// writes.
    fn sleep_until(deadline: Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(align_deadline(now(), deadline, ALIGNMENT.get()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(200);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn long_sleeps_are_aligned_and_never_end_early() {
        let start = now();
        for at in 0..1_000 {
            let from = start + ms(at);
            for sleep_ms in [6, 50, 200, 203, 1_000] {
                let deadline = from + ms(sleep_ms);
                let end = align_deadline(from, deadline, Some((start, PERIOD)));
                assert!(end >= deadline && end < deadline + PERIOD);
                assert_eq!((end - start).as_nanos() % PERIOD.as_nanos(), 0);
            }
        }
    }

    #[test]
    fn short_sleeps_and_unaligned_threads_are_exact() {
        let start = now();
        let alignment = Some((start, PERIOD));
        for (sleep_ms, alignment) in [(0, alignment), (5, alignment), (6, None), (203, None)] {
            let deadline = start + ms(17) + ms(sleep_ms);
            assert_eq!(align_deadline(start + ms(17), deadline, alignment), deadline);
        }
        let past = start + ms(1);
        assert_eq!(align_deadline(start + ms(17), past, alignment), past);
    }
}
