//! Message retention: the leader of a shard erases expired messages through the Raft log.
//!
//! State machines do not read the clock. So the leader checks the time and proposes an `Expire`
//! command, which is validated when it is applied.
//!
//! The leader checks a conversation when its oldest message is due to expire, or when an event says
//! that this due time may have changed. It never checks periodically. The cluster-wide retention
//! period works the same way for all conversations. See [`work_queue`](shard::work_queue) for
//! restarts, leader changes and the bound on memory.
//!
//! This module does not filter reads, so an expired message may still be served for a few seconds
//! until it is erased.

mod check;
mod hints;
mod worker;

pub use check::RetentionChecker;
pub use hints::RetentionHints;
pub use worker::RetentionWorker;
