//! Defines the installation id. A client uses it to identify its device when it signs in with a
//! token from an issuer (an external identity provider).

use std::fmt;

use crate::id::{DeviceId, UserId};
use crate::sha256::Sha256;

/// The longest installation id, in bytes.
pub const INSTALLATION_ID_BYTES_MAX: usize = 255;
/// A hash domain prefix, which keeps device ids derived from an installation id distinct from those
/// derived from a token's `device` claim.
const DEVICE_DOMAIN: &[u8] = b"synod/installation/1";

/// A random id that one installation of a client stores, and sends along with each issuer token.
///
/// An identity provider's token does not say which of a user's browsers or phones it is for, so the
/// client identifies the device with this id. The id is a secret: anyone who has both the id and a
/// token of the user can act as that device. Nodes therefore store and show only the [`DeviceId`]
/// derived from it, and `Debug` omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct InstallationId(String);

/// The text is not an [`InstallationId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstallationIdError;

impl fmt::Display for InstallationIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = INSTALLATION_ID_BYTES_MAX;
        write!(f, "must be 1 to {max} printable ASCII characters, such as a random UUID")
    }
}

impl std::error::Error for InstallationIdError {}

impl InstallationId {
    /// Checks an id that a client has sent or stored.
    ///
    /// # Errors
    /// If it is empty, is too long, or has anything but printable ASCII characters.
    pub fn parse(text: &str) -> Result<Self, InstallationIdError> {
        let is_valid = (1..=INSTALLATION_ID_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        is_valid.then(|| Self(text.to_owned())).ok_or(InstallationIdError)
    }

    /// Makes an id of 128 random bits.
    pub fn from_random(bytes: [u8; 16]) -> Self {
        Self(format!("{:032x}", u128::from_be_bytes(bytes)))
    }

    /// Returns the secret text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id of the device that this installation represents for `user`
    /// (docs/reference/authentication.md, "Devices").
    ///
    /// The id does not depend on the issuer, so it stays the same if the issuer's URL changes.
    pub fn device(&self, user: &UserId) -> DeviceId {
        let mut hash = Sha256::new().chain_update(DEVICE_DOMAIN);
        for part in [user.as_str(), self.as_str()] {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let digest = hash.finalize();
        let (first, _) = digest.split_first_chunk().expect("SHA-256 has 32 bytes");
        DeviceId(u64::from_be_bytes(*first).max(1))
    }
}

impl fmt::Debug for InstallationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InstallationId")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The TypeScript SDK has a test that expects the same device id.
    #[test]
    fn device_id_is_the_documented_hash() {
        let device = |user, id| {
            let id = InstallationId::parse(id).expect("valid");
            id.device(&UserId::parse(user).expect("valid")).to_string()
        };
        assert_eq!(device("ann", "laptop"), "3faa8f901105bc5a");
        assert_ne!(device("ann", "laptop"), device("an", "nlaptop"));
    }

    #[test]
    fn empty_long_and_unprintable_ids_are_refused() {
        for text in ["", "a\n", "é", &"a".repeat(INSTALLATION_ID_BYTES_MAX + 1)] {
            assert_eq!(InstallationId::parse(text), Err(InstallationIdError), "{text:?}");
        }
    }
}
