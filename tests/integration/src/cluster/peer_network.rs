//! The in-memory network between virtual nodes.
//!
//! It keeps the guarantees of the real transport. Requests on one *lane* (one of the separate
//! streams between two nodes) arrive in order. `Unreachable` is the only error that guarantees that
//! a request was never sent.
//!
//! Nodes notice a broken link at once. Slow failure detection, message loss and one-way links are
//! tested in the simulator instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt as _, TryStreamExt as _};
use node::{Entropy as _, PeerNetwork, SeededEntropy};
use parking_lot::Mutex;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use transport::peer::{Lane, LivenessEvent, NodeHealth, PeerError, PeerHandler};

/// The maximum latency of a request. Each request is delayed by a random time between 1 ms and this
/// value.
const LATENCY_MS_MAX: u64 = 3;
const LIVENESS_EVENTS_MAX: usize = 64;

/// The running nodes and the working links between them. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Network(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    hosts: BTreeMap<u64, Host>,
    /// The working links, keyed by sender and receiver.
    links: BTreeMap<(u64, u64), Link>,
    /// When each link last broke.
    broken_at: BTreeMap<(u64, u64), Instant>,
}

struct Host {
    handler: Arc<dyn PeerHandler>,
    liveness: broadcast::Sender<LivenessEvent>,
    health: NodeHealth,
    partitioned_from: BTreeSet<u64>,
}

struct Link {
    handler: Arc<dyn PeerHandler>,
    lanes: BTreeMap<Lane, mpsc::UnboundedSender<Call>>,
    broken: CancellationToken,
}

struct Call {
    arrives_at: Instant,
    request: Bytes,
    response: oneshot::Sender<Result<Bytes, String>>,
}

impl Network {
    /// Creates the transport for one run of `node`, from its start to its exit. The transport
    /// cannot reach other nodes until [`Self::attach`] is called.
    pub(super) fn transport(&self, node: u64, seed: u64) -> Transport {
        Transport {
            node,
            network: self.clone(),
            latencies: SeededEntropy::new(seed),
            liveness: broadcast::Sender::new(LIVENESS_EVENTS_MAX),
            detached: CancellationToken::new(),
        }
    }

    pub(super) fn attach(&self, transport: &Transport, handler: Arc<dyn PeerHandler>) {
        let host = Host {
            handler,
            liveness: transport.liveness.clone(),
            health: NodeHealth::default(),
            partitioned_from: BTreeSet::new(),
        };
        let mut state = self.0.lock();
        state.hosts.insert(transport.node, host);
        state.update_links();
    }

    /// Disconnects a node when it stops running. `transport` stays disconnected for good, even
    /// after the node has been started again.
    pub(super) fn detach(&self, transport: &Transport) {
        transport.detached.cancel();
        let mut state = self.0.lock();
        state.hosts.remove(&transport.node);
        state.update_links();
    }
}

impl NetworkState {
    /// Opens and breaks links to match the running nodes and their partitions, and sends liveness
    /// events to the affected nodes. Called after `hosts` has changed.
    fn update_links(&mut self) {
        let hosts = &self.hosts;
        let accepts = |node: u64, other: u64| {
            hosts.get(&node).is_some_and(|host| !host.partitioned_from.contains(&other))
        };
        let works = |from: u64, to: u64| from != to && accepts(from, to) && accepts(to, from);
        for ((from, to), link) in self.links.extract_if(.., |(from, to), _| !works(*from, *to)) {
            link.broken.cancel();
            self.broken_at.insert((from, to), Instant::now());
            if let Some(sender) = hosts.get(&from) {
                let _ = sender.liveness.send(LivenessEvent { node: to, alive: false });
            }
        }
        for (from, sender) in hosts {
            for (to, receiver) in hosts.iter().filter(|(to, _)| works(*from, **to)) {
                self.links.entry((*from, *to)).or_insert_with(|| {
                    let _ = sender.liveness.send(LivenessEvent { node: *to, alive: true });
                    let handler = Arc::clone(&receiver.handler);
                    Link { handler, lanes: BTreeMap::new(), broken: CancellationToken::new() }
                });
            }
        }
    }
}

impl Link {
    fn enqueue(&mut self, from: u64, lane: Lane, call: Call) {
        let queue = self.lanes.entry(lane).or_insert_with(|| {
            let (queue, calls) = mpsc::unbounded_channel();
            let handler = Arc::clone(&self.handler);
            tokio::spawn(deliver(from, lane, calls, handler, self.broken.clone()));
            queue
        });
        let _ = queue.send(call);
    }
}

/// Passes the calls of one lane to the receiver in order, until the link breaks.
async fn deliver(
    from: u64,
    lane: Lane,
    mut calls: mpsc::UnboundedReceiver<Call>,
    handler: Arc<dyn PeerHandler>,
    broken: CancellationToken,
) {
    while let Some(call) = calls.recv().await {
        sleep_until(call.arrives_at).await;
        if broken.is_cancelled() {
            return;
        }
        let handling = handler.call(from, lane, call.request);
        let broken = broken.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = broken.cancelled() => {}
                response = handling => drop(call.response.send(response)),
            }
        });
    }
}

/// A node's access to the [`Network`] during one run, from the node's start to its exit.
pub(super) struct Transport {
    node: u64,
    network: Network,
    latencies: SeededEntropy,
    liveness: broadcast::Sender<LivenessEvent>,
    /// Cancelled when the run ends.
    pub(super) detached: CancellationToken,
}

impl Transport {
    fn with_link<T>(&self, to: u64, action: impl FnOnce(&mut Link) -> T) -> Option<T> {
        let mut state = self.network.0.lock();
        state.links.get_mut(&(self.node, to)).filter(|_| !self.detached.is_cancelled()).map(action)
    }

    fn update_host(&self, update: impl FnOnce(&mut Host)) {
        if !self.detached.is_cancelled() {
            self.network.0.lock().hosts.entry(self.node).and_modify(update);
        }
    }
}

impl PeerNetwork for Transport {
    fn call(
        &self,
        to: u64,
        lane: Lane,
        request: Bytes,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let latency = Duration::from_millis(1 + self.latencies.next_u64() % LATENCY_MS_MAX);
        let (response, receiver) = oneshot::channel();
        let call = Call { arrives_at: Instant::now() + latency, request, response };
        if self.with_link(to, |link| link.enqueue(self.node, lane, call)).is_none() {
            return ready(Err(PeerError::Unreachable)).boxed();
        }
        Box::pin(async move {
            let response = timeout(time_limit, receiver).await.map_err(|_| PeerError::Timeout)?;
            response.map_err(|_| PeerError::Lost)?.map_err(PeerError::Refused)
        })
    }

    fn send_bulk(
        &self,
        to: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, String>>,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let link = self.with_link(to, |link| (Arc::clone(&link.handler), link.broken.clone()));
        let from = self.node;
        Box::pin(async move {
            let (handler, broken) = link.ok_or(PeerError::Unreachable)?;
            let transfer = handler.bulk(from, header, Box::pin(chunks.map_err(PeerError::Refused)));
            let response = broken.run_until_cancelled(transfer).await;
            response.ok_or(PeerError::Lost)?.map_err(PeerError::Refused)
        })
    }

    fn is_alive(&self, node: u64) -> bool {
        node == self.node || self.with_link(node, |_| ()).is_some()
    }

    fn idle_time(&self, node: u64) -> Option<Duration> {
        if self.is_alive(node) {
            return Some(Duration::ZERO);
        }
        self.network.0.lock().broken_at.get(&(node, self.node)).map(Instant::elapsed)
    }

    fn health(&self, node: u64) -> NodeHealth {
        self.network.0.lock().hosts.get(&node).map(|host| host.health).unwrap_or_default()
    }

    fn set_health(&self, health: NodeHealth) {
        self.update_host(|host| host.health = health);
    }

    fn partition_from(&self, nodes: BTreeSet<u64>) {
        self.update_host(|host| host.partitioned_from = nodes);
        self.network.0.lock().update_links();
    }

    // Nodes are found by id, so there are no addresses to learn.
    fn add_peer(&self, _node: u64, _address: String) {}

    fn remove_peer(&self, _node: u64) {}

    fn liveness(&self) -> broadcast::Receiver<LivenessEvent> {
        self.liveness.subscribe()
    }
}
