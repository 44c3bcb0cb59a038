//! Metric handles for hot paths. They are cached because the `metrics` macros look up the name on
//! every call.
//!
//! The metrics are described in the `node` crate's metric list. No label identifies a group, a user
//! or a conversation.

use std::sync::LazyLock;

use metrics::{Counter, Histogram, counter, histogram};

use crate::codec::RpcRequest;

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

/// Raft requests that have arrived from other nodes.
pub(crate) static REQUESTS: LazyLock<RequestCounters> = LazyLock::new(RequestCounters::new);

/// One counter for each kind of Raft request. They belong to the metric
/// `synod_peer_requests_total`, in which the node also counts its other requests to peers.
pub(crate) struct RequestCounters {
    append_entries: Counter,
    /// `AppendEntries` without entries, which confirms a leader or carries its commit index.
    heartbeat: Counter,
    vote: Counter,
    pre_vote: Counter,
    transfer_leader: Counter,
    read_index: Counter,
    fetch_state: Counter,
    compare_ranges: Counter,
    /// A snapshot, or one part of it.
    pub(crate) snapshot: Counter,
}

impl RequestCounters {
    fn new() -> Self {
        let counter = |kind: &'static str| counter!("synod_peer_requests_total", "kind" => kind);
        Self {
            append_entries: counter("raft_append_entries"),
            heartbeat: counter("raft_heartbeat"),
            vote: counter("raft_vote"),
            pre_vote: counter("raft_pre_vote"),
            transfer_leader: counter("raft_transfer_leader"),
            read_index: counter("raft_read_index"),
            fetch_state: counter("raft_fetch_state"),
            compare_ranges: counter("raft_compare_ranges"),
            snapshot: counter("raft_snapshot"),
        }
    }

    pub(crate) fn record(&self, request: &RpcRequest) {
        let counter = match request {
            RpcRequest::AppendEntries(append) if append.entries.is_empty() => &self.heartbeat,
            RpcRequest::AppendEntries(_) => &self.append_entries,
            RpcRequest::Vote(_) => &self.vote,
            RpcRequest::PreVote(_) => &self.pre_vote,
            RpcRequest::TransferLeader(_) => &self.transfer_leader,
            RpcRequest::ReadIndex => &self.read_index,
            RpcRequest::FetchState { .. } => &self.fetch_state,
            RpcRequest::CompareRanges(_) => &self.compare_ranges,
        };
        counter.increment(1);
    }
}
