//! Traits for wall-clock time and randomness, so that tests and simulations can inject both.
//!
//! Each trait has an implementation backed by the operating system, for production, and a
//! deterministic one.

mod agreed;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chat::Timestamp;

pub use agreed::{AgreedClock, wait_for_clock_step};

/// A wall clock, for timestamps and expiry. Never used for ordering; sequence numbers do that.
pub trait Clock: Send + Sync + 'static {
    /// Returns the Unix time in milliseconds. May jump in either direction.
    fn now(&self) -> Timestamp;

    /// Returns the Unix time in microseconds, for measuring latency. Only as precise as the clock.
    fn now_us(&self) -> u64 {
        self.now().0.saturating_mul(1000)
    }

    /// Returns the time to use when checking whether this node's certificates are valid.
    ///
    /// This is the same as [`Clock::now`], except while the node cannot reach any peer. It is then
    /// the time of the system clock. The reason is that the node may be cut off precisely because
    /// its certificates are invalid according to the system clock.
    fn certificate_time(&self) -> Timestamp {
        self.now()
    }

    /// Returns the Unix time in milliseconds at which `ttl` will have passed.
    fn expiry_after(&self, ttl: Duration) -> u64 {
        self.now().0.saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
    }
}

/// A source of random bytes for keys, tokens and identifiers.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);

    /// Returns a uniformly distributed `u64`.
    fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

/// The operating system's wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the production implementation of `Clock`"
    )]
    fn now(&self) -> Timestamp {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is the production implementation of `Clock`"
    )]
    fn now_us(&self) -> u64 {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX)
    }
}

impl raft::Clock for SystemClock {
    fn now_ms(&self) -> u64 {
        Clock::now(self).0
    }

    fn now_us(&self) -> u64 {
        Clock::now_us(self)
    }
}

/// The operating system's random number generator.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the production implementation of `Entropy`"
    )]
    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the OS random number generator is available after boot");
    }
}

/// A clock that only moves when [`ManualClock::advance`] is called, for tests and simulations.
#[derive(Debug, Default)]
pub struct ManualClock(AtomicU64);

impl ManualClock {
    /// Creates a clock that reads `now_ms`, in Unix milliseconds.
    #[must_use]
    pub fn at(now_ms: u64) -> Self {
        Self(AtomicU64::new(now_ms))
    }

    /// Moves the clock forward by `millis` milliseconds.
    pub fn advance(&self, millis: u64) {
        self.0.fetch_add(millis, Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::Relaxed))
    }
}

/// A deterministic generator for tests and simulations: the same seed gives the same bytes. Never
/// use it for real keys.
#[derive(Debug)]
pub struct SeededEntropy(AtomicU64);

impl SeededEntropy {
    /// Creates a generator from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        // SplitMix64 (Steele, Lea, Flood 2014): one addition and three xor-shifts per word.
        for chunk in bytes.chunks_mut(8) {
            let state = self.0.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed);
            let mut z = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
            z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            z ^= z >> 31;
            chunk.copy_from_slice(&z.to_le_bytes()[..chunk.len()]);
        }
    }
}
