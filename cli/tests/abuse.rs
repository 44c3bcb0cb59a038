//! No request, and no single account, takes a node on the shipped defaults away from its other users.
//!
//! The attacker and the bystander share one address, as they would behind a NAT.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

mod expensive_inputs;
mod floods;
mod log_archive;
mod slow_bodies;

use std::net::SocketAddr;

use prost::Message as _;
use proto::frames::{ClientFrame, Hello, Ping, ServerFrame, client_frame, server_frame};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use transport::{ClientTls, Encoding, FramedConnection, TransportKind, dial};

use crate::api::{RestClient, create_api_key, start_cluster_with};
use crate::node_clients::TestCluster;
use crate::synod::{TEST_TIMEOUT, TestHome, http_request};

/// A cluster of one node, with an API key and an operator.
struct Target<'a> {
    cluster: TestCluster<'a>,
    rest: RestClient,
    key: String,
    operator: String,
}

/// Runs `test` against a new node, which may call hooks on loopback.
fn with_target(test: impl AsyncFnOnce(&Target<'_>)) {
    let home = TestHome::new();
    let (cluster, [rest]) =
        start_cluster_with(&home, "[push]\nallow_plain = true\nallow_private = true\n");
    let key = create_api_key(&cluster, "backend", &[]);
    let target = Target { operator: cluster.operator_token(), cluster, rest, key };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(test(&target));
}

impl Target<'_> {
    /// Sends a request that prepares a test, and must succeed.
    async fn prepare(&self, request: &str, token: &str, body: Value) -> Value {
        let (status, response) = self.rest.call(request, token, body).await;
        assert!(status < 300, "{request}: {status} {response}");
        response
    }

    /// Creates a user if necessary, and returns the access token of a new session.
    async fn user(&self, name: &str) -> String {
        self.prepare(&format!("PUT /v1/admin/users/{name}"), &self.key, json!({})).await;
        let request = format!("POST /v1/admin/users/{name}/sessions");
        text(&self.prepare(&request, &self.key, json!({})).await["accessToken"])
    }

    /// Sends a request once, without retries.
    async fn request(&self, request: &str, token: &str, body: &[u8]) -> Response {
        let mut stream = start_request(self.rest.node, request, token, body.len()).await;
        stream.write_all(body).await.expect("the node reads the body");
        Response::read(stream).await
    }

    fn metric(&self, series: &str) -> f64 {
        let page = http_request(self.cluster.nodes[0].operations, "GET", "/metrics");
        let value = page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
        value.unwrap_or(0.0)
    }

    /// Opens a binary connection, and presents `token`.
    async fn connect(&self, kind: TransportKind, token: &str) -> Connection {
        let ca = std::fs::read(&self.cluster.ca).expect("the CA");
        let tls = ClientTls::from_ca_pem(&ca).expect("valid");
        let address = self.cluster.nodes[0].client;
        let dialed = match kind {
            TransportKind::Quic => dial::quic(&tls, address).await,
            _ => dial::websocket(&tls, address, Encoding::Binary, None).await,
        };
        let mut connection = Connection(dialed.expect("the node accepts connections"));
        let hello = Hello { token: token.to_owned(), version: 1, ..Hello::default() };
        connection.exchange([client_frame::Frame::Hello(hello)]).await;
        connection
    }
}

/// A connection that has authenticated.
struct Connection(FramedConnection);

impl Connection {
    /// Sends `frames` and a ping, and returns what arrives before the pong.
    async fn exchange(
        &mut self,
        frames: impl IntoIterator<Item = client_frame::Frame>,
    ) -> Vec<server_frame::Frame> {
        let frames = frames.into_iter().chain([client_frame::Frame::Ping(Ping { tag: 0 })]);
        let encode = |frame| ClientFrame { frame: Some(frame) }.encode_to_vec().into();
        let mut frames = frames.map(encode).collect();
        let mut received = Vec::new();
        let receive = async {
            loop {
                let frame = self.0.reader.next().await.expect("readable").expect("open");
                match ServerFrame::decode(frame).expect("valid").frame.expect("a known frame") {
                    server_frame::Frame::Pong(pong) if pong.tag == 0 => return,
                    server_frame::Frame::Problem(problem) => panic!("{problem:?}"),
                    other => received.push(other),
                }
            }
        };
        let both = futures::future::join(self.0.writer.send(&mut frames), receive);
        timeout(TEST_TIMEOUT, both).await.expect("the node answers").0.expect("writable");
        received
    }
}

/// Sends the head of `request`, such as `GET /docs`. Further header lines may follow `token`.
async fn start_request(node: SocketAddr, request: &str, token: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(node).await.expect("the node listens");
    let head = format!(
        "{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         authorization: Bearer {token}\r\ncontent-length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.expect("the node reads");
    stream
}

struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Response {
    async fn read(mut stream: TcpStream) -> Self {
        let mut bytes = Vec::new();
        // A reset after the response is no error.
        let _ = timeout(TEST_TIMEOUT, stream.read_to_end(&mut bytes)).await.expect("a response");
        let response = String::from_utf8_lossy(&bytes);
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
        Self { status, head: head.to_owned(), body: body.to_owned() }
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    fn location(&self) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix("location: ")).expect("a location")
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string")).to_owned()
}

/// The longest text, of the character that JSON makes six times as long, with one word to search for.
fn largest_text() -> String {
    format!("word {}", "\u{1}".repeat(chat::limits::TEXT_BYTES_MAX - 5))
}

/// Appends the headers of a resumable upload's chunk to `token`.
fn with_tus_headers(token: &str, length: usize) -> String {
    format!(
        "{token}\r\ntus-resumable: 1.0.0\r\nupload-length: {length}\r\nupload-offset: 0\r\n\
         content-type: application/offset+octet-stream"
    )
}
