//! A client for the JSON routes of one node, with any kind of credential.

mod routes;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::Value;
use tokio::io::AsyncWriteExt as _;

pub use self::routes::str_field;
use crate::http::{self, HttpResponse};
use crate::{advance, expect_problem, net, with_timeout};

/// The pause before a request is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A client for a node's plain HTTP port.
///
/// A request is given as a method and a path, such as `GET /v1/unread`. A null body is not sent.
/// Each request is sent once, unless the client is [`Self::retrying`].
///
/// All methods except [`Self::try_send`] panic if the node does not respond.
#[derive(Debug, Clone)]
pub struct RestClient {
    /// The port that it calls.
    pub address: SocketAddr,
    /// The bearer token: a user's access token, an API key or an operator's token.
    pub token: Option<String>,
    /// The user on whose behalf an API key acts.
    user: Option<String>,
    source: Ipv4Addr,
    retries: bool,
}

impl RestClient {
    /// Creates a client without a credential.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self { address, token: None, user: None, source: Ipv4Addr::LOCALHOST, retries: false }
    }

    /// Returns a copy that sends this bearer token.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self.clone() }
    }

    /// Returns a copy that sends the header `Synod-User`.
    #[must_use]
    pub fn as_user(&self, user: &str) -> Self {
        Self { user: Some(user.to_owned()), ..self.clone() }
    }

    /// Returns a copy that calls another port.
    #[must_use]
    pub fn via(&self, address: SocketAddr) -> Self {
        Self { address, ..self.clone() }
    }

    /// Returns a copy that connects from `127.0.0.<host>`.
    #[must_use]
    pub fn with_source_host(&self, host: u8) -> Self {
        Self { source: Ipv4Addr::new(127, 0, 0, host), ..self.clone() }
    }

    /// Returns a copy that repeats a request after a 503, a 504 or no response.
    ///
    /// Use it for requests during a fault that the test has caused. When a request is repeated, an
    /// earlier attempt may already have taken effect.
    #[must_use]
    pub fn retrying(&self) -> Self {
        Self { retries: true, ..self.clone() }
    }

    /// Sends a request with arbitrary headers and body, without retrying. Returns `None` if there
    /// is no response.
    pub async fn try_send(
        &self,
        request: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Option<HttpResponse> {
        let head = self.head(request, headers, body.len());
        let stream = net::connect_from(self.source, self.address).await.ok()?;
        http::finish_request(stream, &[head.as_bytes(), body].concat()).await
    }

    /// Sends only the request line and headers of a request whose body has `length` bytes. The test
    /// can pass the returned stream to [`http::read_status`] or [`http::finish_request`].
    pub async fn send_head(
        &self,
        request: &str,
        headers: &[(&str, &str)],
        length: usize,
    ) -> Box<dyn net::Stream> {
        let head = self.head(request, headers, length);
        let mut stream = net::connect_from(self.source, self.address).await.expect("it listens");
        stream.write_all(head.as_bytes()).await.expect("the node reads");
        stream
    }

    pub(crate) fn head(&self, request: &str, headers: &[(&str, &str)], length: usize) -> String {
        let bearer = self.token.as_ref().map(|token| format!("Bearer {token}"));
        let mut headers = headers.to_vec();
        headers.extend(bearer.as_deref().map(|value| ("Authorization", value)));
        headers.extend(self.user.as_deref().map(|user| ("Synod-User", user)));
        http::request_head(request, &headers, length)
    }

    /// Sends a request with arbitrary headers and body.
    pub async fn send(&self, request: &str, headers: &[(&str, &str)], body: &[u8]) -> HttpResponse {
        let deadline = tokio::time::Instant::now() + harness::TEST_TIMEOUT;
        loop {
            let response = with_timeout(self.try_send(request, headers, body)).await;
            let is_unavailable = response.as_ref().is_none_or(|it| matches!(it.status, 503 | 504));
            if !(self.retries && is_unavailable && tokio::time::Instant::now() < deadline) {
                return response.unwrap_or_else(|| panic!("no response to {request}"));
            }
            advance(RETRY_PAUSE).await;
        }
    }

    /// Sends a JSON body, and returns the whole response.
    pub async fn send_json(&self, request: &str, body: Value) -> HttpResponse {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.send(request, &[("Content-Type", "application/json")], body.as_bytes()).await
    }

    /// Returns the status and the JSON body of the response.
    pub async fn call(&self, request: &str, body: Value) -> (u16, Value) {
        let response = self.send_json(request, body).await;
        (response.status, response.json())
    }

    /// Asserts that the request succeeds, and returns the JSON body of the response.
    pub async fn ok(&self, request: &str, body: Value) -> Value {
        let (status, response) = self.call(request, body).await;
        assert_eq!(status / 100, 2, "{request}: {status} {response}");
        response
    }

    /// Like [`Self::ok`], for `GET path`.
    pub async fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null).await
    }

    /// Asserts that the response is an RFC 9457 problem, and returns it.
    pub async fn refused(&self, request: &str, body: Value) -> Value {
        expect_problem(&self.send_json(request, body).await)
    }
}
