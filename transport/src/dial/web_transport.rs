//! Client side of WebTransport, as a browser uses it: one session at `/chat` with one stream of
//! frames.

use std::net::SocketAddr;

use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::time::timeout;
use url::Url;
use web_transport_proto::{ConnectError, ConnectRequest, ConnectResponse, Frame, VarInt as Number};

use super::{
    DIAL_TIMEOUT, DialError,
    quic::{connect, dial_error, framed_connection},
};
use crate::{
    ClientTls, FramedConnection,
    connection::quic::session::{WebTransportSession, exchange_settings},
    tls::CertificateHash,
    tls::browser_config,
};

/// Connects over WebTransport to a node whose certificate has one of the hashes in `certificates`.
/// Nodes publish their hashes at `/v1/web-transport`. Only the UDP sockets of `tls` are used.
///
/// # Errors
/// See [`DialError`].
pub async fn web_transport(
    tls: &ClientTls,
    address: SocketAddr,
    certificates: &[CertificateHash],
) -> Result<FramedConnection, DialError> {
    let connecting = connect(tls, browser_config(certificates)?, address)?;
    let establish = async {
        let connection = connecting.await.map_err(|error| dial_error(address, &error))?;
        let ((send, receive), session) = open_session(&connection, address).await?;
        Ok(framed_connection(address, connection, send, receive, Some(session)))
    };
    timeout(DIAL_TIMEOUT, Box::pin(establish)).await.map_err(|_| DialError::TimedOut { address })?
}

async fn open_session(
    connection: &Connection,
    address: SocketAddr,
) -> Result<((SendStream, RecvStream), WebTransportSession), DialError> {
    let protocol_error = |error: &dyn std::error::Error| DialError::Protocol(error.to_string());
    let connection_error = |error: quinn::ConnectionError| dial_error(address, &error);
    let control = exchange_settings(connection).await.map_err(|error| protocol_error(&error))?;
    let url =
        Url::parse(&format!("https://{address}/chat")).map_err(|error| protocol_error(&error))?;
    let (mut request_send, mut request_recv) =
        connection.open_bi().await.map_err(connection_error)?;
    ConnectRequest::new(url)
        .write(&mut request_send)
        .await
        .map_err(|error| protocol_error(&error))?;
    match ConnectResponse::read(&mut request_recv).await {
        Ok(_) => {}
        Err(ConnectError::WrongStatus(Some(status))) => {
            return Err(DialError::Refused { status: status.as_u16() });
        }
        Err(error) => return Err(protocol_error(&error)),
    }
    let (mut send, receive) = connection.open_bi().await.map_err(connection_error)?;
    let mut header = Vec::new();
    Frame::WEBTRANSPORT.encode(&mut header);
    let session_id = u64::from(VarInt::from(request_send.id()));
    Number::try_from(session_id).map_err(|error| protocol_error(&error))?.encode(&mut header);
    send.write_all(&header).await.map_err(|error| protocol_error(&error))?;
    Ok(((send, receive), WebTransportSession { control, request: (request_send, request_recv) }))
}
