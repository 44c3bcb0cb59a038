//! The device's own key material: its signature key pair, and the key packages with which other
//! devices add it to MLS groups while it is offline.

use chat::Timestamp;
use openmls::ciphersuite::hash_ref::make_key_package_ref;
use openmls::prelude::tls_codec::{Deserialize as _, Serialize as _, VLBytes};
use openmls::prelude::{
    BasicCredential, Capabilities, CredentialWithKey, Extension, ExtensionType, Extensions,
    KeyPackage, KeyPackageIn, KeyPackageRef, Lifetime, MlsMessageBodyIn, MlsMessageOut,
    OpenMlsProvider as _, ProtocolVersion, UnknownExtension,
};
use openmls_traits::storage::StorageProvider as _;
use proto::mls::MessageKind;

use crate::crypto::{CIPHER_SUITE, SigningKey};
use crate::group::HEADER_BYTES;
use crate::key_store::{KeyStore, SecretMap};
use crate::{DeviceIdentity, KeysError, entropy, limits};

const DAY_SECONDS: u64 = 24 * 3600;
/// How long after its creation a key package may be added to a group.
const PACKAGE_VALID_SECONDS: u64 = 84 * DAY_SECONDS;
/// A key package is replaced when it has this much validity left, which is 30 days after its
/// creation.
const PACKAGE_RENEWAL_MARGIN_SECONDS: u64 = 54 * DAY_SECONDS;
/// How far the `Lifetime` field of a key package extends beyond the package's real expiry, which is
/// the time until which it may be added to a group.
///
/// Only the device that adds a package should check its age. For example, Ben may be added on
/// Monday, with a package that expires on Tuesday, and Cyd may process that commit on Wednesday.
/// Cyd must still accept the commit. But OpenMLS checks the `Lifetime` in every Add against the
/// clock, and has no option to skip that. So our packages have a `Lifetime` from 1970 until a
/// century after they expire (decision 102).
const LIFETIME_EXCESS_SECONDS: u64 = 36_500 * DAY_SECONDS;
/// The number of key packages whose private keys are retained: the current package, and two older
/// ones that other devices may already have fetched.
pub(crate) const PACKAGES_RETAINED: usize = 3;
/// The type number of the key package extension that holds a `CrossSigning`. It is in the range
/// that MLS reserves for private use.
const CROSS_SIGNING_EXTENSION: u16 = 0xF5D0;

const SIGNER_ENTRY: &str = "signer";
const PACKAGES_ENTRY: &str = "packages";
/// The last key package that the cluster has accepted.
const ACCEPTED_ENTRY: &str = "accepted-package";
/// How many key packages the device has created, as 8 big-endian bytes.
const PACKAGE_COUNT_ENTRY: &str = "package-count";
/// The id of the device that the keys belong to, in hexadecimal.
const DEVICE_ENTRY: &str = "device";
/// How many times the user has signed in again with this key store, as 8 big-endian bytes.
const GENERATION_ENTRY: &str = "generation";

pub(crate) struct LocalDevice {
    identity: DeviceIdentity,
    signer: SigningKey,
    pub(crate) key_store: KeyStore,
    /// Serialized key packages, newest last.
    packages: Vec<Vec<u8>>,
    /// The content of the cross-signing extension of new key packages.
    cross_signing: Vec<u8>,
}

impl LocalDevice {
    /// Restores the stored keys, or generates a signature key pair for a new device.
    ///
    /// If the same user has signed in again, that sign-in is a new device. The new device gets its
    /// own signature key and key packages, but keeps the store's other entries, such as the user's
    /// identity and verifications.
    pub(crate) fn restore(
        identity: DeviceIdentity,
        rows: &SecretMap,
    ) -> Result<LocalDevice, KeysError> {
        let mut key_store = KeyStore::restore(rows)?;
        let device_id = identity.device.to_string().into_bytes();
        if key_store.entry(DEVICE_ENTRY).is_some_and(|stored| stored != device_id) {
            key_store.clear_mls_values();
            for name in [SIGNER_ENTRY, PACKAGES_ENTRY, ACCEPTED_ENTRY] {
                key_store.remove_entry(name);
            }
            increment(&mut key_store, GENERATION_ENTRY);
        }
        key_store.put_entry(DEVICE_ENTRY, device_id);
        let signer = match key_store.entry(SIGNER_ENTRY) {
            Some(stored) => proto::json::from_slice(&stored).map_err(KeysError::corrupt)?,
            None => {
                let signer = SigningKey::generate();
                let stored = serde_json::to_vec(&signer).map_err(KeysError::failed)?;
                key_store.put_entry(SIGNER_ENTRY, stored);
                signer
            }
        };
        let packages = match key_store.entry(PACKAGES_ENTRY) {
            Some(stored) => proto::json::from_slice(&stored).map_err(KeysError::corrupt)?,
            None => Vec::new(),
        };
        Ok(LocalDevice { identity, signer, key_store, packages, cross_signing: Vec::new() })
    }

    pub(crate) fn set_signer(&mut self, signer: SigningKey) -> Result<(), KeysError> {
        let stored = serde_json::to_vec(&signer).map_err(KeysError::failed)?;
        self.key_store.put_entry(SIGNER_ENTRY, stored);
        self.signer = signer;
        Ok(())
    }

    /// Returns how many times the user has signed in again with this key store.
    pub(crate) fn generation(&self) -> u64 {
        counter(&self.key_store, GENERATION_ENTRY)
    }

    /// Returns how many key packages the device has created.
    ///
    /// A package's private keys are deleted once this count has grown by [`PACKAGES_RETAINED`]
    /// since the package was created.
    pub(crate) fn package_count(&self) -> u64 {
        counter(&self.key_store, PACKAGE_COUNT_ENTRY)
    }

    pub(crate) fn identity(&self) -> &DeviceIdentity {
        &self.identity
    }

    pub(crate) fn signer(&self) -> &SigningKey {
        &self.signer
    }

    /// Returns the public signature key, which identifies this device to other members.
    pub(crate) fn public_key(&self) -> &[u8] {
        &self.signer.public
    }

    pub(crate) fn credential(&self) -> CredentialWithKey {
        let credential = BasicCredential::new(self.identity.to_bytes());
        CredentialWithKey {
            credential: credential.into(),
            signature_key: self.signer.public.clone().into(),
        }
    }

    /// Returns the newest key package, which is the one to publish.
    pub(crate) fn key_package(&self) -> Option<&[u8]> {
        self.packages.last().map(Vec::as_slice)
    }

    /// Sets the content of the cross-signing extension for key packages. If the current key package
    /// has different content, a new key package replaces it.
    pub(crate) fn set_cross_signing(&mut self, content: Vec<u8>) -> Result<(), KeysError> {
        self.cross_signing = content;
        match self.key_package().map(cross_signing_extension) {
            Some(old) if old.as_ref() != Some(&self.cross_signing) => self.renew_package(),
            _ => Ok(()),
        }
    }

    pub(crate) fn on_package_accepted(&mut self, package: &[u8]) {
        self.key_store.put_entry(ACCEPTED_ENTRY, package.to_vec());
    }

    /// Whether `package` is the last one that the cluster accepted, in this run or an earlier one.
    pub(crate) fn was_accepted(&self, package: &[u8]) -> bool {
        self.key_store.entry(ACCEPTED_ENTRY).as_deref() == Some(package)
    }

    /// Returns whether there is no key package that others would add, or the newest is due for
    /// renewal at cluster time `now`.
    pub(crate) fn needs_new_package(&self, now: Timestamp) -> bool {
        let current = self
            .key_package()
            .and_then(|package| parse_key_package(self.key_store.provider(), package).ok());
        current.is_none_or(|it| expires_at(&it) <= now.0 / 1000 + PACKAGE_RENEWAL_MARGIN_SECONDS)
    }

    /// Generates a last-resort key package, which is one that can be used repeatedly until it is
    /// replaced. Single-use packages would not work, because an offline device cannot publish more.
    pub(crate) fn renew_package(&mut self) -> Result<(), KeysError> {
        self.create_package(lifetime_until(entropy::unix_time_seconds() + PACKAGE_VALID_SECONDS))
    }

    pub(crate) fn create_package(&mut self, lifetime: Lifetime) -> Result<(), KeysError> {
        let content = UnknownExtension(self.cross_signing.clone());
        let extensions = Extensions::single(Extension::Unknown(CROSS_SIGNING_EXTENSION, content));
        let capabilities = Capabilities::new(
            None,
            Some(&[CIPHER_SUITE]),
            Some(&[ExtensionType::LastResort, ExtensionType::Unknown(CROSS_SIGNING_EXTENSION)]),
            Some(&[]),
            None,
        );
        let bundle = KeyPackage::builder()
            .leaf_node_capabilities(capabilities)
            .key_package_lifetime(lifetime)
            .key_package_extensions(extensions.map_err(KeysError::failed)?)
            .mark_as_last_resort()
            .build(CIPHER_SUITE, self.key_store.provider(), &self.signer, self.credential())
            .map_err(KeysError::failed)?;
        let message = MlsMessageOut::from(bundle.key_package().clone());
        self.packages.push(message.tls_serialize_detached().map_err(KeysError::failed)?);
        increment(&mut self.key_store, PACKAGE_COUNT_ENTRY);
        while self.packages.len() > PACKAGES_RETAINED {
            let old = self.packages.remove(0);
            self.delete_package_secrets(&old)?;
        }
        let packages = serde_json::to_vec(&self.packages).map_err(KeysError::failed)?;
        self.key_store.put_entry(PACKAGES_ENTRY, packages);
        Ok(())
    }

    fn delete_package_secrets(&self, package: &[u8]) -> Result<(), KeysError> {
        let reference = self.package_reference(package)?;
        let storage = self.key_store.provider().storage();
        storage.delete_key_package(&reference).map_err(KeysError::failed)
    }

    /// Returns the hash that names one of this device's packages, even an expired one.
    fn package_reference(&self, package: &[u8]) -> Result<KeyPackageRef, KeysError> {
        let body = package.get(HEADER_BYTES..).unwrap_or_default();
        make_key_package_ref(body, CIPHER_SUITE, self.key_store.provider().crypto())
            .map_err(KeysError::failed)
    }
}

fn counter(key_store: &KeyStore, name: &str) -> u64 {
    key_store.entry(name).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}

fn increment(key_store: &mut KeyStore, name: &str) {
    key_store.put_entry(name, (counter(key_store, name) + 1).to_be_bytes().to_vec());
}

/// Returns the `Lifetime` of a package that may be added until this Unix time in seconds.
pub(crate) fn lifetime_until(expires_at: u64) -> Lifetime {
    Lifetime::init(0, expires_at + LIFETIME_EXCESS_SECONDS)
}

/// Returns the Unix time in seconds from which a package must not be added to a group.
fn expires_at(package: &KeyPackage) -> u64 {
    package.life_time().not_after().saturating_sub(LIFETIME_EXCESS_SECONDS)
}

/// Returns the content of a key package's cross-signing extension, without validating the package.
///
/// OpenMLS does not give access to the extensions of an expired package. This function therefore
/// finds the extensions in the encoded package itself, by skipping the fields before them (RFC
/// 9420, 7.2 and 10).
pub(crate) fn cross_signing_extension(package: &[u8]) -> Option<Vec<u8>> {
    fn skip(bytes: &[u8], fixed_bytes: usize, vectors: usize) -> Option<&[u8]> {
        let mut rest = bytes.get(fixed_bytes..)?;
        for _ in 0..vectors {
            VLBytes::tls_deserialize(&mut rest).ok()?;
        }
        Some(rest)
    }
    // Skip the version and the cipher suite, and then the init, encryption and signature keys.
    let rest = skip(package, HEADER_BYTES + 4, 3)?;
    // Skip the credential's type, and then its identity and the five lists of capabilities.
    let rest = skip(rest, 2, 6)?;
    // Check that the leaf's source is a key package. Skip the leaf's lifetime, and then its
    // extensions and signature.
    let mut rest = skip(rest.strip_prefix(&[1])?, 16, 2)?;
    let extensions = Extensions::<KeyPackage>::tls_deserialize(&mut rest).ok()?;
    extensions.unknown(CROSS_SIGNING_EXTENSION).map(|content| content.0.clone())
}

/// Parses a key package and checks that it may be added now, including its signature and its age.
///
/// A package is added only if its `Lifetime` is current on every member's clock, however late that
/// member processes the commit. Otherwise Mallory could publish a package that ends in a minute, or
/// that has only just begun. A member who is away, or whose clock is slow, could not follow the
/// commit that adds it, and would lose the messages after that commit.
pub(crate) fn parse_key_package(
    provider: &impl openmls::prelude::OpenMlsProvider,
    bytes: &[u8],
) -> Result<KeyPackage, KeysError> {
    let message = limits::parse_message(bytes, MessageKind::KeyPackage)?;
    let MlsMessageBodyIn::KeyPackage(package) = message.extract() else {
        return Err(KeysError::InvalidInput("the MLS message is not a KeyPackage".to_owned()));
    };
    let package: KeyPackageIn = package;
    let package = package.validate(provider.crypto(), ProtocolVersion::Mls10);
    let package = package.map_err(KeysError::invalid_input)?;
    if package.life_time().not_before() != 0 {
        return Err(KeysError::invalid_input("the key package's lifetime does not begin in 1970"));
    }
    if expires_at(&package) <= entropy::unix_time_seconds() {
        return Err(KeysError::invalid_input("the key package has expired"));
    }
    Ok(package)
}

/// Returns the device identity and the signature key that a key package claims, without validating
/// the package. An expired package would fail validation, but still shows who owns the device.
pub(crate) fn claimed_identity(package: &[u8]) -> Option<(DeviceIdentity, Vec<u8>)> {
    let message = limits::parse_message(package, MessageKind::KeyPackage).ok()?;
    let MlsMessageBodyIn::KeyPackage(package) = message.extract() else { return None };
    let CredentialWithKey { credential, signature_key } = package.unverified_credential();
    Some((crate::group::credential_identity(&credential)?, signature_key.as_slice().to_vec()))
}

#[cfg(test)]
mod tests {
    use chat::{DeviceId, UserId};

    use super::*;

    #[test]
    fn key_package_is_valid_and_is_renewed_when_old() {
        let user = UserId::parse("anna").expect("valid");
        let identity = DeviceIdentity { user, device: DeviceId(1) };
        let mut device = LocalDevice::restore(identity, &SecretMap::new()).expect("new");
        assert!(device.needs_new_package(Timestamp(0)), "a new device has no key package");
        device.renew_package().expect("created");
        let first = device.key_package().expect("created").to_vec();
        let parsed = parse_key_package(device.key_store.provider(), &first)
            .expect("the device's own package is valid");
        assert!(parsed.last_resort());
        let created_at = expires_at(&parsed) - PACKAGE_VALID_SECONDS;
        assert!(!device.needs_new_package(Timestamp(created_at * 1000)));
        assert!(device.needs_new_package(Timestamp((created_at + 30 * DAY_SECONDS) * 1000)));
        for _ in 0..PACKAGES_RETAINED {
            device.renew_package().expect("created");
        }
        assert_eq!(device.packages.len(), PACKAGES_RETAINED);
        assert!(!device.packages.contains(&first), "the oldest package is deleted");
    }

    #[test]
    fn expired_package_is_not_added_but_passes_the_check_of_a_device_that_processes_the_commit() {
        let identity = DeviceIdentity::parse(b"anna/0000000000000001").expect("valid");
        let mut device = LocalDevice::restore(identity, &SecretMap::new()).expect("new");
        let lifetime = lifetime_until(entropy::unix_time_seconds() - 1);
        device.create_package(lifetime).expect("created");
        let package = device.key_package().expect("created");
        assert!(parse_key_package(device.key_store.provider(), package).is_err());
        assert_eq!(lifetime.validate(), Ok(()));
        assert_eq!(lifetime.validate_with_time(std::time::UNIX_EPOCH), Ok(()), "on a slow clock");
    }

    #[test]
    fn secrets_of_expired_packages_are_deleted() {
        let identity = DeviceIdentity::parse(b"anna/0000000000000001").expect("valid");
        let mut device = LocalDevice::restore(identity, &SecretMap::new()).expect("new");
        for _ in 0..2 * PACKAGES_RETAINED {
            device.create_package(Lifetime::init(1, 2)).expect("created");
        }
        assert_eq!(device.key_store.mls_values().len(), PACKAGES_RETAINED);
    }
}
