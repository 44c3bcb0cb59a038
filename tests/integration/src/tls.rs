//! TLS clients and servers set up directly with `rustls`, independently of the product.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// A client certificate and its key, in PEM format.
pub type ClientIdentity<'a> = (&'a [u8], &'a [u8]);

/// Connects to `address`, verifying the server against `ca_pem` and offering one ALPN protocol.
/// Presents `identity`, if given, when the server requests a client certificate.
///
/// # Errors
/// If the server is not trusted or closes the connection.
///
/// # Panics
/// If a certificate or key is not valid PEM.
pub async fn connect(
    address: SocketAddr,
    ca_pem: &[u8],
    protocol: &str,
    identity: Option<ClientIdentity<'_>>,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::from(address.ip());
    connect_with_name(address, name, ca_pem, protocol, identity).await
}

/// Like [`connect`], but expects the server name `name` instead of the IP address.
///
/// # Errors
/// If the server is not trusted or closes the connection.
///
/// # Panics
/// If a certificate or key is not valid PEM.
pub async fn connect_with_name(
    address: SocketAddr,
    name: ServerName<'static>,
    ca_pem: &[u8],
    protocol: &str,
    identity: Option<ClientIdentity<'_>>,
) -> io::Result<TlsStream<TcpStream>> {
    let config = client_config(ca_pem, protocol, identity);
    let stream = TcpStream::connect(address).await?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Returns an HTTPS client with the settings of [`client_config`].
pub fn https_client(
    ca_pem: &[u8],
    protocol: &str,
    identity: Option<ClientIdentity<'_>>,
) -> reqwest::ClientBuilder {
    let client = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    client.tls_backend_preconfigured(client_config(ca_pem, protocol, identity))
}

/// Returns a client configuration that trusts only `ca_pem` and offers one ALPN protocol.
///
/// # Panics
/// If a certificate or key is not valid PEM.
#[must_use]
pub fn client_config(
    ca_pem: &[u8],
    protocol: &str,
    identity: Option<ClientIdentity<'_>>,
) -> rustls::ClientConfig {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca_pem).expect("PEM")).expect("a CA certificate");
    let provider = transport::tls::provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<_, _>>();
            let key = PrivateKeyDer::from_pem_slice(key).expect("a key");
            builder.with_client_auth_cert(chain.expect("PEM"), key).expect("key and certificate")
        }
    };
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    config
}

/// Returns an acceptor for a mock server, which presents the certificate of a node's client
/// listener and supports the given ALPN protocols.
///
/// # Panics
/// If the node's certificate or key is missing or invalid.
#[must_use]
pub fn acceptor(node_dir: &Path, protocols: &[&str]) -> TlsAcceptor {
    let chain = CertificateDer::pem_file_iter(node_dir.join("client.pem")).expect("a file");
    let key = PrivateKeyDer::from_pem_file(node_dir.join("client.key")).expect("a key");
    let provider = transport::tls::provider();
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_no_client_auth()
        .with_single_cert(chain.collect::<Result<_, _>>().expect("PEM"), key)
        .expect("key and certificate");
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    TlsAcceptor::from(Arc::new(config))
}
