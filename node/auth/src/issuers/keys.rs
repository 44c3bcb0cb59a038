//! Parses an issuer's public keys from a JWK set or from PEM.
//!
//! Only Ed25519 and P-256 are supported. Other keys in a JWK set are skipped, because identity
//! providers also publish keys for other purposes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve};
use jsonwebtoken::{Algorithm, DecodingKey};

use crate::jwt;

/// Most keys per issuer. A token without a `kid` is tried against all of them.
pub(super) const KEYS_MAX: usize = 16;
/// SubjectPublicKeyInfo (RFC 8410) before the 32 bytes of an Ed25519 key.
const SPKI_ED25519: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// SubjectPublicKeyInfo (RFC 5480) before the 65 bytes of an uncompressed P-256 point.
const SPKI_P256: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
const PEM_BEGIN: &str = "-----BEGIN PUBLIC KEY-----";
const PEM_END: &str = "-----END PUBLIC KEY-----";

pub(super) struct IssuerKey {
    /// The `kid`, if the key has one.
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    pub(super) key: DecodingKey,
}

/// Parses a JWK set or a sequence of PEM public keys.
///
/// # Errors
/// If the text is malformed, or has no supported key or more than [`KEYS_MAX`].
pub(super) fn parse(text: &str) -> Result<Vec<IssuerKey>, String> {
    let keys = match text.trim_start().starts_with('{') {
        true => parse_jwks(text)?,
        false => parse_pem_keys(text)?,
    };
    match keys.len() {
        0 => Err("contains no Ed25519 or P-256 public key".to_owned()),
        1..=KEYS_MAX => Ok(keys),
        count => Err(format!("contains {count} keys; at most {KEYS_MAX} are allowed")),
    }
}

fn parse_jwks(text: &str) -> Result<Vec<IssuerKey>, String> {
    let set = jwt::parse_key_set(text).map_err(|error| format!("invalid JWK set: {error}"))?;
    let mut keys = Vec::new();
    for jwk in set.keys {
        let algorithm = match &jwk.algorithm {
            AlgorithmParameters::OctetKeyPair(pair) if pair.curve == EllipticCurve::Ed25519 => {
                Algorithm::EdDSA
            }
            AlgorithmParameters::EllipticCurve(curve) if curve.curve == EllipticCurve::P256 => {
                Algorithm::ES256
            }
            _ => continue,
        };
        let id = jwk.common.key_id.clone();
        let key = DecodingKey::from_jwk(&jwk).map_err(|error| {
            format!("key {}: {error}", id.as_deref().unwrap_or("without a kid"))
        })?;
        keys.push(IssuerKey { id, algorithm, key });
    }
    Ok(keys)
}

fn parse_pem_keys(text: &str) -> Result<Vec<IssuerKey>, String> {
    let blocks = text.split(PEM_BEGIN).skip(1);
    blocks.map(|block| parse_pem_block(block.split(PEM_END).next().unwrap_or_default())).collect()
}

fn parse_pem_block(block: &str) -> Result<IssuerKey, String> {
    let text: String = block.split_whitespace().collect();
    let der = STANDARD.decode(text).map_err(|error| format!("invalid PEM: {error}"))?;
    if let Some(raw) = der.strip_prefix(&SPKI_ED25519).filter(|raw| raw.len() == 32) {
        let key = DecodingKey::from_ed_der(raw);
        return Ok(IssuerKey { id: None, algorithm: Algorithm::EdDSA, key });
    }
    if let Some(point) = der.strip_prefix(&SPKI_P256).filter(|point| point.len() == 65) {
        let key = DecodingKey::from_ec_der(point);
        return Ok(IssuerKey { id: None, algorithm: Algorithm::ES256, key });
    }
    Err("unsupported key type; use Ed25519 or P-256".to_owned())
}
