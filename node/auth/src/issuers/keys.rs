//! Parses an issuer's public keys from a JWK set or from PEM.
//!
//! Each key is bound to one signature scheme (RFC 8725, section 3.1). Keys of a JWK set that cannot
//! verify a token are skipped (RFC 7517, section 5), because identity providers also publish keys for
//! other purposes.

use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, DecodingKey};
use proto::json::AnyValue;
use runtime::config::RsaAlgorithm;
use serde::Deserialize;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::{PublicKey, RSAPublicKey};

/// The maximum number of keys per issuer. It bounds the work for a token without a `kid`, which is
/// tried against all keys of its algorithm.
pub(super) const KEYS_MAX: usize = 32;
/// Sizes of an RSA modulus. The minimum is from RFC 7518, section 3.3, and the maximum from `ring`.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;
/// The bytes that precede the 32 bytes of an Ed25519 key in a SubjectPublicKeyInfo (RFC 8410).
const SPKI_ED25519: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// The bytes that precede the 65 bytes of an uncompressed P-256 point in a SubjectPublicKeyInfo
/// (RFC 5480).
const SPKI_P256: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// The bytes that precede the 97 bytes of an uncompressed P-384 point in a SubjectPublicKeyInfo
/// (RFC 5480).
const SPKI_P384: [u8; 23] = [
    0x30, 0x76, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b,
    0x81, 0x04, 0x00, 0x22, 0x03, 0x62, 0x00,
];
const UNSUPPORTED_TYPE: &str = "unsupported key type; use RSA, P-256, P-384 or Ed25519";

pub(super) struct IssuerKey {
    /// The `kid`, if the key has one.
    pub(super) id: Option<String>,
    /// The algorithms that this key can verify. There is more than one only for an RSA key that
    /// does not specify its algorithm.
    pub(super) algorithms: Vec<Algorithm>,
    pub(super) key: DecodingKey,
}

impl IssuerKey {
    fn unnamed(algorithms: &[Algorithm], key: DecodingKey) -> Self {
        Self { id: None, algorithms: algorithms.to_vec(), key }
    }
}

/// Returns the algorithm with this name (RFC 7518, section 3.1), if it uses a public key.
pub(super) fn parse_algorithm(name: &str) -> Option<Algorithm> {
    name.parse().ok().filter(|_| !name.starts_with("HS"))
}

/// Returns the algorithms allowed for an RSA key that does not specify one.
///
/// The default is PKCS #1 v1.5 with any hash. That is safe because such a signature contains the
/// name of its hash, so it cannot be mistaken for a signature with another hash.
fn rsa_algorithms(configured: Option<RsaAlgorithm>) -> &'static [Algorithm] {
    match configured {
        None => &[Algorithm::RS256, Algorithm::RS384, Algorithm::RS512],
        Some(RsaAlgorithm::Rs256) => &[Algorithm::RS256],
        Some(RsaAlgorithm::Rs384) => &[Algorithm::RS384],
        Some(RsaAlgorithm::Rs512) => &[Algorithm::RS512],
        Some(RsaAlgorithm::Ps256) => &[Algorithm::PS256],
        Some(RsaAlgorithm::Ps384) => &[Algorithm::PS384],
        Some(RsaAlgorithm::Ps512) => &[Algorithm::PS512],
    }
}

#[derive(Deserialize)]
struct JwkSet {
    keys: Vec<AnyValue>,
}

/// The members of a JWK that matter here (RFC 7517, section 4; RFC 7518, section 6).
#[derive(Default, Deserialize)]
#[serde(default)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
    n: Option<String>,
    e: Option<String>,
}

/// Parses a JWK set, PEM public keys, or one PEM certificate. If an RSA key does not name its
/// algorithm, the configured algorithm `rsa` applies.
///
/// # Errors
/// If the text is malformed, or has no usable key or more than [`KEYS_MAX`].
pub(super) fn parse(text: &str, rsa: Option<RsaAlgorithm>) -> Result<Vec<IssuerKey>, String> {
    let rsa = rsa_algorithms(rsa);
    let keys = if text.trim_start().starts_with('{') {
        parse_jwks(text, rsa)?
    } else {
        parse_pem(text, rsa)?
    };
    match keys.len() {
        0 => Err("contains no RSA, P-256, P-384 or Ed25519 public key".to_owned()),
        1..=KEYS_MAX => Ok(keys),
        count => Err(format!("contains {count} keys; at most {KEYS_MAX} are allowed")),
    }
}

fn parse_jwks(text: &str, rsa: &[Algorithm]) -> Result<Vec<IssuerKey>, String> {
    let set: JwkSet =
        proto::json::from_str(text).map_err(|error| format!("invalid JWK set: {error}"))?;
    let mut keys = Vec::new();
    let mut skipped = Vec::new();
    for (number, AnyValue(jwk)) in (1..).zip(set.keys) {
        let jwk = proto::json::from_value(jwk).map_err(|error| error.to_string());
        match jwk.and_then(|jwk| parse_jwk(jwk, rsa)) {
            Ok(key) => keys.push(key),
            Err(reason) => skipped.push(format!("key {number}: {reason}")),
        }
    }
    if !skipped.is_empty() {
        skipped.truncate(KEYS_MAX);
        let reasons = skipped.join(", ");
        if keys.is_empty() {
            return Err(format!("contains no usable key ({reasons})"));
        }
        tracing::debug!(reasons, "skipped keys of a token issuer");
    }
    Ok(keys)
}

fn parse_jwk(jwk: Jwk, rsa: &[Algorithm]) -> Result<IssuerKey, String> {
    let is_for_signatures = jwk.r#use.is_none_or(|purpose| purpose == "sig")
        && jwk.key_ops.is_none_or(|all| all.iter().any(|one| one == "verify" || one == "sign"));
    if !is_for_signatures {
        return Err("not meant for signatures".to_owned());
    }
    let named = jwk.alg.as_deref().and_then(parse_algorithm);
    let algorithms = match (jwk.kty.as_str(), jwk.crv.as_deref(), jwk.alg.as_deref()) {
        ("RSA", _, None) => rsa,
        ("RSA", _, Some("RS256" | "RS384" | "RS512" | "PS256" | "PS384" | "PS512")) => {
            named.as_slice()
        }
        ("EC", Some("P-256"), None | Some("ES256")) => &[Algorithm::ES256],
        ("EC", Some("P-384"), None | Some("ES384")) => &[Algorithm::ES384],
        ("OKP", Some("Ed25519"), None | Some("EdDSA" | "Ed25519")) => &[Algorithm::EdDSA],
        (_, _, None) => return Err(UNSUPPORTED_TYPE.to_owned()),
        (kty, _, Some(alg)) => return Err(format!("{kty:?} with {alg:?} is unsupported")),
    };
    let key = match algorithms {
        [Algorithm::EdDSA] => DecodingKey::from_ed_der(&member("x", jwk.x)?),
        [Algorithm::ES256 | Algorithm::ES384] => {
            // An uncompressed point (SEC 1, section 2.3.3).
            DecodingKey::from_ec_der(&[vec![4], member("x", jwk.x)?, member("y", jwk.y)?].concat())
        }
        _ => rsa_key(&member("n", jwk.n)?, &member("e", jwk.e)?)?,
    };
    Ok(IssuerKey { id: jwk.kid, algorithms: algorithms.to_vec(), key })
}

/// Decodes a base64url member of a JWK. Some providers add padding.
fn member(name: &str, value: Option<String>) -> Result<Vec<u8>, String> {
    let value = value.ok_or_else(|| format!("`{name}` is missing"))?;
    let bytes = URL_SAFE_NO_PAD.decode(value.trim_end_matches('='));
    bytes.map_err(|_| format!("`{name}` is not base64url"))
}

/// Builds a key from big-endian integers, and refuses a weak one.
fn rsa_key(modulus: &[u8], exponent: &[u8]) -> Result<DecodingKey, String> {
    // Strip leading zero bytes. DER and some providers add one, and `ring` refuses it.
    let [modulus, exponent] = [modulus, exponent]
        .map(|number| &number[number.iter().take_while(|byte| **byte == 0).count()..]);
    let bits = modulus.first().map_or(0, |top| 8 * modulus.len() - top.leading_zeros() as usize);
    if !RSA_BITS.contains(&bits) {
        let (min, max) = RSA_BITS.into_inner();
        return Err(format!("the RSA key has {bits} bits; use one of {min} to {max} bits"));
    }
    if exponent == [1] || exponent.last().is_none_or(|low| low.is_multiple_of(2)) {
        return Err("the RSA exponent must be odd and at least 3".to_owned());
    }
    Ok(DecodingKey::from_rsa_raw_components(modulus, exponent))
}

fn parse_pem(text: &str, rsa: &[Algorithm]) -> Result<Vec<IssuerKey>, String> {
    let mut keys = Vec::new();
    for der in pem_blocks(text, "PUBLIC KEY")? {
        keys.push(parse_spki(&der, rsa)?);
    }
    for der in pem_blocks(text, "RSA PUBLIC KEY")? {
        let (_, key) = RSAPublicKey::from_der(&der).map_err(|_| "invalid RSA public key")?;
        keys.push(IssuerKey::unnamed(rsa, rsa_key(key.modulus, key.exponent)?));
    }
    if !keys.is_empty() {
        return Ok(keys);
    }
    match pem_blocks(text, "CERTIFICATE")?.as_slice() {
        [] => Ok(keys),
        [der] => {
            let (_, parsed) = X509Certificate::from_der(der).map_err(|_| "invalid certificate")?;
            Ok(vec![parse_spki(parsed.public_key().raw, rsa)?])
        }
        // Refuse several certificates, because they may be a chain. Accepting all of their keys
        // would let the chain's CAs sign tokens.
        _ => Err("contains several certificates; list the signing keys instead, as printed by \
                  `openssl x509 -pubkey -noout`"
            .to_owned()),
    }
}

/// Returns the content of each block with this label (RFC 7468).
fn pem_blocks(text: &str, label: &str) -> Result<Vec<Vec<u8>>, String> {
    let decode = |block: &str| {
        let content = block.split("-----END").next().unwrap_or_default();
        let content: String = content.split_whitespace().collect();
        STANDARD.decode(content).map_err(|error| format!("invalid PEM: {error}"))
    };
    text.split(&format!("-----BEGIN {label}-----")).skip(1).map(decode).collect()
}

fn parse_spki(der: &[u8], rsa: &[Algorithm]) -> Result<IssuerKey, String> {
    if let Some(raw) = der.strip_prefix(&SPKI_ED25519).filter(|raw| raw.len() == 32) {
        return Ok(IssuerKey::unnamed(&[Algorithm::EdDSA], DecodingKey::from_ed_der(raw)));
    }
    if let Some(point) = der.strip_prefix(&SPKI_P256).filter(|point| point.len() == 65) {
        return Ok(IssuerKey::unnamed(&[Algorithm::ES256], DecodingKey::from_ec_der(point)));
    }
    if let Some(point) = der.strip_prefix(&SPKI_P384).filter(|point| point.len() == 97) {
        return Ok(IssuerKey::unnamed(&[Algorithm::ES384], DecodingKey::from_ec_der(point)));
    }
    let (_, info) = SubjectPublicKeyInfo::from_der(der).map_err(|_| "invalid public key")?;
    let Ok(PublicKey::RSA(key)) = info.parsed() else { return Err(UNSUPPORTED_TYPE.to_owned()) };
    Ok(IssuerKey::unnamed(rsa, rsa_key(key.modulus, key.exponent)?))
}
