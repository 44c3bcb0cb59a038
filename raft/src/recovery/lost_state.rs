//! Restores a lost state machine from another replica's snapshot before the group starts.
//!
//! This is needed in three cases:
//!
//! - The tables were lost or replaced by older ones, while the log and the vote are intact.
//! - A group returns to a node that had discarded it.
//! - The group is started with [`crate::StartMode::Snapshot`].
//!
//! The snapshot is an ordinary Raft snapshot, except that the receiver requests it. It must be at
//! or after the last purged entry of the local log. The vote and the log are retained, so the
//! replica forgets no vote and no entry that it acknowledged after the snapshot. The sender need
//! not be the leader, because any applied state is committed. The replica does not take part in the
//! group until the snapshot is installed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use proto::peer::CompareRanges;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::codec::{self, RpcRequest, RpcResponse, SnapshotHeader};
use crate::multi_raft::RaftInner;
use crate::network::inbound;
use crate::replica::Replica;
use crate::snapshot::receiver::{ChunkStream, StagedSnapshot};
use crate::startup::is_bootstrap_position;
use crate::storage::log_store::LogStore;
use crate::storage::state_machine_handle::StateMachineHandle;
use crate::type_config::{Vote, leader_id, log_id, position};
use crate::{Error, FatalError, GroupId, Network, NodeId, Position};

/// Timeout for a peer's response to a `FetchState` request.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a promised snapshot to start arriving before the next peer is asked.
const OFFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after a failed transfer, or after no peer could send a snapshot.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum queued snapshot offers. The first valid one is installed and the others are refused.
const OFFERS_MAX: usize = 4;

/// An incoming snapshot for a group that has not started yet.
pub(crate) struct SnapshotOffer {
    header: SnapshotHeader,
    chunks: ChunkStream,
    reply: oneshot::Sender<Result<Bytes, Error>>,
}

/// A group that waits for a snapshot before it starts.
pub(crate) struct WaitingGroup {
    offers: mpsc::Sender<SnapshotOffer>,
    state_machine: Arc<StateMachineHandle>,
    runtime: Handle,
}

impl WaitingGroup {
    /// Passes an incoming snapshot to the group. Resolves to the response for the sender.
    pub(crate) fn offer_snapshot(
        &self,
        header: SnapshotHeader,
        chunks: ChunkStream,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        let (reply, response) = oneshot::channel();
        let busy = || Error::Refused("another snapshot is being received".into());
        match self.offers.try_send(SnapshotOffer { header, chunks, reply }) {
            Ok(()) => async move { response.await.unwrap_or_else(|_| Err(busy())) }.boxed(),
            Err(_) => std::future::ready(Err(busy())).boxed(),
        }
    }

    pub(crate) fn compare_ranges(
        &self,
        request: CompareRanges,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        inbound::compare_ranges(&self.runtime, self.state_machine.clone(), request)
    }
}

/// Returns whether the log is purged beyond the state machine's position, so that replaying the log
/// cannot bring the state machine up to date.
///
/// This happens if the state is empty or comes from an older copy of the disk. It also happens to a
/// group that was split off a parent group: if the parent is restored and applies the split again,
/// the group is back at its initial state.
pub(crate) fn is_state_lost(applied: Option<Position>, purged_index: Option<u64>) -> bool {
    applied.map(|at| at.index) < purged_index
}

/// Requests snapshots from other nodes until one is installed, or fails with [`Error::Stopped`]
/// once the group is stopped.
pub(crate) async fn restore_from_peer(
    inner: &Arc<RaftInner>,
    group: GroupId,
    state_machine: &Arc<StateMachineHandle>,
    log: &LogStore,
) -> Result<(), Error> {
    let purged_index = log.last_purged().map_or(0, |at| at.index);
    if let Some(applied) = state_machine.state().position.filter(|at| !is_bootstrap_position(*at)) {
        let applied_index = applied.index;
        tracing::warn!(%group, applied_index, purged_index, "this node's tables are older than its Raft log; requesting what they lack from other nodes. If there are none, put the newer tables back or restore a backup");
    } else {
        tracing::info!(%group, purged_index, "this node has no state of the group; requesting a snapshot from other nodes");
    }
    let (offers, mut incoming) = mpsc::channel(OFFERS_MAX);
    let waiting =
        WaitingGroup { offers, state_machine: state_machine.clone(), runtime: Handle::current() };
    inner.rebuilding.lock().insert(group, waiting);
    let mut last_sender = inner.config.node;
    let rebuilt = loop {
        let sender = request_snapshot(inner, group, purged_index, last_sender).await;
        last_sender = sender.unwrap_or(last_sender);
        let wait = if sender.is_some() { OFFER_TIMEOUT } else { RETRY_INTERVAL };
        let offer = match timeout(wait, incoming.recv()).await {
            Ok(Some(offer)) => offer,
            Ok(None) => break Err(Error::Stopped),
            Err(_) => continue,
        };
        match accept_offer(offer, purged_index, state_machine).await {
            Ok(at) => break Ok(at),
            Err(Error::Fatal(fatal)) => break Err(Error::Fatal(fatal)),
            Err(error) => {
                tracing::info!(%group, %error, "cannot restore group state from a snapshot; retrying");
                sleep(RETRY_INTERVAL).await;
            }
        }
    };
    inner.rebuilding.lock().remove(&group);
    let at = rebuilt?;
    metrics::counter!("raft_states_rebuilt_total").increment(1);
    tracing::info!(%group, index = at.index, "group state restored from a snapshot");
    Ok(())
}

/// Asks the known nodes in turn, starting with the one that follows `after`, and returns the first
/// that starts sending a snapshot.
async fn request_snapshot(
    inner: &Arc<RaftInner>,
    group: GroupId,
    min_index: u64,
    after: NodeId,
) -> Option<NodeId> {
    let mut nodes: Vec<NodeId> = inner.known_nodes.lock().iter().copied().collect();
    nodes.retain(|node| *node != inner.config.node);
    nodes.sort_by_key(|node| (!inner.network.is_alive(*node), *node <= after));
    for node in nodes {
        if request_snapshot_from(&*inner.network, node, group, min_index).await {
            return Some(node);
        }
    }
    None
}

/// Asks `node` for a snapshot taken at log index `min_index` or later. Returns whether `node` will
/// send one.
pub(crate) async fn request_snapshot_from(
    network: &dyn Network,
    node: NodeId,
    group: GroupId,
    min_index: u64,
) -> bool {
    let request = codec::encode_request(group, RpcRequest::FetchState { min_index });
    let response = timeout(FETCH_TIMEOUT, network.call(node, request, FETCH_TIMEOUT)).await;
    let response = response.ok().and_then(Result::ok).map(codec::decode_response);
    matches!(response, Some(Ok(RpcResponse::FetchState)))
}

async fn accept_offer(
    offer: SnapshotOffer,
    purged_index: u64,
    state_machine: &Arc<StateMachineHandle>,
) -> Result<Position, Error> {
    let SnapshotOffer { header, chunks, reply } = offer;
    let installed = install_snapshot(&header, chunks, purged_index, state_machine).await;
    let response = match &installed {
        Ok(_) => Ok(codec::encode_vote(&header.vote)),
        Err(error) => Err(Error::Refused(error.to_string())),
    };
    // The sender may have disconnected.
    let _ = reply.send(response);
    installed
}

async fn install_snapshot(
    header: &SnapshotHeader,
    chunks: ChunkStream,
    purged_index: u64,
    state_machine: &Arc<StateMachineHandle>,
) -> Result<Position, Error> {
    let at = position(&header.last);
    if at.index < purged_index {
        return Err(Error::Refused(format!(
            "the snapshot ends at index {}, but the log is purged up to index {purged_index}",
            at.index
        )));
    }
    let staging_id = state_machine.start_staging(header.base_index.is_some()).await?;
    if let StagedSnapshot::Unfinished(_) =
        state_machine.stage_chunks(staging_id, header, chunks).await?
    {
        return Err(Error::Refused(
            "a snapshot that restores lost state must be sent in a single transfer".into(),
        ));
    }
    state_machine.install(staging_id, header).await?;
    Ok(at)
}

/// Makes the log and the vote consistent with the state machine's position, which is known to be
/// committed.
///
/// If the log has a different entry at that index, that entry was never committed, so it and all
/// later entries are discarded. The vote is raised to the leader that wrote the committed entry, so
/// that the replica rejects any older leader from then on.
pub(crate) async fn reconcile_log(
    state_machine: &StateMachineHandle,
    log: &LogStore,
) -> Result<(), FatalError> {
    let Some(at) = state_machine.state().position else { return Ok(()) };
    if !is_bootstrap_position(at) {
        log.raise_vote(leader_id(at.term, at.node)).await?;
    }
    Ok(log.reconcile_with(at).await?)
}

impl Replica {
    /// Handles a `FetchState` request from a member that needs a snapshot. Starts sending
    /// a snapshot if this replica has applied `min_index`.
    pub(crate) fn handle_fetch_state(self: &Arc<Self>, to: NodeId, min_index: u64) -> RpcResponse {
        let view = self.engine_view();
        if !view.voters.contains(&to) && !view.learners.contains(&to) {
            return RpcResponse::Failure("not_a_member".to_owned());
        }
        if self.diverged.lock().contains(&self.node) {
            return RpcResponse::Failure("diverged".to_owned());
        }
        if self.state_machine.applied_index().is_none_or(|applied| applied < min_index) {
            if view.is_leader && self.is_healthy() {
                // This leader has not applied `min_index` yet. If the group is idle, no new entry
                // would ever take it there. Append a blank entry, so that the requester's next
                // attempt succeeds.
                let engine = self.engine.clone();
                let gate = self.gate.clone();
                self.runtime.spawn(async move { drop(gate.call(engine.write_blank()).await) });
            }
            return RpcResponse::Failure("behind".to_owned());
        }
        // Do not wait for a permit to send a snapshot; answer "busy" instead. Requests must not
        // queue up here, because the requester will ask another replica or ask again anyway.
        let Ok(permit) = self.group_network.snapshot_permits.clone().try_acquire_owned() else {
            return RpcResponse::Failure("busy".to_owned());
        };
        let replica = self.clone();
        self.runtime.spawn(async move {
            let _permit = permit;
            if let Err(error) = replica.send_state(to).await {
                replica.log.holds.release(to);
                tracing::info!(group = %replica.id, %to, %error, "cannot send the requested snapshot");
            }
        });
        RpcResponse::FetchState
    }

    async fn send_state(&self, to: NodeId) -> Result<(), Error> {
        let (state, rows) = self.state_machine.view().await?;
        let last = log_id(state.position.expect("the state machine has applied an entry"));
        self.log.holds.hold(to, last.index);
        let membership = codec::decode_membership(state.membership)?;
        // The snapshot header needs a vote, but this replica need not be the leader and must not
        // claim to be. So build a vote that names the leader who wrote the last applied entry. That
        // entry is committed.
        let vote = Vote { leader_id: last.leader_id, committed: true };
        let mut header = SnapshotHeader {
            group: self.id,
            vote,
            last,
            membership,
            row_offset: 0,
            base_index: None,
        };
        let chunks = self.group_network.choose_chunks(to, &mut header, rows).await?;
        let rows = chunks.map(|chunk| Ok(chunk?.encoded)).boxed();
        self.network.send_snapshot(to, codec::encode_snapshot_header(&header), rows).await?;
        Ok(())
    }
}
