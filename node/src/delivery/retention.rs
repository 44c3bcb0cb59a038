//! Message retention: the leader of a shard erases expired messages through the Raft log.
//!
//! State machines do not read the clock. The leader checks the time and proposes an `Expire`
//! command, which is validated when it is applied. Every replica tracks the conversations that have
//! a retention period, from events and a table scan, so a new leader can continue at once. A
//! conversation is checked when its oldest message is due.
//!
//! The cluster's own period applies to all conversations, which are too many to track. The leader
//! visits each of its slots once an hour, or twice per period if that is shorter, and tracks only the
//! conversations that are due soon. If the schedule is full, the visit itself erases what is overdue.
//!
//! Reads are not filtered by this module, so an expired message may still be served for a few
//! seconds until it is erased.

mod schedule;
mod worker;

pub(crate) use schedule::RetentionSchedule;
pub(crate) use worker::RetentionWorker;
