//! TLS connections made directly with `rustls`, with or without a client certificate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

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
    let mut roots = rustls::RootCertStore::empty();
    let certificate = CertificateDer::from_pem_slice(ca_pem).expect("the cluster's certificate");
    roots.add(certificate).expect("a valid CA certificate");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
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
    let stream = TcpStream::connect(address).await?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}
