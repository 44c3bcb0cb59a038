//! The layout of a node's identity directory, which holds the default TLS files.

use std::path::{Path, PathBuf};

/// The paths of the files in a node's identity directory.
pub struct IdentityPaths {
    /// The directory of the node's keys and certificates.
    pub dir: PathBuf,
    /// The node's id, cluster name and initial peers.
    pub node: PathBuf,
    /// The certificates of the trusted CAs.
    pub ca: PathBuf,
    /// The certificate chain presented to clients.
    pub client_certificate: PathBuf,
    /// The certificate chain presented to other nodes.
    pub peer_certificate: PathBuf,
    /// The issuer, validity and names of the current certificates.
    pub certificate_status: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
    /// The cluster's initial state. Deleted after bootstrap.
    pub bootstrap: PathBuf,
}

impl IdentityPaths {
    /// Returns the paths for the data directory `data`.
    pub fn in_data_dir(data: &Path) -> Self {
        Self::new(data.join("identity"))
    }

    /// Returns the paths inside the identity directory `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            node: dir.join("node.json"),
            ca: dir.join("ca.pem"),
            client_certificate: dir.join("client.pem"),
            peer_certificate: dir.join("peer.pem"),
            certificate_status: dir.join("certificate-status.json"),
            key: dir.join("key.pem"),
            bootstrap: dir.join("founding.json"),
            dir,
        }
    }
}
