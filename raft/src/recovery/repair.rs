//! Repairs a running replica whose rows are damaged or have diverged (decision 0022).
//!
//! The replica asks another replica for a snapshot, which has only the key ranges that differ (see
//! `snapshot::difference`). Raft is not involved. Any replica's applied state is committed, so it
//! may replace this replica's state as long as it is not older. The vote and the log stay as they
//! are.
//!
//! Suppose that this replica has applied entry 100. It stops applying, and asks for a snapshot of
//! entry 100 or later. The other replica has reached 103 by then. This replica applies up to 103 as
//! well, so that the two differ only in the damaged rows, and then installs the received rows. If
//! entry 102 needs a damaged row, this replica instead stops before the batch of entries that
//! contains 102. The snapshot then also brings the effects of the entries up to 103, and this
//! replica skips those entries afterwards.
//!
//! `docs/design/table-engine.md` follows one message through the engine, and through a repair.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::recovery::lost_state::request_snapshot_from;
use crate::replica::Replica;
use crate::{Error, NodeId};

/// How long to keep repeating the request to a replica that is busy, or that is behind this one. A
/// follower of an idle group learns of a commit within a second.
const REQUEST_PERIOD: Duration = Duration::from_millis(1200);

/// The repair is abandoned if nothing arrives from the sender for this long.
const SENDER_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a refused request is repeated, and the progress of a transfer is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct RepairState {
    /// The number of repairs so far. The mutex is held for the duration of a repair.
    attempts: tokio::sync::Mutex<usize>,
    request: Mutex<Option<SnapshotRequest>>,
}

struct SnapshotRequest {
    source: NodeId,
    /// Set when the transfer has ended.
    result: Option<Result<(), Error>>,
}

impl RepairState {
    /// Returns whether this replica waits for a snapshot from `node`.
    pub(crate) fn has_asked(&self, node: NodeId) -> bool {
        self.request.lock().as_ref().is_some_and(|request| request.source == node)
    }

    /// Records how a transfer from `node` has ended.
    pub(crate) fn finish_transfer(&self, node: NodeId, result: Result<(), Error>) {
        if let Some(request) = self.request.lock().as_mut().filter(|it| it.source == node) {
            request.result = Some(result);
        }
    }
}

impl Replica {
    /// See [`crate::Group::repair`].
    pub(crate) async fn repair(&self) -> Result<(), Error> {
        let mut attempts = self.repair.attempts.lock().await;
        let mut sources = self.repair_sources();
        let first = *attempts % sources.len().max(1);
        sources.rotate_left(first);
        *attempts += 1;
        let mut result = Err(Error::NotReady("no other replica is reachable".into()));
        for source in sources {
            *self.repair.request.lock() = Some(SnapshotRequest { source, result: None });
            let next_index = self.state_machine.next_index();
            self.state_machine.apply_gate.update(|gate| gate.limit = Some(next_index));
            result = self.repair_from(source).await;
            self.state_machine.apply_gate.update(|gate| gate.limit = None);
            *self.repair.request.lock() = None;
            if result.is_ok() {
                metrics::counter!("raft_repairs_total").increment(1);
                break;
            }
        }
        result
    }

    /// Returns the replicas to ask. The leader is first, because it is the least likely to be behind.
    fn repair_sources(&self) -> Vec<NodeId> {
        let view = self.engine_view();
        let diverged = self.diverged.lock().clone();
        let mut sources: Vec<NodeId> = view.voters.iter().chain(&view.learners).copied().collect();
        sources
            .retain(|node| *node != self.node && self.is_alive(*node) && !diverged.contains(node));
        sources.sort_by_key(|node| Some(*node) != view.leader);
        sources
    }

    async fn repair_from(&self, source: NodeId) -> Result<(), Error> {
        let deadline = Instant::now() + REQUEST_PERIOD;
        loop {
            let min_index = self.state_machine.applied_index().unwrap_or(0);
            if request_snapshot_from(&*self.network, source, self.id, min_index).await {
                break;
            }
            if Instant::now() >= deadline {
                return Err(Error::NotReady(format!(
                    "node {source} is behind, busy or unreachable"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        let requested_at = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            if let Some(result) =
                self.repair.request.lock().as_mut().and_then(|it| it.result.take())
            {
                return result;
            }
            let is_silent = requested_at.elapsed() > SENDER_IDLE_TIMEOUT
                && !self.state_machine.is_receiving(SENDER_IDLE_TIMEOUT);
            if is_silent || !self.is_alive(source) || self.gate.is_closed() {
                return Err(Error::NotReady(format!(
                    "the snapshot from node {source} did not arrive"
                )));
            }
        }
    }
}
