//! Encryption at rest: the data on a node's disks is unreadable without its node key.
//!
//! This is envelope encryption. Row values and journal records are encrypted with AES-256-GCM under
//! a data key. Data keys are stored in a key ring file, each wrapped by the node key: 32 bytes in a
//! file or credential that the operator keeps elsewhere. The newest data key encrypts and any key
//! in the ring decrypts, so rotation needs no downtime. A row is re-encrypted when it is next
//! written.
//!
//! A value's identity (a row's key, or a record's group, index and term) is its associated data, so
//! swapped or moved values are rejected. Row keys, sizes and the fact that a row changed are not
//! hidden. A rollback of the whole directory is not detected here, but by the Raft layer.

mod content_key;
mod data_cipher;
mod encrypted_tables;
mod key_ring;
mod node_key;
mod nonce;

pub use self::content_key::{CHUNK_OVERHEAD_BYTES, ChunkId, ContentKey};
pub use self::data_cipher::{DataCipher, DecryptError, ENCRYPTION_OVERHEAD_BYTES, KeyId};
pub use self::encrypted_tables::EncryptedTables;
pub(crate) use self::key_ring::sync_parent;
pub use self::node_key::NodeKey;

/// A source of random bytes. It is a trait so that a simulated node is reproducible from its seed.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `bytes` with cryptographically secure random bytes (in a simulation, with seeded
    /// ones).
    fn fill(&self, bytes: &mut [u8]);
}

/// The operating system's random number generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        use ring::rand::SecureRandom;
        ring::rand::SystemRandom::new()
            .fill(bytes)
            .expect("the kernel's random number generator does not fail after boot");
    }
}
