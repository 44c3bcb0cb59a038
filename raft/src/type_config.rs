//! The openraft type configuration shared by all groups, with aliases for its generic types.
//!
//! These types never leave this crate. `codec`, `apply` and `log_store` translate them into the
//! crate's own types.

use std::fmt;

use bytes::Bytes;
use openraft::{
    EmptyNode, OptionalSend, RaftTypeConfig,
    impls::{BoxedErrorSource, InlineBatch, TokioRuntime, leader_id_adv},
    raft::responder::Responder,
};

use crate::Position;
use crate::storage::apply::StateMachineAdapter;

/// A leader's term and node id. Totally ordered, so that two candidates in the same term cannot
/// block each other.
pub(crate) type LeaderId = leader_id_adv::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<u64, EmptyNode>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type EntryPayload = openraft::EntryPayload<EntryData, Membership>;
pub(crate) type Entry = openraft::Entry<LeaderId, EntryPayload>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
pub(crate) type Snapshot<D> = openraft::Snapshot<LeaderId, Membership, D>;
pub(crate) type AppendEntriesRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResult = openraft::raft::AppendResult<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
pub(crate) type TransferLeaderRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
pub(crate) type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;
/// The openraft instance of one group.
pub(crate) type Engine = openraft::Raft<TypeConfig, StateMachineAdapter>;

/// The type configuration of every group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = EntryData;
    type R = EntryOutcomes;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, EmptyNode>;
    type Payload = EntryPayload;
    type Entry = Entry;
    type AsyncRuntime = TokioRuntime;
    type Responder<T>
        = Completion<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// An encoded `proto::log::Entry`. The bytes are shared, not copied, on their way to the disk and
/// the network.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EntryData(pub(crate) Bytes);

impl fmt::Debug for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// One outcome for each command of an applied entry, in order.
#[derive(Debug, Default)]
pub(crate) struct EntryOutcomes(pub(crate) Vec<Bytes>);

/// The callback of a [`Completion`]. It gets `None` if there will be no result.
type CompletionFn<T> = Box<dyn FnOnce(Option<T>) + Send>;

/// An openraft responder that runs a callback exactly once, on completion or on drop. openraft
/// completes it on the group's thread.
pub(crate) struct Completion<T>(Option<CompletionFn<T>>);

impl<T> Completion<T> {
    /// Creates a responder that calls `done`. The callback must be short and must not block.
    pub(crate) fn new(done: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        Self(Some(Box::new(done)))
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for Completion<T> {
    fn on_complete(mut self, result: T) {
        if let Some(done) = self.0.take() {
            done(Some(result));
        }
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(None);
        }
    }
}

/// Converts openraft's log id into a [`Position`].
pub(crate) fn position(id: &LogId) -> Position {
    Position { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

/// Converts a [`Position`] into openraft's log id.
pub(crate) fn log_id(position: Position) -> LogId {
    LogId::new(leader_id(position.term, position.node), position.index)
}

pub(crate) fn leader_id(term: u64, node: u64) -> LeaderId {
    LeaderId { term, node_id: node }
}
