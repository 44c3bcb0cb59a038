//! The Raft state machine of one shard. Each `apply` call writes one atomic batch.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::keys;
use raft::{
    AppliedState, CommandFilter, CommittedEntry, FatalError, FlushFn, GroupId, Position, RowReader,
    StateMachine,
};
use runtime::cost::CpuStopwatch;
use store::tables::{KeyRange, Tables, file_reads_of_this_thread};

use super::applied::{self, AppliedRow};
use super::apply_run::{ApplyRun, CommandPosition, OpenEntry};
use super::event::{EventBatch, ShardListener};
use super::executor::CommandExecutor;
use super::install::SnapshotInstaller;
use super::outbox::OutboxHandle;
use super::pending_batch::PendingBatch;
use super::snapshot_view::SnapshotView;
use super::split::PendingSplit;
use crate::routing::router::SlotOwners;

/// How long a batch may occupy the Raft group's thread before it continues on another thread. A log
/// entry that is full of messages takes less time than this, and so never has to switch threads.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// This node's replica of one shard's state machine.
pub struct ShardStateMachine {
    group: GroupId,
    tables: Arc<dyn Tables>,
    listener: Arc<dyn ShardListener>,
    executor: CommandExecutor,
    applied: AppliedState,
    /// The term in which this replica is the leader; `None` if it is not.
    leader_term: Option<u64>,
    outbox: OutboxHandle,
    owners: SlotOwners,
    /// The batch between `start_apply` and `finish_apply`.
    unfinished: Option<ApplyRun>,
    /// The state before the current batch. The state machine rolls back to it if the batch hits a
    /// damaged row.
    before_batch: AppliedRow,
    /// The command that met the damaged row.
    failed_command: Option<CommandPosition>,
    /// Whether the last batch had to read table files.
    ///
    /// If so, the data does not fit in memory, and the next batch will probably read files too.
    /// That batch should not run on the Raft thread, where waiting for the disk would hold up all
    /// other groups on the thread.
    has_read_files: bool,
}

impl ShardStateMachine {
    /// Opens the shard of `group`, first completing a snapshot installation that a crash
    /// interrupted.
    ///
    /// Resumes from the stored applied state, with the stored slots or, if there are none,
    /// `initial_slots`. `outbox` is the handle of the shard's [`Outbox`](super::Outbox).
    ///
    /// # Errors
    /// If the tables are unreadable or corrupt, or another group on this node owns some of the
    /// slots.
    pub fn open(
        group: GroupId,
        initial_slots: Range<u16>,
        tables: Arc<dyn Tables>,
        listener: Arc<dyn ShardListener>,
        outbox: OutboxHandle,
        owners: SlotOwners,
    ) -> Result<Self, FatalError> {
        SnapshotInstaller::new(group, initial_slots.clone(), &*tables).recover()?;
        let AppliedRow { applied, counters, feed, slots } = read_applied(&*tables, group)?;
        let slots = slots.unwrap_or(initial_slots);
        assert!(
            slots.start < slots.end && slots.end <= chat::SLOTS,
            "a shard owns a valid, non-empty slot range"
        );
        owners.hold(group, slots.clone())?;
        let executor =
            CommandExecutor::new(group, slots.clone(), Arc::clone(&tables), counters, feed);
        outbox.update(None, counters);
        listener.on_started(
            group,
            slots.clone(),
            applied.position.map_or(0, |position| position.index),
        );
        Ok(Self {
            group,
            tables,
            listener,
            executor,
            applied,
            leader_term: None,
            outbox,
            owners,
            unfinished: None,
            before_batch: AppliedRow::default(),
            failed_command: None,
            has_read_files: false,
        })
    }

    /// Opens the shard of `group` outside a running node, to replay entries while preparing a
    /// restored state. Events are discarded, and outbox items stay queued.
    ///
    /// # Errors
    /// As for [`ShardStateMachine::open`].
    pub fn open_offline(
        group: GroupId,
        initial_slots: Range<u16>,
        tables: Arc<dyn Tables>,
    ) -> Result<Self, FatalError> {
        let listener = Arc::new(NoopListener);
        let outbox = OutboxHandle::detached();
        let owners = SlotOwners::default();
        Self::open(group, initial_slots, tables, listener, outbox, owners)
    }

    /// Sets the total size of the caches of all shards on this node. This shard uses its share of
    /// that size.
    pub fn with_cache_bytes(mut self, bytes: u64) -> Self {
        self.executor.set_cache_bytes(bytes);
        self
    }

    /// Advances the applied position. Fails unless `position` has the next log index.
    fn advance(&mut self, position: Position, membership: Bytes) -> Result<(), FatalError> {
        let expected = self.applied.position.map_or(0, |last| last.index + 1);
        if position.index != expected {
            let index = position.index;
            return Err(FatalError::new(format!(
                "log entry {index} is out of order: expected entry {expected}"
            )));
        }
        self.applied = AppliedState { position: Some(position), membership };
        Ok(())
    }

    /// Applies `entries` until `time_slice` is used up. See [`StateMachine::start_apply`].
    pub(super) fn apply_within(
        &mut self,
        entries: Vec<CommittedEntry>,
        time_slice: Option<Duration>,
    ) -> Result<Option<Vec<Vec<Bytes>>>, FatalError> {
        if entries.is_empty() {
            return Ok(Some(Vec::new()));
        }
        self.start_run(ApplyRun::new(entries), time_slice)
    }

    fn start_run(
        &mut self,
        run: ApplyRun,
        time_slice: Option<Duration>,
    ) -> Result<Option<Vec<Vec<Bytes>>>, FatalError> {
        if self.applied.position.is_none() {
            self.installer().fall_back_to_staging()?;
        }
        self.before_batch = AppliedRow {
            applied: self.applied.clone(),
            counters: self.executor.counters,
            feed: self.executor.feed,
            slots: Some(self.executor.slots.clone()),
        };
        self.has_read_files = false;
        self.resume(run, time_slice)
    }

    /// Forgets a batch that has not been persisted. Its commands have changed only the caches and
    /// the counters.
    fn roll_back(&mut self) {
        let AppliedRow { applied, counters, feed, slots } = std::mem::take(&mut self.before_batch);
        self.applied = applied;
        self.executor.reset(counters, feed, slots.expect("a batch has started"));
    }

    /// Continues applying the batch in `run`, and writes it to the tables unless the run pauses
    /// first. Without a `time_slice`, the run never pauses.
    fn resume(
        &mut self,
        mut run: ApplyRun,
        time_slice: Option<Duration>,
    ) -> Result<Option<Vec<Vec<Bytes>>>, FatalError> {
        let stopwatch = run.has_proposer.then(CpuStopwatch::start);
        let cpu_time = || stopwatch.map_or(Duration::ZERO, CpuStopwatch::finish);
        run.file_reads_before = file_reads_of_this_thread();
        while let Some(entry) = self.next_entry(&mut run)? {
            if let Err(error) = run.apply_entry(&mut self.executor, entry, time_slice) {
                self.failed_command = run.current;
                self.roll_back();
                return Err(error);
            }
            self.has_read_files |= run.has_read_files();
            if run.paused.is_some() {
                run.cpu_time += cpu_time();
                self.unfinished = Some(run);
                return Ok(None);
            }
            self.set_split_states(&mut run.pending)?;
        }
        self.persist(std::mem::take(&mut run.pending))?;
        run.cpu_time += cpu_time();
        Ok(Some(run.encode_responses()))
    }

    fn next_entry(&mut self, run: &mut ApplyRun) -> Result<Option<OpenEntry>, FatalError> {
        if run.paused.is_some() {
            return Ok(run.paused.take());
        }
        let Some(mut entry) = run.entries.next() else { return Ok(None) };
        self.advance(entry.position, std::mem::take(&mut entry.applied_membership))?;
        OpenEntry::decode(entry).map(Some)
    }

    /// Implements the planted bug `applied_index_before_rows`.
    fn planted_early_index(&self, state: Bytes) -> Result<(), FatalError> {
        let mut separate = store::tables::Batch::new();
        separate.put(keys::applied(self.group), state);
        Ok(self.tables.write(separate)?)
    }

    /// Writes the batch atomically, then publishes its events.
    fn persist(&mut self, mut pending: PendingBatch) -> Result<(), FatalError> {
        let touched = pending.touched_conversations();
        let mut batch = pending.take_writes(&self.executor.conversations, &self.executor.users);
        std::mem::take(&mut pending.feed).write_rows(self.group, &mut batch);
        let slots = self.executor.slots.clone();
        let state = applied::encode(
            &self.applied,
            self.executor.counters,
            self.executor.feed,
            Some(&slots),
        );
        planted::bug!(AppliedIndexBeforeRows => self.planted_early_index(state.clone())?);
        batch.put(keys::applied(self.group), state);
        for split in &pending.splits {
            batch.put(keys::applied(split.to), split.encode_applied_row());
        }
        self.tables.write(batch)?;
        self.publish_splits(&pending.splits);
        self.executor.conversations.trim(pending.conversations.keys());
        self.executor.users.trim(pending.users.iter());
        self.executor.targets.trim();
        if !pending.no_ops.is_empty() {
            self.listener.on_no_ops(self.group, &pending.no_ops);
        }
        self.notify_outbox();
        if !pending.events.is_empty() {
            let events = &pending.events[..];
            let indexes = &pending.event_indexes[..];
            self.listener.on_batch(&EventBatch { group: self.group, events, indexes });
        }
        if pending.message_bytes != pending.erased_bytes {
            let bytes = pending.message_bytes as i64 - pending.erased_bytes as i64;
            self.listener.on_resized(self.group, bytes);
        }
        // Report the applied index only after the events. A listener that gets the index then knows
        // that all events up to that index have already been posted.
        let index = self.applied.position.map_or(0, |position| position.index);
        if !pending.private_changes.is_empty() {
            self.listener.on_private_changes(self.group, index, &pending.private_changes);
        }
        self.listener.on_applied(self.group, index, &touched);
        self.tables.note_erased(pending.erased_bytes);
        Ok(())
    }

    /// If the entry that was just applied has split off any groups, sets their initial applied
    /// state. Each new group starts after that entry.
    fn set_split_states(&self, pending: &mut PendingBatch) -> Result<(), FatalError> {
        let at = self.applied.position.expect("an entry has been applied").index;
        for split in pending.splits.iter_mut().filter(|split| split.initial_state.is_none()) {
            let initial_state = raft::split_state(&self.applied.membership, at);
            split.initial_state =
                Some(initial_state.map_err(|error| FatalError::new(error.to_string()))?);
        }
        Ok(())
    }

    /// Announces splits to the listener and the router. Must run after the batch is written and
    /// before it is reported as applied.
    fn publish_splits(&self, splits: &[PendingSplit]) {
        for PendingSplit { to, slots, initial_state, .. } in splits {
            let at = initial_state
                .as_ref()
                .and_then(|initial_state| initial_state.position)
                .map_or(0, |at| at.index);
            let remaining = self.executor.slots.clone();
            tracing::info!(group = %self.group, %to, first_slot = slots.start, end_slot = slots.end, at, "shard split applied");
            self.listener.on_started(*to, slots.clone(), at);
            self.listener.on_slots_reduced(self.group, remaining.clone());
            self.owners.split_off(self.group, remaining, *to, slots.clone());
        }
    }

    fn notify_outbox(&self) {
        self.outbox.update(self.leader_term, self.executor.counters);
    }

    /// Shrinks the caches, so that tests exercise eviction.
    #[cfg(test)]
    pub(super) fn shrink_caches(&mut self, rows: usize) {
        self.executor.conversations.shrink_to(rows);
        self.executor.users.shrink_to(rows);
    }

    fn installer(&self) -> SnapshotInstaller<'_> {
        SnapshotInstaller::new(self.group, self.executor.slots.clone(), &*self.tables)
    }
}

impl StateMachine for ShardStateMachine {
    fn uses_reserve(&self) -> CommandFilter {
        |command| proto::decode_command(command).is_ok_and(|command| !command.needs_disk_space())
    }

    fn is_deferrable(&self) -> CommandFilter {
        proto::is_receipts
    }

    fn flusher(&self) -> FlushFn {
        let tables = Arc::clone(&self.tables);
        Arc::new(move || {
            planted::bug!(StateNotFlushed => return Ok(()));
            Ok(tables.flush()?)
        })
    }

    fn may_block(&self) -> bool {
        // Applying may also block if the replica has not applied anything yet. Such a replica may
        // have an unfinished installation of its initial snapshot. The snapshot's rows must then be
        // moved to the staging range before the first entries are applied.
        self.applied.position.is_none() || self.tables.would_block() || self.has_read_files
    }

    fn applied_state(&self) -> Result<AppliedState, FatalError> {
        Ok(self.applied.clone())
    }

    fn apply(&mut self, entries: Vec<CommittedEntry>) -> Result<Vec<Vec<Bytes>>, FatalError> {
        Ok(self.apply_within(entries, None)?.expect("only a time slice pauses a batch"))
    }

    fn apply_without_lost_rows(
        &mut self,
        entries: Vec<CommittedEntry>,
    ) -> Result<Vec<Vec<Bytes>>, FatalError> {
        let mut unreadable = BTreeSet::new();
        let mut failed_before = None;
        loop {
            // Before each attempt, let the tables work out which rows were really lost with any
            // damaged blocks. Otherwise a command could fail on a damaged block, and be skipped,
            // although that block held no rows that matter.
            self.tables.lost_ranges()?;
            let mut run = ApplyRun::new(entries.clone());
            run.unreadable.clone_from(&unreadable);
            let error = match self.start_run(run, None) {
                Ok(outcomes) => return Ok(outcomes.expect("only a time slice pauses a batch")),
                Err(error) => error,
            };
            let Some(failed) = self.failed_command.take().filter(|_| error.is_damage()) else {
                return Err(error);
            };
            // Skip a command only if it fails twice in a row. The first failure may come from a
            // block that has only just been found to be damaged. Before the next attempt, the
            // tables work out which rows were really lost. If the command needs none of them, that
            // attempt succeeds.
            if failed_before.replace(failed) == Some(failed) {
                tracing::warn!(group = %self.group, index = failed.0, %error, "refusing a command that needs a lost row");
                unreadable.insert(failed);
            }
        }
    }

    fn start_apply(
        &mut self,
        entries: Vec<CommittedEntry>,
    ) -> Result<Option<Vec<Vec<Bytes>>>, FatalError> {
        self.apply_within(entries, Some(TIME_SLICE))
    }

    fn finish_apply(&mut self) -> Result<Vec<Vec<Bytes>>, FatalError> {
        let run = self.unfinished.take().expect("`start_apply` has paused a batch");
        Ok(self.resume(run, None)?.expect("only a time slice pauses a batch"))
    }

    fn view(&self) -> Result<Box<dyn RowReader>, FatalError> {
        let has_no_state = self.applied.position.is_none() && self.installer().is_initial()?;
        let slots = if has_no_state { 0..0 } else { self.executor.slots.clone() };
        Ok(Box::new(SnapshotView::open(self.group, slots, &*self.tables)?))
    }

    fn begin_install(&mut self) -> Result<(), FatalError> {
        self.installer().begin()
    }

    fn stage(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), FatalError> {
        self.installer().stage(rows)
    }

    fn stage_ranges(&mut self, ranges: Vec<KeyRange>) -> Result<(), FatalError> {
        self.installer().stage_ranges(ranges)
    }

    fn can_install(&self) -> Result<bool, FatalError> {
        self.installer().can_commit()
    }

    fn install(&mut self, applied: AppliedState) -> Result<(), FatalError> {
        self.installer().commit(&applied)?;
        let AppliedRow { applied: stored, counters, feed, slots } =
            read_applied(&*self.tables, self.group)?;
        assert_eq!(stored, applied, "the stored applied state matches the installed snapshot");
        let slots = slots.unwrap_or_else(|| self.executor.slots.clone());
        self.applied = applied;
        self.executor.reset(counters, feed, slots.clone());
        self.notify_outbox();
        self.listener.on_state_replaced(slots.clone());
        let index = self.applied.position.map_or(0, |position| position.index);
        self.listener.on_started(self.group, slots.clone(), index);
        // Record the new slots only after the listener has released the readers of the old slots.
        // The snapshot may lack some of the old slots, and their rows may be deleted as soon as the
        // new slots are recorded.
        self.owners.hold(self.group, slots)?;
        Ok(())
    }

    fn set_leader_term(&mut self, term: Option<u64>) {
        self.leader_term = term;
        self.notify_outbox();
    }
}

/// Discards all events.
struct NoopListener;

impl ShardListener for NoopListener {}

fn read_applied(tables: &dyn Tables, group: GroupId) -> Result<AppliedRow, FatalError> {
    match tables.get(&keys::applied(group))? {
        Some(row) => applied::decode(&row),
        None => Ok(AppliedRow::default()),
    }
}
