//! The token bucket behind every rate limit.
//!
//! It is the generic cell rate algorithm (GCRA, ITU-T I.371): instead of counting tokens, it keeps
//! the time at which the bucket is full again, and so needs no timer.

use std::time::Duration;

use tokio::time::Instant;

/// Holds up to `burst` tokens, and gains `per_second` of them each second.
///
/// There are two ways to use it. A caller can ask before doing the work, with
/// [`try_take`](Self::try_take). Or it can pay after the work, with [`charge`](Self::charge), and
/// then wait until [`debt_paid_at`](Self::debt_paid_at).
#[derive(Debug, Clone)]
pub struct TokenBucket {
    per_second: u64,
    burst: u64,
    /// The time at which the bucket is full again. `None` until the first token is taken.
    full_at: Option<Instant>,
}

impl TokenBucket {
    /// Creates a full bucket. A rate of zero counts as one per second.
    pub fn new(per_second: u64, burst: u64) -> Self {
        Self { per_second: per_second.max(1), burst, full_at: None }
    }

    /// Creates a bucket that is empty at `now`.
    pub fn empty(per_second: u64, burst: u64, now: Instant) -> Self {
        let mut bucket = Self::new(per_second, burst);
        bucket.charge(now, burst as f64);
        bucket
    }

    /// Switches to a new rate.
    ///
    /// Tokens that were already taken are refilled at the faster of the old and the new rate. So
    /// neither raising nor lowering the limit makes a caller wait longer for them.
    pub fn set_rate(&mut self, now: Instant, per_second: u64, burst: u64) {
        let full_in = self.full_in(now);
        let missing = full_in.as_secs_f64() * self.per_second as f64;
        *self = Self::new(per_second, burst);
        self.full_at = Some(now + full_in.min(self.refill_time(missing)));
    }

    /// Returns the time until the bucket is full.
    pub fn full_in(&self, now: Instant) -> Duration {
        self.full_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    /// Returns the number of whole tokens in the bucket.
    pub fn available(&self, now: Instant) -> u64 {
        let missing = self.full_in(now).as_nanos() as f64 * self.per_second as f64 / 1e9;
        self.burst.saturating_sub(missing.ceil() as u64)
    }

    /// Checks that a token is available, without taking it.
    ///
    /// # Errors
    /// If no token is available. The error is the time until one will be.
    pub fn check(&self, now: Instant) -> Result<(), Duration> {
        let tolerance = self.refill_time(self.burst.saturating_sub(1) as f64);
        let wait = self.full_in(now).saturating_sub(tolerance);
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }

    /// Takes one token.
    ///
    /// # Errors
    /// If no token is available, in which case nothing is taken. The error is the time until one
    /// will be available.
    pub fn try_take(&mut self, now: Instant) -> Result<(), Duration> {
        self.check(now)?;
        self.charge(now, 1.0);
        Ok(())
    }

    /// Takes `tokens`, and goes into debt for those that the bucket lacks.
    pub fn charge(&mut self, now: Instant, tokens: f64) {
        self.full_at = Some(now + self.full_in(now) + self.refill_time(tokens));
    }

    /// Returns the time at which the bucket's debt is paid off, or `None` if it has no debt.
    pub fn debt_paid_at(&self, now: Instant) -> Option<Instant> {
        let debt = self.full_in(now).saturating_sub(self.refill_time(self.burst as f64));
        (!debt.is_zero()).then(|| now + debt)
    }

    /// Returns the time that it takes to refill `tokens`.
    ///
    /// The result is rounded down. Otherwise the rounding errors would add up, and a caller who
    /// takes one token at a time could not take the whole burst.
    fn refill_time(&self, tokens: f64) -> Duration {
        Duration::from_nanos((tokens * 1e9 / self.per_second as f64) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_burst_is_available_at_any_rate() {
        let now = Instant::now();
        for per_second in [1, 3, 6, 7, 10, 100, 30_000] {
            let mut bucket = TokenBucket::new(per_second, 500);
            for left in (0..500).rev() {
                assert_eq!(bucket.try_take(now), Ok(()));
                assert_eq!(bucket.available(now), left, "at {per_second} per second");
            }
            let wait = bucket.try_take(now).expect_err("the bucket is empty");
            assert_eq!(bucket.try_take(now + wait), Ok(()));
            assert_eq!(bucket.available(now + Duration::from_secs(3600)), 500);
        }
    }

    #[test]
    fn raised_limit_admits_a_throttled_caller_at_once() {
        let now = Instant::now();
        let mut bucket = TokenBucket::empty(1, 60, now);
        bucket.set_rate(now, 1000, 100);
        assert_eq!(bucket.available(now), 40);
    }

    #[test]
    fn only_what_exceeds_the_burst_is_debt() {
        let now = Instant::now();
        let mut bucket = TokenBucket::empty(10, 3, now);
        assert_eq!(bucket.debt_paid_at(now), None);
        bucket.charge(now, 2.5);
        let paid_at = now + Duration::from_millis(250);
        assert_eq!(bucket.debt_paid_at(now), Some(paid_at));
        assert_eq!(bucket.debt_paid_at(paid_at), None);
    }
}
