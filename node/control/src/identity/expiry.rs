//! Finds out when this node's certificates expire, and who has to renew them.

use std::path::PathBuf;
use std::sync::Arc;

use api_types::cluster::{CertificateExpiry, CertificateKind};
use parking_lot::Mutex;
use runtime::config::{Config, IdentityPaths};

/// One of the certificate files under `[tls]`.
#[derive(Debug, Clone)]
pub struct CertificateFile {
    /// What its certificates are for.
    pub kind: CertificateKind,
    /// Where it is.
    pub path: PathBuf,
    /// Whether the node writes this file itself. If not, the operator supplies the file.
    is_managed: bool,
}

impl CertificateFile {
    /// Returns the CA, client and peer files of a node, in this order.
    #[must_use]
    pub fn all(config: &Config) -> [Self; 3] {
        let issued = IdentityPaths::in_data_dir(&config.data);
        let file = |kind, path: &PathBuf, issued: PathBuf| {
            let is_managed = !config.is_static_cluster() && *path == issued;
            Self { kind, path: path.clone(), is_managed }
        };
        let tls = &config.tls;
        [
            file(CertificateKind::Ca, &tls.ca_file, issued.ca),
            file(CertificateKind::Client, &tls.client_certificate, issued.client_certificate),
            file(CertificateKind::Peer, &tls.peer_certificate, issued.peer_certificate),
        ]
    }

    /// Returns when the certificates in `pem`, the contents of this file, expire. Returns `None` if
    /// `pem` is not a list of certificates.
    #[must_use]
    pub fn expiry(&self, pem: &[u8]) -> Option<CertificateExpiry> {
        let mut periods = transport::validity_periods(pem)?;
        // After a CA rotation, the file has the node's own certificate followed by a cross-signed
        // copy of the CA's certificate. Ignore that copy here: it expires with the CA, and renewing
        // the node's certificate would not extend it.
        if self.is_managed && self.kind != CertificateKind::Ca {
            periods.truncate(1);
        }
        let first = periods.into_iter().min_by_key(|period| period.until_ms)?;
        Some(CertificateExpiry {
            kind: self.kind,
            managed: self.is_managed,
            valid_from_ms: first.from_ms,
            expires_at_ms: first.until_ms,
        })
    }
}

/// The expiry times of the certificates that a node has loaded. Clones share them.
///
/// The times are kept in memory instead of being read from the files, for two reasons. First, the
/// node must be able to report its status while its disk hangs. Second, a file may differ from the
/// certificate in use: if the node cannot load a replaced file, it keeps presenting the old
/// certificate.
#[derive(Clone)]
pub struct LoadedCertificates {
    files: Arc<[CertificateFile; 3]>,
    expiries: Arc<Mutex<Vec<CertificateExpiry>>>,
}

impl LoadedCertificates {
    /// Reads the files of a node that is starting, and leaves out those that are unreadable or
    /// invalid. Blocks on the disk.
    #[must_use]
    pub fn read(config: &Config) -> Self {
        let files = CertificateFile::all(config);
        let read = |file: &CertificateFile| file.expiry(&std::fs::read(&file.path).ok()?);
        let expiries = Arc::new(Mutex::new(files.iter().filter_map(read).collect()));
        Self { files: Arc::new(files), expiries }
    }

    /// Records that the node now uses these PEM files.
    pub(super) fn replace(&self, ca: &[u8], client: &[u8], peer: &[u8]) {
        let loaded = self.files.iter().zip([ca, client, peer]);
        let expiries = loaded.filter_map(|(file, pem)| file.expiry(pem)).collect();
        *self.expiries.lock() = expiries;
    }

    /// Returns one entry for each file.
    #[must_use]
    pub fn expiries(&self) -> Vec<CertificateExpiry> {
        self.expiries.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use transport::ca::{CertificateAuthority, NodeKey, Validity};

    use super::*;

    #[test]
    fn chain_expires_with_its_ca_only_if_the_operator_supplies_it() {
        let until = |until_ms| Validity { from_ms: 0, until_ms };
        let (ca, _) = CertificateAuthority::create("test").expect("a CA");
        let next = ca.create_successor("test", until(5_000)).expect("a successor");
        let key = NodeKey::generate().expect("a key").public_key();
        let own = ca.certify_node("test", 1, &key, &[], until(9_000)).expect("signed").client_pem;
        let chain = format!("{own}{}", next.cross_signed_pem);
        let expiry_with = |config: &str| {
            let config = Config::parse(config, Path::new("/srv")).expect("valid");
            let [_, client, _] = CertificateFile::all(&config);
            client.expiry(chain.as_bytes()).map(|expiry| (expiry.managed, expiry.expires_at_ms))
        };
        assert_eq!(expiry_with(""), Some((true, 9_000)));
        let supplied = "[tls]\nclient_certificate = \"own.pem\"\nclient_key = \"own.key\"\n";
        assert_eq!(expiry_with(supplied), Some((false, 5_000)));
    }
}
