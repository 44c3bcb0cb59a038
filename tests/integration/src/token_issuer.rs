//! Simulates a token *issuer*: an application that signs its own users' tokens (`auth.issuers`).
//!
//! Each signing key is derived from a one-byte seed. Initially, nodes trust the key of seed 1.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::authorisation::forged;
use crate::{Cluster, ClusterBuilder, now_ms};

/// The file in each node's directory that holds the key set.
pub const KEY_FILE: &str = "keys.json";

/// Returns an issuer's section of a config file. `setting` is `keys` or `keys_url`.
#[must_use]
pub fn config(issuer: &str, setting: &str, value: &str) -> String {
    format!("[[auth.issuers]]\nissuer = '{issuer}'\naudience = 'synod'\n{setting} = '{value}'")
}

/// Returns a JWK set with one key.
#[must_use]
pub fn key_set(seed: u8, key_id: Option<&str>) -> String {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("32 bytes");
    let x = URL_SAFE_NO_PAD.encode(pair.public_key());
    let mut key = json!({ "kty": "OKP", "crv": "Ed25519", "x": x });
    if let Some(key_id) = key_id {
        key["kid"] = json!(key_id);
    }
    json!({ "keys": [key] }).to_string()
}

/// Returns claims of the issuer `app` that are valid for ten minutes.
#[must_use]
pub fn claims(user: &str, device: &str) -> Value {
    let now = now_ms() / 1000;
    json!({
        "iss": "app", "aud": "synod", "sub": user, "device": device,
        "iat": now, "nbf": now - 5, "exp": now + 600,
    })
}

/// Returns a token with exactly these claims, and without a key id.
#[must_use]
pub fn sign_token(seed: u8, claims: &Value) -> String {
    forged::sign_token(&json!({ "alg": "EdDSA" }), claims, forged::ed25519_signer(&[seed; 32]))
}

/// Signs a token of the issuer `app` that is valid for an hour, unless `claims` says otherwise.
#[must_use]
pub fn jwt(claims: Value) -> String {
    let now = now_ms() as f64 / 1000.0;
    let mut all = json!({ "iss": "app", "aud": "synod", "iat": now, "exp": now + 3600.0 });
    let Value::Object(claims) = claims else { panic!("the claims are not an object") };
    all.as_object_mut().expect("an object").extend(claims);
    sign_token(1, &all)
}

impl ClusterBuilder {
    /// Like [`Self::start`], but configures the nodes to accept a [`jwt`] from any of `issuers`.
    pub async fn start_with_issuers(self, issuers: &[&str]) -> Cluster {
        let sections =
            Vec::from_iter(issuers.iter().map(|issuer| config(issuer, "keys", KEY_FILE)));
        let mut cluster = self.config(&sections.join("\n")).prepare();
        for node in cluster.node_ids() {
            std::fs::write(cluster.node_dir(node).join(KEY_FILE), key_set(1, None))
                .expect("writable");
        }
        cluster.start_all().await;
        cluster
    }
}
