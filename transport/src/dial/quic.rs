//! Client side of the native protocol over QUIC.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use quinn::{
    ClientConfig, ConnectError, Connecting, Connection, ConnectionError, Endpoint, EndpointConfig,
    RecvStream, SendStream, TokioRuntime, crypto::rustls::QuicClientConfig,
};
use tokio::time::timeout;

use super::{DIAL_TIMEOUT, DialError};
use crate::{
    ClientTls, Encoding, FrameReader, FrameWriter, FramedConnection, TransportKind,
    connection::{
        KEEPALIVE_TIMEOUT, ReaderKind, WRITE_TIMEOUT, WriterKind,
        quic::{self, session::WebTransportSession, settings},
        stop::StopSignal,
    },
};

/// One UDP socket per address family, shared by all connections of one [`ClientTls`].
#[derive(Debug, Default)]
pub(crate) struct QuicEndpoints {
    v4: Mutex<Option<Endpoint>>,
    v6: Mutex<Option<Endpoint>>,
}

/// Connects using the native protocol over QUIC. The node sees the stream only once the first frame
/// is sent.
///
/// # Errors
/// See [`DialError`].
pub async fn quic(tls: &ClientTls, address: SocketAddr) -> Result<FramedConnection, DialError> {
    let connecting = connect(tls, Arc::clone(&tls.inner.quic), address)?;
    let establish = async {
        let connection = connecting.await?;
        let stream = connection.open_bi().await?;
        Ok::<_, ConnectionError>((connection, stream))
    };
    let (connection, (send, receive)) = timeout(DIAL_TIMEOUT, establish)
        .await
        .map_err(|_| DialError::TimedOut { address })?
        .map_err(|error| dial_error(address, &error))?;
    Ok(framed_connection(address, connection, send, receive, None))
}

/// Wraps a bidirectional stream in a framed connection. `session` is set for WebTransport.
pub(super) fn framed_connection(
    address: SocketAddr,
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
    session: Option<WebTransportSession>,
) -> FramedConnection {
    let kind = if session.is_some() { TransportKind::WebTransport } else { TransportKind::Quic };
    let (mut reader, writer) = quic::new_halves(
        connection.clone(),
        send,
        receive,
        session,
        WRITE_TIMEOUT,
        StopSignal::never(),
    );
    // Close the connection as soon as the node is silent. A client need not wait for QUIC's idle
    // timeout, because it can use another node.
    reader.on_silence(move |_| connection.close(crate::CloseReason::TimedOut.code().into(), &[]));
    FramedConnection {
        reader: FrameReader::new(ReaderKind::Quic(Box::new(reader))),
        writer: FrameWriter::new(WriterKind::Quic(writer)),
        encoding: Encoding::Binary,
        kind,
        peer: Some(address),
        bearer: None,
        device: None,
        resume_token: None,
        permit: None,
        memory: Default::default(),
        http_meter: None,
    }
}

/// Starts a QUIC handshake with `config`, using the sockets of `tls`.
pub(super) fn connect(
    tls: &ClientTls,
    config: Arc<rustls::ClientConfig>,
    address: SocketAddr,
) -> Result<Connecting, DialError> {
    let crypto = QuicClientConfig::try_from(config)
        .map_err(|error| DialError::Protocol(error.to_string()))?;
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(settings::transport_config(KEEPALIVE_TIMEOUT)));
    tls.inner.endpoints.connect(config, address, &tls.server_name(address))
}

impl QuicEndpoints {
    /// Makes the next connection bind a new socket. An old socket stays open until the last
    /// connection that uses it has closed.
    pub(crate) fn clear(&self) {
        self.v4.lock().take();
        self.v6.lock().take();
    }

    fn connect(
        &self,
        config: ClientConfig,
        address: SocketAddr,
        name: &str,
    ) -> Result<Connecting, DialError> {
        let unreachable = |detail: String| DialError::Unreachable { address, detail };
        let mut cached = if address.is_ipv4() { self.v4.lock() } else { self.v6.lock() };
        if let Some(endpoint) = cached.as_ref() {
            match endpoint.connect_with(config.clone(), address, name) {
                // The runtime that drove the cached endpoint is gone, so create a new endpoint
                // below.
                Err(ConnectError::EndpointStopping) => {}
                result => return result.map_err(|error| unreachable(error.to_string())),
            }
        }
        let local: SocketAddr = if address.is_ipv4() {
            (Ipv4Addr::UNSPECIFIED, 0).into()
        } else {
            (Ipv6Addr::UNSPECIFIED, 0).into()
        };
        let endpoint = settings::bind(local)
            .and_then(|socket| {
                let runtime = Arc::new(TokioRuntime);
                Endpoint::new(EndpointConfig::default(), None, socket, runtime)
            })
            .map_err(|error| unreachable(error.to_string()))?;
        let endpoint = cached.insert(endpoint);
        endpoint.connect_with(config, address, name).map_err(|error| unreachable(error.to_string()))
    }
}

/// QUIC carries TLS alerts as codes 0x100 + alert; these are the ones about certificates.
const CERTIFICATE_ALERTS: std::ops::RangeInclusive<u64> = 0x12a..=0x130;

pub(super) fn dial_error(address: SocketAddr, error: &ConnectionError) -> DialError {
    let detail = error.to_string();
    match error {
        ConnectionError::TimedOut => DialError::TimedOut { address },
        ConnectionError::TransportError(error)
            if CERTIFICATE_ALERTS.contains(&u64::from(error.code)) =>
        {
            DialError::Untrusted { address, detail }
        }
        _ => DialError::Unreachable { address, detail },
    }
}
