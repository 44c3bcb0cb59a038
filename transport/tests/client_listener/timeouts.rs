//! Stalled clients: every phase has a timeout. The tests use short timeouts and check that they
//! fire, not when.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
};
use tokio_tungstenite::tungstenite::Message;
use transport::{Encoding, TransportError, client_listener::Limits, dial};

use super::support::{
    frames, raw_quic_connection, raw_tls_stream, raw_websocket, start_with, start_with_limits,
    tungstenite_client, wait_for,
};

const SHORT: Duration = Duration::from_millis(200);

#[tokio::test]
async fn stalled_tls_handshake_times_out() {
    let server = start_with_limits(Limits { handshake_timeout: SHORT, ..Limits::default() }).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    // The beginning of a ClientHello, and then nothing.
    stream.write_all(b"\x16\x03\x01\x02\0\x01").await.unwrap();
    let mut response = Vec::new();
    let _ = wait_for("the disconnect", stream.read_to_end(&mut response)).await;
}

#[tokio::test]
async fn connection_without_a_request_times_out() {
    let limits = Limits { first_request_timeout: SHORT, ..Limits::default() };
    let server = start_with_limits(limits).await;
    for alpn in ["http/1.1", "h2"] {
        let mut stream = raw_tls_stream(&server, &[alpn]).await;
        let mut response = Vec::new();
        let _ = wait_for("the disconnect", stream.read_to_end(&mut response)).await;
    }
}

#[tokio::test]
async fn trickled_request_header_times_out() {
    let limits = Limits {
        first_request_timeout: SHORT,
        idle_timeout: SHORT,
        header_timeout: SHORT,
        ..Limits::default()
    };
    let server = start_with_limits(limits).await;
    for before in ["", "GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n"] {
        let mut stream = raw_tls_stream(&server, &["http/1.1"]).await;
        let partial = format!("{before}GET /chat HTTP/1.1\r\nHost: x\r\n");
        stream.write_all(partial.as_bytes()).await.unwrap();
        let trickle = async {
            while stream.write_all(b"X-Drip: y\r\n").await.is_ok() && stream.flush().await.is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        wait_for("the disconnect", trickle).await;
    }
}

#[tokio::test]
async fn idle_http_connection_is_closed_gracefully() {
    let server = start_with_limits(Limits { idle_timeout: SHORT, ..Limits::default() }).await;
    let mut stream = raw_tls_stream(&server, &["http/1.1"]).await;
    stream.write_all(b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    // This read fails unless the server has sent close_notify, because TLS clients report an EOF
    // without it as a truncation attack.
    wait_for("the end of the stream", stream.read_to_end(&mut response))
        .await
        .expect("a TLS close_notify");
    assert!(response.starts_with(b"HTTP/1.1 404"));
}

#[tokio::test]
async fn quic_connection_without_a_stream_times_out() {
    let limits = Limits { first_request_timeout: SHORT, ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    // The server sees a QUIC stream only once the first frame arrives on it, and this client never
    // sends one.
    let mut conn = dial::quic(&server.tls, server.address).await.unwrap();
    let end = wait_for("the close", conn.reader.next()).await;
    assert_eq!(end, Err(TransportError::Closed { code: 4408 }));
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn unresponsive_websocket_client_times_out() {
    let limits = Limits { keepalive_timeout: SHORT, ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    // The client never reads, so it never answers a ping, although TCP stays healthy.
    let _stream = raw_websocket(&server, "text").await;
    assert_eq!(server.next_closed().await, Err(TransportError::KeepAliveTimeout));
}

#[tokio::test]
async fn client_that_answers_pings_stays_connected() {
    let limits = Limits { keepalive_timeout: SHORT, ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    let mut socket = tungstenite_client(&server, "text").await;
    for _ in 0..30 {
        // Receiving 30 pings takes twice as long as the server would wait before closing a silent
        // connection. The client library answers each ping while it reads.
        let ping = wait_for("a ping", socket.next()).await.unwrap().unwrap();
        assert!(matches!(ping, Message::Ping(_)), "{ping:?}");
    }
    socket.send(Message::text("here")).await.unwrap();
    let echoed = wait_for("an echo", async {
        loop {
            match socket.next().await.unwrap().unwrap() {
                Message::Ping(_) => {}
                other => break other,
            }
        }
    });
    assert_eq!(echoed.await, Message::text("here"));
    assert!(server.closed.try_recv().is_err(), "the connection is still open");
}

#[tokio::test]
async fn vanished_quic_client_times_out() {
    assert_vanished_peer_times_out(false).await;
    assert_vanished_peer_times_out(true).await;
}

#[tokio::test]
async fn quic_connection_survives_a_suspension_and_a_new_address() {
    let limits = Limits::default();
    let suspension = limits.keepalive_timeout + Duration::from_secs(1);
    let mut server = start_with_limits(limits).await;
    let address = server.address;
    let client = async move {
        let (endpoint, connection) = raw_quic_connection(address, "synod/1").await;
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        let mut echo = async |frame: &[u8; 5]| {
            send.write_all(frame).await.unwrap();
            let mut echoed = [0; 5];
            receive.read_exact(&mut echoed).await.unwrap();
            assert_eq!(&echoed, frame);
        };
        echo(b"\0\0\0\x01a").await;
        // Blocks the client's whole runtime, so that it acknowledges no packet.
        std::thread::sleep(suspension);
        endpoint.rebind(std::net::UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
        echo(b"\0\0\0\x01b").await;
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::spawn_blocking(move || runtime.block_on(client)).await.unwrap();
    server.next_opened().await;
    assert!(server.has_no_new_connection());
}

/// Asserts that the server times out a client that vanishes without closing its connection. The
/// client uses WebTransport if `is_browser` is set, and native QUIC otherwise.
async fn assert_vanished_peer_times_out(is_browser: bool) {
    let limits = Limits { keepalive_timeout: Duration::from_millis(500), ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    let tls = server.tls.clone();
    let address = server.address;
    let hashes = server.browser_identity.hashes();
    let (ready_tx, mut ready) = mpsc::unbounded_channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    // The client's whole runtime freezes, like a machine that lost power.
    let client = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let conn = runtime.block_on(async {
            let mut conn = if is_browser {
                dial::web_transport(&tls, address, &hashes).await.unwrap()
            } else {
                dial::quic(&tls, address).await.unwrap()
            };
            conn.writer.send(&mut frames(["hello"])).await.unwrap();
            conn.reader.next().await.unwrap().unwrap();
            conn
        });
        ready_tx.send(()).unwrap();
        let _ = released.recv();
        drop(conn);
    });
    wait_for("an echo", ready.recv()).await.unwrap();
    assert_eq!(server.next_closed().await, Err(TransportError::KeepAliveTimeout));
    drop(release);
    client.join().unwrap();
}

/// Sends frames without reading the echoes, until sending fails.
async fn send_without_reading(mut conn: transport::FramedConnection) -> TransportError {
    let frame = Bytes::from(vec![b'x'; 100_000]);
    loop {
        let mut queue: VecDeque<Bytes> = std::iter::repeat_n(frame.clone(), 100).collect();
        if let Err(error) = conn.writer.send(&mut queue).await {
            return error;
        }
    }
}

#[tokio::test]
async fn slow_reader_is_disconnected_on_every_transport() {
    let limits = Limits { write_timeout: Duration::from_millis(1), ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    let quic = dial::quic(&server.tls, server.address).await.unwrap();
    for conn in [quic, server.web_transport().await] {
        let client = tokio::spawn(send_without_reading(conn));
        assert_eq!(server.next_closed().await, Err(TransportError::SlowReader));
        let error = wait_for("the client's error", client).await.unwrap();
        assert!(
            matches!(error, TransportError::Closed { code: 4409 } | TransportError::SlowReader),
            "{error:?}"
        );
    }

    let conn = dial::websocket(&server.tls, server.address, Encoding::Text, None).await.unwrap();
    let client = tokio::spawn(send_without_reading(conn));
    assert_eq!(server.next_closed().await, Err(TransportError::SlowReader));
    wait_for("the client's error", client).await.unwrap();
}

#[tokio::test]
async fn stalled_request_body_times_out() {
    let (event_tx, mut events) = mpsc::unbounded_channel();
    let route = axum::routing::post(move |body: axum::body::Body| {
        let event_tx = event_tx.clone();
        async move {
            let body = axum::body::to_bytes(body, 1 << 20).await;
            let _ = event_tx.send(body.is_err());
        }
    });
    let limits = Limits { body_stall_timeout: SHORT, ..Limits::default() };
    let server = start_with(limits, axum::Router::new().route("/asset", route)).await;
    let mut stream = raw_tls_stream(&server, &["http/1.1"]).await;
    let head = b"POST /asset HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nfirst bytes";
    stream.write_all(head).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(wait_for("the body read to fail", events.recv()).await, Some(true));
}

/// Sends an event when dropped.
struct DropNotifier(mpsc::UnboundedSender<&'static str>);

impl Drop for DropNotifier {
    fn drop(&mut self) {
        let _ = self.0.send("dropped");
    }
}

#[tokio::test]
async fn unread_response_is_dropped() {
    let (event_tx, mut events) = mpsc::unbounded_channel();
    let route = axum::routing::get(move || {
        let notifier = DropNotifier(event_tx.clone());
        let mut chunks = 0;
        let endless = futures::stream::repeat_with(move || {
            chunks += 1;
            if chunks == 2 {
                let _ = notifier.0.send("taken");
            }
            Ok::<_, std::io::Error>(Bytes::from(vec![0; 64 << 10]))
        });
        async move { axum::body::Body::from_stream(endless) }
    });
    let limits = Limits { response_stall_timeout: SHORT, ..Limits::default() };
    let server = start_with(limits, axum::Router::new().route("/endless", route)).await;
    let mut stream = raw_tls_stream(&server, &["http/1.1"]).await;
    stream.write_all(b"GET /endless HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(wait_for("the start of the response", events.recv()).await, Some("taken"));
    assert_eq!(wait_for("the response to be dropped", events.recv()).await, Some("dropped"));
    drop(stream);
}
