//! Certificates for public DNS names, selected by SNI.
//!
//! Clients that connect by a public name get a certificate from a public CA instead of the
//! cluster's own. An ACME server gets the challenge certificate that proves control of the name
//! (TLS-ALPN-01, RFC 8737).

use std::collections::BTreeMap;
use std::sync::Arc;

use rcgen::{CertificateParams, CustomExtension, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::{pki_types::PrivateKeyDer, server::ClientHello, sign::CertifiedKey};

use crate::ca::CaError;
use crate::tls::{TlsError, load_certified_key, provider};

/// The ALPN protocol of ACME validation connections, which carry no application data.
pub(crate) const ALPN_ACME: &[u8] = b"acme-tls/1";

/// Certificates and ACME challenges by lowercase server name.
#[derive(Debug, Clone, Default)]
pub struct PublicCertificates {
    certificates: BTreeMap<String, Arc<CertifiedKey>>,
    challenges: BTreeMap<String, Arc<CertifiedKey>>,
}

impl PublicCertificates {
    /// Serves the PEM `chain` (leaf first) and `key` for `names`.
    ///
    /// # Errors
    /// As for [`ServerIdentity::from_pem`](crate::ServerIdentity::from_pem). Nothing is added on
    /// error.
    pub fn add_certificate<'a>(
        &mut self,
        names: impl IntoIterator<Item = &'a String>,
        chain: &[u8],
        key: &[u8],
    ) -> Result<(), TlsError> {
        let certified_key = load_certified_key(chain, key)?;
        self.certificates
            .extend(names.into_iter().map(|name| (name.clone(), Arc::clone(&certified_key))));
        Ok(())
    }

    /// Serves a TLS-ALPN-01 challenge certificate for `name`. `digest` is the SHA-256 of the key
    /// authorization.
    ///
    /// # Errors
    /// If the name is not valid in a certificate.
    pub fn add_acme_challenge(&mut self, name: &str, digest: &[u8; 32]) -> Result<(), CaError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(vec![name.to_owned()])?;
        params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
        let certificate = params.self_signed(&key)?;
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let key = provider().key_provider.load_private_key(key).map_err(TlsError::from)?;
        // `CertifiedKey::new` skips validation. That is needed because a challenge certificate
        // would fail the checks for a normal certificate.
        let challenge = CertifiedKey::new(vec![certificate.der().clone()], key);
        self.challenges.insert(name.to_owned(), Arc::new(challenge));
        Ok(())
    }

    /// Selects the certificate for a handshake. Returns `None` to use the node's own certificate,
    /// and `Some(None)` to abort an ACME validation that has no challenge.
    pub(crate) fn resolve(&self, hello: &ClientHello<'_>) -> Option<Option<Arc<CertifiedKey>>> {
        let name = hello.server_name().map(str::to_ascii_lowercase);
        let lookup = |all: &BTreeMap<String, Arc<CertifiedKey>>| all.get(name.as_ref()?).cloned();
        // An ACME server offers only this protocol (RFC 8737, 3).
        if hello.alpn().is_some_and(|mut all| all.next() == Some(ALPN_ACME)) {
            return Some(lookup(&self.challenges));
        }
        lookup(&self.certificates).map(Some)
    }
}

#[cfg(test)]
#[path = "../tests/client_listener/insecure_verifier.rs"]
mod insecure_verifier;

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use rustls::pki_types::ServerName;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::insecure_verifier::AcceptAnyCertificate;
    use super::*;
    use crate::ServerIdentity;
    use crate::ca::{CertificateAuthority, IssuedCertificate};

    /// Returns the leaf certificate that the server presents for this server name and ALPN
    /// protocol.
    async fn presented_certificate(
        address: SocketAddr,
        name: &str,
        protocol: &[u8],
    ) -> Option<Vec<u8>> {
        let mut config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("TLS 1.3 is supported")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.to_vec()];
        let stream = TcpStream::connect(address).await.expect("it listens");
        let name = ServerName::try_from(name.to_owned()).expect("a name");
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.ok()?;
        let chain = stream.get_ref().1.peer_certificates()?;
        Some(chain.first()?.to_vec())
    }

    #[tokio::test]
    async fn certificate_is_selected_by_server_name_and_acme_alpn() {
        let (cluster_ca, _) = CertificateAuthority::create("synod").expect("generated");
        let (public_ca, _) = CertificateAuthority::create("world").expect("generated");
        let issue =
            |ca: &CertificateAuthority, name: &str| ca.issue_server_certificate(&[name.to_owned()]);
        let own = issue(&cluster_ca, "node.example").expect("signed");
        let chat = issue(&public_ca, "chat.example").expect("signed");
        let identity =
            ServerIdentity::from_pem(own.certificate_pem.as_bytes(), own.key_pem.as_bytes());
        let identity = identity.expect("the key matches the certificate");
        let acceptor = TlsAcceptor::from(identity.tcp_config().expect("usable"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                drop(acceptor.accept(stream).await);
            }
        });
        let der = |issued: &IssuedCertificate| {
            let all = crate::tls::parse_certificates(issued.certificate_pem.as_bytes(), "a chain");
            all.expect("just signed")[0].to_vec()
        };
        assert_eq!(
            presented_certificate(address, "chat.example", b"h2").await,
            Some(der(&own)),
            "no public certificates yet"
        );

        let mut names = PublicCertificates::default();
        let all = ["chat.example".to_owned()];
        names
            .add_certificate(&all, chat.certificate_pem.as_bytes(), chat.key_pem.as_bytes())
            .expect("fits");
        names.add_acme_challenge("new.example", &[7; 32]).expect("a valid name");
        identity.set_public_certificates(names);
        assert_eq!(presented_certificate(address, "chat.example", b"h2").await, Some(der(&chat)));
        assert_eq!(presented_certificate(address, "node.example", b"h2").await, Some(der(&own)));
        let challenge = presented_certificate(address, "new.example", ALPN_ACME)
            .await
            .expect("a challenge certificate");
        assert!(
            challenge.windows(32).any(|part| part == [7; 32]),
            "the challenge contains the digest"
        );
        assert_ne!(
            presented_certificate(address, "new.example", b"h2").await,
            Some(challenge),
            "only ACME validation gets the challenge"
        );
        assert_eq!(
            presented_certificate(address, "chat.example", ALPN_ACME).await,
            None,
            "this name has no challenge"
        );
    }
}
