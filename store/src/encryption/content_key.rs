//! Keyed convergent encryption of backup chunks. Chunks are content-addressed, so identical ones
//! are stored only once.
//!
//! A chunk's id is an HMAC of its plaintext, so an attacker without the backup key cannot test
//! whether a backup contains a guessed text. Each chunk is encrypted with AES-256-GCM under its own
//! key, derived from the backup key and the chunk's id. A fixed nonce is therefore safe, and the
//! same chunk always yields the same ciphertext. An attacker learns chunk sizes and which chunks
//! two backups share.

use std::fmt;

use bytes::{Bytes, BytesMut};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

use super::{DecryptError, NodeKey};

/// The first byte of an encrypted chunk.
const FORMAT_VERSION: u8 = 1;
const TAG_BYTES: usize = 16;
/// Bytes that encryption adds to a chunk.
pub const CHUNK_OVERHEAD_BYTES: usize = 1 + TAG_BYTES;

/// The content address of a chunk: an HMAC-SHA-256 of its plaintext.
pub type ChunkId = [u8; 32];

/// The keys derived from a backup key, which encrypt, decrypt and address chunks. `Debug` output
/// omits the key material.
#[derive(Clone)]
pub struct ContentKey {
    chunk_id_key: hmac::Key,
    encryption_key: hmac::Key,
    mac_key: hmac::Key,
    id: [u8; 8],
}

impl ContentKey {
    /// Derives the keys from the 32 bytes of a key file.
    #[must_use]
    pub fn new(root_key: &NodeKey) -> Self {
        let root = hmac::Key::new(hmac::HMAC_SHA256, root_key.bytes());
        let derive = |label: &[u8]| hmac::sign(&root, label);
        let key = |label: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, derive(label).as_ref());
        let id = derive(b"synod backup key/1");
        Self {
            chunk_id_key: key(b"synod backup name/1"),
            encryption_key: key(b"synod backup seal/1"),
            mac_key: key(b"synod backup mark/1"),
            id: *id.as_ref().first_chunk().expect("32 bytes hold 8"),
        }
    }

    /// Returns a fingerprint that identifies the key without revealing anything about it.
    #[must_use]
    pub fn id(&self) -> [u8; 8] {
        self.id
    }

    /// Computes the id of the chunk with this content.
    #[must_use]
    pub fn chunk_id(&self, plaintext: &[u8]) -> ChunkId {
        tag_bytes(&hmac::sign(&self.chunk_id_key, plaintext))
    }

    /// Encrypts a chunk under its id (see [`ContentKey::chunk_id`]).
    ///
    /// # Panics
    /// If `chunk_id` is not the id of `plaintext`: encrypting two chunks with the same key and
    /// nonce would leak their contents.
    #[must_use]
    pub fn seal(&self, chunk_id: &ChunkId, plaintext: &[u8]) -> Vec<u8> {
        assert_eq!(
            *chunk_id,
            self.chunk_id(plaintext),
            "a chunk must be encrypted under its own id"
        );
        let mut ciphertext = Vec::with_capacity(plaintext.len() + CHUNK_OVERHEAD_BYTES);
        ciphertext.push(FORMAT_VERSION);
        ciphertext.extend_from_slice(plaintext);
        let tag = self
            .chunk_cipher(chunk_id)
            .seal_in_place_separate_tag(fixed_nonce(), Aad::from(chunk_id), &mut ciphertext[1..])
            .expect("chunks are far below the cipher's limit of 64 GiB");
        ciphertext.extend_from_slice(tag.as_ref());
        ciphertext
    }

    /// Decrypts the output of [`ContentKey::seal`].
    ///
    /// # Errors
    /// If the input is not an encrypted chunk, was modified, or belongs to another id or key.
    pub fn open(&self, chunk_id: &ChunkId, ciphertext: &[u8]) -> Result<Bytes, DecryptError> {
        let (format, body) = ciphertext.split_first().ok_or(DecryptError::NotEncrypted)?;
        if *format != FORMAT_VERSION || body.len() < TAG_BYTES {
            return Err(DecryptError::NotEncrypted);
        }
        let mut plaintext = BytesMut::from(body);
        let opened = self.chunk_cipher(chunk_id).open_in_place(
            fixed_nonce(),
            Aad::from(chunk_id),
            &mut plaintext,
        );
        let length = opened.map_err(|_| DecryptError::AuthenticationFailed)?.len();
        plaintext.truncate(length);
        // Check the id although the authentication tag was valid. The tag normally implies that the
        // id matches, but someone who has the key could have encrypted the chunk under a wrong id.
        if self.chunk_id(&plaintext) != *chunk_id {
            return Err(DecryptError::AuthenticationFailed);
        }
        Ok(plaintext.freeze())
    }

    /// Computes an HMAC-SHA-256 of `bytes`.
    #[must_use]
    pub fn mac(&self, bytes: &[u8]) -> [u8; 32] {
        tag_bytes(&hmac::sign(&self.mac_key, bytes))
    }

    /// Checks in constant time whether `mac` is the HMAC of `bytes`.
    #[must_use]
    pub fn verify_mac(&self, bytes: &[u8], mac: &[u8]) -> bool {
        hmac::verify(&self.mac_key, bytes, mac).is_ok()
    }

    fn chunk_cipher(&self, chunk_id: &ChunkId) -> LessSafeKey {
        let key = hmac::sign(&self.encryption_key, chunk_id);
        let key = UnboundKey::new(&AES_256_GCM, key.as_ref());
        LessSafeKey::new(key.expect("a SHA-256 is as long as the key"))
    }
}

/// Each derived key encrypts only one plaintext, so a fixed nonce is safe.
fn fixed_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn tag_bytes(tag: &hmac::Tag) -> [u8; 32] {
    tag.as_ref().try_into().expect("an HMAC-SHA-256 has 32 bytes")
}

impl fmt::Debug for ContentKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ContentKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> ContentKey {
        ContentKey::new(&NodeKey::from_bytes([byte; 32]))
    }

    #[test]
    fn chunk_id_and_ciphertext_are_deterministic_per_key() {
        let one = key(1);
        let other = key(2);
        let chunk_id = one.chunk_id(b"rows");
        assert_eq!(one.seal(&chunk_id, b"rows"), key(1).seal(&chunk_id, b"rows"));
        assert_ne!(chunk_id, other.chunk_id(b"rows"));
        assert_ne!(one.id(), other.id());
        assert_eq!(
            one.open(&chunk_id, &one.seal(&chunk_id, b"rows")).expect("valid"),
            &b"rows"[..]
        );
        assert_eq!(
            other.open(&chunk_id, &one.seal(&chunk_id, b"rows")),
            Err(DecryptError::AuthenticationFailed)
        );
    }

    #[test]
    fn bit_flip_truncation_and_wrong_id_are_rejected() {
        let key = key(1);
        let chunk_id = key.chunk_id(b"rows");
        let ciphertext = key.seal(&chunk_id, b"rows");
        for at in 0..ciphertext.len() * 8 {
            let mut altered = ciphertext.clone();
            altered[at / 8] ^= 1 << (at % 8);
            assert!(key.open(&chunk_id, &altered).is_err(), "bit {at}");
        }
        for end in 0..ciphertext.len() {
            assert!(key.open(&chunk_id, &ciphertext[..end]).is_err(), "truncated at {end}");
        }
        assert!(key.open(&key.chunk_id(b"other"), &ciphertext).is_err());
    }

    #[test]
    fn mac_depends_on_data_and_key() {
        let mac = key(1).mac(b"manifest");
        assert!(key(1).verify_mac(b"manifest", &mac));
        assert!(!key(2).verify_mac(b"manifest", &mac) && !key(1).verify_mac(b"manifesu", &mac));
        assert!(!key(1).verify_mac(b"manifest", &mac[..31]));
    }

    #[test]
    fn format_1_matches_golden_bytes() {
        let chunk_id = key(7).chunk_id(b"golden");
        assert_eq!(hex::encode(chunk_id), GOLDEN_CHUNK_ID);
        assert_eq!(hex::encode(key(7).seal(&chunk_id, b"golden")), GOLDEN_CIPHERTEXT);
    }

    const GOLDEN_CHUNK_ID: &str =
        "e347e75036fec003629e0c492399f8ffad5a13a20612875c591ffe09424e9605";
    const GOLDEN_CIPHERTEXT: &str = "011ecdbc8353384304b58db986492551d65e830aaa5ebf";
}
