//! Server side of the WebTransport handshake: HTTP/3 settings, one CONNECT request for `/chat`,
//! then one stream.
//!
//! Any other request gets a 404 and the connection is closed. The client has stream credit only for
//! the request and one data stream, so it cannot open a second session or stream.

use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::{io::AsyncReadExt as _, time::timeout};
use web_transport_proto::{
    ConnectRequest, ConnectResponse, Frame, VarInt as Number, http::StatusCode,
};

use crate::{
    CloseReason,
    connection::{
        CLOSE_TIMEOUT,
        quic::session::{CONTROL_BYTES_MAX, WebTransportSession, exchange_settings},
    },
};

/// The session path, the same as for WebSockets.
const PATH: &str = "/chat";
/// One stream for the CONNECT request and one for frames.
const BIDI_STREAMS_MAX: u32 = 2;

/// Waits for the client to open a WebTransport session and the session's stream. The caller must
/// apply a timeout.
pub(super) async fn accept(
    connection: &Connection,
) -> Result<((SendStream, RecvStream), WebTransportSession), CloseReason> {
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(BIDI_STREAMS_MAX));
    let control = exchange_settings(connection).await.map_err(|error| {
        tracing::debug!(%error, "WebTransport settings exchange failed");
        CloseReason::Protocol
    })?;
    let (mut request_send, mut request_recv) = map_closed(connection.accept_bi().await)?;
    let request = ConnectRequest::read(&mut (&mut request_recv).take(CONTROL_BYTES_MAX)).await;
    if !request.is_ok_and(|request| is_chat_request(&request)) {
        reject_not_found(&mut request_send).await;
        return Err(CloseReason::NotServed);
    }
    let written = ConnectResponse::OK.write(&mut request_send).await;
    written.map_err(|_| CloseReason::Normal)?;
    let session_id = u64::from(VarInt::from(request_send.id()));
    let (send, mut receive) = map_closed(connection.accept_bi().await)?;
    for expected in [Frame::WEBTRANSPORT.0.into_inner(), session_id] {
        match Number::read(&mut receive).await {
            Ok(number) if number.into_inner() == expected => {}
            _ => return Err(CloseReason::Protocol),
        }
    }
    Ok(((send, receive), WebTransportSession { control, request: (request_send, request_recv) }))
}

fn map_closed<T>(accepted: Result<T, quinn::ConnectionError>) -> Result<T, CloseReason> {
    accepted.map_err(|_| CloseReason::Normal)
}

/// Returns whether `request` is for the chat path. It must not ask for any encoding but the binary
/// one, which is the only one that WebTransport supports.
fn is_chat_request(request: &ConnectRequest) -> bool {
    request.url.path() == PATH && matches!(request.url.query(), None | Some("encoding=binary"))
}

async fn reject_not_found(request_send: &mut SendStream) {
    let respond = async {
        if ConnectResponse::new(StatusCode::NOT_FOUND).write(request_send).await.is_ok() {
            let _ = request_send.finish();
            let _ = request_send.stopped().await;
        }
    };
    let _ = timeout(CLOSE_TIMEOUT, respond).await;
}
