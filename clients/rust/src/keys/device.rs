//! The device's own key material: its signature key pair, and the key packages with which other
//! devices add it to MLS groups while it is offline.

use chat::Timestamp;
use openmls::ciphersuite::hash_ref::make_key_package_ref;
use openmls::prelude::tls_codec::{Deserialize as _, Serialize as _, VLBytes};
use openmls::prelude::{
    BasicCredential, Capabilities, Ciphersuite, CredentialWithKey, Extension, ExtensionType,
    Extensions, KeyPackage, KeyPackageIn, KeyPackageRef, Lifetime, MlsMessageBodyIn, MlsMessageOut,
    OpenMlsProvider as _, ProtocolVersion, UnknownExtension,
};
use openmls_basic_credential::SignatureKeyPair;
use openmls_traits::storage::StorageProvider as _;
use proto::mls::MessageKind;

use super::group::HEADER_BYTES;
use super::key_store::{KeyStore, SecretMap};
use super::{DeviceIdentity, KeysError, limits};

/// The only supported cipher suite, which RFC 9420 makes mandatory.
pub(super) const CIPHER_SUITE: Ciphersuite =
    Ciphersuite::MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519;
/// Age at which a key package is replaced, well before its 84-day lifetime in OpenMLS ends.
const PACKAGE_RENEWAL_SECONDS: u64 = 30 * 24 * 3600;
/// Key packages whose private keys are retained: the current one, and two older ones that other
/// devices may already have fetched.
const PACKAGES_RETAINED: usize = 3;
/// The key package extension that holds a `CrossSigning`, from the range for private use.
const CROSS_SIGNING_EXTENSION: u16 = 0xF5D0;

const SIGNER_ENTRY: &str = "signer";
const PACKAGES_ENTRY: &str = "packages";
/// The last key package that the cluster has accepted.
const ACCEPTED_ENTRY: &str = "accepted-package";

pub(super) struct LocalDevice {
    identity: DeviceIdentity,
    signer: SignatureKeyPair,
    pub(super) key_store: KeyStore,
    /// Serialized key packages, newest last.
    packages: Vec<Vec<u8>>,
    /// The content of the cross-signing extension of new key packages.
    cross_signing: Vec<u8>,
}

impl LocalDevice {
    /// Restores the stored keys, or generates a signature key pair for a new device.
    pub(super) fn restore(
        identity: DeviceIdentity,
        values: SecretMap,
    ) -> Result<LocalDevice, KeysError> {
        let mut key_store = KeyStore::restore(values);
        let signer = match key_store.entry(SIGNER_ENTRY) {
            Some(stored) => proto::json::from_slice(&stored).map_err(KeysError::corrupt)?,
            None => {
                let signer =
                    SignatureKeyPair::new(CIPHER_SUITE.into()).map_err(KeysError::failed)?;
                key_store.put_entry(
                    SIGNER_ENTRY,
                    serde_json::to_vec(&signer).map_err(KeysError::failed)?,
                );
                signer
            }
        };
        let packages = match key_store.entry(PACKAGES_ENTRY) {
            Some(stored) => proto::json::from_slice(&stored).map_err(KeysError::corrupt)?,
            None => Vec::new(),
        };
        Ok(LocalDevice { identity, signer, key_store, packages, cross_signing: Vec::new() })
    }

    pub(super) fn identity(&self) -> &DeviceIdentity {
        &self.identity
    }

    pub(super) fn signer(&self) -> &SignatureKeyPair {
        &self.signer
    }

    /// Returns the public signature key, which identifies this device to other members.
    pub(super) fn public_key(&self) -> &[u8] {
        self.signer.public()
    }

    pub(super) fn credential(&self) -> CredentialWithKey {
        let credential = BasicCredential::new(self.identity.to_bytes());
        CredentialWithKey {
            credential: credential.into(),
            signature_key: self.signer.to_public_vec().into(),
        }
    }

    /// Returns the newest key package, which is the one to publish.
    pub(super) fn key_package(&self) -> Option<&[u8]> {
        self.packages.last().map(Vec::as_slice)
    }

    /// Sets what key packages say about cross-signing, and replaces one that says something else.
    pub(super) fn set_cross_signing(&mut self, content: Vec<u8>) -> Result<(), KeysError> {
        self.cross_signing = content;
        match self.key_package().map(cross_signing_extension) {
            Some(old) if old.as_ref() != Some(&self.cross_signing) => self.renew_package(),
            _ => Ok(()),
        }
    }

    pub(super) fn on_package_accepted(&mut self, package: &[u8]) {
        self.key_store.put_entry(ACCEPTED_ENTRY, package.to_vec());
    }

    /// Whether `package` is the last one that the cluster accepted, in this run or an earlier one.
    pub(super) fn was_accepted(&self, package: &[u8]) -> bool {
        self.key_store.entry(ACCEPTED_ENTRY).as_deref() == Some(package)
    }

    /// Returns whether there is no key package, or the newest is due for renewal at cluster time
    /// `now`.
    pub(super) fn needs_new_package(&self, now: Timestamp) -> bool {
        let current = self
            .key_package()
            .and_then(|package| parse_key_package(self.key_store.provider(), package).ok());
        current.is_none_or(|current| {
            current.life_time().not_before() + PACKAGE_RENEWAL_SECONDS <= now.0 / 1000
        })
    }

    /// Generates a last-resort key package. It can be used repeatedly until it is replaced, because
    /// an offline device cannot publish more.
    pub(super) fn renew_package(&mut self) -> Result<(), KeysError> {
        self.create_package(Lifetime::default())
    }

    pub(super) fn create_package(&mut self, lifetime: Lifetime) -> Result<(), KeysError> {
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

/// Returns the content of a key package's cross-signing extension, without validating the package.
///
/// OpenMLS does not show the extensions of an expired package, so this skips the fields before them
/// (RFC 9420, 7.2 and 10).
pub(super) fn cross_signing_extension(package: &[u8]) -> Option<Vec<u8>> {
    fn skip(bytes: &[u8], fixed_bytes: usize, vectors: usize) -> Option<&[u8]> {
        let mut rest = bytes.get(fixed_bytes..)?;
        for _ in 0..vectors {
            VLBytes::tls_deserialize(&mut rest).ok()?;
        }
        Some(rest)
    }
    // The version and the cipher suite; the init, encryption and signature keys.
    let rest = skip(package, HEADER_BYTES + 4, 3)?;
    // The credential's type; its identity, and the five lists of capabilities.
    let rest = skip(rest, 2, 6)?;
    // The leaf's source, which must be a key package, and lifetime; its extensions and signature.
    let mut rest = skip(rest.strip_prefix(&[1])?, 16, 2)?;
    let extensions = Extensions::<KeyPackage>::tls_deserialize(&mut rest).ok()?;
    extensions.unknown(CROSS_SIGNING_EXTENSION).map(|content| content.0.clone())
}

/// Parses a key package and validates it, including its signature.
pub(super) fn parse_key_package(
    provider: &impl openmls::prelude::OpenMlsProvider,
    bytes: &[u8],
) -> Result<KeyPackage, KeysError> {
    let message = limits::parse_message(bytes, MessageKind::KeyPackage)?;
    let MlsMessageBodyIn::KeyPackage(package) = message.extract() else {
        return Err(KeysError::InvalidInput("the MLS message is not a KeyPackage".to_owned()));
    };
    let package: KeyPackageIn = package;
    package.validate(provider.crypto(), ProtocolVersion::Mls10).map_err(KeysError::invalid_input)
}

/// Returns the identity and signature key in a key package without validating it, since an expired
/// package still shows who owns the device.
pub(super) fn claimed_identity(package: &[u8]) -> Option<(DeviceIdentity, Vec<u8>)> {
    let message = limits::parse_message(package, MessageKind::KeyPackage).ok()?;
    let MlsMessageBodyIn::KeyPackage(package) = message.extract() else { return None };
    let CredentialWithKey { credential, signature_key } = package.unverified_credential();
    Some((super::group::credential_identity(&credential)?, signature_key.as_slice().to_vec()))
}

#[cfg(test)]
mod tests {
    use chat::{DeviceId, UserId};

    use super::*;

    #[test]
    fn key_package_is_valid_and_is_renewed_when_old() {
        let user = UserId::parse("anna").expect("valid");
        let identity = DeviceIdentity { user, device: DeviceId(1) };
        let mut device = LocalDevice::restore(identity, SecretMap::new()).expect("new");
        assert!(device.needs_new_package(Timestamp(0)), "a new device has no key package");
        device.renew_package().expect("created");
        let first = device.key_package().expect("created").to_vec();
        let parsed = parse_key_package(device.key_store.provider(), &first)
            .expect("the device's own package is valid");
        assert!(parsed.last_resort());
        let created_at = parsed.life_time().not_before();
        assert!(!device.needs_new_package(Timestamp(created_at * 1000)));
        assert!(device.needs_new_package(Timestamp((created_at + PACKAGE_RENEWAL_SECONDS) * 1000)));
        for _ in 0..PACKAGES_RETAINED {
            device.renew_package().expect("created");
        }
        assert_eq!(device.packages.len(), PACKAGES_RETAINED);
        assert!(!device.packages.contains(&first), "the oldest package is deleted");
    }

    #[test]
    fn secrets_of_expired_packages_are_deleted() {
        let identity = DeviceIdentity::parse(b"anna/0000000000000001").expect("valid");
        let mut device = LocalDevice::restore(identity, SecretMap::new()).expect("new");
        for _ in 0..2 * PACKAGES_RETAINED {
            device.create_package(Lifetime::init(1, 2)).expect("created");
        }
        assert_eq!(device.key_store.mls_values().len(), PACKAGES_RETAINED);
    }
}
