//! Capped exponential backoff, with jitter so that clients do not all retry at once.

use std::time::Duration;

use super::limits::{BACKOFF_INITIAL, BACKOFF_MAX};

/// A seeded, non-cryptographic random number generator (SplitMix64).
#[derive(Debug)]
pub(super) struct Jitter(u64);

impl Jitter {
    pub(super) fn new(seed: u64) -> Jitter {
        Jitter(seed)
    }

    /// Returns a random duration between half of `delay` and `delay`.
    pub(super) fn randomize(&mut self, delay: Duration) -> Duration {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        let part = u32::try_from((mixed ^ (mixed >> 31)) % 512).expect("below 512");
        delay / 2 + delay / 1024 * part
    }

    /// Returns the delay before attempt number `attempts + 1`, which is at least `retry_after`.
    pub(super) fn backoff(&mut self, attempts: u32, retry_after: Duration) -> Duration {
        let doubled = BACKOFF_INITIAL.saturating_mul(1 << attempts.min(10));
        self.randomize(doubled.min(BACKOFF_MAX)).max(retry_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_is_capped_and_honours_retry_after() {
        let mut jitter = Jitter::new(7);
        for attempts in 0..40 {
            let delay = jitter.backoff(attempts, Duration::ZERO);
            assert!(delay >= BACKOFF_INITIAL / 2 && delay <= BACKOFF_MAX, "{attempts}: {delay:?}");
        }
        assert!(jitter.backoff(20, Duration::ZERO) >= BACKOFF_MAX / 2);
        assert_eq!(jitter.backoff(0, Duration::from_secs(9)), Duration::from_secs(9));
    }
}
