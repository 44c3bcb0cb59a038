//! Keys that sign access tokens. They are replicated, so that every node can sign and verify
//! tokens. Signing happens elsewhere.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An Ed25519 signing key, stored as its seed. Its `Debug` output omits the seed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenKey {
    /// The key id that tokens carry as `kid`. Never reused.
    pub id: u64,
    /// The 32 secret bytes of RFC 8032.
    pub seed: [u8; 32],
    /// The creation time, in Unix milliseconds.
    pub created_at_ms: u64,
    /// Whether the key is retired. A retired key neither signs nor verifies tokens.
    pub retired: bool,
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenKey")
            .field("id", &self.id)
            .field("created_at_ms", &self.created_at_ms)
            .field("retired", &self.retired)
            .finish_non_exhaustive()
    }
}
