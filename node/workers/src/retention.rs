//! Message retention: the leader of a shard erases expired messages through the Raft log.
//!
//! State machines do not read the clock. The leader checks the time and proposes an `Expire`
//! command, which is validated when it is applied. A conversation is checked when its oldest
//! message is due, or when an event says that this time may have changed, and never periodically.
//! The cluster-wide retention period works the same way for all conversations. See
//! [`work_queue`](shard::work_queue) for restarts, leader changes and the bound on memory.
//!
//! Reads are not filtered by this module, so an expired message may still be served for a few
//! seconds until it is erased.

mod check;
mod hints;
mod worker;

pub use check::RetentionChecker;
pub use hints::RetentionHints;
pub use worker::RetentionWorker;
