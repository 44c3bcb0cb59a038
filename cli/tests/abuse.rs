//! Tests that, with the default settings, no request and no single account can make a node
//! unavailable to its other users.
//!
//! The attacker and the bystander share one address, as they would behind a NAT.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

mod expensive_inputs;
mod floods;
mod log_archive;

use prost::Message as _;
use proto::frames::{ClientFrame, Hello, Ping, ServerFrame, client_frame, server_frame};
use serde_json::{Value, json};
use tests::RestClient;
use tests::http::HttpResponse;
use tokio::time::timeout;
use transport::{ClientTls, Encoding, FramedConnection, TransportKind, dial};

use crate::api::{create_api_key, metric, start_cluster_with};
use crate::node_clients::TestCluster;
use crate::synod::{TEST_TIMEOUT, TestHome};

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
    /// Returns a client for the requests that set up an attack. The client retries, because an
    /// earlier attack may have overloaded the node.
    fn preparing(&self, token: &str) -> RestClient {
        self.rest.with_token(token).retrying()
    }

    /// Sends a request that prepares an attack, and must succeed.
    async fn prepare(&self, request: &str, token: &str, body: Value) -> Value {
        self.preparing(token).ok(request, body).await
    }

    /// Creates a user if necessary, and returns the access token of a new session.
    async fn user(&self, name: &str) -> String {
        self.prepare(&format!("PUT /v1/admin/users/{name}"), &self.key, json!({})).await;
        let request = format!("POST /v1/admin/users/{name}/sessions");
        text(&self.prepare(&request, &self.key, json!({})).await["accessToken"])
    }

    /// Sends a request once, without retries.
    async fn request(&self, request: &str, token: &str, body: &[u8]) -> HttpResponse {
        self.rest.with_token(token).send(request, &[], body).await
    }

    fn metric(&self, series: &str) -> f64 {
        metric(self.cluster.nodes[0].operations, series)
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

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string")).to_owned()
}

/// Returns a text of the maximum length, with one word to search for. The rest consists of a
/// character that takes six bytes when escaped in JSON.
fn largest_text() -> String {
    format!("word {}", "\u{1}".repeat(chat::limits::TEXT_BYTES_MAX - 5))
}
