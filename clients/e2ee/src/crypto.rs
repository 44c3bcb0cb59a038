//! The cryptography provider for OpenMLS: the RustCrypto provider, limited to our cipher suite.
//!
//! The RustCrypto provider also has NIST curves, ChaCha20 and post-quantum algorithms. [`Crypto`]
//! refuses them, and calls the provider only with constant algorithm arguments. Hostile input
//! therefore cannot reach the code of the other algorithms, and the linker can leave that code out
//! of the browser's WebAssembly module.

mod hpke;

use openmls::prelude::tls_codec::SecretVLBytes;
use openmls_rust_crypto::{MemoryStorage, RustCrypto};
use openmls_traits::OpenMlsProvider;
use openmls_traits::crypto::OpenMlsCrypto;
use openmls_traits::signatures::{Signer, SignerError};
use openmls_traits::types::{
    AeadType, Ciphersuite, CryptoError, ExporterSecret, HashType, HpkeAeadType, HpkeCiphertext,
    HpkeConfig, HpkeKdfType, HpkeKemType, HpkeKeyPair, KemOutput, SignatureScheme,
};
use serde::{Deserialize, Serialize};

use hpke::hpke;

/// The only supported cipher suite, which RFC 9420 makes mandatory.
pub(crate) const CIPHER_SUITE: Ciphersuite =
    Ciphersuite::MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519;
pub(crate) const SHA256: HashType = HashType::Sha2_256;
pub(crate) const ED25519: SignatureScheme = SignatureScheme::ED25519;
pub(crate) const HPKE: HpkeConfig =
    HpkeConfig(HpkeKemType::DhKem25519, HpkeKdfType::HkdfSha256, HpkeAeadType::AesGcm128);

/// The algorithms, the randomness and the in-memory storage of one MLS group or device.
#[derive(Default)]
pub(crate) struct Provider {
    crypto: Crypto,
    storage: MemoryStorage,
}

impl OpenMlsProvider for Provider {
    type CryptoProvider = Crypto;
    type RandProvider = RustCrypto;
    type StorageProvider = MemoryStorage;

    fn storage(&self) -> &MemoryStorage {
        &self.storage
    }

    fn crypto(&self) -> &Crypto {
        &self.crypto
    }

    fn rand(&self) -> &RustCrypto {
        &self.crypto.0
    }
}

#[derive(Default)]
pub(crate) struct Crypto(RustCrypto);

type Result<T> = std::result::Result<T, CryptoError>;

fn require(is_supported: bool) -> Result<()> {
    is_supported.then_some(()).ok_or(CryptoError::UnsupportedCiphersuite)
}

fn require_hpke(config: HpkeConfig) -> Result<()> {
    require(config.0 == HPKE.0 && config.1 == HPKE.1 && config.2 == HPKE.2)
}

impl OpenMlsCrypto for Crypto {
    fn supports(&self, suite: Ciphersuite) -> Result<()> {
        require(suite == CIPHER_SUITE)
    }

    fn supported_ciphersuites(&self) -> Vec<Ciphersuite> {
        vec![CIPHER_SUITE]
    }

    fn hkdf_extract(&self, hash: HashType, salt: &[u8], ikm: &[u8]) -> Result<SecretVLBytes> {
        require(hash == SHA256)?;
        self.0.hkdf_extract(SHA256, salt, ikm)
    }

    fn hmac(&self, hash: HashType, key: &[u8], message: &[u8]) -> Result<SecretVLBytes> {
        require(hash == SHA256)?;
        self.0.hmac(SHA256, key, message)
    }

    fn hkdf_expand(
        &self,
        hash: HashType,
        key: &[u8],
        info: &[u8],
        length: usize,
    ) -> Result<SecretVLBytes> {
        require(hash == SHA256)?;
        self.0.hkdf_expand(SHA256, key, info, length)
    }

    fn hash(&self, hash: HashType, data: &[u8]) -> Result<Vec<u8>> {
        require(hash == SHA256)?;
        self.0.hash(SHA256, data)
    }

    // Supports two algorithms: AES-128-GCM for MLS, and AES-256-GCM for the key backup.
    fn aead_encrypt(
        &self,
        cipher: AeadType,
        key: &[u8],
        data: &[u8],
        nonce: &[u8],
        aad: &[u8],
    ) -> Result<Vec<u8>> {
        require(matches!(cipher, AeadType::Aes128Gcm | AeadType::Aes256Gcm))?;
        self.0.aead_encrypt(cipher, key, data, nonce, aad)
    }

    fn aead_decrypt(
        &self,
        cipher: AeadType,
        key: &[u8],
        data: &[u8],
        nonce: &[u8],
        aad: &[u8],
    ) -> Result<Vec<u8>> {
        require(matches!(cipher, AeadType::Aes128Gcm | AeadType::Aes256Gcm))?;
        self.0.aead_decrypt(cipher, key, data, nonce, aad)
    }

    fn signature_key_gen(&self, scheme: SignatureScheme) -> Result<(Vec<u8>, Vec<u8>)> {
        require(scheme == ED25519)?;
        self.0.signature_key_gen(ED25519)
    }

    fn verify_signature(
        &self,
        scheme: SignatureScheme,
        data: &[u8],
        key: &[u8],
        signature: &[u8],
    ) -> Result<()> {
        require(scheme == ED25519)?;
        self.0.verify_signature(ED25519, data, key, signature)
    }

    fn sign(&self, scheme: SignatureScheme, data: &[u8], key: &[u8]) -> Result<Vec<u8>> {
        require(scheme == ED25519)?;
        self.0.sign(ED25519, data, key)
    }

    fn hpke_seal(
        &self,
        config: HpkeConfig,
        key: &[u8],
        info: &[u8],
        aad: &[u8],
        plaintext: &[u8],
    ) -> Result<HpkeCiphertext> {
        require_hpke(config)?;
        let sealed = hpke().seal(&key.into(), info, aad, plaintext, None, None, None);
        let (kem_output, ciphertext) = sealed.map_err(|_| CryptoError::CryptoLibraryError)?;
        Ok(HpkeCiphertext { kem_output: kem_output.into(), ciphertext: ciphertext.into() })
    }

    fn hpke_open(
        &self,
        config: HpkeConfig,
        ciphertext: &HpkeCiphertext,
        key: &[u8],
        info: &[u8],
        aad: &[u8],
    ) -> Result<Vec<u8>> {
        require_hpke(config)?;
        let kem_output = ciphertext.kem_output.as_slice();
        let data = ciphertext.ciphertext.as_slice();
        let opened = hpke().open(kem_output, &key.into(), info, aad, data, None, None, None);
        opened.map_err(|_| CryptoError::HpkeDecryptionError)
    }

    fn hpke_setup_sender_and_export(
        &self,
        config: HpkeConfig,
        key: &[u8],
        info: &[u8],
        context: &[u8],
        length: usize,
    ) -> Result<(KemOutput, ExporterSecret)> {
        require_hpke(config)?;
        let sender = hpke().setup_sender(&key.into(), info, None, None, None);
        let (kem_output, sender) = sender.map_err(|_| CryptoError::SenderSetupError)?;
        let secret = sender.export(context, length).map_err(|_| CryptoError::ExporterError)?;
        Ok((kem_output, secret.into()))
    }

    fn hpke_setup_receiver_and_export(
        &self,
        config: HpkeConfig,
        kem_output: &[u8],
        key: &[u8],
        info: &[u8],
        context: &[u8],
        length: usize,
    ) -> Result<ExporterSecret> {
        require_hpke(config)?;
        let receiver = hpke().setup_receiver(kem_output, &key.into(), info, None, None, None);
        let receiver = receiver.map_err(|_| CryptoError::ReceiverSetupError)?;
        Ok(receiver.export(context, length).map_err(|_| CryptoError::ExporterError)?.into())
    }

    fn derive_hpke_keypair(&self, config: HpkeConfig, seed: &[u8]) -> Result<HpkeKeyPair> {
        require_hpke(config)?;
        let pair = hpke().derive_key_pair(seed).map_err(|_| CryptoError::CryptoLibraryError)?;
        let (private, public) = pair.into_keys();
        Ok(HpkeKeyPair { private: private.as_slice().into(), public: public.as_slice().into() })
    }
}

/// The Ed25519 key pair with which a device signs in all its MLS groups. Stored as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct SigningKey {
    /// The 32-byte seed.
    pub(crate) private: Vec<u8>,
    pub(crate) public: Vec<u8>,
}

impl SigningKey {
    pub(crate) fn generate() -> SigningKey {
        let pair = Crypto::default().signature_key_gen(ED25519);
        let (private, public) = pair.expect("the provider supports Ed25519");
        SigningKey { private, public }
    }
}

impl Signer for SigningKey {
    fn sign(&self, payload: &[u8]) -> std::result::Result<Vec<u8>, SignerError> {
        Crypto::default().sign(ED25519, payload, &self.private).map_err(SignerError::CryptoError)
    }

    fn signature_scheme(&self) -> SignatureScheme {
        ED25519
    }
}
