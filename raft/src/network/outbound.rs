//! Implements openraft's network traits on top of [`Network`], with one call per RPC.
//!
//! Timeouts are enforced here. Requests to a node that is known to be down fail immediately and are
//! retried with exponential backoff, which is reset when the failure detector sees the node again.

use std::{future::Future, io, sync::Arc, time::Duration};

use futures::{
    FutureExt as _, Stream, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    EmptyNode, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2, StorageError,
    errors::{NetworkError as EngineNetworkError, RPCError, ReplicationClosed, StreamingError},
    errors::{Timeout, Unreachable},
    network::{Backoff, RPCOption},
    raft::{SnapshotResponse, TransferLeaderResponse},
};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep},
};

use crate::codec::{self, RpcRequest, RpcResponse, SnapshotHeader};
use crate::network::catch_up::{self, CatchUpThrottle};
use crate::network::inbound::DISK_FULL;
use crate::storage::apply::SnapshotContent;
use crate::storage::log_store::SharedLogState;
use crate::type_config::{
    AppendEntriesRequest, AppendResult, Snapshot, TransferLeaderRequest, TypeConfig, Vote,
    VoteRequest, VoteResponse,
};
use crate::{GroupId, GroupStatus, Network, NetworkError, NodeHealth, NodeId, ThreadingMode};

/// The initial delay before an unreachable node is retried.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum delay before an unreachable node is retried.
const BACKOFF_MAX: Duration = Duration::from_millis(1000);
/// Maximum concurrent outgoing snapshots per node. Each one reads a group's whole state from disk.
pub(crate) const OUTGOING_SNAPSHOTS_MAX: usize = 2;

/// One group's access to the network. Creates a [`PeerClient`] for each other replica.
#[derive(Clone)]
pub(crate) struct GroupNetwork {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) snapshot_permits: Arc<Semaphore>,
    pub(crate) chunk_bytes: usize,
    pub(crate) threading: ThreadingMode,
    pub(crate) log: Arc<SharedLogState>,
    pub(crate) status: watch::Receiver<GroupStatus>,
}

/// The RPC client for one other replica of a group.
pub(crate) struct PeerClient {
    group_network: GroupNetwork,
    to: NodeId,
    /// The peer rejected the last entries because its disk is critically full.
    disk_full: bool,
    throttle: CatchUpThrottle,
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> PeerClient {
        let group_network = self.clone();
        let to = NodeId(target);
        PeerClient { group_network, to, disk_full: false, throttle: CatchUpThrottle::default() }
    }
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

impl PeerClient {
    async fn send_request(
        &mut self,
        send_request: RpcRequest,
        kind: RPCTypes,
        option: &RPCOption,
    ) -> RpcResult<RpcResponse> {
        let rpc_timeout = option.soft_ttl();
        let request = codec::encode_request(self.group_network.group, send_request);
        let send_request = self.group_network.network.call(self.to, request, rpc_timeout);
        let response = tokio::time::timeout(rpc_timeout, send_request).await;
        let response = response.unwrap_or(Err(NetworkError::Timeout));
        let response =
            response.map_err(|error| self.map_network_error(error, kind, rpc_timeout))?;
        match codec::decode_response(response) {
            Ok(RpcResponse::Failure(code)) => {
                self.disk_full |= code == DISK_FULL;
                Err(unreachable(&code).into())
            }
            Ok(response) => Ok(response),
            Err(error) => Err(unreachable(&error).into()),
        }
    }

    fn map_network_error(
        &self,
        error: NetworkError,
        kind: RPCTypes,
        rpc_timeout: Duration,
    ) -> RPCError<TypeConfig> {
        match error {
            // openraft retries with backoff.
            NetworkError::Unreachable | NetworkError::Refused(_) => unreachable(&error).into(),
            // openraft retries immediately.
            NetworkError::ConnectionLost => EngineNetworkError::from_string(error).into(),
            NetworkError::Timeout => Timeout {
                action: kind,
                id: self.group_network.node.0,
                target: self.to.0,
                timeout: rpc_timeout,
            }
            .into(),
        }
    }

    fn health(&self) -> NodeHealth {
        self.group_network.network.health(self.to)
    }

    /// Waits until the peer no longer reports low disk space.
    async fn wait_for_disk_space(&self) {
        while self.health().low_disk {
            sleep(BACKOFF_MAX).await;
        }
    }

    /// Returns the error for a response of the wrong type.
    fn unexpected_response<T>(&self, response: &RpcResponse) -> RpcResult<T> {
        Err(unreachable(&format!("unexpected response from node {}: {response:?}", self.to)).into())
    }
}

fn unreachable(reason: &impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(reason.to_string())
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest,
        option: RPCOption,
    ) -> RpcResult<AppendResult> {
        let is_empty = rpc.entries.is_empty();
        if self.disk_full && !is_empty && self.health().critical_disk {
            // The peer would reject the entries again, a megabyte at a time. Wait only briefly,
            // because entries that are being replicated cannot be purged.
            sleep(BACKOFF_MAX).await;
            if self.health().critical_disk {
                return Err(unreachable(&DISK_FULL).into());
            }
        }
        let alive =
            |node| node == self.group_network.node || self.group_network.network.is_alive(node);
        let is_needed =
            || catch_up::is_needed_for_quorum(self.to, &self.group_network.status.borrow(), alive);
        let delay = self.throttle.delay_for(&rpc, is_needed, Instant::now());
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let started = Instant::now();
        match self
            .send_request(RpcRequest::AppendEntries(rpc), RPCTypes::AppendEntries, &option)
            .await?
        {
            RpcResponse::AppendEntries(response) => {
                // A heartbeat is accepted even with a full disk, so it does not clear the flag.
                self.disk_full &= is_empty;
                self.throttle.record_duration(started.elapsed());
                Ok(response)
            }
            response => self.unexpected_response(&response),
        }
    }

    /// Sends one request at a time, like openraft's default, except that a new commit index without
    /// entries gets no response. That saves a quarter of a round's Raft messages, and the next
    /// entry does not wait behind it. If it is lost, the next entry or heartbeat repeats it.
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult>>>>
    where
        S: Stream<Item = AppendEntriesRequest> + OptionalSend + Unpin + 'static,
    {
        let responses = stream::unfold(Some((self, requests, true)), move |state| {
            let option = option.clone();
            async move {
                let (client, mut requests, is_first) = state?;
                let mut request = requests.next().await?;
                // A stream's first request may be a heartbeat or a probe, which needs its response.
                while !is_first && request.entries.is_empty() {
                    let GroupNetwork { group, network, .. } = &client.group_network;
                    let commit = codec::encode_request(*group, RpcRequest::AppendEntries(request));
                    network.send(client.to, commit);
                    request = requests.next().await?;
                }
                let last = catch_up::last_log_id(&request);
                let response = client.append_entries(request, option).await;
                let is_stored = matches!(&response, Ok(Ok(matched)) if *matched == last);
                Some((response, is_stored.then_some((client, requests, false))))
            }
        });
        std::future::ready(Ok(responses.boxed())).boxed()
    }

    async fn vote(&mut self, rpc: VoteRequest, option: RPCOption) -> RpcResult<VoteResponse> {
        match self.send_request(RpcRequest::Vote(rpc), RPCTypes::Vote, &option).await? {
            RpcResponse::Vote(response) => Ok(response),
            response => self.unexpected_response(&response),
        }
    }

    /// Overrides openraft's default, which grants every pre-vote.
    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> RpcResult<VoteResponse> {
        match self.send_request(RpcRequest::PreVote(rpc), RPCTypes::Vote, &option).await? {
            RpcResponse::Vote(response) => Ok(response),
            response => self.unexpected_response(&response),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotContent>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (SnapshotContent::View(rows), Some(last)) =
            (snapshot.snapshot, snapshot.meta.last_log_id)
        else {
            let error = io::Error::other("a snapshot without rows cannot be sent");
            return Err(StorageError::read_snapshot(None, to_error_source(error)).into());
        };
        if self.health().low_disk {
            // The peer would refuse the snapshot each time, after much of it was read. Wait until
            // it has space, then fail so that openraft retries with a newer snapshot.
            drop(rows);
            return tokio::select! {
                () = self.wait_for_disk_space() => Err(unreachable(&"the peer has disk space again; retrying with a newer snapshot").into()),
                closed = cancel => Err(closed.into()),
            };
        }
        self.group_network.log.holds.hold(self.to, last.index);
        let membership = snapshot.meta.last_membership;
        let header = SnapshotHeader {
            group: self.group_network.group,
            vote,
            last,
            membership,
            row_offset: 0,
        };
        let send = async {
            let permit = self.group_network.snapshot_permits.acquire().await;
            let _permit = permit.map_err(|_| ReplicationClosed::new("shutting down"))?;
            let response = self.group_network.send_parts(self.to, header, rows).await;
            metrics::counter!("raft_snapshots_sent_total").increment(1);
            let vote = response.and_then(codec::decode_vote);
            if vote.is_err() {
                self.group_network.log.holds.release(self.to);
            }
            let vote = vote.map_err(|error| StreamingError::from(unreachable(&error)))?;
            Ok(SnapshotResponse::new(vote))
        };
        tokio::select! {
            sent = send => sent,
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        match self
            .send_request(RpcRequest::TransferLeader(req), RPCTypes::TransferLeader, &option)
            .await?
        {
            RpcResponse::TransferLeader => Ok(Ok(())),
            response => self.unexpected_response(&response),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let doubled = |pause: &Duration| Some((*pause * 2).min(BACKOFF_MAX));
        Some(Backoff::new(std::iter::successors(Some(BACKOFF_MIN), doubled)))
    }
}

fn to_error_source(error: io::Error) -> openraft::impls::BoxedErrorSource {
    use openraft::errors::ErrorSource as _;
    openraft::impls::BoxedErrorSource::from_error(&error)
}
