//! The server side of node-to-node RPC: dispatches each request from a peer to the part that is
//! responsible for it, in order of arrival. The client side is [`crate::shard::peers`].

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _};
use prost::Message as _;
use proto::peer::{
    AssetHeader, AssetRead, ForwardRequest, ForwardResponse, PresenceBatchRequest,
    PresenceBatchResponse, PresenceResponse, Propose, forward_request, forward_response,
};
use raft::{GroupId, NodeId, ProposeError, Raft};
use transport::peer::{Lane, PeerError, PeerHandler};

use crate::assets::{LocalBlobs, WeakAssetService};
use crate::control::digest::DigestService;
use crate::delivery::fanout::{Hint, PartialMessage, SessionRegistry, TypingEvent};
use crate::runtime::wake_batcher::WakeBatcher;
use crate::shard::peers::{
    NOT_READY, bootstrap_status, encode_failure, encode_response, network_error,
};
use crate::shard::rpc::RpcHandlers;

/// Handles requests from other nodes.
pub(crate) struct PeerServer {
    /// The Raft groups on this node.
    pub(crate) raft: Raft,
    /// Batches wakeups from the Raft threads to the request futures.
    pub(crate) wake_batcher: WakeBatcher,
    /// The client sessions on this node.
    pub(crate) sessions: SessionRegistry,
    /// The assets stored on this node.
    pub(crate) assets: LocalBlobs,
    /// Handles upload steps. Set once this node serves clients.
    pub(crate) uploads: Arc<OnceLock<WeakAssetService>>,
    /// State digests of the local replicas.
    pub(crate) digests: DigestService,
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
        // Tell the two header types apart: only an asset header has a non-empty `asset` field.
        if let Ok(asset) = AssetHeader::decode(header.clone())
            && !asset.asset.is_empty()
        {
            let assets = self.assets.clone();
            return Box::pin(async move { assets.receive(asset, chunks).await });
        }
        let chunks = chunks.map(|chunk| chunk.map_err(network_error)).boxed();
        let received = self.raft.receive_snapshot(NodeId(from), header, chunks);
        Box::pin(async move { received.await.map_err(|error| error.to_string()) })
    }
}

impl PeerServer {
    /// Returns which of the queried users are connected to this node. An invalid user id counts as
    /// offline.
    fn handle_presence_batch(&self, queries: &PresenceBatchRequest) -> PresenceBatchResponse {
        let online = |name: &String| {
            chat::UserId::parse(name).is_ok_and(|user| self.sessions.is_online(&user))
        };
        PresenceBatchResponse { online: queries.users.iter().map(online).collect() }
    }

    /// Posts `hint` to the sessions of `recipients`. An invalid user id has none.
    fn post(&self, recipients: &[String], hint: &Hint) {
        let users = recipients.iter().filter_map(|name| chat::UserId::parse(name).ok());
        self.sessions.post_each(&Vec::from_iter(users), hint);
    }

    /// Proposes a forwarded command. It is enqueued before this returns, which preserves the order
    /// of arrival.
    fn handle_propose(&self, propose: Propose) -> BoxFuture<'static, Result<Bytes, String>> {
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
            return Box::pin(async { Err(transport::peer::code::MALFORMED.to_owned()) });
        };
        match request {
            forward_request::Request::Propose(propose) => self.handle_propose(propose),
            forward_request::Request::Typed(request) => {
                let response = self.handlers.dispatch(from, &request.name, request.body);
                Box::pin(async move {
                    Ok(encode_response(forward_response::Response::Typed(response.await?)))
                })
            }
            forward_request::Request::Presence(query) => {
                let is_online = |user: chat::UserId| match query.foreground_only {
                    true => self.sessions.is_in_foreground(&user),
                    false => self.sessions.is_online(&user),
                };
                let online = chat::UserId::parse(&query.user).is_ok_and(is_online);
                let response = PresenceResponse { online, last_seen_ms: 0 };
                respond(forward_response::Response::Presence(response))
            }
            forward_request::Request::Presences(queries) => {
                respond(forward_response::Response::Presences(self.handle_presence_batch(&queries)))
            }
            forward_request::Request::Typing(typing) => {
                if let Some(event) = decode_typing(&typing) {
                    self.post(&typing.recipients, &Hint::Typing(Arc::new(event)));
                }
                empty_response()
            }
            forward_request::Request::Partial(partial) => {
                if let Some(message) = decode_partial(&partial) {
                    self.post(&partial.recipients, &Hint::Partial(Arc::new(message)));
                }
                empty_response()
            }
            forward_request::Request::AssetRead(AssetRead { asset, offset, length }) => {
                let assets = self.assets.clone();
                Box::pin(async move {
                    let chunk = assets.serve_chunk(&asset, offset, length).await?;
                    Ok(encode_response(forward_response::Response::AssetData(chunk)))
                })
            }
            forward_request::Request::Upload(call) => {
                let uploads = self.uploads.get().and_then(WeakAssetService::upgrade);
                Box::pin(async move {
                    let uploads = uploads.ok_or_else(|| NOT_READY.to_owned())?;
                    let state = uploads.handle_forwarded_step(call).await?;
                    Ok(encode_response(forward_response::Response::Upload(state)))
                })
            }
            forward_request::Request::NodeInfo(_) => {
                let is_bootstrapped = self.raft.has_log_history(GroupId::META);
                respond(forward_response::Response::NodeInfo(bootstrap_status(is_bootstrapped)))
            }
            forward_request::Request::Digest(query) => {
                respond(forward_response::Response::Digest(self.digests.handle_query(&query)))
            }
            forward_request::Request::DigestReport(compared) => {
                self.digests.handle_report(&compared);
                empty_response()
            }
            forward_request::Request::ReleaseReserve(_) => {
                self.raft.release_reserve();
                empty_response()
            }
            // Peers may not inject faults; only the operations port can.
            forward_request::Request::Fault(_) => Box::pin(async { Err("not_allowed".to_owned()) }),
        }
    }
}

/// Converts a typing indicator to its wire form.
pub(crate) fn encode_typing(
    typing: &TypingEvent,
    recipients: &[chat::UserId],
) -> proto::peer::Typing {
    proto::peer::Typing {
        conversation: Bytes::copy_from_slice(typing.conversation.as_bytes()),
        user: typing.user.as_str().to_owned(),
        on: typing.is_typing,
        recipients: recipients.iter().map(|user| user.as_str().to_owned()).collect(),
    }
}

fn decode_typing(typing: &proto::peer::Typing) -> Option<TypingEvent> {
    Some(TypingEvent {
        conversation: chat::ConversationId::from_bytes(&typing.conversation).ok()?,
        user: chat::UserId::parse(&typing.user).ok()?,
        is_typing: typing.on,
    })
}

/// Converts a partial message to its wire form.
pub(crate) fn encode_partial(
    partial: &PartialMessage,
    recipients: &[chat::UserId],
) -> proto::peer::Partial {
    proto::peer::Partial {
        conversation: Bytes::copy_from_slice(partial.conversation.as_bytes()),
        user: partial.user.as_str().to_owned(),
        message_id: partial.message_id.as_str().to_owned(),
        text: partial.text.clone(),
        recipients: recipients.iter().map(|user| user.as_str().to_owned()).collect(),
    }
}

fn decode_partial(partial: &proto::peer::Partial) -> Option<PartialMessage> {
    Some(PartialMessage {
        conversation: chat::ConversationId::from_bytes(&partial.conversation).ok()?,
        user: chat::UserId::parse(&partial.user).ok()?,
        message_id: chat::MessageId::parse(&partial.message_id).ok()?,
        text: partial.text.clone(),
    })
}

/// Returns a response that is ready at once.
fn respond(response: forward_response::Response) -> BoxFuture<'static, Result<Bytes, String>> {
    Box::pin(std::future::ready(Ok(encode_response(response))))
}

/// Returns an empty response, which acknowledges a one-way request.
fn empty_response() -> BoxFuture<'static, Result<Bytes, String>> {
    let response = ForwardResponse { response: None }.encode_to_vec().into();
    Box::pin(async move { Ok(response) })
}
