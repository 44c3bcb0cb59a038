//! The device's own key material: its signature key pair, and the key packages with which other
//! devices add it to MLS groups while it is offline.

use chat::Timestamp;
use openmls::prelude::tls_codec::{Deserialize as _, Serialize as _};
use openmls::prelude::{
    BasicCredential, Capabilities, Ciphersuite, CredentialWithKey, ExtensionType, KeyPackage,
    KeyPackageIn, KeyPackageRef, MlsMessageBodyIn, MlsMessageIn, MlsMessageOut,
    OpenMlsProvider as _, ProtocolVersion,
};
use openmls_basic_credential::SignatureKeyPair;
use openmls_traits::storage::StorageProvider as _;

use super::key_store::{KeyStore, SecretMap};
use super::{DeviceIdentity, KeysError};

/// The only supported cipher suite, which RFC 9420 makes mandatory.
pub(super) const CIPHER_SUITE: Ciphersuite =
    Ciphersuite::MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519;
/// Age at which a key package is replaced, well before its 84-day lifetime in OpenMLS ends.
const PACKAGE_RENEWAL_SECONDS: u64 = 30 * 24 * 3600;
/// Key packages whose private keys are retained: the current one, and two older ones that other
/// devices may already have fetched.
const PACKAGES_RETAINED: usize = 3;

const SIGNER_ENTRY: &str = "signer";
const PACKAGES_ENTRY: &str = "packages";

pub(super) struct LocalDevice {
    identity: DeviceIdentity,
    signer: SignatureKeyPair,
    pub(super) key_store: KeyStore,
    /// Serialized key packages, newest last.
    packages: Vec<Vec<u8>>,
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
        Ok(LocalDevice { identity, signer, key_store, packages })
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
        let capabilities = Capabilities::new(
            None,
            Some(&[CIPHER_SUITE]),
            Some(&[ExtensionType::LastResort]),
            Some(&[]),
            None,
        );
        let bundle = KeyPackage::builder()
            .leaf_node_capabilities(capabilities)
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
        let provider = self.key_store.provider();
        let package = parse_key_package(provider, package)?;
        let reference: KeyPackageRef =
            package.hash_ref(provider.crypto()).map_err(KeysError::failed)?;
        provider.storage().delete_key_package(&reference).map_err(KeysError::failed)?;
        let key = package.leaf_node().encryption_key();
        provider.storage().delete_encryption_key_pair(key).map_err(KeysError::failed)
    }
}

/// Parses a key package and validates it, including its signature.
pub(super) fn parse_key_package(
    provider: &impl openmls::prelude::OpenMlsProvider,
    bytes: &[u8],
) -> Result<KeyPackage, KeysError> {
    let message = MlsMessageIn::tls_deserialize_exact(bytes).map_err(KeysError::invalid_input)?;
    let MlsMessageBodyIn::KeyPackage(package) = message.extract() else {
        return Err(KeysError::InvalidInput("the MLS message is not a KeyPackage".to_owned()));
    };
    let package: KeyPackageIn = package;
    package.validate(provider.crypto(), ProtocolVersion::Mls10).map_err(KeysError::invalid_input)
}

/// Returns the identity and signature key in a key package without validating it, since an expired
/// package still shows who owns the device.
pub(super) fn claimed_identity(package: &[u8]) -> Option<(DeviceIdentity, Vec<u8>)> {
    let message = MlsMessageIn::tls_deserialize_exact(package).ok()?;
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
}
