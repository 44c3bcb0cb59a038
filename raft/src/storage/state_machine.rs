//! The trait for replicated state machines. The state machine interprets commands and persists
//! their effects; this crate supplies the committed entries in order.

use std::sync::Arc;

use bytes::Bytes;
use store::tables::{KeyRange, PendingCheckpoint};

use crate::FatalError;

/// Flushes a state machine. When it returns, everything applied before the call is on stable
/// storage.
pub type FlushFn = Arc<dyn Fn() -> Result<(), FatalError> + Send + Sync>;

/// A predicate on encoded commands. It must tolerate bytes that are not a valid command.
pub type CommandFilter = fn(&[u8]) -> bool;

/// A log id: the index of an entry and the `(term, node)` of the leader that appended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The node id of that leader.
    pub node: u64,
    /// The log index. Indexes are consecutive from 0, and entry 0 is the group's initial
    /// membership.
    pub index: u64,
}

/// The last applied log id and membership. The state machine stores it atomically with the effects
/// of that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied entry, or `None` if there is none.
    pub position: Option<Position>,
    /// The membership in effect at that entry, in an encoding that is private to this crate. Empty
    /// if there is none yet.
    pub membership: Bytes,
}

/// The payload of a committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommittedPayload {
    /// An encoded `proto::log::Entry` with commands for the state machine.
    Commands(Bytes),
    /// A membership change. The state machine only records it as applied.
    Membership(Bytes),
    /// The no-op entry that a new leader appends.
    Blank,
}

/// A committed entry to apply to the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// The entry's log id. Entries arrive in order and without gaps.
    pub position: Position,
    /// The entry's payload.
    pub payload: CommittedPayload,
    /// The value to store as [`AppliedState::membership`] together with this entry.
    pub applied_membership: Bytes,
    /// Whether a local proposer waits for the outcomes of this entry.
    pub wants_outcomes: bool,
}

/// A replicated state machine.
///
/// Methods may block on storage: slow calls are made on a blocking thread. They are never called
/// concurrently.
pub trait StateMachine: Send + 'static {
    /// Returns the filter that selects the commands that are still accepted when disk space is low.
    /// These are the commands that free or end something, and the commands that are rare and small.
    fn uses_reserve(&self) -> CommandFilter {
        |_| false
    }

    /// Returns a filter that selects the deferrable commands. Such a command may wait up to 100 ms,
    /// so that it can share a log entry with another command. The filter runs for every submitted
    /// command, so it must be cheap.
    fn is_deferrable(&self) -> CommandFilter {
        |_| false
    }

    /// Returns the function that flushes the state machine. It may run concurrently with `apply`.
    ///
    /// # Errors
    /// The returned function fails only on a disk failure.
    fn flusher(&self) -> FlushFn;

    /// Returns the applied state. After a restart, this is the state that was persisted.
    ///
    /// # Errors
    /// Only if the tables cannot be read.
    fn applied_state(&self) -> Result<AppliedState, FatalError>;

    /// Applies entries in order, and writes all effects and the last entry's applied state in one
    /// atomic batch.
    ///
    /// Returns one list per entry: an outcome for each command if the entry has `wants_outcomes`
    /// set, otherwise an empty list.
    ///
    /// # Errors
    /// If an entry needs a row that is [damaged](FatalError::is_damage), the call must fail without
    /// any of the entries having an effect. The entries are passed again until the row is repaired.
    /// Any other error is a disk failure or a violation of determinism, and the process stops.
    fn apply(&mut self, entries: Vec<CommittedEntry>) -> Result<Vec<Vec<Bytes>>, FatalError>;

    /// Like `apply`, but skips the commands that need a lost row.
    ///
    /// It is called after `apply` has failed on a damaged row, if the group has no other replica.
    /// Nothing could repair the row in that case, and waiting for a repair would block all other
    /// commands too.
    ///
    /// # Errors
    /// As [`StateMachine::apply`].
    fn apply_without_lost_rows(
        &mut self,
        entries: Vec<CommittedEntry>,
    ) -> Result<Vec<Vec<Bytes>>, FatalError> {
        self.apply(entries)
    }

    /// Like `apply`, but called on a thread that also sends heartbeats, so it must not take long.
    ///
    /// Returns `None` if it stopped early because the remaining work may take long. The next call
    /// is then `finish_apply`, on a blocking thread.
    ///
    /// # Errors
    /// As [`StateMachine::apply`].
    fn start_apply(
        &mut self,
        entries: Vec<CommittedEntry>,
    ) -> Result<Option<Vec<Vec<Bytes>>>, FatalError> {
        self.apply(entries).map(Some)
    }

    /// Applies the entries that `start_apply` did not finish. Returns the outcomes of all entries
    /// that were passed to `start_apply`.
    ///
    /// # Errors
    /// As [`StateMachine::apply`].
    fn finish_apply(&mut self) -> Result<Vec<Vec<Bytes>>, FatalError> {
        Err(FatalError::new("no apply is unfinished"))
    }

    /// Returns whether the next `apply` may block on the disk, in which case it runs on a blocking
    /// thread.
    fn may_block(&self) -> bool {
        false
    }

    /// Returns a consistent view of the whole state at the applied position, for use as a snapshot.
    ///
    /// # Errors
    /// Only if the tables cannot be read.
    fn view(&self) -> Result<Box<dyn RowReader>, FatalError>;

    /// Prepares to receive a snapshot, and discards the rows staged by an earlier, unfinished one.
    ///
    /// # Errors
    /// Only on a disk failure.
    fn begin_install(&mut self) -> Result<(), FatalError>;

    /// Stages snapshot rows without changing the visible state. Rows arrive in key order, but the
    /// most recent ones may be repeated.
    ///
    /// # Errors
    /// Only on a disk failure.
    fn stage(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), FatalError>;

    /// Marks the staged snapshot as partial, and adds to the key ranges that it replaces. All rows
    /// outside those ranges stay as they are.
    ///
    /// It is called only if the state machine's [view](Self::view) [is a
    /// checkpoint](RowReader::take_checkpoint). The first call comes before any rows are staged.
    ///
    /// # Errors
    /// Only on a disk failure.
    fn stage_ranges(&mut self, _ranges: Vec<KeyRange>) -> Result<(), FatalError> {
        Err(FatalError::new("this state machine installs only whole snapshots"))
    }

    /// Returns whether the completely staged snapshot may be installed. If not, the transfer is
    /// refused, and the sender may try again with a newer snapshot.
    ///
    /// # Errors
    /// Only if the tables cannot be read.
    fn can_install(&self) -> Result<bool, FatalError> {
        Ok(true)
    }

    /// Atomically and durably replaces the state with the staged rows and `applied`. After a crash,
    /// the installation either rolls forward or leaves the old state.
    ///
    /// A snapshot that repairs the state may be at the same position as the last applied entry.
    ///
    /// # Errors
    /// Only on a disk failure, or on damage before the old state was changed.
    fn install(&mut self, applied: AppliedState) -> Result<(), FatalError>;

    /// Tells the state machine the term in which this replica is the leader, or `None` if it is not
    /// the leader. This is a hint for work that only the leader does.
    fn set_leader_term(&mut self, term: Option<u64>);
}

/// A lazy reader over the rows of a consistent view, in key order.
pub trait RowReader: Send + 'static {
    /// Returns the next key-value pairs: about `bytes_max` bytes and at least one row. Returns
    /// `None` at the end.
    ///
    /// # Errors
    /// Only if the tables cannot be read.
    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<(Bytes, Bytes)>>, FatalError>;

    /// Takes the rows out of this reader as a checkpoint of the tables, leaving the reader empty.
    /// Returns `None` if the view is not a checkpoint or has already been read.
    fn take_checkpoint(&mut self) -> Option<PendingCheckpoint> {
        None
    }
}
