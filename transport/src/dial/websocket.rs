//! Client side of WebSocket over HTTP/1.1.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    client::conn::http1,
    header::{
        AUTHORIZATION, CONNECTION, HOST, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
        SEC_WEBSOCKET_VERSION, UPGRADE,
    },
};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::handshake::{client::generate_key, derive_accept_key};

use super::{DIAL_TIMEOUT, DialError, connect};
use crate::{
    ClientTls, Encoding, FrameReader, FrameWriter, FramedConnection, TransportKind,
    connection::{
        ConnectionTimeouts, KEEPALIVE_TIMEOUT, KeepAlive, ReaderKind, WRITE_TIMEOUT, WriterKind,
        stop::StopSignal,
        websocket::{self, Role, WebSocketIo},
    },
};

/// Opens a WebSocket over HTTP/1.1, sending `bearer` in the `Authorization` header if it is given.
///
/// # Errors
/// See [`DialError`].
pub async fn websocket(
    tls: &ClientTls,
    address: SocketAddr,
    encoding: Encoding,
    bearer: Option<&str>,
) -> Result<FramedConnection, DialError> {
    websocket_with_keepalive(tls, address, encoding, bearer, KeepAlive::Fast).await
}

/// Like [`websocket`], with a choice of how often the idle connection is pinged.
///
/// # Errors
/// See [`DialError`].
pub async fn websocket_with_keepalive(
    tls: &ClientTls,
    address: SocketAddr,
    encoding: Encoding,
    bearer: Option<&str>,
    keepalive: KeepAlive,
) -> Result<FramedConnection, DialError> {
    timeout(DIAL_TIMEOUT, Box::pin(dial(tls, address, encoding, bearer, keepalive)))
        .await
        .map_err(|_| DialError::TimedOut { address })?
}

async fn dial(
    tls: &ClientTls,
    address: SocketAddr,
    encoding: Encoding,
    bearer: Option<&str>,
    keepalive: KeepAlive,
) -> Result<FramedConnection, DialError> {
    let stream = connect(tls, address).await?;
    // Make closing the socket send a TCP reset, which discards unsent data. Otherwise the kernel
    // could still deliver the requests of an abandoned connection when a partition heals.
    socket2::SockRef::from(stream.get_ref().0)
        .set_linger(Some(std::time::Duration::ZERO))
        .map_err(|error| DialError::Unreachable { address, detail: error.to_string() })?;
    let unreachable =
        |error: hyper::Error| DialError::Unreachable { address, detail: error.to_string() };
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(unreachable)?;
    // The task ends when the connection is upgraded or fails.
    tokio::spawn(connection.with_upgrades());
    let key = generate_key();
    let request = upgrade_request(&tls.host_header(address), encoding, keepalive, bearer, &key)?;
    let response = sender.send_request(request).await.map_err(unreachable)?;
    check_upgrade_response(&response, &key)?;
    let upgraded = hyper::upgrade::on(response).await.map_err(unreachable)?;
    let parts = upgraded
        .downcast::<TokioIo<TlsStream<TcpStream>>>()
        .map_err(|_| DialError::Protocol("the upgraded stream has an unexpected type".into()))?;
    let (reader, writer) = websocket::new_halves(
        WebSocketIo::ClientTls(Box::new(parts.io.into_inner())),
        &parts.read_buf,
        Role::Client,
        encoding,
        ConnectionTimeouts {
            keepalive: keepalive.timeout(KEEPALIVE_TIMEOUT),
            write: WRITE_TIMEOUT,
        },
        StopSignal::never(),
    );
    Ok(FramedConnection {
        reader: FrameReader::new(ReaderKind::WebSocket(reader)),
        writer: FrameWriter::new(WriterKind::WebSocket(writer)),
        encoding,
        kind: TransportKind::WebSocket,
        peer: Some(address),
        bearer: None,
        device: None,
        resume_token: None,
        permit: None,
        memory: Default::default(),
        http_meter: None,
    })
}

fn upgrade_request(
    host: &str,
    encoding: Encoding,
    keepalive: KeepAlive,
    bearer: Option<&str>,
    key: &str,
) -> Result<Request<Empty<Bytes>>, DialError> {
    let path = match encoding {
        Encoding::Binary => "/chat?encoding=binary",
        Encoding::Text => "/chat?encoding=text",
    };
    let option = if keepalive == KeepAlive::Slow { "&keepalive=slow" } else { "" };
    let mut request = Request::builder()
        .method(Method::GET)
        .uri(format!("{path}{option}"))
        .header(HOST, host)
        .header(CONNECTION, "upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_VERSION, "13")
        .header(SEC_WEBSOCKET_KEY, key);
    if let Some(token) = bearer {
        request = request.header(AUTHORIZATION, bearer_header(token)?);
    }
    request.body(Empty::new()).map_err(|error| DialError::Protocol(error.to_string()))
}

/// Builds a `Bearer <token>` header value, marked sensitive to keep it out of debug output.
pub(crate) fn bearer_header(token: &str) -> Result<HeaderValue, DialError> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| DialError::Protocol("the token is not a valid HTTP header value".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

fn check_upgrade_response(response: &Response<Incoming>, key: &str) -> Result<(), DialError> {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(DialError::Refused { status: response.status().as_u16() });
    }
    let accept = derive_accept_key(key.as_bytes());
    match response.headers().get(SEC_WEBSOCKET_ACCEPT) {
        Some(value) if value.as_bytes() == accept.as_bytes() => Ok(()),
        _ => Err(DialError::Protocol(
            "Sec-WebSocket-Accept is missing or does not match the key".into(),
        )),
    }
}
