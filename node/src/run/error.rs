//! Why a node does not start, or stops by itself. Each says what to do.

use cluster_config::Unspoken;
use raft::Fatal;
use store::StoreError;
use thiserror::Error;
use transport::peer::{self, Dismissal};

use crate::identity::IdentityError;
use crate::search::IndexError;

/// Why a node stopped by itself.
#[derive(Debug, Error)]
pub enum Error {
    /// The configuration asks for what cannot be.
    #[error("configuration: {0}")]
    Config(String),
    /// A file that the configuration names cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file.
        path: String,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// The node is not who it should be.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Another node says that this one may not take part.
    #[error("{why}: {advice}")]
    Dismissed {
        /// Why.
        why: Dismissal,
        /// What to do.
        advice: &'static str,
    },
    /// The cluster is at a feature level that this program does not speak.
    #[error(transparent)]
    Unspoken(#[from] Unspoken),
    /// The data folder cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Rows cannot be read, and the others can do without this node for a while.
    #[error(
        "some rows of this node cannot be read, and it has stopped in order. Start it again: it \
         reads all of them, sets damaged tables aside and gets what they had from the others"
    )]
    Damaged,
    /// What finds messages by their words could not start.
    #[error("cannot keep an index: {0}")]
    Index(String),
    /// The peer plane could not start.
    #[error(transparent)]
    Peer(#[from] peer::Error),
    /// The client plane could not start.
    #[error(transparent)]
    Client(#[from] transport::client_plane::Error),
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] transport::TlsError),
    /// The operations port could not start.
    #[error("cannot listen for operators on {address}: {source}")]
    Operations {
        /// The address.
        address: std::net::SocketAddr,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// A group could not start.
    #[error(transparent)]
    Raft(#[from] raft::Error),
    /// Something broke that nobody may handle: a disk, or determinism.
    #[error("stopped: {0}")]
    Fatal(#[from] Fatal),
}

impl From<IndexError> for Error {
    fn from(error: IndexError) -> Self {
        Self::Index(error.to_string())
    }
}
