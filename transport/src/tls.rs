//! TLS configuration for the client listener and its clients: TLS 1.3 only, with the ring provider.
//!
//! The provider is always passed explicitly, because the rustls default depends on which crates are
//! in the build. The peer transport has its own configuration for mutual TLS.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use parking_lot::RwLock;
use rustls::{
    RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use crate::{
    dial::QuicEndpoints,
    public_certificates::{ALPN_ACME, PublicCertificates},
    web_transport_cert::{BrowserIdentity, CertificateHash, CertificateHashVerifier},
};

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

/// The certificate chain and key that a listener presents.
///
/// Clones share state: [`ServerIdentity::replace`] applies to new handshakes on all of them.
/// Established connections are not affected.
#[derive(Debug, Clone)]
pub struct ServerIdentity {
    resolver: Arc<CertificateResolver>,
}

/// Selects a public certificate by server name, falling back to the node's own.
#[derive(Debug)]
struct CertificateResolver {
    own: RwLock<Arc<CertifiedKey>>,
    public: RwLock<PublicCertificates>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let public_certificate = self.public.read().resolve(&hello);
        public_certificate.unwrap_or_else(|| Some(self.own.read().clone()))
    }
}

impl ServerIdentity {
    /// Parses a certificate chain (leaf first) and its private key (PKCS#8, SEC1 or PKCS#1) from
    /// PEM.
    ///
    /// # Errors
    /// [`TlsError::Pem`] if either cannot be parsed, and [`TlsError::Rustls`] if they do not match.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let resolver = CertificateResolver {
            own: RwLock::new(load_certified_key(chain, key)?),
            public: RwLock::default(),
        };
        Ok(Self { resolver: Arc::new(resolver) })
    }

    /// Replaces the chain and key for new handshakes.
    ///
    /// # Errors
    /// As for [`ServerIdentity::from_pem`]. The current certificate stays in use.
    pub fn replace(&self, chain: &[u8], key: &[u8]) -> Result<(), TlsError> {
        *self.resolver.own.write() = load_certified_key(chain, key)?;
        Ok(())
    }

    /// Replaces the certificates served to clients that connect by a public name.
    pub fn set_public_certificates(&self, certificates: PublicCertificates) {
        *self.resolver.public.write() = certificates;
    }

    /// Returns the configuration for TCP: HTTP/2, HTTP/1.1 and ACME validation.
    pub(crate) fn tcp_config(&self) -> Result<Arc<rustls::ServerConfig>, TlsError> {
        Ok(Arc::new(server_config(self.resolver.clone(), &[ALPN_H2, ALPN_HTTP11, ALPN_ACME])?))
    }

    /// Returns the configuration for QUIC. The native protocol uses this identity, and HTTP/3 uses
    /// `browser_identity`. 0-RTT data is disabled because it can be replayed.
    pub(crate) fn quic_config(
        &self,
        browser_identity: &BrowserIdentity,
    ) -> Result<rustls::ServerConfig, TlsError> {
        let resolver = AlpnResolver {
            fallback: self.resolver.clone(),
            browser_identity: browser_identity.clone(),
        };
        server_config(Arc::new(resolver), &[ALPN_SYNOD, ALPN_H3])
    }
}

fn server_config(
    resolver: Arc<dyn ResolvesServerCert>,
    protocols: &[&[u8]],
) -> Result<rustls::ServerConfig, TlsError> {
    let mut config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    Ok(config)
}

/// Selects the certificate by ALPN. A client that offers both protocols gets the native one and its
/// certificate.
#[derive(Debug)]
struct AlpnResolver {
    fallback: Arc<CertificateResolver>,
    browser_identity: BrowserIdentity,
}

impl ResolvesServerCert for AlpnResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let offers = |protocol| hello.alpn().is_some_and(|mut all| all.any(|one| one == protocol));
        if offers(ALPN_H3) && !offers(ALPN_SYNOD) {
            return Some(self.browser_identity.current_key());
        }
        self.fallback.resolve(hello)
    }
}

pub(crate) fn load_certified_key(chain: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = parse_certificates(chain, "a certificate chain")?;
    let key = PrivateKeyDer::from_pem_slice(key)
        .map_err(|error| TlsError::Pem { what: "a private key", detail: error.to_string() })?;
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &provider())?))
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
        let inner = ClientTlsInner {
            tcp: client_config(&roots, ALPN_HTTP11)?,
            quic: client_config(&roots, ALPN_SYNOD)?,
            endpoints: QuicEndpoints::default(),
            hosts: BTreeMap::new(),
            resolved_hosts: RwLock::default(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns a configuration with the same CAs for servers that were resolved from host names. A
    /// server at an address in `hosts` must present a certificate for that name, and any other
    /// server one for its IP address.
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
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(CertificateHashVerifier::new(hashes)))
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN_H3.to_vec()];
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
