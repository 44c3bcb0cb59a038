//! A shard's state machine on this node: applies committed log entries to the tables and publishes
//! the resulting events.
//!
//! Raft drives one [`ShardStateMachine`] per shard. It decodes an entry's commands, prefetches the
//! rows that they need, and lets `chat` decide their outcomes. All writes of one call go into the
//! tables in **one** atomic batch, together with the applied index. Only then are the events
//! published, on every replica.
//!
//! Invariants:
//! * Within a batch, later commands see the effects of earlier ones. The cache is never behind the
//!   tables.
//! * The same entries produce the same rows, however they are divided into batches.
//! * Commands that this shard must send to another shard stay in this shard's state until they have
//!   been executed there: see [`Outbox`].
//! * A replica's slots are defined by its own state, never by the cluster config. A command for
//!   another slot is answered with `moved` and has no effect. Once it has applied the log entry of
//!   a split, the state machine no longer writes the rows of the new group.
//! * A snapshot that is being installed is either not visible at all or rolls forward to
//!   completion, even after a crash.
//!
//! The rules for messages are in `chat`, and row encodings are in `proto`. Nothing here waits for
//! other nodes. The only task is [`Outbox`], which only resends the commands that the state lists
//! as pending.

mod applied;
mod apply_run;
mod asset_state;
mod cache;
mod content;
mod conversation_lists;
mod damage;
mod dormancy;
mod event;
mod executor;
mod feed;
mod install;
mod key_backup;
mod load;
mod metering;
mod no_ops;
pub mod offline;
mod outbox;
mod pending_batch;
mod prefetch;
mod reader;
mod reports;
mod size_scan;
mod snapshot_view;
mod split;
mod state_machine;
mod targets;
mod threads;

pub use applied::{decode_applied, decode_owned_slots, encode_applied, rebase_applied_row};
pub(crate) use damage::retry_after_damage;
pub(crate) use dormancy::migration::{WAKING_LEVEL, marked_conversations};
pub use event::{Audience, EventBatch, ShardEvent, ShardListener};
pub use feed::ShardFeed;
pub use install::is_installing;
pub(crate) use load::corrupt_row;
pub use no_ops::{NoOpRange, NoOps};
pub use outbox::Outbox;
pub use reader::{BackupEntryPage, ShardReader};
pub use size_scan::SizeScan;
pub use snapshot_view::shard_ranges;
pub use state_machine::ShardStateMachine;

#[cfg(test)]
mod tests;
