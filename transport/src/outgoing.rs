//! An HTTP client for third-party servers, such as push services and user webhooks.
//!
//! URLs may come from an attacker, so the client guards against server-side request forgery (SSRF).
//! By default it connects only to public addresses: it checks the addresses that a name resolves to
//! and connects to exactly those. It follows no redirects, adds no credentials and never retries.
//! Responses are bounded in time and size.
//!
//! Requests go through the proxy that `HTTPS_PROXY` or `HTTP_PROXY` names, unless `NO_PROXY` exempts
//! their host. The proxy's own address may be private; the target's is still checked, as far as this
//! node can resolve it (`ssrf::check_proxied`).

mod pool;
mod ssrf;
mod trust;

use std::collections::btree_map::{BTreeMap, Entry};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER};
use hyper::{Method, Uri, Version};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::timeout;
use url::{Origin, Url};

use crate::TlsError;
use crate::reqwest_support::{client_builder, describe, root_cause};

pub use pool::PooledClient;

/// Timeout for a request, including its whole response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for DNS resolution, TCP connect and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of bytes that are read from the response to a POST. It is small because only
/// short error messages are of interest.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How long [`Client::send_pooled`] keeps an idle connection. Common servers close idle connections
/// after two seconds, and a request sent at that moment would be lost.
const SHARED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum pooled HTTP/2 connections. This is several times the number of push services.
const POOLED_CONNECTIONS_MAX: NonZeroUsize = NonZeroUsize::new(32).expect("not zero");

/// Configuration of an outgoing [`Client`].
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// The CA certificates to trust, as PEM. `None` uses the system's.
    pub ca_pem: Option<Vec<u8>>,
    /// Whether plain HTTP is allowed.
    pub allow_plain: bool,
    /// Whether private and loopback addresses are allowed.
    pub allow_private: bool,
}

/// A POST request.
#[derive(Debug, Clone)]
pub struct Request {
    /// The absolute URL.
    pub url: String,
    /// Headers other than `host` and `content-length`.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Bytes,
}

/// A response from a third-party server.
#[derive(Debug, Clone, Default)]
pub struct Response {
    /// HTTP status code.
    pub status: u16,
    /// The `Retry-After` header, if it is given in seconds.
    pub retry_after: Option<Duration>,
    /// The `Content-Type` header.
    pub content_type: Option<String>,
    /// The `Location` header, as the server sent it. To follow the redirect, the caller makes a new
    /// request, whose URL then passes the same checks.
    pub location: Option<String>,
    /// The body, truncated to the size limit.
    pub body: Bytes,
}

/// An error that prevented a response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The URL is malformed, or uses plain HTTP where that is not allowed. Retrying does not help.
    #[error("the URL {0}")]
    InvalidUrl(&'static str),
    /// The host is, or resolves to, a non-public address.
    #[error("the address is in a private network")]
    PrivateAddress,
    /// No connection could be established, so the request was not sent.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The response did not arrive or was unusable. The server may have received the request.
    #[error("no response: {0}")]
    Interrupted(String),
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        match root_cause(&error).downcast_ref::<Self>() {
            Some(resolver_error) => resolver_error.clone(),
            None if error.is_builder() => Self::InvalidUrl("or a header is not valid"),
            None if error.is_connect() => Self::Unreachable(describe(error)),
            None => Self::Interrupted(describe(error)),
        }
    }
}

/// An HTTP client with SSRF protection. Cheap to clone; clones share connections.
#[derive(Debug, Clone)]
pub struct Client(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    tls: rustls::ClientConfig,
    allow_plain: bool,
    allow_private: bool,
    /// One client for each recently used HTTP/2 server.
    ///
    /// The LRU cache bounds the number of open connections. A single `reqwest` client would keep
    /// connections to any number of hosts, and it is users who choose the hosts.
    pool: Mutex<LruCache<Origin, reqwest::Client>>,
    /// The clients that [`Client::send_pooled`] uses, keyed by the URL of their proxy. Each is
    /// created on first use.
    shared: Mutex<BTreeMap<Option<String>, reqwest::Client>>,
    proxies: Matcher,
}

/// Checks that a URL is allowed, as far as possible without resolving its host.
///
/// # Errors
/// [`Error::InvalidUrl`] or [`Error::PrivateAddress`].
pub fn check_url(url: &str, allow_plain: bool, allow_private: bool) -> Result<(), Error> {
    parse_url(url, allow_plain, allow_private).map(drop)
}

/// Parses and checks a URL. The checks are made on the parsed [`Url`] that is later requested, so a
/// disguised host such as `0x7f.1` has already been turned into an IP address.
fn parse_url(url: &str, allow_plain: bool, allow_private: bool) -> Result<Url, Error> {
    // Parse the text as a `Uri` first, because `Uri` rejects what `Url` would silently repair, such
    // as spaces and missing slashes.
    let uri: Uri = url.parse().map_err(|_| Error::InvalidUrl("is not valid"))?;
    if !matches!((uri.scheme_str(), allow_plain), (Some("https"), _) | (Some("http"), true)) {
        return Err(Error::InvalidUrl("must begin with https://"));
    }
    if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err(Error::InvalidUrl("must not contain a user name or password"));
    }
    let url = Url::parse(url).map_err(|_| Error::InvalidUrl("is not valid"))?;
    if allow_private || url.host().is_some_and(ssrf::may_be_public) {
        Ok(url)
    } else {
        Err(Error::PrivateAddress)
    }
}

/// Returns a canonical form of `url`.
///
/// URLs get the same form if they differ only in the case of scheme and host, a default port, dot
/// segments (RFC 3986, 6.2), a fragment, an empty query, or a dot after the host.
///
/// # Errors
/// [`Error::InvalidUrl`] if the URL is malformed.
pub fn normalize_url(url: &str) -> Result<String, Error> {
    let url = parse_url(url, true, true)?;
    let host = url.host_str().unwrap_or_default().trim_end_matches('.');
    let port = url.port_or_known_default().unwrap_or_default();
    let query = url.query().unwrap_or_default();
    Ok(format!("{}://{host}:{port}{}?{query}", url.scheme(), url.path()))
}

/// Returns the origin of a URL (scheme, host and port) as browsers serialize it.
///
/// # Errors
/// [`Error::InvalidUrl`] if the URL is malformed.
pub fn origin(url: &str) -> Result<String, Error> {
    Ok(parse_url(url, true, true)?.origin().ascii_serialization())
}

impl Client {
    /// Creates a client.
    ///
    /// # Errors
    /// If the CA certificates are invalid.
    pub fn new(config: &Config) -> Result<Self, TlsError> {
        Self::with_proxies(config, Matcher::from_env())
    }

    fn with_proxies(config: &Config, proxies: Matcher) -> Result<Self, TlsError> {
        let tls = trust::client_config(config.ca_pem.as_deref())?;
        let Config { allow_plain, allow_private, .. } = *config;
        let pool = Mutex::new(LruCache::new(POOLED_CONNECTIONS_MAX));
        Ok(Self(Arc::new(Inner {
            tls,
            allow_plain,
            allow_private,
            pool,
            shared: Mutex::default(),
            proxies,
        })))
    }

    /// Sends a POST request and reads the response, within 10 s.
    ///
    /// # Errors
    /// See [`Error`]. HTTP error statuses are returned as responses, not errors.
    pub async fn send(&self, request: Request) -> Result<Response, Error> {
        self.execute(Method::POST, request, RESPONSE_BYTES_MAX).await
    }

    /// Like [`Client::send`], but also reuses HTTP/1.1 connections.
    ///
    /// Use it only for hosts that the operator or the application's backend chose, because a
    /// connection stays open to each host.
    ///
    /// # Errors
    /// As for [`Client::send`].
    pub async fn send_pooled(&self, request: Request) -> Result<Response, Error> {
        let url = parse_url(&request.url, self.0.allow_plain, self.0.allow_private)?;
        let proxy = self.proxy_for(&url).await?;
        let client = match self.0.shared.lock().entry(proxy.as_ref().map(|it| it.uri().to_string()))
        {
            Entry::Occupied(entry) => entry.get().clone(),
            Entry::Vacant(entry) => {
                let builder = self.builder(proxy)?.pool_idle_timeout(SHARED_IDLE_TIMEOUT);
                entry.insert(builder.build()?).clone()
            }
        };
        let exchange = async {
            let response = with_content(client.post(url), request).send().await?;
            Ok(read_response(response, RESPONSE_BYTES_MAX).await)
        };
        timeout(REQUEST_TIMEOUT, exchange)
            .await
            .map_err(|_| Error::Interrupted("request timed out".to_owned()))?
    }

    /// Sends a GET request and reads the response, within 10 s.
    ///
    /// # Errors
    /// See [`Error`]. Also fails if the body exceeds `bytes_max`. HTTP error statuses are returned
    /// as responses, not errors.
    pub async fn fetch(&self, url: &str, bytes_max: usize) -> Result<Response, Error> {
        let request = Request { url: url.to_owned(), headers: Vec::new(), body: Bytes::new() };
        let response = self.execute(Method::GET, request, bytes_max.saturating_add(1)).await?;
        if response.body.len() > bytes_max {
            Err(Error::Interrupted(format!("more than {bytes_max} bytes")))
        } else {
            Ok(response)
        }
    }

    /// Sends a GET request with the headers of `request`, and reads the first `bytes_max` bytes of the response,
    /// within 10 s.
    ///
    /// # Errors
    /// See [`Error`]. HTTP error statuses are returned as responses, not errors.
    pub async fn get(&self, request: Request, bytes_max: usize) -> Result<Response, Error> {
        self.execute(Method::GET, request, bytes_max).await
    }

    async fn execute(
        &self,
        method: Method,
        request: Request,
        bytes_max: usize,
    ) -> Result<Response, Error> {
        let url = parse_url(&request.url, self.0.allow_plain, self.0.allow_private)?;
        let origin = url.origin();
        let client = self.client_for(&origin, self.proxy_for(&url).await?)?;
        let builder = with_content(client.request(method, url), request);
        let exchange = async {
            let response = builder.send().await?;
            if response.version() == Version::HTTP_2 {
                self.0.pool.lock().get_or_insert(origin, || client.clone());
            }
            Ok(read_response(response, bytes_max).await)
        };
        timeout(REQUEST_TIMEOUT, exchange)
            .await
            .map_err(|_| Error::Interrupted("request timed out".to_owned()))?
    }

    /// Returns the proxy through which a request for `url` must go, if any.
    ///
    /// # Errors
    /// [`Error::PrivateAddress`] if there is a proxy and it would reach a forbidden address.
    async fn proxy_for(&self, url: &Url) -> Result<Option<Intercept>, Error> {
        let uri: Uri = url.as_str().parse().map_err(|_| Error::InvalidUrl("is not valid"))?;
        let proxy = self.0.proxies.intercept(&uri);
        if let Some(name) = url.domain().filter(|_| proxy.is_some() && !self.0.allow_private) {
            ssrf::check_proxied(name).await?;
        }
        Ok(proxy)
    }

    /// Returns the pooled client for `origin`, or a new one.
    fn client_for(
        &self,
        origin: &Origin,
        proxy: Option<Intercept>,
    ) -> reqwest::Result<reqwest::Client> {
        if let Some(pooled) = self.0.pool.lock().get(origin) {
            return Ok(pooled.clone());
        }
        self.builder(proxy)?.pool_max_idle_per_host(1).pool_idle_timeout(None).build()
    }

    /// Returns a builder for a client that sends every request through `proxy`, or connects
    /// directly if `proxy` is `None`.
    fn builder(&self, proxy: Option<Intercept>) -> reqwest::Result<reqwest::ClientBuilder> {
        // Allow private addresses if there is a proxy. The client then resolves only the proxy's
        // name, and a proxy is allowed to have a private address.
        let allow_private = self.0.allow_private || proxy.is_some();
        let builder = client_builder(&self.0.tls)
            .no_proxy()
            .dns_resolver(ssrf::CheckedResolver { allow_private })
            .connect_timeout(CONNECT_TIMEOUT);
        let Some(proxy) = proxy else { return Ok(builder) };
        let through = reqwest::Proxy::all(proxy.uri().to_string())?;
        Ok(builder.proxy(match proxy.basic_auth() {
            Some(credentials) => through.custom_http_auth(credentials.clone()),
            None => through,
        }))
    }
}

/// Adds the headers and the body of `request`.
fn with_content(builder: reqwest::RequestBuilder, request: Request) -> reqwest::RequestBuilder {
    let headers = request.headers.into_iter();
    headers.fold(builder.body(request.body), |builder, (name, value)| builder.header(name, value))
}

/// Reads up to `bytes_max` bytes of the body. An oversized or broken body is truncated rather than
/// rejected, because the status is still valid.
async fn read_response(mut response: reqwest::Response, bytes_max: usize) -> Response {
    let seconds = |value: &HeaderValue| value.to_str().ok()?.parse().ok();
    let retry_after =
        response.headers().get(RETRY_AFTER).and_then(seconds).map(Duration::from_secs);
    let text = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
    let (content_type, location) = (text(CONTENT_TYPE), text(LOCATION));
    let mut body = BytesMut::new();
    while body.len() < bytes_max
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk[..chunk.len().min(bytes_max - body.len())]);
    }
    Response {
        status: response.status().as_u16(),
        retry_after,
        content_type,
        location,
        body: body.freeze(),
    }
}

#[cfg(test)]
mod tests;
