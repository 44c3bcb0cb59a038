//! Random values: a seeded generator for reproducible runs, and seeds and secrets from the
//! operating system.

/// A SplitMix64 generator. It gives the same sequence on every machine and is not cryptographically
/// secure.
#[derive(Debug, Clone)]
pub(crate) struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator. Different streams of the same seed give different sequences.
    pub(crate) fn new(seed: u64, stream: u64) -> SeededRng {
        let mut rng = SeededRng(seed ^ stream.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        rng.next_u64();
        rng
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, which must not be 0. The modulo bias is negligible.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// Picks an element of a non-empty slice.
    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        let index = self.below(items.len() as u64);
        &items[usize::try_from(index).expect("the index is below a slice length")]
    }

    /// Returns a duration of `low_ms..=high_ms` whole milliseconds.
    pub(crate) fn duration_between(&mut self, low_ms: u64, high_ms: u64) -> std::time::Duration {
        std::time::Duration::from_millis(low_ms + self.below(high_ms - low_ms + 1))
    }
}

/// Returns a random seed from the operating system.
#[expect(clippy::disallowed_methods, reason = "a fresh seed must come from the operating system")]
pub(crate) fn fresh_seed() -> u64 {
    let mut bytes = [0; 4];
    getrandom::fill(&mut bytes).expect("the operating system provides randomness");
    // Only 32 bits, so that a user can retype it.
    u64::from(u32::from_le_bytes(bytes))
}

/// Generates a secret of `length` letters and digits, with five random bits each.
#[expect(clippy::disallowed_methods, reason = "secrets must not come from a seed")]
pub(crate) fn generate_secret(length: usize) -> String {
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
        let sequence = |seed, stream| {
            let mut rng = SeededRng::new(seed, stream);
            (0..8).map(|_| rng.next_u64()).collect::<Vec<_>>()
        };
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
