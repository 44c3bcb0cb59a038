//! Message retention: the leader of a shard erases expired messages through the Raft log.
//!
//! State machines do not read the clock. The leader checks the time and proposes an `Expire`
//! command, which is validated when it is applied. Every replica tracks the conversations that have
//! a retention period, from events and a table scan, so a new leader can continue at once. A
//! conversation is checked when its oldest message is due.
//!
//! Reads are not filtered by this module, so an expired message may still be served for a few
//! seconds until it is erased.

mod schedule;
mod worker;

pub(crate) use schedule::{RetentionListener, RetentionSchedule};
pub(crate) use worker::RetentionWorker;
