//! The production router. It looks up a slot's owning group and its leader, and submits locally or
//! forwards.
//!
//! A command that returns `Moved` was not executed, because the shard was split before the command
//! was applied. It is resubmitted to the new owner within the same deadline, through other nodes if
//! that group does not run on this node yet. A read barrier counts only if the group that confirmed
//! it still owns the slot on this node afterwards.

use std::future::ready;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use proto::CommandResponse;
use raft::{GroupId, NodeId, ProposeError, Raft};
use tokio::time::{Instant, timeout, timeout_at};

use super::group_client::{GroupClient, ROUTE_TIMEOUT, UNAVAILABLE};
use super::order::{OrderTicket, poll_until};
use super::owners::SlotOwners;
use super::{CommandOrder, OutcomeFuture, RouteError, RouterBackend};
use crate::shard::peers::PeerClient;
use crate::shard::remote_shards::{READ_BARRIER, RemoteShards, Routed, ShardRead};

/// How often to poll for a group that is about to start on this node, in case no notification
/// arrives.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for a group to start on this node before forwarding its commands to nodes that
/// run it. A lagging replica takes longer than this.
const LOCAL_START_TIMEOUT: Duration = Duration::from_millis(100);
/// Forwarding attempts per voter: the voter itself, and the leader that it names.
const FORWARD_ATTEMPTS_MAX: usize = 2;

/// Routes commands by slot ownership and Raft leadership. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RaftRouter {
    node: NodeId,
    raft: Raft,
    peers: PeerClient,
    owners: SlotOwners,
    remote: RemoteShards,
}

/// Where the group that owns a slot runs.
enum OwnerLocation {
    Local(GroupId, GroupClient),
    /// The group does not run on this node.
    Remote(GroupId),
}

type SubmitFuture = BoxFuture<'static, Result<Bytes, RouteError>>;

impl RaftRouter {
    pub(crate) fn new(
        node: NodeId,
        raft: Raft,
        peers: PeerClient,
        owners: SlotOwners,
        remote: RemoteShards,
    ) -> Self {
        Self { node, raft, peers, owners, remote }
    }

    fn group_client(&self, group: GroupId) -> Option<GroupClient> {
        GroupClient::for_group(self.node, &self.raft, &self.peers, group)
    }

    /// Returns the group that owns `slot` and its client, if it runs on this node.
    fn local_owner(&self, slot: u16) -> Option<(GroupId, GroupClient)> {
        let group = self.owners.owner(slot)?;
        Some((group, self.group_client(group)?))
    }

    /// Waits until `slot` has a known owner other than `excluded`, and locates it.
    async fn wait_for_owner(
        &self,
        slot: u16,
        excluded: Option<GroupId>,
        deadline: Instant,
    ) -> Result<OwnerLocation, RouteError> {
        let mut owner_changes = self.owners.subscribe();
        let remote_after = Instant::now() + LOCAL_START_TIMEOUT;
        let found = async {
            loop {
                if let Some(group) =
                    self.owners.owner(slot).filter(|group| Some(*group) != excluded)
                {
                    if let Some(client) = self.group_client(group) {
                        return OwnerLocation::Local(group, client);
                    }
                    if Instant::now() >= remote_after {
                        return OwnerLocation::Remote(group);
                    }
                }
                // The channel cannot close: its sender lives as long as the router.
                let _ = timeout(POLL_INTERVAL, owner_changes.changed()).await;
            }
        };
        timeout_at(deadline, found).await.map_err(|_| UNAVAILABLE)
    }

    /// Forwards a command to the voters of a group that does not run on this node. Returns `None`
    /// if none of them accepted it, in which case nothing was written.
    async fn forward_to_voters(
        &self,
        group: GroupId,
        command: &Bytes,
    ) -> Result<Option<Bytes>, RouteError> {
        let voters = self.owners.voters(group);
        for voter in voters.into_iter().filter(|node| *node != self.node) {
            let mut target = voter;
            for _ in 0..FORWARD_ATTEMPTS_MAX {
                match self.peers.forward(target.0, group, command.clone()).await {
                    Ok(response) => return Ok(Some(response)),
                    Err(ProposeError::NotLeader { leader: Some(leader) })
                        if leader != self.node =>
                    {
                        target = leader;
                    }
                    Err(ProposeError::Overloaded { retry_after }) => {
                        return Err(RouteError::Overloaded { retry_after });
                    }
                    Err(ProposeError::LowDiskSpace { node }) => {
                        return Err(RouteError::DiskFull { node });
                    }
                    Err(ProposeError::Unknown) => return Err(RouteError::Unknown),
                    Err(_) => break,
                }
            }
        }
        Ok(None)
    }

    /// Waits for the outcome, and resubmits the command to the new owner if the slot has moved.
    async fn wait_for_outcome(
        self,
        slot: u16,
        ticket: Arc<OrderTicket>,
        command: Bytes,
        mut submitted: Option<(GroupId, SubmitFuture)>,
        deadline: Instant,
    ) -> Result<chat::Outcome, RouteError> {
        let mut moved = None;
        loop {
            if let Some((group, response)) = submitted.take() {
                match proto::decode_command_response(&response.await?) {
                    Ok(CommandResponse::Outcome(outcome)) => return Ok(outcome),
                    Ok(CommandResponse::Moved) => moved = Some(group),
                    Err(error) => {
                        tracing::error!(%error, "cannot decode the outcome of a command");
                        return Err(RouteError::Unknown);
                    }
                }
            }
            ticket.requeue();
            submitted = match self.wait_for_owner(slot, moved, deadline).await? {
                OwnerLocation::Local(group, client) => {
                    let response = client.submit(Arc::clone(&ticket), command.clone(), deadline);
                    Some((group, Box::pin(response)))
                }
                OwnerLocation::Remote(group) => {
                    let try_start =
                        |waker: &Waker| ticket.try_start((group, None, 0), waker).then_some(());
                    poll_until(deadline, try_start).await.ok_or(UNAVAILABLE)?;
                    let response = self.forward_to_voters(group, &command).await?;
                    response.map(|response| -> (_, SubmitFuture) {
                        (group, Box::pin(ready(Ok(response))))
                    })
                }
            };
        }
    }

    /// Runs a read barrier on the replica that queries of `slot` read.
    async fn read_barrier(self, slot: u16, deadline: Instant) -> Result<(), RouteError> {
        let read = ShardRead { slot, name: READ_BARRIER, encode: &Bytes::new, linearize: true };
        match self.remote.route(&read, deadline).await? {
            Routed::Local(_) => self.local_read_barrier(slot, deadline).await,
            Routed::Remote(_) => Ok(()),
        }
    }

    async fn local_read_barrier(self, slot: u16, deadline: Instant) -> Result<(), RouteError> {
        let mut owner_changes = self.owners.subscribe();
        loop {
            if let Some((group, client)) = self.local_owner(slot) {
                let started_at = Instant::now();
                client.linearize(deadline).await?;
                // If the group no longer owns the slot, the shard was split before the read index,
                // and the new owner must confirm.
                let owns = self.owners.holds(group, &(slot..slot + 1));
                if owns && self.owners.owner(slot) == Some(group) {
                    self.remote.local().record_barrier(group, started_at);
                    return Ok(());
                }
            }
            if Instant::now() >= deadline {
                return Err(UNAVAILABLE);
            }
            // The channel cannot close: its sender lives as long as the router.
            let _ = timeout(POLL_INTERVAL, owner_changes.changed()).await;
        }
    }
}

impl RouterBackend for RaftRouter {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        self.submit_ordered(&CommandOrder::default(), slot, command)
    }

    fn submit_ordered(&self, order: &CommandOrder, slot: u16, command: Bytes) -> OutcomeFuture {
        let (deadline, ticket) = (Instant::now() + ROUTE_TIMEOUT, order.issue_ticket(slot));
        // Enqueue the command now, before the future is polled, to preserve call order.
        let submitted = self.local_owner(slot).map(|(group, client)| {
            let response = client.submit(Arc::clone(&ticket), command.clone(), deadline);
            let submitted: SubmitFuture = Box::pin(response);
            (group, submitted)
        });
        Box::pin(self.clone().wait_for_outcome(slot, ticket, command, submitted, deadline))
    }

    fn linearize(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        Box::pin(self.clone().read_barrier(slot, Instant::now() + ROUTE_TIMEOUT))
    }

    fn linearize_locally(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        Box::pin(self.clone().local_read_barrier(slot, Instant::now() + ROUTE_TIMEOUT))
    }

    fn shard_end(&self, slot: u16) -> u16 {
        let owner = self.owners.owner(slot);
        let mut rest = slot + 1..chat::SLOTS;
        rest.find(|other| self.owners.owner(*other) != owner).unwrap_or(chat::SLOTS)
    }

    fn fresh_at(&self, slot: u16) -> Option<Instant> {
        let group = self.owners.owner(slot)?;
        self.remote.local().last_barrier(group)
    }
}
