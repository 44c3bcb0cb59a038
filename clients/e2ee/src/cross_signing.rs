//! Defines the data formats of cross-signing, in which a user's identity key signs (approves) each
//! of the user's devices.
//!
//! The formats cover the identity key, its signature of a device, and the key package extension
//! that publishes both. They are specified in `docs/reference/end-to-end-encryption.md`.
//!
//! `docs/design/encryption.md` explains encryption and verification with an example.

use chat::limits::KEY_PACKAGE_BYTES_MAX;
use chat::{DeviceId, UserId};
use openmls::prelude::{HpkeCiphertext, HpkeKeyPair, OpenMlsCrypto as _};
use prost::Message as _;
use proto::frames::{BackedUpIdentity, CrossSigning};
use serde::{Deserialize, Serialize};

use crate::crypto::{Crypto, ED25519, HPKE};
use crate::device::{claimed_identity, cross_signing_extension};
use crate::{ApprovalCode, DeviceIdentity, IdentityError, digests, entropy};

/// The maximum number of grants in one key package. A grant passes the user's identity, in
/// encrypted form, to another of the user's devices.
pub(crate) const GRANTS_MAX: usize = 4;
/// The latest valid creation time of an identity. It is low enough that calculations with it are
/// exact in JavaScript.
pub(crate) const CREATED_AT_MAX: u64 = (1 << 52) - 1;
/// A grant is encrypted in two layers. The outer layer is encrypted in the same way as a backup
/// entry, and uses this string as the entry id.
const GRANT_ENTRY_ID: &str = "grant";
/// A grant is the user's identity, encrypted in two layers for a device that is being approved.
/// This is the HPKE info string for the inner layer.
const GRANT_INFO: &[u8] = b"synod device approval v2 grant";
/// The length of an X25519 public key. The inner layer of a grant's encryption begins with such a
/// key.
const KEM_OUTPUT_BYTES: usize = 32;

/// The public part of a user's identity. If a user has several identities, the current one is the
/// greatest in this type's ordering: the newest, with ties broken by the key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PublicIdentity {
    /// Unix time in milliseconds.
    pub(crate) created_at: u64,
    pub(crate) key: Vec<u8>,
}

impl PublicIdentity {
    fn statement(&self, device: &DeviceIdentity, key: &[u8]) -> Vec<u8> {
        let created_at = self.created_at.to_be_bytes();
        digests::encode(&[b"synod device v1", &device.to_bytes(), key, &created_at])
    }

    fn has_signed(&self, content: &[u8], signature: &[u8]) -> bool {
        self.created_at <= CREATED_AT_MAX
            && Crypto::default().verify_signature(ED25519, content, &self.key, signature).is_ok()
    }
}

/// The identity of this device's user, with its private key.
#[derive(Serialize, Deserialize)]
pub(crate) struct OwnIdentity {
    pub(crate) public: PublicIdentity,
    seed: [u8; 32],
}

impl OwnIdentity {
    pub(crate) fn generate(created_at: u64) -> OwnIdentity {
        let pair = Crypto::default().signature_key_gen(ED25519);
        let (seed, key) = pair.expect("the provider supports Ed25519");
        OwnIdentity {
            public: PublicIdentity { created_at: created_at.min(CREATED_AT_MAX), key },
            seed: seed.try_into().expect("an Ed25519 seed has 32 bytes"),
        }
    }

    /// Returns `None` unless the entry holds a key pair that can approve devices.
    pub(crate) fn from_entry(entry: &BackedUpIdentity) -> Option<OwnIdentity> {
        let public =
            PublicIdentity { created_at: entry.changed_at, key: entry.public_key.to_vec() };
        let identity = OwnIdentity { public, seed: entry.private_key.as_ref().try_into().ok()? };
        identity.public.has_signed(&[], &identity.sign(&[])).then_some(identity)
    }

    pub(crate) fn to_entry(&self) -> BackedUpIdentity {
        BackedUpIdentity {
            public_key: self.public.key.clone().into(),
            private_key: self.seed.to_vec().into(),
            changed_at: self.public.created_at,
            ..BackedUpIdentity::default()
        }
    }

    /// Signs `device` and its signature key `key` with this identity. Returns the part of the key
    /// package extension that carries this approval.
    pub(crate) fn approve(&self, device: &DeviceIdentity, key: &[u8]) -> CrossSigning {
        CrossSigning {
            identity_key: self.public.key.clone().into(),
            created_at: self.public.created_at,
            signature: self.sign(&self.public.statement(device, key)).into(),
            ..CrossSigning::default()
        }
    }

    fn sign(&self, content: &[u8]) -> Vec<u8> {
        let signature = Crypto::default().sign(ED25519, content, &self.seed);
        signature.expect("any 32 bytes are an Ed25519 seed")
    }
}

/// The secrets with which a device receives the user's identity from another device: the approval
/// code that it displays, and a private key.
///
/// The identity is sent in a *grant*, which is encrypted twice: first to this device's public key,
/// and then with a key derived from the code.
///
/// The code proves to each device that the other one belongs to the user. The private key keeps the
/// identity secret. The code alone could not keep it secret, because the code is read aloud or
/// shown on a screen. A node could store the grant, and decrypt it later if it learns the code.
///
/// Both secrets are replaced once they have been used.
pub(crate) struct ApprovalSecrets {
    pub(crate) code: ApprovalCode,
    pub(crate) seed: [u8; 32],
}

impl ApprovalSecrets {
    fn key_pair(&self) -> HpkeKeyPair {
        let pair = Crypto::default().derive_hpke_keypair(HPKE, &self.seed);
        pair.expect("any 32 bytes give an X25519 key")
    }

    /// Adds to `extension` the fields that another device needs in order to approve this device.
    /// The other device uses them to make a grant, which is the user's identity key encrypted for
    /// this device.
    pub(crate) fn publish(&self, extension: CrossSigning) -> CrossSigning {
        let key = self.key_pair().public;
        CrossSigning {
            approval_id: hex::decode(self.code.key().id).expect("an id is hexadecimal").into(),
            approval_mac: self.code.mac(&key).into(),
            approval_key: key.into(),
            ..extension
        }
    }

    /// Decrypts `grant` and returns the identity in it. Returns `None` if the grant was not made
    /// for these secrets.
    pub(crate) fn open_grant(&self, user: &UserId, grant: &[u8]) -> Option<OwnIdentity> {
        let inner = self.code.key().decrypt(user, GRANT_ENTRY_ID, grant)?;
        let (kem_output, ciphertext) = inner.split_at_checked(KEM_OUTPUT_BYTES)?;
        let sealed =
            HpkeCiphertext { kem_output: kem_output.into(), ciphertext: ciphertext.into() };
        let private = self.key_pair().private;
        let entry = Crypto::default().hpke_open(HPKE, &sealed, &private, GRANT_INFO, &[]).ok()?;
        OwnIdentity::from_entry(&BackedUpIdentity::decode(entry.as_slice()).ok()?)
    }
}

/// Makes a grant: finds the device among the user's `devices` that displays `code`, and encrypts
/// `identity` for it.
pub(crate) fn make_grant(
    identity: &OwnIdentity,
    devices: &DeviceList,
    code: &ApprovalCode,
) -> Result<Vec<u8>, IdentityError> {
    let shows_code =
        |device: &&PublishedDevice| code.mac(&device.approval_key) == device.approval_mac;
    let device = devices.devices.iter().find(shows_code).ok_or(IdentityError::WrongCode)?;
    let entry = identity.to_entry().encode_to_vec();
    let sealed = Crypto::default().hpke_seal(HPKE, &device.approval_key, GRANT_INFO, &[], &entry);
    let sealed = sealed.map_err(|_| IdentityError::WrongCode)?;
    let inner = [sealed.kem_output.as_slice(), sealed.ciphertext.as_slice()].concat();
    Ok(code.key().encrypt(&devices.user, GRANT_ENTRY_ID, entropy::random_bytes(), &inner))
}

/// One of a user's devices with its signature key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceKey {
    /// The device.
    pub device: DeviceId,
    /// The device's Ed25519 key, or empty if it is not known. An empty key is never approved.
    pub key: Vec<u8>,
}

/// The information about a device that is read from its key package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublishedDevice {
    pub(crate) leaf: DeviceKey,
    /// The identity that has signed this device, if the key package has a valid signature.
    pub(crate) approved_by: Option<PublicIdentity>,
    /// The id that is derived from the device's approval code, in hexadecimal.
    pub(crate) approval_id: String,
    approval_key: bytes::Bytes,
    approval_mac: bytes::Bytes,
    pub(crate) grants: Vec<bytes::Bytes>,
    /// The whole key package.
    pub(crate) package: Vec<u8>,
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
            approval_key: content.approval_key,
            approval_mac: content.approval_mac,
            grants: content.grants.into_iter().take(GRANTS_MAX).collect(),
            package: package.to_vec(),
        })
    }
}

/// The devices that a node lists for one user. The list is not trusted, because the node can omit
/// devices, replay old key packages, and invent devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceList {
    pub(crate) user: UserId,
    pub(crate) devices: Vec<PublishedDevice>,
    /// The time at which the key backup was found to contain no identity of the user, as Unix time
    /// in milliseconds. `None` if the backup contains an identity, or was not checked.
    pub no_backup_at: Option<u64>,
}

impl DeviceList {
    /// The most key packages of one user that are read.
    pub const PACKAGES_MAX: usize = 32;

    /// Parses the key packages of `user`, including expired ones. Each element of `packages` is a
    /// key package together with the device that published it.
    pub fn parse(user: &UserId, packages: &[(DeviceIdentity, Vec<u8>)]) -> DeviceList {
        let own = packages.iter().filter(|(publisher, _)| publisher.user == *user);
        let devices = own
            .take(DeviceList::PACKAGES_MAX)
            .filter_map(|(publisher, package)| PublishedDevice::parse(publisher, package));
        DeviceList { user: user.clone(), devices: devices.collect(), no_backup_at: None }
    }

    /// Whether an identity has signed any of the devices.
    pub fn has_identity(&self) -> bool {
        self.current_identity().is_some()
    }

    pub(crate) fn current_identity(&self) -> Option<&PublicIdentity> {
        self.devices.iter().filter_map(|device| device.approved_by.as_ref()).max()
    }

    pub(crate) fn has_approval_id(&self, id: &str) -> bool {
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
