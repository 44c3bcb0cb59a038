//! The hand-written tonic service `synod.peer.v1.Peer`, with one streaming method per lane and one
//! for bulk transfers. The request path identifies the lane.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{Stream, future::BoxFuture};
use hyper::http;
use hyper_util::rt::TokioIo;
use proto::peer::{Batch, BulkResponse, Chunk};
use tokio_rustls::client::TlsStream;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::http::uri::PathAndQuery,
    server::{ClientStreamingService, NamedService, StreamingService},
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

use super::{
    Incarnation, Lane, bulk, code,
    inbound::{CallerInfo, InboundState, LaneStream},
    limits::{
        BATCH_DECODE_MAX, BULK_WINDOW_BYTES, CHUNK_DECODE_MAX, FRAME_BYTES_MAX, PING_INTERVAL,
        PING_TIMEOUT, WINDOW_BYTES,
    },
    partition::GatedStream,
};

const TRANSFER_PATH: &str = "/synod.peer.v1.Peer/Transfer";

fn lane_path(lane: Lane) -> &'static str {
    match lane {
        Lane::Raft => "/synod.peer.v1.Peer/Raft",
        Lane::Forward => "/synod.peer.v1.Peer/Forward",
        Lane::Bulk => "/synod.peer.v1.Peer/Bulk",
    }
}

// ---- client side ----

/// Starts HTTP/2 on an established TLS connection.
pub(super) async fn open_channel(
    tls: TlsStream<GatedStream>,
    lane: Lane,
) -> Result<Channel, tonic::transport::Error> {
    let window = if lane == Lane::Bulk { BULK_WINDOW_BYTES } else { WINDOW_BYTES };
    let mut once = Some(TokioIo::new(tls));
    let connector = tower::service_fn(move |_| {
        let io =
            once.take().ok_or_else(|| std::io::Error::other("a peer channel cannot reconnect"));
        async move { io }
    });
    Endpoint::from_static("http://peer.synod")
        .initial_stream_window_size(window)
        .initial_connection_window_size(window * 2)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector(connector)
        .await
}

/// Opens a lane's stream, sending this node's incarnation. Once the peer accepts, returns the
/// response stream and the peer's incarnation.
pub(super) async fn open_lane(
    channel: Channel,
    lane: Lane,
    own_incarnation: Option<Incarnation>,
    requests: impl Stream<Item = Batch> + Send + 'static,
) -> Result<(Streaming<Batch>, Option<Incarnation>), Status> {
    let mut grpc = tonic::client::Grpc::new(channel).max_decoding_message_size(BATCH_DECODE_MAX);
    grpc.ready().await.map_err(|e| Status::from_error(Box::new(e)))?;
    let codec = ProstCodec::<Batch, Batch>::default();
    let path = PathAndQuery::from_static(lane_path(lane));
    let mut request = Request::new(requests);
    if let Some(own_incarnation) = own_incarnation {
        own_incarnation.write_header(request.metadata_mut());
    }
    let response = grpc.streaming(request, path, codec).await?;
    let peer_incarnation = Incarnation::from_header(response.metadata());
    Ok((response.into_inner(), peer_incarnation))
}

/// Sends the chunks of a transfer and waits for the response.
pub(super) async fn transfer(
    channel: Channel,
    chunks: impl Stream<Item = Chunk> + Send + 'static,
) -> Result<BulkResponse, Status> {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.map_err(|e| Status::from_error(Box::new(e)))?;
    let codec = ProstCodec::<Chunk, BulkResponse>::default();
    let path = PathAndQuery::from_static(TRANSFER_PATH);
    Ok(grpc.client_streaming(Request::new(chunks), path, codec).await?.into_inner())
}

// ---- server side ----

/// The service that tonic serves on every accepted connection.
#[derive(Clone)]
pub(super) struct PeerService {
    pub(super) inbound: Arc<InboundState>,
}

impl NamedService for PeerService {
    const NAME: &'static str = "synod.peer.v1.Peer";
}

impl tower::Service<http::Request<Body>> for PeerService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.extensions().get::<CallerInfo>().is_some_and(|info| info.peer.is_removed) {
            return Box::pin(async { Ok(Status::permission_denied(code::REMOVED).into_http()) });
        }
        let inbound = self.inbound.clone();
        let request_path = request.uri().path();
        if request_path == TRANSFER_PATH {
            return Box::pin(async move {
                let codec = ProstCodec::<BulkResponse, Chunk>::default();
                let mut grpc =
                    tonic::server::Grpc::new(codec).max_decoding_message_size(CHUNK_DECODE_MAX);
                Ok(grpc.client_streaming(TransferMethod { inbound }, request).await)
            });
        }
        let Some(lane) = Lane::ALL.into_iter().find(|lane| lane_path(*lane) == request_path) else {
            return Box::pin(async { Ok(Status::unimplemented("no such lane").into_http()) });
        };
        Box::pin(async move {
            let codec = ProstCodec::<Batch, Batch>::default();
            let mut grpc =
                tonic::server::Grpc::new(codec).max_decoding_message_size(BATCH_DECODE_MAX);
            Ok(grpc.streaming(LaneMethod { inbound, lane }, request).await)
        })
    }
}

/// Returns the peer that was authenticated when the request's connection was accepted.
fn caller<T>(request: &Request<T>) -> CallerInfo {
    let info = request.extensions().get::<CallerInfo>();
    info.expect("every connection handed to tonic carries its peer").clone()
}

struct LaneMethod {
    inbound: Arc<InboundState>,
    lane: Lane,
}

impl StreamingService<Batch> for LaneMethod {
    type Response = Batch;
    type ResponseStream = LaneStream;
    type Future = std::future::Ready<Result<Response<LaneStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Batch>>) -> Self::Future {
        std::future::ready(self.open_stream(request))
    }
}

impl LaneMethod {
    fn open_stream(
        &self,
        request: Request<Streaming<Batch>>,
    ) -> Result<Response<LaneStream>, Status> {
        let peer = caller(&request).peer;
        let lane = self.lane;
        let is_heard = self.inbound.detector.is_heard(&peer);
        let incarnation_id = peer
            .admit_incarnation(Incarnation::from_header(request.metadata()), is_heard)
            .map_err(|error| {
                if lane == Lane::Raft {
                    tracing::warn!(peer = peer.node, %error, "rejected a peer's incarnation");
                }
                Status::permission_denied(error.code())
            })?;
        let requests = request.into_inner();
        let stream = LaneStream::new(self.inbound.clone(), peer, lane, incarnation_id, requests);
        let mut response = Response::new(stream);
        if let Some(own_incarnation) = self.inbound.incarnation {
            own_incarnation.write_header(response.metadata_mut());
        }
        Ok(response)
    }
}

struct TransferMethod {
    inbound: Arc<InboundState>,
}

impl ClientStreamingService<Chunk> for TransferMethod {
    type Response = BulkResponse;
    type Future = BoxFuture<'static, Result<Response<BulkResponse>, Status>>;

    fn call(&mut self, request: Request<Streaming<Chunk>>) -> Self::Future {
        let peer = caller(&request).peer;
        let handler = self.inbound.handler.clone();
        Box::pin(async move {
            let response = bulk::receive(handler, peer, request.into_inner()).await;
            Ok(Response::new(response))
        })
    }
}
