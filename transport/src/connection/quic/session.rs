//! The WebTransport session around a QUIC stream: the settings exchange, the CONNECT stream and the
//! close handshake (draft-ietf-webtrans-http3).
//!
//! Framing is the same as for `synod/1`: one bidirectional stream. WebTransport maps application
//! close codes into a range of HTTP/3 error codes; [`to_http3_code`] and [`from_wire_code`] convert
//! them.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::{
    io::AsyncReadExt as _,
    io::AsyncWriteExt,
    time::{Instant, timeout_at},
};
use web_transport_proto::{
    Capsule, Frame, Http3CapsuleReader, Settings, VarInt as Number, error_from_http3,
    error_to_http3,
};

use super::map_connection_error;
use crate::{CloseReason, TransportError};

/// Unidirectional streams that an HTTP/3 peer must be allowed to open: one control and two QPACK
/// streams (RFC 9114, 6.2).
pub(crate) const CONTROL_STREAMS: u32 = 3;
/// The maximum number of bytes that are read for a session's settings. The same limit applies
/// separately to its request and to its capsules.
///
/// A limit is needed because HTTP/3 allows any number of padding frames in these streams, and the
/// work of skipping the padding is not charged to any client.
pub(crate) const CONTROL_BYTES_MAX: u64 = 4 << 10;
/// Maximum capsules per session. A well-behaved peer sends only one, to close it.
const CAPSULES_MAX: usize = 64;
/// The HTTP/3 code for a close without error (RFC 9114, 8.1).
const H3_NO_ERROR: u64 = 0x100;
/// The code with which the streams of a closed session are reset.
const SESSION_GONE: u64 = 0x170d_7b68;

/// The HTTP/3 control streams. They must stay open, because closing one closes the connection.
#[derive(Debug)]
pub(crate) struct ControlStreams {
    _local: SendStream,
    _remote: Vec<RecvStream>,
}

/// An error in the settings exchange. Used only for diagnostics.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// The connection ended.
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    /// The peer does not support WebTransport, or sent invalid HTTP/3 settings.
    #[error("cannot negotiate WebTransport: {0}")]
    Settings(String),
}

/// Exchanges HTTP/3 settings and checks that the peer supports WebTransport.
pub(crate) async fn exchange_settings(
    connection: &Connection,
) -> Result<ControlStreams, HandshakeError> {
    let settings_error =
        |error: web_transport_proto::SettingsError| HandshakeError::Settings(error.to_string());
    let mut settings = Settings::default();
    settings.enable_webtransport(1);
    let mut local = connection.open_uni().await?;
    settings.write(&mut local).await.map_err(settings_error)?;
    let mut remote = Vec::new();
    for _ in 0..CONTROL_STREAMS {
        let mut stream = connection.accept_uni().await?;
        let settings = Settings::read(&mut (&mut stream).take(CONTROL_BYTES_MAX)).await;
        remote.push(stream);
        match settings {
            Ok(settings) if settings.supports_webtransport() > 0 => {
                return Ok(ControlStreams { _local: local, _remote: remote });
            }
            Ok(_) => break,
            // This is not the control stream, but a QPACK stream that has arrived first. Wait for
            // the next stream.
            Err(web_transport_proto::SettingsError::UnexpectedStreamType(_)) => {}
            Err(error) => return Err(settings_error(error)),
        }
    }
    Err(HandshakeError::Settings("the peer does not support it".into()))
}

/// An established WebTransport session.
#[derive(Debug)]
pub(crate) struct WebTransportSession {
    pub(crate) control: ControlStreams,
    /// The stream of the CONNECT request that opened the session.
    pub(crate) request: (SendStream, RecvStream),
}

impl WebTransportSession {
    /// Splits the session into the parts owned by the reader and by the writer.
    pub(super) fn split(self, connection: &Connection) -> (CloseWatcher, CloseSender) {
        let (request_send, request_recv) = self.request;
        let future = Box::pin(wait_for_close(connection.clone(), request_recv));
        (
            CloseWatcher { future, result: None },
            CloseSender { request_send, _control: self.control },
        )
    }
}

/// Waits for the peer to close the session, and caches the result.
pub(super) struct CloseWatcher {
    future: Pin<Box<dyn Future<Output = Result<(), TransportError>> + Send + Sync>>,
    result: Option<Result<(), TransportError>>,
}

impl std::fmt::Debug for CloseWatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CloseWatcher").field(&self.result).finish()
    }
}

impl CloseWatcher {
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        let result = match self.result.take() {
            Some(result) => result,
            None => ready!(self.future.as_mut().poll(cx)),
        };
        self.result = Some(result.clone());
        Poll::Ready(result)
    }
}

async fn wait_for_close(connection: Connection, stream: RecvStream) -> Result<(), TransportError> {
    let mut capsules = Http3CapsuleReader::new(stream.take(CONTROL_BYTES_MAX));
    for _ in 0..CAPSULES_MAX {
        match capsules.read().await {
            Ok(Some(Capsule::CloseWebTransportSession { code, .. })) => {
                return close_result(code.into());
            }
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(_) => {
                return match connection.close_reason().map(map_connection_error) {
                    Some(TransportError::Closed { code }) => close_result(code),
                    Some(error) => Err(error),
                    None => {
                        Err(TransportError::Lost("the WebTransport session was aborted".into()))
                    }
                };
            }
        }
    }
    Err(TransportError::Flood("capsules"))
}

/// Closes the session with a reason.
#[derive(Debug)]
pub(super) struct CloseSender {
    request_send: SendStream,
    _control: ControlStreams,
}

impl CloseSender {
    /// Sends the close capsule and waits until it is acknowledged or `deadline` passes. The caller
    /// then closes the connection.
    pub(super) async fn send_close(&mut self, reason: CloseReason, deadline: Instant) {
        let code = u32::from(reason.code());
        let mut capsule = Vec::new();
        Capsule::CloseWebTransportSession { code, reason: String::new() }.encode(&mut capsule);
        let mut frame = Vec::new();
        Frame::DATA.encode(&mut frame);
        Number::from_u32(u32::try_from(capsule.len()).expect("a few bytes")).encode(&mut frame);
        frame.extend_from_slice(&capsule);
        let send = async {
            if self.request_send.write_all(&frame).await.is_ok()
                && self.request_send.shutdown().await.is_ok()
            {
                let _ = self.request_send.stopped().await;
            }
        };
        let _ = timeout_at(deadline, send).await;
    }
}

/// Maps a close code to a result: 0 and the normal code are not errors.
pub(super) fn close_result(code: u64) -> Result<(), TransportError> {
    if code == 0 || code == u64::from(CloseReason::Normal.code()) {
        Ok(())
    } else {
        Err(TransportError::Closed { code })
    }
}

/// Converts a code received on a native or HTTP/3 connection to an application close code.
pub(crate) fn from_wire_code(code: VarInt) -> u64 {
    match code.into_inner() {
        H3_NO_ERROR | SESSION_GONE => CloseReason::Normal.code().into(),
        code => error_from_http3(code).map_or(code, u64::from),
    }
}

/// Converts a close reason to its HTTP/3 error code.
pub(crate) fn to_http3_code(reason: CloseReason) -> VarInt {
    let code = error_to_http3(reason.code().into());
    VarInt::from_u64(code).expect("WebTransport error codes are far below 2^62")
}

/// Fuzz entry point for the session parsers. The first byte selects the CONNECT request, CONNECT
/// response, settings or capsule parser.
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(feature = "fuzzing"), expect(unreachable_pub, reason = "exported for fuzzing"))]
pub fn fuzz_session(bytes: &[u8]) {
    use web_transport_proto::{ConnectRequest, ConnectResponse};

    let [selector, bytes @ ..] = bytes else { return };
    let mut stream = bytes;
    let parse = async {
        match selector % 4 {
            0 => drop(ConnectRequest::read(&mut stream).await),
            1 => drop(ConnectResponse::read(&mut stream).await),
            2 => drop(Settings::read(&mut stream).await),
            _ => {
                let mut capsules = Http3CapsuleReader::new(stream);
                while let Ok(Some(_)) = capsules.read().await {}
            }
        }
    };
    futures::FutureExt::now_or_never(parse).expect("reading from a slice never blocks");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn overlong_header_integer_does_not_panic() {
        // A prefixed integer (RFC 7541, 5.1) that overflows 64 bits.
        let mut request = vec![0, 1, 13, 0xff];
        request.extend([0xff; 11]);
        request.push(0x01);
        fuzz_session(&request);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic_the_session_parsers(
            selector in 0..4_u8,
            bytes in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            fuzz_session(&[&[selector], &bytes[..]].concat());
            // Test the same bytes again, this time wrapped in the frame type that the parser
            // expects.
            let kind = [&[1][..], &[1], &[0, 4], &[0]][usize::from(selector)];
            let length = u16::try_from(bytes.len()).expect("short") | 0x4000;
            fuzz_session(&[&[selector], kind, &length.to_be_bytes(), &bytes[..]].concat());
        }
    }

    #[test]
    fn close_codes_round_trip_through_http3() {
        for reason in CloseReason::ALL {
            assert_eq!(
                from_wire_code(to_http3_code(reason)),
                u64::from(reason.code()),
                "{reason:?}"
            );
            assert_eq!(
                from_wire_code(VarInt::from_u32(reason.code().into())),
                u64::from(reason.code())
            );
        }
        assert_eq!(from_wire_code(VarInt::from_u32(0x100)), 1000);
    }
}
