//! Node identity for mutual TLS.
//!
//! A node's certificate is issued by the cluster's CA for the name `node-<id>.<cluster>.synod`. The
//! dialing side verifies exactly that server name, and the listening side looks up which known peer
//! the client certificate names. Messages carry no sender id.

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier},
};

use super::Error;

/// This node's certificate chain and private key, and the cluster's CA certificates.
pub struct PeerIdentity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    ca: Vec<CertificateDer<'static>>,
}

impl std::fmt::Debug for PeerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerIdentity").field("chain", &self.chain.len()).finish_non_exhaustive()
    }
}

impl PeerIdentity {
    /// Parses the node's certificate chain (leaf first), its private key and the CA certificates
    /// from PEM.
    pub fn from_pem(chain: &[u8], key: &[u8], ca: &[u8]) -> Result<PeerIdentity, Error> {
        let certificates = |pem: &[u8], what: &str| {
            let list: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(pem)
                .collect::<Result<_, _>>()
                .map_err(|e| Error::Identity(format!("{what}: {e}")))?;
            if list.is_empty() {
                return Err(Error::Identity(format!("{what}: no certificate in the file")));
            }
            Ok(list)
        };
        Ok(PeerIdentity {
            chain: certificates(chain, "certificate")?,
            key: PrivateKeyDer::from_pem_slice(key)
                .map_err(|e| Error::Identity(format!("key: {e}")))?,
            ca: certificates(ca, "CA certificate")?,
        })
    }

    /// Builds the TLS configurations for the listening and the dialing side.
    pub(super) fn tls_configs(&self) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), Error> {
        let invalid = |e: &dyn std::fmt::Display| Error::Identity(e.to_string());
        let provider = crate::tls::provider();
        let mut roots = RootCertStore::empty();
        for certificate in &self.ca {
            roots.add(certificate.clone()).map_err(|e| invalid(&e))?;
        }
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|e| invalid(&e))?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| invalid(&e))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|e| invalid(&e))?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| invalid(&e))?
            .with_root_certificates(roots)
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|e| invalid(&e))?;
        client.alpn_protocols = vec![b"h2".to_vec()];
        Ok((Arc::new(server), Arc::new(client)))
    }

    /// Whether the certificate names `node` in `cluster`.
    pub(super) fn belongs_to(&self, node: u64, cluster: &str) -> bool {
        chain_names_node(&self.chain, node, cluster)
    }
}

/// Returns the DNS name in a node's certificate, or `None` if the cluster name is not valid in a
/// host name.
pub(super) fn server_name(node: u64, cluster: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(format!("node-{node}.{cluster}.synod")).ok()
}

/// Whether the leaf of `chain` names `node` in `cluster`. Does not verify the chain.
pub(super) fn chain_names_node(chain: &[CertificateDer<'_>], node: u64, cluster: &str) -> bool {
    let Some(leaf) = chain.first() else {
        return false;
    };
    let Ok(leaf) = ParsedCertificate::try_from(leaf) else {
        return false;
    };
    let Some(name) = server_name(node, cluster) else {
        return false;
    };
    rustls::client::verify_server_name(&leaf, &name).is_ok()
}
