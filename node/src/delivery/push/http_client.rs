//! The trait for outgoing HTTP requests to external servers. In production it is implemented by the
//! HTTP client of `transport`.

use futures::future::BoxFuture;
use transport::outgoing::{Client, Error, Request, Response};

/// An HTTP client for external servers. It never retries and always returns in bounded time.
pub trait PushHttpClient: Send + Sync + 'static {
    /// Sends one request. See [`Client::send`].
    fn send(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>>;

    /// Sends one request to a server that is called very often. See [`Client::send_pooled`].
    fn send_pooled(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        self.send(request)
    }
}

impl PushHttpClient for Client {
    fn send(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        let client = self.clone();
        Box::pin(async move { Client::send(&client, request).await })
    }

    fn send_pooled(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        let client = self.clone();
        Box::pin(async move { Client::send_pooled(&client, request).await })
    }
}

/// A [`PushHttpClient`] for simulations, for which every server is unreachable.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPushHttpClient;

impl PushHttpClient for NoPushHttpClient {
    fn send(&self, _request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        Box::pin(async { Err(Error::Unreachable("outgoing requests are disabled".to_owned())) })
    }
}
