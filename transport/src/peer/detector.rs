//! The peer failure detector.
//!
//! A peer is declared dead in two cases:
//!
//! - Timeout: nothing was received on any lane for the failure timeout.
//! - Connection loss: an established raft lane connection ended *and* the immediate redial was
//!   refused or broke.
//!
//! A connection that merely flaps is redialed within a millisecond or two, so the peer stays alive.
//! A killed process closes its sockets and its listener together, so it is detected just as fast. A
//! dial that hangs proves nothing, and the timeout decides.
//!
//! If this node was itself paused or starved, its timestamps say nothing about its peers. So when
//! the detector wakes up late, it declares no timeouts for two heartbeat intervals.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, broadcast, watch},
    time::Instant,
};

use super::{
    LivenessEvent,
    limits::LIVENESS_EVENTS_MAX,
    registry::{Peer, PeerRegistry},
};

/// The failure detector's state for one peer.
pub(super) struct PeerLiveness {
    /// When a packet was last received, in microseconds since the detector started.
    last_received_us: AtomicU64,
    alive: AtomicBool,
    /// Incremented when the peer is declared dead, which closes all outgoing connections to it.
    disconnects: watch::Sender<u64>,
    /// Incremented when the peer becomes alive, which cuts the redial backoff short.
    recoveries: watch::Sender<u64>,
}

impl PeerLiveness {
    pub(super) fn new() -> PeerLiveness {
        PeerLiveness {
            last_received_us: AtomicU64::new(0),
            alive: AtomicBool::new(false),
            disconnects: watch::Sender::new(0),
            recoveries: watch::Sender::new(0),
        }
    }

    pub(super) fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Acquire)
    }

    pub(super) fn disconnects(&self) -> watch::Receiver<u64> {
        self.disconnects.subscribe()
    }

    pub(super) fn recoveries(&self) -> watch::Receiver<u64> {
        self.recoveries.subscribe()
    }

    /// Signals all outgoing connections to the peer to close.
    pub(super) fn disconnect_all(&self) {
        self.disconnects.send_modify(|n| *n += 1);
    }
}

/// Tracks the liveness of all peers and broadcasts changes.
pub(super) struct FailureDetector {
    started: Instant,
    heartbeat_interval: Duration,
    failure_timeout: Duration,
    events: broadcast::Sender<LivenessEvent>,
    /// Serializes state changes, so that events are sent in order.
    transition_lock: Mutex<()>,
    peer_alive: Notify,
}

impl FailureDetector {
    pub(super) fn new(heartbeat_interval: Duration, failure_timeout: Duration) -> FailureDetector {
        FailureDetector {
            started: Instant::now(),
            heartbeat_interval,
            failure_timeout,
            events: broadcast::Sender::new(LIVENESS_EVENTS_MAX),
            transition_lock: Mutex::new(()),
            peer_alive: Notify::new(),
        }
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<LivenessEvent> {
        self.events.subscribe()
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns the time since the last packet from `peer`, or since startup if there was none.
    pub(super) fn idle_time(&self, peer: &Peer) -> Duration {
        let last_received_us = peer.liveness.last_received_us.load(Ordering::Acquire);
        Duration::from_micros(self.now_us().saturating_sub(last_received_us))
    }

    /// Records that a packet arrived from `peer`, and marks it alive.
    pub(super) fn record_activity(&self, peer: &Peer) {
        let liveness = &peer.liveness;
        liveness.last_received_us.store(self.now_us(), Ordering::Release);
        if !liveness.is_alive() {
            self.set_alive(peer, true);
            self.peer_alive.notify_one();
        }
    }

    /// Marks `peer` dead because the redial after a lost connection failed, or it was removed.
    pub(super) fn mark_dead(&self, peer: &Peer) {
        self.set_alive(peer, false);
    }

    fn set_alive(&self, peer: &Peer, alive: bool) {
        let _guard = self.transition_lock.lock();
        if peer.liveness.alive.swap(alive, Ordering::AcqRel) == alive {
            return;
        }
        let node = peer.node;
        tracing::info!(peer = node, alive, "peer liveness changed");
        match alive {
            // Disconnect before sending the event, so that subscribers see calls fail immediately.
            false => peer.disconnect(),
            true => peer.liveness.recoveries.send_modify(|n| *n += 1),
        }
        // The send fails only if there are no subscribers.
        let _ = self.events.send(LivenessEvent { node, alive });
    }

    /// Declares peers dead when they time out. Never returns.
    pub(super) async fn run(self: Arc<Self>, peers: Arc<PeerRegistry>) {
        let failure_timeout = micros(self.failure_timeout);
        let (mut due, mut grace_until) = (u64::MAX, 0);
        loop {
            self.wait(due, grace_until).await;
            let now = self.now_us();
            if due != u64::MAX && now > due.max(grace_until) + micros(self.heartbeat_interval) {
                grace_until = now + 2 * micros(self.heartbeat_interval);
            }
            due = u64::MAX;
            for peer in peers.all() {
                let liveness = &peer.liveness;
                if !liveness.is_alive() {
                    continue;
                }
                let expires_at =
                    liveness.last_received_us.load(Ordering::Acquire) + failure_timeout;
                if expires_at <= now && grace_until <= now {
                    self.set_alive(&peer, false);
                } else {
                    due = due.min(expires_at);
                }
            }
        }
    }

    /// Sleeps until the next timeout is due or a peer becomes alive.
    async fn wait(&self, due: u64, grace_until: u64) {
        if due == u64::MAX {
            return self.peer_alive.notified().await;
        }
        let at = self.started + Duration::from_micros(due.max(grace_until));
        tokio::select! {
            () = tokio::time::sleep_until(at) => {}
            () = self.peer_alive.notified() => {}
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
