//! The public handle to this node's replica of one Raft group.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
};

use bytes::Bytes;
use tokio::sync::watch;

use crate::proposal::queue::OutcomeReceiver;
use crate::proposal::read_index::Moment;
use crate::replica::Replica;
use crate::storage::pending_views::ViewAvailability;
use crate::{
    AppliedState, Error, FatalError, GroupId, MembershipProgress, NodeId, Position, ProposeError,
    ReadError, RowReader, TargetMembership,
};

/// The status of a group as seen by this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The leader, if known. Never a node that the failure detector considers dead.
    pub leader: Option<NodeId>,
    /// Whether this replica is the leader.
    pub is_leader: bool,
    /// The current term.
    pub term: u64,
    /// The index of the last entry in the local log.
    pub last_index: Option<u64>,
    /// The index of the last entry applied locally.
    pub applied_index: Option<u64>,
    /// The effective voters, from both sets during joint consensus.
    pub voters: BTreeSet<NodeId>,
    /// The replicas that receive the log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Whether a joint consensus change of the voters is in progress.
    pub in_joint_consensus: bool,
    /// Whether this replica has had entries to apply for three seconds, and has applied none in
    /// that time.
    pub is_stalled: bool,
    /// The voters that have been missing entries for three seconds, and have stored none in that
    /// time. Empty unless this replica is the leader.
    pub stalled_voters: BTreeSet<NodeId>,
}

impl GroupStatus {
    /// Returns whether a majority of the voters is reachable and not known to be stalled.
    pub fn has_quorum(&self, is_reachable: impl Fn(NodeId) -> bool) -> bool {
        let working = self.voters.difference(&self.stalled_voters);
        working.filter(|node| is_reachable(**node)).count() * 2 > self.voters.len()
    }
}

/// A handle to one Raft group. Cheap to clone.
#[derive(Clone)]
pub struct Group(pub(crate) Arc<Replica>);

/// A future that resolves to the outcome of a submitted command.
#[must_use = "await the proposal to learn the command's outcome"]
pub struct PendingProposal(OutcomeReceiver);

impl Future for PendingProposal {
    type Output = Result<Bytes, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|result| result.unwrap_or(Err(ProposeError::Unknown)))
    }
}

impl fmt::Debug for PendingProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PendingProposal")
    }
}

impl Group {
    /// Returns the group's id.
    pub fn id(&self) -> GroupId {
        self.0.id
    }

    /// Enqueues a command without waiting. Commands are proposed in the order of the calls.
    ///
    /// If the queue is idle, the command is proposed as soon as the group's thread runs, together
    /// with all commands submitted by then. A [deferrable](crate::StateMachine::is_deferrable)
    /// command may wait longer.
    ///
    /// # Errors
    /// If this replica is not the leader, the queue is full, disk space is low, no quorum is alive,
    /// the entry in flight has timed out, or the group has stopped. All of these are definite:
    /// nothing was written.
    pub fn submit(&self, command: Bytes) -> Result<PendingProposal, ProposeError> {
        self.0.queue.submit(command).map(PendingProposal)
    }

    /// Submits a command and waits for its outcome.
    ///
    /// # Errors
    /// Those of [`Group::submit`], and [`ProposeError::Unknown`] if the command was passed to Raft
    /// but its outcome is not known.
    pub async fn propose(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        self.submit(command)?.await
    }

    /// Waits until the local state machine has applied everything that was committed before this
    /// call, so that a following local read is linearizable. Works on leaders and followers.
    /// Concurrent callers share one ReadIndex round.
    ///
    /// # Errors
    /// If no leader confirms the read, this replica is too far behind, or the group has stopped.
    pub async fn ensure_linearizable(&self) -> Result<(), ReadError> {
        self.catch_up_with(Moment::now()).await
    }

    /// Like [`Self::ensure_linearizable`], but waits only for what was committed before `since`.
    /// Any ReadIndex round that started after `since` is sufficient, whether it is still running or
    /// already done.
    ///
    /// # Errors
    /// As [`Self::ensure_linearizable`].
    pub async fn catch_up_with(&self, since: Moment) -> Result<(), ReadError> {
        self.0.catch_up_with(since).await
    }

    /// Starts the ReadIndex round that [`Self::catch_up_with`] would wait for, without waiting for
    /// it.
    pub fn start_catching_up_with(&self, since: Moment) {
        self.0.request_round(since);
    }

    /// Returns a consistent view of this replica's whole state (the rows that a snapshot would
    /// contain) and its applied state. Later writes are not visible in it. The view may be read on
    /// any thread and should be dropped promptly.
    ///
    /// # Errors
    /// If the tables cannot be read, or the group has stopped.
    pub async fn view(&self) -> Result<(AppliedState, Box<dyn RowReader>), Error> {
        let replica = self.0.clone();
        let view = self.0.runtime.spawn(async move { replica.state_machine.view().await }).await;
        view.map_err(|_| Error::Stopped)?.map_err(|fatal| self.stopped_or(fatal))
    }

    /// Returns a view of this replica's state after exactly the entry at `index`, waiting until
    /// that entry is applied. All replicas should have the same rows at the same index. Nothing is
    /// flushed.
    ///
    /// Returns `None` if the replica is already past `index`, skips it by installing a snapshot, or
    /// has too many pending requests. Use a timeout: the entry may never be committed.
    ///
    /// # Errors
    /// If the tables cannot be read, or the group has stopped.
    pub async fn view_at(
        &self,
        index: u64,
    ) -> Result<Option<(AppliedState, Box<dyn RowReader>)>, Error> {
        let replica = self.0.clone();
        let availability =
            self.0.runtime.spawn(async move { replica.state_machine.view_at(index).await }).await;
        match availability.map_err(|_| Error::Stopped)?.map_err(|fatal| self.stopped_or(fatal))? {
            ViewAvailability::Now(view) => Ok(Some(view)),
            ViewAvailability::Later(receiver) => Ok(receiver.await.ok()),
            ViewAvailability::Never => Ok(None),
        }
    }

    /// Converts an error of the state machine into an `Error`.
    ///
    /// If the group has stopped, the result is `Error::Stopped`: the state machine of a stopped
    /// group fails every call, so its error says nothing more.
    fn stopped_or(&self, fatal: FatalError) -> Error {
        if self.0.log.is_closed() { Error::Stopped } else { fatal.into() }
    }

    /// Returns a log position at which `node` is neither a voter nor a learner. The position proves
    /// that `node` is not a member.
    ///
    /// This performs a linearizable read and checks the membership at the applied position. Returns
    /// `None` if that membership is joint or contains `node`, or if the read fails.
    pub async fn removal_position(&self, node: NodeId) -> Option<Position> {
        self.0.removal_position(node).await
    }

    /// Finds the entry that this replica applied at `applied_us`, and returns when that entry
    /// became durable in the local log. Both times are in microseconds since the Unix epoch.
    ///
    /// If a batch of entries was applied, its last entry is used. Returns `None` if the entry is
    /// not durable yet or is too old to be tracked.
    pub fn persisted_at(&self, applied_us: u64) -> Option<u64> {
        self.0.log.times.persisted_at(applied_us)
    }

    /// Returns the group's current status on this node.
    pub fn status(&self) -> GroupStatus {
        self.0.current_status()
    }

    /// Returns the leader and the term. Cheaper than [`Group::status`], for callers that ask once
    /// per command.
    pub fn leader(&self) -> (Option<NodeId>, u64) {
        let status = self.0.status.borrow();
        (status.leader, status.term)
    }

    /// Subscribes to the group's status. Leadership changes are published immediately, and changes
    /// of the log indexes within 100 ms.
    pub fn watch(&self) -> watch::Receiver<GroupStatus> {
        self.0.status.subscribe()
    }

    /// Transfers leadership to `to`, and returns once another replica is the leader.
    ///
    /// # Errors
    /// If this replica is not the leader, or `to` cannot take over or does not do so in time. In
    /// the last case this replica proposes nothing more in the current term.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), Error> {
        let replica = self.0.clone();
        let transfer = self.0.runtime.spawn(async move { replica.transfer_leader(to).await });
        transfer.await.unwrap_or(Err(Error::Stopped))
    }

    /// Takes one step towards the `target` membership. Call it on the leader until it returns
    /// [`MembershipProgress::Done`].
    ///
    /// New nodes are first added as learners, then the voters change by joint consensus. Former
    /// voters remain as learners if `target` lists them.
    ///
    /// # Errors
    /// If this replica is not the leader, another step is running, or the change is not committed
    /// in time. Retrying is always safe: the next step continues from the current membership.
    pub async fn step_membership(
        &self,
        target: TargetMembership,
    ) -> Result<MembershipProgress, Error> {
        let replica = self.0.clone();
        let step = self.0.runtime.spawn(async move { replica.step_membership(&target).await });
        step.await.unwrap_or(Err(Error::Stopped))
    }

    /// Sets the replicas whose state differs from that of the majority. They are only chosen as
    /// leader if no other replica can lead.
    pub fn set_diverged(&self, replicas: BTreeSet<NodeId>) {
        *self.0.diverged.lock() = replicas;
    }

    /// Repairs this replica by making its rows equal to those of another replica, while the node
    /// keeps running. This works both for a replica with damaged rows and for one that has
    /// diverged.
    ///
    /// During the repair, this replica hands over its leadership. It keeps voting and storing
    /// entries, but applies none.
    ///
    /// If the other replica cannot read some of the rows either, those rows are left unchanged
    /// here. The next call to `repair` then asks a different replica first.
    ///
    /// # Errors
    /// If no other replica that is not [diverged](Self::set_diverged) can supply the rows. This
    /// replica then continues with its old state.
    pub async fn repair(&self) -> Result<(), Error> {
        let replica = self.0.clone();
        let result = self.0.runtime.spawn(async move { replica.repair().await }).await;
        result.unwrap_or(Err(Error::Stopped))
    }

    /// Sets the node that should lead this group whenever it is a live voter.
    pub fn set_preferred_leader(&self, node: NodeId) {
        self.0.preferred_leader.store(node.0, Ordering::Release);
    }

    /// Returns how many entries each replica with known progress lags behind this one. Empty unless
    /// this replica is the leader.
    pub fn replication_lag(&self) -> BTreeMap<NodeId, u64> {
        self.0.replication_lag()
    }
}
