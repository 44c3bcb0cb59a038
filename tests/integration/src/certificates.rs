//! Creates the CA and the certificate files of a test cluster.

use std::path::Path;

use transport::ca::CertificateAuthority;

/// The certificate authority of one test cluster.
pub struct TestCa {
    ca: CertificateAuthority,
    cluster: String,
}

impl TestCa {
    /// Creates a CA for `cluster` and writes its certificate to `dir/ca.pem`.
    ///
    /// # Panics
    /// If the directory is not writable.
    #[must_use]
    pub fn create(cluster: &str, dir: &Path) -> Self {
        let (ca, _) =
            CertificateAuthority::create(cluster).expect("a self-signed CA can be created");
        std::fs::write(dir.join("ca.pem"), ca.certificate_pem())
            .expect("the directory is writable");
        Self { ca, cluster: cluster.to_owned() }
    }

    /// Returns the CA certificate that clients and nodes pin, in PEM format.
    #[must_use]
    pub fn ca_pem(&self) -> Vec<u8> {
        self.ca.certificate_pem().as_bytes().to_vec()
    }

    /// Issues the client-facing and peer certificates of `node`, and writes them with their keys
    /// into `dir`.
    ///
    /// # Panics
    /// If the directory is not writable.
    pub fn write_node_files(&self, node: u64, dir: &Path) {
        let client = self.ca.issue_server_certificate(&[]).expect("names are valid");
        let peer = self.ca.issue_peer_certificate(&self.cluster, node).expect("names are valid");
        for (name, text) in [
            ("client.pem", &client.certificate_pem),
            ("client.key", &client.key_pem),
            ("peer.pem", &peer.certificate_pem),
            ("peer.key", &peer.key_pem),
        ] {
            std::fs::write(dir.join(name), text).expect("the directory is writable");
        }
    }

    /// Issues a peer certificate for any cluster name and node id. Returns the certificate and its
    /// key in PEM format.
    ///
    /// # Panics
    /// If the name is not valid in a certificate.
    #[must_use]
    pub fn issue_node_pem(&self, cluster: &str, node: u64) -> (Vec<u8>, Vec<u8>) {
        let issued = self.ca.issue_peer_certificate(cluster, node).expect("names are valid");
        (issued.certificate_pem.into_bytes(), issued.key_pem.into_bytes())
    }
}
