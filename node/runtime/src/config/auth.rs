//! The `[auth]` section: external token issuers that the operator trusts.

use std::collections::BTreeSet;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::require;

/// Maximum number of external token issuers. The list is kept short, because every token that the
/// cluster did not issue is compared with all of them.
const ISSUERS_MAX: usize = 16;

/// Authentication by external identity providers.
#[derive(Debug, Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AuthConfig {
    /// JWT issuers to trust in addition to the cluster itself (at most 16). Must be the same on
    /// every node. If empty, only the cluster's own tokens are accepted.
    pub issuers: Vec<IssuerConfig>,
    /// PEM file with the CA certificates used to verify the issuers' servers, in place of the
    /// system's trust store.
    pub ca_file: Option<PathBuf>,
}

/// An external issuer of JSON Web Tokens (RFC 7519), such as an OpenID Connect provider.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct IssuerConfig {
    /// The exact value of the `iss` claim in this issuer's tokens. Without `keys` and `keys_url`, it
    /// must be a URL, from which the keys are found by OpenID Connect discovery. See `allow_plain`.
    pub issuer: String,
    /// The values that `issuer` had before the provider's URL changed, oldest first.
    ///
    /// Accounts that were created under those values belong to this issuer. Tokens that still carry
    /// those values are not accepted.
    #[serde(default)]
    pub previous_issuers: Vec<String>,
    /// The accepted audiences: one value or a list, such as the client ids of a web app and a phone
    /// app. A token must name one of them. Required, so that tokens meant for other services are
    /// rejected.
    #[serde(deserialize_with = "one_or_many")]
    #[schemars(extend("type" = ["array", "string"]))]
    pub audience: Vec<String>,
    /// The claim in which a token names its audience; `aud` by default. Some providers put the
    /// client id only in `azp` or `client_id`.
    #[serde(default = "default_audience_claim")]
    pub audience_claim: String,
    /// The claim that holds the user id; `sub` by default. Users must not be able to choose or
    /// change its value. Otherwise a user could take over someone else's account.
    #[serde(default = "default_user_claim")]
    pub user_claim: String,
    /// File with the issuer's public keys (RSA, P-256, P-384 or Ed25519), as a JWK set (RFC 7517) or PEM.
    /// Reloaded when it changes. Set at most one of `keys` and `keys_url`.
    pub keys: Option<PathBuf>,
    /// The URL of the issuer's JWK set. Fetched every five minutes, and when a token names
    /// an unknown key. Set at most one of `keys` and `keys_url`.
    pub keys_url: Option<String>,
    /// The algorithm for RSA keys that do not specify one: keys in PEM format, and JWKs without
    /// `alg`. If unset, such keys verify RS256, RS384 and RS512.
    pub rsa_algorithm: Option<RsaAlgorithm>,
    /// Allows `http` in `issuer`, `keys_url` and the provider's metadata. Only for a provider on a
    /// private network: whoever can alter the keys in transit can sign in as any user.
    #[serde(default)]
    pub allow_plain: bool,
    /// Whether this is the application's own issuer. API keys act on the accounts of that issuer.
    /// At most one issuer may set this. If there is only one issuer, it need not be set.
    #[serde(default)]
    pub application: bool,
}

/// A signature algorithm for RSA keys (RFC 7518, section 3.1).
#[derive(Debug, Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum RsaAlgorithm {
    /// RSASSA-PKCS1-v1_5 with SHA-256, the default of OpenID Connect.
    Rs256,
    /// RSASSA-PKCS1-v1_5 with SHA-384.
    Rs384,
    /// RSASSA-PKCS1-v1_5 with SHA-512.
    Rs512,
    /// RSASSA-PSS with SHA-256.
    Ps256,
    /// RSASSA-PSS with SHA-384.
    Ps384,
    /// RSASSA-PSS with SHA-512.
    Ps512,
}

fn default_audience_claim() -> String {
    "aud".to_owned()
}

fn default_user_claim() -> String {
    "sub".to_owned()
}

fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }
    Ok(match OneOrMany::deserialize(deserializer)? {
        OneOrMany::One(one) => vec![one],
        OneOrMany::Many(many) => many,
    })
}

impl AuthConfig {
    pub(super) fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let keys = self.issuers.iter_mut().filter_map(|issuer| issuer.keys.as_mut());
        keys.chain(self.ca_file.as_mut())
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        require(
            self.issuers.len() <= ISSUERS_MAX,
            format_args!("auth.issuers: must list at most {ISSUERS_MAX} issuers"),
        )?;
        require(
            self.issuers.iter().filter(|issuer| issuer.application).count() <= 1,
            "auth.issuers: set application = true on at most one issuer",
        )?;
        let mut names = BTreeSet::new();
        for issuer in &self.issuers {
            for name in issuer.previous_issuers.iter().chain([&issuer.issuer]) {
                require(!name.is_empty(), "auth.issuers: issuer must not be empty")?;
                require(names.insert(name), format_args!("auth.issuers: {name} is listed twice"))?;
            }
            issuer.validate().map_err(|rule| format!("auth.issuers: {}: {rule}", issuer.issuer))?;
        }
        Ok(())
    }
}

impl IssuerConfig {
    /// Returns whether the issuer's keys or metadata may be fetched from `url`.
    pub fn allows_url(&self, url: &str) -> bool {
        url.starts_with("https://") || self.allow_plain && url.starts_with("http://")
    }

    fn validate(&self) -> Result<(), String> {
        require(
            !self.audience.is_empty() && self.audience.iter().all(|one| !one.is_empty()),
            "audience must not be empty",
        )?;
        require(!self.audience_claim.is_empty(), "audience_claim must not be empty")?;
        require(!self.user_claim.is_empty(), "user_claim must not be empty")?;
        match (&self.keys, &self.keys_url) {
            (Some(_), Some(_)) => Err("set at most one of keys and keys_url".to_owned()),
            (Some(_), None) => Ok(()),
            (None, Some(url)) => require(
                self.allows_url(url),
                "keys_url must begin with https://; for http://, set allow_plain = true",
            ),
            (None, None) => require(
                self.allows_url(&self.issuer) && is_issuer_url(&self.issuer),
                "for discovery, issuer must be the provider's https:// URL, without /.well-known/, \
                 a query or a fragment; for http://, set allow_plain = true; otherwise set keys or \
                 keys_url",
            ),
        }
    }
}

/// Returns whether `issuer` has the form that OpenID Connect Discovery 1.0 requires (section 3).
fn is_issuer_url(issuer: &str) -> bool {
    let Some((_, rest)) = issuer.split_once("://") else { return false };
    let has_host = !rest.is_empty() && !rest.starts_with('/');
    has_host && !rest.contains(['?', '#', ' ']) && !rest.contains("/.well-known/")
}
