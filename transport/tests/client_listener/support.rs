//! Test support: an echo server, third-party clients and a timeout helper.

use std::{collections::VecDeque, future::Future, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use hyper_util::rt::TokioIo;
use quinn::crypto::rustls::QuicClientConfig;
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject};
use tokio::{io::AsyncWriteExt, net::TcpStream, sync::mpsc};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_tungstenite::{WebSocketStream, tungstenite::protocol::Role};
use tokio_util::sync::CancellationToken;
use transport::{
    BrowserIdentity, ClientTls, ConnectionHandler, Encoding, FramedConnection, ServerIdentity,
    TransportError, TransportKind,
    ca::CertificateAuthority,
    client_listener::{self, ClientListener, Config, Limits},
    dial,
};

/// Long enough that only a bug can exceed it.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn wait_for<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// The properties of a connection as the server saw them when it opened.
#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) kind: TransportKind,
    pub(crate) encoding: Encoding,
    pub(crate) bearer: Option<String>,
    pub(crate) peer: Option<SocketAddr>,
}

pub(crate) struct EchoServer {
    pub(crate) address: SocketAddr,
    pub(crate) plain: SocketAddr,
    pub(crate) ca_pem: String,
    pub(crate) tls: ClientTls,
    pub(crate) browser_identity: BrowserIdentity,
    pub(crate) opened: mpsc::UnboundedReceiver<ConnectionInfo>,
    pub(crate) closed: mpsc::UnboundedReceiver<Result<(), TransportError>>,
    pub(crate) stop: CancellationToken,
    pub(crate) handle: ClientListener,
}

/// Some day in 2026.
pub(crate) const NOW_MS: u64 = 1_790_000_000_000;

impl EchoServer {
    /// Connects over WebTransport, pinning the server's certificate hashes as a browser does.
    pub(crate) async fn web_transport(&self) -> FramedConnection {
        let hashes = self.browser_identity.hashes();
        dial::web_transport(&self.tls, self.address, &hashes).await.unwrap()
    }

    pub(crate) async fn next_closed(&mut self) -> Result<(), TransportError> {
        wait_for("a connection to close", self.closed.recv()).await.unwrap()
    }

    pub(crate) async fn next_opened(&mut self) -> ConnectionInfo {
        wait_for("a connection to open", self.opened.recv()).await.unwrap()
    }

    pub(crate) fn has_no_new_connection(&mut self) -> bool {
        self.opened.try_recv().is_err()
    }
}

pub(crate) async fn start() -> EchoServer {
    start_with(Limits::default(), axum::Router::new()).await
}

pub(crate) async fn start_with_limits(limits: Limits) -> EchoServer {
    start_with(limits, axum::Router::new()).await
}

pub(crate) async fn start_with(limits: Limits, router: axum::Router) -> EchoServer {
    start_with_runtime(None, limits, router).await
}

/// Starts an echo server, optionally with a background runtime for handshakes and requests.
pub(crate) async fn start_with_runtime(
    background_runtime: Option<tokio::runtime::Handle>,
    limits: Limits,
    router: axum::Router,
) -> EchoServer {
    let (opened_tx, opened) = mpsc::unbounded_channel();
    let (closed_tx, closed) = mpsc::unbounded_channel();
    let on_connection: ConnectionHandler = Arc::new(move |conn| {
        let opened = opened_tx.clone();
        let closed = closed_tx.clone();
        async move {
            conn.permit.as_ref().unwrap().authenticate_backend("echo");
            let _ = opened.send(ConnectionInfo {
                kind: conn.kind,
                encoding: conn.encoding,
                bearer: conn.bearer.clone(),
                peer: conn.peer,
            });
            let _ = closed.send(echo(conn).await);
        }
        .boxed()
    });
    let (ca, _) = CertificateAuthority::create("test").unwrap();
    let issued = ca.issue_server_certificate(&[]).unwrap();
    let identity =
        ServerIdentity::from_pem(issued.certificate_pem.as_bytes(), issued.key_pem.as_bytes())
            .unwrap();
    let stop = CancellationToken::new();
    let browser_identity = BrowserIdentity::generate(NOW_MS).unwrap();
    let config = Config {
        listen: "127.0.0.1:0".parse().unwrap(),
        plain_listen: Some("127.0.0.1:0".parse().unwrap()),
        tls: identity,
        browser_identity: browser_identity.clone(),
        limits,
        proxies: Default::default(),
        meters: None,
        background_runtime,
    };
    let handle = client_listener::serve(config, router, on_connection, stop.clone()).await.unwrap();
    EchoServer {
        address: handle.address(),
        plain: handle.plain_address().unwrap(),
        ca_pem: ca.certificate_pem().to_owned(),
        tls: ClientTls::from_ca_pem(ca.certificate_pem().as_bytes()).unwrap(),
        browser_identity,
        opened,
        closed,
        stop,
        handle,
    }
}

/// Echoes frames until the connection ends, batching those that have already arrived.
pub(crate) async fn echo(mut conn: FramedConnection) -> Result<(), TransportError> {
    let mut queue = VecDeque::new();
    let result = loop {
        match conn.reader.next().await {
            Ok(Some(frame)) => queue.push_back(frame),
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
        while let Some(Ok(Some(frame))) = conn.reader.next().now_or_never() {
            queue.push_back(frame);
        }
        if let Err(error) = conn.writer.send(&mut queue).await {
            break Err(error);
        }
    };
    let reason =
        result.as_ref().err().map_or(transport::CloseReason::Normal, TransportError::close_reason);
    conn.writer.close(reason).await;
    result
}

pub(crate) fn frames<const N: usize>(frames: [&'static str; N]) -> VecDeque<Bytes> {
    frames.into_iter().map(Bytes::from).collect()
}

/// Opens a TLS connection with plain rustls, offering the given ALPN protocols.
pub(crate) async fn raw_tls_stream(server: &EchoServer, alpn: &[&str]) -> TlsStream<TcpStream> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(server.ca_pem.as_bytes()).unwrap()).unwrap();
    let provider = transport::tls::provider();
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    let stream = TcpStream::connect(server.address).await.unwrap();
    let name = ServerName::from(server.address.ip());
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap()
}

/// Performs the WebSocket handshake and returns the raw stream, for sending invalid frames.
pub(crate) async fn raw_websocket(server: &EchoServer, encoding: &str) -> TlsStream<TcpStream> {
    use tokio::io::AsyncReadExt;
    let mut stream = raw_tls_stream(server, &["http/1.1"]).await;
    let request = format!(
        "GET /chat?encoding={encoding} HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive, Upgrade\r\n\
         Upgrade: WebSocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(wait_for("the handshake response", stream.read_u8()).await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    // The example of RFC 6455, section 1.3.
    assert!(head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
    stream
}

/// Opens a WebSocket over HTTP/1.1 with a third-party client.
pub(crate) async fn tungstenite_client(
    server: &EchoServer,
    encoding: &str,
) -> WebSocketStream<TlsStream<TcpStream>> {
    let stream = raw_websocket(server, encoding).await;
    WebSocketStream::from_raw_socket(stream, Role::Client, None).await
}

/// Opens a WebSocket over HTTP/2 (RFC 8441) with a third-party client.
pub(crate) async fn tungstenite_client_h2(
    server: &EchoServer,
    encoding: &str,
) -> WebSocketStream<TokioIo<hyper::upgrade::Upgraded>> {
    use hyper::{Method, Request, Version, client::conn::http2, ext::Protocol};
    let stream = raw_tls_stream(server, &["h2"]).await;
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
    let (mut sender, connection) =
        http2::handshake(hyper_util::rt::TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::builder()
        .method(Method::CONNECT)
        .version(Version::HTTP_2)
        .uri(format!("https://localhost/chat?encoding={encoding}"))
        .extension(Protocol::from_static("websocket"))
        .header("sec-websocket-version", "13")
        .header("authorization", "Bearer over-h2")
        .body(http_body_util::Empty::<Bytes>::new())
        .unwrap();
    // Wait until the connection is ready. The setting that permits extended CONNECT arrives only
    // with the server's first frame.
    sender.ready().await.unwrap();
    let response = wait_for("the response to CONNECT", sender.send_request(request)).await.unwrap();
    assert_eq!(response.status(), 200);
    let upgraded = hyper::upgrade::on(response).await.unwrap();
    WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Client, None).await
}

/// Opens a QUIC connection without sending anything on it, and without keep-alives of its own.
pub(crate) async fn raw_quic_connection(
    address: SocketAddr,
    alpn: &str,
) -> (quinn::Endpoint, quinn::Connection) {
    let mut config = rustls::ClientConfig::builder_with_provider(transport::tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(super::insecure_verifier::AcceptAnyCertificate))
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.into()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap()));
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let connection = endpoint.connect_with(config, address, "localhost").unwrap().await.unwrap();
    (endpoint, connection)
}
