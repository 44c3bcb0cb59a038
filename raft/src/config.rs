//! Raft settings for one node, and their translation into openraft's configuration.

use std::time::Duration;

use crate::{Error, FatalError, NodeId};

/// Maximum entries per `AppendEntries` request. Their total size is bounded by the log store's read
/// limit.
const REPLICATED_ENTRIES_MAX: u64 = 512;
/// Capacity of openraft's channels for one group.
///
/// The channels normally hold only a few proposals and reads, and the RPCs of other replicas. The
/// capacity is far larger so that they do not fill up: a proposal that had to wait for space could
/// be overtaken by a later one.
const ENGINE_CHANNEL_CAPACITY: u64 = 8192;

/// Selects the threads on which a node's groups run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadingMode {
    /// Groups are pinned to this many single-threaded runtimes, each on its own OS thread.
    Dedicated(usize),
    /// Groups run on the single-threaded runtime that calls [`crate::Raft::open`], together with
    /// that runtime's other tasks.
    ///
    /// A command then needs no cross-thread wakeup. Such wakeups are the dominant cost at low
    /// concurrency.
    Shared,
    /// Like `Shared`, but deterministic: no work is moved to other threads.
    Simulation,
}

/// Settings shared by all groups of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node.
    pub node: NodeId,
    /// The threads on which the groups run.
    pub threading: ThreadingMode,
    /// How often an idle leader sends heartbeats. Deliberately long: the node-level failure
    /// detector finds dead leaders, and Raft's own timers are only a fallback.
    pub heartbeat_interval: Duration,
    /// Lower bound of the randomized election timeout.
    pub election_timeout_min: Duration,
    /// Upper bound of the randomized election timeout.
    pub election_timeout_max: Duration,
    /// Maximum commands queued or in flight per group.
    pub propose_commands_max: usize,
    /// Maximum bytes of commands queued or in flight per group. A single command must fit.
    pub propose_bytes_max: usize,
    /// Maximum commands per log entry. In measurements, a limit of 128 held back the throughput of
    /// a busy group, and a limit of 512 did not.
    pub entry_commands_max: usize,
    /// Maximum bytes of commands per log entry. Larger entries would delay other work that shares
    /// the disk and the network stream for Raft traffic.
    pub entry_bytes_max: usize,
    /// If the entry in flight does not commit within this time, the leader rejects further
    /// commands.
    pub commit_timeout: Duration,
    /// A group takes a snapshot once this many bytes were appended since its last one.
    pub snapshot_bytes: u64,
    /// A group takes a snapshot once this many entries were applied since its last one.
    pub snapshot_entries: u64,
    /// How many entries stay in the log although a snapshot covers them. A node that was briefly
    /// offline can then catch up from the log instead of needing a snapshot.
    pub retain_entries: u64,
    /// Maximum total size in bytes of the entries that are kept under `retain_entries`. The tighter
    /// of the two limits applies.
    pub retain_bytes: u64,
    /// Size of one chunk of a snapshot transfer, in bytes.
    pub chunk_bytes: usize,
    /// How long the preferred leader must be alive and caught up before leadership is transferred
    /// back to it.
    pub rebalance_delay: Duration,
    /// Seed for choices that must differ between nodes but be reproducible between runs.
    pub seed: u64,
}

impl Config {
    /// Returns the production defaults for `node`.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            threading: ThreadingMode::Dedicated(1),
            heartbeat_interval: Duration::from_millis(1000),
            election_timeout_min: Duration::from_millis(4000),
            election_timeout_max: Duration::from_millis(6000),
            propose_commands_max: 4096,
            propose_bytes_max: 8 << 20,
            entry_commands_max: 512,
            entry_bytes_max: 256 << 10,
            commit_timeout: Duration::from_secs(2),
            snapshot_bytes: 64 << 20,
            snapshot_entries: 200_000,
            retain_entries: 50_000,
            retain_bytes: 64 << 20,
            chunk_bytes: 256 << 10,
            rebalance_delay: Duration::from_secs(3),
            seed: 0,
        }
    }
}

/// An entry must fit into one journal record and one message on a lane.
const ENTRY_BYTES_LIMIT: usize = 32 << 20;

impl Config {
    /// Checks the relations between settings that other code relies on.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        let checks = [
            (self.entry_commands_max > 0, "entry_commands_max is 0"),
            (self.propose_commands_max > 0, "propose_commands_max is 0"),
            (self.chunk_bytes > 0, "chunk_bytes is 0"),
            (
                self.entry_bytes_max <= self.propose_bytes_max
                    && self.propose_bytes_max <= ENTRY_BYTES_LIMIT,
                "entry_bytes_max <= propose_bytes_max <= 32 MiB is required",
            ),
        ];
        match checks.into_iter().find(|(holds, _)| !holds) {
            Some((_, violation)) => {
                Err(FatalError::new(format!("invalid raft settings: {violation}")).into())
            }
            None => Ok(()),
        }
    }

    /// Builds openraft's configuration. Automatic snapshots and purges are disabled: the
    /// maintenance task triggers them.
    pub(crate) fn engine_config(&self) -> Result<openraft::Config, Error> {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: format!("node-{}", self.node),
            heartbeat_interval: ms(self.heartbeat_interval),
            // Under load, `AppendEntries` requests also serve as heartbeats, so separate heartbeats
            // can be skipped.
            heartbeat_min_interval: Some(ms(self.heartbeat_interval) / 2),
            election_timeout_min: ms(self.election_timeout_min),
            election_timeout_max: ms(self.election_timeout_max),
            // Make a leader that gets no responses stop sending heartbeats. If a leader that can
            // send but not receive kept sending them, no other replica would ever be elected.
            quorum_loss_probe_interval: Some(2 * ms(self.election_timeout_max)),
            enable_pre_vote: Some(true),
            // The commit index is persisted lazily, so it may be out of date after a restart. A
            // restarted leader therefore does not resume its leadership, and must win a new
            // election.
            enable_leader_restore: Some(false),
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: REPLICATED_ENTRIES_MAX,
            replication_lag_threshold: self.retain_entries,
            api_channel_size: Some(ENGINE_CHANNEL_CAPACITY),
            notification_channel_size: Some(ENGINE_CHANNEL_CAPACITY),
            ..openraft::Config::default()
        };
        let to_fatal =
            |e: openraft::ConfigError| FatalError::new(format!("invalid raft settings: {e}"));
        Ok(config.validate().map_err(to_fatal)?)
    }
}
