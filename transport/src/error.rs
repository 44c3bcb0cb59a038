//! Error classification shared by this crate: whether an operation may have taken effect, and
//! whether to retry.
//!
//! Both describe a single attempt at the transport level. The retry policy belongs to the caller.

use std::time::Duration;

/// Whether a failed operation may have taken effect on the remote side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Certainty {
    /// The operation definitely had no effect.
    Definite,
    /// The operation's effect is unknown. The remote side may have received all of the data, part
    /// of it, or none.
    Unknown,
}

/// Whether and where to retry a failed operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Retrying will fail again until the cause is fixed.
    Never,
    /// Retry at the same address.
    Same,
    /// Retry on another node.
    Elsewhere,
    /// Retry after this delay.
    After(Duration),
}
