//! A bandwidth limit shared by all outgoing snapshots, so that a replica that is catching up does
//! not starve client traffic.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use parking_lot::Mutex;
use runtime::byte_rate::ByteRateLimiter;

type Chunks = BoxStream<'static, Result<Bytes, String>>;

/// Limits byte streams to a combined rate. Clones share the limit.
#[derive(Clone, Debug)]
pub(super) struct BandwidthLimiter(Arc<Mutex<ByteRateLimiter>>);

impl BandwidthLimiter {
    pub(super) fn new(bytes_per_s: u64) -> Self {
        assert!(bytes_per_s > 0, "config validation rejects a rate of zero");
        Self(Arc::new(Mutex::new(ByteRateLimiter::new(bytes_per_s))))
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
        let reserved = self.0.lock().throttle(bytes);
        reserved.await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join;
    use tokio::time::Instant;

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
