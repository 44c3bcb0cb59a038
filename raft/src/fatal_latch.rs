//! A latch that stores the first fatal error and wakes all tasks that wait for one. Stopping the
//! process is up to those tasks.

use std::{any::Any, panic::AssertUnwindSafe, sync::Arc};

use futures::FutureExt as _;
use tokio::sync::watch;

use crate::FatalError;

/// The first fatal error of a node, shared by all its groups.
#[derive(Clone)]
pub(crate) struct FatalLatch {
    reason: Arc<watch::Sender<Option<FatalError>>>,
}

impl FatalLatch {
    pub(crate) fn new() -> Self {
        Self { reason: Arc::new(watch::Sender::new(None)) }
    }

    /// Logs a fatal error, and stores it if it is the first.
    pub(crate) fn report(&self, fatal: FatalError) {
        tracing::error!(%fatal, "fatal error; this node must stop");
        self.reason.send_if_modified(|reason| {
            let first = reason.is_none();
            if first {
                *reason = Some(fatal);
            }
            first
        });
    }

    /// Wraps `task` so that a panic is reported as a fatal error under `name`. The output is `None`
    /// in that case.
    pub(crate) fn catch_panic<F: Future>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        let latch = self.clone();
        AssertUnwindSafe(task).catch_unwind().map(move |result| {
            let report_panic = |panic: Box<dyn Any + Send>| {
                let error = FatalError::from_panic(&*panic);
                latch.report(FatalError::new(format!("task `{name}` failed: {error}")));
            };
            result.map_err(report_panic).ok()
        })
    }

    /// Waits for the first fatal error.
    pub(crate) async fn wait(&self) -> FatalError {
        let mut reason = self.reason.subscribe();
        loop {
            if let Some(fatal) = reason.borrow_and_update().clone() {
                return fatal;
            }
            if reason.changed().await.is_err() {
                unreachable!("the sender lives as long as this handle");
            }
        }
    }
}
