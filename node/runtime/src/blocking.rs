//! Runs blocking work, such as disk I/O, on tokio's blocking thread pool and propagates its panics
//! to the caller.

use std::any::Any;
use std::cell::Cell;
use std::panic::resume_unwind;

use tokio::task::{JoinError, spawn_blocking};

use super::cost::{self, CpuStopwatch};

/// The output of a spawned task. Tokio's task harness is compiled once for each type of task and of
/// output, so erasing both types shortens the build.
pub(crate) type AnyOutput = Box<dyn Any + Send>;

pub(crate) fn downcast<T: 'static>(output: AnyOutput) -> T {
    *output.downcast().expect("the caller boxed an output of this type")
}

thread_local! {
    static RUNS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Makes the current thread do its blocking work itself from now on. For nodes in virtual time: a
/// seed cannot control when another thread finishes.
pub fn run_blocking_work_inline() {
    RUNS_INLINE.set(true);
}

/// Runs `work` on the blocking thread pool, at the cost of the current task's payer.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    downcast(blocking_boxed(Box::new(move || Box::new(work()) as AnyOutput)).await)
}

async fn blocking_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> AnyOutput {
    let budget = cost::current_budget();
    let span = tracing::Span::current();
    // The thread itself charges, because it finishes the work even if the caller has gone.
    let charged = move || {
        let stopwatch = CpuStopwatch::start();
        let output = span.in_scope(work);
        budget.inspect(|budget| budget.charge_cpu(stopwatch.finish()));
        output
    };
    blocking_unmetered(charged).await
}

/// Like [`blocking`], for work that has a limit of its own and is charged to nobody.
pub async fn blocking_unmetered<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if RUNS_INLINE.get() {
        // As with a thread, other tasks may run before the work does.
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
            // The runtime is shutting down with the node, and the caller will be dropped too.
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
