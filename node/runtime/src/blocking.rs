//! Runs blocking work, such as disk I/O, on tokio's blocking thread pool and propagates its panics
//! to the caller.

use std::any::Any;
use std::cell::Cell;
use std::panic::resume_unwind;

use tokio::task::{JoinError, spawn_blocking};

use super::cost::{self, CpuStopwatch};

/// The type-erased output of a spawned task.
///
/// Tokio's task harness is compiled once for each combination of task type and output type, so
/// erasing both types shortens the build.
pub(crate) type AnyOutput = Box<dyn Any + Send>;

pub(crate) fn downcast<T: 'static>(output: AnyOutput) -> T {
    *output.downcast().expect("the caller boxed an output of this type")
}

thread_local! {
    static RUNS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Makes the current thread run blocking work inline from now on.
///
/// This is for simulated nodes in virtual time, because the simulation's seed cannot control when
/// another thread finishes.
pub fn run_blocking_work_inline() {
    RUNS_INLINE.set(true);
}

/// Runs `work` on the blocking thread pool. Its cost is charged to the current task's payer, the
/// party on whose behalf the task runs.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    downcast(blocking_boxed(Box::new(move || Box::new(work()) as AnyOutput)).await)
}

async fn blocking_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> AnyOutput {
    let budget = cost::current_budget();
    let span = tracing::Span::current();
    // The blocking thread charges the cost itself, because it finishes the work even if the
    // caller's future is dropped.
    let charged = move || {
        let stopwatch = CpuStopwatch::start();
        let output = span.in_scope(work);
        budget.inspect(|budget| budget.charge_cpu(stopwatch.finish()));
        output
    };
    blocking_unmetered(charged).await
}

/// Like [`blocking`], but charges the cost to nobody. Use it for work that is already limited in
/// some other way.
pub async fn blocking_unmetered<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if RUNS_INLINE.get() {
        // Spawn a task instead of calling `work` directly, so that other tasks may run first, as
        // they could with a real thread.
        return join_or_unwind(tokio::spawn(async { work() })).await;
    }
    join_or_unwind(spawn_blocking(work)).await
}

/// Awaits a spawned task and resumes its panic, if any. Never completes if the task was cancelled.
pub async fn join_or_unwind<T>(work: impl Future<Output = Result<T, JoinError>>) -> T {
    match work.await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            // The task was cancelled, which means that the runtime is shutting down with the node.
            // The caller will be dropped too, so just wait.
            Err(_) => std::future::pending().await,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_propagates_to_the_caller() {
        assert_eq!(blocking(|| 1).await, 1);
        let task = tokio::spawn(blocking(|| -> u8 { panic!("the disk is made of cheese") }));
        let panic = task.await.expect_err("the panic propagates").into_panic();
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"the disk is made of cheese"));
    }
}
