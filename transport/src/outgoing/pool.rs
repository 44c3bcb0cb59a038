//! A streaming HTTP client for servers configured by the operator, such as object stores.
//!
//! Unlike [`Client`](super::Client), it may connect to any address, and it streams both bodies. It
//! pools a bounded number of idle connections. It follows no redirects and never retries, because
//! only the caller knows which requests are safe to repeat. It honours `HTTPS_PROXY`, `HTTP_PROXY` and
//! `NO_PROXY`.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, combinators::BoxBody};
use hyper::body::Body;

use super::{CONNECT_TIMEOUT, Error, check_url, ssrf, trust};
use crate::reqwest_support::{client_builder, describe};
use crate::tls::{ALPN_HTTP11, TlsError};

/// Maximum idle connections per server, matching the number of concurrent transfers.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// How long idle connections are pooled. Shorter than typical server idle timeouts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// An HTTP/1.1 client with a connection pool. Cheap to clone; clones share the pool.
#[derive(Debug, Clone)]
pub struct PooledClient(reqwest::Client);

impl PooledClient {
    /// Creates a client that trusts the CA certificates in `ca_pem`, or the system's for `None`.
    ///
    /// # Errors
    /// If the CA certificates are invalid.
    pub fn new(ca_pem: Option<&[u8]>) -> Result<Self, TlsError> {
        let mut tls = trust::client_config(ca_pem)?;
        // Offer only HTTP/1.1. HTTP/2 streams would share one flow control window, so bulk
        // transfers are faster if each has its own connection.
        tls.alpn_protocols = vec![ALPN_HTTP11.to_vec()];
        let client = client_builder(&tls)
            // This client may connect to private addresses, so that check is turned off. The
            // resolver is still used, because it limits the number of addresses that are tried.
            .dns_resolver(ssrf::CheckedResolver { allow_private: true })
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build()
            .map_err(|error| rustls::Error::General(describe(error)))?;
        Ok(Self(client))
    }

    /// Sends one request and returns the response with a streaming body. The caller applies the
    /// timeout.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the request was not sent, and [`Error::Interrupted`] if it may
    /// have been. [`Error::InvalidUrl`] for a malformed URL, or plain HTTP without `allow_plain`.
    pub async fn send<B>(
        &self,
        request: hyper::Request<B>,
        allow_plain: bool,
    ) -> Result<hyper::Response<BoxBody<Bytes, Error>>, Error>
    where
        B: Body<Data = Bytes> + Send + Sync + 'static,
        B::Error: std::error::Error + Send + Sync,
    {
        check_url(&request.uri().to_string(), allow_plain, true)?;
        let request = reqwest::Request::try_from(request.map(reqwest::Body::wrap))?;
        let response = hyper::Response::from(self.0.execute(request).await?);
        Ok(response.map(|body| body.map_err(Error::from).boxed()))
    }
}
