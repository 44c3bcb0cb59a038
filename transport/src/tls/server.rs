//! The certificates that a client listener presents, and its TLS configurations.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::{
    pki_types::{PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use super::{ALPN_H2, ALPN_H3, ALPN_HTTP11, ALPN_SYNOD, TlsError, parse_certificates, provider};
use crate::{
    public_certificates::{ALPN_ACME, PublicCertificates},
    web_transport_cert::BrowserIdentity,
};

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

/// Selects the certificate by ALPN. A client that offers both the native protocol and HTTP/3 gets
/// the native protocol, and the certificate for that protocol.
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
