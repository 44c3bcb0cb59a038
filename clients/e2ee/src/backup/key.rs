//! Defines the secrets that a user types, and the keys derived from them.
//!
//! The keys derived from a recovery key identify and encrypt a key backup. The keys derived from an
//! approval code identify and encrypt a *grant*, which is the message that passes the user's
//! identity key to a newly approved device.

use std::fmt;
use std::str::FromStr;

use chat::UserId;
use openmls::prelude::{AeadType, OpenMlsCrypto as _};
use serde::{Deserialize, Serialize};

use crate::crypto::{Crypto, SHA256};
use crate::{IdentityError, entropy};

/// Crockford's base32 alphabet.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const RECOVERY_KEY_BYTES: usize = 20;
const GROUP_CHARACTERS: usize = 4;
const NONCE_BYTES: usize = 12;

/// The secret that unlocks a key backup: 160 random bits.
///
/// It is displayed as 8 groups of 4 characters of Crockford's base32. Parsing ignores case, spaces
/// and dashes, and reads O as 0, and I and L as 1.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey([u8; RECOVERY_KEY_BYTES]);

/// The text is not a [`RecoveryKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a recovery key has 32 letters and digits, in 8 groups of 4")]
pub struct InvalidRecoveryKey;

impl RecoveryKey {
    /// Returns a new random key.
    pub fn generate() -> RecoveryKey {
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
    type Err = InvalidRecoveryKey;

    fn from_str(text: &str) -> Result<RecoveryKey, InvalidRecoveryKey> {
        parse_base32(text).map(RecoveryKey).ok_or(InvalidRecoveryKey)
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

    /// Derives a key from this approval code. The key encrypts grants, which pass the user's
    /// identity key to a newly approved device. The key's id is called the approval id.
    pub(crate) fn key(&self) -> BackupKey {
        BackupKey {
            id: hex::encode(hkdf::<16>(&self.0, b"synod device approval v2 id")),
            encryption: hkdf(&self.0, b"synod device approval v2 encryption"),
        }
    }

    /// Returns a MAC of `approval_key` under a key derived from this code. It proves that
    /// `approval_key` belongs to the device that displays this code.
    pub(crate) fn mac(&self, approval_key: &[u8]) -> Vec<u8> {
        let key = hkdf::<32>(&self.0, b"synod device approval v2 mac");
        let mac = Crypto::default().hmac(SHA256, &key, approval_key);
        mac.expect("the provider supports HMAC-SHA256").as_slice().to_vec()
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

/// Writes `bytes` as groups of base32 characters, separated by dashes. The length of `bytes` must
/// be a multiple of 5.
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

/// The keys derived from a recovery key or an approval code. The original secret cannot be computed
/// from these keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKey {
    /// Names the backup in the cluster: 32 hexadecimal digits.
    pub id: String,
    /// The AES-256-GCM key of the entries.
    pub encryption: [u8; 32],
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BackupKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl BackupKey {
    /// Derives the keys of the backup that `recovery_key` opens.
    pub fn derive(recovery_key: &RecoveryKey) -> BackupKey {
        BackupKey {
            id: hex::encode(hkdf::<16>(&recovery_key.0, b"synod key backup v1 id")),
            encryption: hkdf(&recovery_key.0, b"synod key backup v1 encryption"),
        }
    }

    /// Encrypts an entry, and returns the nonce, the ciphertext and the tag.
    ///
    /// The result decrypts only for this user and entry id, so the cluster cannot pass it off as
    /// another user's entry or as an entry with another id.
    pub(crate) fn encrypt(
        &self,
        user: &UserId,
        entry_id: &str,
        nonce: [u8; NONCE_BYTES],
        plaintext: &[u8],
    ) -> Vec<u8> {
        let aad = format!("{user}\0{entry_id}");
        let cipher = AeadType::Aes256Gcm;
        let key = &self.encryption;
        let ciphertext =
            Crypto::default().aead_encrypt(cipher, key, plaintext, &nonce, aad.as_bytes());
        let ciphertext = ciphertext.expect("the provider supports AES-256-GCM");
        [nonce.as_slice(), ciphertext.as_slice()].concat()
    }

    /// Returns `None` if `data` was not encrypted with this key for this user and entry id.
    pub(crate) fn decrypt(&self, user: &UserId, entry_id: &str, data: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = data.split_at_checked(NONCE_BYTES)?;
        let aad = format!("{user}\0{entry_id}");
        let cipher = AeadType::Aes256Gcm;
        let key = &self.encryption;
        Crypto::default().aead_decrypt(cipher, key, ciphertext, nonce, aad.as_bytes()).ok()
    }
}

/// HKDF-SHA256 (RFC 5869) with an empty salt.
fn hkdf<const N: usize>(secret: &[u8], info: &[u8]) -> [u8; N] {
    let crypto = Crypto::default();
    let extracted = crypto.hkdf_extract(SHA256, &[], secret);
    let expanded = extracted.and_then(|key| crypto.hkdf_expand(SHA256, key.as_slice(), info, N));
    let expanded = expanded.expect("the provider supports HKDF-SHA256");
    expanded.as_slice().try_into().expect("HKDF returns the requested length")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_key_matches_the_test_vector() {
        let key = RecoveryKey(std::array::from_fn(|at| at as u8));
        assert_eq!(key.to_string(), "000G-40R4-0M30-E209-185G-R38E-1W81-24GK");
        assert_eq!(BackupKey::derive(&key).id, "d332595e910e1b80d2eef3da7a169ec1");
        assert_eq!("ooog 4or4 om3o e2o9 I85g r38e Lw81 24gk".parse(), Ok(key));
        for invalid in ["", "000G", "000G-40R4-0M30-E209-185G-R38E-1W81-24GU"] {
            assert_eq!(invalid.parse::<RecoveryKey>(), Err(InvalidRecoveryKey));
        }
    }

    #[test]
    fn approval_code_matches_the_test_vector() {
        let code: ApprovalCode = "000G-40R4-0M30-E209-185G-R38E".parse().expect("valid");
        assert_eq!(code.key().id, "ae4fbbb49da12523412a9605a3290c50");
    }

    #[test]
    fn entry_opens_only_with_its_key_user_and_id_and_if_undamaged() {
        let [anna, ben] = ["anna", "ben"].map(|name| UserId::parse(name).expect("valid"));
        let [key, other] = [(); 2].map(|()| BackupKey::derive(&RecoveryKey::generate()));
        let mut data = key.encrypt(&anna, "m/1", [1; NONCE_BYTES], b"text");
        assert_eq!(key.decrypt(&anna, "m/1", &data), Some(b"text".to_vec()));
        assert_eq!(other.decrypt(&anna, "m/1", &data), None);
        assert_eq!(key.decrypt(&ben, "m/1", &data), None);
        assert_eq!(key.decrypt(&anna, "m/2", &data), None);
        assert_eq!(key.decrypt(&anna, "m/1", &data[..5]), None);
        data[NONCE_BYTES] ^= 1;
        assert_eq!(key.decrypt(&anna, "m/1", &data), None);
    }
}
