//! Self-signed JWT bearer tokens for APNs and FCM. A token is valid for an hour and is reused for
//! most of it, because both services reject clients that sign a new one for every request.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use chat::Timestamp;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use serde_json::Value;

use super::vapid;

/// How long a token is reused. Apple requires a refresh after 20 to 60 minutes.
const TOKEN_REUSE_SECONDS: u64 = 40 * 60;

/// A JWT signing key.
pub(super) enum JwtSigner {
    /// ES256.
    P256(EcdsaKeyPair),
    /// RS256.
    Rsa(RsaKeyPair),
}

/// A cached JWT that is signed again when it gets old.
pub(super) struct BearerToken {
    signer: JwtSigner,
    header: Value,
    claims: Box<dyn Fn(u64) -> Value + Send + Sync>,
    cached: Mutex<Option<(u64, String)>>,
}

impl BearerToken {
    /// Creates a token source. `claims` builds the claims for an issue time in Unix seconds.
    pub(super) fn new(
        signer: JwtSigner,
        header: Value,
        claims: impl Fn(u64) -> Value + Send + Sync + 'static,
    ) -> Self {
        Self { signer, header, claims: Box::new(claims), cached: Mutex::new(None) }
    }

    /// Returns the value of the `Authorization` header, or `None` if signing fails.
    pub(super) fn authorization(&self, now: Timestamp) -> Option<String> {
        let seconds = now.0 / 1000;
        let mut cached = self.cached.lock();
        if let Some((issued_at, token)) = &*cached
            && (*issued_at..issued_at + TOKEN_REUSE_SECONDS).contains(&seconds)
        {
            return Some(token.clone());
        }
        let claims = (self.claims)(seconds).to_string();
        let token = self.signer.sign(&self.header.to_string(), &claims)?;
        let value = format!("bearer {token}");
        *cached = Some((seconds, value.clone()));
        Some(value)
    }
}

impl JwtSigner {
    fn sign(&self, header: &str, claims: &str) -> Option<String> {
        match self {
            Self::P256(pair) => vapid::sign_jwt(pair, header, claims),
            Self::Rsa(pair) => {
                let signing_input = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
                let mut signature = vec![0; pair.public().modulus_len()];
                let random = SystemRandom::new();
                pair.sign(&RSA_PKCS1_SHA256, &random, signing_input.as_bytes(), &mut signature)
                    .ok()?;
                Some(format!("{signing_input}.{}", BASE64.encode(signature)))
            }
        }
    }
}

/// Decodes the first block of a PEM file.
pub(super) fn pem_to_der(pem: &str) -> Option<Vec<u8>> {
    let lines = pem.lines().map(str::trim).skip_while(|line| !line.starts_with("-----BEGIN"));
    let text: String = lines.skip(1).take_while(|line| !line.starts_with("-----END")).collect();
    STANDARD.decode(text).ok().filter(|der| !der.is_empty())
}

#[cfg(test)]
mod tests {
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
    use serde_json::json;

    use super::*;

    #[test]
    fn token_is_reused_for_forty_minutes_unless_the_clock_goes_back() {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random);
        let pair = vapid::parse_key_pair(key.expect("entropy").as_ref()).expect("a valid key");
        let bearer =
            BearerToken::new(JwtSigner::P256(pair), json!({}), |now| json!({ "iat": now }));
        let at = |seconds: u64| {
            bearer.authorization(Timestamp(seconds * 1000)).expect("signing succeeds")
        };
        let first = at(10_000);
        assert!(first.starts_with("bearer "));
        assert_eq!(at(10_000 + 2399), first);
        let second = at(10_000 + 2400);
        assert_ne!(second, first);
        assert_ne!(
            at(10_000),
            second,
            "after the clock went back, the cached token is not valid yet"
        );
    }

    #[test]
    fn only_the_first_pem_block_is_decoded() {
        let pem = "a note\n-----BEGIN X-----\nAQID\r\nBA==\n-----END X-----\nrest";
        assert_eq!(pem_to_der(pem), Some(vec![1, 2, 3, 4]));
        assert_eq!(pem_to_der("no block"), None);
        assert_eq!(pem_to_der("-----BEGIN X-----\n!\n-----END X-----"), None);
    }
}
