//! A low-priority runtime for client requests other than messages, so that they do not delay
//! message delivery. A client that sends many such requests gets the CPU time that is left over.
//!
//! This is an adapter to OS threads. Without a runtime (in the simulator and in unrelated tests),
//! work runs inline on the caller's task.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::stream::unfold;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, Span};

use crate::blocking::{AnyOutput, downcast, join_or_unwind};
use crate::cost;

/// How much higher the nice value of background threads is. On a contended core they still get
/// about a quarter of the time, so a node that is busy with messages keeps answering requests.
const NICE_INCREMENT: i32 = 5;
/// How long shutdown waits for work in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the background runtime. Cheap to clone. The default value runs work inline.
#[derive(Clone, Default)]
pub struct BackgroundRuntime(Option<Arc<RuntimeState>>);

struct RuntimeState {
    handle: Handle,
    /// `None` after shutdown.
    runtime: Mutex<Option<Runtime>>,
}

impl BackgroundRuntime {
    /// Starts as many worker threads as the caller's runtime has. Falls back to running work inline
    /// if that fails.
    pub fn start() -> Self {
        // Compute the absolute nice value once, instead of adding the increment in each new thread.
        // A thread inherits the priority of its parent, which may already be a background thread.
        let nice = getpriority_process(None).unwrap_or_default() + NICE_INCREMENT;
        let built = Builder::new_multi_thread()
            .worker_threads(Handle::current().metrics().num_workers())
            .thread_name("background")
            .on_thread_start(move || {
                // If this is not permitted, the thread keeps the normal priority.
                let _ = setpriority_process(None, nice);
            })
            .enable_all()
            .build();
        match built {
            Ok(runtime) => {
                let handle = runtime.handle().clone();
                Self(Some(Arc::new(RuntimeState { handle, runtime: Mutex::new(Some(runtime)) })))
            }
            Err(error) => {
                tracing::warn!(%error, "cannot start the background runtime: requests will share threads with \
                     messages");
                Self::default()
            }
        }
    }

    /// Returns a handle for spawning tasks, or `None` if work runs inline.
    pub fn handle(&self) -> Option<Handle> {
        self.0.as_ref().map(|state| state.handle.clone())
    }

    /// Runs `work` on the background runtime. Blocking tasks that it spawns also get the low
    /// priority. Dropping the future cancels the work.
    ///
    /// The cost of the work is charged to the current task's payer, the party on whose behalf the
    /// task runs.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let Some(state) = &self.0 else { return work.await };
        downcast(run_on(&state.handle, boxed(work)).await)
    }

    /// Wraps a streaming body, such as a file, so that each chunk is produced on the background
    /// runtime. Returns a body of known size unchanged.
    fn wrap_body(&self, body: Body) -> Body {
        if body.size_hint().exact().is_some() {
            return body;
        }
        let background = self.clone();
        let span = Span::current();
        let chunks = unfold(body.into_data_stream(), move |mut stream| {
            let background = background.clone();
            async move {
                let (chunk, stream) =
                    background.run(async move { (stream.next().await, stream) }).await;
                Some((chunk?, stream))
            }
            .instrument(span.clone())
        });
        Body::from_stream(chunks)
    }

    /// Stops the runtime and waits for its threads to release their resources.
    pub async fn shutdown(&self) {
        let runtime = self.0.as_ref().and_then(|state| state.runtime.lock().take());
        if let Some(runtime) = runtime {
            // `shutdown_timeout` blocks, which an async task must not do.
            let _ = spawn_blocking(move || runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)).await;
        }
    }
}

impl Drop for RuntimeState {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}

/// Middleware that handles the request on the background runtime.
pub async fn run_in_background(
    State(background): State<BackgroundRuntime>,
    request: Request,
    next: Next,
) -> Response {
    background.run(next.run(request)).await.map(|body| background.wrap_body(body))
}

/// Middleware that moves an urgent request off the background runtime and handles it on the given
/// one.
pub async fn run_in_foreground(
    State(foreground): State<Handle>,
    request: Request,
    next: Next,
) -> Response {
    downcast(run_on(&foreground, boxed(next.run(request))).await)
}

fn boxed<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, AnyOutput> {
    Box::pin(work.map(|output| Box::new(output) as AnyOutput))
}

/// Runs `work` as a task of `runtime`, in the current span. Its cost is charged to the current
/// task's payer.
async fn run_on(runtime: &Handle, work: BoxFuture<'static, AnyOutput>) -> AnyOutput {
    let work = cost::metered(cost::current_budget(), work).in_current_span();
    join_or_unwind(AbortOnDropHandle::new(runtime.spawn(work))).await
}

/// Runs long CPU-bound `work` on half of the cores that this thread may use, so that the other
/// cores stay free for messages.
///
/// A low priority alone would not keep the work from delaying messages. If a core has just started
/// running something, a thread that wakes up on that core must wait for the next scheduler tick,
/// whatever its priority. Handling one message wakes about a dozen threads, and each of them could
/// hit such a wait.
pub fn run_on_half_of_cores<T>(work: impl FnOnce() -> T) -> T {
    let all = sched_getaffinity(None);
    // If setting the affinity is not permitted, the work runs on any core.
    if let Ok(all) = &all {
        let _ = sched_setaffinity(None, &upper_half(all));
    }
    let result = work();
    if let Ok(all) = &all {
        let _ = sched_setaffinity(None, all);
    }
    result
}

/// Returns the upper half of the cores in `all`, but at least one core.
fn upper_half(all: &CpuSet) -> CpuSet {
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| all.is_set(*core)).collect();
    let mut upper = CpuSet::new();
    let count = (cores.len() / 2).max(1);
    cores.iter().rev().take(count).for_each(|core| upper.set(*core));
    upper
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::Router;
    use axum::body::to_bytes;
    use axum::http::Request;
    use axum::middleware::from_fn_with_state;
    use axum::routing::get;
    use futures::stream::once;
    use tokio::sync::oneshot;
    use tower::ServiceExt as _;

    use super::*;

    fn nice() -> i32 {
        getpriority_process(None).expect("a thread may read its own priority")
    }

    #[tokio::test]
    async fn handlers_blocking_tasks_and_bodies_run_at_low_priority() {
        let background = BackgroundRuntime::start();
        let background_nice = (nice() + NICE_INCREMENT).min(19);
        let password =
            async || spawn_blocking(nice).await.expect("the blocking task completes").to_string();
        let file = async || {
            let chunk = async { Ok::<_, Infallible>(nice().to_string()) };
            Body::from_stream(once(chunk))
        };
        let routes = Router::new().route("/", get(async || nice().to_string()));
        let routes = routes.route("/password", get(password)).route("/file", get(file));
        let background_routes =
            routes.clone().layer(from_fn_with_state(background.clone(), run_in_background));
        for (routes, expected) in [(background_routes, background_nice), (routes, nice())] {
            for path in ["/", "/password", "/file"] {
                let request = Request::builder().uri(path).body(Body::empty());
                let response = routes.clone().oneshot(request.expect("a request")).await;
                let body = to_bytes(response.expect("infallible").into_body(), 100).await;
                assert_eq!(body.expect("a number"), expected.to_string(), "{path}");
            }
        }
        background.shutdown().await;
    }

    #[tokio::test]
    async fn foreground_middleware_restores_normal_priority() {
        let background = BackgroundRuntime::start();
        let foreground = from_fn_with_state(Handle::current(), run_in_foreground);
        let routes = Router::new().route("/", get(async || nice().to_string())).layer(foreground);
        let request = Request::builder().uri("/").body(Body::empty()).expect("a request");
        let response = background.run(routes.oneshot(request)).await;
        let body = to_bytes(response.expect("infallible").into_body(), 100).await;
        assert_eq!(body.expect("a number"), nice().to_string());
        background.shutdown().await;
    }

    #[test]
    fn cpu_bound_work_is_pinned_to_half_of_the_cores() {
        let cores = || sched_getaffinity(None).expect("a thread may read its own affinity");
        let all = cores();
        let pinned = run_on_half_of_cores(cores);
        assert_eq!(pinned.count(), (all.count() / 2).max(1));
        assert!((0..CpuSet::MAX_CPU).all(|core| all.is_set(core) || !pinned.is_set(core)));
        assert_eq!(cores(), all, "the affinity is restored afterwards");
    }

    #[tokio::test]
    async fn dropping_the_future_cancels_the_work() {
        for background in [BackgroundRuntime::start(), BackgroundRuntime::default()] {
            let (sender, receiver) = oneshot::channel::<()>();
            let work = background.run(async move {
                let _sender = sender;
                std::future::pending::<()>().await;
            });
            assert!(work.now_or_never().is_none());
            assert!(receiver.await.is_err(), "the work was dropped with its future");
        }
    }
}
