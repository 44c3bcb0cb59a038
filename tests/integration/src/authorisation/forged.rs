//! Builds forged tokens that must be rejected. If a token's defect is something other than its
//! signature, it is signed with the cluster's real key.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_config::TokenKey;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use store::Tables;

/// Reads the cluster's token signing key from a node's tables.
pub(super) fn read_signing_key(tables: &dyn Tables) -> TokenKey {
    let row = tables.get(&proto::keys::cluster_config()).expect("readable").expect("bootstrapped");
    let config = proto::cluster::decode_cluster_config(&row).expect("a configuration");
    config.keys.last().expect("a cluster has a key").clone()
}

/// Decodes a token's claims.
pub fn claims(token: &str) -> Value {
    decode_part(token, 1)
}

/// Decodes a token's header.
pub fn header(token: &str) -> Value {
    decode_part(token, 0)
}

fn decode_part(token: &str, index: usize) -> Value {
    let part = token.split('.').nth(index).expect("three parts");
    let bytes = URL_SAFE_NO_PAD.decode(part).expect("base64url");
    serde_json::from_slice(&bytes).expect("JSON")
}

/// Builds a token from a header and claims, signed by `sign`.
pub fn sign_token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let signed = format!("{}.{}", encode(header), encode(claims));
    let signature = sign(signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// Returns a signer that uses the Ed25519 key derived from `seed`.
pub fn ed25519_signer(seed: &[u8; 32]) -> impl Fn(&[u8]) -> Vec<u8> {
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("32 bytes");
    move |signed| pair.sign(signed).as_ref().to_vec()
}

/// Returns a signer for the algorithm confusion attack: HMAC with the public key as the secret.
pub fn public_key_hmac_signer(seed: &[u8; 32]) -> impl Fn(&[u8]) -> Vec<u8> {
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("32 bytes");
    let key = hmac::Key::new(hmac::HMAC_SHA256, pair.public_key().as_ref());
    move |signed| hmac::sign(&key, signed).as_ref().to_vec()
}

/// Changes one claim of a token, keeping its header and signature.
pub fn tamper_with_claim(token: &str, claim: &str, value: &Value) -> String {
    let mut claims = claims(token);
    claims[claim] = value.clone();
    let parts: Vec<&str> = token.split('.').collect();
    let claims = URL_SAFE_NO_PAD.encode(claims.to_string());
    format!("{}.{claims}.{}", parts[0], parts[2])
}

/// Returns a token's claims with one of them changed.
pub fn claims_with(token: &str, claim: &str, value: impl Into<Value>) -> Value {
    let mut claims = claims(token);
    claims[claim] = value.into();
    claims
}

/// Builds a JWT header with the given algorithm and optional key id.
pub fn build_header(algorithm: &str, key: Option<&Value>) -> Value {
    let mut header = json!({ "typ": "JWT", "alg": algorithm });
    if let Some(key) = key {
        header["kid"] = key.clone();
    }
    header
}
