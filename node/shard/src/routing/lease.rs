//! The membership lease: a node's proof that it is still a member of its cluster.
//!
//! A repair removes unreachable nodes and continues their shards on other nodes. The removed nodes
//! may come back, or may never have stopped. Together they form a quorum of the old shard, so they
//! could go on committing writes that the repaired cluster never sees.
//!
//! To prevent this, a node serves nothing until the metadata group has confirmed it as a member,
//! and it acknowledges writes only while that confirmation is recent. A repair waits until all
//! confirmations have expired.

use std::time::Duration;

use raft::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::router::{ROUTE_TIMEOUT, RouteError, UNAVAILABLE};
use crate::meta::MetaClient;

/// How long a confirmation of membership stays valid. This is far longer than an election in the
/// metadata group takes.
const DURATION: Duration = Duration::from_secs(20);
const RENEW_INTERVAL: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a request waits for this node's membership to be confirmed. It has to wait, for
/// example, when the node has just started.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's lease, stored as the time at which its latest confirmation was requested. Cheap to
/// clone.
#[derive(Clone, Default)]
pub struct MembershipLease(watch::Sender<Option<Instant>>);

impl MembershipLease {
    /// How long a node may still acknowledge writes after its removal from the cluster is
    /// committed.
    ///
    /// The node checks its lease when a write is submitted, but may acknowledge the write up to
    /// `ROUTE_TIMEOUT` later. The delay includes that time, and one more second to cover clock
    /// drift.
    pub const FENCING_DELAY: Duration =
        DURATION.saturating_add(ROUTE_TIMEOUT).saturating_add(Duration::from_secs(1));

    /// Keeps the lease of `node` valid for as long as it is a member. Never returns.
    pub async fn renew(self, node: NodeId, meta: MetaClient) {
        loop {
            let requested_at = Instant::now();
            if meta.read_barrier().await.is_ok() && !meta.config().is_removed(node) {
                self.0.send_replace(Some(requested_at));
                sleep(RENEW_INTERVAL).await;
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.0.borrow().is_some_and(|at| at.elapsed() < DURATION)
    }

    /// Waits briefly for a valid lease, which writes and linearizable reads need.
    pub(crate) async fn require_valid(&self) -> Result<(), RouteError> {
        if self.is_valid() { Ok(()) } else { Box::pin(self.wait_until_valid()).await }
    }

    /// Waits briefly until this node's membership has been confirmed at least once since it
    /// started.
    ///
    /// Even reads that are allowed to be stale must wait for this. The node may have been removed
    /// in a repair and then restarted on its old disk. It would otherwise serve history that the
    /// cluster has abandoned.
    pub(crate) async fn require_confirmed_once(&self) -> Result<(), RouteError> {
        let was_confirmed = self.0.borrow().is_some();
        if was_confirmed { Ok(()) } else { Box::pin(self.wait_until_valid()).await }
    }

    async fn wait_until_valid(&self) -> Result<(), RouteError> {
        let mut renewals = self.0.subscribe();
        let valid = renewals.wait_for(|at| at.is_some_and(|at| at.elapsed() < DURATION));
        timeout(WAIT_TIMEOUT, valid).await.map(drop).map_err(|_| {
            super::peers::record_failure(raft::GroupId::META, None);
            UNAVAILABLE
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn node_serves_nothing_before_a_confirmation_and_only_stale_reads_after_it_runs_out() {
        let lease = MembershipLease::default();
        assert!(
            lease.require_confirmed_once().await.is_err() && lease.require_valid().await.is_err()
        );
        lease.0.send_replace(Some(Instant::now()));
        assert!(
            lease.require_confirmed_once().await.is_ok() && lease.require_valid().await.is_ok()
        );
        sleep(DURATION).await;
        assert!(
            lease.require_confirmed_once().await.is_ok() && lease.require_valid().await.is_err()
        );
    }
}
