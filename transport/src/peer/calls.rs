//! The client side of one lane to one peer: the queue of outgoing calls and the channels for their
//! responses.
//!
//! A call is enqueued when it is made, not when its future is first polled. tonic polls the queue
//! directly as its request stream, so a call wakes only the connection's writer. While the
//! connection is down, calls fail immediately.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use futures::Stream;
use parking_lot::Mutex;
use proto::peer::{Batch, Packet, packet::Kind};
use tokio::sync::oneshot;
use tonic::transport::Channel;

use super::{
    PeerError,
    address_gossip::AddressGossip,
    code,
    health::LatestHealth,
    idle_timer::IdleTimer,
    limits::{BATCH_BYTES_MAX, CALLS_MAX, PACKET_BYTES_MAX, QUEUED_BYTES_MAX},
};

type CallResult = Result<Bytes, PeerError>;

/// The call id of a request that gets no response.
pub(super) const ONE_WAY: u64 = 0;

/// The outgoing calls of one lane to one peer. It outlives individual connections.
#[derive(Default)]
pub(super) struct CallQueue {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The current connection, while it is up.
    channel: Option<Channel>,
    /// A counter that is incremented on every connect and disconnect. A request stream that was
    /// created at an earlier value of the counter ends.
    generation: u64,
    queued: VecDeque<(u64, Bytes)>,
    queued_bytes: usize,
    last_call_id: u64,
    /// Calls up to this id have left the queue, so the peer may have received them.
    last_sent_id: u64,
    responders: BTreeMap<u64, oneshot::Sender<CallResult>>,
    writer: Option<Waker>,
}

impl CallQueue {
    /// Enqueues a call. Fails immediately if it is too large, the lane is down or the queue is
    /// full.
    pub(super) fn enqueue(self: &Arc<Self>, request: Bytes) -> Result<PendingCall, PeerError> {
        let (responder, response) = oneshot::channel();
        let id = self.push(request, Some(responder))?;
        Ok(PendingCall { queue: self.clone(), id, response })
    }

    /// Enqueues a request and returns its call id. If `responder` is `None`, no response is
    /// expected and the id is [`ONE_WAY`].
    pub(super) fn push(
        &self,
        request: Bytes,
        responder: Option<oneshot::Sender<CallResult>>,
    ) -> Result<u64, PeerError> {
        if request.len() > PACKET_BYTES_MAX {
            return Err(PeerError::refused(code::TOO_LARGE));
        }
        let mut state = self.state.lock();
        if state.channel.is_none() {
            return Err(PeerError::Unreachable);
        }
        if state.responders.len() >= CALLS_MAX
            || state.queued_bytes + request.len() > QUEUED_BYTES_MAX
        {
            return Err(PeerError::refused(code::OVERLOADED));
        }
        let mut id = ONE_WAY;
        if let Some(responder) = responder {
            state.last_call_id += 1;
            id = state.last_call_id;
            state.responders.insert(id, responder);
        }
        state.queued_bytes += request.len();
        state.queued.push_back((id, request));
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(id)
    }

    /// Starts a new connection generation and returns it. Calls fail until [`CallQueue::mark_up`].
    pub(super) fn next_generation(&self) -> u64 {
        let mut state = self.state.lock();
        debug_assert!(state.channel.is_none(), "the previous connection was marked down");
        state.generation += 1;
        state.generation
    }

    /// Starts accepting calls on `channel`.
    ///
    /// `generation` is the value that `next_generation` returned for this connection attempt. If
    /// the queue has been marked down since then, this does nothing and returns false.
    pub(super) fn mark_up(&self, generation: u64, channel: Channel) -> bool {
        let mut state = self.state.lock();
        let current = state.generation == generation;
        if current {
            state.channel = Some(channel);
        }
        current
    }

    pub(super) fn is_up(&self) -> bool {
        self.state.lock().channel.is_some()
    }

    pub(super) fn channel(&self) -> Option<Channel> {
        self.state.lock().channel.clone()
    }

    /// Ends the current request stream and fails all pending calls.
    pub(super) fn mark_down(&self) {
        let mut state = self.state.lock();
        state.channel = None;
        state.generation += 1;
        state.queued.clear();
        state.queued_bytes = 0;
        let responders = std::mem::take(&mut state.responders);
        let last_sent_id = state.last_sent_id;
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        for (id, responder) in responders {
            // The send fails only if the caller has stopped waiting.
            let _ = responder.send(Err(if id <= last_sent_id {
                PeerError::Lost
            } else {
                PeerError::Unreachable
            }));
        }
    }

    /// Delivers the responses in `batch` to their callers.
    pub(super) fn complete_calls(&self, batch: Batch) {
        let mut responses = Vec::with_capacity(batch.packets.len());
        let mut state = self.state.lock();
        for packet in batch.packets {
            let response = match packet.kind {
                Some(Kind::Response(body)) => Ok(body),
                Some(Kind::Failure(code)) => Err(PeerError::Refused(code)),
                Some(Kind::Heartbeat(_) | Kind::Request(_)) | None => continue,
            };
            // There is no responder if the call was dropped or timed out.
            if let Some(responder) = state.responders.remove(&packet.call_id) {
                responses.push((responder, response));
            }
        }
        drop(state);
        for (responder, response) in responses {
            let _ = responder.send(response);
        }
    }

    /// Removes a call whose caller has stopped waiting. Returns true if it was never sent.
    fn cancel(&self, id: u64) -> bool {
        let mut state = self.state.lock();
        state.responders.remove(&id).is_some() && id > state.last_sent_id
    }
}

/// A call in flight. Dropping it discards the response, and cancels the call if it has not been
/// sent yet.
pub(super) struct PendingCall {
    queue: Arc<CallQueue>,
    id: u64,
    response: oneshot::Receiver<CallResult>,
}

impl PendingCall {
    /// Waits up to `timeout` for the response.
    pub(super) async fn wait(mut self, timeout: Duration) -> CallResult {
        match tokio::time::timeout(timeout, &mut self.response).await {
            Ok(Ok(response)) => response,
            // A responder is dropped unanswered only when the transport stops and drops the queue.
            Ok(Err(_)) => Err(PeerError::Lost),
            Err(_) if self.queue.cancel(self.id) => Err(PeerError::Unreachable),
            Err(_) => self.response.try_recv().unwrap_or(Err(PeerError::Timeout)),
        }
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.queue.cancel(self.id);
    }
}

/// The request stream of one connection: batches of queued calls, or heartbeats when idle.
pub(super) struct RequestStream {
    queue: Arc<CallQueue>,
    generation: u64,
    idle_timer: Option<IdleTimer>,
    heartbeat_source: Option<HeartbeatSource>,
    /// The address gossip version last sent to the peer.
    sent_version: u64,
}

/// What the raft lane sends besides calls: heartbeats, this node's health and address gossip.
pub(super) struct HeartbeatSource {
    pub(super) interval: Duration,
    pub(super) health: Arc<LatestHealth>,
    pub(super) gossip: Arc<AddressGossip>,
}

impl RequestStream {
    /// Creates the stream for one connection generation. `heartbeat_source` is set for the raft
    /// lane.
    pub(super) fn new(
        queue: Arc<CallQueue>,
        generation: u64,
        heartbeat_source: Option<HeartbeatSource>,
    ) -> RequestStream {
        let idle_timer = heartbeat_source
            .as_ref()
            .map(|heartbeat_source| IdleTimer::new(heartbeat_source.interval));
        RequestStream { queue, generation, idle_timer, heartbeat_source, sent_version: 0 }
    }

    fn build_batch(&mut self, packets: Vec<Packet>) -> Batch {
        let Some(heartbeat_source) = &self.heartbeat_source else {
            return Batch { packets, ..Batch::default() };
        };
        let addresses = heartbeat_source.gossip.updates_since(&mut self.sent_version);
        Batch { packets, addresses, ..heartbeat_source.health.load().to_batch() }
    }

    fn poll_packets(&self, cx: &mut Context<'_>) -> Poll<Option<Vec<Packet>>> {
        let mut guard = self.queue.state.lock();
        let state = &mut *guard;
        if state.generation != self.generation {
            return Poll::Ready(None);
        }
        let mut packets = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX
            && let Some((call, request)) = state.queued.pop_front()
        {
            state.queued_bytes -= request.len();
            // Skip calls that were cancelled while queued.
            if call != ONE_WAY && !state.responders.contains_key(&call) {
                continue;
            }
            bytes += request.len();
            state.last_sent_id = state.last_sent_id.max(call);
            packets.push(Packet { call_id: call, kind: Some(Kind::Request(request)) });
        }
        if packets.is_empty() {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(packets))
    }
}

impl Stream for RequestStream {
    type Item = Batch;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Batch>> {
        if let Poll::Ready(dequeued) = self.poll_packets(cx) {
            if let Some(idle_timer) = &mut self.idle_timer {
                idle_timer.record_activity();
            }
            return Poll::Ready(dequeued.map(|packets| self.build_batch(packets)));
        }
        let Some(idle_timer) = &mut self.idle_timer else { return Poll::Pending };
        let heartbeat = std::task::ready!(idle_timer.poll_heartbeat(cx));
        Poll::Ready(Some(self.build_batch(heartbeat.packets)))
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    fn connected_queue() -> (Arc<CallQueue>, RequestStream) {
        let queue = Arc::new(CallQueue::default());
        let generation = queue.next_generation();
        let requests = RequestStream::new(queue.clone(), generation, None);
        queue.mark_up(
            generation,
            tonic::transport::Endpoint::from_static("http://nobody.test").connect_lazy(),
        );
        (queue, requests)
    }

    fn call(queue: &Arc<CallQueue>) -> PendingCall {
        queue.enqueue(Bytes::from_static(b"hi")).expect("the queue is up and empty")
    }

    #[tokio::test]
    async fn disconnect_distinguishes_sent_from_unsent_calls() {
        let (queue, mut requests) = connected_queue();
        let sent = call(&queue);
        assert_eq!(requests.next().await.expect("a batch").packets.len(), 1);
        let queued = call(&queue);
        queue.mark_down();
        assert_eq!(sent.wait(LONG).await, Err(PeerError::Lost));
        assert_eq!(queued.wait(LONG).await, Err(PeerError::Unreachable));
        assert!(requests.next().await.is_none(), "the stream ends on disconnect");
        assert_eq!(queue.enqueue(Bytes::new()).err(), Some(PeerError::Unreachable));
    }

    #[tokio::test]
    async fn one_way_request_keeps_its_place_among_calls() {
        let (queue, mut requests) = connected_queue();
        let before = call(&queue);
        queue.push(Bytes::new(), None).expect("the queue is up");
        let packets = requests.next().await.expect("a batch").packets;
        assert_eq!(Vec::from_iter(packets.iter().map(|packet| packet.call_id)), [1, ONE_WAY]);
        queue.mark_down();
        assert_eq!(before.wait(LONG).await, Err(PeerError::Lost));
    }

    #[tokio::test]
    async fn call_that_times_out_while_queued_is_not_sent() {
        let (queue, mut requests) = connected_queue();
        let result = call(&queue).wait(Duration::from_millis(1)).await;
        assert_eq!(result, Err(PeerError::Unreachable));
        let next = call(&queue);
        let batch = requests.next().await.expect("a batch");
        assert_eq!(batch.packets.len(), 1, "the timed-out call is not sent");
        assert_eq!(batch.packets[0].call_id, 2);
        assert_eq!(next.wait(Duration::from_millis(1)).await, Err(PeerError::Timeout));
    }

    #[tokio::test]
    async fn queued_calls_are_batched_up_to_the_size_limit() {
        let (queue, mut requests) = connected_queue();
        let half = Bytes::from(vec![0; BATCH_BYTES_MAX / 2]);
        let calls: Vec<_> =
            (0..5).map(|_| queue.enqueue(half.clone()).expect("enough space")).collect();
        let sizes: Vec<usize> = [
            requests.next().await.expect("a batch").packets.len(),
            requests.next().await.expect("a batch").packets.len(),
            requests.next().await.expect("a batch").packets.len(),
        ]
        .to_vec();
        assert_eq!(sizes, [2, 2, 1]);
        drop(calls);
    }
}
