//! Supervision of a node's named, long-running tasks.
//!
//! No task fails silently. If one panics or exits before the node stops, the process terminates
//! with the reason, as it does when a Raft group fails, and the process supervisor restarts it.
//! Only tasks started with [`TaskSet::spawn_finite`] may exit on their own.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use raft::{FatalError, Raft};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// A set of supervised tasks. Dropping it aborts them.
pub struct TaskSet {
    running: JoinSet<()>,
    raft: Raft,
    stop: CancellationToken,
}

impl TaskSet {
    /// Creates an empty set. Task failures are reported to `raft` as fatal errors; tasks are
    /// expected to exit once `stop` is cancelled.
    pub fn new(raft: &Raft, stop: &CancellationToken) -> Self {
        Self { running: JoinSet::new(), raft: raft.clone(), stop: stop.clone() }
    }

    /// Creates a new, empty set of tasks that belongs to the same node as this one.
    pub fn sibling(&self) -> Self {
        Self::new(&self.raft, &self.stop)
    }

    /// Spawns a task that must run until the node stops.
    pub fn spawn_critical(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn(name, Box::pin(task), true);
    }

    /// Spawns a task that never returns, and drops it when the node stops.
    pub fn spawn_until_stopped(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_critical(name, self.until_stopped(task));
    }

    /// Spawns a task that may exit before the node stops. A panic is still fatal.
    pub fn spawn_finite(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn(name, Box::pin(task), false);
    }

    /// Spawns a supervised task. The task is boxed, so that tokio's task harness is compiled only
    /// once instead of once for each type of task.
    fn spawn(&mut self, name: &'static str, task: BoxFuture<'static, ()>, is_critical: bool) {
        let raft = self.raft.clone();
        let stop = self.stop.clone();
        self.running.spawn(self.raft.catch_panic(name, task).map(move |output| {
            if is_critical && output.is_some() && !stop.is_cancelled() {
                raft.report_fatal(FatalError::new(format!(
                    "task `{name}` exited before the node stopped"
                )));
            }
        }));
    }

    /// Makes `task` end when the node stops.
    pub fn until_stopped(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.stop.clone().run_until_cancelled_owned(task.boxed()).map(drop).boxed()
    }

    /// Frees the memory of tasks that have exited.
    pub fn reap(&mut self) {
        while self.running.try_join_next().is_some() {}
    }

    /// Waits for all tasks to exit, and aborts those still running after `timeout`.
    pub async fn join_all(&mut self, timeout: Duration) {
        let joined = async { while self.running.join_next().await.is_some() {} };
        if tokio::time::timeout(timeout, joined).await.is_err() {
            let remaining = self.running.len();
            tracing::warn!(
                remaining,
                "aborting tasks that did not stop within the shutdown timeout"
            );
            self.abort_all().await;
        }
    }

    /// Aborts all tasks and waits until they have stopped.
    pub async fn abort_all(&mut self) {
        self.running.shutdown().await;
    }
}
