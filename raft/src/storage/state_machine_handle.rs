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

use crate::fatal_latch::FatalLatch;
use crate::storage::log_store::SharedLogState;
use crate::storage::pending_views::{PendingViews, StateView, ViewAvailability};
use crate::type_config::{LogId, StoredMembership, log_id};
use crate::{
    AppliedState, CommittedEntry, Error, FatalError, FlushFn, GroupId, NodeId, Position,
    StateMachine, codec,
};

/// A state machine that is poisoned by its first error or panic.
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
        let result = operation(self.machine.as_mut())?;
        self.is_intact = true;
        Ok(result)
    }
}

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
    /// Whether openraft has finished starting. From then on, a requested snapshot needs a view of
    /// the rows.
    running: AtomicBool,
    staging: Mutex<SnapshotStaging>,
    /// Whether the replica is waiting for a snapshot to replace its diverged state.
    resyncing: AtomicBool,
    /// During a resync: the index of a leader's entry that is not known to be committed, and when
    /// it was first seen.
    pub(crate) uncommitted: Mutex<Option<(u64, Instant)>>,
    /// Held while a staged snapshot is installed, and briefly while a new staging starts.
    pub(crate) install_lock: tokio::sync::Mutex<()>,
    /// Requests for views at indexes that are not applied yet.
    pub(crate) pending_views: PendingViews,
}

/// The state of the snapshot that is being staged.
#[derive(Default)]
struct SnapshotStaging {
    /// Identifies the current staging. Operations with an older id fail.
    staging_id: u64,
    /// The sender, the snapshot's last log id, and the number of rows in completed parts.
    progress: Option<(NodeId, LogId, u64)>,
    /// When rows were last staged.
    last_rows_at: Option<Instant>,
}

impl SnapshotStaging {
    /// Invalidates the current staging and returns the new id.
    fn reset(&mut self) -> u64 {
        *self = Self { staging_id: self.staging_id + 1, progress: None, last_rows_at: None };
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
            resyncing: AtomicBool::new(false),
            uncommitted: Mutex::default(),
            install_lock: tokio::sync::Mutex::new(()),
            pending_views: PendingViews::default(),
        });
        let opened =
            handle.with_blocking(move |machine| flusher().and_then(|()| machine.applied_state()));
        let state = opened.await?;
        handle.set_applied(state, true);
        Ok(handle)
    }

    /// Passes the current value of `leader_term` to the state machine, reading it only after the
    /// lock is acquired.
    pub(crate) async fn notify_leader_term(&self, leader_term: &Mutex<Option<u64>>) {
        let mut guarded = self.machine.lock().await;
        let term = *leader_term.lock();
        // `catch_failure` has reported any error.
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

    /// Applies entries, on the current thread until the state machine expects to block or to take
    /// long. Peers declare a node dead whose thread is silent for a fraction of a second.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        entries: Vec<CommittedEntry>,
    ) -> Result<Vec<Vec<Bytes>>, FatalError> {
        let mut guarded = Arc::clone(&self.machine).lock_owned().await;
        if guarded.machine.may_block() {
            return self.run_blocking(move || guarded.with(|machine| machine.apply(entries))).await;
        }
        match self.catch_failure(|| guarded.with(|machine| machine.start_apply(entries)))? {
            Some(outcomes) => Ok(outcomes),
            None => self.run_blocking(move || guarded.with(|machine| machine.finish_apply())).await,
        }
    }

    /// Runs `work` on the blocking pool so that other tasks on this thread can continue. In
    /// simulation it runs inline.
    async fn run_blocking<R: Send + 'static>(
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

    /// Runs `operation` and reports an error or a panic as fatal, so that the process stops instead
    /// of keeping a broken group that looks alive.
    fn catch_failure<R>(
        &self,
        operation: impl FnOnce() -> Result<R, FatalError>,
    ) -> Result<R, FatalError> {
        let result = catch_unwind(AssertUnwindSafe(operation))
            .unwrap_or_else(|panic| Err(FatalError::from_panic(&*panic)));
        result.map_err(|fatal| self.report_fatal(&fatal))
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
    pub(crate) fn set_applied(&self, state: AppliedState, durable: bool) {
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

    /// Returns a view of the applied state. It need not be flushed, because it is committed and the
    /// view causes no purge.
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
            // The requester may have stopped waiting.
            let _ = sender.send(self.view().await?);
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

    /// Waits until the state machine has applied `index`.
    pub(crate) async fn wait_applied(&self, index: u64) {
        let mut applied = self.applied_next.subscribe();
        // This handle owns the sender, so the wait cannot fail.
        let _ = applied.wait_for(|next| *next > index).await;
    }

    /// Starts staging a snapshot, discards any earlier one, and returns the staging id.
    pub(crate) async fn start_staging(self: &Arc<Self>) -> Result<u64, Error> {
        let _guard = self.install_lock.lock().await;
        let staging_id = self.staging.lock().reset();
        self.with_blocking(|machine| machine.begin_install()).await?;
        Ok(staging_id)
    }

    /// Stages rows. Fails if a newer staging has started.
    pub(crate) async fn stage(
        self: &Arc<Self>,
        staging_id: u64,
        rows: Vec<(Bytes, Bytes)>,
    ) -> Result<(), Error> {
        let handle = Arc::clone(self);
        let staged = self.with_blocking(move |machine| match handle.check_staging(staging_id) {
            Ok(()) => {
                handle.staging.lock().last_rows_at = Some(Instant::now());
                machine.stage(rows).map(Ok)
            }
            stale => Ok(stale),
        });
        staged.await?
    }

    /// Fails unless the state machine can install the staged snapshot.
    pub(crate) async fn check_installable(self: &Arc<Self>) -> Result<(), Error> {
        match self.with_blocking(|machine| machine.can_install()).await? {
            true => Ok(()),
            false => Err(Error::Refused("the snapshot is too old for this replica".into())),
        }
    }

    /// Fails unless `staging_id` is the current staging.
    pub(crate) fn check_staging(&self, staging_id: u64) -> Result<(), Error> {
        if self.staging.lock().staging_id == staging_id {
            Ok(())
        } else {
            Err(Error::Refused("a newer snapshot is being received".into()))
        }
    }

    /// Records that a part has ended with `rows` rows staged in total.
    pub(crate) fn pause_staging(&self, staging_id: u64, from: NodeId, last: LogId, rows: u64) {
        let mut staging = self.staging.lock();
        if staging.staging_id == staging_id {
            // Repeated parts may finish out of order.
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

    /// Durably installs the staged snapshot and invalidates its staging id.
    pub(crate) async fn install(self: &Arc<Self>, state: AppliedState) -> Result<(), FatalError> {
        let handle = Arc::clone(self);
        let installed = state.clone();
        let install = self.with_blocking(move |machine| {
            machine.install(installed)?;
            handle.staging.lock().reset();
            Ok(())
        });
        install.await?;
        self.set_applied(state, true);
        self.set_resyncing(false);
        Ok(())
    }

    /// Starts or ends a resync. Installing a snapshot also ends it.
    pub(crate) fn set_resyncing(&self, resyncing: bool) {
        *self.uncommitted.lock() = None;
        self.resyncing.store(resyncing, Ordering::Release);
    }

    pub(crate) fn is_resyncing(&self) -> bool {
        self.resyncing.load(Ordering::Acquire)
    }

    /// Returns whether snapshot rows arrived in the last `within`, or a snapshot is being
    /// installed.
    pub(crate) fn is_receiving(&self, within: Duration) -> bool {
        let last_rows_at = self.staging.lock().last_rows_at;
        last_rows_at.is_some_and(|last_rows_at| last_rows_at.elapsed() < within)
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
