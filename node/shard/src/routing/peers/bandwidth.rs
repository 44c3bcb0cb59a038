//! A bandwidth limit shared by all outgoing snapshots, so that a replica that is catching up does
//! not starve client traffic.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How much unused bandwidth may be saved up for a burst, as a duration.
const BURST: Duration = Duration::from_millis(100);

type Chunks = BoxStream<'static, Result<Bytes, String>>;

/// Limits byte streams to a combined rate. Clones share the limit.
#[derive(Clone, Debug)]
pub(super) struct BandwidthLimiter {
    bytes_per_s: u64,
    /// The time until which the bandwidth is already reserved.
    reserved_until: Arc<Mutex<Option<Instant>>>,
}

impl BandwidthLimiter {
    pub(super) fn new(bytes_per_s: u64) -> Self {
        assert!(bytes_per_s > 0, "config validation rejects a rate of zero");
        Self { bytes_per_s, reserved_until: Arc::default() }
    }

    /// Delays each chunk as needed to stay within the rate.
    pub(super) fn throttle(self, chunks: Chunks) -> Chunks {
        let delay = move |chunk: Result<Bytes, String>| {
            let limiter = self.clone();
            async move {
                limiter.acquire(chunk.as_ref().map_or(0, Bytes::len)).await;
                chunk
            }
        };
        chunks.then(delay).boxed()
    }

    /// Reserves bandwidth for `bytes` and waits until the reservation ends.
    async fn acquire(&self, bytes: usize) {
        let duration =
            Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / self.bytes_per_s);
        let now = Instant::now();
        let until = {
            let mut reserved_until = self.reserved_until.lock();
            let start = reserved_until.map_or(now, |reserved_until| {
                reserved_until.max(now.checked_sub(BURST).unwrap_or(now))
            });
            *reserved_until.insert(start + duration)
        };
        if until > now {
            sleep_until(until).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_transfers_share_the_limit() {
        let limiter = BandwidthLimiter::new(1 << 20);
        let start = Instant::now();
        let transfer = || {
            let chunks = futures::stream::repeat(Ok(Bytes::from(vec![0; 1 << 20]))).take(10);
            limiter.clone().throttle(chunks.boxed()).count()
        };
        join(transfer(), transfer()).await;
        let elapsed = start.elapsed();
        assert!((19..=20).contains(&elapsed.as_secs()), "{elapsed:?}");
        tokio::time::sleep(Duration::from_secs(60)).await;
        let start = Instant::now();
        limiter.acquire(1 << 20).await;
        assert!(
            start.elapsed() >= Duration::from_millis(900),
            "idle time must not save up more than one burst"
        );
    }
}
