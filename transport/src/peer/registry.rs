//! The registry of known peers, and the state stored for each.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::{
    Lane, PeerConnectionError,
    address_gossip::CandidateAddresses,
    calls::CallQueue,
    detector::PeerLiveness,
    health::LatestHealth,
    incarnation::IncarnationTracker,
    limits::{CONNECTIONS_MAX, REMOVED_PEERS_MAX, TRANSFERS_MAX},
    partition::PartitionGate,
    resolver::{FallbackAddress, Resolver},
};

/// All state for one peer.
pub(super) struct Peer {
    pub(super) node: u64,
    pub(super) addresses: CandidateAddresses,
    pub(super) resolver: Resolver,
    pub(super) gate: Arc<PartitionGate>,
    pub(super) liveness: PeerLiveness,
    /// The peer's latest health report.
    pub(super) health: LatestHealth,
    pub(super) incarnations: IncarnationTracker,
    /// Cancelled when the peer is removed or the transport stops.
    pub(super) stop: CancellationToken,
    /// Limits the connections from this peer.
    pub(super) connections: Arc<Semaphore>,
    /// Limits the concurrent bulk transfers from this peer.
    pub(super) transfers: Arc<Semaphore>,
    /// The peer was removed from the cluster. All its requests are refused with `removed`.
    pub(super) is_removed: bool,
    queues: [Arc<CallQueue>; 3],
    failures: Mutex<[Option<PeerConnectionError>; 3]>,
}

impl Peer {
    pub(super) fn new(
        node: u64,
        addresses: Vec<String>,
        fallback: Option<FallbackAddress>,
        stop: CancellationToken,
    ) -> Peer {
        Peer {
            node,
            addresses: CandidateAddresses::new(addresses),
            resolver: Resolver::default().with_fallback(fallback),
            gate: Arc::default(),
            liveness: PeerLiveness::new(),
            health: LatestHealth::default(),
            incarnations: IncarnationTracker::default(),
            stop,
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            is_removed: false,
            queues: Default::default(),
            failures: Mutex::default(),
        }
    }

    pub(super) fn queue(&self, lane: Lane) -> &Arc<CallQueue> {
        &self.queues[lane as usize]
    }

    /// Closes all outgoing connections to the peer. Pending calls fail, and so do new ones until it
    /// reconnects.
    pub(super) fn disconnect(&self) {
        self.queues.iter().for_each(|queue| queue.mark_down());
        self.liveness.disconnect_all();
    }

    /// Records why a lane is down, or `None` if it is up. Returns whether the status changed.
    pub(super) fn record_status(&self, lane: Lane, failure: Option<PeerConnectionError>) -> bool {
        let mut failures = self.failures.lock();
        let changed = failures[lane as usize] != failure;
        failures[lane as usize] = failure;
        changed
    }

    pub(super) fn failures(&self) -> [Option<PeerConnectionError>; 3] {
        self.failures.lock().clone()
    }

    /// Returns whether this node's attempt to connect to the peer has a result: the peer either
    /// accepted this node or could not be reached.
    ///
    /// A rejection by the peer does not count as a result, because it is not final yet. This node
    /// keeps retrying until the rejection is confirmed.
    pub(super) fn is_admission_settled(&self) -> bool {
        match &self.failures()[Lane::Raft as usize] {
            Some(failure) => !matches!(failure, PeerConnectionError::Rejected(_)),
            None => self.queue(Lane::Raft).is_up(),
        }
    }
}

/// All known peers by node id. Read on every call, and written when membership changes.
#[derive(Default)]
pub(super) struct PeerRegistry {
    by_node: RwLock<BTreeMap<u64, Arc<Peer>>>,
    /// Tombstones of removed peers. Only the [`REMOVED_PEERS_MAX`] peers with the highest ids are
    /// kept.
    removed: RwLock<BTreeMap<u64, Arc<Peer>>>,
}

impl PeerRegistry {
    pub(super) fn find(&self, node: u64) -> Option<Arc<Peer>> {
        self.by_node.read().get(&node).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Peer>> {
        self.by_node.read().values().cloned().collect()
    }

    /// Returns the current or removed peer that a certificate names, or `None` unless exactly one
    /// matches.
    pub(super) fn find_by_certificate(&self, is_named: impl Fn(u64) -> bool) -> Option<Arc<Peer>> {
        let removed = self.removed.read().values().cloned().collect::<Vec<_>>();
        let mut matching = self.all().into_iter().chain(removed).filter(|peer| is_named(peer.node));
        matching.next().filter(|_| matching.next().is_none())
    }

    /// Adds a peer. If the id is already known, returns the existing peer as the error.
    pub(super) fn insert(&self, peer: Arc<Peer>) -> Result<(), Arc<Peer>> {
        let mut by_node = self.by_node.write();
        if let Some(known) = by_node.get(&peer.node) {
            return Err(known.clone());
        }
        by_node.insert(peer.node, peer);
        Ok(())
    }

    /// Removes a peer permanently, and leaves a tombstone even if it was not known.
    pub(super) fn remove(&self, node: u64) -> Option<Arc<Peer>> {
        let known = self.by_node.write().remove(&node);
        let tombstone = Peer::new(node, Vec::new(), None, CancellationToken::new());
        let mut removed = self.removed.write();
        removed.insert(node, Arc::new(Peer { is_removed: true, ..tombstone }));
        if removed.len() > REMOVED_PEERS_MAX {
            removed.pop_first();
        }
        known
    }
}
