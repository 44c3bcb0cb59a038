//! Errors of the peer transport, and what a caller can conclude from each.
//!
//! Raft replication and request forwarding rely on the distinction: a call that failed with
//! [`PeerError::Lost`] may have been delivered. The retry policy belongs to the caller.

pub use crate::error::{Certainty, Retry};

use super::IncarnationError;

/// Error codes produced by the transport itself. Handlers define their own in addition.
pub mod code {
    /// Too many calls are in flight. The call had no effect.
    pub const OVERLOADED: &str = "overloaded";
    /// A request, response or chunk exceeds its size limit.
    pub const TOO_LARGE: &str = "too_large";
    /// The receiver could not decode the packet, or it is not valid on this stream.
    pub const MALFORMED: &str = "malformed";
    /// The caller was permanently removed from the cluster. The call had no effect.
    pub const REMOVED: &str = "removed";
    /// The caller's journal is behind the position it reported earlier; see
    /// [`IncarnationError::JournalBehind`](super::IncarnationError::JournalBehind). The call had no
    /// effect.
    pub const JOURNAL_BEHIND: &str = "behind";
    /// Another incarnation of the caller is running; see
    /// [`IncarnationError::Duplicate`](super::IncarnationError::Duplicate). The call had no effect.
    pub const DUPLICATE: &str = "double";
}

/// An error from a call to a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The call was definitely not sent: there is no connection, or the call was still queued when
    /// the connection ended or the timeout expired.
    #[error("the peer cannot be reached; nothing was sent")]
    Unreachable,
    /// The connection ended while the call was in flight. The peer may have processed it.
    #[error("the connection was lost; the peer may have received the call")]
    Lost,
    /// No response arrived within the timeout. The peer may have processed the call, or may still.
    #[error("timed out waiting for the peer's response")]
    Timeout,
    /// The peer or the local transport refused the call with a stable error code.
    #[error("refused: {0}")]
    Refused(String),
}

impl PeerError {
    pub(super) fn refused(code: &str) -> PeerError {
        PeerError::Refused(code.to_owned())
    }

    /// Returns whether the peer may have processed the call.
    ///
    /// For `Refused`, the result is always that the call had no effect. That may be wrong if the
    /// refusal came from the peer's handler. In that case, the caller must judge by the error code
    /// instead.
    pub fn certainty(&self) -> Certainty {
        match self {
            PeerError::Unreachable | PeerError::Refused(_) => Certainty::Definite,
            PeerError::Lost | PeerError::Timeout => Certainty::Unknown,
        }
    }

    /// Returns whether the same call may succeed later.
    pub fn retry(&self) -> Retry {
        match self {
            PeerError::Refused(code) if code == code::TOO_LARGE || code == code::MALFORMED => {
                Retry::Never
            }
            _ => Retry::Same,
        }
    }
}

/// An error starting or reconfiguring the peer transport.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The listen address could not be bound.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen {
        /// The requested address.
        address: std::net::SocketAddr,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The certificate, key or CA certificate is invalid.
    #[error("invalid peer certificate, key or CA: {0}")]
    Identity(String),
    /// A configuration value is invalid.
    #[error("invalid peer transport setting {field}: {reason}")]
    Setting {
        /// The name of the setting.
        field: &'static str,
        /// Why the value is invalid.
        reason: &'static str,
    },
}

/// Why a connection to a peer is down. [`PeerStatus`](super::PeerStatus) has the latest one for
/// each lane.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerConnectionError {
    /// The host name has never resolved.
    #[error("DNS lookup failed: {0}")]
    Resolve(String),
    /// The TCP connection failed.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// TLS verification failed: the certificate belongs to another CA, cluster or node.
    #[error("certificate refused: {0}")]
    Certificate(String),
    /// The connection attempt timed out.
    #[error("connection attempt timed out")]
    TimedOut,
    /// The connection ended.
    #[error("connection lost: {0}")]
    Broken(String),
    /// Nothing was received for too long.
    #[error("the peer stopped responding")]
    Unresponsive,
    /// The peer lacks this version of the gRPC service.
    #[error(
        "the peer runs a release that cannot be in one cluster with this one; stop all nodes, and \
         start the newer release on all of them"
    )]
    IncompatibleVersion,
    /// The peer rejected this node.
    #[error(transparent)]
    Rejected(#[from] NodeRejection),
    /// This node rejected the peer's incarnation.
    #[error("rejected the peer's incarnation: {0}")]
    InvalidIncarnation(IncarnationError),
}

/// Why a peer refuses to let this node take part in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NodeRejection {
    /// This node was removed while it was offline.
    #[error("this node was removed from the cluster")]
    Removed,
    /// This node's journal is behind the position it reported earlier.
    #[error(
        "this node's journal is behind the position it reported earlier; its disk was rolled \
         back or lost data"
    )]
    JournalBehind,
    /// Another process is running with this node's identity.
    #[error("another process is running as this node, with a copy of its disk")]
    Duplicate,
}

impl NodeRejection {
    pub(super) fn from_code(code: &str) -> Option<NodeRejection> {
        match code {
            code::REMOVED => Some(NodeRejection::Removed),
            code::JOURNAL_BEHIND => Some(NodeRejection::JournalBehind),
            code::DUPLICATE => Some(NodeRejection::Duplicate),
            _ => None,
        }
    }
}

/// Counts of incoming peer connections refused since startup, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RefusedConnections {
    /// The TLS handshake failed or timed out, for example without a certificate or with one from
    /// another CA.
    pub handshake: u64,
    /// The certificate is from the cluster's CA but names no known peer.
    pub not_a_peer: u64,
    /// The peer had reached its connection limit, or there were too many concurrent handshakes.
    pub too_many: u64,
}
