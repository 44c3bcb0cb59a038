//! Jepsen-style checkers for Synod: pure functions that verify a recorded history. The crate opens
//! no files, reads no clock and starts no threads.
//!
//! A run, simulated or on real processes, is recorded as a [`History`] of ops: client requests and
//! their outcomes, deliveries to devices, each replica's final state, and the faults that were
//! injected. [`analyze`] runs every [`Checker`] over the history and reports it as valid, violated
//! or unknown.

mod analysis;
mod checks;
pub mod export;
mod feed_consumer;
mod history;
mod indexes;
mod int_map;
pub mod report;
mod search;
mod verdict;

pub use analysis::{Analysis, Checker, Expectations, ExpectedFaults, IndexedHistory, analyze};
pub use checks::{SecretScanner, all as all_checks};
pub use feed_consumer::FeedConsumer;
pub use history::{
    ChangeKind, ConversationRef, DeviceRef, ErrorCodeRef, FaultPhase, History, HistoryError,
    HistoryWriter, InboxEntry, Interner, MessageEntry, NEMESIS, Op, OpKind, OpTransport, OpValue,
    ReadLevel, Recorder, UserRef, payload_hash,
};
pub use search::{SEARCH_OPS_MAX, SearchChecker};
pub use verdict::{Findings, Outcome, VIOLATIONS_MAX, Verdict, Violation};
