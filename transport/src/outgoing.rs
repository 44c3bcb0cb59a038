//! An HTTP client for third-party servers, such as push services and user webhooks.
//!
//! URLs may come from an attacker, so the client guards against server-side request forgery (SSRF).
//! By default it connects only to public addresses: it checks the addresses that a name resolves to
//! and connects to exactly those. It follows no redirects, adds no credentials and never retries.
//! Responses are bounded in time and size.

mod parsed_url;
mod pool;
mod ssrf;
mod trust;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::header::{HOST, RETRY_AFTER};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::{TlsError, happy_eyeballs};
use parsed_url::ParsedUrl;

pub use pool::PooledClient;

/// Timeout for a request, including its whole response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for DNS resolution, TCP connect and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Response bytes that are read for a POST. Only short error messages are of interest.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Maximum pooled HTTP/2 connections, several times the number of push services.
const POOLED_CONNECTIONS_MAX: usize = 32;
/// Maximum addresses tried per host name.
const ADDRESSES_MAX: usize = 4;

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

/// A request of any method, with its response size limit.
struct PreparedRequest {
    method: hyper::Method,
    url: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    response_bytes_max: usize,
}

impl From<Request> for PreparedRequest {
    fn from(Request { url, headers, body }: Request) -> Self {
        let (method, response_bytes_max) = (hyper::Method::POST, RESPONSE_BYTES_MAX);
        Self { method, url, headers, body, response_bytes_max }
    }
}

/// A response from a third-party server.
#[derive(Debug, Clone)]
pub struct Response {
    /// HTTP status code.
    pub status: u16,
    /// The `Retry-After` header, if it is given in seconds.
    pub retry_after: Option<Duration>,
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

/// An HTTP client with SSRF protection. Cheap to clone; clones share connections.
#[derive(Debug, Clone)]
pub struct Client(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    tls: Arc<rustls::ClientConfig>,
    allow_plain: bool,
    allow_private: bool,
    pool: Mutex<BTreeMap<String, http2::SendRequest<Full<Bytes>>>>,
}

enum NewConnection {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// Checks that a URL is allowed, as far as possible without resolving its host.
///
/// # Errors
/// [`Error::InvalidUrl`] or [`Error::PrivateAddress`].
pub fn check_url(url: &str, allow_plain: bool, allow_private: bool) -> Result<(), Error> {
    let target = ParsedUrl::parse(url)?;
    if !target.tls && !allow_plain {
        return Err(Error::InvalidUrl("must begin with https://"));
    }
    match target.ip_address() {
        Some(address) if !allow_private && !ssrf::is_public(address) => Err(Error::PrivateAddress),
        _ if !allow_private && target.is_local_name() => Err(Error::PrivateAddress),
        _ => Ok(()),
    }
}

/// Returns the origin of a URL (scheme, host and port) as browsers serialize it.
///
/// # Errors
/// [`Error::InvalidUrl`] if the URL is malformed.
pub fn origin(url: &str) -> Result<String, Error> {
    let target = ParsedUrl::parse(url)?;
    Ok(format!("{}://{}", if target.tls { "https" } else { "http" }, target.authority()))
}

impl Client {
    /// Creates a client.
    ///
    /// # Errors
    /// If the CA certificates are invalid.
    pub fn new(config: &Config) -> Result<Self, TlsError> {
        let tls = trust::client_config(config.ca_pem.as_deref())?;
        let Config { allow_plain, allow_private, .. } = *config;
        let pool = Mutex::default();
        Ok(Self(Arc::new(Inner { tls, allow_plain, allow_private, pool })))
    }

    /// Sends a POST request and reads the response, within 10 s.
    ///
    /// # Errors
    /// See [`Error`]. HTTP error statuses are returned as responses, not errors.
    pub async fn send(&self, request: Request) -> Result<Response, Error> {
        self.execute(request.into()).await
    }

    /// Sends a GET request and reads the response, within 10 s.
    ///
    /// # Errors
    /// See [`Error`]. Also fails if the body exceeds `bytes_max`. HTTP error statuses are returned
    /// as responses, not errors.
    pub async fn fetch(&self, url: &str, bytes_max: usize) -> Result<Response, Error> {
        let prepared = PreparedRequest {
            method: hyper::Method::GET,
            url: url.to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
            response_bytes_max: bytes_max.saturating_add(1),
        };
        let response = self.execute(prepared).await?;
        match response.body.len() > bytes_max {
            true => Err(Error::Interrupted(format!("more than {bytes_max} bytes"))),
            false => Ok(response),
        }
    }

    async fn execute(&self, prepared: PreparedRequest) -> Result<Response, Error> {
        check_url(&prepared.url, self.0.allow_plain, self.0.allow_private)?;
        let target = ParsedUrl::parse(&prepared.url)?;
        // Boxed: the connect future is large, and most callers hold many requests at once.
        timeout(REQUEST_TIMEOUT, Box::pin(self.exchange(&target, prepared)))
            .await
            .map_err(|_| Error::Interrupted("request timed out".to_owned()))?
    }

    async fn exchange(
        &self,
        target: &ParsedUrl,
        prepared: PreparedRequest,
    ) -> Result<Response, Error> {
        let bytes_max = prepared.response_bytes_max;
        if let Some(mut pooled) = self.pooled_connection(target)
            && pooled.ready().await.is_ok()
        {
            let request = build_request(target, prepared, true)?;
            return read_response(pooled.send_request(request).await, bytes_max).await;
        }
        match self.connect(target).await? {
            NewConnection::Http1(mut sender) => {
                let request = build_request(target, prepared, false)?;
                read_response(sender.send_request(request).await, bytes_max).await
            }
            NewConnection::Http2(mut sender) => {
                self.add_to_pool(target, &sender);
                let request = build_request(target, prepared, true)?;
                read_response(sender.send_request(request).await, bytes_max).await
            }
        }
    }

    fn pooled_connection(&self, target: &ParsedUrl) -> Option<http2::SendRequest<Full<Bytes>>> {
        let mut pool = self.0.pool.lock();
        pool.retain(|_, sender| !sender.is_closed());
        pool.get(&target.pool_key()).cloned()
    }

    fn add_to_pool(&self, target: &ParsedUrl, sender: &http2::SendRequest<Full<Bytes>>) {
        let mut pool = self.0.pool.lock();
        if pool.len() < POOLED_CONNECTIONS_MAX {
            pool.insert(target.pool_key(), sender.clone());
        }
    }

    async fn connect(&self, target: &ParsedUrl) -> Result<NewConnection, Error> {
        timeout(CONNECT_TIMEOUT, self.connect_to(target))
            .await
            .map_err(|_| Error::Unreachable("connection timed out".to_owned()))?
    }

    async fn connect_to(&self, target: &ParsedUrl) -> Result<NewConnection, Error> {
        let stream = self.dial(target).await?;
        if !target.tls {
            return http1_handshake(stream).await;
        }
        let name = ServerName::try_from(target.bare_host().to_owned())
            .map_err(|_| Error::InvalidUrl("has a host that is not a valid TLS server name"))?;
        let connector = TlsConnector::from(Arc::clone(&self.0.tls));
        let stream = connector.connect(name, stream).await.map_err(unreachable)?;
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return http1_handshake(stream).await;
        }
        let io = TokioIo::new(stream);
        let (sender, connection) =
            http2::handshake(TokioExecutor::new(), io).await.map_err(unreachable)?;
        // Ends when the last sender is dropped or the other side closes.
        tokio::spawn(connection);
        Ok(NewConnection::Http2(sender))
    }

    /// Resolves the host, checks the addresses, and connects only to those that were checked.
    async fn dial(&self, target: &ParsedUrl) -> Result<TcpStream, Error> {
        let addresses = tokio::net::lookup_host((target.bare_host(), target.port));
        let addresses: Vec<SocketAddr> =
            addresses.await.map_err(unreachable)?.take(ADDRESSES_MAX).collect();
        if !self.0.allow_private && !addresses.iter().all(|address| ssrf::is_public(address.ip())) {
            return Err(Error::PrivateAddress);
        }
        let stream = happy_eyeballs::connect_any(addresses).await.map_err(unreachable)?;
        stream.set_nodelay(true).map_err(unreachable)?;
        Ok(stream)
    }
}

fn unreachable(error: impl std::fmt::Display) -> Error {
    Error::Unreachable(error.to_string())
}

async fn http1_handshake<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
) -> Result<NewConnection, Error> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(unreachable)?;
    // Ends when the sender is dropped or the other side closes.
    tokio::spawn(connection);
    Ok(NewConnection::Http1(sender))
}

fn build_request(
    target: &ParsedUrl,
    prepared: PreparedRequest,
    is_http2: bool,
) -> Result<hyper::Request<Full<Bytes>>, Error> {
    let builder = hyper::Request::builder().method(prepared.method);
    // HTTP/2 takes the authority from the URL, HTTP/1.1 from a header.
    let mut builder = match is_http2 {
        true => builder.uri(prepared.url),
        false => builder.uri(&target.path).header(HOST, target.authority()),
    };
    for (name, value) in prepared.headers {
        builder = builder.header(name, value);
    }
    builder
        .body(Full::new(prepared.body))
        .map_err(|_| Error::InvalidUrl("or a header is not valid"))
}

async fn read_response(
    sent: Result<hyper::Response<Incoming>, hyper::Error>,
    bytes_max: usize,
) -> Result<Response, Error> {
    let interrupted = |error: &dyn std::fmt::Display| Error::Interrupted(error.to_string());
    let (head, body) = sent.map_err(|error| interrupted(&error))?.into_parts();
    let seconds = |value: &hyper::header::HeaderValue| value.to_str().ok()?.parse().ok();
    let retry_after = head.headers.get(RETRY_AFTER).and_then(seconds).map(Duration::from_secs);
    // An oversized body is truncated rather than rejected, because the status is still valid.
    let body = read_body_prefix(body, bytes_max).await;
    Ok(Response { status: head.status.as_u16(), retry_after, body })
}

/// Reads up to `bytes_max` bytes of the body. On an error, returns what has arrived so far.
async fn read_body_prefix(mut body: Incoming, bytes_max: usize) -> Bytes {
    let mut read = BytesMut::new();
    while read.len() < bytes_max
        && let Some(Ok(frame)) = body.frame().await
    {
        let Some(data) = frame.data_ref() else { continue };
        read.extend_from_slice(&data[..data.len().min(bytes_max - read.len())]);
    }
    read.freeze()
}

#[cfg(test)]
mod tests;
