//! A node's identity: its id, key and certificates, which it gets when it bootstraps or joins a
//! cluster and stores only in its data directory.
//!
//! A node generates its own private key and never sends it. The cluster identifies the node by that
//! key, so a node whose data directory is wiped must join again under a new id. The nodes of a
//! static cluster (`cluster.nodes`) bring their own certificates and have no identity directory.
//! They are identified by a random key created at their first start (`disk.key`).

mod acme;
mod addresses;
pub mod backup_key;
mod bootstrap;
mod certificates;
mod enrollment;
mod expiry;
pub mod keyless;
pub mod rejoin;
mod renewal;
mod signing;
mod token;

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use cluster_config::Fingerprint;
use ring::digest;
use runtime::clock::Entropy;
use runtime::config::{Config, IdentityPaths, InitialNode};
use runtime::disk;
use serde::{Deserialize, Serialize};
use store::StoreError;
use thiserror::Error;
use transport::ca::{CaError, NodeKey};

pub use acme::AcmeRenewer;
pub use addresses::{bootstrap_node, current};
pub use bootstrap::{
    BootstrapState, CLAIM_TTL, FIRST_NODE_ID, generate_claim_secret, init_cluster_with_key,
};
pub use bootstrap::{NewCluster, init_cluster};
pub use certificates::{ca_validity, initial_validity, renew_if_due};
pub use enrollment::{JoinOutcome, join};
pub use expiry::{CertificateFile, LoadedCertificates};
pub use renewal::{CertificateRenewer, TlsEndpoints, TlsFileError, load_peer_identity};
pub use signing::{
    NodeSignedClaim, key_file, request_token, sign_claim, sign_request, verify_request,
};
pub use token::{JOIN_TOKEN_TTL, JoinToken};

const SCHEMA: &str = "synod/identity/v1";

/// An error from bootstrapping a cluster, joining one, or loading a node's identity.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// An identity file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// An identity file has invalid contents.
    #[error("{}: {problem}", path.display())]
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the contents.
        problem: String,
    },
    /// Files created as root could not be handed over to the owner of the data directory.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data directory already belongs to a node.
    #[error("{} already belongs to node {node} of cluster {cluster}; start the node without \
         initializing it again", data.display())]
    AlreadyInitialized {
        /// The data directory.
        data: PathBuf,
        /// The id of the node that owns it.
        node: u64,
        /// The name of that node's cluster.
        cluster: String,
    },
    /// The data directory has files from an earlier node. That node has either lost its identity,
    /// or is rejoining the cluster under a new identity.
    #[error(
        "{} is left over from an earlier node; run `synod start` if that node was rejoining, \
         or else initialize the cluster in an empty directory",
        .0.display()
    )]
    LeftoverData(PathBuf),
    /// A restore into the data directory was started and has not finished.
    #[error(
        "a restore into {} has not finished; wait for it, run it again, or empty the directory",
        .0.display()
    )]
    IncompleteRestore(PathBuf),
    /// The node has neither bootstrapped nor joined a cluster.
    #[error(
        "{} belongs to no cluster yet; create one with `synod init`, or join one with `synod \
         start --join TOKEN` (get a token from `synod node join-token`, or from `synod node \
         replace` to replace a node that lost its disk)",
        .0.display()
    )]
    NotInitialized(PathBuf),
    /// The nodes are listed in `cluster.nodes`, so there is nothing to initialize or join.
    #[error(
        "cluster.nodes lists the initial nodes, which form the cluster by themselves; just \
         start them"
    )]
    StaticCluster,
    /// The join token is malformed.
    #[error("invalid join token: {0}")]
    InvalidToken(&'static str),
    /// The address to advertise cannot be determined.
    #[error("{0}")]
    UnknownAddress(String),
    /// A certificate could not be issued or used.
    #[error(transparent)]
    Certificate(#[from] CaError),
    /// The cluster rejected the join request. Retrying with the same token will not help.
    #[error("the cluster refused the join request: {0}")]
    Refused(String),
    /// None of the nodes in the token responded. It is safe to retry with the same token.
    #[error(
        "none of the nodes in the join token responded ({0}); it is safe to retry with the \
         same token"
    )]
    Unreachable(String),
}

/// The id and address of another node, as they were known when this node joined the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    /// The node's id.
    pub node: u64,
    /// The node's peer address.
    pub address: String,
}

/// The contents of `node.json`: which node of which cluster this is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeIdentity {
    schema: String,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// This node's id.
    pub(crate) node: u64,
    /// The peers to contact first. The cluster config supersedes them once it is available.
    pub(crate) peers: Vec<KnownPeer>,
}

impl NodeIdentity {
    fn new(cluster: &str, node: u64, peers: Vec<KnownPeer>) -> Self {
        Self { schema: SCHEMA.to_owned(), cluster: cluster.to_owned(), node, peers }
    }

    /// Loads the identity from the data directory `data`, or returns `None` if there is none yet.
    ///
    /// # Errors
    /// If the file is unreadable or malformed, or a restore into the directory has not finished.
    pub(crate) fn load(data: &Path) -> Result<Option<Self>, IdentityError> {
        check_restore_complete(data)?;
        let path = IdentityPaths::in_data_dir(data).node;
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(IdentityError::File { path, source }),
        };
        match proto::json::from_slice::<Self>(&text) {
            Ok(identity) if identity.schema == SCHEMA => Ok(Some(identity)),
            Ok(identity) => {
                let problem =
                    format!("unsupported schema `{}`, expected `{SCHEMA}`", identity.schema);
                Err(IdentityError::Malformed { path, problem })
            }
            Err(error) => Err(IdentityError::Malformed { path, problem: error.to_string() }),
        }
    }
}

/// Fails if a restore into `data` has not finished.
fn check_restore_complete(data: &Path) -> Result<(), IdentityError> {
    match disk::is_restore_incomplete(data) {
        Ok(false) => Ok(()),
        Ok(true) => Err(IdentityError::IncompleteRestore(data.to_owned())),
        Err(source) => Err(IdentityError::File { path: data.to_owned(), source }),
    }
}

/// Sets the node id and cluster name in `config` from the stored identity, and returns the peers to
/// contact first. In a static cluster, both come from `config` itself.
///
/// # Errors
/// If the node belongs to no cluster yet, or its identity cannot be read.
pub fn load_into_config(config: &mut Config) -> Result<Vec<KnownPeer>, IdentityError> {
    if config.is_static_cluster() {
        check_restore_complete(&config.data)?;
        let others = config.cluster.nodes.iter().filter(|member| member.id != config.node);
        let peer =
            |member: &InitialNode| KnownPeer { node: member.id, address: member.peer.to_string() };
        return Ok(with_saved_peers(config, others.map(peer).collect()));
    }
    let identity = NodeIdentity::load(&config.data)?;
    let identity = identity.ok_or_else(|| IdentityError::NotInitialized(config.data.clone()))?;
    config.node = identity.node;
    config.cluster.id = identity.cluster;
    Ok(with_saved_peers(config, identity.peers))
}

/// Adds the peers that were saved during this node's last run to `peers`, which are the peers that
/// the node knew when it first started.
fn with_saved_peers(config: &Config, mut peers: Vec<KnownPeer>) -> Vec<KnownPeer> {
    let mut saved = disk::load_peers(&config.data).unwrap_or_default();
    saved.remove(&config.node);
    if config.is_static_cluster() {
        // Prefer the addresses in `peers`: the operator may have changed one in the config file
        // since the peers were saved.
        saved.retain(|node, _| peers.iter().all(|peer| peer.node != *node));
    } else {
        peers.retain(|peer| !saved.contains_key(&peer.node));
    }
    peers.extend(saved.into_iter().map(|(node, peer)| KnownPeer { node, address: peer.address }));
    peers
}

/// The contents of a new identity directory.
struct IdentityContents<'a> {
    identity: &'a NodeIdentity,
    key: &'a NodeKey,
    ca_pem: &'a str,
    client_pem: &'a str,
    peer_pem: &'a str,
    bootstrap: Option<String>,
}

impl IdentityContents<'_> {
    /// Writes the files to a staging directory, fsyncs them, and renames the directory into place
    /// atomically.
    fn persist(&self, data: &Path) -> Result<(), IdentityError> {
        let staging = data.join("identity.new");
        let files = IdentityPaths::in_data_dir(data);
        let io_error = |source| IdentityError::File { path: staging.clone(), source };
        if staging.exists() {
            fs::remove_dir_all(&staging).map_err(io_error)?;
        }
        create_private_dir(&staging).map_err(io_error)?;
        let staged = IdentityPaths::new(staging.clone());
        let node =
            serde_json::to_string_pretty(self.identity).expect("plain fields always serialize");
        let key = self.key.to_pem();
        let entries = [
            (&staged.node, node.as_str()),
            (&staged.key, &key),
            (&staged.ca, self.ca_pem),
            (&staged.client_certificate, self.client_pem),
            (&staged.peer_certificate, self.peer_pem),
        ];
        let bootstrap = self.bootstrap.as_deref().map(|text| (&staged.bootstrap, text));
        for (path, text) in entries.into_iter().chain(bootstrap) {
            write_private(path, text)?;
        }
        fs::rename(&staging, &files.dir).map_err(io_error)?;
        fs::File::open(data).and_then(|dir| dir.sync_all()).map_err(io_error)
    }
}

/// Returns the fingerprint of the key that identifies this node. A node of a static cluster
/// generates the key on its first start.
///
/// # Errors
/// If the key cannot be read or written.
pub fn node_fingerprint(
    config: &Config,
    entropy: &dyn Entropy,
) -> Result<Fingerprint, IdentityError> {
    let path = key_file(config);
    if !config.is_static_cluster() {
        return Ok(sha256_fingerprint(load_node_key(&path)?.public_key().as_bytes()));
    }
    match fs::read(&path) {
        Ok(bytes) => Ok(sha256_fingerprint(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let mut bytes = [0; 32];
            entropy.fill(&mut bytes);
            let text = hex::encode(bytes);
            write_private(&path, &text)?;
            Ok(sha256_fingerprint(text.as_bytes()))
        }
        Err(source) => Err(IdentityError::File { path, source }),
    }
}

fn load_node_key(path: &Path) -> Result<NodeKey, IdentityError> {
    let text = fs::read_to_string(path)
        .map_err(|source| IdentityError::File { path: path.to_owned(), source })?;
    Ok(NodeKey::from_pem(&text)?)
}

/// Returns the SHA-256 hash of `secret` in hexadecimal, the format of `cluster.claim`.
#[must_use]
pub fn secret_fingerprint(secret: &str) -> String {
    sha256_fingerprint(secret.as_bytes()).to_string()
}

/// Returns the SHA-256 fingerprint of a secret or a public key.
pub fn sha256_fingerprint(bytes: &[u8]) -> Fingerprint {
    let digest = digest::digest(&digest::SHA256, bytes);
    Fingerprint(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Creates a directory that only its owner can access.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Atomically and durably replaces `path` with a file that only its owner can read.
fn write_private(path: &Path, contents: &(impl AsRef<[u8]> + ?Sized)) -> Result<(), IdentityError> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let temp = path.with_extension("new");
    let dir = path.parent().expect("the file has a parent directory");
    let write = || {
        let mut options = fs::OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&temp)?;
        file.write_all(contents.as_ref())?;
        file.sync_all()?;
        fs::rename(&temp, path)?;
        fs::File::open(dir)?.sync_all()
    };
    write().map_err(|source| IdentityError::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests;
