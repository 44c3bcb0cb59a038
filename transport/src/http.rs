//! HTTP/1.1 clients for a node: [`Client`] for its REST API over TLS, and [`plain_request`] for its
//! operations port. Neither follows redirects or uses a proxy.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream::BoxStream};
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderValue};
use parking_lot::Mutex;
use reqwest::{Body, RequestBuilder};
use rustls::RootCertStore;
use tokio::time::timeout;

use crate::{
    ClientTls, DialError,
    dial::{DIAL_TIMEOUT, bearer_header},
    reqwest_support::{client_builder, describe, root_cause},
    tls::{ALPN_HTTP11, client_config},
};

pub use hyper::{HeaderMap, Method};

/// Maximum size of a buffered response body.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a response from an operations port. The metrics page is the largest.
const PLAIN_BODY_BYTES_MAX: usize = 8 << 20;
/// Default timeout for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest upload rate that the request timeout allows for: 32 kbit/s.
///
/// The kernel's buffers hide how much of a request body has been sent, so the client cannot time
/// out on a lack of progress. Instead, it extends a request's timeout by the time that the body
/// takes at this rate.
const UPLOAD_BYTES_PER_MS_MIN: u64 = 4;
/// Maximum idle connections per address.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// Idle connections are not reused after this time. It must be below the server's idle timeout: if
/// the server closes a connection while a request is being sent, the request's outcome is unknown.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// An HTTP client with a connection pool. Cheap to clone; clones share the pool.
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// The value of the header `Synod-Device`.
    device: Option<HeaderValue>,
}

#[derive(Debug)]
struct Inner {
    tls: ClientTls,
    timeout: Duration,
    /// One `reqwest` client, and so one connection pool, per address and TLS server name.
    ///
    /// A single client would not do, because `reqwest` pools connections by host name. Several
    /// nodes may share a host name, and the caller must be able to choose between them.
    pools: Mutex<BTreeMap<(SocketAddr, String), reqwest::Client>>,
}

/// A response with its body fully read.
#[derive(Debug, Clone)]
pub struct Response {
    /// HTTP status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body, at most [`BODY_BYTES_MAX`].
    pub body: Bytes,
}

/// A response whose body is a stream of chunks.
pub type StreamingResponse = hyper::Response<BoxStream<'static, Result<Bytes, DialError>>>;

impl Client {
    /// Creates a client that trusts `tls` and has a 10 s request timeout.
    #[must_use]
    pub fn new(tls: ClientTls) -> Self {
        Self::with_timeout(tls, REQUEST_TIMEOUT)
    }

    /// Creates a client with the given request timeout.
    #[must_use]
    pub fn with_timeout(tls: ClientTls, timeout: Duration) -> Self {
        Self { inner: Arc::new(Inner { tls, timeout, pools: Mutex::default() }), device: None }
    }

    /// Makes the client send `id` in the header `Synod-Device` with each bearer token.
    ///
    /// # Panics
    /// If `id` has characters that a header cannot have.
    #[must_use]
    pub fn with_device(self, id: &str) -> Self {
        let mut device = HeaderValue::from_str(id).expect("the id is printable ASCII");
        device.set_sensitive(true);
        Self { device: Some(device), ..self }
    }

    /// Returns the client's TLS configuration.
    #[must_use]
    pub fn tls(&self) -> &ClientTls {
        &self.inner.tls
    }

    /// Stops reusing the TCP connections and UDP sockets that are open now, as is needed after the
    /// device has changed networks. Requests in flight continue.
    pub fn forget_sockets(&self) {
        self.inner.pools.lock().clear();
        self.inner.tls.inner.endpoints.clear();
    }

    /// Sends one request and reads the whole response. The timeout applies to the response head,
    /// and again to each part of the body. A large request gets extra time.
    ///
    /// `path` starts with `/` and may have a query. `json` is sent as `application/json`.
    ///
    /// # Errors
    /// See [`DialError`]; `certainty()` says whether the request may have taken effect. HTTP error
    /// statuses are returned as responses, not errors.
    pub async fn request(
        &self,
        method: Method,
        address: SocketAddr,
        path: &str,
        bearer: Option<&str>,
        json: Option<Bytes>,
    ) -> Result<Response, DialError> {
        self.request_with_headers(method, address, path, bearer, &[], json).await
    }

    /// Like [`Client::request`], with further headers as `(name, value)`. If `body` is not JSON,
    /// these headers can set its `content-type`.
    ///
    /// # Errors
    /// As for [`Client::request`].
    pub async fn request_with_headers(
        &self,
        method: Method,
        address: SocketAddr,
        path: &str,
        bearer: Option<&str>,
        headers: &[(&str, String)],
        body: Option<Bytes>,
    ) -> Result<Response, DialError> {
        let mut request = self.request_builder(method.clone(), address, path, bearer)?;
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let mut head_timeout = self.inner.timeout;
        if let Some(body) = body {
            head_timeout += Duration::from_millis(body.len() as u64 / UPLOAD_BYTES_PER_MS_MIN);
            if headers.iter().all(|(name, _)| CONTENT_TYPE != *name) {
                request = request.header(CONTENT_TYPE, "application/json");
            }
            request = request.body(body);
        }
        // The server may have just closed a pooled connection, so a request with a safe method is
        // retried once. Other requests are not retried: the caller must learn that the first
        // attempt may have taken effect, and the result of a retry would hide that.
        let retry = if method.is_safe() { request.try_clone() } else { None };
        let exchange = async {
            let sent = match (request.send().await, retry) {
                (Err(error), Some(retry)) if !error.is_connect() => retry.send().await,
                (sent, _) => sent,
            };
            sent.map_err(|error| dial_error(address, error))
        };
        let response = timeout(head_timeout, Box::pin(exchange))
            .await
            .map_err(|_| DialError::Interrupted("request timed out".into()))??;
        Box::pin(read_response(response, BODY_BYTES_MAX, self.inner.timeout))
            .await
            .map_err(DialError::Interrupted)
    }

    /// Like [`Client::request`], but streams both bodies so that a file is never fully in memory.
    /// `chunks` must yield `length` bytes. Never retries, and the caller applies the timeout.
    ///
    /// # Errors
    /// As for [`Client::request`].
    pub async fn transfer(
        &self,
        method: Method,
        address: SocketAddr,
        path: &str,
        bearer: Option<&str>,
        length: u64,
        chunks: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<StreamingResponse, DialError> {
        let request = self
            .request_builder(method, address, path, bearer)?
            .header(CONTENT_LENGTH, length)
            .body(Body::wrap_stream(chunks.map(Ok::<_, Infallible>)));
        let classify = move |error| dial_error(address, error);
        let response = hyper::Response::from(request.send().await.map_err(classify)?);
        Ok(response.map(|body| body.map_err(classify).into_data_stream().boxed()))
    }

    /// Starts a request with its `Host` and `Authorization` headers.
    fn request_builder(
        &self,
        method: Method,
        address: SocketAddr,
        path: &str,
        bearer: Option<&str>,
    ) -> Result<RequestBuilder, DialError> {
        // A path without a leading slash would become part of the URL's host.
        if !path.starts_with('/') {
            return Err(DialError::Protocol("the request path must start with /".into()));
        }
        let name = self.inner.tls.server_name(address);
        let url = match name.parse::<IpAddr>() {
            // A URL cannot contain an IPv6 scope ID, so leave it out here. `pool` applies it
            // instead.
            Ok(_) => format!("https://{}{path}", SocketAddr::new(address.ip(), address.port())),
            Err(_) => format!("https://{name}:{}{path}", address.port()),
        };
        let pool = self.pool(address, name).map_err(|error| dial_error(address, error))?;
        let builder = pool.request(method, url).header(HOST, self.inner.tls.host_header(address));
        let Some(token) = bearer else { return Ok(builder) };
        let builder = builder.header(AUTHORIZATION, bearer_header(token)?);
        Ok(self.device.iter().fold(builder, |builder, id| builder.header("synod-device", id)))
    }

    /// Returns the client that connects to `address` for the host `name`.
    fn pool(&self, address: SocketAddr, name: String) -> reqwest::Result<reqwest::Client> {
        match self.inner.pools.lock().entry((address, name)) {
            Entry::Occupied(entry) => Ok(entry.get().clone()),
            Entry::Vacant(entry) => {
                let builder = client_builder(&self.inner.tls.inner.tcp).no_proxy();
                // If the host is an IPv6 address with a scope ID, bind to the network interface of
                // that scope. Passing the address to `resolve` is not enough: `reqwest` ignores
                // `resolve` if the host is an IP address, so the scope ID would be lost.
                #[cfg(target_os = "linux")]
                let builder = match scope_interface(address) {
                    Some(interface) if entry.key().1.parse::<IpAddr>().is_ok() => {
                        builder.interface(&interface)
                    }
                    _ => builder,
                };
                let client = builder
                    .resolve(&entry.key().1, address)
                    // Make the connect timeout expire before the request timeout. A failure to
                    // connect is then reported as a connect error, which proves that the request
                    // was not sent.
                    .connect_timeout(DIAL_TIMEOUT.min(self.inner.timeout / 10 * 9))
                    .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
                    .pool_idle_timeout(IDLE_TIMEOUT)
                    .build()?;
                Ok(entry.insert(client).clone())
            }
        }
    }
}

/// Returns the name of the network interface that the scope ID of an IPv6 address stands for.
#[cfg(target_os = "linux")]
fn scope_interface(address: SocketAddr) -> Option<String> {
    let index = match address {
        SocketAddr::V6(address) if address.ip().is_unicast_link_local() => address.scope_id(),
        _ => return None,
    };
    let table = std::fs::read_to_string("/proc/net/if_inet6").ok()?;
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, id, .., name] if u32::from_str_radix(id, 16) == Ok(index) => Some(name.to_owned()),
        _ => None,
    })
}

/// Sends one request to an `http://` URL on a new connection and reads the whole response.
/// `addresses` are those of the URL's host; `json` may be empty. The caller applies the timeout.
///
/// # Errors
/// If no complete HTTP response of at most 8 MiB arrives. HTTP error statuses are not errors.
pub async fn plain_request(
    method: Method,
    url: &str,
    addresses: &[SocketAddr],
    bearer: Option<&str>,
    json: &str,
) -> io::Result<Response> {
    let failed = |error| io::Error::other(describe(error));
    let uri: hyper::Uri = url.parse().map_err(io::Error::other)?;
    let authority = uri.authority().ok_or_else(|| io::Error::other("the URL has no host"))?;
    // `reqwest` rejects an IPv6 scope ID in a URL. So replace the host with a placeholder name, and
    // make that name resolve to `addresses`.
    let host = "node.invalid";
    let url = format!("http://{host}{}", uri.path_and_query().map_or("/", |path| path.as_str()));
    // `reqwest` requires a TLS configuration even for plain HTTP.
    let tls =
        client_config(&RootCertStore::empty().into(), ALPN_HTTP11).map_err(io::Error::other)?;
    let client = client_builder(&tls)
        .no_proxy()
        .resolve_to_addrs(host, addresses)
        .build()
        .map_err(failed)?;
    let mut request = client
        .request(method, url)
        .header(HOST, authority.as_str())
        .header(CONTENT_TYPE, "application/json");
    if let Some(token) = bearer {
        request = request.bearer_auth(token);
    }
    let response = request.body(json.to_owned()).send().await.map_err(failed)?;
    read_response(response, PLAIN_BODY_BYTES_MAX, REQUEST_TIMEOUT).await.map_err(io::Error::other)
}

async fn read_response(
    response: reqwest::Response,
    bytes_max: usize,
    stall_timeout: Duration,
) -> Result<Response, String> {
    let (head, body) = hyper::Response::from(response).into_parts();
    let mut chunks = Limited::new(body, bytes_max).into_data_stream();
    let mut body = Vec::new();
    while let Some(chunk) =
        timeout(stall_timeout, chunks.next()).await.map_err(|_| "request timed out")?
    {
        body.extend_from_slice(&chunk.map_err(|error| root_cause(&*error).to_string())?);
    }
    Ok(Response { status: head.status.as_u16(), headers: head.headers, body: body.into() })
}

/// Classifies an error. Only a failure to connect proves that the request was not sent.
fn dial_error(address: SocketAddr, error: reqwest::Error) -> DialError {
    if error.is_builder() {
        DialError::Protocol(describe(error))
    } else if !error.is_connect() {
        DialError::Interrupted(describe(error))
    } else if error.is_timeout() {
        DialError::TimedOut { address }
    } else if let Some(rustls::Error::InvalidCertificate(_)) = root_cause(&error).downcast_ref() {
        DialError::Untrusted { address, detail: describe(error) }
    } else {
        DialError::Unreachable { address, detail: describe(error) }
    }
}
