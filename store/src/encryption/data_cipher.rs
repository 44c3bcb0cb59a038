//! [`DataCipher`], which encrypts with the newest data key and decrypts with any key in the ring.

use std::fmt;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use parking_lot::RwLock;
use ring::aead::{Aad, Nonce};

use super::key_ring::{self, DataKey, KEYS_MAX};
use super::nonce::{NONCE_BYTES, NonceGenerator};
use super::{Entropy, NodeKey};
use crate::StoreError;
use crate::journal::RecordCipher;

/// The first byte of an encrypted value. A u32 key id, the nonce, the ciphertext and the tag
/// follow.
const FORMAT_VERSION: u8 = 1;
const ID_BYTES: usize = 4;
const TAG_BYTES: usize = 16;
const HEADER_BYTES: usize = 1 + ID_BYTES + NONCE_BYTES;

/// Bytes that encryption adds to a value.
pub const ENCRYPTION_OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;

/// Identifies a data key, in the ring and in every value encrypted with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u32);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// Why a value cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The input is not an encrypted value in a known format.
    #[error("not an encrypted value (too short, or in an unknown format)")]
    NotEncrypted,
    /// The value was encrypted with a key that is not in the ring.
    #[error("encrypted with data key {0}, which is not in this node's key ring")]
    UnknownKey(KeyId),
    /// The ciphertext or its associated data differs from what was encrypted.
    #[error("an encrypted value failed authentication: it was modified or moved")]
    AuthenticationFailed,
}

/// Encrypts and decrypts values with the data keys of a key ring. A node has one, shared by its
/// tables and its journal.
pub struct DataCipher {
    path: PathBuf,
    node_key: RwLock<NodeKey>,
    /// Never empty; the newest key is last.
    keys: RwLock<Vec<DataKey>>,
    nonces: NonceGenerator,
    entropy: Box<dyn Entropy>,
}

impl DataCipher {
    /// Opens the key ring file at `path`, or creates it with one new key.
    ///
    /// # Errors
    /// If the file is corrupt ([`StoreError::Corrupt`]), was wrapped by another node key
    /// ([`StoreError::WrongKey`]), or cannot be read or written.
    pub fn open(
        path: &Path,
        node_key: NodeKey,
        entropy: Box<dyn Entropy>,
    ) -> Result<Self, StoreError> {
        let keys = match key_ring::read(path, &node_key)? {
            Some(keys) => keys,
            None => {
                let keys = vec![DataKey::generate(&*entropy, &[])];
                key_ring::write(path, &keys, &node_key, &*entropy)?;
                keys
            }
        };
        Ok(Self {
            path: path.to_owned(),
            node_key: RwLock::new(node_key),
            keys: RwLock::new(keys),
            nonces: NonceGenerator::new(&*entropy),
            entropy,
        })
    }

    /// Adds a data key and encrypts with it from now on. The ring is durable before the key is
    /// used. Values under older keys remain readable and are re-encrypted when they are next
    /// written.
    ///
    /// # Errors
    /// If the ring is full or cannot be written.
    pub fn rotate(&self) -> Result<KeyId, StoreError> {
        let node_key = self.node_key.read();
        let mut keys = self.keys.write();
        if keys.len() >= KEYS_MAX {
            return Err(StoreError::corrupt(&self.path, 0, "the key ring is full"));
        }
        let key = DataKey::generate(&*self.entropy, &keys);
        let id = key.id;
        keys.push(key);
        if let Err(error) = key_ring::write(&self.path, &keys, &node_key, &*self.entropy) {
            // The write failed, so the file may hold either the old or the new ring. Keep using the
            // old ring. If the file does contain the new key, that key is simply never used, which
            // is harmless.
            keys.pop();
            return Err(error);
        }
        Ok(id)
    }

    /// Rewraps all data keys with a new node key. No data is rewritten.
    ///
    /// # Errors
    /// If the ring cannot be written. The old node key then stays in use.
    pub fn change_node_key(&self, node_key: NodeKey) -> Result<(), StoreError> {
        let mut current = self.node_key.write();
        key_ring::write(&self.path, &self.keys.read(), &node_key, &*self.entropy)?;
        *current = node_key;
        Ok(())
    }

    /// Returns the ids of all data keys, oldest first. The last one is used for encryption.
    pub fn key_ids(&self) -> Vec<KeyId> {
        self.keys.read().iter().map(|key| key.id).collect()
    }

    /// Encrypts `plaintext` with the newest key and authenticates it together with `aad`.
    pub fn seal(&self, aad: &[u8], plaintext: &[u8]) -> Bytes {
        let keys = self.keys.read();
        let key = keys.last().expect("a ring is never empty");
        let nonce = self.nonces.next_nonce(&*self.entropy);
        let mut ciphertext = BytesMut::with_capacity(plaintext.len() + ENCRYPTION_OVERHEAD_BYTES);
        ciphertext.extend_from_slice(&[FORMAT_VERSION]);
        ciphertext.extend_from_slice(&key.id.0.to_be_bytes());
        ciphertext.extend_from_slice(&nonce);
        ciphertext.extend_from_slice(plaintext);
        let tag = key
            .cipher
            .seal_in_place_separate_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(aad),
                &mut ciphertext[HEADER_BYTES..],
            )
            .expect("values are far below the cipher's limit of 64 GiB");
        ciphertext.extend_from_slice(tag.as_ref());
        assert_eq!(
            ciphertext.len(),
            plaintext.len() + ENCRYPTION_OVERHEAD_BYTES,
            "length of an encrypted value"
        );
        ciphertext.freeze()
    }

    /// Decrypts the output of [`DataCipher::seal`] for the same `aad`.
    ///
    /// # Errors
    /// If the value is not encrypted, uses an unknown key, or was modified or moved.
    pub fn open_value(&self, aad: &[u8], ciphertext: &[u8]) -> Result<Bytes, DecryptError> {
        let (header, ciphertext) =
            ciphertext.split_first_chunk::<HEADER_BYTES>().ok_or(DecryptError::NotEncrypted)?;
        if header[0] != FORMAT_VERSION || ciphertext.len() < TAG_BYTES {
            return Err(DecryptError::NotEncrypted);
        }
        let mut id = [0; ID_BYTES];
        id.copy_from_slice(&header[1..=ID_BYTES]);
        let id = KeyId(u32::from_be_bytes(id));
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(&header[1 + ID_BYTES..]);
        let keys = self.keys.read();
        // Search from the newest key, which nearly all values use.
        let key = keys.iter().rev().find(|key| key.id == id).ok_or(DecryptError::UnknownKey(id))?;
        let mut plaintext = BytesMut::from(ciphertext);
        let length = key
            .cipher
            .open_in_place(Nonce::assume_unique_for_key(nonce), Aad::from(aad), &mut plaintext)
            .map_err(|_| DecryptError::AuthenticationFailed)?
            .len();
        plaintext.truncate(length);
        Ok(plaintext.freeze())
    }
}

impl RecordCipher for DataCipher {
    fn seal(&self, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        Self::seal(self, aad, plaintext).into()
    }

    fn open(&self, aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, StoreError> {
        match self.open_value(aad, ciphertext) {
            Ok(plaintext) => Ok(plaintext.into()),
            Err(DecryptError::UnknownKey(_)) => Err(StoreError::wrong_key("journal")),
            Err(error) => Err(StoreError::corrupt("journal", 0, error.to_string())),
        }
    }
}

impl fmt::Debug for DataCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataCipher").field("path", &self.path).finish_non_exhaustive()
    }
}
