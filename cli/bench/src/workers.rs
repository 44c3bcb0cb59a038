//! Worker threads of a benchmark.
//!
//! Each thread runs its connections on its own single-threaded runtime, so there is no thread hop
//! between a response and the next send.

use std::{rc::Rc, sync::mpsc, thread::JoinHandle};

use common::exit::Failure;
use tokio::{sync::watch, task::LocalSet};
use transport::FrameReader;

use super::{
    driver::{self, ClientSlot, ConnectError, WorkerState},
    stats::MeasurementWindow,
};

/// Connections that one thread opens concurrently.
const DIAL_CONCURRENCY: usize = 16;

/// Delivers the measurement window to every thread once all connections are open.
pub(super) type StartSignal = watch::Receiver<Option<MeasurementWindow>>;

/// What the connections of one worker thread do during a benchmark.
pub(super) trait Workload: Send + 'static {
    /// The statistics that a thread returns when it ends.
    type Tally: Send + 'static;

    /// Creates the state that the thread's connections share. Called on that thread.
    fn create_state(&self) -> WorkerState;
    /// Runs one connection until the window ends.
    fn drive(
        state: Rc<WorkerState>,
        slot: ClientSlot,
        conn: transport::FramedConnection,
        window: MeasurementWindow,
    ) -> impl Future<Output = ()>;
    fn finish(state: WorkerState) -> Self::Tally;
}

/// The worker threads of one benchmark run.
pub(super) struct WorkerPool<T> {
    threads: Vec<JoinHandle<Result<T, ConnectError>>>,
    ready: mpsc::Receiver<()>,
    start_tx: watch::Sender<Option<MeasurementWindow>>,
}

impl<T: Send + 'static> WorkerPool<T> {
    /// Spawns one thread per element of `parts`. Each starts by opening its connections.
    #[expect(clippy::disallowed_methods, reason = "a benchmark generates load from real threads")]
    pub(super) fn start<W: Workload<Tally = T>>(
        parts: Vec<(W, Vec<ClientSlot>)>,
    ) -> Result<Self, Failure> {
        let (start_tx, start_rx) = watch::channel(None);
        let (ready_tx, ready) = mpsc::channel();
        let mut threads = Vec::new();
        for (workload, slots) in parts {
            let start_rx = start_rx.clone();
            let ready = ready_tx.clone();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|e| Failure::internal(format!("cannot start a worker thread: {e}")))?;
            threads.push(std::thread::spawn(move || {
                runtime.block_on(
                    LocalSet::new().run_until(run_worker(workload, slots, start_rx, ready)),
                )
            }));
        }
        Ok(WorkerPool { threads, ready, start_tx })
    }

    /// Blocks until all connections are open. Fails if any of them cannot be opened.
    pub(super) fn wait_until_connected(self) -> Result<Self, Failure> {
        // A thread that cannot connect exits and drops its `ready` sender, so `recv` fails instead
        // of blocking forever.
        if self.threads.iter().all(|_| self.ready.recv().is_ok()) {
            return Ok(self);
        }
        let WorkerPool { threads, start_tx, .. } = self;
        drop(start_tx);
        let failed = threads.into_iter().find_map(|thread| join_worker(thread).err());
        Err(failed.unwrap_or_else(|| Failure::internal("a worker thread exited early")))
    }

    /// Starts the workload on all connections.
    pub(super) fn start_load(&self, window: MeasurementWindow) {
        self.start_tx.send_replace(Some(window));
    }

    /// Blocks until all threads have ended, and returns their statistics.
    pub(super) fn join(self) -> Result<Vec<T>, Failure> {
        self.threads.into_iter().map(join_worker).collect()
    }
}

fn join_worker<T>(thread: JoinHandle<Result<T, ConnectError>>) -> Result<T, Failure> {
    match thread.join() {
        Ok(output) => output.map_err(Failure::unavailable),
        Err(_) => Err(Failure::internal("a worker thread panicked")),
    }
}

async fn run_worker<W: Workload>(
    workload: W,
    slots: Vec<ClientSlot>,
    start_rx: StartSignal,
    ready: mpsc::Sender<()>,
) -> Result<W::Tally, ConnectError> {
    use futures::{StreamExt as _, TryStreamExt as _};
    let state = Rc::new(workload.create_state());
    let dialled: Result<Vec<_>, ConnectError> = futures::stream::iter(slots)
        .map(|slot| {
            let state = state.clone();
            let start_rx = start_rx.clone();
            async move {
                let mut conn = driver::connect(&state, &slot.account, slot.account.node).await?;
                Ok(tokio::task::spawn_local(async move {
                    if let Some(window) = wait_for_start(&mut conn.reader, start_rx).await {
                        W::drive(state, slot, conn, window).await;
                    }
                }))
            }
        })
        .buffered(DIAL_CONCURRENCY)
        .try_collect()
        .await;
    let tasks = dialled?;
    // Report that all of this thread's connections are open. A send error can be ignored: the
    // channel is closed only if the benchmark has already failed.
    let _ = ready.send(());
    drop(ready);
    for task in tasks {
        task.await.expect("connection tasks neither panic nor get aborted");
    }
    Ok(W::finish(unwrap_state(state)))
}

/// Waits for the start signal. Returns `None` if another connection could not be opened.
///
/// While it waits, this keeps reading from the connection so that pings are answered. The node
/// closes a connection that answers no ping for five seconds, and opening thousands of connections
/// takes longer than that.
async fn wait_for_start(
    reader: &mut FrameReader,
    mut start_rx: StartSignal,
) -> Option<MeasurementWindow> {
    let drain = async {
        while let Ok(Some(_)) = reader.next().await {}
        // The connection has closed. Keep waiting for the start signal: the workload will then
        // notice the closed connection and count it.
        std::future::pending().await
    };
    tokio::select! {
        biased;
        window = start_rx.wait_for(Option::is_some) => *window.ok()?,
        never = drain => never,
    }
}

fn unwrap_state(state: Rc<WorkerState>) -> WorkerState {
    Rc::into_inner(state).expect("all tasks that shared the state have ended")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connection_is_read_while_waiting_for_start() {
        let (mut node, mut conn) = transport::memory_connection();
        let (start_tx, start_rx) = watch::channel(None);
        let dials = async {
            node.writer.send(&mut ["early".into()].into()).await.expect("the connection is open");
            tokio::time::sleep(Duration::from_secs(9)).await;
            start_tx
                .send_replace(Some(MeasurementWindow::starting_in(Duration::ZERO, Duration::ZERO)));
        };
        let (window, ()) = tokio::join!(wait_for_start(&mut conn.reader, start_rx), dials);
        assert!(window.is_some() && conn.reader.try_next().is_none());
    }
}
