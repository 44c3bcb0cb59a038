//! Converts routing and storage errors into the RFC 9457 problems that clients see.

use std::time::Duration;

use proto::{Problem, ProblemCode};
use store::StoreError;

use crate::routing::router::{RouteError, UNAVAILABLE};

/// Retry delay suggested by a stopping node. It is short because the client should try another
/// node.
const STOPPED_RETRY_AFTER: Duration = Duration::from_millis(50);

/// Converts the error of a proposal or a linearizable read.
pub fn from_route(error: &RouteError) -> Problem {
    match error {
        RouteError::Overloaded { retry_after } => {
            Problem::from_code(ProblemCode::Overloaded).with_retry_after(*retry_after)
        }
        RouteError::DiskFull { node } => {
            let detail = format!(
                "the disk of node {node} is almost full; writes are rejected until space is freed"
            );
            Problem::new(ProblemCode::Overloaded, detail).with_retry_after(error.retry_after())
        }
        RouteError::Unavailable { retry_after } => {
            Problem::from_code(ProblemCode::Unavailable).with_retry_after(*retry_after)
        }
        RouteError::Unknown => {
            let detail = "the request may or may not have taken effect; it is safe to repeat it";
            Problem::new(ProblemCode::UnknownOutcome, detail).with_retry_after(error.retry_after())
        }
        RouteError::Unreadable => {
            let detail = "data that this request needs is damaged, and no replica that is reachable \
                          has it; the operator can find the cause with `synod health`";
            Problem::new(ProblemCode::Unavailable, detail).with_retry_after(error.retry_after())
        }
        RouteError::Stopped => Problem::new(ProblemCode::Unavailable, "this node is stopping")
            .with_retry_after(STOPPED_RETRY_AFTER),
    }
}

/// Logs a storage error and returns `internal`, so that the details reach the operator but not the
/// client.
///
/// Returns `unavailable` instead if this node does not hold the slot, or if a row is damaged.
pub fn from_store(error: &StoreError) -> Problem {
    if let StoreError::NotLocal { .. } = error {
        tracing::debug!(%error, "a shard was split or moved during a read");
        return from_route(&UNAVAILABLE);
    }
    if error.is_damage() {
        // Log only at debug level. The storage engine has already logged the damage once, and
        // `synod health` reports it.
        tracing::debug!(%error, "a read has met a damaged row");
        return from_route(&RouteError::Unreadable);
    }
    tracing::error!(%error, "cannot read the local replica");
    Problem::from_code(ProblemCode::Internal)
}
