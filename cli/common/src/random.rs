//! Random values: a seeded generator for reproducible runs, and seeds and secrets from the
//! operating system.

use std::time::Duration;

use rand::{Rng, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// Creates a generator that gives the same sequence on every machine. Different streams of the same
/// seed give different sequences.
pub fn seeded_rng(seed: u64, stream: u64) -> ChaCha8Rng {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    rng.set_stream(stream);
    rng
}

/// An inclusive range of durations.
#[derive(Debug, Clone, Copy)]
pub struct DurationRange {
    /// The shortest duration.
    pub low_ms: u64,
    /// The longest duration.
    pub high_ms: u64,
}

/// Returns a duration of whole milliseconds within `range`.
pub fn duration_between(rng: &mut impl Rng, range: DurationRange) -> Duration {
    Duration::from_millis(rng.random_range(range.low_ms..=range.high_ms))
}

/// Returns a random seed from the operating system.
#[expect(clippy::disallowed_methods, reason = "a fresh seed must come from the operating system")]
pub fn fresh_seed() -> u64 {
    let mut bytes = [0; 4];
    getrandom::fill(&mut bytes).expect("the operating system provides randomness");
    // Use only 32 bits, so that the seed is short enough for a user to retype.
    u64::from(u32::from_le_bytes(bytes))
}

/// Generates a secret of `length` letters and digits, with five random bits each.
#[expect(clippy::disallowed_methods, reason = "secrets must not come from a seed")]
pub fn generate_secret(length: usize) -> String {
    const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes).expect("the operating system provides randomness");
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_depends_only_on_seed_and_stream() {
        let sequence = |seed, stream| seeded_rng(seed, stream).random::<[u64; 8]>();
        assert_eq!(sequence(7, 1), sequence(7, 1));
        assert_ne!(sequence(7, 1), sequence(7, 2));
        assert_ne!(sequence(7, 1), sequence(8, 1));
    }

    #[test]
    fn secrets_are_long_enough_and_differ() {
        assert_eq!(generate_secret(16).len(), 16);
        assert_ne!(generate_secret(16), generate_secret(16));
    }
}
