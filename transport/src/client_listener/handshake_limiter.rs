//! Per-address rate limiter for TLS and QUIC handshakes, each of which costs the node a signature
//! before the client is authenticated.
//!
//! It uses the generic cell rate algorithm (GCRA, ITU-T I.371): one timestamp per recently active
//! address, and no timer.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::admission::address_bucket;

/// Number of tracked addresses at which those with at least half of their burst left are dropped.
/// Dropping an address resets its limit.
const ADDRESSES_MAX: usize = 65_536;

#[derive(Debug)]
pub(super) struct HandshakeLimiter {
    /// Time between handshakes at the sustained rate.
    interval: Duration,
    /// Time to refill the whole burst.
    refill_time: Duration,
    /// When each address will have its full burst again.
    full_at: Mutex<BTreeMap<IpAddr, Instant>>,
}

impl HandshakeLimiter {
    pub(super) fn new(per_second: u32, burst: u32) -> Self {
        let interval = Duration::from_secs(1) / per_second;
        Self { interval, refill_time: interval * burst, full_at: Mutex::default() }
    }

    /// Charges one handshake to `address`. Returns false if it is over its limit.
    ///
    /// An address that is not `validated` may be spoofed, so it can use only half of the burst. The
    /// rest is reserved for the real owner.
    pub(super) fn try_acquire(&self, now: Instant, address: IpAddr, validated: bool) -> bool {
        let address = address_bucket(address);
        let tolerance = if validated { self.refill_time } else { self.refill_time / 2 };
        let mut by_address = self.full_at.lock();
        let full_at = by_address.get(&address).copied().unwrap_or(now).max(now) + self.interval;
        if full_at - now > tolerance {
            return false;
        }
        if by_address.len() >= ADDRESSES_MAX {
            by_address.retain(|_, full_at| *full_at > now + self.refill_time / 2);
        }
        by_address.insert(address, full_at);
        true
    }
}

#[cfg(test)]
mod tests {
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
        assert!(limiter.full_at.lock().len() <= ADDRESSES_MAX);
        assert!(!limiter.try_acquire(now, exhausted, true), "an exhausted address stays tracked");
    }
}
