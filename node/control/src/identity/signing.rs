//! Signs and verifies requests with the node's key file. The signature authorizes a local
//! administrator who is not an operator.
//!
//! A process that can read the key file may do two things. First, it may open an operator claim: a
//! secret that makes the user who presents it an operator. This recovers a cluster that has no
//! operator left. Second, it may call the protected routes of the operations port.
//!
//! Every local process can reach that port, so both kinds of request carry an HMAC whose key is the
//! key file. Neither the file nor the claim's secret is sent.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_config::OperatorClaim;
use ring::hmac;
use runtime::clock::{Clock, Entropy};
use runtime::config::Config;
use serde::{Deserialize, Serialize};

use super::{CLAIM_TTL, IdentityError, NodeIdentity, generate_claim_secret, sha256_fingerprint};

/// The domain separator of the HMAC that signs an operator claim.
const CLAIM_DOMAIN: &[u8] = b"synod/claim/1";
/// The domain separator of the HMAC in a request token.
const REQUEST_DOMAIN: &[u8] = b"synod/request/1";
/// How long a request token is valid. The short lifetime limits replay attacks. It needs no margin
/// for clock skew, because the caller and the node use the same system clock.
const REQUEST_TTL: Duration = Duration::from_secs(10);

/// An operator claim signed with the node's key: the body of `POST /claim` on the operations port.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeSignedClaim {
    claim: OperatorClaim,
    /// The HMAC of the claim, in base64url.
    signature: String,
}

/// Generates a secret and a signed claim for it. Once the node of `config` has accepted the claim,
/// the user who presents the secret becomes an operator.
///
/// # Errors
/// If the data directory belongs to no node, or the node's key cannot be read.
pub fn sign_claim(
    config: &Config,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<(String, NodeSignedClaim), IdentityError> {
    let key = read_key(config)?;
    let secret = generate_claim_secret(entropy);
    let claim = OperatorClaim {
        secret: sha256_fingerprint(secret.as_bytes()),
        expires_at_ms: clock.expiry_after(CLAIM_TTL),
        created_by: None,
    };
    let signature = sign(&key, &claim_bytes(&claim));
    Ok((secret, NodeSignedClaim { claim, signature }))
}

/// Returns a bearer token for one route of a node's operations port. `config` is that node's
/// config.
///
/// The token is valid for ten seconds and has the form
/// `<expiry in Unix ms>.<HMAC with the node's key>` (decision 0049).
///
/// # Errors
/// As for [`sign_claim`].
pub fn request_token(
    config: &Config,
    clock: &dyn Clock,
    path: &str,
) -> Result<String, IdentityError> {
    Ok(sign_request(&read_key(config)?, path, clock.expiry_after(REQUEST_TTL)))
}

/// The token for `path` that expires at `expires_at_ms`.
pub fn sign_request(key: &[u8], path: &str, expires_at_ms: u64) -> String {
    format!("{expires_at_ms}.{}", sign(key, &request_bytes(path, expires_at_ms)))
}

/// Whether `token` was made with `key` for `path`, and has not expired at `now_ms`.
pub fn verify_request(key: &[u8], path: &str, token: &str, now_ms: u64) -> bool {
    let Some((expiry, signature)) = token.split_once('.') else { return false };
    expiry.parse().is_ok_and(|expires_at_ms: u64| {
        now_ms < expires_at_ms
            && is_signature_valid(key, &request_bytes(path, expires_at_ms), signature)
    })
}

fn read_key(config: &Config) -> Result<Vec<u8>, IdentityError> {
    if !config.is_static_cluster() && NodeIdentity::load(&config.data)?.is_none() {
        return Err(IdentityError::NotInitialized(config.data.clone()));
    }
    let path = key_file(config);
    fs::read(&path).map_err(|source| IdentityError::File { path, source })
}

/// Returns the path of the key that identifies this node. Read access to it is enough to
/// impersonate the node.
pub fn key_file(config: &Config) -> PathBuf {
    if config.is_static_cluster() {
        config.data.join("disk.key")
    } else {
        config.tls.peer_key.clone()
    }
}

fn hmac_key(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}

fn sign(key: &[u8], message: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(hmac::sign(&hmac_key(key), message))
}

fn is_signature_valid(key: &[u8], message: &[u8], signature: &str) -> bool {
    URL_SAFE_NO_PAD
        .decode(signature)
        .is_ok_and(|signature| hmac::verify(&hmac_key(key), message, &signature).is_ok())
}

fn request_bytes(path: &str, expires_at_ms: u64) -> Vec<u8> {
    [REQUEST_DOMAIN, &expires_at_ms.to_be_bytes(), path.as_bytes()].concat()
}

fn claim_bytes(claim: &OperatorClaim) -> Vec<u8> {
    [CLAIM_DOMAIN, &claim.secret.0, &claim.expires_at_ms.to_be_bytes()].concat()
}

impl NodeSignedClaim {
    /// Returns the claim if it was signed with `key`.
    pub fn verify(self, key: &[u8]) -> Option<OperatorClaim> {
        is_signature_valid(key, &claim_bytes(&self.claim), &self.signature).then_some(self.claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use runtime::clock::{ManualClock, SeededEntropy};

    #[test]
    fn signature_needs_the_node_key_and_covers_the_whole_request() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let text = "node = 1\ndata = \"d\"\n[cluster]\nreplication = 1\n[[cluster.nodes]]\nid = 1\n\
                    client = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\noperations = \"127.0.0.1:3\"\n";
        let config = Config::parse(text, dir.path()).expect("a valid file");
        let make = || sign_claim(&config, &ManualClock::at(7), &SeededEntropy::new(5));
        assert!(
            matches!(make(), Err(IdentityError::File { .. })),
            "the node was never started, so it has no key"
        );
        fs::create_dir(&config.data).expect("the directory is created");
        fs::write(key_file(&config), "its key").expect("writable");
        let (secret, signed) = make().expect("there is a key");
        let claim = signed.clone().verify(b"its key").expect("the signature is valid");
        assert_eq!(
            (claim.secret, claim.expires_at_ms),
            (sha256_fingerprint(secret.as_bytes()), 7 + 86_400_000)
        );
        assert_eq!(signed.clone().verify(b"another key"), None);
        let later = OperatorClaim { expires_at_ms: claim.expires_at_ms + 1, ..claim.clone() };
        let other =
            OperatorClaim { secret: sha256_fingerprint(b"known to somebody"), ..claim.clone() };
        let unsigned = NodeSignedClaim { claim, signature: String::new() };
        let with_old_signature =
            |claim| NodeSignedClaim { claim, signature: signed.signature.clone() };
        for forged in [with_old_signature(later), with_old_signature(other), unsigned] {
            assert_eq!(forged.verify(b"its key"), None);
        }

        let token = request_token(&config, &ManualClock::at(7), "/drain").expect("there is a key");
        assert!(verify_request(b"its key", "/drain", &token, 8));
        assert!(!verify_request(b"another key", "/drain", &token, 8));
        assert!(
            !verify_request(b"its key", "/reload", &token, 8),
            "a token is valid for one route only"
        );
        assert!(!verify_request(b"its key", "/drain", &token, 10_007), "the token has expired");
        assert!(
            !verify_request(b"its key", "/drain", &format!("9{token}"), 8),
            "the expiry was tampered with"
        );
    }
}
