//! A streaming HTTP client for servers configured by the operator, such as object stores.
//!
//! Unlike [`Client`](super::Client), it may connect to any address, and it streams both bodies. It
//! pools a bounded number of idle connections. It follows no redirects and never retries, because
//! only the caller knows which requests are safe to repeat.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use hyper::body::{Body, Incoming};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::parsed_url::ParsedUrl;
use super::{CONNECT_TIMEOUT, Error, trust, unreachable};
use crate::{TlsError, happy_eyeballs};

/// Maximum idle connections per server, matching the number of concurrent transfers.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// How long idle connections are pooled. Shorter than typical server idle timeouts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// An HTTP/1.1 client with a connection pool. Cheap to clone; clones share the pool. `B` is the
/// request body type.
#[derive(Debug, Clone)]
pub struct PooledClient<B>(legacy::Client<Dialer, B>);

/// The connector that opens the pool's connections.
#[derive(Debug, Clone)]
struct Dialer {
    tls: Arc<rustls::ClientConfig>,
    allow_plain: bool,
}

#[derive(Debug)]
enum MaybeTlsStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl<B> PooledClient<B>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// Creates a client that trusts the CA certificates in `ca_pem`, or the system's for `None`.
    ///
    /// # Errors
    /// If the CA certificates are invalid.
    pub fn new(ca_pem: Option<&[u8]>, allow_plain: bool) -> Result<Self, TlsError> {
        let mut tls = trust::client_config(ca_pem)?.as_ref().clone();
        // HTTP/2 streams would share one flow control window. Bulk transfers are faster with a
        // connection each.
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let dialer = Dialer { tls: Arc::new(tls), allow_plain };
        let client = legacy::Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_timer(TokioTimer::new())
            .retry_canceled_requests(false)
            .build(dialer);
        Ok(Self(client))
    }

    /// Sends one request and returns the response with a streaming body. The caller applies the
    /// timeout.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the request was not sent, and [`Error::Interrupted`] if it may
    /// have been.
    pub async fn send(
        &self,
        request: hyper::Request<B>,
    ) -> Result<hyper::Response<Incoming>, Error> {
        self.0.request(request).await.map_err(|error| match error.is_connect() {
            true => Error::Unreachable(error_chain(&error)),
            false => Error::Interrupted(error_chain(&error)),
        })
    }
}

/// Formats an error with all its sources, because hyper's outermost message is uninformative.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        message = format!("{message}: {inner}");
        source = inner.source();
    }
    message
}

impl Dialer {
    async fn dial(self, uri: Uri) -> Result<MaybeTlsStream, Error> {
        let target = ParsedUrl::parse(&uri.to_string())?;
        if !target.tls && !self.allow_plain {
            return Err(Error::InvalidUrl("must begin with https://"));
        }
        let addresses =
            lookup_host((target.bare_host(), target.port)).await.map_err(unreachable)?;
        let stream = happy_eyeballs::connect_any(addresses.collect()).await.map_err(unreachable)?;
        stream.set_nodelay(true).map_err(unreachable)?;
        if !target.tls {
            return Ok(MaybeTlsStream::Plain(stream));
        }
        let name = ServerName::try_from(target.bare_host().to_owned())
            .map_err(|_| Error::InvalidUrl("has a host that is not a valid TLS server name"))?;
        let stream = TlsConnector::from(self.tls).connect(name, stream).await;
        Ok(MaybeTlsStream::Tls(Box::new(stream.map_err(unreachable)?)))
    }
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<MaybeTlsStream>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialed = timeout(CONNECT_TIMEOUT, self.clone().dial(uri));
        Box::pin(async move {
            let dialed =
                dialed.await.map_err(|_| Error::Unreachable("connection timed out".to_owned()))?;
            dialed.map(TokioIo::new)
        })
    }
}

impl Connection for MaybeTlsStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
