//! The server side of the peer transport: accepts connections and serves the calls on each lane's
//! stream.
//!
//! A stream is served entirely by the task that hyper runs for its response body. Each poll reads
//! requests, invokes the handler in order, polls the calls in flight and yields the ready responses
//! as one batch. When responses cannot be sent, reading stops, which provides backpressure. No task
//! is spawned per call.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::RwLock;
use proto::peer::{Batch, NodeAddress, Packet, packet::Kind};
use rustls::ServerConfig;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, mpsc},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Status, Streaming, transport::server::Connected};

use super::{
    Incarnation, Lane, NodeHealth, PeerHandler, RefusedConnections,
    address_gossip::{ADDRESS_BYTES_MAX, AddressGossip},
    calls::ONE_WAY,
    code,
    detector::{Direction, FailureDetector},
    identity,
    idle_timer::IdleTimer,
    incarnation::RaftStreamGuard,
    limits::{
        BATCH_BYTES_MAX, CALLS_MAX, DIAL_TIMEOUT, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX,
        PACKET_BYTES_MAX,
    },
    partition::GatedStream,
    registry::{Peer, PeerRegistry},
};
use crate::admission::Admission;

/// Maximum request batches read before responses are collected.
const BATCHES_PER_POLL: usize = 16;

/// State shared by all incoming connections.
pub(super) struct InboundState {
    pub(super) cluster: String,
    pub(super) peers: Arc<PeerRegistry>,
    pub(super) detector: Arc<FailureDetector>,
    pub(super) handler: Arc<dyn PeerHandler>,
    pub(super) heartbeat_interval: std::time::Duration,
    pub(super) refused: RefusalCounters,
    /// This node's incarnation.
    pub(super) incarnation: Option<Incarnation>,
    pub(super) gossip: Arc<AddressGossip>,
    /// The TLS configuration for new handshakes.
    pub(super) tls: RwLock<Arc<ServerConfig>>,
}

impl InboundState {
    /// Records the addresses that the peer `from` has gossiped, so that this node can try dialing
    /// them.
    ///
    /// Only the address that `from` reports for itself goes into this node's own gossip. Addresses
    /// that `from` has relayed for other nodes are not passed on.
    fn learn_addresses(&self, from: &Peer, addresses: &[NodeAddress]) {
        let is_valid = |addresses: &&NodeAddress| addresses.address.len() <= ADDRESS_BYTES_MAX;
        for NodeAddress { node, address } in addresses.iter().filter(is_valid) {
            if *node == from.node {
                self.gossip.record(*node, address);
            }
            if let Some(peer) = self.peers.find(*node) {
                peer.addresses.add(address.clone());
            }
        }
    }
}

/// Counts refused connections by reason.
#[derive(Default)]
pub(super) struct RefusalCounters {
    handshake: AtomicU64,
    not_a_peer: AtomicU64,
    too_many: AtomicU64,
}

impl RefusalCounters {
    pub(super) fn snapshot(&self) -> RefusedConnections {
        RefusedConnections {
            handshake: self.handshake.load(Ordering::Relaxed),
            not_a_peer: self.not_a_peer.load(Ordering::Relaxed),
            too_many: self.too_many.load(Ordering::Relaxed),
        }
    }
}

/// Accepts connections until `stop`, and sends the authenticated ones to `admitted`.
pub(super) async fn accept(
    inbound: Arc<InboundState>,
    listener: TcpListener,
    admitted: mpsc::Sender<io::Result<AcceptedConnection>>,
    stop: CancellationToken,
) {
    let handshakes = Admission::new(HANDSHAKES_MAX, HANDSHAKES_MAX, || {});
    loop {
        let (stream, from) = tokio::select! {
            () = stop.cancelled() => return,
            accepted = async {
                handshakes.ready().await;
                listener.accept().await
            } => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Out of file descriptors, or a connection was aborted in the backlog. Neither
                    // is fatal.
                    tracing::warn!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                    continue;
                }
            },
        };
        // If too many handshakes are in progress, evict one instead of waiting. Otherwise idle
        // unauthenticated clients could lock peers out.
        let Ok(permit) = handshakes.admit(from.ip()) else {
            inbound.refused.too_many.fetch_add(1, Ordering::Relaxed);
            continue;
        };
        let inbound = inbound.clone();
        let admitted = admitted.clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            let authentication = tokio::time::timeout(
                HANDSHAKE_TIMEOUT + 2 * DIAL_TIMEOUT,
                authenticate(&inbound, stream),
            );
            tokio::select! {
                () = stop.cancelled() => {}
                () = permit.evicted() => {
                    inbound.refused.too_many.fetch_add(1, Ordering::Relaxed);
                }
                outcome = authentication => if let Ok(Some(conn)) = outcome {
                    // The send fails only when the transport is stopping.
                    let _ = admitted.send(Ok(conn)).await;
                },
            }
        });
    }
}

/// Performs the TLS handshake and identifies the peer. Returns `None` if the connection is refused.
async fn authenticate(inbound: &InboundState, stream: TcpStream) -> Option<AcceptedConnection> {
    let from = stream.peer_addr().ok()?;
    stream.set_nodelay(true).ok()?;
    let tls = inbound.tls.read().clone();
    let handshake = TlsAcceptor::from(tls).accept(GatedStream::new(stream, None));
    let tls = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(tls)) => tls,
        Ok(Err(error)) => {
            inbound.refused.handshake.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(%from, %error, "refused a peer connection: TLS handshake failed");
            return None;
        }
        Err(_) => {
            inbound.refused.handshake.fetch_add(1, Ordering::Relaxed);
            return None;
        }
    };
    let chain = tls.get_ref().1.peer_certificates().unwrap_or_default();
    let found = inbound
        .peers
        .find_by_certificate(|node| identity::chain_names_node(chain, node, &inbound.cluster));
    let Some(peer) = found else {
        inbound.refused.not_a_peer.fetch_add(1, Ordering::Relaxed);
        // An unknown peer is expected while a new node joins. It lasts until this node has applied
        // the cluster config that contains the new node.
        tracing::info!(
            %from,
            "refused a connection from a node that is still joining or was removed"
        );
        return None;
    };
    let Ok(permit) = peer.connections.clone().try_acquire_owned() else {
        inbound.refused.too_many.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(
            peer = peer.node,
            "refused a peer connection: the peer has too many connections"
        );
        return None;
    };
    let mut conn = AcceptedConnection { tls, peer: peer.clone(), _permit: permit };
    conn.tls.get_mut().0.attach(peer.gate.clone());
    // During a simulated partition, new connections block too.
    peer.gate.wait_open().await;
    Some(conn)
}

/// An incoming connection from an authenticated peer.
pub(super) struct AcceptedConnection {
    tls: TlsStream<GatedStream>,
    peer: Arc<Peer>,
    _permit: OwnedSemaphorePermit,
}

/// The authenticated peer, which tonic attaches to every request.
#[derive(Clone)]
pub(super) struct CallerInfo {
    pub(super) peer: Arc<Peer>,
}

impl Connected for AcceptedConnection {
    type ConnectInfo = CallerInfo;

    fn connect_info(&self) -> CallerInfo {
        CallerInfo { peer: self.peer.clone() }
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_read(cx, buf)
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}

/// Serves one lane for one peer: consumes request batches and yields response batches.
pub(super) struct LaneStream {
    inbound: Arc<InboundState>,
    peer: Arc<Peer>,
    lane: Lane,
    /// The id of the calling peer's incarnation.
    incarnation_id: u64,
    _stream_guard: Option<RaftStreamGuard>,
    requests: Option<Streaming<Batch>>,
    has_received: bool,
    running: FuturesUnordered<RunningCall>,
    ready: Vec<Packet>,
    ready_bytes: usize,
    idle_timer: Option<IdleTimer>,
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl LaneStream {
    pub(super) fn new(
        inbound: Arc<InboundState>,
        peer: Arc<Peer>,
        lane: Lane,
        incarnation_id: u64,
        requests: Streaming<Batch>,
    ) -> LaneStream {
        let stream_guard = (lane == Lane::Raft).then(|| RaftStreamGuard::new(peer.clone()));
        let idle_timer = (lane == Lane::Raft).then(|| IdleTimer::new(inbound.heartbeat_interval));
        let stop = Box::pin(peer.stop.clone().cancelled_owned());
        LaneStream {
            inbound,
            peer,
            lane,
            incarnation_id,
            _stream_guard: stream_guard,
            requests: Some(requests),
            has_received: false,
            running: FuturesUnordered::new(),
            ready: Vec::new(),
            ready_bytes: 0,
            idle_timer,
            stop,
        }
    }

    /// Reads what has arrived and invokes the handler for each request, in order.
    fn read_requests(&mut self, cx: &mut Context<'_>) {
        for _ in 0..BATCHES_PER_POLL {
            let Some(requests) = &mut self.requests else {
                return;
            };
            match requests.poll_next_unpin(cx) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(_)))
                    if !self.peer.incarnations.is_current(self.incarnation_id) =>
                {
                    self.requests = None;
                    self.running.clear();
                }
                Poll::Ready(Some(Ok(batch))) => {
                    self.inbound.learn_addresses(&self.peer, &batch.addresses);
                    // The first batch carries the peer's address, so this node can now dial the
                    // peer without waiting for the backoff.
                    if !std::mem::replace(&mut self.has_received, true) {
                        self.peer.liveness.redial_all();
                    }
                    self.inbound.detector.record_activity(&self.peer, Direction::Inbound);
                    if self.lane == Lane::Raft {
                        let health = NodeHealth::of_batch(&batch);
                        self.peer.record_health(self.incarnation_id, health);
                    }
                    batch.packets.into_iter().for_each(|packet| self.dispatch(packet));
                }
                Poll::Ready(Some(Err(status))) => {
                    tracing::debug!(peer = self.peer.node, %status, "incoming peer stream failed");
                    self.requests = None;
                    self.running.clear();
                }
                Poll::Ready(None) => self.requests = None,
            }
        }
        // More requests may be available, so wake this task again. It will read them after it has
        // collected the responses.
        cx.waker().wake_by_ref();
    }

    fn dispatch(&mut self, packet: Packet) {
        let call = packet.call_id;
        match packet.kind {
            Some(Kind::Heartbeat(_)) => {}
            Some(Kind::Request(_)) if self.running.len() >= CALLS_MAX => {
                self.push_response(call, Err(code::OVERLOADED.to_owned()));
            }
            Some(Kind::Request(request)) => {
                let response = self.inbound.handler.call(self.peer.node, self.lane, request);
                self.running.push(RunningCall { call, response });
            }
            Some(Kind::Response(_) | Kind::Failure(_)) | None => {
                self.push_response(call, Err(code::MALFORMED.to_owned()));
            }
        }
    }

    fn push_response(&mut self, call: u64, response: Result<Bytes, String>) {
        if call == ONE_WAY {
            return;
        }
        let kind = match response {
            Ok(body) if body.len() <= PACKET_BYTES_MAX => Kind::Response(body),
            Ok(_) => Kind::Failure(code::TOO_LARGE.to_owned()),
            Err(code) => Kind::Failure(code),
        };
        self.ready_bytes += match &kind {
            Kind::Response(body) => body.len(),
            _ => 0,
        };
        self.ready.push(Packet { call_id: call, kind: Some(kind) });
    }

    /// Collects responses until the batch is full or no call is ready.
    fn collect_responses(&mut self, cx: &mut Context<'_>) {
        while self.ready_bytes < BATCH_BYTES_MAX {
            match self.running.poll_next_unpin(cx) {
                Poll::Ready(Some((call, response))) => self.push_response(call, response),
                Poll::Ready(None) | Poll::Pending => return,
            }
        }
    }
}

impl Stream for LaneStream {
    type Item = Result<Batch, Status>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Batch, Status>>> {
        let this = &mut *self;
        if this.stop.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        this.read_requests(cx);
        this.collect_responses(cx);
        if !this.ready.is_empty() {
            this.ready_bytes = 0;
            if let Some(idle_timer) = &mut this.idle_timer {
                idle_timer.record_activity();
            }
            let packets = std::mem::take(&mut this.ready);
            return Poll::Ready(Some(Ok(Batch { packets, ..Batch::default() })));
        }
        if this.requests.is_none() && this.running.is_empty() {
            return Poll::Ready(None);
        }
        match &mut this.idle_timer {
            Some(idle_timer) => Poll::Ready(Some(Ok(ready!(idle_timer.poll_heartbeat(cx))))),
            None => Poll::Pending,
        }
    }
}

/// A handler future, tagged with its call id.
struct RunningCall {
    call: u64,
    response: BoxFuture<'static, Result<Bytes, String>>,
}

impl Future for RunningCall {
    type Output = (u64, Result<Bytes, String>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(self.response.as_mut().poll(cx));
        Poll::Ready((self.call, response))
    }
}
