//! One token bucket per key, such as a user or an address.

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use runtime::config::RateLimit;
use tokio::time::Instant;
use transport::TokenBucket;

use super::{KEYS_MAX, RateLimitDecision, RateLimitError};

/// The token bucket of one key, shared by its requests and connections.
#[derive(Debug)]
pub struct SharedBucket(Mutex<TokenBucket>);

/// The state of a bucket after a token was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemainingQuota {
    /// Tokens that are still available.
    pub count: u64,
    /// Time until the bucket is full again.
    pub full_in: Duration,
}

impl SharedBucket {
    /// Creates a full bucket.
    pub fn new(rate: RateLimit) -> Self {
        Self(Mutex::new(TokenBucket::new(rate.per_second.into(), rate.burst.into())))
    }

    fn set_rate(&self, rate: RateLimit) {
        self.0.lock().set_rate(Instant::now(), rate.per_second.into(), rate.burst.into());
    }

    /// Takes one token.
    ///
    /// # Errors
    /// [`RateLimitError`] if the bucket is empty; nothing is taken then.
    pub fn take(&self, now: Instant) -> Result<RemainingQuota, RateLimitError> {
        let mut bucket = self.0.lock();
        bucket.try_take(now).map_err(|retry_after| RateLimitError { retry_after })?;
        Ok(RemainingQuota { count: bucket.available(now), full_in: bucket.full_in(now) })
    }

    /// Checks that a token is available, without taking it.
    ///
    /// # Errors
    /// [`RateLimitError`] if the bucket is empty.
    pub(super) fn check(&self, now: Instant) -> Result<(), RateLimitError> {
        self.0.lock().check(now).map_err(|retry_after| RateLimitError { retry_after })
    }
}

/// A rate limiter with one bucket per recently used key.
pub(super) struct KeyedLimiter<K: Hash + Eq> {
    name: &'static str,
    table: Mutex<BucketTable<K>>,
}

struct BucketTable<K: Hash + Eq> {
    rate: RateLimit,
    buckets: LruCache<K, Arc<SharedBucket>>,
}

impl<K: Hash + Eq> KeyedLimiter<K> {
    pub(super) fn new(name: &'static str, rate: RateLimit) -> Self {
        Self { name, table: Mutex::new(BucketTable { rate, buckets: LruCache::unbounded() }) }
    }

    /// Applies a new rate to all buckets. An evicted bucket that a caller still holds keeps the old
    /// rate.
    pub(super) fn set_rate(&self, rate: RateLimit) {
        let mut table = self.table.lock();
        if table.rate != rate {
            table.rate = rate;
            table.buckets.iter().for_each(|(_, bucket)| bucket.set_rate(rate));
        }
    }

    pub(super) fn bucket(&self, key: K) -> Arc<SharedBucket> {
        self.rate_and_bucket(key).1
    }

    fn rate_and_bucket(&self, key: K) -> (RateLimit, Arc<SharedBucket>) {
        let BucketTable { rate, buckets } = &mut *self.table.lock();
        let new_bucket = || Arc::new(SharedBucket::new(*rate));
        let bucket = Arc::clone(buckets.get_or_insert(key, new_bucket));
        if buckets.len() > KEYS_MAX {
            buckets.pop_lru();
        }
        (*rate, bucket)
    }

    pub(super) fn take(&self, now: Instant, key: K) -> RateLimitDecision {
        let (rate, bucket) = self.rate_and_bucket(key);
        RateLimitDecision { name: self.name, rate, remaining: bucket.take(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(per_second: u32, burst: u32) -> SharedBucket {
        SharedBucket::new(RateLimit { per_second, burst })
    }

    #[tokio::test]
    async fn burst_is_allowed_then_rate_applies() {
        let bucket = bucket(10, 3);
        let start = Instant::now();
        for left in [2, 1, 0] {
            assert_eq!(bucket.take(start).map(|left| left.count), Ok(left));
        }
        let wait = bucket.take(start).expect_err("the burst is used up").retry_after;
        assert_eq!(wait, Duration::from_millis(100));
        let again = bucket.take(start + wait).expect("one token was refilled");
        assert_eq!(again, RemainingQuota { count: 0, full_in: Duration::from_millis(300) });
        assert!(bucket.take(start + wait).is_err());
    }

    #[tokio::test]
    async fn new_rate_applies_to_existing_buckets_immediately() {
        let limiter = KeyedLimiter::new("sends", RateLimit { per_second: 10, burst: 3 });
        let existing = limiter.bucket("ada");
        let start = Instant::now();
        assert!(existing.take(start).is_ok());
        limiter.set_rate(RateLimit { per_second: 1, burst: 1 });
        let wait = existing.take(start).expect_err("one token was taken").retry_after;
        assert_eq!(wait, Duration::from_millis(100), "consumed tokens stay consumed");
        assert!(existing.take(start + wait).is_ok());
        assert!(existing.take(start + wait).is_err(), "the new rate is one per second");
        let decision = limiter.take(start, "eve");
        assert_eq!((decision.rate.burst, decision.remaining.map(|left| left.count)), (1, Ok(0)));
    }

    #[tokio::test]
    async fn rejected_attempt_consumes_no_token() {
        let bucket = bucket(1, 1);
        let start = Instant::now();
        assert!(bucket.take(start).is_ok());
        for _ in 0..100 {
            assert!(bucket.take(start).is_err());
        }
        assert!(bucket.take(start + Duration::from_secs(1)).is_ok());
    }
}
