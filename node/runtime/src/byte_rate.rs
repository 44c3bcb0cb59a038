//! Paces background reads, such as backups and scrubbing, so that they leave disk bandwidth for
//! requests.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Limits throughput to a number of bytes per second.
pub struct ByteRateLimiter {
    bytes_per_second: u64,
    ready_at: Instant,
}

impl ByteRateLimiter {
    /// Creates a limiter that has not been charged yet.
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, ready_at: Instant::now() }
    }

    /// Sleeps for the time that `bytes` take at the configured rate, less the time that the caller
    /// has spent since the last call.
    pub async fn throttle(&mut self, bytes: usize) {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second.max(1);
        self.ready_at = (self.ready_at + Duration::from_nanos(nanos)).max(Instant::now());
        sleep_until(self.ready_at).await;
    }
}
