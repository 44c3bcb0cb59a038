//! Removes a replica once it is proven that its shard has moved away.
//!
//! The proof has two parts, and both come from linearizable reads. First, the cluster config lists
//! this node neither as a voter of the shard nor as a target of its move. Second, one of the
//! shard's voters reports a committed log position at which the membership is not joint and does
//! not include this node. That position must be at or after the end of the local log. The first
//! part alone is not enough: after a cancelled move, this node may still be a voter.
//!
//! ```text
//! 1. The group and its tasks stop.
//! 2. The proof is checked again, because the node may have been added back meanwhile.
//! 3. The supervisor calls `on_removed` on the shard listeners.
//! 4. The applied state is deleted and flushed. From here on, the replica's rows are garbage.
//! 5. The log is discarded up to the proven position. The vote stays.
//! 6. The slots are released, and `row_collector` deletes the rows.
//! ```
//!
//! If the node crashes before step 4, the replica starts as usual. If it crashes between steps 4
//! and 5, the replica starts without state, because its log still has entries. In both cases the
//! replica is then removed again.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cluster_config::{ClusterConfig, GroupId, NodeId};
use raft::{Position, Raft};
use runtime::tasks::TaskSet;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use shard::state::offline;
use tokio::time::{sleep, timeout};

use super::inventory::is_placed;
use super::{GroupStart, ShardSupervisor};

/// The delay before this node asks again for proof that it has been removed from a group.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a voter may take to answer a `RemovalProofRequest`. This includes the linearizable read
/// that the voter has to make.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// How often the cancellation of a group's start is repeated.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

/// Asks a replica of `group` to prove that the sender is not a member.
#[derive(Serialize, Deserialize)]
struct RemovalProofRequest {
    group: u32,
}

/// The position in a group's log which proves that a replica has been removed from the group.
#[derive(Serialize, Deserialize)]
struct RemovalProof {
    term: u64,
    node: u64,
    index: u64,
}

impl PeerRequest for RemovalProofRequest {
    const NAME: &'static str = "removal_proof";
    type Response = Option<RemovalProof>;
}

/// Registers the handler that answers other nodes' requests for a removal proof. The proof is a
/// committed log position at which the requesting node is no longer a member of the group.
pub(super) fn register_handler(handlers: &RpcHandlers, raft: Raft) {
    handlers.register(move |from: NodeId, request: RemovalProofRequest| {
        let group = raft.group(GroupId(request.group));
        async move {
            let group = group?;
            let at = group.removal_position(from).await?;
            Some(RemovalProof { term: at.term, node: at.node, index: at.index })
        }
    });
}

/// Returns whether the cluster config has the shard and places it only on other nodes.
pub(super) fn is_placed_elsewhere(config: &ClusterConfig, group: GroupId, node: NodeId) -> bool {
    config.shards.contains_key(&group) && !is_placed(config, group, node)
}

impl ShardSupervisor {
    /// Waits until a replica has started, and later removes the replica when its shard has moved
    /// away.
    ///
    /// In two cases the replica is only stopped, not removed:
    /// - The shard moves back to this node before anything is deleted. The replica later starts
    ///   again.
    /// - The shard has a pending repair, which may continue from the replica's state.
    pub(super) async fn run_until_removed(
        &self,
        id: GroupId,
        mut start: GroupStart,
    ) -> Result<(), raft::Error> {
        let mut proof = pin!(async {
            tokio::select! {
                biased;
                _ = self.wait_for_repairs(|pending| pending.contains_key(&id)) => None,
                removed_at = self.wait_for_proof(id) => Some(removed_at),
            }
        });
        let (tasks, removed_at) = tokio::select! {
            biased;
            started = &mut start => {
                let tasks = started?;
                (Some(tasks), proof.as_mut().await)
            }
            removed_at = proof.as_mut() => (self.cancel_start(id, &mut start).await?, removed_at),
        };
        if let Some(mut tasks) = tasks {
            tasks.abort_all().await;
        }
        self.raft.stop_group(id).await;
        match removed_at {
            Some(at) if self.has_moved_away(id) && self.raft.log_summary(id).is_covered_by(at) => {
                self.delete_replica(id, at).await?;
            }
            Some(_) => {}
            None => self.publish.on_removed(id, self.held_slots(id)),
        }
        self.owners.release(id);
        Ok(())
    }

    /// Cancels the start of a group that is waiting for a snapshot. Returns the group's tasks if
    /// the group started before it could be cancelled.
    async fn cancel_start(
        &self,
        id: GroupId,
        start: &mut GroupStart,
    ) -> Result<Option<TaskSet>, raft::Error> {
        loop {
            self.raft.stop_group(id).await;
            match timeout(CANCEL_INTERVAL, &mut *start).await {
                Ok(Err(raft::Error::Stopped)) => return Ok(None),
                Ok(started) => return started.map(Some),
                // The cancellation had no effect, because the group is receiving a snapshot or had
                // not yet begun to wait for one. Try again.
                Err(_) => {}
            }
        }
    }

    fn held_slots(&self, id: GroupId) -> std::ops::Range<u16> {
        self.owners.local_slots().remove(&id).unwrap_or_default()
    }

    async fn delete_replica(&self, id: GroupId, removed_at: Position) -> Result<(), raft::Error> {
        let slots = self.held_slots(id);
        tracing::info!(group = %id, first_slot = slots.start, end_slot = slots.end, index = removed_at.index, "the shard has moved away; deleting this node's replica");
        self.publish.on_removed(id, slots);
        let tables = Arc::clone(&self.tables);
        self.run_blocking(move || offline::delete_applied_state(&*tables, id)).await?;
        self.raft.discard_log(id, removed_at).await?;
        metrics::counter!("synod_replicas_removed_total").increment(1);
        Ok(())
    }

    /// Returns whether the local cluster config, which may be stale, places the shard elsewhere.
    fn has_moved_away(&self, id: GroupId) -> bool {
        is_placed_elsewhere(&self.membership.meta.config(), id, self.membership.node)
    }

    /// Waits until this node's removal from the group is proven, and returns the log position that
    /// proves it.
    async fn wait_for_proof(&self, id: GroupId) -> Position {
        planted::bug!(RemovedReplicaKept => return std::future::pending().await);
        let mut config_watch = self.membership.meta.watch_config();
        loop {
            if !self.has_moved_away(id) {
                if config_watch.changed().await.is_err() {
                    // The process is stopping.
                    return std::future::pending().await;
                }
                continue;
            }
            if let Some(removed_at) = self.request_proof(id).await {
                return removed_at;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn request_proof(&self, id: GroupId) -> Option<Position> {
        planted::bug!(ReplicaDeletedWithoutProof => return self.raft.log_summary(id).last);
        self.membership.meta.read_barrier().await.ok()?;
        let config = self.membership.meta.config();
        if !is_placed_elsewhere(&config, id, self.membership.node) {
            return None;
        }
        let peers = &self.membership.peers;
        let request = RemovalProofRequest { group: id.0 };
        for &voter in config.replicas(id) {
            let response = peers.request(voter, &request, REQUEST_TIMEOUT).await;
            if let Ok(Some(RemovalProof { term, node, index })) = response {
                let removed_at = Position { term, node, index };
                return self.raft.log_summary(id).is_covered_by(removed_at).then_some(removed_at);
            }
        }
        None
    }
}
