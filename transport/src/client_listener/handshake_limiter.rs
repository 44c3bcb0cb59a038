//! Per-address rate limiter for TLS and QUIC handshakes, each of which costs the node a signature
//! before the client is authenticated.

use std::{collections::BTreeMap, net::IpAddr};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::TokenBucket;
use crate::admission::address_bucket;

/// When this many addresses are tracked, the limiter forgets those that have at least half of their
/// burst left. Forgetting an address resets its limit.
const ADDRESSES_MAX: usize = 65_536;

#[derive(Debug)]
pub(super) struct HandshakeLimiter {
    per_second: u64,
    burst: u64,
    by_address: Mutex<BTreeMap<IpAddr, TokenBucket>>,
}

impl HandshakeLimiter {
    pub(super) fn new(per_second: u32, burst: u32) -> Self {
        Self { per_second: per_second.into(), burst: burst.into(), by_address: Mutex::default() }
    }

    /// Charges one handshake to `address`. Returns false if the address is over its limit.
    ///
    /// An address that is not `validated` may be spoofed, so it can use only half of the burst. The
    /// other half is reserved for clients that prove that they really own the address.
    pub(super) fn try_acquire(&self, now: Instant, address: IpAddr, validated: bool) -> bool {
        let address = address_bucket(address);
        let half = self.burst.div_ceil(2);
        let reserved = if validated { 0 } else { half };
        let mut by_address = self.by_address.lock();
        let tracked = by_address.get(&address).cloned();
        let mut bucket = tracked.unwrap_or_else(|| TokenBucket::new(self.per_second, self.burst));
        if bucket.available(now) <= reserved {
            return false;
        }
        bucket.charge(now, 1.0);
        if by_address.len() >= ADDRESSES_MAX {
            by_address.retain(|_, bucket| bucket.available(now) < half);
        }
        by_address.insert(address, bucket);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn address_gets_a_burst_and_then_the_sustained_rate() {
        let limiter = HandshakeLimiter::new(10, 4);
        let [first, second] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let now = Instant::now();
        let acquired =
            |now, address| (0..9).filter(|_| limiter.try_acquire(now, address, true)).count();
        assert_eq!(acquired(now, first), 4);
        assert_eq!(acquired(now, second), 4, "addresses are limited independently");
        assert_eq!(acquired(now + Duration::from_millis(200), first), 2);
        assert_eq!(acquired(now + Duration::from_secs(60), first), 4);
    }

    #[tokio::test]
    async fn unvalidated_address_uses_at_most_half_of_the_burst() {
        let limiter = HandshakeLimiter::new(10, 4);
        let address = IpAddr::from([10, 0, 0, 1]);
        let now = Instant::now();
        let acquired =
            |validated| (0..9).filter(|_| limiter.try_acquire(now, address, validated)).count();
        assert_eq!((acquired(false), acquired(true)), (2, 2));
    }

    #[tokio::test]
    async fn number_of_tracked_addresses_is_bounded() {
        let limiter = HandshakeLimiter::new(10, 4);
        let now = Instant::now();
        let exhausted = IpAddr::from([9, 9, 9, 9]);
        while limiter.try_acquire(now, exhausted, true) {}
        for number in 0..=u16::MAX {
            let [high, low] = number.to_be_bytes();
            assert!(limiter.try_acquire(now, IpAddr::from([10, 0, high, low]), true));
        }
        assert!(limiter.by_address.lock().len() <= ADDRESSES_MAX);
        assert!(!limiter.try_acquire(now, exhausted, true), "an exhausted address stays tracked");
    }
}
