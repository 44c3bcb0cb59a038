//! The threads on which the client runs, and the cancellation of calls.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use synod_client::messenger::SynodError;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// With two threads, one can decrypt messages or compute list diffs while the other serves the
/// connection.
const WORKER_THREADS: usize = 2;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The runtime and a handle to it. [`shut_down`] takes the runtime out, but the handle remains.
static RUNTIME: LazyLock<(Handle, Mutex<Option<Runtime>>)> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(WORKER_THREADS).thread_name("synod").enable_all();
    let runtime = builder.build().expect("the system can start two threads");
    (runtime.handle().clone(), Mutex::new(Some(runtime)))
});

/// Runs a call on the library's threads, so that it never occupies the thread of a user interface.
///
/// Dropping the future cancels the call. The future is dropped when a coroutine or an asyncio task
/// is cancelled.
pub(crate) async fn run<T: Send + 'static>(call: impl Future<Output = T> + Send + 'static) -> T {
    match AbortOnDropHandle::new(RUNTIME.0.spawn(Box::pin(call))).await {
        Ok(output) => output,
        // Resume the panic here, so that UniFFI turns it into an exception.
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime has been shut down, which means that the process is exiting. Never return.
        Err(_) => std::future::pending().await,
    }
}

/// Stops the library's threads permanently. Applications do not need to call this.
///
/// The Python package calls it at exit, because a thread that calls into an interpreter which is
/// shutting down aborts the process.
#[uniffi::export]
pub fn shut_down() {
    let runtime = RUNTIME.1.lock().ok().and_then(|mut runtime| runtime.take());
    if let Some(runtime) = runtime {
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    }
}

/// A token that cancels every call to which it was passed. Only Swift needs it, because the library
/// is not told when a Swift task is cancelled. See `withCancellation`.
#[derive(Default, uniffi::Object)]
pub struct Cancellation(CancellationToken);

#[uniffi::export]
impl Cancellation {
    /// Creates a `Cancellation` that has not been cancelled yet.
    #[uniffi::constructor]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the calls that were given this object fail with `Cancelled`.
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
