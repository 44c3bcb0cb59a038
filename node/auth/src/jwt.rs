//! Wrappers for the `jsonwebtoken` functions that sign, verify or parse a token. They make the
//! library use `ring` for its cryptography.
//!
//! The library keeps unknown members of a token's header as `serde_json::Value`, which is not safe
//! for outside input (see [`proto::json`]). The wrappers therefore check the header before the
//! library sees it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey, Header, Validation};
use ring::signature::{
    self as algorithms, Ed25519KeyPair, RsaPublicKeyComponents, UnparsedPublicKey,
    VerificationAlgorithm,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the header of `token`, without verifying its signature.
pub(crate) fn decode_header(token: &str) -> Result<Header> {
    check_header(token)?;
    jsonwebtoken::decode_header(token)
}

/// Verifies `token` and returns its claims.
pub(crate) fn decode<T: DeserializeOwned>(
    token: &str,
    key: &DecodingKey,
    validation: &Validation,
) -> Result<T> {
    check_header(token)?;
    use_ring();
    Ok(jsonwebtoken::decode(token, key, validation)?.claims)
}

/// Returns a token with these claims, signed with the Ed25519 key `key_id`.
pub(crate) fn encode(key_id: &str, claims: &impl Serialize, key: &EncodingKey) -> Result<String> {
    use_ring();
    let header = Header { kid: Some(key_id.to_owned()), ..Header::new(Algorithm::EdDSA) };
    jsonwebtoken::encode(&header, claims, key)
}

/// Returns the Ed25519 signature of `text`, in base64url.
pub(crate) fn sign(text: &str, key: &EncodingKey) -> Result<String> {
    use_ring();
    jsonwebtoken::crypto::sign(text.as_bytes(), key, Algorithm::EdDSA)
}

/// Returns whether `signature` is what [`sign`] returns for `text` and this key's private half.
pub(crate) fn verify(signature: &str, text: &str, key: &DecodingKey) -> bool {
    use_ring();
    jsonwebtoken::crypto::verify(signature, text.as_bytes(), key, Algorithm::EdDSA).unwrap_or(false)
}

/// Refuses a token whose header has one of the JSON keys that `serde_json` reserves for its own
/// use. Such a key cannot simply be removed, because that would break the signature.
fn check_header(token: &str) -> Result<()> {
    // Checking the first segment is enough. If the token has extra dots, the part that the library
    // treats as the header contains a dot, so its base64 decoding fails.
    let header = URL_SAFE_NO_PAD.decode(token.split('.').next().unwrap_or_default())?;
    if str::from_utf8(&header).is_ok_and(proto::json::is_safe_for_value) {
        Ok(())
    } else {
        Err(ErrorKind::InvalidToken.into())
    }
}

/// Makes `jsonwebtoken` use `ring`. The library's own crypto providers would add a second
/// implementation of the same algorithms.
fn use_ring() {
    static RING: CryptoProvider = CryptoProvider {
        signer_factory: signer,
        verifier_factory: verifier,
        key_utils: KeyUtils::new_unimplemented(),
    };
    // Ignore the error, which only means that a provider is already installed.
    let _ = RING.install_default();
}

fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>> {
    if *algorithm != Algorithm::EdDSA {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.as_bytes());
    Ok(Box::new(Signer(pair.map_err(|_| ErrorKind::InvalidEddsaKey)?)))
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    Ok(Box::new(Verifier { algorithm: *algorithm, key: key.clone() }))
}

struct Signer(Ed25519KeyPair);

impl signature::Signer<Vec<u8>> for Signer {
    fn try_sign(&self, message: &[u8]) -> signature::Result<Vec<u8>> {
        Ok(self.0.sign(message).as_ref().to_vec())
    }
}

impl JwtSigner for Signer {
    fn algorithm(&self) -> Algorithm {
        Algorithm::EdDSA
    }
}

struct Verifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl signature::Verifier<Vec<u8>> for Verifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> signature::Result<()> {
        use DecodingKeyKind::{RsaModulusExponent, SecretOrDer};
        let on_curve = |algorithm: &'static dyn VerificationAlgorithm| match self.key.kind() {
            SecretOrDer(key) => UnparsedPublicKey::new(algorithm, key).verify(message, signature),
            _ => Err(ring::error::Unspecified),
        };
        let rsa = |parameters| match self.key.kind() {
            RsaModulusExponent { n, e } => {
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature)
            }
            _ => Err(ring::error::Unspecified),
        };
        let verified = match self.algorithm {
            Algorithm::EdDSA => on_curve(&algorithms::ED25519),
            Algorithm::ES256 => on_curve(&algorithms::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => on_curve(&algorithms::ECDSA_P384_SHA384_FIXED),
            Algorithm::RS256 => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => rsa(&algorithms::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => rsa(&algorithms::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => rsa(&algorithms::RSA_PSS_2048_8192_SHA512),
            _ => Err(ring::error::Unspecified),
        };
        verified.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for Verifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds deeply nested JSON that overflows the stack of any parser that treats `key`
    /// specially.
    fn nested(key: &str) -> String {
        (0..110).fold("1".to_owned(), |inner, _| {
            let inner = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
            format!(r#"{}{{"{key}":"{inner}"}}{}"#, "[".repeat(120), "]".repeat(120))
        })
    }

    const KEYS: [&str; 2] =
        ["$serde_json::private::RawValue", "\\u0024serde_json::private::RawValue"];

    #[test]
    fn json_inside_a_string_of_a_header_is_never_parsed() {
        let key = DecodingKey::from_ed_der(&[1; 32]);
        let validation = Validation::new(Algorithm::EdDSA);
        for nested in KEYS.map(nested) {
            let header = URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"EdDSA","x":{nested}}}"#));
            for token in [format!("{header}.e30.AA"), format!("e30.{header}.e30.AA")] {
                assert!(decode_header(&token).is_err());
                assert!(decode::<()>(&token, &key, &validation).is_err());
            }
        }
    }

    #[test]
    fn a_later_field_of_the_same_name_does_not_hide_a_reserved_key() {
        let token = |key| {
            let header = format!(r#"{{"alg":"EdDSA","x":[{{"{key}":"1"}}],"x":1}}"#);
            format!("{}.e30.AA", URL_SAFE_NO_PAD.encode(header))
        };
        assert!(decode_header(&token("other")).is_ok());
        assert!(KEYS.iter().all(|key| decode_header(&token(key)).is_err()));
    }
}
