//! A small HTTPS/1.1 client with keep-alive for a node's REST API.
//!
//! It sends JSON or streamed file bodies and does not follow redirects. It retries a request only
//! if a pooled connection turns out to be closed, and then only if the request was not sent or uses
//! a safe method.

use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http_body_util::{BodyDataStream, BodyExt, Full, Limited, StreamBody};
use hyper::{
    Request,
    body::{Body, Frame, Incoming},
    client::conn::http1::{self, SendRequest},
    header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST},
    http::request::Builder,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    ClientTls, DialError,
    dial::{DIAL_TIMEOUT, bearer_header, connect},
};

pub use hyper::{HeaderMap, Method};

/// Maximum size of a buffered response body.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// Default timeout for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum idle connections per address.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// Idle connections are not reused after this time. It must be below the server's idle timeout: a
/// request that races with the close may or may not have been read.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// An HTTP client with a connection pool. Cheap to clone; clones share the pool.
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    tls: ClientTls,
    timeout: Duration,
    idle: Mutex<BTreeMap<SocketAddr, Vec<IdleConnection>>>,
}

#[derive(Debug)]
struct IdleConnection {
    sender: SendRequest<Full<Bytes>>,
    since: Instant,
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
pub type StreamingResponse = hyper::Response<BodyDataStream<Incoming>>;

impl Client {
    /// Creates a client that trusts `tls` and has a 10 s request timeout.
    #[must_use]
    pub fn new(tls: ClientTls) -> Self {
        Self::with_timeout(tls, REQUEST_TIMEOUT)
    }

    /// Creates a client with the given request timeout.
    #[must_use]
    pub fn with_timeout(tls: ClientTls, timeout: Duration) -> Self {
        Self { inner: Arc::new(Inner { tls, timeout, idle: Mutex::default() }) }
    }

    /// Returns the client's TLS configuration.
    #[must_use]
    pub fn tls(&self) -> &ClientTls {
        &self.inner.tls
    }

    /// Sends one request and reads the whole response within the timeout. `path` starts with `/`
    /// and may have a query. `json` is sent as `application/json`.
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
        let mut request = request_builder(method, address, path, bearer)?;
        if json.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let request = request
            .body(Full::new(json.unwrap_or_default()))
            .map_err(|error| DialError::Protocol(error.to_string()))?;
        self.send(address, request).await
    }

    /// Like [`Client::request`], but streams both bodies so that a file is never fully in memory.
    /// `chunks` must yield `length` bytes. Uses a dedicated connection, and the caller applies the
    /// timeout for the transfer.
    ///
    /// # Errors
    /// As for [`Client::request`].
    pub async fn transfer(
        &self,
        method: Method,
        address: SocketAddr,
        path: &str,
        bearer: Option<&str>,
        (length, chunks): (u64, impl Stream<Item = Bytes> + Send + 'static),
    ) -> Result<StreamingResponse, DialError> {
        let body = StreamBody::new(chunks.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk))));
        let request = request_builder(method, address, path, bearer)?
            .header(CONTENT_LENGTH, length)
            .body(body)
            .map_err(|error| DialError::Protocol(error.to_string()))?;
        let mut sender = self.dial(address).await?;
        let response = sender.send_request(request).await;
        let response = response.map_err(|error| DialError::Interrupted(error.to_string()))?;
        Ok(response.map(BodyExt::into_data_stream))
    }

    /// Sends a request on a pooled connection, or on a new one if none is idle.
    async fn send(
        &self,
        address: SocketAddr,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response, DialError> {
        let deadline = Instant::now() + self.inner.timeout;
        loop {
            let (mut sender, reused) = match self.take_idle(address) {
                Some(sender) => (sender, true),
                None => (self.dial(address).await?, false),
            };
            // Only safe methods are resent when a pooled connection breaks. For other methods the
            // caller must learn that the request may have taken effect, which the result of a retry
            // would hide.
            let retry_copy = (reused && request.method().is_safe()).then(|| request.clone());
            let sent = timeout_at(deadline, sender.try_send_request(request))
                .await
                .map_err(|_| DialError::Interrupted("request timed out".into()))?;
            let response = match sent {
                Ok(response) => response,
                Err(mut error) => {
                    let unsent = error.take_message();
                    let definite = unsent.is_some();
                    let detail = error.into_error().to_string();
                    match unsent.or(retry_copy) {
                        Some(next) if reused => {
                            request = next;
                            continue;
                        }
                        _ if definite => return Err(DialError::Unreachable { address, detail }),
                        _ => return Err(DialError::Interrupted(detail)),
                    }
                }
            };
            let (head, body) = response.into_parts();
            let body = timeout_at(deadline, Limited::new(body, BODY_BYTES_MAX).collect())
                .await
                .map_err(|_| DialError::Interrupted("timed out reading the response body".into()))?
                .map_err(|error| DialError::Interrupted(error.to_string()))?;
            self.return_idle(address, sender);
            let body = body.to_bytes();
            return Ok(Response { status: head.status.as_u16(), headers: head.headers, body });
        }
    }

    async fn dial<B>(&self, address: SocketAddr) -> Result<SendRequest<B>, DialError>
    where
        B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
    {
        let dialing = async {
            let stream = connect(&self.inner.tls, address).await?;
            let (sender, connection) = http1::handshake(TokioIo::new(stream))
                .await
                .map_err(|error| DialError::Unreachable { address, detail: error.to_string() })?;
            // Ends when the sender is dropped or the server closes.
            tokio::spawn(connection);
            Ok(sender)
        };
        let dial_timeout = DIAL_TIMEOUT.min(self.inner.timeout);
        timeout(dial_timeout, Box::pin(dialing))
            .await
            .map_err(|_| DialError::TimedOut { address })?
    }

    fn take_idle(&self, address: SocketAddr) -> Option<SendRequest<Full<Bytes>>> {
        let mut idle = self.inner.idle.lock();
        let connections = idle.get_mut(&address)?;
        connections.retain(|idle| idle.since.elapsed() < IDLE_TIMEOUT && !idle.sender.is_closed());
        connections.pop().map(|idle| idle.sender)
    }

    fn return_idle(&self, address: SocketAddr, sender: SendRequest<Full<Bytes>>) {
        let mut idle = self.inner.idle.lock();
        let connections = idle.entry(address).or_default();
        if connections.len() < IDLE_CONNECTIONS_MAX && !sender.is_closed() {
            connections.push(IdleConnection { sender, since: Instant::now() });
        }
    }
}

/// Starts a request with its `Host` and `Authorization` headers.
fn request_builder(
    method: Method,
    address: SocketAddr,
    path: &str,
    bearer: Option<&str>,
) -> Result<Builder, DialError> {
    let builder = Request::builder().method(method).uri(path).header(HOST, address.to_string());
    match bearer {
        Some(token) => Ok(builder.header(AUTHORIZATION, bearer_header(token)?)),
        None => Ok(builder),
    }
}
