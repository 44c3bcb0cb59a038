//! The VAPID key (RFC 8292) that identifies the cluster to Web Push services. It is replicated and
//! never rotated, because every browser subscription is bound to it. Signing happens elsewhere.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum size of the private key. A P-256 key in PKCS#8 takes 138 bytes.
pub(crate) const PRIVATE_BYTES_MAX: usize = 256;
/// Size of an uncompressed P-256 point.
pub(crate) const PUBLIC_BYTES: usize = 65;

/// A P-256 key pair. Its `Debug` output omits the private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushKey {
    /// The private key in PKCS#8 version 1.
    pub private: Vec<u8>,
    /// The public key as an uncompressed point of 65 bytes.
    pub public: Vec<u8>,
}

impl PushKey {
    pub(crate) fn is_within_bounds(&self) -> bool {
        (1..=PRIVATE_BYTES_MAX).contains(&self.private.len()) && self.public.len() == PUBLIC_BYTES
    }
}

impl fmt::Debug for PushKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PushKey").finish_non_exhaustive()
    }
}
