//! Mediates all access to a group's state machine.
//!
//! The handle tracks the applied and durable indexes, reports errors and panics as fatal, and
//! coordinates snapshot staging. All callers run on the group's thread and must not block it, so
//! the state machine is behind an async mutex and slow calls run on a blocking thread.

use std::{
    fmt::Display,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::watch, task::spawn_blocking, time::Instant};

use crate::codec::SnapshotHeader;
use crate::fatal_latch::FatalLatch;
use crate::snapshot::comparison::PinnedBase;
use crate::storage::apply_gate::ApplyGate;
use crate::storage::log_store::SharedLogState;
use crate::storage::pending_views::{PendingViews, StateView, ViewAvailability};
use crate::type_config::{LogId, StoredMembership, log_id, position};
use crate::{
    AppliedState, CommittedEntry, Error, FatalError, FlushFn, GroupId, NodeId, Position,
    StateMachine, codec,
};

/// Wraps a state machine and poisons it, so that all later calls fail, after its first panic or
/// error. An error about a damaged row does not poison it.
struct GuardedStateMachine {
    machine: Box<dyn StateMachine>,
    is_intact: bool,
}

impl GuardedStateMachine {
    /// Runs `operation` on the state machine. After an error or a panic the state may be half
    /// updated, so all later calls fail.
    fn with<R>(
        &mut self,
        operation: impl FnOnce(&mut dyn StateMachine) -> Result<R, FatalError>,
    ) -> Result<R, FatalError> {
        if !std::mem::replace(&mut self.is_intact, false) {
            return Err(FatalError::new("unusable after an earlier failure or a stop"));
        }
        let result = operation(self.machine.as_mut());
        self.is_intact = result.as_ref().err().is_none_or(FatalError::is_damage);
        result
    }
}

type MachineGuard = tokio::sync::OwnedMutexGuard<GuardedStateMachine>;

/// Shared access to a group's state machine, with its applied state and snapshot staging state.
pub(crate) struct StateMachineHandle {
    group: GroupId,
    /// Whether slow calls run on tokio's blocking pool. False in simulation.
    use_blocking_pool: bool,
    machine: Arc<tokio::sync::Mutex<GuardedStateMachine>>,
    flusher: FlushFn,
    state: Mutex<AppliedState>,
    /// One past the last applied index; 0 if there is none.
    applied_next: watch::Sender<u64>,
    log: Arc<SharedLogState>,
    fatal_latch: FatalLatch,
    /// Whether openraft has finished starting. During startup it needs only a snapshot's log id;
    /// afterwards, a snapshot that it requests must include a view of the rows.
    running: AtomicBool,
    staging: Mutex<SnapshotStaging>,
    pub(crate) apply_gate: ApplyGate,
    /// The state that an incoming snapshot is compared with.
    pub(crate) base: PinnedBase,
    /// Held while a staged snapshot is installed, and briefly while a new staging starts.
    pub(crate) install_lock: tokio::sync::Mutex<()>,
    /// Requests for views at indexes that are not applied yet.
    pub(crate) pending_views: PendingViews,
}

/// The result of trying to apply a list of committed entries. Each variant describes only the first
/// entries of the list; the rest may still have to be applied.
pub(crate) enum ApplyProgress {
    /// The first entries were applied, with these outcomes.
    Applied(Vec<Vec<Bytes>>),
    /// This many entries were skipped, because an installed snapshot already includes them. Their
    /// outcomes are unknown.
    AlreadyInSnapshot(usize),
    /// The [`ApplyGate`] holds the entries back, so none was applied.
    Held,
}

/// The state of the snapshot that is being staged.
#[derive(Default)]
struct SnapshotStaging {
    /// Identifies the current staging. Operations with an older id fail.
    staging_id: u64,
    /// The sender, the snapshot's last log id, and the number of rows in completed parts.
    progress: Option<(NodeId, LogId, u64)>,
    /// When the sender was last heard from.
    last_active_at: Option<Instant>,
}

impl SnapshotStaging {
    /// Invalidates the current staging and returns the new id.
    fn reset(&mut self) -> u64 {
        *self = Self { staging_id: self.staging_id + 1, progress: None, last_active_at: None };
        self.staging_id
    }
}

impl StateMachineHandle {
    /// Takes ownership of the state machine and flushes it, so that the log can rely on its applied
    /// state being durable.
    pub(crate) async fn open(
        group: GroupId,
        machine: Box<dyn StateMachine>,
        log: Arc<SharedLogState>,
        fatal_latch: FatalLatch,
        use_blocking_pool: bool,
    ) -> Result<Arc<Self>, FatalError> {
        let flusher = machine.flusher();
        let handle = Arc::new(Self {
            group,
            use_blocking_pool,
            machine: Arc::new(tokio::sync::Mutex::new(GuardedStateMachine {
                machine,
                is_intact: true,
            })),
            flusher: flusher.clone(),
            state: Mutex::new(AppliedState::default()),
            applied_next: watch::Sender::new(0),
            log,
            fatal_latch,
            running: AtomicBool::new(false),
            staging: Mutex::default(),
            apply_gate: ApplyGate::default(),
            base: PinnedBase::default(),
            install_lock: tokio::sync::Mutex::new(()),
            pending_views: PendingViews::default(),
        });
        let opened =
            handle.with_blocking(move |machine| flusher().and_then(|()| machine.applied_state()));
        let state = opened.await?;
        handle.set_applied(state, true);
        Ok(handle)
    }

    /// Passes the current value of `leader_term` to the state machine. The value is read only after
    /// the state machine's lock has been acquired.
    pub(crate) async fn notify_leader_term(&self, leader_term: &Mutex<Option<u64>>) {
        let mut guarded = self.machine.lock().await;
        let term = *leader_term.lock();
        // Ignore the result, because `catch_failure` itself reports any error.
        let _ = self.catch_failure(|| {
            guarded.with(|machine| {
                machine.set_leader_term(term);
                Ok(())
            })
        });
    }

    /// Locks the state machine and runs a potentially slow `operation` on it.
    async fn with_blocking<R: Send + 'static>(
        self: &Arc<Self>,
        operation: impl FnOnce(&mut dyn StateMachine) -> Result<R, FatalError> + Send + 'static,
    ) -> Result<R, FatalError> {
        let mut guarded = Arc::clone(&self.machine).lock_owned().await;
        self.run_blocking(move || guarded.with(operation)).await
    }

    /// Applies as many of `entries` as the apply gate allows. The gate holds entries back while the
    /// replica is being repaired. `entries` must not be empty.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        entries: &[CommittedEntry],
    ) -> Result<ApplyProgress, FatalError> {
        let guarded = Arc::clone(&self.machine).lock_owned().await;
        let next = self.next_index();
        let covered = entries.partition_point(|entry| entry.position.index < next);
        if covered > 0 {
            return Ok(ApplyProgress::AlreadyInSnapshot(covered));
        }
        assert_eq!(
            entries[0].position.index, next,
            "entries must be applied in order, without gaps"
        );
        let gate = self.apply_gate.state();
        let entries =
            &entries[..entries.partition_point(|entry| gate.admits(entry.position.index))];
        let Some(last) = entries.last() else { return Ok(ApplyProgress::Held) };
        self.log.times.record_applying(last.position.index);
        let skips_lost_rows = gate.is_stalled && gate.is_sole_replica;
        // The lock is held until the applied state is recorded, so that no snapshot is installed in
        // between.
        let (_guarded, result) =
            self.apply_locked(guarded, entries.to_vec(), skips_lost_rows).await?;
        let is_stalled = result.as_ref().is_err_and(FatalError::is_damage);
        self.apply_gate.update(|gate| gate.is_stalled = is_stalled);
        let outcomes = match result {
            Err(error) if is_stalled => {
                if !gate.is_stalled {
                    tracing::warn!(group = %self.group, %error, "a log entry needs a damaged row");
                }
                return Ok(ApplyProgress::Held);
            }
            result => result?,
        };
        if outcomes.len() != entries.len() {
            let text =
                format!("returned outcomes for {} of {} entries", outcomes.len(), entries.len());
            return Err(self.report_fatal(&text));
        }
        let membership = last.applied_membership.clone();
        self.set_applied(AppliedState { position: Some(last.position), membership }, false);
        Ok(ApplyProgress::Applied(outcomes))
    }

    /// Applies entries on the current thread, and moves to a blocking thread once the state machine
    /// expects to block or to take long.
    ///
    /// The current thread must stay responsive, because peers declare a node dead if its thread
    /// sends nothing for a fraction of a second.
    async fn apply_locked(
        self: &Arc<Self>,
        mut guarded: MachineGuard,
        entries: Vec<CommittedEntry>,
        skips_lost_rows: bool,
    ) -> Result<(MachineGuard, Result<Vec<Vec<Bytes>>, FatalError>), FatalError> {
        let mut entries = Some(entries);
        if let Some(entries) = entries.take_if(|_| !skips_lost_rows && !guarded.machine.may_block())
        {
            let started =
                self.catch_failure(|| guarded.with(|machine| machine.start_apply(entries)));
            if let Some(result) = started.transpose() {
                return Ok((guarded, result));
            }
        }
        let handle = Arc::clone(self);
        let apply = move |machine: &mut dyn StateMachine| match entries {
            Some(entries) if skips_lost_rows => machine.apply_without_lost_rows(entries),
            Some(entries) => machine.apply(entries),
            None => machine.finish_apply(),
        };
        let blocking = move || {
            let result = handle.catch_failure(|| guarded.with(apply));
            Ok((guarded, result))
        };
        self.run_blocking(blocking).await
    }

    /// Runs `work` on the blocking pool so that other tasks on this thread can continue. In
    /// simulation it runs inline.
    pub(crate) async fn run_blocking<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> Result<R, FatalError> + Send + 'static,
    ) -> Result<R, FatalError> {
        if !self.use_blocking_pool {
            return self.catch_failure(work);
        }
        let handle = Arc::clone(self);
        let result = spawn_blocking(move || handle.catch_failure(work)).await;
        // Panics were caught inside the task, so joining fails only when the runtime shuts down.
        result.unwrap_or_else(|error| Err(FatalError::new(error.to_string())))
    }

    /// Runs `operation`, and reports any panic or error as fatal, except for an error that is
    /// caused by damaged rows. A fatal report stops the process, which would otherwise keep a
    /// broken group that looks alive.
    fn catch_failure<R>(
        &self,
        operation: impl FnOnce() -> Result<R, FatalError>,
    ) -> Result<R, FatalError> {
        let result = catch_unwind(AssertUnwindSafe(operation))
            .unwrap_or_else(|panic| Err(FatalError::from_panic(&*panic)));
        result.map_err(|error| if error.is_damage() { error } else { self.report_fatal(&error) })
    }

    /// Reports a fatal error of the state machine and returns it.
    pub(crate) fn report_fatal(&self, reason: &impl Display) -> FatalError {
        let fatal = FatalError::new(format!("state machine of group {}: {reason}", self.group));
        if !self.log.is_closed() {
            self.fatal_latch.report(fatal.clone());
        }
        fatal
    }

    /// Waits for the running call, if any. All later calls fail without reaching the state machine.
    pub(crate) async fn close(&self) {
        let mut guarded = self.machine.lock().await;
        self.log.close();
        guarded.is_intact = false;
    }

    /// Records the new applied state and wakes the tasks that wait for it.
    fn set_applied(&self, state: AppliedState, durable: bool) {
        let next = state.position.map_or(0, |at| at.index + 1);
        let before = *self.applied_next.borrow();
        assert!(next >= before, "group {}: the applied index decreased", self.group);
        *self.state.lock() = state;
        if durable && next > 0 {
            self.log.mark_durable(next - 1);
        }
        self.applied_next.send_if_modified(|current| std::mem::replace(current, next) != next);
    }

    pub(crate) fn state(&self) -> AppliedState {
        self.state.lock().clone()
    }

    /// Flushes the state machine and returns the applied state that is now durable. Entries can be
    /// applied concurrently.
    pub(crate) async fn flush(self: &Arc<Self>) -> Result<AppliedState, FatalError> {
        // Read the state first: the flush covers what was applied before it, but may miss later
        // entries.
        let state = self.state();
        if let Some(at) = state.position
            && !self.log.is_durable(at.index)
        {
            let flusher = self.flusher.clone();
            self.run_blocking(move || flusher()).await?;
            self.log.mark_durable(at.index);
        }
        Ok(state)
    }

    /// Returns a view of the applied state. The state need not be flushed first: it is committed,
    /// and taking a view does not cause the log to be purged.
    pub(crate) async fn view(self: &Arc<Self>) -> Result<StateView, FatalError> {
        self.with_blocking(|machine| Ok((machine.applied_state()?, machine.view()?))).await
    }

    /// Requests a view of the state after exactly the entry at `index`.
    pub(crate) async fn view_at(
        self: &Arc<Self>,
        index: u64,
    ) -> Result<ViewAvailability, FatalError> {
        match self.applied_index() {
            Some(applied) if applied > index => Ok(ViewAvailability::Never),
            Some(applied) if applied == index => {
                let view = self.view().await?;
                // More entries may have been applied while this task waited for the lock.
                let is_exact = view.0.position.is_some_and(|at| at.index == index);
                Ok(if is_exact { ViewAvailability::Now(view) } else { ViewAvailability::Never })
            }
            _ => Ok(self
                .pending_views
                .register(index)
                .map_or(ViewAvailability::Never, ViewAvailability::Later)),
        }
    }

    /// Sends views to the pending requests for the current applied index.
    pub(crate) async fn serve_pending_views(self: &Arc<Self>) -> Result<(), FatalError> {
        let Some(index) = self.applied_index() else { return Ok(()) };
        for sender in self.pending_views.take_due(index) {
            let view = self.view().await?;
            // A snapshot may have been installed while this task waited for the lock.
            if view.0.position.is_some_and(|at| at.index == index) {
                // The requester may have stopped waiting.
                let _ = sender.send(view);
            }
        }
        Ok(())
    }

    pub(crate) fn mark_running(&self) {
        self.running.store(true, Ordering::Release);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied_next.borrow().checked_sub(1)
    }

    /// Returns the index of the next entry to apply.
    pub(crate) fn next_index(&self) -> u64 {
        *self.applied_next.borrow()
    }

    /// Waits until the state machine has applied `index`.
    pub(crate) async fn wait_applied(&self, index: u64) {
        let mut applied = self.applied_next.subscribe();
        // This handle owns the sender, so the wait cannot fail.
        let _ = applied.wait_for(|next| *next > index).await;
    }

    /// Starts staging a snapshot, discards any earlier one, and returns the staging id.
    pub(crate) async fn start_staging(self: &Arc<Self>, is_partial: bool) -> Result<u64, Error> {
        let _guard = self.install_lock.lock().await;
        let staging_id = self.staging.lock().reset();
        let begin = self.with_blocking(move |machine| {
            machine.begin_install()?;
            if is_partial { machine.stage_ranges(Vec::new()) } else { Ok(()) }
        });
        begin.await?;
        Ok(staging_id)
    }

    /// Stages rows or ranges with `operation`. Fails if a newer staging has started.
    pub(crate) async fn stage(
        self: &Arc<Self>,
        staging_id: u64,
        operation: impl FnOnce(&mut dyn StateMachine) -> Result<(), FatalError> + Send + 'static,
    ) -> Result<(), Error> {
        let handle = Arc::clone(self);
        let staged = self.with_blocking(move |machine| match handle.check_staging(staging_id) {
            Ok(()) => {
                handle.note_sender_active();
                operation(machine).map(Ok)
            }
            stale => Ok(stale),
        });
        staged.await?
    }

    pub(crate) fn note_sender_active(&self) {
        self.staging.lock().last_active_at = Some(Instant::now());
    }

    /// Fails unless `staging_id` is the current staging.
    pub(crate) fn check_staging(&self, staging_id: u64) -> Result<(), Error> {
        if self.staging.lock().staging_id == staging_id {
            Ok(())
        } else {
            Err(Error::Refused("a newer snapshot is being received".into()))
        }
    }

    /// Records that one part of a snapshot has ended. `rows` is the number of rows staged so far,
    /// over all parts.
    pub(crate) fn pause_staging(&self, staging_id: u64, from: NodeId, last: LogId, rows: u64) {
        let mut staging = self.staging.lock();
        if staging.staging_id == staging_id {
            // A part that was sent more than once may finish after a later part, so never lower the
            // row count.
            let before = staging.progress.map_or(0, |(.., rows)| rows);
            staging.progress = Some((from, last, rows.max(before)));
        }
    }

    /// Returns the staging id for a part that starts at `row_offset`. Fails unless the earlier
    /// parts of the same snapshot are staged.
    pub(crate) fn resume_staging(
        &self,
        from: NodeId,
        last: LogId,
        row_offset: u64,
    ) -> Result<u64, Error> {
        let staging = self.staging.lock();
        match staging.progress {
            Some(progress)
                if (progress.0, progress.1) == (from, last) && row_offset <= progress.2 =>
            {
                Ok(staging.staging_id)
            }
            _ => Err(Error::Refused("the earlier parts of this snapshot are not staged".into())),
        }
    }

    /// Durably installs the staged snapshot and invalidates its staging id. Returns false, and
    /// changes nothing, if the replica has meanwhile applied later entries.
    pub(crate) async fn install(
        self: &Arc<Self>,
        staging_id: u64,
        header: &SnapshotHeader,
    ) -> Result<bool, Error> {
        // Take the install lock, so that no newer transfer can change the staged rows from here on.
        let _guard = self.install_lock.lock().await;
        self.check_staging(staging_id)?;
        let state = to_applied_state(position(&header.last), &header.membership);
        let last_index = header.last.index;
        let base_index = header.base_index;
        let handle = Arc::clone(self);
        let install = self.with_blocking(move |machine| {
            let refused = |reason: &str| Ok(Err(Error::Refused(reason.to_owned())));
            let applied = handle.applied_index();
            if applied > Some(last_index) {
                return machine.begin_install().map(|()| Ok(false));
            }
            if base_index.is_some() && base_index != applied {
                return refused("this replica has applied entries since its rows were compared");
            }
            if !machine.can_install()? {
                return refused(
                    "the snapshot is from before a split that this replica has applied",
                );
            }
            machine.install(state.clone())?;
            handle.staging.lock().reset();
            handle.set_applied(state, true);
            Ok(Ok(true))
        });
        let installed = install.await;
        self.base.release();
        self.apply_gate.update(|gate| gate.is_stalled = false);
        self.serve_pending_views().await?;
        installed?
    }

    /// Returns whether a snapshot's sender was heard from in the last `within`, or a snapshot is being
    /// installed.
    pub(crate) fn is_receiving(&self, within: Duration) -> bool {
        let last_active_at = self.staging.lock().last_active_at;
        last_active_at.is_some_and(|at| at.elapsed() < within)
            || self.install_lock.try_lock().is_err()
    }
}

/// Converts an applied state into openraft's types.
pub(crate) fn to_engine_state(
    state: &AppliedState,
) -> Result<(Option<LogId>, StoredMembership), io::Error> {
    let membership =
        codec::decode_membership(state.membership.clone()).map_err(io::Error::other)?;
    Ok((state.position.map(log_id), membership))
}

/// Builds an applied state from a position and openraft's membership.
pub(crate) fn to_applied_state(position: Position, membership: &StoredMembership) -> AppliedState {
    AppliedState { position: Some(position), membership: codec::encode_membership(membership) }
}
