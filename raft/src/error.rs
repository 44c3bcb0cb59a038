//! Error types, one per kind of operation. A proposal error tells whether the command may have been
//! written ([`Certainty`]) and whether to retry ([`Retry`]).

use std::{any::Any, sync::Arc, time::Duration};

use crate::NodeId;

/// An unrecoverable error that stops the group and the process. The exception is an error that
/// [reports damaged rows](Self::is_damage).
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct FatalError {
    reason: Arc<str>,
    is_damage: bool,
}

impl FatalError {
    /// Creates a fatal error. `reason` is logged when the process stops.
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into().into(), is_damage: false }
    }

    /// Converts a panic payload.
    pub(crate) fn from_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Self::new(format!("panic: {}", text.unwrap_or("no message")))
    }

    /// Returns whether the error came from [`store::StoreError::Damaged`], which means that some
    /// rows cannot be read until they are repaired. A state machine that returns such an error
    /// remains usable.
    pub fn is_damage(&self) -> bool {
        self.is_damage
    }

    /// Returns the reason.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl From<store::StoreError> for FatalError {
    fn from(error: store::StoreError) -> Self {
        Self { is_damage: error.is_damage(), ..Self::new(error.to_string()) }
    }
}

/// Whether a failed operation can still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// It has not taken effect and never will.
    Definite,
    /// The operation may have taken effect, or may do so later.
    Unknown,
}

/// Whether and how the caller may retry after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Retrying will not help.
    Never,
    /// Retry the same request on this node.
    Same,
    /// Retry the same request on the given node.
    Elsewhere(NodeId),
    /// Retry the same request after this delay.
    After(Duration),
}

/// Why a proposal failed without returning the command's outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader. Nothing was written.
    #[error("this replica is not the leader of the group (leader: {leader:?})")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The proposal queue is full. Nothing was written.
    #[error("the proposal queue is full; retry after {retry_after:?}")]
    Overloaded {
        /// When the queue is likely to have capacity again.
        retry_after: Duration,
    },
    /// The leader, or a voter that is needed for a quorum, is low on disk space. Nothing was
    /// written.
    #[error("node {node} is low on disk space")]
    LowDiskSpace {
        /// The node that is low on disk space.
        node: NodeId,
    },
    /// No quorum is reachable. Nothing was written.
    #[error("no quorum is reachable")]
    Unavailable,
    /// The command may have been committed, or may be committed later.
    #[error("the command may or may not have been written")]
    Unknown,
    /// The group has stopped. Nothing was written.
    #[error("the group has stopped")]
    Stopped,
}

/// The retry delay when there is no better estimate: about the duration of a failover.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The retry delay after [`ProposeError::LowDiskSpace`]. Space is unlikely to be freed sooner.
pub const LOW_DISK_RETRY_DELAY: Duration = Duration::from_secs(1);

impl ProposeError {
    /// Returns whether the command can still take effect.
    pub fn certainty(&self) -> Certainty {
        match self {
            Self::Unknown => Certainty::Unknown,
            Self::NotLeader { .. }
            | Self::Overloaded { .. }
            | Self::LowDiskSpace { .. }
            | Self::Unavailable
            | Self::Stopped => Certainty::Definite,
        }
    }

    /// Returns whether and how the caller may retry.
    pub fn retry(&self) -> Retry {
        match self {
            Self::NotLeader { leader: Some(node) } => Retry::Elsewhere(*node),
            Self::Overloaded { retry_after } => Retry::After(*retry_after),
            Self::LowDiskSpace { .. } => Retry::After(LOW_DISK_RETRY_DELAY),
            Self::NotLeader { leader: None } | Self::Unavailable => {
                Retry::After(DEFAULT_RETRY_DELAY)
            }
            Self::Unknown => Retry::Same,
            Self::Stopped => Retry::Never,
        }
    }
}

/// Why a linearizable read could not be confirmed. Nothing was read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader could confirm its leadership in time.
    #[error("no leader confirmed the read")]
    Unavailable,
    /// The group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

impl ReadError {
    /// Returns whether and how the caller may retry.
    pub fn retry(&self) -> Retry {
        match self {
            Self::Unavailable => Retry::After(DEFAULT_RETRY_DELAY),
            Self::Stopped => Retry::Never,
        }
    }
}

/// Why an RPC to another node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    /// The request was not sent.
    #[error("the node is unreachable")]
    Unreachable,
    /// The connection broke. The request may have been delivered.
    #[error("the connection was lost before the response arrived")]
    ConnectionLost,
    /// No response arrived in time. The request may have been delivered.
    #[error("the request timed out")]
    Timeout,
    /// The peer received the request and refused it for this reason.
    #[error("refused: {0}")]
    Refused(String),
}

/// The error of operations other than proposals and reads.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The group does not run on this node. The sender of a snapshot recognizes this error by the
    /// end of its message text, so that text must not change.
    #[error("group {0:?} is not on this node")]
    NoSuchGroup(crate::GroupId),
    /// The group is already running or starting.
    #[error("group {0:?} is already started")]
    AlreadyStarted(crate::GroupId),
    /// Bytes from the network or the disk could not be decoded.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// The kind of message.
        what: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// A peer's request or snapshot was not acceptable and was ignored.
    #[error("refused: {0}")]
    Refused(String),
    /// An RPC to another node failed.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The operation is not possible in the group's current state.
    #[error("not possible at the moment: {0}")]
    NotReady(String),
    /// The group, or the whole [`crate::Raft`] instance, has stopped.
    #[error("stopped")]
    Stopped,
    /// The process must stop.
    #[error(transparent)]
    Fatal(FatalError),
}

impl From<FatalError> for Error {
    fn from(error: FatalError) -> Self {
        if error.is_damage() { Self::NotReady(error.to_string()) } else { Self::Fatal(error) }
    }
}
