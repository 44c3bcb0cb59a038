//! VAPID (RFC 8292), which identifies the cluster to Web Push services. All nodes use one P-256
//! key, stored in the metadata group.
//!
//! The leader of the metadata group generates the key if there is none. It is never rotated,
//! because every browser subscription is bound to it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use chat::Timestamp;
use cluster_config::{Command, PushKey};
use raft::{GroupId, Raft};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::json;
use shard::meta::config_watch::ClusterConfigWatch;
use tokio_util::sync::CancellationToken;

/// Lifetime of a token. RFC 8292, section 2, allows at most a day.
const TOKEN_LIFETIME_SECONDS: u64 = 12 * 3600;
/// The `sub` claim if the operator has set no contact. It is optional in RFC 8292, but Apple's push
/// service refuses a token without it. The domain is reserved (RFC 2606).
const DEFAULT_CONTACT: &str = "mailto:synod@example.com";
/// How often a node checks whether it is the leader and must generate the key.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The parsed VAPID key pair.
pub struct VapidSigner {
    pair: EcdsaKeyPair,
    public: Vec<u8>,
}

impl VapidSigner {
    fn from_key(key: &PushKey) -> Option<Self> {
        let pair = parse_key_pair(&key.private)?;
        (pair.public_key().as_ref() == key.public)
            .then(|| Self { pair, public: key.public.clone() })
    }

    /// Returns the public key in the form that browsers take as `applicationServerKey`.
    pub fn public_key_base64(&self) -> String {
        BASE64.encode(&self.public)
    }

    /// Returns the `Authorization` header value for a request to the origin `audience`.
    pub(super) fn authorization(
        &self,
        audience: &str,
        contact: Option<&str>,
        now: Timestamp,
    ) -> Option<String> {
        let claims = json!({
            "aud": audience,
            "exp": now.0 / 1000 + TOKEN_LIFETIME_SECONDS,
            "sub": contact.unwrap_or(DEFAULT_CONTACT),
        });
        let header = json!({ "typ": "JWT", "alg": "ES256" });
        let token = sign_jwt(&self.pair, &header.to_string(), &claims.to_string())?;
        Some(format!("vapid t={token}, k={}", self.public_key_base64()))
    }
}

/// Builds a JWT signed with ES256 (RFC 7515, RFC 7518).
pub(super) fn sign_jwt(pair: &EcdsaKeyPair, header: &str, claims: &str) -> Option<String> {
    let signing_input = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signature = pair.sign(&SystemRandom::new(), signing_input.as_bytes()).ok()?;
    Some(format!("{signing_input}.{}", BASE64.encode(signature)))
}

/// Parses a P-256 key pair in PKCS#8 format.
pub(super) fn parse_key_pair(pkcs8: &[u8]) -> Option<EcdsaKeyPair> {
    let random = SystemRandom::new();
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8, &random).ok()
}

/// Loads the VAPID key from the cluster config on first use and caches it. Cheap to clone.
#[derive(Clone, Default)]
pub struct VapidKeySource {
    config_rx: Option<ClusterConfigWatch>,
    cached: Arc<OnceLock<Option<Arc<VapidSigner>>>>,
}

impl VapidKeySource {
    /// Creates a source that follows the cluster config.
    pub fn new(config_rx: ClusterConfigWatch) -> Self {
        Self { config_rx: Some(config_rx), cached: Arc::default() }
    }

    /// Returns the signer, or `None` if the cluster has no valid key yet.
    pub fn current(&self) -> Option<Arc<VapidSigner>> {
        if let Some(cached) = self.cached.get() {
            return cached.clone();
        }
        let config = self.config_rx.as_ref()?.borrow().clone()?;
        let key = config.push_key.as_ref()?;
        self.cached.get_or_init(|| VapidSigner::from_key(key).map(Arc::new)).clone()
    }
}

/// Waits until the cluster has a VAPID key, and generates it if this node leads the metadata group.
pub async fn ensure_vapid_key(
    raft: Raft,
    mut config_rx: ClusterConfigWatch,
    stop: CancellationToken,
) {
    let task = async {
        loop {
            let has_key = |config: &Arc<cluster_config::ClusterConfig>| config.push_key.is_some();
            if config_rx.borrow_and_update().as_ref().is_some_and(has_key) {
                return;
            }
            let group = raft.group(GroupId::META);
            if let Some(group) = group.filter(|group| group.status().is_leader)
                && let Some(key) = generate_key()
            {
                let command = Command::SetPushKey(key);
                let command = proto::cluster::encode_cluster_command("system", &command);
                if let Err(error) = group.propose(command).await {
                    tracing::debug!(%error, "cannot propose the VAPID key; retrying");
                }
            }
            // Wait until the key arrives or it is time to check the leadership again.
            let _ = tokio::time::timeout(LEADER_POLL_INTERVAL, config_rx.changed()).await;
        }
    };
    stop.run_until_cancelled(task).await;
}

/// Generates a key. Only production nodes call this, because `ring` uses system randomness, which a
/// simulation cannot seed.
fn generate_key() -> Option<PushKey> {
    let random = SystemRandom::new();
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).ok()?;
    let public = parse_key_pair(pkcs8.as_ref())?.public_key().as_ref().to_vec();
    Some(PushKey { private: pkcs8.as_ref().to_vec(), public })
}

#[cfg(test)]
mod tests {
    use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

    use super::*;

    #[test]
    fn token_has_the_expected_claims_and_a_valid_signature() {
        let vapid = VapidSigner::from_key(&generate_key().expect("entropy")).expect("a valid key");
        let contact = Some("mailto:push@example.org");
        let now = Timestamp(1_700_000_000_999);
        let value = vapid.authorization("https://push.example.org", contact, now);
        let value = value.expect("signing succeeds");
        let (token, key) = value.split_once(", k=").expect("two parameters");
        let key = BASE64.decode(key).expect("base64url");
        let token = token.strip_prefix("vapid t=").expect("the scheme");
        let (signed, signature) = token.rsplit_once('.').expect("three parts");
        let signature = BASE64.decode(signature).expect("base64url");
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key);
        assert!(key.verify(signed.as_bytes(), &signature).is_ok());
        let claims = signed.split_once('.').expect("two parts").1;
        let claims = BASE64.decode(claims).expect("base64url");
        let claims: serde_json::Value = serde_json::from_slice(&claims).expect("JSON");
        let expected = json!({
            "aud": "https://push.example.org",
            "exp": 1_700_000_000 + 12 * 3600,
            "sub": "mailto:push@example.org",
        });
        assert_eq!(claims, expected);
    }

    #[test]
    fn mismatched_key_pair_is_rejected() {
        let one = generate_key().expect("entropy");
        let other = generate_key().expect("entropy");
        assert!(VapidSigner::from_key(&PushKey { public: other.public, ..one }).is_none());
    }
}
