//! Metric handles for hot paths. They are cached because the `metrics` macros look up the name on
//! every call.
//!
//! The metrics are described in the `node` crate's metric list. No label identifies a group, a user
//! or a conversation.

use std::sync::LazyLock;

use metrics::{Counter, Histogram, counter, histogram};

/// Log entries proposed to openraft.
pub(crate) static ENTRIES_PROPOSED: LazyLock<Counter> =
    LazyLock::new(|| counter!("raft_entries_total"));
/// Commands per log entry.
pub(crate) static ENTRY_COMMANDS: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("raft_entry_commands"));
/// Time from proposing an entry to its outcome: replication, fsync on a quorum, and apply.
pub(crate) static COMMIT_SECONDS: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("raft_commit_seconds"));
/// Time to apply one batch of committed entries.
pub(crate) static APPLY_SECONDS: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("raft_apply_seconds"));
/// Entries per applied batch.
pub(crate) static APPLY_ENTRIES: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("raft_apply_entries"));
/// Proposed commands that received an outcome.
pub(crate) static PROPOSALS_APPLIED: LazyLock<Counter> =
    LazyLock::new(|| counter!("raft_proposals_total", "result" => "applied"));
/// Readers served by one ReadIndex round.
pub(crate) static READ_ROUND_READERS: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("raft_read_round_readers"));
/// Leader changes seen by this node's replicas.
pub(crate) static LEADER_CHANGES: LazyLock<Counter> =
    LazyLock::new(|| counter!("raft_leader_changes_total"));
