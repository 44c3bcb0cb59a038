//! Hash values and salts. `chain.rs` defines how those of a message are computed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::hex;
use crate::sha256::Sha256;

/// A value of the hash chain. All zero before the first message.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Chain(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// A SHA-256 digest, for example of a message body or of a secret that is compared but not stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Digest(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl Digest {
    /// Combines an unsalted hash with `salt`: `digest(body)` in the canonical form above.
    #[must_use]
    pub fn salted(&self, salt: &Salt) -> Self {
        let hash = Sha256::new().chain_update(b"synod/salted/1").chain_update(salt.0);
        Self(hash.chain_update(self.0).finalize())
    }
}

/// 128 random bits that are hashed into a message's digest, so that the digest does not reveal the
/// content. All zeros means that the salt is not yet assigned, has been erased, or is withheld.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salt(#[serde(with = "serde_bytes")] pub [u8; 16]);

macro_rules! impl_hex_fmt {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                hex::write(&self.0, out)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                hex::write(&self.0, out)
            }
        }
    };
}

impl_hex_fmt!(Chain);
impl_hex_fmt!(Digest);

/// Returns the SHA-256 digest that identifies an avatar.
pub fn avatar_digest(image: &[u8]) -> Digest {
    Digest(Sha256::digest(image))
}
