//! TLS configuration for the client listener and its clients: TLS 1.3 only, with the ring provider.
//!
//! The provider is always passed explicitly, because the rustls default depends on which crates are
//! in the build. The peer transport has its own configuration for mutual TLS.

mod pinned;
#[cfg(feature = "server")]
mod server;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use parking_lot::RwLock;
use rustls::{
    RootCertStore,
    client::danger::ServerCertVerifier,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};

pub use self::pinned::CertificateHash;
use self::pinned::CertificateHashVerifier;
#[cfg(feature = "server")]
pub use self::server::ServerIdentity;
#[cfg(feature = "server")]
pub(crate) use self::{pinned::certificate_hash, server::load_certified_key};
use crate::dial::QuicEndpoints;

/// ALPN of the native protocol over QUIC.
pub const ALPN_SYNOD: &[u8] = b"synod/1";
/// ALPN of HTTP/3, which carries WebTransport.
pub const ALPN_H3: &[u8] = b"h3";
pub(crate) const ALPN_H2: &[u8] = b"h2";
pub(crate) const ALPN_HTTP11: &[u8] = b"http/1.1";

/// An invalid certificate or key. Nothing was sent; correct the files before retrying.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A PEM file holds no usable certificate or key.
    #[error("cannot read {what} from PEM: {detail}")]
    Pem {
        /// What the file should contain.
        what: &'static str,
        /// The parser's error message.
        detail: String,
    },
    /// rustls rejected the certificate or key.
    #[error("invalid TLS certificate or key: {0}")]
    Rustls(#[from] rustls::Error),
}

/// A client's TLS configuration, which trusts exactly one set of CAs. Cheap to clone; clones share
/// their UDP sockets and session tickets.
#[derive(Debug, Clone)]
pub struct ClientTls {
    pub(crate) inner: Arc<ClientTlsInner>,
}

#[derive(Debug)]
pub(crate) struct ClientTlsInner {
    /// For TCP: HTTP/1.1.
    pub(crate) tcp: Arc<rustls::ClientConfig>,
    /// For QUIC: the native protocol.
    pub(crate) quic: Arc<rustls::ClientConfig>,
    /// The shared QUIC endpoints, created on first use.
    pub(crate) endpoints: QuicEndpoints,
    /// The host name that each address was resolved from, fixed at construction.
    hosts: BTreeMap<SocketAddr, String>,
    /// Host names from later DNS resolutions.
    resolved_hosts: RwLock<BTreeMap<SocketAddr, String>>,
}

impl ClientTls {
    /// Creates a configuration that trusts only the CA certificates in `pem`.
    ///
    /// # Errors
    /// [`TlsError::Pem`] if it contains no valid certificate.
    pub fn from_ca_pem(pem: &[u8]) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in parse_certificates(pem, "a certificate authority")? {
            roots.add(certificate)?;
        }
        let roots = Arc::new(roots);
        Ok(Self::new(client_config(&roots, ALPN_HTTP11)?, client_config(&roots, ALPN_SYNOD)?))
    }

    /// Creates a configuration that trusts the CAs of the operating system. On Linux, the variables
    /// `SSL_CERT_FILE` and `SSL_CERT_DIR` can name others.
    ///
    /// # Errors
    /// [`TlsError::Rustls`] if the system has none. That is always so on Android, where only Java
    /// code can read them.
    pub fn from_system() -> Result<Self, TlsError> {
        if cfg!(target_os = "android") {
            let detail = "on Android, the application must supply the CA certificates";
            return Err(rustls::Error::General(detail.to_owned()).into());
        }
        let verifier = Arc::new(rustls_platform_verifier::Verifier::new(provider())?);
        let tcp = config_with_verifier(verifier.clone(), ALPN_HTTP11)?;
        Ok(Self::new(tcp, config_with_verifier(verifier, ALPN_SYNOD)?))
    }

    fn new(tcp: Arc<rustls::ClientConfig>, quic: Arc<rustls::ClientConfig>) -> Self {
        let inner = ClientTlsInner {
            tcp,
            quic,
            endpoints: QuicEndpoints::default(),
            hosts: BTreeMap::new(),
            resolved_hosts: RwLock::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns a configuration with the same CAs, for servers whose addresses were resolved from
    /// host names.
    ///
    /// A server at an address in `hosts` must present a certificate for the corresponding name. Any
    /// other server must present a certificate for its IP address.
    #[must_use]
    pub fn with_hosts(&self, hosts: BTreeMap<SocketAddr, String>) -> Self {
        let tcp = Arc::clone(&self.inner.tcp);
        let quic = Arc::clone(&self.inner.quic);
        let endpoints = QuicEndpoints::default();
        let resolved_hosts = RwLock::default();
        Self { inner: Arc::new(ClientTlsInner { tcp, quic, endpoints, hosts, resolved_hosts }) }
    }

    /// Records the host names from a later DNS resolution, replacing those of the previous call.
    /// Applies to all clones.
    pub fn set_resolved_hosts(&self, hosts: BTreeMap<SocketAddr, String>) {
        *self.inner.resolved_hosts.write() = hosts;
    }

    /// Returns the `Host` header for the server at `address`. A reverse proxy routes by it.
    pub(crate) fn host_header(&self, address: SocketAddr) -> String {
        let name = self.server_name(address);
        if name.parse::<std::net::IpAddr>().is_ok() {
            address.to_string()
        } else {
            format!("{name}:{}", address.port())
        }
    }

    /// Returns the name that the certificate of the server at `address` must be valid for.
    pub(crate) fn server_name(&self, address: SocketAddr) -> String {
        let ClientTlsInner { hosts, resolved_hosts, .. } = &*self.inner;
        let host =
            hosts.get(&address).cloned().or_else(|| resolved_hosts.read().get(&address).cloned());
        host.unwrap_or_else(|| address.ip().to_string())
    }
}

pub(crate) fn client_config(
    roots: &Arc<RootCertStore>,
    alpn: &[u8],
) -> Result<Arc<rustls::ClientConfig>, TlsError> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(Arc::clone(roots))
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(Arc::new(config))
}

/// Returns an HTTP/3 client configuration that trusts certificates only by hash.
pub(crate) fn browser_config(
    hashes: &[CertificateHash],
) -> Result<Arc<rustls::ClientConfig>, TlsError> {
    config_with_verifier(Arc::new(CertificateHashVerifier::new(hashes)), ALPN_H3)
}

fn config_with_verifier(
    verifier: Arc<dyn ServerCertVerifier>,
    alpn: &[u8],
) -> Result<Arc<rustls::ClientConfig>, TlsError> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(Arc::new(config))
}

/// Returns the crypto provider used throughout the process.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, which SECURITY.md says")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Parses all certificates in a PEM file, and fails if there is none.
pub(crate) fn parse_certificates(
    pem: &[u8],
    what: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| TlsError::Pem { what, detail: error.to_string() })?;
    if all.is_empty() {
        return Err(TlsError::Pem { what, detail: "no certificate found".into() });
    }
    Ok(all)
}
