//! Access tokens, which any node can verify, and refresh tokens, which only the user's shard can.
//!
//! An access token is a JWT signed with Ed25519 (RFC 8037) by one of the cluster's keys. No other
//! algorithm is accepted, whatever the header claims. A refresh token names its user and device and
//! carries a 32-byte secret, of which only the SHA-256 digest is stored. A token proves who signed
//! in; whether the session still exists is checked against the user's shard, not here.

mod asset_link;
mod invitation;
mod rotation;
mod url_token;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::{Digest, Timestamp, UserId};
use cluster_config::TOKEN_KEYS_MAX;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Validation};
use lru::LruCache;
use parking_lot::Mutex;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use runtime::clock::Entropy;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::jwt;

pub use self::asset_link::LinkClaims;
pub use self::invitation::{INVITATION_TTL_SECONDS_MAX, Invitation};
pub use self::rotation::{key_expiries, retire_expired_keys};

pub use shard::read::profiles::Identity;

/// Clock skew between nodes that is tolerated when checking a token's validity period.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// The maximum length of an access token that is parsed. A token for the longest possible user id
/// has fewer than 1,100 characters.
const ACCESS_TOKEN_BYTES_MAX: usize = 2048;
/// The maximum number of entries in the cache of verified access tokens. Each takes about 200
/// bytes.
const VERIFIED_TOKENS_MAX: usize = 4096;
/// The maximum length of a refresh token that is parsed. A token for the longest possible user id
/// has 445 characters.
const REFRESH_TOKEN_BYTES_MAX: usize = 512;
/// Label for deriving the MAC key of refresh tokens from a signing seed.
const REFRESH_MAC_DOMAIN: &[u8] = b"synod/refresh/1";
/// Label for deriving a refresh token's successor.
const SUCCESSOR_DOMAIN: &[u8] = b"synod/refresh-next/2";
/// Label for deriving the MAC key of resume tokens.
const RESUME_DOMAIN: &[u8] = b"synod/resume/1";
/// PKCS #8 prefix (RFC 8410) of a raw Ed25519 seed.
const PKCS8_ED25519: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// One of the cluster's signing keys, as stored in the cluster config.
#[derive(Clone)]
pub struct SigningSeed {
    /// The `kid` in token headers.
    pub id: String,
    /// The Ed25519 seed.
    pub seed: [u8; 32],
    /// When the key starts signing; by then every node knows it.
    pub active_from: Timestamp,
    /// A retired key neither signs nor verifies.
    pub retired: bool,
}

/// Provides the cluster's token keys: the metadata group in production, a constant in tests.
pub trait TokenKeySource: Send + Sync + 'static {
    /// Returns the keys currently known to this node. Must be cheap.
    fn current(&self) -> Arc<KeySet>;
}

impl TokenKeySource for Arc<KeySet> {
    fn current(&self) -> Arc<KeySet> {
        Self::clone(self)
    }
}

/// The cluster's token keys, prepared for use.
///
/// New tokens are signed with the newest active key. Tokens are verified with any key that is not
/// retired.
pub struct KeySet {
    /// Activation time, id and key, oldest first.
    signing: Vec<(Timestamp, String, EncodingKey)>,
    verifying: BTreeMap<String, DecodingKey>,
    /// The highest key id that this node knows, including retired keys.
    newest_id: Option<u64>,
    /// Keys that authenticate refresh tokens, newest last.
    refresh_mac_keys: Vec<hmac::Key>,
    /// Keys that authenticate resume tokens, newest last.
    resume_mac_keys: Vec<hmac::Key>,
    /// A cache of recently verified access tokens. It maps a token's SHA-256 to its identity and
    /// its expiry in Unix seconds.
    ///
    /// Without it, the signature check would be a large part of the cost of a request that sends a
    /// message. The cache is dropped together with this key set, so a token is not accepted from
    /// the cache after its key is retired.
    verified: Mutex<LruCache<Vec<u8>, (Identity, u64)>>,
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeySet").field("verifying", &self.verifying.keys()).finish_non_exhaustive()
    }
}

impl KeySet {
    /// Prepares `keys` for a cluster that was never restored.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn new(keys: &[SigningSeed]) -> Self {
        Self::for_history_epoch(keys, 0)
    }

    /// Prepares `keys`, which are given oldest first, for a cluster whose state was restored
    /// `history_epoch` times.
    ///
    /// The keys for resume tokens (with which clients reconnect) are derived from `history_epoch`,
    /// so resume tokens from another history epoch are invalid.
    #[must_use]
    pub fn for_history_epoch(keys: &[SigningSeed], history_epoch: u64) -> Self {
        let epoch_domain = [RESUME_DOMAIN, &history_epoch.to_be_bytes()].concat();
        let resume_domain = if history_epoch == 0 { RESUME_DOMAIN } else { &epoch_domain };
        let mut signing = Vec::new();
        let mut verifying = BTreeMap::new();
        let mut refresh_mac_keys = Vec::new();
        let mut resume_mac_keys = Vec::new();
        for key in keys.iter().filter(|key| !key.retired) {
            let Ok(pair) = Ed25519KeyPair::from_seed_unchecked(&key.seed) else { continue };
            let der = [PKCS8_ED25519.as_slice(), key.seed.as_slice()].concat();
            signing.push((key.active_from, key.id.clone(), EncodingKey::from_ed_der(&der)));
            let public = DecodingKey::from_ed_der(pair.public_key().as_ref());
            verifying.insert(key.id.clone(), public);
            let derived = |domain: &[u8]| {
                let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.seed), domain);
                hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref())
            };
            refresh_mac_keys.push(derived(REFRESH_MAC_DOMAIN));
            resume_mac_keys.push(derived(resume_domain));
        }
        let newest_id = keys.iter().filter_map(|key| key.id.parse::<u64>().ok()).max();
        let verified = Mutex::new(LruCache::unbounded());
        Self { signing, verifying, newest_id, refresh_mac_keys, resume_mac_keys, verified }
    }

    /// Checks the signature and claims of an access token, except its expiry. Returns its identity
    /// and that expiry, in Unix seconds.
    fn decode_access_token(&self, token: &str) -> Result<(Identity, u64), TokenError> {
        let hash = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
        if let Some(known) = self.verified.lock().get(hash.as_ref()) {
            return Ok(known.clone());
        }
        let header = jwt::decode_header(token).map_err(|_| TokenError::Malformed)?;
        if header.alg != Algorithm::EdDSA {
            return Err(TokenError::Malformed);
        }
        let key = self.verifying_key(&header.kid.ok_or(TokenError::Malformed)?)?;
        let claims = jwt::decode::<Claims>(token, key, &validation()).map_err(from_jwt_error)?;
        let user = UserId::parse(&claims.sub).map_err(|_| TokenError::Malformed)?;
        let device = claims.device.parse().map_err(|_| TokenError::Malformed)?;
        let decoded = (Identity { user, device }, claims.exp);
        let mut verified = self.verified.lock();
        verified.put(hash.as_ref().to_vec(), decoded.clone());
        if verified.len() > VERIFIED_TOKENS_MAX {
            verified.pop_lru();
        }
        Ok(decoded)
    }

    /// Returns the verification key with this id.
    fn verifying_key(&self, id: &str) -> Result<&DecodingKey, TokenError> {
        self.verifying.get(id).ok_or_else(|| {
            if self.may_be_newer(id) { TokenError::NewerKey } else { TokenError::UnknownKey }
        })
    }

    /// Returns whether `id` could belong to a key that was added after the newest one this node
    /// knows. Each new key's id is one higher than the previous key's.
    fn may_be_newer(&self, id: &str) -> bool {
        let ahead = || id.parse::<u64>().ok()?.checked_sub(self.newest_id?);
        ahead().is_some_and(|ahead| (1..=TOKEN_KEYS_MAX as u64).contains(&ahead))
    }

    /// Returns the id and key to sign with at `now`.
    fn signing_key(&self, now: Timestamp) -> Result<(&str, &EncodingKey), TokenError> {
        let active = self.signing.iter().rfind(|(active_from, ..)| *active_from <= now);
        let (_, id, key) = active.or(self.signing.first()).ok_or(TokenError::NoKey)?;
        Ok((id.as_str(), key))
    }

    /// Returns the key that verifies the MAC of this refresh token, if any does.
    fn refresh_mac_key(&self, presented: &str) -> Option<&hmac::Key> {
        let (text, mac) = presented.rsplit_once('.')?;
        let mac = URL_SAFE_NO_PAD.decode(mac).ok()?;
        self.refresh_mac_keys.iter().find(|key| hmac::verify(key, text.as_bytes(), &mac).is_ok())
    }
}

/// Why a token or invitation could not be issued or verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TokenError {
    /// Not a JWT, the wrong algorithm, or a missing or invalid claim.
    #[error("the token is malformed or not meant for this cluster")]
    Malformed,
    /// The key id is unknown or retired.
    #[error("the signing key is unknown or retired")]
    UnknownKey,
    /// This node does not know the token's key, but the key may have been added so recently that
    /// this lagging node has not learned of it yet.
    #[error("the signing key is not known to this node yet")]
    NewerKey,
    /// The signature does not match the key.
    #[error("the signature is invalid")]
    BadSignature,
    /// Its lifetime is over.
    #[error("the token has expired")]
    Expired,
    /// The cluster has no signing key.
    #[error("the cluster has no signing key")]
    NoKey,
}

#[derive(Debug, Serialize, Deserialize)]
struct Claims {
    sub: String,
    device: String,
    /// Seconds since the Unix epoch (RFC 7519).
    iat: u64,
    exp: u64,
}

/// A signed access token and its expiry.
#[derive(Debug, Clone)]
pub struct AccessToken {
    /// The encoded JWT.
    pub token: String,
    /// When it stops being accepted.
    pub expires_at: Timestamp,
}

/// Issues and verifies tokens with the cluster's keys.
#[derive(Clone)]
pub struct TokenService {
    keys: Arc<dyn TokenKeySource>,
}

impl TokenService {
    /// Creates a service that reads the current keys from `keys` on every call.
    pub fn new(keys: Arc<dyn TokenKeySource>) -> Self {
        Self { keys }
    }

    /// Issues an access token for `identity`. If the session ends, the token stops working before
    /// it expires, because the session is looked up on every request.
    ///
    /// # Errors
    /// [`TokenError::NoKey`] if the cluster has no signing key yet.
    pub fn issue(
        &self,
        now: Timestamp,
        identity: &Identity,
        ttl: Duration,
    ) -> Result<AccessToken, TokenError> {
        let keys = self.keys.current();
        let (id, key) = keys.signing_key(now)?;
        let issued = now.0 / 1000;
        let expires = issued + ttl.as_secs();
        let claims = Claims {
            sub: identity.user.as_str().to_owned(),
            device: identity.device.to_string(),
            iat: issued,
            exp: expires,
        };
        let token = jwt::encode(id, &claims, key).map_err(|_| TokenError::NoKey)?;
        Ok(AccessToken { token, expires_at: Timestamp(expires * 1000) })
    }

    /// Verifies an access token and returns the user and device that it names.
    ///
    /// # Errors
    /// If the token was not signed by this cluster, was altered or has expired.
    pub fn verify(&self, now: Timestamp, token: &str) -> Result<Identity, TokenError> {
        if token.len() > ACCESS_TOKEN_BYTES_MAX {
            return Err(TokenError::Malformed);
        }
        let (identity, expires_at_s) = self.keys.current().decode_access_token(token)?;
        if now.0 / 1000 >= expires_at_s.saturating_add(CLOCK_SKEW_MAX.as_secs()) {
            return Err(TokenError::Expired);
        }
        Ok(identity)
    }

    /// Computes the MAC of a resume token's `payload`. Returns `None` if the cluster has no key
    /// yet.
    pub fn resume_mac(&self, payload: &[u8]) -> Option<hmac::Tag> {
        self.keys.current().resume_mac_keys.last().map(|key| hmac::sign(key, payload))
    }

    /// Returns whether `mac` is a valid MAC of a resume token's `payload`.
    pub fn verify_resume_mac(&self, payload: &[u8], mac: &[u8]) -> bool {
        self.keys
            .current()
            .resume_mac_keys
            .iter()
            .any(|key| hmac::verify(key, payload, mac).is_ok())
    }

    /// Derives the refresh token that replaces `presented`.
    ///
    /// The result is the same on every node and at any time, so that a client can retry after a
    /// lost response. It cannot be predicted without the cluster's key.
    ///
    /// # Errors
    /// [`TokenError::NoKey`] if the cluster has no signing key yet.
    pub fn next_refresh_token(
        &self,
        identity: &Identity,
        presented: &str,
    ) -> Result<RefreshToken, TokenError> {
        let keys = self.keys.current();
        let input = [SUCCESSOR_DOMAIN, presented.as_bytes()].concat();
        // Derive the successor with the key that authenticated the presented token, if possible. A
        // retry then gets the same successor, even if the keys were rotated in between.
        let key = keys
            .refresh_mac_key(presented)
            .or(keys.refresh_mac_keys.last())
            .ok_or(TokenError::NoKey)?;
        let tag = hmac::sign(key, &input);
        let secret = tag.as_ref().try_into().expect("SHA-256 has 32 bytes");
        Ok(RefreshToken { identity: identity.clone(), secret })
    }

    /// Encodes a refresh token for the client: user, device, secret and MAC, joined by dots.
    pub fn encode_refresh_token(&self, token: &RefreshToken) -> String {
        let text = token.payload();
        match self.keys.current().refresh_mac_keys.last() {
            Some(key) => format!("{text}.{}", encode_mac(key, &text)),
            None => text,
        }
    }

    /// Returns whether the refresh token `presented` has a valid MAC. `token` is its parsed form.
    /// The MAC rules out a forgery by an attacker who knows only the device id.
    pub fn is_genuine(&self, token: &RefreshToken, presented: &str) -> bool {
        presented.starts_with(&token.payload())
            && self.keys.current().refresh_mac_key(presented).is_some()
    }
}

fn encode_mac(key: &hmac::Key, text: &str) -> String {
    URL_SAFE_NO_PAD.encode(hmac::sign(key, text.as_bytes()))
}

/// Returns the validation settings for access tokens, which accept only EdDSA. They do not check
/// the expiry: [`TokenService::verify`] does that, with the node's injected clock.
fn validation() -> Validation {
    let mut validation = Validation::new(Algorithm::EdDSA);
    validation.validate_exp = false;
    validation.validate_aud = false;
    validation.set_required_spec_claims(&["exp", "sub"]);
    validation
}

fn from_jwt_error(error: jsonwebtoken::errors::Error) -> TokenError {
    match error.kind() {
        jsonwebtoken::errors::ErrorKind::InvalidSignature => TokenError::BadSignature,
        _ => TokenError::Malformed,
    }
}

/// A token that a client exchanges for a new access token. It is sent to the client once, and only
/// its digest is stored.
#[derive(Clone, PartialEq, Eq)]
pub struct RefreshToken {
    /// The session that it renews.
    pub identity: Identity,
    secret: [u8; 32],
}

impl RefreshToken {
    /// Generates a random token for `identity`.
    pub fn generate(entropy: &dyn Entropy, identity: Identity) -> Self {
        let mut secret = [0; 32];
        entropy.fill(&mut secret);
        Self { identity, secret }
    }

    /// Returns the SHA-256 digest of the secret, which the user's shard stores.
    pub fn digest(&self) -> Digest {
        let digest = ring::digest::digest(&ring::digest::SHA256, &self.secret);
        Digest(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Returns user, device and secret, joined by dots.
    fn payload(&self) -> String {
        let user = URL_SAFE_NO_PAD.encode(self.identity.user.as_str());
        let secret = URL_SAFE_NO_PAD.encode(self.secret);
        format!("{user}.{}.{secret}", self.identity.device)
    }

    /// Parses the output of [`TokenService::encode_refresh_token`]; `None` if it is malformed. Does
    /// not verify the MAC.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > REFRESH_TOKEN_BYTES_MAX {
            return None;
        }
        let mut parts = text.splitn(4, '.');
        let user = parts.next()?;
        let device = parts.next()?;
        let secret = parts.next()?;
        let user = String::from_utf8(URL_SAFE_NO_PAD.decode(user).ok()?).ok()?;
        let identity = Identity { user: UserId::parse(&user).ok()?, device: device.parse().ok()? };
        let secret = URL_SAFE_NO_PAD.decode(secret).ok()?.try_into().ok()?;
        Some(Self { identity, secret })
    }
}

impl fmt::Debug for RefreshToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefreshToken").field("identity", &self.identity).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
