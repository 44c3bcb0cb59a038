//! A token bucket that drives the open-loop workload.
//!
//! It issues send permits at a fixed rate, regardless of how earlier sends ended. The bucket is
//! small, so a cluster that recovers from a stall is not flooded.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

const REFILL_INTERVAL: Duration = Duration::from_millis(5);
/// The bucket holds `rate / BURST_DIVISOR` permits, that is 200 ms worth.
const BURST_DIVISOR: u32 = 5;

/// Issues send permits at a fixed rate.
#[derive(Debug, Clone)]
pub(crate) struct RateLimiter {
    permits: Arc<Semaphore>,
}

impl RateLimiter {
    /// Starts issuing `rate` permits per second.
    pub(crate) fn start(rate: u32) -> Self {
        let permits = Arc::new(Semaphore::new(0));
        let burst = (rate / BURST_DIVISOR).max(1) as usize;
        let weak_permits = Arc::downgrade(&permits);
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(REFILL_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
            let mut owed = 0.0;
            loop {
                ticks.tick().await;
                let Some(permits) = weak_permits.upgrade() else { return };
                owed += f64::from(rate) * REFILL_INTERVAL.as_secs_f64();
                let free = burst.saturating_sub(permits.available_permits());
                let due = owed as usize;
                owed -= due as f64;
                permits.add_permits(due.min(free));
            }
        });
        Self { permits }
    }

    /// Waits for a permit. Returns `false` once the limiter is stopped.
    pub(crate) async fn acquire(&self) -> bool {
        match self.permits.acquire().await {
            Ok(permit) => {
                permit.forget();
                true
            }
            Err(_) => false,
        }
    }

    /// Makes all current and future calls to `acquire` return `false`.
    pub(crate) fn stop(&self) {
        self.permits.close();
    }
}

#[cfg(test)]
mod tests {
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
