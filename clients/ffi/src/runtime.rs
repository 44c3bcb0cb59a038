//! The threads on which the client runs, and the cancellation of calls.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use synod_client::messenger::SynodError;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// One thread can decrypt or diff while the other serves the connection.
const WORKER_THREADS: usize = 2;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The runtime, until [`shut_down`] takes it, and a handle that outlasts it.
static RUNTIME: LazyLock<(Handle, Mutex<Option<Runtime>>)> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(WORKER_THREADS).thread_name("synod").enable_all();
    let runtime = builder.build().expect("the system can start two threads");
    (runtime.handle().clone(), Mutex::new(Some(runtime)))
});

/// Runs a call on the library's threads, so that it never occupies the thread of a user interface.
/// Dropping the future cancels the call, which is what a cancelled coroutine or asyncio task does.
pub(crate) async fn run<T: Send + 'static>(call: impl Future<Output = T> + Send + 'static) -> T {
    match AbortOnDropHandle::new(RUNTIME.0.spawn(Box::pin(call))).await {
        Ok(output) => output,
        // UniFFI turns it into an exception.
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The process is exiting.
        Err(_) => std::future::pending().await,
    }
}

/// Ends the library's threads, for good. Python calls it at exit, because a thread that calls into an
/// interpreter which is shutting down aborts the process. Applications do not need it.
#[uniffi::export]
pub fn shut_down() {
    let runtime = RUNTIME.1.lock().ok().and_then(|mut runtime| runtime.take());
    if let Some(runtime) = runtime {
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    }
}

/// Cancels the calls that it is passed to. Only Swift needs it, where cancelling a task does not reach
/// the library; see `withCancellation`.
#[derive(Default, uniffi::Object)]
pub struct Cancellation(CancellationToken);

#[uniffi::export]
impl Cancellation {
    /// Creates one that is not cancelled.
    #[uniffi::constructor]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes those calls fail with `Cancelled`.
    pub fn cancel(&self) {
        self.0.cancel();
    }
}

impl Cancellation {
    pub(crate) async fn guard<T>(
        cancellation: Option<Arc<Self>>,
        call: impl Future<Output = Result<T, SynodError>>,
    ) -> Result<T, SynodError> {
        let token = cancellation.map(|it| it.0.clone()).unwrap_or_default();
        token.run_until_cancelled(call).await.unwrap_or(Err(SynodError::Cancelled))
    }
}
