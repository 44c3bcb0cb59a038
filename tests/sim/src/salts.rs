//! Records the message salts that simulated nodes draw. A deleted message keeps only a salted
//! digest, so the checker needs the salt to verify that the digest is of the body that was sent.
//!
//! The record is thread-local, because each seed runs on a fresh thread (see `os_random`).

use std::cell::RefCell;

use chat::Salt;
use node::{Entropy, SeededEntropy};

thread_local! {
    static DRAWN: RefCell<Vec<Salt>> = const { RefCell::new(Vec::new()) };
}

/// A node's entropy source that records every draw of the size of a salt.
pub(crate) struct RecordingEntropy(pub(crate) SeededEntropy);

impl Entropy for RecordingEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
        if let Ok(salt) = <[u8; 16]>::try_from(&*bytes) {
            DRAWN.with_borrow_mut(|drawn| drawn.push(Salt(salt)));
        }
    }
}

/// How many salts have been drawn so far.
pub(crate) fn count() -> usize {
    DRAWN.with_borrow(Vec::len)
}

/// Whether any salt drawn after the first `skip` satisfies `matches`.
pub(crate) fn any_since(skip: usize, matches: impl FnMut(&Salt) -> bool) -> bool {
    DRAWN.with_borrow(|drawn| drawn.iter().skip(skip).any(matches))
}
