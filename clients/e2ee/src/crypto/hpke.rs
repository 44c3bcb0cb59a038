//! HPKE (RFC 9180) with X25519, HKDF-SHA256 and AES-128-GCM, and no other algorithms.
//!
//! `hpke-rs` chooses its algorithms at run time, which would put two NIST curves and ML-KEM into the
//! browser's module. [`Backend`] implements nothing itself: it passes each call on to the library's
//! RustCrypto backend, with the algorithm as a constant.

use hpke_rs::{Hpke, Mode};
use hpke_rs_crypto::HpkeCrypto;
use hpke_rs_crypto::error::Error;
use hpke_rs_crypto::types::{AeadAlgorithm, KdfAlgorithm, KemAlgorithm};
use hpke_rs_rust_crypto::HpkeRustCrypto as Library;

const KEM: KemAlgorithm = KemAlgorithm::DhKem25519;
const KDF: KdfAlgorithm = KdfAlgorithm::HkdfSha256;
const AEAD: AeadAlgorithm = AeadAlgorithm::Aes128Gcm;

/// Returns an HPKE instance in base mode. It calls [`Backend`] only with X25519, HKDF-SHA256 and
/// AES-128-GCM.
pub(super) fn hpke() -> Hpke<Backend> {
    Hpke::new(Mode::Base, KEM, KDF, AEAD)
}

#[derive(Debug)]
pub(super) struct Backend;

type Result<T = Vec<u8>> = std::result::Result<T, Error>;
type KeyPair = (Vec<u8>, Vec<u8>);

impl HpkeCrypto for Backend {
    type HpkePrng = <Library as HpkeCrypto>::HpkePrng;

    fn name() -> String {
        Library::name()
    }

    fn supports_kdf(kdf: KdfAlgorithm) -> Result<()> {
        (kdf == KDF).then_some(()).ok_or(Error::UnknownKdfAlgorithm)
    }

    fn supports_kem(kem: KemAlgorithm) -> Result<()> {
        (kem == KEM).then_some(()).ok_or(Error::UnknownKemAlgorithm)
    }

    fn supports_aead(aead: AeadAlgorithm) -> Result<()> {
        (aead == AEAD).then_some(()).ok_or(Error::UnknownAeadAlgorithm)
    }

    fn prng() -> Self::HpkePrng {
        Library::prng()
    }

    fn kdf_extract(_: KdfAlgorithm, salt: &[u8], ikm: &[u8]) -> Result {
        Library::kdf_extract(KDF, salt, ikm)
    }

    fn kdf_expand(_: KdfAlgorithm, key: &[u8], info: &[u8], length: usize) -> Result {
        Library::kdf_expand(KDF, key, info, length)
    }

    fn dh(_: KemAlgorithm, public: &[u8], private: &[u8]) -> Result {
        Library::dh(KEM, public, private)
    }

    fn secret_to_public(_: KemAlgorithm, private: &[u8]) -> Result {
        Library::secret_to_public(KEM, private)
    }

    fn kem_key_gen(_: KemAlgorithm, prng: &mut Self::HpkePrng) -> Result<KeyPair> {
        Library::kem_key_gen(KEM, prng)
    }

    fn dh_validate_sk(_: KemAlgorithm, private: &[u8]) -> Result {
        Library::dh_validate_sk(KEM, private)
    }

    fn aead_seal(_: AeadAlgorithm, key: &[u8], nonce: &[u8], aad: &[u8], data: &[u8]) -> Result {
        Library::aead_seal(AEAD, key, nonce, aad, data)
    }

    fn aead_open(_: AeadAlgorithm, key: &[u8], nonce: &[u8], aad: &[u8], data: &[u8]) -> Result {
        Library::aead_open(AEAD, key, nonce, aad, data)
    }

    // The remaining methods are needed only for KEMs that are not based on Diffie-Hellman, so they
    // are not used with X25519.
    fn kem_key_gen_derand(_: KemAlgorithm, _: &[u8]) -> Result<KeyPair> {
        Err(Error::UnsupportedKemOperation)
    }

    fn kem_encaps(_: KemAlgorithm, _: &[u8], _: &mut Self::HpkePrng) -> Result<KeyPair> {
        Err(Error::UnsupportedKemOperation)
    }

    fn kem_decaps(_: KemAlgorithm, _: &[u8], _: &[u8]) -> Result {
        Err(Error::UnsupportedKemOperation)
    }
}
