//! Verification of JWTs from trusted external issuers, such as an OpenID Connect provider.
//!
//! A token's `iss` claim selects the issuer. One of that issuer's keys (see `keys`) must verify the
//! signature. The algorithm is the key's own, whatever the token's header claims. The `claims`
//! module then reads the user from the token. A refusal is an [`IssuerError`], which tells the
//! developer what to change.
//!
//! Keys are reloaded periodically from a file or a URL (`source`); if a reload fails or yields no
//! key, the previous keys stay in use. A slow key server delays only the tokens of its own issuer.
//! This module does not check whether the user and device exist.

mod claims;
mod error;
mod keys;
mod source;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::limits::NAME_BYTES_MAX;
use chat::{AccountOrigin, DeviceId, InstallationId, IssuerName, Timestamp, UndatedToken, UserId};
use futures::future::join_all;
use jsonwebtoken::{Algorithm, Validation};
use parking_lot::RwLock;
use ring::digest::{Context, SHA256};
use runtime::config::IssuerConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use self::claims::Claims;
use self::keys::IssuerKey;
use self::source::KeySource;
use super::jwt;
use super::tokens::{CLOCK_SKEW_MAX, Identity};

pub use self::error::{IssuerError, Quoted};
pub use self::source::{KeyFetcher, NoKeyFetcher};

/// The maximum size of an external token. It leaves 4 KiB of a request's head for other headers,
/// and is enough for a token that lists about 500 groups as UUIDs.
const TOKEN_BYTES_MAX: usize = 28 << 10;
/// The longest time for which one token keeps a connection open. Without this cap, a distant `exp`
/// could overflow a timer.
const LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Domain separator for hashing the device names in tokens.
const DEVICE_DOMAIN: &[u8] = b"synod/issued-device/1";

/// The issuers that this node trusts. Cheap to clone.
#[derive(Clone, Default)]
pub struct Issuers(Arc<[TrustedIssuer]>);

struct TrustedIssuer {
    config: IssuerConfig,
    /// Whether this is the application's issuer, whose tokens can also sign in to accounts that API
    /// keys created.
    is_application: bool,
    source: KeySource,
    /// `None` until the first successful load.
    keys: RwLock<Option<Arc<Vec<IssuerKey>>>>,
}

/// The content of a verified external token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalToken {
    /// The user and device.
    pub identity: Identity,
    /// The device's name in the user's list of sessions. It is the token's `device` claim, or the
    /// issuer's name if there is no such claim.
    pub device_name: String,
    /// When the token was issued: the claim `iat`, or else `nbf`.
    ///
    /// A token with neither claim (see `undated`) counts as issued when it was first presented. For
    /// such a token, this field is 0 until the authenticator has looked up that time.
    pub issued_at: Timestamp,
    /// Set if the token has neither an `iat` nor an `nbf` claim.
    pub undated: Option<UndatedToken>,
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `exp`.
    pub expires_at: Timestamp,
    /// The user's display name, if a claim has one.
    pub name: Option<IssuerName>,
}

impl ExternalToken {
    /// How long the token keeps a connection open when it is presented at `now`. Normally that is
    /// until `exp`.
    ///
    /// A token may be accepted after `exp`, within the allowed clock skew. The connection then
    /// stays open until `exp` plus that allowance. Otherwise a node whose clock is ahead would
    /// accept the token and close the connection at once, and the client would reconnect in a loop.
    pub fn lifetime(&self, now: Timestamp) -> Duration {
        let [now, expires_at] = [now, self.expires_at].map(|at| Duration::from_millis(at.0));
        let end = if now < expires_at { expires_at } else { expires_at + CLOCK_SKEW_MAX };
        end.saturating_sub(now).min(LIFETIME_MAX)
    }
}

/// The members of a token's header that matter here (RFC 7515, section 4.1).
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
}

impl Issuers {
    /// Loads the keys of all issuers configured with a file. Keys at URLs are fetched later by
    /// [`Issuers::refresh_keys`].
    ///
    /// # Errors
    /// A message naming the file that is unreadable or invalid.
    pub async fn load(
        issuers: &[IssuerConfig],
        fetcher: &Arc<dyn KeyFetcher>,
    ) -> Result<Self, String> {
        let mut all = Vec::with_capacity(issuers.len());
        for issuer in issuers {
            let source = KeySource::from_config(issuer, Arc::clone(fetcher));
            let keys = if source.is_file() { Some(Arc::new(source.read().await?)) } else { None };
            all.push(TrustedIssuer {
                config: issuer.clone(),
                is_application: issuer.application || issuers.len() == 1,
                source,
                keys: RwLock::new(keys),
            });
        }
        Ok(Self(all.into()))
    }

    /// Returns the `iss` of the application's issuer. That is the only configured issuer or, if
    /// there are several, the one that the config marks as the application's.
    pub fn application(&self) -> Option<&str> {
        let application = self.0.iter().find(|trusted| trusted.is_application);
        application.map(|trusted| &*trusted.config.issuer)
    }

    /// Returns the issuer name to put in commands for an account of `origin`, when the token comes
    /// from the configured issuer `current`.
    ///
    /// This matters after an issuer has changed its name. An account stores the `iss` of the token
    /// that created it, and the account's shard compares the issuer in each command with that
    /// value. So if the stored value is one of the `previous_issuers` of `current`, commands must
    /// use the stored value instead of `current`.
    pub fn name_for<'a>(&self, current: &'a str, origin: &'a AccountOrigin) -> &'a str {
        match origin {
            AccountOrigin::Issuer(original) if self.successor_of(original) == Some(current) => {
                original
            }
            _ => current,
        }
    }

    /// Returns whether a token from the configured issuer `current` may sign in to an account whose
    /// origin is `origin`.
    pub(crate) fn opens(&self, current: &str, origin: &AccountOrigin) -> bool {
        origin.admits_issuer(self.name_for(current, origin), self.application() == Some(current))
    }

    /// Returns whether an account of `origin` belongs to the application.
    pub fn is_application(&self, origin: &AccountOrigin) -> bool {
        origin.is_application(self.application().map(|current| self.name_for(current, origin)))
    }

    /// Returns the configured issuer that has `issuer` among its `previous_issuers`.
    fn successor_of(&self, issuer: &str) -> Option<&str> {
        let mut configs = self.0.iter().map(|trusted| &trusted.config);
        let successor =
            configs.find(|config| config.previous_issuers.iter().any(|it| it == issuer));
        successor.map(|config| &*config.issuer)
    }

    /// Reloads each issuer's keys periodically and independently until `stop` is cancelled.
    pub async fn refresh_keys(self, stop: CancellationToken) {
        let all = join_all(self.0.iter().map(TrustedIssuer::refresh_keys));
        stop.run_until_cancelled(all).await;
    }

    /// Like [`Issuers::verify`], but if the signing key is unknown, fetches the issuer's keys
    /// (subject to a rate limit) and verifies again.
    pub(crate) async fn verify_or_fetch(
        &self,
        now: Timestamp,
        token: &str,
        installation: Option<&InstallationId>,
    ) -> Option<Result<ExternalToken, IssuerError>> {
        let trusted = match self.issuer_of(token)? {
            Ok(trusted) => trusted,
            Err(error) => return Some(Err(error)),
        };
        let result = trusted.verify(now, token, installation);
        if result.as_ref().is_err_and(IssuerError::may_lack_key) && trusted.fetch_on_miss().await {
            return Some(trusted.verify(now, token, installation));
        }
        Some(result)
    }

    /// Verifies `token` with the cached keys. `installation` is the client's name for its device.
    ///
    /// Returns `None` if the token is not a JWT with an `iss` claim. The cluster's own tokens have
    /// no such claim.
    pub fn verify(
        &self,
        now: Timestamp,
        token: &str,
        installation: Option<&InstallationId>,
    ) -> Option<Result<ExternalToken, IssuerError>> {
        Some(self.issuer_of(token)?.and_then(|trusted| trusted.verify(now, token, installation)))
    }

    /// Returns the trusted issuer that `token` names, without verifying it.
    fn issuer_of(&self, token: &str) -> Option<Result<&TrustedIssuer, IssuerError>> {
        #[derive(Deserialize)]
        struct Claim {
            iss: String,
        }
        if token.len() > TOKEN_BYTES_MAX {
            return Some(Err(IssuerError::TooLong(token.len())));
        }
        let Claim { iss } = unverified_part(token, 1)?;
        let trusted = self.0.iter().find(|trusted| trusted.config.issuer == iss);
        Some(trusted.ok_or_else(|| self.explain_unknown(&iss)))
    }

    fn explain_unknown(&self, issuer: &str) -> IssuerError {
        let loosely = |url: &str| {
            let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
            rest.trim_end_matches('/').to_ascii_lowercase()
        };
        let found = Quoted::new(issuer);
        let mut configured = self.0.iter().map(|trusted| trusted.config.issuer.as_str());
        match configured.find(|configured| loosely(configured) == loosely(issuer)) {
            _ if self.successor_of(issuer).is_some() => IssuerError::PreviousIssuer(found),
            Some(similar) => {
                IssuerError::MisspelledIssuer { found, configured: Quoted::new(similar) }
            }
            None => IssuerError::UnknownIssuer(found),
        }
    }
}

impl TrustedIssuer {
    async fn refresh_keys(&self) {
        let mut delay = self.source.initial_delay();
        loop {
            tokio::time::sleep(delay).await;
            delay = if self.install_keys(self.source.read().await) {
                self.source.poll_interval()
            } else {
                self.source.retry_interval()
            };
        }
    }

    /// Fetches the issuer's keys again because none of the known keys verified a token. Does
    /// nothing if that was done recently. Returns whether the keys may have changed.
    async fn fetch_on_miss(&self) -> bool {
        match self.source.read_on_miss().await {
            Some(loaded) => self.install_keys(loaded),
            // This request did not fetch the keys. Keys from a URL may have changed anyway, because
            // another request may have fetched them while this one waited.
            None => !self.source.is_file(),
        }
    }

    /// Installs the keys if they were loaded, or else logs the error. Returns whether they were
    /// installed.
    fn install_keys(&self, loaded: Result<Vec<IssuerKey>, String>) -> bool {
        match loaded {
            Ok(keys) => {
                *self.keys.write() = Some(Arc::new(keys));
                true
            }
            Err(problem) => {
                let issuer = &self.config.issuer;
                tracing::warn!(%problem, issuer, "cannot load the keys of a token issuer; any previous keys stay in use");
                false
            }
        }
    }

    fn verify(
        &self,
        now: Timestamp,
        token: &str,
        installation: Option<&InstallationId>,
    ) -> Result<ExternalToken, IssuerError> {
        let header: Header = unverified_part(token, 0).ok_or(IssuerError::Malformed)?;
        let claims = self.verify_signature(token, &header)?;
        claims.check_type(header.typ.as_deref())?;
        claims.check_audience(&self.config)?;
        let times = claims.times(now)?;
        let user = claims.user(&self.config.user_claim)?;
        let device_claim = claims.device()?;
        let device = match (device_claim, installation) {
            (None, Some(installation)) => installation.device(&user),
            _ => self.device_id(&user, device_claim),
        };
        let issuer = &self.config.issuer;
        let device_name =
            device_claim.unwrap_or(&issuer[..issuer.floor_char_boundary(NAME_BYTES_MAX)]);
        // Identify the token by its signed part only, without the signature. With ECDSA, anyone can
        // turn a valid signature into a different valid one, which would make the same token look
        // like a new one.
        let (signed, _) = token.rsplit_once('.').ok_or(IssuerError::Malformed)?;
        let undated =
            || UndatedToken { digest: short_digest(&[signed]), expires_at: times.expires_at };
        Ok(ExternalToken {
            identity: Identity { user, device },
            device_name: device_name.to_owned(),
            issued_at: times.issued_at.unwrap_or_default(),
            undated: times.issued_at.is_none().then(undated),
            issuer: issuer.clone(),
            expires_at: times.expires_at,
            name: claims.display_name(&times),
        })
    }

    /// Returns the claims if one of the issuer's keys has signed them.
    fn verify_signature(&self, token: &str, header: &Header) -> Result<Claims, IssuerError> {
        let algorithm_name = || Quoted::new(header.alg.as_str());
        let algorithm = keys::parse_algorithm(&header.alg)
            .ok_or_else(|| IssuerError::UnsupportedAlgorithm(algorithm_name()))?;
        let keys = self.keys.read().clone().ok_or(IssuerError::NoKeys)?;
        let matches_kid = |key: &&IssuerKey| match (&header.kid, &key.id) {
            (Some(wanted), Some(id)) => wanted == id,
            _ => true,
        };
        let mut error = match keys.iter().find(matches_kid) {
            Some(_) => IssuerError::WrongAlgorithm(algorithm_name()),
            None => IssuerError::UnknownKey(Quoted::new(header.kid.clone())),
        };
        for key in keys.iter().filter(matches_kid).filter(|key| key.algorithms.contains(&algorithm))
        {
            match jwt::decode(token, &key.key, &validation(algorithm)) {
                Ok(claims) => return Ok(claims),
                Err(_) => error = IssuerError::BadSignature,
            }
        }
        Err(error)
    }

    /// Derives a device id from the claim `device`, identically on every node. All of a user's
    /// tokens without that claim share a single device.
    fn device_id(&self, user: &UserId, claim: Option<&str>) -> DeviceId {
        // Use the issuer's original name, so that device ids stay the same when the issuer's URL
        // changes.
        let issuer = self.config.previous_issuers.first().unwrap_or(&self.config.issuer);
        let parts = [issuer, user.as_str(), claim.unwrap_or(issuer)].map(str::as_bytes);
        DeviceId(short_digest(&[[DEVICE_DOMAIN].as_slice(), &parts].concat()).max(1))
    }
}

/// Returns the first 8 bytes of the SHA-256 of `parts`, each with its length before it.
fn short_digest(parts: &[impl AsRef<[u8]>]) -> u64 {
    let mut context = Context::new(&SHA256);
    for part in parts.iter().map(AsRef::as_ref) {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let digest = context.finish();
    let (first, _) = digest.as_ref().split_first_chunk().expect("SHA-256 has 32 bytes");
    u64::from_be_bytes(*first)
}

/// Parses the header (`index` 0) or the claims (1) without verifying the token.
fn unverified_part<T: DeserializeOwned + 'static>(token: &str, index: usize) -> Option<T> {
    let json = URL_SAFE_NO_PAD.decode(token.split('.').nth(index)?).ok()?;
    proto::json::from_slice(&json).ok()
}

/// Returns settings with which `jsonwebtoken` checks only the signature. The `claims` module checks
/// the rest, using the node's injected clock.
fn validation(algorithm: Algorithm) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.validate_exp = false;
    validation.validate_aud = false;
    validation.required_spec_claims.clear();
    validation
}

#[cfg(test)]
mod tests;
