//! The runtimes on which groups run: either dedicated single-threaded runtimes, with each group
//! pinned to one, or the caller's runtime.
//!
//! In measurements, pinning gave 1.3 to 1.9 times the throughput of a shared thread pool, because
//! thread-local wakeups let batches form naturally.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

use crate::proposal::dispatcher::Dispatcher;
use crate::storage::flush_notifier::FlushNotifier;
use crate::{Error, FatalError, GroupId, ThreadingMode};

pub(crate) struct GroupRuntimes {
    /// Each runtime with the flush notifier and the dispatcher for its groups.
    runtimes: Vec<(Handle, FlushNotifier, Dispatcher)>,
    workers: Mutex<Vec<WorkerThread>>,
    /// For each shard's group, the index of its runtime in `runtimes`. The metadata group has
    /// little work, and always uses the first runtime.
    assigned: Mutex<BTreeMap<GroupId, usize>>,
}

/// A dedicated thread. It exits when `stop` is signalled or dropped, and then signals `exited`.
struct WorkerThread {
    stop: oneshot::Sender<()>,
    exited: oneshot::Receiver<()>,
}

impl GroupRuntimes {
    /// Starts the dedicated threads or adopts the current runtime.
    pub(crate) fn start(mode: ThreadingMode) -> Result<Self, Error> {
        let count = match mode {
            ThreadingMode::Dedicated(count) => count,
            ThreadingMode::Shared | ThreadingMode::Simulation => {
                let handle = Handle::try_current().map_err(|e| {
                    Error::NotReady(format!("no runtime to run the groups on: {e}"))
                })?;
                let flush_notifier = if mode == ThreadingMode::Shared {
                    FlushNotifier::start(&handle)
                } else {
                    FlushNotifier::default()
                };
                let dispatcher = Dispatcher::start(&handle);
                return Ok(Self {
                    runtimes: vec![(handle, flush_notifier, dispatcher)],
                    workers: Mutex::default(),
                    assigned: Mutex::default(),
                });
            }
        };
        let mut runtimes = Vec::with_capacity(count);
        let mut workers = Vec::with_capacity(count);
        for number in 0..count {
            let (handle, worker) = spawn_worker(number)?;
            let flush_notifier = FlushNotifier::start(&handle);
            let dispatcher = Dispatcher::start(&handle);
            runtimes.push((handle, flush_notifier, dispatcher));
            workers.push(worker);
        }
        Ok(Self { runtimes, workers: Mutex::new(workers), assigned: Mutex::default() })
    }

    /// Pins `group` to the runtime with the fewest shards, so that a shard that was split off gets
    /// an idle thread if there is one.
    pub(crate) fn assign(&self, group: GroupId) -> Handle {
        if !group.is_meta() {
            let mut assigned = self.assigned.lock();
            assigned.remove(&group);
            let shards_on = |index: &usize| assigned.values().filter(|it| *it == index).count();
            let index = (0..self.runtimes.len()).rev().min_by_key(shards_on).unwrap_or(0);
            assigned.insert(group, index);
        }
        self.entry_for(group).0.clone()
    }

    /// Records that `group` has stopped.
    pub(crate) fn release(&self, group: GroupId) {
        self.assigned.lock().remove(&group);
    }

    pub(crate) fn flush_notifier(&self, group: GroupId) -> FlushNotifier {
        self.entry_for(group).1.clone()
    }

    pub(crate) fn dispatcher(&self, group: GroupId) -> &Dispatcher {
        &self.entry_for(group).2
    }

    fn entry_for(&self, group: GroupId) -> &(Handle, FlushNotifier, Dispatcher) {
        &self.runtimes[self.assigned.lock().get(&group).copied().unwrap_or(0)]
    }

    /// Returns the runtime for tasks that serve all groups.
    pub(crate) fn maintenance_runtime(&self) -> Handle {
        self.runtimes[0].0.clone()
    }

    /// Stops the dedicated threads and waits for them to exit.
    pub(crate) async fn shutdown(&self) {
        let workers = std::mem::take(&mut *self.workers.lock());
        for worker in workers {
            // The thread may have exited already.
            let _ = worker.stop.send(());
            let _ = worker.exited.await;
        }
    }
}

/// Spawns an OS thread that runs a single-threaded runtime.
#[allow(
    clippy::disallowed_methods,
    reason = "the one place in this crate that spawns threads for groups"
)]
fn spawn_worker(number: usize) -> Result<(Handle, WorkerThread), Error> {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .build()
        .map_err(|e| FatalError::new(format!("cannot build a runtime: {e}")))?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel::<()>();
    let (exit_tx, exited) = oneshot::channel();
    std::thread::Builder::new()
        .name(format!("raft-{number}"))
        .spawn(move || {
            // An error means that the sender was dropped, which stops the thread as well.
            let _ = runtime.block_on(stopped);
            drop(runtime);
            let _ = exit_tx.send(());
        })
        .map_err(|e| FatalError::new(format!("cannot start a thread: {e}")))?;
    Ok((handle, WorkerThread { stop, exited }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shards_share_no_thread_while_one_is_idle() {
        let threads = GroupRuntimes::start(ThreadingMode::Dedicated(3)).expect("threads start");
        [0, 1, 4, 7].into_iter().for_each(|group| drop(threads.assign(GroupId(group))));
        threads.release(GroupId(4));
        threads.assign(GroupId(10));
        assert_eq!(Vec::from_iter(threads.assigned.lock().values().copied()), [2, 0, 1]);
        threads.shutdown().await;
    }
}
