//! Client-side TCP and TLS setup, for WebSocket.

use std::{io, net::SocketAddr};

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::DialError;
use crate::ClientTls;

/// Connects and verifies the server. Its certificate must be valid for the host name that resolved
/// to `address`. If no host name is known, it must be valid for the IP address.
pub(crate) async fn connect(
    tls: &ClientTls,
    address: SocketAddr,
) -> Result<TlsStream<TcpStream>, DialError> {
    let unreachable =
        |error: io::Error| DialError::Unreachable { address, detail: error.to_string() };
    let stream = TcpStream::connect(address).await.map_err(unreachable)?;
    stream.set_nodelay(true).map_err(unreachable)?;
    let connector = TlsConnector::from(std::sync::Arc::clone(&tls.inner.tcp));
    let name = ServerName::try_from(tls.server_name(address))
        .map_err(|error| DialError::Untrusted { address, detail: error.to_string() })?;
    connector.connect(name, stream).await.map_err(|error| handshake_error(address, &error))
}

fn handshake_error(address: SocketAddr, error: &io::Error) -> DialError {
    let detail = error.to_string();
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(_)) => DialError::Untrusted { address, detail },
        _ => DialError::Unreachable { address, detail },
    }
}
