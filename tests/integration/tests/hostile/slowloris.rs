//! Slowloris-style attacks. Each phase of a connection has a timeout, after which the node must
//! close it.

use std::time::Duration;

use futures::future::join_all;
use tests::{Cluster, tls};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use crate::malformed::{masked_frame, upgrade_websocket};

const CONNECTIONS_PER_ATTACK: usize = 16;
/// How long to wait for the node to close a connection. The node's longest timeout in these tests
/// is 30 s, so a connection that is still open after this time is not covered by any timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(90);
/// Delay between two bytes.
const DRIP_INTERVAL: Duration = Duration::from_millis(200);

/// Asserts that the node closes the connection, and returns everything it sent.
async fn read_until_closed(description: &str, mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut received = Vec::new();
    let end = timeout(CLOSE_TIMEOUT, stream.read_to_end(&mut received)).await;
    assert!(end.is_ok(), "{description} times out");
    received
}

/// Writes `bytes` slowly, one at a time and repeatedly, until the node closes the connection.
async fn drip_until_closed(
    description: &str,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    bytes: &[u8],
) -> Vec<u8> {
    let (reader, mut writer) = tokio::io::split(stream);
    let drip = async {
        for byte in bytes.iter().cycle() {
            if writer.write_all(&[*byte]).await.is_err() || writer.flush().await.is_err() {
                break;
            }
            sleep(DRIP_INTERVAL).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        received = read_until_closed(description, reader) => received,
        never = drip => never,
    }
}

async fn connect_tcp(cluster: &Cluster) -> TcpStream {
    TcpStream::connect(cluster.client_address(1)).await.expect("the node listens")
}

async fn connect_tls(cluster: &Cluster) -> impl AsyncRead + AsyncWrite + Unpin + use<> {
    tls::connect(cluster.client_address(1), &cluster.ca_pem(), "http/1.1", None).await.expect("TLS")
}

pub(crate) async fn idles_after_connect(cluster: &Cluster) {
    let all = (0..CONNECTIONS_PER_ATTACK)
        .map(async |_| read_until_closed("an idle connection", connect_tcp(cluster).await).await);
    join_all(all).await;
}

/// Sends a TLS handshake byte by byte.
pub(crate) async fn drips_a_handshake(cluster: &Cluster) {
    // The start of a ClientHello that declares more bytes than will arrive in time.
    let hello = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[0x5a; 500]].concat();
    let all = (0..CONNECTIONS_PER_ATTACK).map(async |_| {
        drip_until_closed("a slow TLS handshake", connect_tcp(cluster).await, &hello).await
    });
    join_all(all).await;
}

pub(crate) async fn idles_after_tls(cluster: &Cluster) {
    let all = (0..CONNECTIONS_PER_ATTACK).map(async |_| {
        read_until_closed("an idle TLS connection", connect_tls(cluster).await).await
    });
    join_all(all).await;
}

/// Sends a request head byte by byte.
pub(crate) async fn drips_a_request_head(cluster: &Cluster) {
    let head = b"GET /v1/conversations HTTP/1.1\r\nHost: localhost\r\nX-Slow: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
    let all = (0..CONNECTIONS_PER_ATTACK).map(async |_| {
        drip_until_closed("a slow request head", connect_tls(cluster).await, head).await
    });
    join_all(all).await;
}

/// Sends request bodies that stall, and others that arrive byte by byte.
pub(crate) async fn stalls_in_a_body(cluster: &Cluster) {
    let head = "POST /v1/users HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
                Content-Length: 4000\r\n\r\n{\"userId\":";
    let stall = (0..CONNECTIONS_PER_ATTACK).map(async |_| {
        let mut stream = connect_tls(cluster).await;
        stream.write_all(head.as_bytes()).await.expect("the request head is sent");
        read_until_closed("a stalled body", stream).await
    });
    let drip = (0..CONNECTIONS_PER_ATTACK).map(async |_| {
        let mut stream = connect_tls(cluster).await;
        stream.write_all(head.as_bytes()).await.expect("the request head is sent");
        drip_until_closed("a slow body", stream, b" ").await
    });
    tokio::join!(join_all(stall), join_all(drip));
}

/// Sends a WebSocket frame byte by byte instead of authenticating. Expects close code 4401.
pub(crate) async fn drips_frames_without_a_token(cluster: &Cluster) {
    let all = (0..CONNECTIONS_PER_ATTACK).map(async |_| {
        let stream = upgrade_websocket(connect_tls(cluster).await, "text", None, "").await.0;
        // The start of a 60,000-byte text frame that never completes.
        let received =
            drip_until_closed("a slow frame", stream, &[0x81, 0xfe, 0xea, 0x60, 0, 0, 0, 0, b'{'])
                .await;
        assert!(close_code(&received) == Some(4401), "closed as unauthenticated: {received:?}");
    });
    join_all(all).await;
}

/// Authenticates and then answers no pings. Expects close code 4408.
pub(crate) async fn ignores_pings(cluster: &Cluster) {
    let attacker = cluster.create_user(1, "mute").await;
    let all = (0..CONNECTIONS_PER_ATTACK).map(async |_| {
        let stream =
            upgrade_websocket(connect_tls(cluster).await, "text", Some(&attacker.token), "")
                .await
                .0;
        let received = read_until_closed("an unresponsive connection", stream).await;
        assert_eq!(close_code(&received), Some(4408), "closed as unresponsive");
    });
    join_all(all).await;
}

/// Opens connections with a tiny receive window that never read, while megabytes of messages are
/// queued for them.
pub(crate) async fn never_reads(cluster: &Cluster) {
    const SINKS: usize = 8;
    const MESSAGES: usize = 40;
    let sink = cluster.create_user(1, "sink").await;
    let flood = cluster.create_user(1, "flood").await;
    let mut streams = Vec::new();
    for _ in 0..SINKS {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(1024).expect("a small window");
        let stream = socket.connect(cluster.plain_address(1)).await.expect("the node listens");
        streams.push(upgrade_websocket(stream, "text", Some(&sink.token), "").await.0);
    }
    // Send large messages to the user `sink`. The node has to deliver all of them on each of the
    // connections opened above.
    let mut chat = flood.open_chat().await;
    let text = "x".repeat(60 << 10);
    for n in 0..MESSAGES {
        chat.send_retrying(chat.message("sink", &format!("big-{n}"), &text)).await;
    }
    // Keep sending pings to appear alive, without reading the responses.
    let all = streams.into_iter().map(async |stream| {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let ping = masked_frame(0x9, b"");
        let closed = async {
            while writer.write_all(&ping).await.is_ok() && writer.flush().await.is_ok() {
                sleep(DRIP_INTERVAL * 5).await;
            }
        };
        assert!(
            timeout(CLOSE_TIMEOUT, closed).await.is_ok(),
            "a client that never reads is disconnected"
        );
        let mut rest = Vec::new();
        let _ = timeout(CLOSE_TIMEOUT, reader.read_to_end(&mut rest)).await;
        rest.len()
    });
    let received_bytes: usize = join_all(all).await.into_iter().sum();
    let total_bytes = SINKS * MESSAGES * text.len();
    assert!(
        received_bytes < total_bytes,
        "the node wrote {received_bytes} of {total_bytes} bytes to clients that do not read"
    );
    // The undelivered messages are not lost.
    assert_eq!(sink.history("flood").await.len(), MESSAGES);
}

/// Returns the code of the close frame at the end of `received`, if there is one.
fn close_code(received: &[u8]) -> Option<u16> {
    let offset = received.len().checked_sub(4)?;
    let last = &received[offset..];
    (last[..2] == [0x88, 2]).then(|| u16::from_be_bytes([last[2], last[3]]))
}
