//! Attacks with malformed input: compression, oversized data and decompression bombs. Also provides
//! a minimal raw WebSocket client that can violate the protocol.

use std::time::Duration;

use tests::{Cluster, tls, with_timeout};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// Time for the node to close a connection after a protocol violation.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Performs the WebSocket handshake manually. Returns the stream and the response head.
pub(crate) async fn upgrade_websocket<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    encoding: &str,
    token: Option<&str>,
    extra_headers: &str,
) -> (S, String) {
    let bearer =
        token.map_or_else(String::new, |token| format!("Authorization: Bearer {token}\r\n"));
    let request = format!(
        "GET /chat?encoding={encoding} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{bearer}{extra_headers}\r\n"
    );
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    stream.flush().await.expect("the request is sent");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(with_timeout(stream.read_u8()).await.expect("a response"));
    }
    let head = String::from_utf8(head).expect("the response head is UTF-8");
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    (stream, head)
}

/// Builds a client WebSocket frame with the FIN bit set and an all-zero mask.
pub(crate) fn masked_frame(opcode: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![0x80 | opcode];
    match payload.len() {
        length @ 0..=125 => frame.push(0x80 | u8::try_from(length).expect("small")),
        length @ 126..=65_535 => {
            frame.push(0xfe);
            frame.extend(u16::try_from(length).expect("below 65536").to_be_bytes());
        }
        length => {
            frame.push(0xff);
            frame.extend((length as u64).to_be_bytes());
        }
    }
    frame.extend([0; 4]);
    frame.extend(payload);
    frame
}

/// Writes as much of `bytes` as the node accepts, asserts that the node closes the connection, and
/// returns everything that the node sent.
pub(crate) async fn send_until_closed(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    bytes: &[u8],
) -> Vec<u8> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut received = Vec::new();
    let write = async {
        let _ = writer.write_all(bytes).await;
        let _ = writer.flush().await;
    };
    let both = async { tokio::join!(write, reader.read_to_end(&mut received)) };
    assert!(timeout(CLOSE_TIMEOUT, both).await.is_ok(), "the node closes the connection");
    received
}

/// Returns whether `received` contains a close frame with this code.
pub(crate) fn closes_with(received: &[u8], code: u16) -> bool {
    let close = [&[0x88, 2][..], &code.to_be_bytes()].concat();
    received.windows(4).any(|part| part == close)
}

pub(crate) async fn connect_plain(cluster: &Cluster) -> tokio::net::TcpStream {
    tokio::net::TcpStream::connect(cluster.plain_address(1)).await.expect("the node listens")
}

/// Offers each compression extension. The node must decline it and treat a compressed frame as a
/// protocol violation.
pub(crate) async fn offers_compression(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "presser").await;
    for offer in [
        "permessage-deflate",
        "permessage-deflate; client_max_window_bits",
        "x-webkit-deflate-frame",
    ] {
        let offer = format!("Sec-WebSocket-Extensions: {offer}\r\n");
        let (stream, head) =
            upgrade_websocket(connect_plain(cluster).await, "text", Some(&attacker.token), &offer)
                .await;
        assert!(
            !head.to_ascii_lowercase().contains("sec-websocket-extensions"),
            "the extension is declined: {head}"
        );
        // RSV1: a compressed frame (RFC 7692, 6).
        let mut frame = masked_frame(0x1, &[0xaa, 0x56, 0x2a, 0x2d]);
        frame[0] |= 0x40;
        let received = send_until_closed(stream, &frame).await;
        assert!(closes_with(&received, 1002), "a compressed frame is a protocol violation");
    }
}

/// Sends request heads, frames and bodies that exceed their limits.
pub(crate) async fn sends_oversized_input(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "giant").await;
    let head = format!("GET /chat HTTP/1.1\r\nHost: x\r\nX-Long: {}\r\n\r\n", "a".repeat(20 << 20));
    let received = send_until_closed(connect_plain(cluster).await, head.as_bytes()).await;
    assert!(
        received.is_empty() || received.starts_with(b"HTTP/1.1 431"),
        "a 20 MiB request head is refused"
    );

    // Unauthenticated clients have a lower limit.
    for (token, limit) in [(Some(&*attacker.token), 1 << 20), (None, 256 << 10)] {
        let (stream, _) = upgrade_websocket(connect_plain(cluster).await, "text", token, "").await;
        let received = send_until_closed(stream, &masked_frame(0x1, &vec![b'x'; limit + 1])).await;
        assert!(closes_with(&received, 1009), "a frame of more than {limit} bytes is refused");
    }

    // A frame header with the largest possible length.
    let (stream, _) =
        upgrade_websocket(connect_plain(cluster).await, "text", Some(&attacker.token), "").await;
    let received =
        send_until_closed(stream, b"\x81\xff\x7f\xff\xff\xff\xff\xff\xff\xff\0\0\0\0").await;
    assert!(closes_with(&received, 1009), "an 8 EiB frame is refused");

    let body = format!("{{\"userId\":\"{}\"}}", "x".repeat(4 << 20));
    let response = cluster
        .api(1)
        .try_send("POST /v1/users", &[("Content-Type", "application/json")], body.as_bytes())
        .await;
    assert_eq!(response.map(|response| response.status), Some(413), "a 4 MiB body is refused");
    let huge_body_head = "POST /v1/users HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n\
                   Content-Length: 1099511627776\r\n\r\n";
    let received = send_until_closed(
        connect_plain(cluster).await,
        &[huge_body_head.as_bytes(), &vec![b' '; 1 << 20]].concat(),
    )
    .await;
    assert!(received.starts_with(b"HTTP/1.1 413"), "a 1 TiB body is refused");
}

/// Sends compressed bodies, which the node must not decompress, and deeply nested JSON.
pub(crate) async fn sends_bombs(cluster: &Cluster) {
    // An empty gzip stream. Its content is irrelevant, because the node must not decode it.
    let gzip = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    for coding in ["gzip", "deflate", "br", "zstd"] {
        let head = format!(
            "POST /v1/users HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Encoding: {coding}\r\nContent-Length: {}\r\n\r\n",
            gzip.len()
        );
        let received =
            send_until_closed(connect_plain(cluster).await, &[head.as_bytes(), &gzip].concat())
                .await;
        assert!(received.starts_with(b"HTTP/1.1 4"), "a {coding} body is refused");
    }
    // JSON nested deeply enough to overflow a recursive parser's stack.
    let deep = "[".repeat(200_000);
    let response = cluster
        .api(1)
        .try_send("POST /v1/users", &[("Content-Type", "application/json")], deep.as_bytes())
        .await;
    assert_eq!(
        response.map(|response| response.status),
        Some(400),
        "JSON nested 200,000 levels deep is refused"
    );
    let attacker = cluster.create_user(1, "digger").await;
    let mut chat = attacker.open_chat().await;
    chat.send_raw(&"{\"payload\":[".repeat(10_000)).await;
    let refusal = chat.next_frame().await;
    assert!(refusal["error"].is_object(), "{refusal}");
    chat.send_text_ok("digger", "after", "still here").await;
}

/// Opens a TLS connection that negotiates HTTP/2.
pub(crate) async fn connect_http_2(
    cluster: &Cluster,
) -> impl AsyncRead + AsyncWrite + Unpin + Send + use<> {
    tls::connect(cluster.client_address(1), &cluster.ca_pem(), "h2", None).await.expect("TLS")
}
