//! The secrets that a user types, and the keys derived from them: a recovery key names and encrypts
//! a backup, and an approval code a grant.
//!
//! The formats are shared with the TypeScript SDK: see `docs/reference/end-to-end-encryption.md`.

use std::fmt;
use std::str::FromStr;

use api_types::key_backup::BackupKeyId;
use chat::UserId;
use openmls::prelude::{AeadType, HashType, OpenMlsCrypto as _, OpenMlsProvider as _};
use openmls_rust_crypto::OpenMlsRustCrypto;
use serde::{Deserialize, Serialize};

use super::KeyBackupError;
use crate::{IdentityError, entropy};

/// Crockford's base32 alphabet.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const RECOVERY_KEY_BYTES: usize = 20;
const GROUP_CHARACTERS: usize = 4;
pub(super) const NONCE_BYTES: usize = 12;

/// The secret that unlocks a key backup: 160 random bits.
///
/// It is displayed as 8 groups of 4 characters of Crockford's base32. Parsing ignores case, spaces
/// and dashes, and reads O as 0, and I and L as 1.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey(pub(super) [u8; RECOVERY_KEY_BYTES]);

impl RecoveryKey {
    pub(super) fn generate() -> RecoveryKey {
        RecoveryKey(entropy::random_bytes())
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("RecoveryKey")
    }
}

impl fmt::Display for RecoveryKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_base32(&self.0, out)
    }
}

impl FromStr for RecoveryKey {
    type Err = KeyBackupError;

    fn from_str(text: &str) -> Result<RecoveryKey, KeyBackupError> {
        parse_base32(text).map(RecoveryKey).ok_or(KeyBackupError::InvalidKey)
    }
}

/// The secret with which one of a user's devices approves another: 120 random bits.
///
/// It is displayed as 6 groups of 4 characters, and parsed like a [`RecoveryKey`]. It must never
/// pass through the cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct ApprovalCode(pub(crate) [u8; ApprovalCode::BYTES]);

impl ApprovalCode {
    pub(crate) const BYTES: usize = 15;

    /// Returns the key of grants for this code. Its id is the approval id.
    pub(crate) fn key(&self) -> BackupKey {
        BackupKey {
            id: hex::encode(hkdf::<16>(&self.0, b"synod device approval v1 id")),
            encryption: hkdf(&self.0, b"synod device approval v1 encryption"),
        }
    }
}

impl fmt::Debug for ApprovalCode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ApprovalCode")
    }
}

impl fmt::Display for ApprovalCode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_base32(&self.0, out)
    }
}

impl FromStr for ApprovalCode {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<ApprovalCode, IdentityError> {
        parse_base32(text).map(ApprovalCode).ok_or(IdentityError::InvalidCode)
    }
}

/// Writes a multiple of 5 bytes.
fn write_base32(bytes: &[u8], out: &mut fmt::Formatter<'_>) -> fmt::Result {
    let bit = |index: usize| usize::from((bytes[index / 8] >> (7 - index % 8)) & 1);
    for position in 0..bytes.len() * 8 / 5 {
        if position > 0 && position.is_multiple_of(GROUP_CHARACTERS) {
            out.write_str("-")?;
        }
        let digit = (0..5).fold(0_usize, |sum, offset| (sum << 1) | bit(5 * position + offset));
        write!(out, "{}", char::from(ALPHABET[digit]))?;
    }
    Ok(())
}

fn parse_base32<const N: usize>(text: &str) -> Option<[u8; N]> {
    let characters = text.chars().filter(|c| !c.is_whitespace() && *c != '-');
    let digits = characters.map(|c| match c.to_ascii_uppercase() {
        'O' => Some(0),
        'I' | 'L' => Some(1),
        other => ALPHABET.iter().position(|letter| char::from(*letter) == other),
    });
    let digits: Option<Vec<usize>> = digits.collect();
    let digits = digits.filter(|digits| digits.len() * 5 == N * 8)?;
    let bit = |index: usize| u8::from((digits[index / 5] >> (4 - index % 5)) & 1 == 1);
    let byte = |at: usize| (0..8).fold(0_u8, |sum, offset| (sum << 1) | bit(8 * at + offset));
    Some(std::array::from_fn(byte))
}

/// The keys derived from a recovery key or an approval code, which cannot be computed from them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupKey {
    id: String,
    encryption: [u8; 32],
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BackupKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl BackupKey {
    pub(super) fn derive(recovery_key: &RecoveryKey) -> BackupKey {
        BackupKey {
            id: hex::encode(hkdf::<16>(&recovery_key.0, b"synod key backup v1 id")),
            encryption: hkdf(&recovery_key.0, b"synod key backup v1 encryption"),
        }
    }

    pub(crate) fn id(&self) -> BackupKeyId {
        BackupKeyId(self.id.clone())
    }

    /// Returns the nonce, the ciphertext and the tag. The result is valid only for this user and
    /// entry id, so the cluster cannot move it.
    pub(crate) fn encrypt(
        &self,
        user: &UserId,
        entry_id: &str,
        nonce: [u8; NONCE_BYTES],
        plaintext: &[u8],
    ) -> Vec<u8> {
        let provider = OpenMlsRustCrypto::default();
        let aad = format!("{user}\0{entry_id}");
        let cipher = AeadType::Aes256Gcm;
        let key = &self.encryption;
        let ciphertext =
            provider.crypto().aead_encrypt(cipher, key, plaintext, &nonce, aad.as_bytes());
        let ciphertext = ciphertext.expect("the RustCrypto provider supports AES-256-GCM");
        [nonce.as_slice(), ciphertext.as_slice()].concat()
    }

    /// Returns `None` if `data` was not encrypted with this key for this user and entry id.
    pub(crate) fn decrypt(&self, user: &UserId, entry_id: &str, data: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = data.split_at_checked(NONCE_BYTES)?;
        let provider = OpenMlsRustCrypto::default();
        let aad = format!("{user}\0{entry_id}");
        let cipher = AeadType::Aes256Gcm;
        let key = &self.encryption;
        provider.crypto().aead_decrypt(cipher, key, ciphertext, nonce, aad.as_bytes()).ok()
    }
}

/// HKDF-SHA256 (RFC 5869) with an empty salt.
fn hkdf<const N: usize>(secret: &[u8], info: &[u8]) -> [u8; N] {
    let provider = OpenMlsRustCrypto::default();
    let crypto = provider.crypto();
    let hash = HashType::Sha2_256;
    let extracted = crypto.hkdf_extract(hash, &[], secret);
    let expanded = extracted.and_then(|key| crypto.hkdf_expand(hash, key.as_slice(), info, N));
    let expanded = expanded.expect("the RustCrypto provider supports HKDF-SHA256");
    expanded.as_slice().try_into().expect("HKDF returns the requested length")
}
