//! Paces background transfers, such as backups, scrubbing and snapshots, so that they leave
//! bandwidth for requests.

use tokio::time::{Instant, sleep_until};
use transport::TokenBucket;

/// Limits the size of a burst. Unused bandwidth is saved up for later, but only up to
/// `bytes_per_second / BURST_DIVISOR` bytes.
const BURST_DIVISOR: u64 = 10;

/// Limits throughput to a number of bytes per second.
#[derive(Debug)]
pub struct ByteRateLimiter(TokenBucket);

impl ByteRateLimiter {
    /// Creates a limiter whose token bucket starts empty.
    pub fn new(bytes_per_second: u64) -> Self {
        Self(TokenBucket::empty(bytes_per_second, bytes_per_second / BURST_DIVISOR, Instant::now()))
    }

    /// Charges `bytes` immediately. The returned future completes once the rate limit allows these
    /// bytes.
    pub fn throttle(&mut self, bytes: usize) -> impl Future<Output = ()> + use<> {
        let now = Instant::now();
        self.0.charge(now, bytes as f64);
        sleep_until(self.0.debt_paid_at(now).unwrap_or(now))
    }
}
