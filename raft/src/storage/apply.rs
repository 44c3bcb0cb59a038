//! Implements openraft's `RaftStateMachine` on top of a [`crate::StateMachine`].
//!
//! Committed entries are applied in batches, and each proposer gets its outcomes as soon as its
//! batch is applied. Snapshots are not stored separately: building one flushes the state machine,
//! and sending one streams a lazy view of its rows. Entry payloads are opaque here.
//!
//! The state machine may be ahead of what openraft has applied. That is because a received snapshot
//! is installed before openraft is told of it, and a repair installs a snapshot without telling
//! openraft at all. When openraft then applies entries that the snapshot already includes, this
//! module skips them.

use std::{fmt::Display, io, sync::Arc};

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use openraft::{
    OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use tokio::time::Instant;

use crate::proposal::queue::ProposalQueue;
use crate::storage::log_store::SharedLogState;
use crate::storage::state_machine_handle::{
    ApplyProgress, StateMachineHandle, to_applied_state, to_engine_state,
};
use crate::type_config::{
    Entry, EntryData, EntryOutcomes, EntryPayload, LogId, Snapshot, SnapshotMeta, StoredMembership,
    TypeConfig, position,
};
use crate::{
    AppliedState, CommittedEntry, CommittedPayload, Config, FatalError, RowReader, codec, stats,
};

/// Maximum entries per batch. Bounds how long other groups on the thread have to wait.
const BATCH_ENTRIES_MAX: usize = 256;
/// Maximum payload bytes per batch. Like `BATCH_ENTRIES_MAX`, it bounds how long other groups on
/// the thread have to wait.
const BATCH_BYTES_MAX: usize = 1 << 20;

type ApplyResponder = openraft::storage::ApplyResponder<TypeConfig>;

/// Adapts a state machine to the interface that openraft expects.
pub(crate) struct StateMachineAdapter {
    node: u64,
    state_machine: Arc<StateMachineHandle>,
    log: Arc<SharedLogState>,
    queue: Arc<ProposalQueue>,
    /// The membership in effect after the last applied entry. `membership_bytes` is its encoding.
    membership: StoredMembership,
    membership_bytes: Bytes,
    /// How far openraft has applied. The state machine may be ahead of this.
    engine_state: AppliedState,
}

/// The data of a snapshot, on the sending or the receiving side.
pub(crate) enum SnapshotContent {
    /// This node's state machine has already reached the snapshot's last entry, so the snapshot
    /// needs no rows.
    Flushed,
    /// Rows to send.
    View(Box<dyn RowReader>),
}

/// Committed entries to apply together, each with its proposer's responder, if any.
#[derive(Default)]
struct ApplyBatch {
    entries: Vec<CommittedEntry>,
    responders: Vec<Option<ApplyResponder>>,
    bytes: usize,
    /// The term of the last blank entry in the batch that this node appended as the new leader.
    own_blank_term: Option<u64>,
}

impl StateMachineAdapter {
    pub(crate) fn open(
        config: &Config,
        state_machine: Arc<StateMachineHandle>,
        log: Arc<SharedLogState>,
        queue: Arc<ProposalQueue>,
    ) -> Result<Self, FatalError> {
        let engine_state = state_machine.state();
        let membership_bytes = engine_state.membership.clone();
        let membership = codec::decode_membership(membership_bytes.clone())
            .map_err(|e| FatalError::new(format!("cannot decode the applied membership: {e}")))?;
        Ok(Self {
            node: config.node.0,
            state_machine,
            log,
            queue,
            membership,
            membership_bytes,
            engine_state,
        })
    }

    /// Converts an entry, adds it to `batch`, and tracks the membership in effect after it.
    fn add_to_batch(
        &mut self,
        batch: &mut ApplyBatch,
        entry: Entry,
        responder: Option<ApplyResponder>,
    ) {
        let at = position(&entry.log_id);
        let payload = match entry.payload {
            EntryPayload::Normal(EntryData(bytes)) => {
                batch.bytes += bytes.len();
                CommittedPayload::Commands(bytes)
            }
            EntryPayload::Blank => {
                if at.node == self.node {
                    batch.own_blank_term = Some(at.term);
                }
                CommittedPayload::Blank
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                self.membership_bytes = codec::encode_membership(&self.membership);
                CommittedPayload::Membership(self.membership_bytes.clone())
            }
        };
        batch.entries.push(CommittedEntry {
            position: at,
            payload,
            applied_membership: self.membership_bytes.clone(),
            wants_outcomes: responder.is_some(),
        });
        batch.responders.push(responder);
    }

    /// Applies a batch, then sends the outcomes to the proposers.
    async fn apply_batch(&mut self, batch: ApplyBatch) -> Result<(), io::Error> {
        let mut entries = &batch.entries[..];
        let mut responders = batch.responders.into_iter();
        let mut was_held = false;
        while let Some(first) = entries.first() {
            let started = Instant::now();
            let count = match self.state_machine.apply(entries).await.map_err(io::Error::other)? {
                ApplyProgress::Applied(outcomes) => {
                    let count = outcomes.len();
                    stats::APPLY_SECONDS.record(started.elapsed().as_secs_f64());
                    stats::APPLY_ENTRIES.record(count as f64);
                    for (outcomes, responder) in outcomes.into_iter().zip(&mut responders) {
                        if let Some(responder) = responder {
                            responder.send(EntryOutcomes(outcomes));
                        }
                    }
                    count
                }
                ApplyProgress::AlreadyInSnapshot(count) => {
                    // An installed snapshot already includes these entries, so they produce no
                    // outcomes here. Dropping the responders tells the proposers that their
                    // outcomes are unknown.
                    responders.by_ref().take(count).for_each(drop);
                    count
                }
                ApplyProgress::Held => {
                    // The apply gate held the entries back, so try again. Make the first retry
                    // immediately, because if this is the group's only replica, there is no repair
                    // to wait for. Wait before each later retry.
                    if std::mem::replace(&mut was_held, true) {
                        self.wait_for_retry(first.position.index).await?;
                    }
                    continue;
                }
            };
            let last = &entries[count - 1];
            let membership = last.applied_membership.clone();
            self.engine_state = AppliedState { position: Some(last.position), membership };
            entries = &entries[count..];
        }
        if let Some(term) = batch.own_blank_term {
            self.queue.on_term_established(term);
        }
        self.state_machine.serve_pending_views().await.map_err(io::Error::other)
    }

    async fn wait_for_retry(&self, index: u64) -> Result<(), io::Error> {
        let gate = &self.state_machine.apply_gate;
        // A group that is still starting cannot be repaired, so fail instead of waiting.
        // `GroupStartup` then starts the group again.
        if gate.state().is_stopped || !self.state_machine.is_running() {
            return Err(io::Error::other("cannot wait for the repair of a damaged row"));
        }
        gate.wait_for_retry(index).await;
        Ok(())
    }

    fn report_fatal(&self, reason: &impl Display) -> io::Error {
        io::Error::other(self.state_machine.report_fatal(reason))
    }

    fn snapshot_meta(state: &AppliedState) -> Result<SnapshotMeta, io::Error> {
        let (last_log_id, last_membership) = to_engine_state(state)?;
        Ok(SnapshotMeta { last_log_id, last_membership })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        to_engine_state(&self.state_machine.state())
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batch = ApplyBatch::default();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let view_requested = self.state_machine.pending_views.is_requested(entry.log_id.index);
            self.add_to_batch(&mut batch, entry, responder);
            let full = batch.entries.len() >= BATCH_ENTRIES_MAX || batch.bytes >= BATCH_BYTES_MAX;
            if full || view_requested {
                self.apply_batch(std::mem::take(&mut batch)).await?;
                // A long backlog must not starve the other groups on this thread.
                tokio::task::yield_now().await;
            }
        }
        self.apply_batch(batch).await
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SnapshotBuilder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let state = self.engine_state.clone();
        SnapshotBuilder { state_machine: self.state_machine.clone(), log: self.log.clone(), state }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        _snapshot: SnapshotContent,
    ) -> Result<(), io::Error> {
        let next_index = self.state_machine.next_index();
        let Some(last) = meta.last_log_id.filter(|last| last.index < next_index) else {
            return Err(self.report_fatal(&"asked to install a snapshot that was not received"));
        };
        self.engine_state = to_applied_state(position(&last), &meta.last_membership);
        self.membership = meta.last_membership.clone();
        self.membership_bytes = self.engine_state.membership.clone();
        self.state_machine.flush().await.map_err(io::Error::other)?;
        self.log.snapshot_taken();
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<SnapshotContent>>, io::Error> {
        if self.state_machine.state().position.is_none() {
            return Ok(None);
        }
        let (state, snapshot) = if self.state_machine.is_running() {
            let (state, rows) = self.state_machine.view().await.map_err(io::Error::other)?;
            (state, SnapshotContent::View(rows))
        } else {
            // During startup openraft needs only the snapshot's log id, not its rows. The state
            // machine may already have reapplied committed entries, so flush it to make that log id
            // durable, as for any other snapshot.
            (self.state_machine.flush().await.map_err(io::Error::other)?, SnapshotContent::Flushed)
        };
        Ok(Some(Snapshot { meta: Self::snapshot_meta(&state)?, snapshot }))
    }
}

/// Builds a snapshot by flushing the state machine.
pub(crate) struct SnapshotBuilder {
    state_machine: Arc<StateMachineHandle>,
    log: Arc<SharedLogState>,
    /// The state that openraft had applied when it asked for the snapshot. The snapshot must not
    /// report a later state to openraft.
    state: AppliedState,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> Result<Snapshot<SnapshotContent>, io::Error> {
        self.state_machine.flush().await.map_err(io::Error::other)?;
        self.log.snapshot_taken();
        metrics::counter!("raft_snapshots_total").increment(1);
        Ok(Snapshot {
            meta: StateMachineAdapter::snapshot_meta(&self.state)?,
            snapshot: SnapshotContent::Flushed,
        })
    }
}
