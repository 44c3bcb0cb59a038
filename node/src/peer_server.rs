//! The server side of node-to-node RPC: dispatches each request from a peer to the part that is
//! responsible for it, in order of arrival. The client side is [`shard::routing::peers`].

use assets::LocalBlobs;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _};
use prost::Message as _;
use proto::peer::{AssetHeader, ForwardRequest, Propose, forward_request, forward_response};
use raft::{GroupId, NodeId, ProposeError, Raft};
use runtime::stats;
use runtime::wake_batcher::WakeBatcher;
use shard::routing::peers::{bootstrap_status, encode_failure, encode_response, network_error};
use shard::routing::rpc::RpcHandlers;
use tracing::{Instrument as _, Span, field::Empty};
use transport::peer::{Lane, PeerError, PeerHandler};

/// Handles requests from other nodes.
pub(crate) struct PeerServer {
    /// The Raft groups on this node.
    pub(crate) raft: Raft,
    /// Batches wakeups from the Raft threads to the request futures.
    pub(crate) wake_batcher: WakeBatcher,
    /// The assets stored on this node.
    pub(crate) assets: LocalBlobs,
    /// The handlers of shard queries and other typed requests.
    pub(crate) handlers: RpcHandlers,
}

impl PeerHandler for PeerServer {
    fn call(
        &self,
        from: u64,
        lane: Lane,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        match lane {
            Lane::Raft => {
                let handled =
                    self.wake_batcher.wrap(self.raft.handle_request(NodeId(from), request));
                Box::pin(async move { handled.await.map_err(|error| error.to_string()) })
            }
            Lane::Forward => self.handle_forward_request(NodeId(from), request),
            Lane::Bulk => Box::pin(async { Err("no_calls_on_bulk".to_owned()) }),
        }
    }

    fn bulk(
        &self,
        from: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, PeerError>>,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        // The stream carries either an asset or a Raft snapshot. Only an asset's header has a
        // non-empty `asset` field.
        if let Ok(asset) = AssetHeader::decode(header.clone())
            && !asset.asset.is_empty()
        {
            stats::PEER_ASSET_COPIES.increment(1);
            let assets = self.assets.clone();
            let received = async move { assets.receive(asset, chunks).await };
            return Box::pin(received.instrument(request_span("asset", NodeId(from))));
        }
        let chunks = chunks.map(|chunk| chunk.map_err(network_error)).boxed();
        let received = self.raft.receive_snapshot(NodeId(from), header, chunks);
        Box::pin(async move { received.await.map_err(|error| error.to_string()) })
    }
}

/// Returns the tracing span of a request from another node.
///
/// Raft messages and forwarded commands get no span: they are on the path of every chat message,
/// and the sending node already reports their failures.
fn request_span(route: &str, from: NodeId) -> Span {
    tracing::error_span!("rpc", route, from = from.0, shard = Empty, peer = Empty)
}

impl PeerServer {
    /// Proposes a forwarded command. It is enqueued before this returns, which preserves the order
    /// of arrival.
    fn handle_propose(&self, propose: Propose) -> BoxFuture<'static, Result<Bytes, String>> {
        stats::PEER_PROPOSALS.increment(1);
        let submitted = match self.raft.group(GroupId(propose.group)) {
            Some(group) => match group.leader() {
                (leader, term) if propose.term != 0 && propose.term != term => {
                    Err(ProposeError::NotLeader { leader })
                }
                _ => group.submit(propose.command),
            },
            None => Err(ProposeError::NotLeader { leader: None }),
        };
        let wake_batcher = self.wake_batcher.clone();
        Box::pin(async move {
            let result = match submitted {
                Ok(pending) => wake_batcher.wrap(pending).await,
                Err(rejection) => Err(rejection),
            };
            Ok(encode_response(match result {
                Ok(outcome) => forward_response::Response::Outcome(outcome),
                Err(error) => forward_response::Response::Failure(encode_failure(&error)),
            }))
        })
    }

    /// Decodes and dispatches a request on the forward lane.
    fn handle_forward_request(
        &self,
        from: NodeId,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let request = ForwardRequest::decode(request).ok().and_then(|request| request.request);
        let Some(request) = request else {
            stats::PEER_UNKNOWN_REQUESTS.increment(1);
            return Box::pin(async { Err(transport::peer::code::MALFORMED.to_owned()) });
        };
        match request {
            forward_request::Request::Propose(propose) => self.handle_propose(propose),
            forward_request::Request::Typed(request) => {
                let span = request_span(&request.name, from);
                let response =
                    span.in_scope(|| self.handlers.dispatch(from, &request.name, request.body));
                let response = response.instrument(span);
                Box::pin(async move {
                    Ok(encode_response(forward_response::Response::Typed(response.await?)))
                })
            }
            forward_request::Request::NodeInfo(_) => {
                stats::PEER_NODE_INFOS.increment(1);
                let is_bootstrapped = self.raft.has_log_history(GroupId::META);
                let info = forward_response::Response::NodeInfo(bootstrap_status(is_bootstrapped));
                Box::pin(std::future::ready(Ok(encode_response(info))))
            }
        }
    }
}
