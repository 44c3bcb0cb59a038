//! Replaces the state of a diverged replica with a snapshot from the leader, while the node keeps
//! running.
//!
//! Raft only installs snapshots on replicas that are behind, so the replica falls behind on
//! purpose: it rejects new entries until it has a snapshot that goes beyond its log. The vote and
//! the log are retained, and the old rows stay visible until all new ones are installed.
//!
//! Meanwhile the other voters must commit without this replica, so the resync fails immediately if
//! they are not a live quorum. Because one of them may be alive but lagging or cut off from the
//! leader, it also fails if the leader's entries are not committed in time.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::{
    Error, NodeId,
    codec::{self, RpcRequest, RpcResponse},
    replica::Replica,
    type_config::AppendEntriesRequest,
};

/// Timeout for the leader's response to a `FetchState` request.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum wait for the first rows of the snapshot, and between later ones.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before an accepted `FetchState` request is repeated.
const FETCH_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How long the other voters may take to commit an entry. The leader sends its commit index once
/// per second.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the snapshot's progress and the quorum are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Replica {
    /// Replaces this replica's state with a snapshot from the leader.
    pub(crate) async fn resync(&self) -> Result<(), Error> {
        self.state_machine.set_resyncing(true);
        let result = self.wait_for_snapshot().await;
        self.state_machine.set_resyncing(false);
        result
    }

    async fn wait_for_snapshot(&self) -> Result<(), Error> {
        let mut last_progress = Instant::now();
        let mut next_request_at = Instant::now();
        while self.state_machine.is_resyncing() {
            let Some(leader) = self.leader_if_not_needed() else {
                let reason = "the other voters have no quorum or no leader without this replica";
                return Err(Error::NotReady(reason.into()));
            };
            let now = Instant::now();
            let uncommitted = *self.state_machine.uncommitted.lock();
            if uncommitted.is_some_and(|(_, since)| now.duration_since(since) > COMMIT_TIMEOUT) {
                return Err(Error::NotReady(
                    "the other voters commit nothing without this replica".into(),
                ));
            }
            if self.state_machine.is_receiving(SNAPSHOT_IDLE_TIMEOUT) {
                last_progress = now;
            } else if now.duration_since(last_progress) > SNAPSHOT_IDLE_TIMEOUT {
                return Err(Error::NotReady(format!(
                    "timed out waiting for a snapshot from node {leader}"
                )));
            } else if now >= next_request_at && self.request_state(leader).await {
                next_request_at = Instant::now() + FETCH_RETRY_INTERVAL;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Uses an `AppendEntries` request received during a resync to track whether the other voters
    /// still commit entries.
    pub(crate) fn track_leader_commit(&self, append: &AppendEntriesRequest) {
        let committed = append.leader_commit.map_or(0, |id| id.index);
        let last = append.entries.last().map(|entry| entry.log_id.index);
        let mut uncommitted = self.state_machine.uncommitted.lock();
        uncommitted.take_if(|(index, _)| *index <= committed);
        if uncommitted.is_none() {
            *uncommitted = last.filter(|last| *last > committed).map(|last| (last, Instant::now()));
        }
    }

    /// Returns the leader, if it is another node and the other voters can commit without this
    /// replica.
    fn leader_if_not_needed(&self) -> Option<NodeId> {
        let accepts_entries = |node| self.is_alive(node) && !self.health_of(node).critical_disk;
        let others_form_quorum =
            self.quorum_satisfies(|node| node != self.node && accepts_entries(node));
        let leader = self.live_leader(&self.engine_view());
        leader.filter(|leader| others_form_quorum && *leader != self.node)
    }

    /// Asks the leader for a snapshot beyond the end of the local log. Returns whether the leader
    /// will send one.
    async fn request_state(&self, leader: NodeId) -> bool {
        let min_index = self.engine_view().last_index.map_or(0, |last| last + 1);
        let request = codec::encode_request(self.id, RpcRequest::FetchState { min_index });
        let response =
            timeout(FETCH_TIMEOUT, self.network.call(leader, request, FETCH_TIMEOUT)).await;
        let response = response.ok().and_then(Result::ok).map(codec::decode_response);
        matches!(response, Some(Ok(RpcResponse::FetchState)))
    }
}
