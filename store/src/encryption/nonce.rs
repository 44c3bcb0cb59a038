//! Generates AES-GCM nonces that do not repeat under one key, since a repeated nonce breaks the
//! cipher.
//!
//! A nonce is a random 64-bit prefix, chosen at process start, followed by a 32-bit counter. When
//! the counter is exhausted, a new prefix is chosen. Among n prefixes under one key, two collide
//! with probability n²/2^65. That is below 2^-24 for a million prefixes, which corresponds to a
//! million process starts, or to 2^52 encrypted values at 2^32 values per prefix.
//!
//! Fully random 96-bit nonces would allow only 2^32 values per key, which a busy node encrypts in
//! two days. A 32-bit prefix would collide after about 65,000 starts.

use parking_lot::Mutex;

use super::Entropy;

/// Size of an AES-GCM nonce.
pub(super) const NONCE_BYTES: usize = 12;

/// Size of the random prefix.
const PREFIX_BYTES: usize = 8;

pub(super) struct NonceGenerator {
    state: Mutex<NonceState>,
}

struct NonceState {
    prefix: [u8; PREFIX_BYTES],
    /// `None` once the counter is exhausted.
    next_counter: Option<u32>,
}

impl NonceGenerator {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        Self { state: Mutex::new(NonceState::with_random_prefix(entropy)) }
    }

    /// Returns a nonce that this generator has not returned before.
    pub(super) fn next_nonce(&self, entropy: &dyn Entropy) -> [u8; NONCE_BYTES] {
        let mut state = self.state.lock();
        let count = match state.next_counter {
            Some(count) => count,
            None => {
                *state = NonceState::with_random_prefix(entropy);
                0
            }
        };
        state.next_counter = count.checked_add(1);
        let mut nonce = [0; NONCE_BYTES];
        nonce[..PREFIX_BYTES].copy_from_slice(&state.prefix);
        nonce[PREFIX_BYTES..].copy_from_slice(&count.to_be_bytes());
        nonce
    }
}

impl NonceState {
    fn with_random_prefix(entropy: &dyn Entropy) -> Self {
        let mut prefix = [0; PREFIX_BYTES];
        entropy.fill(&mut prefix);
        Self { prefix, next_counter: Some(0) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::encryption::SystemEntropy;

    #[test]
    fn nonces_stay_unique_when_the_counter_is_exhausted() {
        let nonces = NonceGenerator::new(&SystemEntropy);
        let mut seen = BTreeSet::new();
        for _ in 0..1000 {
            assert!(seen.insert(nonces.next_nonce(&SystemEntropy)));
        }
        nonces.state.lock().next_counter = Some(u32::MAX);
        let before = nonces.next_nonce(&SystemEntropy);
        let after = nonces.next_nonce(&SystemEntropy);
        assert!(seen.insert(before) && seen.insert(after));
        assert_ne!(
            before[..PREFIX_BYTES],
            after[..PREFIX_BYTES],
            "an exhausted counter gets a new prefix"
        );
        assert_eq!(after[PREFIX_BYTES..], [0; 4]);
    }
}
