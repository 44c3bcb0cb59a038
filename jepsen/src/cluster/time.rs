//! Time helpers based on the machine's monotonic clock, which all processes of a run share.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Returns the monotonic clock in nanoseconds. All processes on the machine share it.
#[must_use]
pub fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(now.tv_sec).expect("the monotonic clock is not negative");
    seconds * 1_000_000_000 + u64::try_from(now.tv_nsec).expect("nanoseconds are not negative")
}

/// Blocks the current thread.
#[expect(clippy::disallowed_methods, reason = "the harness waits for real OS processes")]
pub(crate) fn sleep(duration: Duration) {
    std::thread::sleep(duration);
}

/// Calls `poll` every `interval` until it returns a value or `timeout` has passed. Calls it at
/// least once.
pub(crate) fn poll_until<T>(
    timeout: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Option<T> {
    let deadline = now_ns() + u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX / 2);
    loop {
        if let Some(value) = poll() {
            return Some(value);
        }
        if now_ns() >= deadline {
            return None;
        }
        sleep(interval);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_until_polls_at_least_once_and_times_out() {
        let mut polls = 0;
        let value = poll_until(Duration::ZERO, Duration::ZERO, || {
            polls += 1;
            (polls == 2).then_some(polls)
        });
        assert!(value.is_none() && polls == 1);
        let long = Duration::from_secs(60);
        assert_eq!(
            poll_until(long, Duration::from_millis(1), || {
                polls += 1;
                (polls > 4).then_some(polls)
            }),
            Some(5)
        );
    }
}
