//! Misbehaving clients: each connection ends with a typed error, and the listener keeps running.

use std::sync::Arc;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::tungstenite::{
    Message,
    protocol::frame::{
        Frame,
        coding::{Data, OpCode},
    },
};
use transport::{
    ClientTls, DialError, Encoding, TransportError, ca::CertificateAuthority,
    client_listener::Limits, dial, http,
};

use super::support::{
    EchoServer, frames, raw_websocket, start, start_with_limits, tungstenite_client, wait_for,
};

/// Sends raw bytes after the WebSocket handshake, checks the server's error, and returns the close
/// code.
async fn close_code_for(server: &mut EchoServer, bytes: &[u8], expected: TransportError) -> u16 {
    let mut stream = raw_websocket(server, "text").await;
    stream.write_all(bytes).await.unwrap();
    stream.flush().await.unwrap();
    let mut response = Vec::new();
    let _ = wait_for("the end of the stream", stream.read_to_end(&mut response)).await;
    drop(stream);
    assert_eq!(server.next_closed().await, Err(expected));
    assert_eq!(response[..2], [0x88, 2], "a close frame and nothing else");
    u16::from_be_bytes([response[2], response[3]])
}

/// The error for an oversized first message from an unauthenticated client.
fn first_message_too_large() -> TransportError {
    TransportError::TooLarge { limit: 256 << 10 }
}

#[tokio::test]
async fn invalid_websocket_frames_close_with_the_matching_code() {
    let mut server = start().await;
    let protocol = |what| TransportError::Protocol(what);
    let cases: [(&[u8], TransportError, u16); 10] = [
        (b"\x81\x05hello", protocol("unmasked frame"), 1002),
        (b"GET / HTTP/1.1\r\n\r\n", protocol("opcode"), 1002),
        (b"\xc1\x80\0\0\0\0", protocol("reserved bits"), 1002),
        (b"\x83\x80\0\0\0\0", protocol("opcode"), 1002),
        (b"\x09\x80\0\0\0\0", protocol("control frame"), 1002),
        (b"\x80\x80\0\0\0\0", protocol("continuation frame without a message"), 1002),
        (b"\x81\x82\0\0\0\0\xc3\x28", TransportError::NotText, 1007),
        (b"\x82\x82\0\0\0\0\xc3\x28", TransportError::NotText, 1007),
        (b"\x81\xff\0\0\0\0\x7f\xff\xff\xff\0\0\0\0", first_message_too_large(), 1009),
        (b"\x81\xff\0\0\0\0\0\x04\0\x01\0\0\0\0", first_message_too_large(), 1009),
    ];
    for (bytes, expected, code) in cases {
        assert_eq!(close_code_for(&mut server, bytes, expected).await, code);
    }
}

#[tokio::test]
async fn oversized_fragmented_message_is_rejected() {
    let mut server = start().await;
    for (sends_first_message, expected) in
        [(true, TransportError::TooLarge { limit: 1 << 20 }), (false, first_message_too_large())]
    {
        let mut socket = tungstenite_client(&server, "binary").await;
        if sends_first_message {
            socket.send(Message::binary("it is me")).await.unwrap();
        }
        let fragment = Bytes::from(vec![0; 200_000]);
        for n in 0..6 {
            let data = if n == 0 { Data::Binary } else { Data::Continue };
            let frame = Frame::message(fragment.clone(), OpCode::Data(data), false);
            // The server may close the connection before the last fragment.
            let _ = socket.send(Message::Frame(frame)).await;
        }
        assert_eq!(server.next_closed().await, Err(expected));
    }
}

#[tokio::test]
async fn text_message_on_binary_connection_is_rejected() {
    let mut server = start().await;
    let mut socket = tungstenite_client(&server, "binary").await;
    socket.send(Message::text("hello")).await.unwrap();
    let expected = TransportError::Protocol("text message on a binary connection");
    assert_eq!(server.next_closed().await, Err(expected));
}

#[tokio::test]
async fn fragment_flood_is_rejected() {
    let mut server = start().await;
    let mut stream = raw_websocket(&server, "text").await;
    let mut bytes = b"\x01\x80\0\0\0\0".to_vec();
    for _ in 0..1024 {
        bytes.extend_from_slice(b"\0\x80\0\0\0\0");
    }
    stream.write_all(&bytes).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(server.next_closed().await, Err(TransportError::Flood("fragments")));
}

#[tokio::test]
async fn ping_flood_is_rejected() {
    let mut server = start().await;
    let mut stream = raw_websocket(&server, "text").await;
    stream.write_all(&b"\x89\x80\0\0\0\0".repeat(1000)).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(server.next_closed().await, Err(TransportError::Flood("pings")));
}

#[tokio::test]
async fn truncated_websocket_frame_is_a_lost_connection() {
    let mut server = start().await;
    let mut stream = raw_websocket(&server, "text").await;
    stream.write_all(b"\x81\x85\0\0\0\0hel").await.unwrap();
    stream.shutdown().await.unwrap();
    assert!(
        matches!(server.next_closed().await, Err(TransportError::Lost(what)) if what.contains("inside"))
    );
}

/// Opens a QUIC connection with plain quinn and the given ALPN protocol.
async fn raw_quic_connection(
    server: &EchoServer,
    alpn: &[u8],
) -> (quinn::Endpoint, quinn::Connection) {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(server.ca_pem.as_bytes()).unwrap()).unwrap();
    let provider = transport::tls::provider();
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap()));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let connection =
        endpoint.connect_with(config, server.address, "localhost").unwrap().await.unwrap();
    (endpoint, connection)
}

#[tokio::test]
async fn truncated_quic_frame_is_a_lost_connection() {
    let mut server = start().await;
    let (_endpoint, connection) = raw_quic_connection(&server, b"synod/1").await;
    let (mut send, _receive) = connection.open_bi().await.unwrap();
    send.write_all(b"\0\0\0\x05hel").await.unwrap();
    send.finish().unwrap();
    assert!(
        matches!(server.next_closed().await, Err(TransportError::Lost(what)) if what.contains("inside"))
    );
}

#[tokio::test]
async fn oversized_quic_frame_is_rejected_by_its_length_prefix() {
    let mut server = start().await;
    let (_endpoint, connection) = raw_quic_connection(&server, b"synod/1").await;
    let (mut send, _receive) = connection.open_bi().await.unwrap();
    send.write_all(b"\0\x10\0\x01").await.unwrap();
    assert_eq!(server.next_closed().await, Err(TransportError::TooLarge { limit: 1 << 20 }));
    let end = wait_for("the close", connection.closed()).await;
    assert!(end.to_string().contains("1009"), "{end}");
}

#[tokio::test]
async fn quic_client_cannot_open_a_second_stream() {
    let server = start().await;
    let (_endpoint, connection) = raw_quic_connection(&server, b"synod/1").await;
    let (_send, _receive) = connection.open_bi().await.unwrap();
    let second = tokio::time::timeout(std::time::Duration::from_millis(200), connection.open_bi());
    assert!(second.await.is_err(), "a second stream has no credit");
}

#[tokio::test]
async fn oversized_http_header_is_rejected() {
    let mut server = start().await;
    let mut stream = super::support::raw_tls_stream(&server, &["http/1.1"]).await;
    let head = format!("GET /chat HTTP/1.1\r\nHost: x\r\nX-Long: {}\r\n", "a".repeat(1 << 20));
    // Ignore write errors, because the server may close the connection before the whole request
    // head is sent.
    let _ = stream.write_all(head.as_bytes()).await;
    let _ = stream.flush().await;
    let mut response = Vec::new();
    let _ = wait_for("an end", stream.read_to_end(&mut response)).await;
    let response = String::from_utf8_lossy(&response);
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 431"), "{response}");
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn certificate_from_another_ca_is_untrusted() {
    let server = start().await;
    let (other, _) = CertificateAuthority::create("other").unwrap();
    let tls = ClientTls::from_ca_pem(other.certificate_pem().as_bytes()).unwrap();
    let quic = dial::quic(&tls, server.address).await.unwrap_err();
    assert!(matches!(quic, DialError::Untrusted { .. }), "{quic:?}");
    let websocket = dial::websocket(&tls, server.address, Encoding::Text, None).await.unwrap_err();
    assert!(matches!(websocket, DialError::Untrusted { .. }), "{websocket:?}");
    let client = http::Client::new(tls);
    let rest =
        client.request(http::Method::GET, server.address, "/", None, None).await.unwrap_err();
    assert!(matches!(rest, DialError::Untrusted { .. }), "{rest:?}");
}

#[tokio::test]
async fn certificate_must_match_the_resolved_host_name() {
    let server = start().await;
    let resolved_as =
        |name: &str| server.tls.with_hosts([(server.address, name.to_owned())].into());
    let own = resolved_as("localhost");
    dial::quic(&own, server.address).await.unwrap();
    dial::websocket(&own, server.address, Encoding::Text, None).await.unwrap();
    // This must fail although the certificate covers the IP address.
    let other = resolved_as("elsewhere.example");
    let quic = dial::quic(&other, server.address).await.unwrap_err();
    assert!(matches!(quic, DialError::Untrusted { .. }), "{quic:?}");
    let websocket =
        dial::websocket(&other, server.address, Encoding::Text, None).await.unwrap_err();
    assert!(matches!(websocket, DialError::Untrusted { .. }), "{websocket:?}");
    // Set a host name after the TLS configuration has been cloned. The clone must verify the
    // certificate against that name too.
    let clone = server.tls.clone();
    server.tls.set_resolved_hosts([(server.address, "elsewhere.example".to_owned())].into());
    let quic = dial::quic(&clone, server.address).await.unwrap_err();
    assert!(matches!(quic, DialError::Untrusted { .. }), "{quic:?}");
    server.tls.set_resolved_hosts([(server.address, "localhost".to_owned())].into());
    dial::quic(&clone, server.address).await.unwrap();
}

#[tokio::test]
async fn connections_beyond_the_cap_are_refused_until_one_ends() {
    let limits = Limits { connections_max: 2, ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    let mut first = dial::quic(&server.tls, server.address).await.unwrap();
    first.writer.send(&mut frames(["hello"])).await.unwrap();
    let second = dial::websocket(&server.tls, server.address, Encoding::Text, None).await.unwrap();
    server.next_opened().await;
    server.next_opened().await;
    let third = dial::quic(&server.tls, server.address).await.unwrap_err();
    assert!(matches!(third, DialError::Unreachable { .. }), "{third:?}");
    let third = dial::websocket(&server.tls, server.address, Encoding::Text, None).await;
    assert!(matches!(third, Err(DialError::Unreachable { .. })), "{third:?}");
    drop(second);
    server.next_closed().await.unwrap_err();
    let reconnected = wait_for("capacity for a third connection", async {
        loop {
            if let Ok(conn) = dial::quic(&server.tls, server.address).await {
                break conn;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    drop(reconnected);
}

#[tokio::test]
async fn connections_per_address_are_capped() {
    let limits = Limits { connections_per_address_max: 1, ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    let _first = dial::websocket(&server.tls, server.address, Encoding::Text, None).await.unwrap();
    server.next_opened().await;
    let second = dial::websocket(&server.tls, server.address, Encoding::Text, None).await;
    assert!(matches!(second, Err(DialError::Unreachable { .. })), "{second:?}");
}

#[tokio::test]
async fn full_listener_evicts_unauthenticated_connections_of_every_kind() {
    // Make the timeouts so long that only an eviction can end a connection within the test's
    // deadline.
    let never = std::time::Duration::from_secs(3600);
    let limits = Limits {
        connections_max: 2,
        handshake_timeout: never,
        first_request_timeout: never,
        ..Limits::default()
    };
    let mut server = start_with_limits(limits).await;
    let mut signed_in = tungstenite_client(&server, "text").await;
    server.next_opened().await;
    let mut bare = tokio::net::TcpStream::connect(server.address).await.unwrap();
    let mut silent = super::support::raw_tls_stream(&server, &["h2"]).await;
    let mut rest = Vec::new();
    let _ = wait_for("eviction", bare.read_to_end(&mut rest)).await;
    let (_endpoint, quic) = raw_quic_connection(&server, b"synod/1").await;
    let _ = wait_for("eviction", silent.read_to_end(&mut rest)).await;
    let _newcomer = tungstenite_client(&server, "text").await;
    wait_for("eviction", quic.closed()).await;
    signed_in.send(Message::text("still there?")).await.unwrap();
    while wait_for("an echo", signed_in.next()).await.unwrap().unwrap()
        != Message::text("still there?")
    {}
}

async fn dial_until_refused(dial: impl AsyncFn() -> Option<DialError>) -> DialError {
    // Allow many attempts, because the rate limit triggers only if the dials come faster than one
    // per second.
    for _ in 0..100 {
        if let Some(refused) = dial().await {
            return refused;
        }
    }
    panic!("no dial was refused");
}

#[tokio::test]
async fn handshakes_are_rate_limited() {
    let limits = Limits { handshake_burst: 4, handshakes_per_second: 1, ..Limits::default() };
    let server = start_with_limits(limits).await;
    let refused = dial_until_refused(async || {
        dial::websocket(&server.tls, server.address, Encoding::Text, None).await.err()
    });
    assert!(matches!(refused.await, DialError::Unreachable { .. }));
    let refused = dial_until_refused(async || dial::quic(&server.tls, server.address).await.err());
    assert!(matches!(refused.await, DialError::Unreachable { .. }));
}

/// Most of a 1 MiB frame.
const PARTIAL_FRAME_BYTES: usize = 1_000_000;
/// Connections that each send one partial frame.
const CONNECTIONS: usize = 4;
/// The memory budget. It is enough for one partial frame but not for all of them, regardless of how
/// the buffers grow.
const BUDGET_BYTES: usize = 3 << 20;

#[tokio::test]
async fn partial_websocket_frames_are_bounded_by_the_memory_budget() {
    let mut server = start_with_limits(Limits {
        buffered_bytes_per_client_max: BUDGET_BYTES,
        ..Limits::default()
    })
    .await;
    let rest = vec![0; PARTIAL_FRAME_BYTES];
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut stream = raw_websocket(&server, "binary").await;
        // An empty first message, then the header of a 1 MiB frame.
        let headers = b"\x82\x80\0\0\0\0\x82\xff\0\0\0\0\0\x10\0\0\0\0\0\0";
        stream.write_all(headers).await.unwrap();
        // Ignore write errors, because a connection that exceeds the budget may be closed before
        // all of `rest` is sent.
        let _ = stream.write_all(&rest).await;
        let _ = stream.flush().await;
        connections.push(stream);
    }
    assert_eq!(server.next_closed().await, Err(TransportError::MemoryBudgetExceeded));
}

#[tokio::test]
async fn partial_quic_frames_are_bounded_by_the_memory_budget() {
    let mut server = start_with_limits(Limits {
        buffered_bytes_per_client_max: BUDGET_BYTES,
        ..Limits::default()
    })
    .await;
    let rest = vec![0; PARTIAL_FRAME_BYTES];
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let (endpoint, connection) = raw_quic_connection(&server, b"synod/1").await;
        let (mut send, receive) = connection.open_bi().await.unwrap();
        send.write_all(b"\0\x10\0\0").await.unwrap();
        let _ = send.write_all(&rest).await;
        connections.push((endpoint, connection, send, receive));
    }
    assert_eq!(server.next_closed().await, Err(TransportError::MemoryBudgetExceeded));
}

#[tokio::test]
async fn listener_keeps_serving_after_malformed_input() {
    let mut server = start().await;
    for bytes in [&b"\xff\xff\xff\xff\xff\xff"[..], b"\0", b"\x88\x81\0\0\0\0x"] {
        let mut stream = raw_websocket(&server, "text").await;
        stream.write_all(bytes).await.unwrap();
        drop(stream);
        server.next_closed().await.unwrap_err();
    }
    let mut socket = tungstenite_client(&server, "text").await;
    socket.send(Message::text("still there?")).await.unwrap();
    let echoed = wait_for("an echo", socket.next()).await.unwrap().unwrap();
    assert_eq!(echoed, Message::text("still there?"));
}
