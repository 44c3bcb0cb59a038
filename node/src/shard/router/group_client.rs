//! Sends commands and reads to the leader of one group, on this node or another.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use raft::{Group, GroupId, NodeId, ProposeError, Raft, ReadError};
use tokio::time::Instant;

use super::RouteError;
use super::order::{OrderTicket, poll_until};
use crate::shard::peers::PeerClient;

/// How long a command may wait for a leader. It is longer than any failover, and shorter than the
/// five seconds within which a node without a quorum must refuse a request.
pub(crate) const ROUTE_TIMEOUT: Duration = Duration::from_millis(2500);
/// Delay before retrying after the presumed leader responded that it is not the leader.
const NOT_LEADER_DELAY: Duration = Duration::from_millis(20);
/// How often to check, while waiting for a leader, that a quorum is still reachable. A partitioned
/// node loses its peers one at a time.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The error for a group without a leader. The retry delay is about one failover.
pub(crate) const UNAVAILABLE: RouteError =
    RouteError::Unavailable { retry_after: Duration::from_millis(200) };

/// A command that is being submitted to its group's leader.
struct Submission {
    client: GroupClient,
    ticket: Arc<OrderTicket>,
    command: Bytes,
}

type ProposeFuture = BoxFuture<'static, Result<Bytes, ProposeError>>;

impl Submission {
    /// Enqueues the command at the current leader. Returns `None` if it must wait for earlier
    /// commands; `waker` is then woken when it should try again.
    fn try_submit(&self, waker: &Waker) -> Option<ProposeFuture> {
        let GroupClient { node, peers, group } = &self.client;
        let (leader, term) = group.leader();
        if !self.ticket.try_start((group.id(), leader, term), waker) {
            return None;
        }
        let future: ProposeFuture = match leader {
            Some(leader) if leader == *node => match group.submit(self.command.clone()) {
                Ok(pending) => Box::pin(pending),
                Err(error) => Box::pin(async { Err(error) }),
            },
            Some(leader) => peers.forward(leader.0, group.id(), self.command.clone()),
            None => Box::pin(async { Err(ProposeError::NotLeader { leader: None }) }),
        };
        Some(future)
    }

    /// Waits for the outcome. Resubmits the command only if it was certainly not proposed.
    async fn wait_for_outcome(
        self,
        mut first: Option<ProposeFuture>,
        deadline: Instant,
    ) -> Result<Bytes, RouteError> {
        loop {
            let future = match first.take() {
                Some(future) => future,
                None => {
                    poll_until(deadline, |waker| self.try_submit(waker)).await.ok_or(UNAVAILABLE)?
                }
            };
            let hint = match future.await {
                Ok(outcome) => return Ok(outcome),
                Err(ProposeError::NotLeader { leader }) => leader,
                Err(ProposeError::Unavailable) => return Err(UNAVAILABLE),
                Err(ProposeError::Overloaded { retry_after }) => {
                    return Err(RouteError::Overloaded { retry_after });
                }
                Err(ProposeError::LowDiskSpace { node }) => {
                    return Err(RouteError::DiskFull { node });
                }
                Err(ProposeError::Unknown)
                    if planted::bug(planted::Bug::UnknownOutcomeAsFailure) =>
                {
                    return Err(UNAVAILABLE);
                }
                Err(ProposeError::Unknown) => return Err(RouteError::Unknown),
                Err(ProposeError::Stopped) => return Err(RouteError::Stopped),
            };
            self.ticket.requeue();
            let client = &self.client;
            if !client.is_quorum_reachable() || !client.wait_for_leader(hint, deadline).await {
                return Err(UNAVAILABLE);
            }
        }
    }
}

/// A client for one Raft group that finds its leader and submits locally or forwards.
pub(crate) struct GroupClient {
    node: NodeId,
    peers: PeerClient,
    group: Group,
}

impl GroupClient {
    /// Creates a client for `group`. Returns `None` while the group does not run on this node.
    pub(crate) fn for_group(
        node: NodeId,
        raft: &Raft,
        peers: &PeerClient,
        group: GroupId,
    ) -> Option<Self> {
        Some(Self { node, peers: peers.clone(), group: raft.group(group)? })
    }

    /// Submits `command` and resolves to its encoded outcome. It is enqueued before this returns if
    /// `ticket` allows. Stops waiting for a leader at `deadline`.
    pub(crate) fn submit(
        self,
        ticket: Arc<OrderTicket>,
        command: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RouteError>> + Send + 'static {
        let submission = Submission { client: self, ticket, command };
        let first = submission.try_submit(Waker::noop());
        submission.wait_for_outcome(first, deadline)
    }

    /// Waits until this node has applied all previously acknowledged writes. Reads have no side
    /// effects, so this retries as long as a leader can still be elected.
    pub(crate) async fn linearize(self, deadline: Instant) -> Result<(), RouteError> {
        loop {
            match tokio::time::timeout_at(deadline, self.group.ensure_linearizable()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(ReadError::Stopped)) => return Err(RouteError::Stopped),
                Ok(Err(ReadError::Unavailable))
                    if self.is_quorum_reachable() && self.wait_for_leader(None, deadline).await => {
                }
                Ok(Err(ReadError::Unavailable)) | Err(_) => return Err(UNAVAILABLE),
            }
        }
    }

    /// Returns whether enough voters are reachable to elect a leader.
    fn is_quorum_reachable(&self) -> bool {
        let voters = self.group.status().voters;
        let alive = voters
            .iter()
            .filter(|voter| **voter == self.node || self.peers.is_alive(voter.0))
            .count();
        voters.is_empty() || alive > voters.len() / 2
    }

    /// Waits until the group has a reachable leader. Returns `false` at `deadline` or when the
    /// quorum is lost.
    async fn wait_for_leader(&self, hint: Option<NodeId>, deadline: Instant) -> bool {
        // A leader hint may be newer than this node's view, so retry sooner. Still wait briefly, or
        // two nodes that each take the other for the leader would spin.
        let delay = if hint.is_some() { NOT_LEADER_DELAY / 4 } else { NOT_LEADER_DELAY };
        tokio::time::sleep(delay).await;
        let mut watch = self.group.watch();
        let reachable = |leader: NodeId| leader == self.node || self.peers.is_alive(leader.0);
        loop {
            let leader_found = watch.wait_for(|status| status.leader.is_some_and(reachable));
            let check_at = deadline.min(Instant::now() + QUORUM_CHECK_INTERVAL);
            match tokio::time::timeout_at(check_at, leader_found)
                .await
                .map(|leader_found| leader_found.is_ok())
            {
                Ok(has_leader) => return has_leader,
                Err(_) if check_at == deadline || !self.is_quorum_reachable() => return false,
                Err(_) => {}
            }
        }
    }
}
