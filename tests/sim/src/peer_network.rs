//! Implements a node's `PeerNetwork` trait on the simulated network: peer requests and bulk
//! transfers.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _};
use node::PeerNetwork;
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};
use transport::peer::{Lane, LivenessEvent, NodeHealth, PeerError};

use crate::network::SimNetwork;

/// The time that each chunk of a bulk transfer takes.
const CHUNK_DELAY: Duration = Duration::from_millis(2);
/// The timeout of a bulk transfer. It matches production, where a lane pings every two seconds and
/// waits two more for the reply.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);

/// One node's access to its peers. Node ids start at 1; the simulated network indexes nodes from 0.
pub(crate) struct SimPeerNetwork {
    pub(crate) node: usize,
    pub(crate) nodes: usize,
    pub(crate) network: SimNetwork,
}

/// Cancels a call when the caller's future is dropped.
struct CallGuard {
    network: SimNetwork,
    call: u64,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.network.finish_transfer(self.call, false);
        self.network.cancel_call(self.call);
    }
}

impl SimPeerNetwork {
    fn peer_index(&self, node: u64) -> Option<usize> {
        let index = usize::try_from(node).ok()?.checked_sub(1)?;
        (index < self.nodes && index != self.node).then_some(index)
    }
}

impl PeerNetwork for SimPeerNetwork {
    fn call(
        &self,
        to: u64,
        lane: Lane,
        request: Bytes,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let started = self
            .peer_index(to)
            .ok_or(PeerError::Unreachable)
            .and_then(|to| self.network.call(self.node, to, lane, request));
        let network = self.network.clone();
        Box::pin(async move {
            let (call, response) = started?;
            let _guard = CallGuard { network, call };
            match timeout(time_limit, response).await {
                Ok(response) => response.unwrap_or(Err(PeerError::Lost)),
                Err(_) => Err(PeerError::Timeout),
            }
        })
    }

    fn send_bulk(
        &self,
        to: u64,
        header: Bytes,
        mut chunks: BoxStream<'static, Result<Bytes, String>>,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let started = self
            .peer_index(to)
            .ok_or(PeerError::Unreachable)
            .and_then(|to| self.network.start_transfer(self.node, to, header));
        let network = self.network.clone();
        Box::pin(async move {
            let (call, response) = started?;
            let _guard = CallGuard { network: network.clone(), call };
            let send = async {
                while let Some(chunk) = chunks.next().await {
                    let chunk = chunk.map_err(PeerError::Refused)?;
                    sleep(CHUNK_DELAY).await;
                    if !network.send_chunk(call, chunk) {
                        break;
                    }
                }
                network.finish_transfer(call, true);
                response.await.unwrap_or(Err(PeerError::Lost))
            };
            timeout(TRANSFER_TIMEOUT, send).await.unwrap_or(Err(PeerError::Timeout))
        })
    }

    fn is_alive(&self, node: u64) -> bool {
        node == self.node as u64 + 1
            || self.peer_index(node).is_some_and(|other| self.network.is_alive(self.node, other))
    }

    fn health(&self, node: u64) -> NodeHealth {
        self.peer_index(node).map(|other| self.network.0.lock().health[other]).unwrap_or_default()
    }

    fn set_health(&self, condition: NodeHealth) {
        self.network.0.lock().health[self.node] = condition;
    }

    fn partition_from(&self, _nodes: BTreeSet<u64>) {}

    fn add_peer(&self, node: u64, _address: String) {
        self.network.0.lock().known_peers[self.node].extend(self.peer_index(node));
    }

    fn remove_peer(&self, node: u64) {
        if let Some(peer) = self.peer_index(node) {
            self.network.0.lock().known_peers[self.node].remove(&peer);
        }
    }

    fn liveness(&self) -> broadcast::Receiver<LivenessEvent> {
        self.network.0.lock().liveness_tx[self.node].subscribe()
    }
}
