//! A token bucket that drives the open-loop workload.
//!
//! It issues send permits at a fixed rate, regardless of how earlier sends ended. The bucket is
//! small, so a cluster that recovers from a stall is not flooded.

use tokio::sync::{Mutex, SetOnce};
use tokio::time::{Instant, sleep};
use transport::TokenBucket;

/// The bucket holds `rate / BURST_DIVISOR` permits, that is 200 ms worth.
const BURST_DIVISOR: u32 = 5;

/// Issues send permits at a fixed rate.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// A caller holds this lock while it waits for a permit, so that callers are served in order.
    bucket: Mutex<TokenBucket>,
    stopped: SetOnce<()>,
}

impl RateLimiter {
    /// Starts issuing `rate` permits per second.
    pub(crate) fn start(rate: u32) -> Self {
        let burst = (rate / BURST_DIVISOR).max(1);
        let bucket = TokenBucket::empty(rate.into(), burst.into(), Instant::now());
        Self { bucket: Mutex::new(bucket), stopped: SetOnce::new() }
    }

    /// Waits for a permit. Returns `false` once the limiter is stopped.
    pub(crate) async fn acquire(&self) -> bool {
        let permit = async {
            let mut bucket = self.bucket.lock().await;
            while let Err(wait) = bucket.try_take(Instant::now()) {
                sleep(wait).await;
            }
        };
        tokio::select! {
            biased;
            () = self.stopped.wait() => false,
            () = permit => true,
        }
    }

    /// Makes all current and future calls to `acquire` return `false`.
    pub(crate) fn stop(&self) {
        // An error only means that the limiter was already stopped.
        let _ = self.stopped.set(());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limiter_respects_rate_and_issues_nothing_after_stop() {
        let limiter = RateLimiter::start(1000);
        let started = tokio::time::Instant::now();
        for _ in 0..500 {
            assert!(limiter.acquire().await);
        }
        assert!(started.elapsed() >= Duration::from_millis(400));
        limiter.stop();
        assert!(!limiter.acquire().await);
    }
}
