//! Tests of requests that stay open for long, because the node is waiting for the rest of their
//! body or for the answer of a hook.

use std::time::Duration;

use serde_json::{Value, json};
use tests::net::{self, Stream};
use tests::{Cluster, MockReply, MockServer, RestClient, advance, cluster_test, http};
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::http::Request;

/// A request that the node has already authenticated, but whose last body byte has not been sent
/// yet.
struct UnfinishedRequest {
    stream: Box<dyn Stream>,
    last_byte: u8,
}

impl UnfinishedRequest {
    async fn start(
        client: &RestClient,
        request: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Self {
        let headers = [headers, &[("expect", "100-continue")]].concat();
        let mut stream = client.send_head(request, &headers, body.len()).await;
        assert_eq!(http::read_status(&mut stream).await, 100, "{request} is authenticated");
        let (last_byte, rest) = body.as_bytes().split_last().expect("a body");
        stream.write_all(rest).await.expect("the node reads");
        Self { stream, last_byte: *last_byte }
    }

    /// Returns the code of the problem.
    async fn finish(self) -> Value {
        let response = http::finish_request(self.stream, &[self.last_byte]).await;
        response.expect("the node responds").json()["code"].take()
    }
}

/// This test uses a single node, because other nodes may take five seconds to learn of a
/// revocation.
#[cluster_test]
async fn credential_is_checked_again_when_the_body_has_arrived() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let key = cluster.create_api_key("backend", &[]).await;
    let mallory = cluster.create_user(1, "mallory").await.rest();
    cluster.create_user(1, "alice").await;
    let message =
        json!({ "receiverId": "alice", "messageId": "m", "messageText": "x" }).to_string();
    let form = [("content-type", "multipart/form-data; boundary=b")];
    let file = "--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\nx\r\n--b";
    let tus = [
        ("tus-resumable", "1.0.0"),
        ("upload-length", "4"),
        ("upload-offset", "0"),
        ("content-type", "application/offset+octet-stream"),
    ];
    let mut requests = Vec::new();
    for (request, client, headers, body) in [
        ("POST /v1/messages", &mallory, &[][..], &*message),
        ("POST /v1/messages", &key.as_user("mallory"), &[], &message),
        ("POST /asset", &mallory, &[], "file"),
        ("POST /asset", &mallory, &form, file),
        ("POST /v1/uploads", &mallory, &tus, "file"),
        ("PUT /v1/users/me/avatar", &mallory, &[], "file"),
    ] {
        requests.push((request, UnfinishedRequest::start(client, request, headers, body).await));
    }
    key.ok("PUT /v1/admin/users/mallory/suspension", json!({})).await;
    for (name, request) in requests {
        assert_eq!(request.finish().await, "suspended", "{name}");
    }

    let operator = cluster.operator().await;
    let request = "POST /v1/admin/users/alice/sessions";
    let request = UnfinishedRequest::start(&key, request, &[], "{}").await;
    operator.ok("DELETE /v1/cluster/api-keys/backend", json!({})).await;
    assert_eq!(request.finish().await, "unauthenticated");

    let eve = operator.with_token(&cluster.create_operator("eve").await);
    let body = r#"{"name":"back-door"}"#;
    let request = UnfinishedRequest::start(&eve, "POST /v1/cluster/api-keys", &[], body).await;
    operator.ok("DELETE /v1/cluster/operators/eve", json!({})).await;
    assert_eq!(request.finish().await, "unauthenticated");
}

#[cluster_test]
async fn account_gets_a_share_of_the_calls_to_a_slow_hook() {
    const SHARE: u64 = 64;
    const HOOK_TIMEOUT_S: u64 = 5;
    const STREAMS_PER_CONNECTION: usize = 32;
    let cluster = Cluster::start().await;
    let alice = cluster.create_user(1, "alice").await.rest();
    let mallory = cluster.create_user(1, "mallory").await;
    cluster.create_user(1, "bob").await;
    let mut hook = MockServer::start().await;
    hook.set_default_reply(MockReply::NoResponse);
    let settings = json!({ "url": hook.url("/"), "timeoutMs": HOOK_TIMEOUT_S * 1000 });
    let key = cluster.create_api_key("backend", &[]).await;
    key.ok("PUT /v1/admin/hooks/before-send", settings).await;

    // Send a flood of requests. Their number exceeds both the node's limit on concurrent hook calls
    // and the limit on an account's connections.
    let message = |id: &str| json!({ "receiverId": "bob", "messageId": id, "messageText": "x" });
    let started_at = Instant::now();
    let mut responses = Vec::new();
    for connection in 0..9 {
        let socket = net::connect(alice.address).await.expect("the node listens");
        let (mut client, driver) = h2::client::handshake(socket).await.expect("HTTP/2");
        tokio::spawn(driver);
        for stream in 0..STREAMS_PER_CONNECTION {
            let request = Request::post("http://localhost/v1/messages");
            let request = request.header("authorization", format!("Bearer {}", mallory.token));
            client = client.ready().await.expect("open");
            let (response, mut body) =
                client.send_request(request.body(()).expect("valid"), false).expect("open");
            let text = message(&format!("{connection}-{stream}")).to_string();
            body.send_data(text.into(), true).expect("open");
            responses.push(response);
        }
    }
    hook.next_request().await;
    advance(Duration::from_secs(2)).await;
    let calls = 1 + std::iter::from_fn(|| hook.try_next_request()).count() as u64;
    // Each hook call that times out lets another one start, so the total number of calls that is
    // allowed grows with the elapsed time.
    let allowed = SHARE * (1 + started_at.elapsed().as_secs() / HOOK_TIMEOUT_S);
    assert!(calls <= allowed, "{calls} calls, of which {allowed} are allowed");

    hook.set_default_reply(MockReply::Json(200, json!({ "allow": true })));
    alice.ok("POST /v1/messages", message("bystander")).await;
    alice.get("/v1/conversations").await;
    futures::future::select_all(responses).await.0.expect("the flood is answered");
}
