//! The way of commands and reads to whoever leads their group, here or on another node.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use raft::{Group, GroupId, NodeId, ProposeError, Raft, ReadError};
use tokio::time::Instant;

use super::RouteError;
use super::turns::{Turn, in_turn};
use crate::peers::Peers;

/// How long a command may look for a leader: longer than any failover, shorter than the five seconds
/// in which a minority must have refused (CONTRACT section 6).
pub(crate) const PATIENCE: Duration = Duration::from_millis(2500);
/// The pause after a node that was thought to lead said that it does not, before it is asked again.
const PAUSE: Duration = Duration::from_millis(20);
/// How often whoever waits for a leader looks whether there can be one: a node that is cut off loses the others one by one.
const LOOK_FOR_QUORUM: Duration = Duration::from_millis(50);
/// There is no leader. The retry hint is about one failover.
pub(super) const UNAVAILABLE: RouteError =
    RouteError::Unavailable { retry_after: Duration::from_millis(200) };

/// One command on its way to whoever leads its group.
struct Attempt {
    post: Post,
    turn: Arc<Turn>,
    command: Bytes,
}

type Offered = BoxFuture<'static, Result<Bytes, ProposeError>>;

impl Attempt {
    /// Submits to the leader, which takes the place in line at once. Before its turn nothing is done, and `waker` is woken then.
    fn offer(&self, waker: &Waker) -> Option<Offered> {
        let Post { node, peers, group } = &self.post;
        let (leader, term) = group.leader();
        if !self.turn.comes((group.id(), leader, term), waker) {
            return None;
        }
        let offered: Offered = match leader {
            Some(leader) if leader == *node => match group.submit(self.command.clone()) {
                Ok(pending) => Box::pin(pending),
                Err(refused) => Box::pin(async { Err(refused) }),
            },
            Some(leader) => peers.forward(leader.0, group.id(), self.command.clone()),
            None => Box::pin(async { Err(ProposeError::NotLeader { leader: None }) }),
        };
        Some(offered)
    }

    /// Waits for the answer; offers again only what certainly was not proposed.
    async fn settle(self, mut first: Option<Offered>, until: Instant) -> Result<Bytes, RouteError> {
        loop {
            let offered = match first.take() {
                Some(offered) => offered,
                None => in_turn(until, |waker| self.offer(waker)).await.ok_or(UNAVAILABLE)?,
            };
            let hint = match offered.await {
                Ok(outcome) => return Ok(outcome),
                Err(ProposeError::NotLeader { leader }) => leader,
                Err(ProposeError::Unavailable) => return Err(UNAVAILABLE),
                Err(ProposeError::Overloaded { retry_after }) => {
                    return Err(RouteError::Overloaded { retry_after });
                }
                Err(ProposeError::NoRoom { node }) => return Err(RouteError::NoRoom { node }),
                Err(ProposeError::Unknown) if planted::bug(planted::Bug::RefusalForUnknown) => {
                    return Err(UNAVAILABLE);
                }
                Err(ProposeError::Unknown) => return Err(RouteError::Unknown),
                Err(ProposeError::Stopped) => return Err(RouteError::Stopped),
            };
            self.turn.back();
            let post = &self.post;
            if !post.quorum_is_alive() || !post.wait_for_leader(hint, until).await {
                return Err(UNAVAILABLE);
            }
        }
    }
}

/// The way to whoever leads a group, as this node sees it.
pub(crate) struct Post {
    node: NodeId,
    peers: Peers,
    group: Group,
}

impl Post {
    /// The way to `group`; `None` while it does not run here.
    pub(crate) fn to(node: NodeId, raft: &Raft, peers: &Peers, group: GroupId) -> Option<Self> {
        Some(Self { node, peers: peers.clone(), group: raft.group(group)? })
    }

    /// Takes a place in line for `command` now, if it is its turn; resolves to the bytes of its outcome. Gives up
    /// looking for a leader at `until`.
    pub(crate) fn submit(
        self,
        turn: Arc<Turn>,
        command: Bytes,
        until: Instant,
    ) -> impl Future<Output = Result<Bytes, RouteError>> + Send + 'static {
        let attempt = Attempt { post: self, turn, command };
        let first = attempt.offer(Waker::noop());
        attempt.settle(first, until)
    }

    /// Waits until this node has applied what was acknowledged before. A read changes nothing, so it is repeated
    /// while somebody may yet lead.
    pub(crate) async fn linearize(self, until: Instant) -> Result<(), RouteError> {
        loop {
            match tokio::time::timeout_at(until, self.group.linearize()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(ReadError::Stopped)) => return Err(RouteError::Stopped),
                Ok(Err(ReadError::Unavailable))
                    if self.quorum_is_alive() && self.wait_for_leader(None, until).await => {}
                Ok(Err(ReadError::Unavailable)) | Err(_) => return Err(UNAVAILABLE),
            }
        }
    }

    /// Whether enough voters are alive that a leader can be expected at all.
    fn quorum_is_alive(&self) -> bool {
        let voters = self.group.status().voters;
        let alive =
            voters.iter().filter(|voter| **voter == self.node || self.peers.alive(voter.0)).count();
        voters.is_empty() || alive > voters.len() / 2
    }

    /// Waits until somebody who is alive is known to lead. `false` when the patience is at its end, or the quorum is gone.
    async fn wait_for_leader(&self, hint: Option<NodeId>, until: Instant) -> bool {
        // Whoever was asked may know better than this node does, but a pause keeps two nodes that each
        // take the other for the leader from spinning.
        let pause = if hint.is_some() { PAUSE / 4 } else { PAUSE };
        tokio::time::sleep(pause).await;
        let mut watch = self.group.watch();
        let reachable = |leader: NodeId| leader == self.node || self.peers.alive(leader.0);
        loop {
            let led = watch.wait_for(|status| status.leader.is_some_and(reachable));
            let look_at = until.min(Instant::now() + LOOK_FOR_QUORUM);
            match tokio::time::timeout_at(look_at, led).await.map(|led| led.is_ok()) {
                Ok(is_led) => return is_led,
                Err(_) if look_at == until || !self.quorum_is_alive() => return false,
                Err(_) => {}
            }
        }
    }
}
