//! A seeded pseudo-random number generator for reproducible runs.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// A ChaCha8 generator, which yields the same sequence on every machine.
#[derive(Debug, Clone)]
pub struct SeededRng(ChaCha8Rng);

impl SeededRng {
    /// Creates a generator. Different values of `stream` give different sequences for the same
    /// seed.
    #[must_use]
    pub fn new(seed: u64, stream: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(stream);
        Self(rng)
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.random()
    }

    /// Returns a number in `0..bound`. `bound` must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.random_range(0..bound)
    }

    /// Returns an index in `0..length`. `length` must not be 0.
    pub fn index(&mut self, length: usize) -> usize {
        self.0.random_range(0..length)
    }

    /// Returns a random element of `items`, which must not be empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.index(items.len())]
    }

    /// Returns `true` with a probability of `per_mille` in 1,000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Returns a duration of `low_ms..=high_ms` whole milliseconds.
    pub fn duration_between(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(self.0.random_range(low_ms..=high_ms.max(low_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_is_determined_by_seed_and_stream() {
        let first: Vec<u64> = std::iter::repeat_with({
            let mut rng = SeededRng::new(7, 1);
            move || rng.next_u64()
        })
        .take(8)
        .collect();
        let mut same = SeededRng::new(7, 1);
        let mut other = SeededRng::new(7, 2);
        assert!(first.iter().all(|value| *value == same.next_u64()));
        assert!(first.iter().any(|value| *value != other.next_u64()));
    }
}
