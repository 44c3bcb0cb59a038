//! REST through the client listener: requests, problem responses, keep-alive and plain HTTP.

use axum::{
    Json, Router,
    body::Body,
    extract::ConnectInfo,
    http::HeaderMap,
    routing::{get, post},
};
use bytes::Bytes;
use futures::{SinkExt, StreamExt, TryStreamExt, stream};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde_json::{Value, json};
use std::{convert::Infallible, net::SocketAddr, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;
use tokio_tungstenite::tungstenite::Message;
use transport::{
    Certainty, ClientTls, DialError, Encoding,
    ca::CertificateAuthority,
    client_listener::{self, BODY_CHUNK_BYTES_MAX, Limits},
    dial,
    http::{Client, Method, plain_request},
};

use super::support::{NOW_MS, raw_tls_stream, start, start_with, wait_for};

fn router() -> Router {
    Router::new()
        .route(
            "/mirror",
            post(|headers: HeaderMap, body: Json<Value>| async move {
                let bearer = headers["authorization"].to_str().unwrap().to_owned();
                (axum::http::StatusCode::CREATED, Json(json!({"bearer": bearer, "body": body.0})))
            }),
        )
        .route(
            "/port",
            get(|peer: ConnectInfo<SocketAddr>| async move { peer.0.port().to_string() }),
        )
        .route("/large", get(|| async { vec![0_u8; (16 << 20) + 1] }))
}

/// The memory budget that two requests need, not counting their bodies.
const OVERHEAD: usize = 64 << 10;

#[tokio::test]
async fn request_carries_bearer_token_and_json() {
    let server = start_with(Limits::default(), router()).await;
    let client = Client::new(server.tls.clone());
    let body = Some(Bytes::from(r#"{"userId":"alice"}"#));
    let response =
        client.request(Method::POST, server.address, "/mirror", Some("t0ken"), body).await.unwrap();
    assert_eq!(response.status, 201);
    let response: Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(response, json!({"bearer": "Bearer t0ken", "body": {"userId": "alice"}}));
}

#[tokio::test]
async fn streamed_transfers_may_exceed_the_buffered_body_limit() {
    let count = |body: Body| async {
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        body.len().to_string()
    };
    let server = start_with(Limits::default(), router().route("/count", post(count))).await;
    let client = Client::new(server.tls.clone());
    let sent = client.transfer(
        Method::POST,
        server.address,
        "/count",
        Some("t0ken"),
        17 << 20,
        stream::iter(vec![Bytes::from(vec![7_u8; 1 << 20]); 17]),
    );
    let response = wait_for("a response", sent).await.unwrap();
    assert_eq!(response.status(), 200);
    let counted: Vec<Bytes> = response.into_body().try_collect().await.unwrap();
    assert_eq!(counted.concat(), (17 << 20).to_string().as_bytes());

    let large = client.transfer(Method::GET, server.address, "/large", None, 0, stream::empty());
    let mut large = wait_for("a response", large).await.unwrap().into_body();
    let mut length = 0;
    while let Some(chunk) = wait_for("a chunk", large.try_next()).await.unwrap() {
        length += chunk.len();
    }
    assert_eq!(length, (16 << 20) + 1);
}

#[tokio::test]
async fn unread_responses_hold_the_memory_budget_until_disconnect() {
    /// Larger than all buffers of a connection together.
    const LONG: usize = 15 << 20;
    let streamed = || async {
        let chunk = |_| Ok::<_, Infallible>(vec![7_u8; BODY_CHUNK_BYTES_MAX]);
        Body::from_stream(futures::stream::iter((0..LONG / BODY_CHUNK_BYTES_MAX).map(chunk)))
    };
    let router = Router::new().route("/long", get(|| async { vec![7_u8; LONG] }));
    let router = router.route("/made", get(streamed));
    for (path, budget_bytes) in [("/long", LONG), ("/made", BODY_CHUNK_BYTES_MAX)] {
        let limits =
            Limits { buffered_bytes_per_client_max: budget_bytes + OVERHEAD, ..Limits::default() };
        let server = start_with(limits, router.clone()).await;
        let mut idle = raw_tls_stream(&server, &["http/1.1"]).await;
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
        idle.write_all(request.as_bytes()).await.unwrap();
        idle.flush().await.unwrap();
        wait_for("the start of the response", idle.read_u8()).await.unwrap();

        let client = Client::new(server.tls.clone());
        let send = || client.request(Method::GET, server.address, path, None, None);
        let refused = send().await.unwrap();
        assert_eq!(refused.status, 503);
        let problem: Value = serde_json::from_slice(&refused.body).unwrap();
        assert_eq!(problem["code"], "overloaded");
        assert_eq!(problem["retry_after_ms"], 1000);
        drop(idle);
        let response = wait_for("the budget to be released", async {
            loop {
                match send().await.unwrap() {
                    response if response.status == 200 => break response.body,
                    _ => tokio::task::yield_now().await,
                }
            }
        });
        assert!(response.await == vec![7_u8; LONG], "{path} must arrive complete");
    }
}

#[tokio::test]
async fn response_to_a_write_is_never_replaced_with_overloaded() {
    /// Larger than all buffers of a connection together.
    const LONG: usize = 15 << 20;
    const SHORT: usize = 128 << 10;
    let long = || async { vec![7_u8; LONG] };
    let short = || async { vec![7_u8; SHORT] };
    let router = Router::new().route("/long", get(long).post(long));
    let router = router.route("/short", get(short).post(short));
    let limits = Limits { buffered_bytes_per_client_max: LONG + OVERHEAD, ..Limits::default() };
    let server = start_with(limits, router).await;
    let mut idle = raw_tls_stream(&server, &["http/1.1"]).await;
    idle.write_all(b"GET /long HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    idle.flush().await.unwrap();
    wait_for("the start of the response", idle.read_u8()).await.unwrap();

    let client = Client::new(server.tls.clone());
    let send =
        |method, path: &'static str| client.request(method, server.address, path, None, None);
    assert_eq!(send(Method::GET, "/short").await.unwrap().status, 503, "the budget is exhausted");
    let written = send(Method::POST, "/short").await.unwrap();
    assert_eq!(written.status, 200, "the response fits in the headroom");
    assert_eq!(written.body.len(), SHORT);

    let dropped = send(Method::POST, "/long").await.unwrap();
    assert_eq!(dropped.status, 504, "the response exceeds the headroom");
    let problem: Value = serde_json::from_slice(&dropped.body).unwrap();
    assert_eq!(problem["code"], "unknown_outcome");
    assert_eq!(problem["retry_after_ms"], 1000);
}

/// Sends a request whose body is larger than all socket buffers, and only then reads the response.
#[tokio::test]
async fn early_response_reaches_a_client_that_sends_the_whole_body_first() {
    const LENGTH: usize = 32 << 20;
    let server = start_with(Limits::default(), router()).await;
    let mebibyte = vec![b' '; 1 << 20];
    let chunk = [b"100000\r\n", &mebibyte[..], b"\r\n"].concat();
    let framings: [(String, &[u8], &[u8]); 2] = [
        (format!("Content-Length: {LENGTH}"), &mebibyte, b""),
        ("Transfer-Encoding: chunked".to_owned(), &chunk, b"0\r\n\r\n"),
    ];
    // The last route reads the start of the body; the others read none of it.
    for (path, status) in [("/unknown", 404), ("/port", 405), ("/mirror", 413)] {
        for (framing, part, end) in &framings {
            let mut stream = TcpStream::connect(server.plain).await.unwrap();
            let head = format!(
                "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n\
                 Connection: close\r\n{framing}\r\n\r\n"
            );
            let request = [head.as_bytes(), &part.repeat(LENGTH >> 20), end].concat();
            wait_for("the body to be read", stream.write_all(&request)).await.unwrap();
            let mut response = String::new();
            wait_for("a response", stream.read_to_string(&mut response)).await.unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{framing}: {response}");
        }
    }
}

#[tokio::test]
async fn early_response_does_not_wait_for_the_body_and_keeps_the_connection() {
    let server = start_with(Limits::default(), router()).await;
    let mut stream = TcpStream::connect(server.plain).await.unwrap();
    let head = b"POST /unknown HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\n";
    stream.write_all(head).await.unwrap();
    wait_for("a response", read_head(&mut stream)).await;

    let next = b"bodyGET /port HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    stream.write_all(next).await.unwrap();
    let mut response = String::new();
    wait_for("a response", stream.read_to_string(&mut response)).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[tokio::test]
async fn connection_closes_if_the_body_of_a_rejected_request_never_comes() {
    let body_stall_timeout = std::time::Duration::from_millis(100);
    let server = start_with(Limits { body_stall_timeout, ..Limits::default() }, router()).await;
    for expect in ["", "Expect: 100-Continue\r\n"] {
        let mut stream = TcpStream::connect(server.plain).await.unwrap();
        let head =
            format!("POST /unknown HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n{expect}\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut response = String::new();
        wait_for("the end of the connection", stream.read_to_string(&mut response)).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 404"), "no `100 Continue` is sent: {response}");
    }
}

#[tokio::test]
async fn connections_are_reused_between_requests() {
    let server = start_with(Limits::default(), router()).await;
    let client = Client::new(server.tls.clone());
    let mut ports = Vec::new();
    for _ in 0..3 {
        let response =
            client.request(Method::GET, server.address, "/port", None, None).await.unwrap();
        ports.push(response.body);
    }
    assert!(ports.windows(2).all(|pair| pair[0] == pair[1]), "{ports:?}");
}

#[tokio::test]
async fn closed_idle_connection_is_replaced() {
    let limits =
        Limits { idle_timeout: std::time::Duration::from_millis(100), ..Limits::default() };
    let server = start_with(limits, router()).await;
    let client = Client::new(server.tls.clone());
    let port = || async {
        client.request(Method::GET, server.address, "/port", None, None).await.unwrap().body
    };
    let first = port().await;
    // Once the server has closed the idle connection, the client must open a new one. The server
    // then sees requests from a different client port.
    wait_for("another connection", async {
        while port().await == first {
            tokio::time::sleep(std::time::Duration::from_millis(250)).await;
        }
    })
    .await;
}

/// Reads the headers of one request or response.
async fn read_head(stream: &mut (impl AsyncReadExt + Unpin)) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
}

/// Checks that the client does not retry a write whose response was lost.
///
/// The server closes the connection before responding, and stops listening. If the client retried
/// the write, the retry would fail to connect, and the client would wrongly report a definite
/// failure.
#[tokio::test]
async fn write_lost_on_a_pooled_connection_has_unknown_outcome() {
    let (ca, _) = CertificateAuthority::create("test").unwrap();
    let issued = ca.issue_server_certificate(&[]).unwrap();
    let chain = CertificateDer::pem_slice_iter(issued.certificate_pem.as_bytes());
    let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
    let provider = transport::tls::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain.collect::<Result<_, _>>().unwrap(), key)
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap();
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        stream.flush().await.unwrap();
        read_head(&mut stream).await;
        drop(listener);
    });
    let tls = ClientTls::from_ca_pem(ca.certificate_pem().as_bytes()).unwrap();
    let client = Client::new(tls);
    let send = |method| client.request(method, address, "/", None, None);
    wait_for("a response", send(Method::GET)).await.unwrap();
    let lost = wait_for("the end of the connection", send(Method::DELETE)).await.unwrap_err();
    assert_eq!(lost.certainty(), Certainty::Unknown, "{lost:?}");
}

#[tokio::test]
async fn plain_request_accepts_a_scoped_ipv6_host() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [listener.local_addr().unwrap()];
    let url = format!("http://[fe80::1%2]:{}/", addresses[0].port());
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.0 204 X\r\n\r\n").await.unwrap();
    };
    let request = plain_request(Method::GET, &url, &addresses, None, "");
    assert_eq!(tokio::join!(request, wait_for("a request", serve)).0.unwrap().status, 204);
}

#[tokio::test]
async fn plain_request_reads_a_complete_response_and_rejects_garbage() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [listener.local_addr().unwrap()];
    let url = format!("http://node.test:{}/", addresses[0].port());
    let exchange = async |response: &[u8]| {
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_head(&mut stream).await;
            stream.write_all(response).await.unwrap();
        };
        let request = plain_request(Method::GET, &url, &addresses, None, "");
        tokio::join!(request, wait_for("a request", serve)).0
    };
    let response = exchange(b"HTTP/1.0 503 X\r\ncontent-length: 2\r\n\r\nno").await.unwrap();
    assert_eq!((response.status, response.body), (503, Bytes::from("no")));
    assert!(exchange(b"HTTP/1.0 200 OK\r\n").await.is_err());
    assert!(exchange(b"\xff\r\n\r\n").await.is_err());
}

#[tokio::test]
async fn oversized_response_is_rejected() {
    let server = start_with(Limits::default(), router()).await;
    let client = Client::new(server.tls.clone());
    let response = client.request(Method::GET, server.address, "/large", None, None).await;
    assert!(matches!(response, Err(DialError::Interrupted(_))), "{:?}", response.map(|a| a.status));
}

#[tokio::test]
async fn closed_port_is_unreachable() {
    let server = start().await;
    let address = server.address;
    server.stop.cancel();
    wait_for("the listener to stop", server.handle.stopped()).await;
    let client = Client::new(server.tls.clone());
    let response = client.request(Method::GET, address, "/", None, None).await.unwrap_err();
    assert!(matches!(response, DialError::Unreachable { .. }), "{response:?}");
    assert_eq!(response.certainty(), transport::Certainty::Definite);
    let error = dial::websocket(&server.tls, address, Encoding::Text, None).await.unwrap_err();
    assert!(matches!(error, DialError::Unreachable { .. }), "{error:?}");
}

#[tokio::test]
async fn invalid_chat_upgrade_returns_a_problem() {
    let mut server = start().await;
    let client = Client::new(server.tls.clone());
    for path in ["/chat", "/chat?encoding=xml", "/chat?encoding=text&encoding=BINARY"] {
        let response = client.request(Method::GET, server.address, path, None, None).await.unwrap();
        assert_eq!(response.status, 400, "{path}");
        assert_eq!(response.headers["content-type"], "application/problem+json");
        let problem: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(problem["code"], "invalid_request");
        assert_eq!(problem["retryable"], false);
        assert_eq!(problem["field"] == "encoding", path != "/chat");
    }
    let response = client.request(Method::POST, server.address, "/chat", None, None).await.unwrap();
    assert_eq!(response.status, 405);
    let problem: Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(problem["code"], "method_not_allowed");
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn plain_http_serves_rest_and_websocket_on_loopback() {
    let server = start_with(Limits::default(), router()).await;
    let mut stream = TcpStream::connect(server.plain).await.unwrap();
    stream.write_all(b"GET /port HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    wait_for("a response", stream.read_to_string(&mut response)).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");

    let stream = TcpStream::connect(server.plain).await.unwrap();
    let url = format!("ws://{}/chat", server.plain);
    let (mut socket, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
    socket.send(Message::text("plain")).await.unwrap();
    let echoed = wait_for("an echo", socket.next()).await.unwrap().unwrap();
    assert_eq!(echoed, Message::text("plain"));
}

#[tokio::test]
async fn plain_http_requires_a_loopback_address() {
    let (ca, _) = transport::ca::CertificateAuthority::create("test").unwrap();
    let issued = ca.issue_server_certificate(&[]).unwrap();
    let tls = transport::ServerIdentity::from_pem(
        issued.certificate_pem.as_bytes(),
        issued.key_pem.as_bytes(),
    )
    .unwrap();
    let config = client_listener::Config {
        listen: "127.0.0.1:0".parse().unwrap(),
        plain_listen: Some("0.0.0.0:0".parse().unwrap()),
        tls,
        browser_identity: transport::BrowserIdentity::generate(NOW_MS).unwrap(),
        limits: Limits::default(),
        proxies: Default::default(),
        meters: None,
        background_runtime: None,
    };
    let on_connection: transport::ConnectionHandler = std::sync::Arc::new(|_| Box::pin(async {}));
    let refused =
        client_listener::serve(config, Router::new(), on_connection, Default::default()).await;
    assert!(matches!(refused, Err(client_listener::Error::PlainNotLoopback(_))), "{refused:?}");
}
