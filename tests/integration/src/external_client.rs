//! A test client that uses only the public API (HTTP, JSON and WebSocket) and none of this
//! project's client code.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::ClientRequestBuilder;

use crate::chat_connection::ChatConnection;
use crate::http::{self, HttpResponse, percent_encode};
use crate::{RestClient, net};

/// The password of every test user.
pub const PASSWORD: &str = "correct horse battery";

/// A logged-in user session and the node that it sends requests to.
#[derive(Debug, Clone)]
pub struct ExternalClient {
    /// The user id.
    pub user: String,
    /// The device id.
    pub device: String,
    /// The access token.
    pub token: String,
    /// The refresh token.
    pub refresh: String,
    node: SocketAddr,
}

impl ExternalClient {
    /// Registers `user` and logs in. `node` is a node's plain HTTP address.
    ///
    /// # Panics
    /// If either request is refused.
    pub async fn register(node: SocketAddr, user: &str) -> Self {
        let account = json!({ "userId": user, "password": PASSWORD });
        let response = RestClient::new(node).call("POST /v1/users", account).await;
        assert_eq!(response, (201, json!({ "userId": user })));
        Self::log_in(node, user, "first").await
    }

    /// Opens another session for a registered user.
    ///
    /// # Panics
    /// If the request is refused.
    pub async fn log_in(node: SocketAddr, user: &str, device: &str) -> Self {
        let login = json!({ "userId": user, "password": PASSWORD, "deviceName": device });
        let (status, body) = RestClient::new(node).call("POST /v1/sessions", login).await;
        assert_eq!(status, 201, "{body}");
        Self::from_session(node, &body)
    }

    /// Creates a client from the JSON of a session response.
    ///
    /// # Panics
    /// If a field is missing.
    #[must_use]
    pub fn from_session(node: SocketAddr, session: &Value) -> Self {
        let text = |field: &str| {
            session[field].as_str().expect("the session response has all fields").to_owned()
        };
        Self {
            user: text("userId"),
            device: text("deviceId"),
            token: text("accessToken"),
            refresh: text("refreshToken"),
            node,
        }
    }

    /// Returns a client for the same session that sends its requests to another node.
    #[must_use]
    pub fn via(&self, node: SocketAddr) -> Self {
        Self { node, ..self.clone() }
    }

    /// Logs in as another device of the same user, at the same node.
    pub async fn new_device(&self, device: &str) -> Self {
        Self::log_in(self.node, &self.user, device).await
    }

    /// Returns a REST client with this session's token and node.
    #[must_use]
    pub fn rest(&self) -> RestClient {
        RestClient::new(self.node).with_token(&self.token)
    }

    /// Sends an authenticated request and returns the status and the JSON body.
    pub async fn request_json(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> (u16, Value) {
        self.rest().call(&format!("{method} {path}"), json!(body)).await
    }

    /// Sends an authenticated request and returns the full response, including its headers.
    ///
    /// # Panics
    /// If there is no response.
    pub async fn request(&self, method: &str, path: &str, body: Option<&Value>) -> HttpResponse {
        self.rest().send_json(&format!("{method} {path}"), json!(body)).await
    }

    /// Sends an authenticated request with arbitrary headers and body.
    ///
    /// # Panics
    /// If there is no response.
    pub async fn request_raw(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpResponse {
        self.rest().send(&format!("{method} {path}"), headers, body).await
    }

    /// Uploads an asset and returns the response, whether or not the upload succeeded.
    pub async fn try_upload(&self, media_type: &str, body: &[u8]) -> HttpResponse {
        self.request_raw("POST", "/asset", &[("Content-Type", media_type)], body).await
    }

    /// Uploads an asset and returns its URI.
    ///
    /// # Panics
    /// If the upload is refused.
    pub async fn upload(&self, media_type: &str, body: &[u8]) -> String {
        let response = self.try_upload(media_type, body).await;
        assert_eq!(response.status, 201, "{}", response.json());
        response.json()["uri"].as_str().expect("a URI").to_owned()
    }

    /// Sends an authenticated request that must succeed, and returns the JSON body.
    ///
    /// # Panics
    /// If the request fails.
    pub async fn request_ok(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        self.rest().ok(&format!("{method} {path}"), json!(body)).await
    }

    /// Sends an authenticated request that must be refused. Returns the status and the problem
    /// details.
    ///
    /// # Panics
    /// If the response is not a valid RFC 9457 problem.
    pub async fn request_err(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> (u16, Value) {
        let response = self.request(method, path, body).await;
        (response.status, expect_problem(&response))
    }

    /// Opens a chat connection.
    ///
    /// # Panics
    /// If the node is unreachable or refuses it.
    pub async fn open_chat(&self) -> ChatConnection {
        self.try_open_chat().await.expect("the chat connection opens")
    }

    /// Opens a chat connection. Returns `None` if the node is unreachable or refuses it.
    ///
    /// # Panics
    /// If the address is malformed.
    pub async fn try_open_chat(&self) -> Option<ChatConnection> {
        let url = format!("ws://{}/chat?encoding=text", self.node);
        let request = http::websocket_request(&url, Some(&self.token));
        let mut chat = self.dial(request, &self.user).await?;
        chat.try_read_welcome().await.then_some(chat)
    }

    async fn dial(&self, request: ClientRequestBuilder, user: &str) -> Option<ChatConnection> {
        let stream = net::connect(self.node).await.ok()?;
        let (socket, _) = tokio_tungstenite::client_async(request, stream).await.ok()?;
        Some(ChatConnection::new(socket, user))
    }

    /// Opens a chat connection without credentials. `query` is appended to `/chat`.
    ///
    /// # Panics
    /// If the WebSocket handshake is refused.
    pub async fn open_chat_unauthenticated(&self, query: &str) -> ChatConnection {
        let url = format!("ws://{}/chat{query}", self.node);
        self.dial(http::websocket_request(&url, None), &self.user)
            .await
            .expect("the chat connection opens")
    }

    /// Opens a chat connection, sending the access token and `resume_token` in the first frame. The
    /// resume token is empty for the first connection.
    ///
    /// # Panics
    /// If the node refuses the connection.
    pub async fn resume_chat(&self, resume_token: &str) -> ChatConnection {
        let mut chat = self.open_chat_unauthenticated("?encoding=text").await;
        chat.send_raw(&json!({ "token": self.token, "resume": resume_token }).to_string()).await;
        chat.expect_welcome().await;
        chat
    }

    /// Like [`Self::resume_chat`], but sends both tokens as HTTP headers.
    ///
    /// # Panics
    /// If the node refuses the connection.
    pub async fn resume_chat_with_headers(&self, resume_token: &str) -> ChatConnection {
        let url = format!("ws://{}/chat?encoding=text", self.node);
        let request = http::websocket_request(&url, Some(&self.token))
            .with_header("synod-resume", resume_token);
        let mut chat = self.dial(request, &self.user).await.expect("the chat connection opens");
        chat.expect_welcome().await;
        chat
    }

    /// Opens a chat connection that claims to be `user`, with an arbitrary bearer token or none.
    /// Does not read the node's response, so the test receives it as the first frame.
    ///
    /// # Panics
    /// If the WebSocket handshake is refused.
    pub async fn open_chat_as(&self, user: &str, token: Option<&str>) -> ChatConnection {
        let url = format!("ws://{}/chat?encoding=text", self.node);
        let request = http::websocket_request(&url, token);
        self.dial(request, user).await.expect("the chat connection opens")
    }

    /// Returns all messages of the conversation with `other`, oldest first, following the
    /// pagination.
    ///
    /// # Panics
    /// If a page request is refused.
    pub async fn history(&self, other: &str) -> Vec<Value> {
        let mut all = Vec::new();
        let mut after = String::new();
        loop {
            let path = format!("/messages/{}?limit=100{after}", percent_encode(other));
            let page = self.request_ok("GET", &path, None).await;
            all.extend(crate::payload_items(&page));
            match page["next_after_id"].as_str() {
                Some(next) => after = format!("&after_id={next}"),
                None => return all,
            }
        }
    }
}

/// Asserts that a response is a well-formed RFC 9457 problem and returns its body.
///
/// # Panics
/// If the response is not a problem, or lacks a required field or header.
#[must_use]
pub fn expect_problem(response: &HttpResponse) -> Value {
    let body = response.json();
    assert!(response.status >= 400, "{} {body}", response.status);
    assert_eq!(response.header("content-type"), Some("application/problem+json"), "{body}");
    for member in ["type", "title", "detail", "code"] {
        assert!(body[member].as_str().is_some_and(|text| !text.is_empty()), "{member} in {body}");
    }
    assert_eq!(body["status"], json!(response.status), "{body}");
    assert!(body["retryable"].is_boolean(), "{body}");
    if let Some(ms) = body["retry_after_ms"].as_u64() {
        let seconds = response
            .header("retry-after")
            .expect("a Retry-After header accompanies retry_after_ms");
        assert_eq!(seconds.parse(), Ok(ms.div_ceil(1000)), "{body}");
    }
    body
}
