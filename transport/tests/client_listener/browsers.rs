//! WebTransport over HTTP/3: one session at `/chat` with one stream is accepted, and anything else
//! is closed with a specific code.

use std::time::Duration;

use quinn::{Connection, RecvStream, SendStream};
use transport::{CloseReason, DialError, TransportError, client_listener::Limits, dial};
use web_transport_proto::{
    ConnectRequest, ConnectResponse, Settings, error_from_http3, http::StatusCode,
};

use super::support::{EchoServer, frames, raw_quic_connection, start, start_with_limits, wait_for};

/// Opens an HTTP/3 connection without sending anything on it.
async fn raw_h3_connection(server: &EchoServer) -> (quinn::Endpoint, Connection) {
    raw_quic_connection(server.address, "h3").await
}

/// Exchanges HTTP/3 settings. The caller must keep the returned streams open.
async fn exchange_settings(connection: &Connection) -> (SendStream, RecvStream) {
    let mut settings = Settings::default();
    settings.enable_webtransport(1);
    let mut local = connection.open_uni().await.unwrap();
    settings.write(&mut local).await.unwrap();
    let mut remote = wait_for("a control stream", connection.accept_uni()).await.unwrap();
    let settings = wait_for("settings", Settings::read(&mut remote)).await.unwrap();
    assert!(settings.supports_webtransport() > 0);
    (local, remote)
}

async fn send_connect(connection: &Connection, url: &str) -> (SendStream, RecvStream) {
    let (mut send, receive) = connection.open_bi().await.unwrap();
    ConnectRequest::new(url::Url::parse(url).unwrap()).write(&mut send).await.unwrap();
    (send, receive)
}

/// Waits for the server to close the connection and returns its reason.
async fn close_reason(connection: &Connection) -> Option<CloseReason> {
    match wait_for("the close", connection.closed()).await {
        quinn::ConnectionError::ApplicationClosed(close) => {
            let code = error_from_http3(close.error_code.into_inner()).unwrap();
            CloseReason::from_code(code.into())
        }
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn session_for_another_path_or_encoding_is_rejected() {
    let mut server = start().await;
    for url in
        ["https://x/", "https://x/chat/", "https://x/v1/users", "https://x/chat?encoding=text"]
    {
        let (_endpoint, connection) = raw_h3_connection(&server).await;
        let _control = exchange_settings(&connection).await;
        let (_send, mut receive) = send_connect(&connection, url).await;
        let response = wait_for("a response", ConnectResponse::read(&mut receive)).await;
        let Err(web_transport_proto::ConnectError::WrongStatus(Some(status))) = response else {
            panic!("{url}: {response:?}");
        };
        assert_eq!(status, StatusCode::NOT_FOUND, "{url}");
        assert_eq!(close_reason(&connection).await, Some(CloseReason::NotServed), "{url}");
    }
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn plain_http3_request_gets_404_and_is_closed() {
    let mut server = start().await;
    let (_endpoint, connection) = raw_h3_connection(&server).await;
    let _control = exchange_settings(&connection).await;
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    // A HEADERS frame with `GET`, `https` and `/`, encoded as indexes into the QPACK static table
    // (RFC 9204).
    send.write_all(&[1, 5, 0, 0, 0xc0 | 17, 0xc0 | 23, 0xc0 | 1]).await.unwrap();
    let response = wait_for("a response", ConnectResponse::read(&mut receive)).await.unwrap_err();
    assert!(response.to_string().contains("404"), "{response}");
    assert_eq!(close_reason(&connection).await, Some(CloseReason::NotServed));
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn endless_padding_before_the_settings_or_the_request_closes_the_connection() {
    // Empty frames of a reserved type (RFC 9114, 7.2.8).
    let server = start().await;
    let padding = [0x21, 0].repeat(4096);
    let (_endpoint, connection) = raw_h3_connection(&server).await;
    let mut control = connection.open_uni().await.unwrap();
    control.write_all(&[&[0], &padding[..]].concat()).await.unwrap();
    assert_eq!(close_reason(&connection).await, Some(CloseReason::Protocol));

    let (_endpoint, connection) = raw_h3_connection(&server).await;
    let _control = exchange_settings(&connection).await;
    let (mut request, _response) = connection.open_bi().await.unwrap();
    request.write_all(&padding).await.unwrap();
    assert_eq!(close_reason(&connection).await, Some(CloseReason::NotServed));
}

#[tokio::test]
async fn second_session_is_a_protocol_error() {
    let mut server = start().await;
    let (_endpoint, connection) = raw_h3_connection(&server).await;
    let _control = exchange_settings(&connection).await;
    let (_first, mut response) = send_connect(&connection, "https://x/chat").await;
    wait_for("a session", ConnectResponse::read(&mut response)).await.unwrap();
    let _second = wait_for("credit", send_connect(&connection, "https://x/chat")).await;
    assert_eq!(close_reason(&connection).await, Some(CloseReason::Protocol));
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn stream_with_wrong_session_id_is_a_protocol_error() {
    let mut server = start().await;
    let (_endpoint, connection) = raw_h3_connection(&server).await;
    let _control = exchange_settings(&connection).await;
    let (_request, mut response) = send_connect(&connection, "https://x/chat").await;
    wait_for("a session", ConnectResponse::read(&mut response)).await.unwrap();
    let (mut send, _receive) = wait_for("credit", connection.open_bi()).await.unwrap();
    send.write_all(&[0x40, 0x41, 8]).await.unwrap();
    assert_eq!(close_reason(&connection).await, Some(CloseReason::Protocol));
    assert!(server.has_no_new_connection());
}

/// Opens a session. Returns the control streams, the CONNECT stream and the data stream.
async fn open_session(
    connection: &Connection,
) -> ((SendStream, RecvStream), (SendStream, RecvStream), (SendStream, RecvStream)) {
    let control = exchange_settings(connection).await;
    let mut request = send_connect(connection, "https://x/chat").await;
    wait_for("a session", ConnectResponse::read(&mut request.1)).await.unwrap();
    let (mut send, receive) = wait_for("credit", connection.open_bi()).await.unwrap();
    send.write_all(&[0x40, 0x41, 0]).await.unwrap();
    (control, request, (send, receive))
}

#[tokio::test]
async fn session_allows_only_one_stream() {
    let mut server = start().await;
    let (_endpoint, connection) = raw_h3_connection(&server).await;
    let _streams = open_session(&connection).await;
    server.next_opened().await;
    let more = tokio::time::timeout(Duration::from_millis(200), connection.open_bi()).await;
    assert!(more.is_err(), "a stream beyond the first has no credit");
}

#[tokio::test]
async fn connect_stream_closes_the_session() {
    let mut server = start().await;
    for (capsule, expected) in [
        // A DATA frame with a close capsule (0x2843): a four-byte code and a reason text.
        (&[0, 9, 0x68, 0x43, 6, 0, 0, 0, 0, b'o', b'k'][..], Ok(())),
        (&[0, 7, 0x68, 0x43, 4, 0, 0, 0x03, 0xf0], Err(TransportError::Closed { code: 1008 })),
        (&[], Ok(())),
        (&[0, 3, 0x40, 0x99, 0].repeat(65), Err(TransportError::Flood("capsules"))),
    ] {
        let (_endpoint, connection) = raw_h3_connection(&server).await;
        let (_control, (mut request_send, _request_recv), _stream) =
            open_session(&connection).await;
        server.next_opened().await;
        request_send.write_all(capsule).await.unwrap();
        let _ = request_send.finish();
        assert_eq!(server.next_closed().await, expected);
    }
}

#[tokio::test]
async fn invalid_http3_settings_are_a_protocol_error() {
    let mut server = start().await;
    let invalid: [&[u8]; 4] = [
        // The cases are, in order: a push stream, a control stream without settings, settings
        // without WebTransport, and an oversized frame.
        &[1, 1, 1, 1],
        &[0, 1, 0],
        &[0, 4, 0],
        &[0, 4, 0xbf, 0xff, 0xff, 0xff],
    ];
    for bytes in invalid {
        let (_endpoint, connection) = raw_h3_connection(&server).await;
        for _ in 0..3 {
            // Send the bytes on three streams. The server reads up to three while it looks for the
            // settings, because the two QPACK streams may come first.
            let mut stream = connection.open_uni().await.unwrap();
            let _ = stream.write_all(bytes).await;
        }
        assert_eq!(close_reason(&connection).await, Some(CloseReason::Protocol), "{bytes:?}");
    }
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn stalled_handshake_times_out_at_every_step() {
    let limits = Limits { first_request_timeout: Duration::from_millis(200), ..Limits::default() };
    let mut server = start_with_limits(limits).await;
    let (_endpoint, silent) = raw_h3_connection(&server).await;
    assert_eq!(close_reason(&silent).await, Some(CloseReason::TimedOut), "no settings");
    let (_endpoint, settings_only) = raw_h3_connection(&server).await;
    let _control = exchange_settings(&settings_only).await;
    assert_eq!(close_reason(&settings_only).await, Some(CloseReason::TimedOut), "no request");
    let (_endpoint, request_only) = raw_h3_connection(&server).await;
    let _control = exchange_settings(&request_only).await;
    let _request = send_connect(&request_only, "https://x/chat").await;
    assert_eq!(close_reason(&request_only).await, Some(CloseReason::TimedOut), "no stream");
    assert!(server.has_no_new_connection());
}

#[tokio::test]
async fn only_web_transport_gets_the_hash_pinned_certificate() {
    let server = start().await;
    let [current, next] = server.browser_identity.hashes();
    let mut conn = dial::web_transport(&server.tls, server.address, &[current]).await.unwrap();
    conn.writer.send(&mut frames(["hello"])).await.unwrap();
    assert_eq!(wait_for("an echo", conn.reader.next()).await.unwrap().unwrap(), "hello");
    let early = dial::web_transport(&server.tls, server.address, &[next]).await.unwrap_err();
    assert!(matches!(early, DialError::Untrusted { .. }), "{early:?}");
    // Native clients verify the certificate against the CA, so they must get the CA-signed
    // certificate instead of the self-signed one for browsers.
    dial::quic(&server.tls, server.address).await.unwrap();
    server.browser_identity.rotate_if_due(super::support::NOW_MS + 10 * 24 * 3_600_000).unwrap();
    dial::web_transport(&server.tls, server.address, &[next]).await.unwrap();
}
