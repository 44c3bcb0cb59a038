//! The formats of cross-signing: a user's identity key, its signature of a device, and what the
//! user's key packages say about both.
//!
//! They are shared with the TypeScript SDK: see `docs/reference/end-to-end-encryption.md`.

use chat::limits::KEY_PACKAGE_BYTES_MAX;
use chat::{DeviceId, UserId};
use openmls::prelude::{OpenMlsCrypto as _, SignatureScheme};
use openmls_rust_crypto::RustCrypto;
use prost::Message as _;
use proto::frames::{BackedUpIdentity, CrossSigning};
use serde::{Deserialize, Serialize};

use super::device::{claimed_identity, cross_signing_extension};
use super::{DeviceIdentity, digests};

/// The most grants in one key package.
pub(super) const GRANTS_MAX: usize = 4;
/// The latest valid creation time, which JavaScript can still count with.
pub(super) const CREATED_AT_MAX: u64 = (1 << 52) - 1;
const SCHEME: SignatureScheme = SignatureScheme::ED25519;

/// The public part of a user's identity. Of several, the greatest is the current one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PublicIdentity {
    /// Unix time in milliseconds.
    pub(super) created_at: u64,
    pub(super) key: Vec<u8>,
}

impl PublicIdentity {
    fn statement(&self, device: &DeviceIdentity, key: &[u8]) -> Vec<u8> {
        let created_at = self.created_at.to_be_bytes();
        digests::encode(&[b"synod device v1", &device.to_bytes(), key, &created_at])
    }

    fn has_signed(&self, content: &[u8], signature: &[u8]) -> bool {
        self.created_at <= CREATED_AT_MAX
            && RustCrypto::default().verify_signature(SCHEME, content, &self.key, signature).is_ok()
    }
}

/// The identity of this device's user, with its private key.
#[derive(Serialize, Deserialize)]
pub(super) struct OwnIdentity {
    pub(super) public: PublicIdentity,
    seed: [u8; 32],
}

impl OwnIdentity {
    pub(super) fn generate(created_at: u64) -> OwnIdentity {
        let pair = RustCrypto::default().signature_key_gen(SCHEME);
        let (seed, key) = pair.expect("the RustCrypto provider supports Ed25519");
        OwnIdentity {
            public: PublicIdentity { created_at: created_at.min(CREATED_AT_MAX), key },
            seed: seed.try_into().expect("an Ed25519 seed has 32 bytes"),
        }
    }

    /// Returns `None` unless the entry holds a key pair that can approve devices.
    pub(super) fn from_entry(entry: &BackedUpIdentity) -> Option<OwnIdentity> {
        let public =
            PublicIdentity { created_at: entry.changed_at, key: entry.public_key.to_vec() };
        let identity = OwnIdentity { public, seed: entry.private_key.as_ref().try_into().ok()? };
        identity.public.has_signed(&[], &identity.sign(&[])).then_some(identity)
    }

    pub(super) fn to_entry(&self) -> BackedUpIdentity {
        BackedUpIdentity {
            public_key: self.public.key.clone().into(),
            private_key: self.seed.to_vec().into(),
            changed_at: self.public.created_at,
            ..BackedUpIdentity::default()
        }
    }

    /// Returns the part of the extension that approves `device` with its signature key `key`.
    pub(super) fn approve(&self, device: &DeviceIdentity, key: &[u8]) -> CrossSigning {
        CrossSigning {
            identity_key: self.public.key.clone().into(),
            created_at: self.public.created_at,
            signature: self.sign(&self.public.statement(device, key)).into(),
            ..CrossSigning::default()
        }
    }

    fn sign(&self, content: &[u8]) -> Vec<u8> {
        let signature = RustCrypto::default().sign(SCHEME, content, &self.seed);
        signature.expect("any 32 bytes are an Ed25519 seed")
    }
}

/// One of a user's devices with its signature key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeviceKey {
    pub(super) device: DeviceId,
    /// Empty if it is not known. Such a key is never approved.
    pub(super) key: Vec<u8>,
}

/// What one key package says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PublishedDevice {
    pub(super) leaf: DeviceKey,
    /// The identity whose signature of this device is valid.
    pub(super) approved_by: Option<PublicIdentity>,
    /// In hexadecimal.
    pub(super) approval_id: String,
    pub(super) grants: Vec<bytes::Bytes>,
}

impl PublishedDevice {
    fn parse(publisher: &DeviceIdentity, package: &[u8]) -> Option<PublishedDevice> {
        if package.len() > KEY_PACKAGE_BYTES_MAX {
            return None;
        }
        let (_, key) = claimed_identity(package)
            .filter(|(named, key)| named == publisher && !key.is_empty())?;
        let extension = cross_signing_extension(package).unwrap_or_default();
        let content = CrossSigning::decode(extension.as_slice()).unwrap_or_default();
        let identity =
            PublicIdentity { created_at: content.created_at, key: content.identity_key.to_vec() };
        let is_signed =
            identity.has_signed(&identity.statement(publisher, &key), &content.signature);
        Some(PublishedDevice {
            leaf: DeviceKey { device: publisher.device, key },
            approved_by: is_signed.then_some(identity),
            approval_id: hex::encode(content.approval_id),
            grants: content.grants.into_iter().take(GRANTS_MAX).collect(),
        })
    }
}

/// The devices that a node lists for one user. The node can omit, replay and invent any of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeviceList {
    pub(super) user: UserId,
    pub(super) devices: Vec<PublishedDevice>,
    /// When the key backup was found to have no identity of the user, as Unix time in milliseconds.
    /// `None` if it has one, or was not asked.
    pub(crate) no_backup_at: Option<u64>,
}

impl DeviceList {
    /// The most key packages of one user that are read.
    pub(crate) const PACKAGES_MAX: usize = 32;

    /// Reads the key packages of `user`, each with its publisher, whether or not they have expired.
    pub(crate) fn parse(user: &UserId, packages: &[(DeviceIdentity, Vec<u8>)]) -> DeviceList {
        let own = packages.iter().filter(|(publisher, _)| publisher.user == *user);
        let devices = own
            .take(DeviceList::PACKAGES_MAX)
            .filter_map(|(publisher, package)| PublishedDevice::parse(publisher, package));
        DeviceList { user: user.clone(), devices: devices.collect(), no_backup_at: None }
    }

    pub(crate) fn has_identity(&self) -> bool {
        self.current_identity().is_some()
    }

    pub(super) fn current_identity(&self) -> Option<&PublicIdentity> {
        self.devices.iter().filter_map(|device| device.approved_by.as_ref()).max()
    }

    pub(super) fn has_approval_id(&self, id: &str) -> bool {
        self.devices.iter().any(|device| device.approval_id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_test_vector() {
        let public = PublicIdentity { created_at: 1000, key: Vec::new() };
        let identity = OwnIdentity { public, seed: [1; 32] };
        let device = DeviceIdentity::parse(b"anna/0000000000000001").expect("valid");
        let signature = identity.approve(&device, &[2; 32]).signature;
        assert_eq!(hex::encode(&signature[..16]), "5bc8f0e33bdd3223c473f50e257208c1");
    }

    #[test]
    fn entry_must_hold_a_matching_key_pair_and_a_valid_time() {
        let entry = OwnIdentity::generate(u64::MAX).to_entry();
        assert!(OwnIdentity::from_entry(&entry).is_some());
        for invalid in [
            BackedUpIdentity { private_key: vec![1; 32].into(), ..entry.clone() },
            BackedUpIdentity { private_key: vec![].into(), ..entry.clone() },
            BackedUpIdentity { changed_at: 1 << 52, ..entry },
        ] {
            assert!(OwnIdentity::from_entry(&invalid).is_none());
        }
    }
}
