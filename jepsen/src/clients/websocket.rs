//! A minimal WebSocket client for the documented JSON protocol, over HTTP/1.1 and TLS with the
//! cluster's CA. It shares no code with the Rust client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

/// Timeout for TCP, TLS, the upgrade and the greeting together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The connection counts as dead after this long without a frame, including pings.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Opens TLS connections that trust one CA.
#[derive(Clone)]
pub(crate) struct TlsDialer(TlsConnector);

impl std::fmt::Debug for TlsDialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsDialer")
    }
}

impl TlsDialer {
    /// Creates a dialer that trusts the CA certificates in `ca_pem`.
    pub(crate) fn new(ca_pem: &[u8]) -> Result<Self, String> {
        let mut roots = rustls::RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(ca_pem) {
            let certificate = certificate.map_err(|error| format!("{error:?}"))?;
            roots.add(certificate).map_err(|error| error.to_string())?;
        }
        let provider = transport::tls::provider();
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Opens a TLS connection and verifies the certificate against the IP address.
    pub(crate) async fn connect(&self, to: SocketAddr) -> std::io::Result<TlsStream<TcpStream>> {
        let tcp = TcpStream::connect(to).await?;
        tcp.set_nodelay(true)?;
        self.0.connect(ServerName::from(to.ip()), tcp).await
    }
}

/// An open `/chat` WebSocket that uses the JSON encoding.
#[derive(Debug)]
pub(crate) struct JsonSocket {
    socket: WebSocketStream<TlsStream<TcpStream>>,
    connection_id: String,
}

impl JsonSocket {
    /// Connects to a node and reads its greeting.
    pub(crate) async fn connect(
        dialer: &TlsDialer,
        node: SocketAddr,
        token: &str,
    ) -> Result<Self, String> {
        timeout(CONNECT_TIMEOUT, Self::handshake(dialer, node, token))
            .await
            .unwrap_or_else(|_| Err("timed out connecting".to_owned()))
    }

    async fn handshake(dialer: &TlsDialer, node: SocketAddr, token: &str) -> Result<Self, String> {
        let tls = dialer.connect(node).await.map_err(|error| error.to_string())?;
        let url = format!("wss://{node}/chat?encoding=text");
        let mut request = url.into_client_request().map_err(|error| error.to_string())?;
        let bearer = format!("Bearer {token}")
            .parse()
            .map_err(|_| "the token is not a valid header value".to_owned())?;
        request.headers_mut().insert("authorization", bearer);
        let (socket, _) = tokio_tungstenite::client_async(request, tls)
            .await
            .map_err(|error| error.to_string())?;
        let mut this = Self { socket, connection_id: String::new() };
        let greeting = this.recv().await.ok_or("the connection closed before the greeting")?;
        let id = greeting["connection_id"].as_str().ok_or("the greeting has no connection id")?;
        this.connection_id = id.to_owned();
        Ok(this)
    }

    /// Sends one item.
    pub(crate) async fn send(&mut self, item: &Value) -> Result<(), String> {
        let frame = json!({ "connection_id": self.connection_id, "payload": [item] });
        self.socket.send(Message::text(frame.to_string())).await.map_err(|error| error.to_string())
    }

    /// Returns the next frame, or `None` if the connection is closed or idle for too long.
    /// Cancel-safe.
    pub(crate) async fn recv(&mut self) -> Option<Value> {
        loop {
            match timeout(IDLE_TIMEOUT, self.socket.next()).await.ok()??.ok()? {
                Message::Text(text) => return serde_json::from_str(&text).ok(),
                Message::Close(_) => return None,
                _ => {}
            }
        }
    }

    /// Closes the connection, gracefully if possible.
    pub(crate) async fn close(mut self) {
        // Drop the connection even if the close handshake fails.
        let _ = timeout(Duration::from_millis(200), self.socket.close(None)).await;
    }
}

/// Returns all items of a frame, whether it is a live frame or the initial backlog.
pub(crate) fn frame_items(frame: Value) -> Vec<Value> {
    let payload = |mut envelope: Value| match envelope["payload"].take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    };
    let mut frame = frame;
    match frame["messages"].take() {
        Value::Array(envelopes) => envelopes.into_iter().flat_map(payload).collect(),
        _ => payload(frame),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_items_from_live_and_backlog_frames() {
        let live = json!({"connection_id": "x", "payload": [{"a": 1}, {"a": 2}]});
        let first = json!({"messages": [{"payload": [{"a": 1}]}, {"payload": [{"a": 2}]}]});
        assert_eq!(frame_items(live), frame_items(first));
        assert!(frame_items(json!({"error": {}})).is_empty());
    }
}
