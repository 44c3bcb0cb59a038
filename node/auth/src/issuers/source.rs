//! Loads an issuer's keys from a file, from a URL, or by OpenID Connect discovery.
//!
//! A URL is polled every few minutes. It is also fetched when no key verifies a token, but at
//! most once per [`MISS_FETCH_INTERVAL`], so that forged key ids cannot cause a flood of requests.
//! A client waits for such a fetch for a bounded time.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use runtime::config::{IssuerConfig, RsaAlgorithm};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use transport::outgoing::Client;

use super::keys::{self, IssuerKey};

/// Largest accepted key file or response.
const KEYS_BYTES_MAX: usize = 1 << 20;
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often a key URL is polled. This is often enough, because issuers publish a new key more than
/// this long before they start to sign with it.
const URL_POLL_INTERVAL: Duration = Duration::from_secs(300);
/// Poll interval after a failed fetch.
const URL_RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// Minimum time between fetches triggered by a token that no key verifies.
const MISS_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout for fetching an issuer's keys. It applies twice: to a request's wait for a fetch
/// that another request has started, and then to the request's own fetch.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Fetches key sets over HTTP.
pub trait KeyFetcher: Send + Sync + 'static {
    /// Fetches at most `bytes_max` bytes from `url`, in bounded time.
    fn fetch(&self, url: &str, bytes_max: usize) -> BoxFuture<'static, Result<Bytes, String>>;
}

impl KeyFetcher for Client {
    fn fetch(&self, url: &str, bytes_max: usize) -> BoxFuture<'static, Result<Bytes, String>> {
        let client = self.clone();
        let url = url.to_owned();
        Box::pin(async move {
            let response = Self::fetch(&client, &url, bytes_max).await;
            let response = response.map_err(|error| error.to_string())?;
            match response.status {
                200 => Ok(response.body),
                status => Err(format!("the server responded with status {status}")),
            }
        })
    }
}

/// A [`KeyFetcher`] that always fails, for nodes on which no issuer has a URL.
pub struct NoKeyFetcher;

impl KeyFetcher for NoKeyFetcher {
    fn fetch(&self, _url: &str, _bytes_max: usize) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err("fetching keys is disabled on this node".to_owned()) })
    }
}

/// Where an issuer's keys are loaded from.
pub(super) enum KeySource {
    File(PathBuf, Option<RsaAlgorithm>),
    Url(Box<KeyUrl>),
}

/// The members of a provider's metadata that lead to its keys (OpenID Connect Discovery 1.0,
/// section 3).
#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    jwks_uri: String,
}

pub(super) struct KeyUrl {
    config: IssuerConfig,
    fetcher: Arc<dyn KeyFetcher>,
    /// The time of the last fetch that was triggered by a token that no key verified. The lock is
    /// held while such a fetch runs.
    last_miss_fetch: Mutex<Option<Instant>>,
}

impl KeySource {
    pub(super) fn from_config(issuer: &IssuerConfig, fetcher: Arc<dyn KeyFetcher>) -> Self {
        match &issuer.keys {
            Some(file) => Self::File(file.clone(), issuer.rsa_algorithm),
            None => Self::Url(Box::new(KeyUrl {
                config: issuer.clone(),
                fetcher,
                last_miss_fetch: Mutex::default(),
            })),
        }
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self, Self::File(..))
    }

    /// Returns the delay before the first poll. Files were already read at startup; URLs are
    /// fetched immediately.
    pub(super) fn initial_delay(&self) -> Duration {
        match self {
            Self::File(..) => FILE_POLL_INTERVAL,
            Self::Url(_) => Duration::ZERO,
        }
    }

    pub(super) fn poll_interval(&self) -> Duration {
        match self {
            Self::File(..) => FILE_POLL_INTERVAL,
            Self::Url(_) => URL_POLL_INTERVAL,
        }
    }

    pub(super) fn retry_interval(&self) -> Duration {
        match self {
            Self::File(..) => FILE_POLL_INTERVAL,
            Self::Url(_) => URL_RETRY_INTERVAL,
        }
    }

    /// Loads the current keys.
    pub(super) async fn read(&self) -> Result<Vec<IssuerKey>, String> {
        match self {
            Self::File(file, rsa) => read_file(file, *rsa).await,
            Self::Url(server) => server.read().await,
        }
    }

    /// Fetches the keys again because none of the known keys verified a token.
    ///
    /// Returns `None` without fetching if the keys come from a file, if the last such fetch was too
    /// recent, or if waiting for a concurrent fetch timed out.
    pub(super) async fn read_on_miss(&self) -> Option<Result<Vec<IssuerKey>, String>> {
        let Self::Url(server) = self else { return None };
        let mut last_miss_fetch =
            timeout(FETCH_TIMEOUT, server.last_miss_fetch.lock()).await.ok()?;
        if last_miss_fetch.is_some_and(|at| at.elapsed() < MISS_FETCH_INTERVAL) {
            return None;
        }
        *last_miss_fetch = Some(Instant::now());
        let timed_out = |_| Err(format!("no response within {FETCH_TIMEOUT:?}"));
        Some(timeout(FETCH_TIMEOUT, server.read()).await.unwrap_or_else(timed_out))
    }
}

impl KeyUrl {
    async fn read(&self) -> Result<Vec<IssuerKey>, String> {
        let url = match &self.config.keys_url {
            Some(url) => url.clone(),
            None => self.discover().await?,
        };
        let with_url = |problem: String| format!("{url}: {problem}");
        let set = self.fetcher.fetch(&url, KEYS_BYTES_MAX).await.map_err(with_url)?;
        let set = std::str::from_utf8(&set).map_err(|error| with_url(error.to_string()))?;
        keys::parse(set, self.config.rsa_algorithm).map_err(with_url)
    }

    /// Asks the provider for the URL of its keys (OpenID Connect Discovery 1.0, section 4). The
    /// answer is not cached, because a provider may move its keys.
    async fn discover(&self) -> Result<String, String> {
        let configured = &self.config.issuer;
        let url = format!("{}/.well-known/openid-configuration", configured.trim_end_matches('/'));
        let body = self.fetcher.fetch(&url, KEYS_BYTES_MAX).await;
        let body = body.map_err(|problem| format!("{url}: {problem}"))?;
        let ProviderMetadata { issuer, jwks_uri } = proto::json::from_slice(&body)
            .map_err(|error| format!("{url}: invalid provider metadata: {error}"))?;
        if issuer != *configured {
            return Err(format!(
                "{url}: the provider's issuer is {issuer:?}, but auth.issuers has {configured:?}; \
                 they must match exactly"
            ));
        }
        if !self.config.allows_url(&jwks_uri) {
            return Err(format!(
                "{url}: jwks_uri {jwks_uri:?} must begin with https://, or set allow_plain"
            ));
        }
        Ok(jwks_uri)
    }
}

async fn read_file(file: &Path, rsa: Option<RsaAlgorithm>) -> Result<Vec<IssuerKey>, String> {
    let file = file.to_owned();
    runtime::blocking::blocking(move || read_file_blocking(&file, rsa)).await
}

fn read_file_blocking(file: &Path, rsa: Option<RsaAlgorithm>) -> Result<Vec<IssuerKey>, String> {
    let with_path = |problem: String| format!("{}: {problem}", file.display());
    let metadata = std::fs::metadata(file).map_err(|error| with_path(error.to_string()))?;
    if metadata.len() > KEYS_BYTES_MAX as u64 {
        return Err(with_path(format!("file is larger than {KEYS_BYTES_MAX} bytes")));
    }
    let text = std::fs::read_to_string(file).map_err(|error| with_path(error.to_string()))?;
    keys::parse(&text, rsa).map_err(with_path)
}
