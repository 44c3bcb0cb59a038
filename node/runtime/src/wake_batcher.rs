//! Batches cross-thread wakeups, such as those from Raft threads to the tasks of client connections
//! and peer requests.
//!
//! A current-thread runtime is woken through a file descriptor, so each wake from another thread
//! costs a system call, even while the runtime is busy. A log entry with fifty messages would cost
//! about a hundred system calls. This module queues such wakes instead, and only the first wake in
//! the queue signals the runtime. A dispatcher task on that runtime then wakes every queued task.
//! This adds no delay: the dispatcher is scheduled when the task itself would have been.
//!
//! If no dispatcher runs (on a multi-threaded runtime, or when everything shares one thread), a
//! wake goes directly to its task.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio_util::sync::CancellationToken;

/// A value that `thread_token` never returns.
const NO_THREAD: usize = 0;

/// Collects wakes from any thread and delivers them on the dispatcher's thread. Cheap to clone.
#[derive(Clone, Default)]
pub struct WakeBatcher(Arc<WakeQueue>);

#[derive(Default)]
struct WakeQueue {
    /// The `thread_token` of the dispatcher's thread, or `NO_THREAD` if no dispatcher runs.
    dispatcher_thread: AtomicUsize,
    dispatcher: AtomicWaker,
    /// The wakers to call. Each wrapped future appears at most once.
    pending: Mutex<Vec<Arc<BatchingWaker>>>,
}

impl WakeBatcher {
    /// Delivers queued wakes until `stop` is cancelled. It must run on the same thread as the
    /// futures that were passed to `wrap`.
    ///
    /// On a multi-threaded runtime this returns at once, because such a runtime batches wakes
    /// itself.
    pub async fn run_dispatcher(self, stop: CancellationToken) {
        if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
            return;
        }
        let guard = DispatcherGuard(Arc::clone(&self.0));
        guard.0.dispatcher_thread.store(thread_token(), Ordering::Release);
        let dispatch = std::future::poll_fn(|context| {
            // Register before draining, so that a wake queued after the drain causes another poll.
            guard.0.dispatcher.register(context.waker());
            guard.0.wake_all();
            Poll::<()>::Pending
        });
        stop.run_until_cancelled(dispatch).await;
    }

    /// Wraps a future so that its wakes from other threads are batched.
    pub fn wrap<F: Future>(&self, future: F) -> WakeBatched<F> {
        WakeBatched { queue: Arc::clone(&self.0), future: Box::pin(future), proxy: None }
    }
}

/// Delivers all queued wakes when the dispatcher stops or is cancelled.
struct DispatcherGuard(Arc<WakeQueue>);

impl Drop for DispatcherGuard {
    fn drop(&mut self) {
        self.0.dispatcher_thread.store(NO_THREAD, Ordering::Release);
        self.0.wake_all();
    }
}

impl WakeQueue {
    fn enqueue(&self, proxy: &Arc<BatchingWaker>) {
        let mut pending = self.pending.lock();
        // Check for a dispatcher while holding the lock. A dispatcher that stops clears
        // `dispatcher_thread` before it drains the queue for the last time, so no wake can be
        // queued after that drain and get lost.
        if self.dispatcher_thread.load(Ordering::Acquire) == NO_THREAD {
            drop(pending);
            proxy.wake_now();
            return;
        }
        let was_empty = pending.is_empty();
        pending.push(Arc::clone(proxy));
        drop(pending);
        if was_empty {
            self.dispatcher.wake();
        }
    }

    fn wake_all(&self) {
        let pending = std::mem::take(&mut *self.pending.lock());
        pending.iter().for_each(|proxy| proxy.wake_now());
    }
}

/// Stands in for a task's waker and queues the wakes that come from other threads.
struct BatchingWaker {
    queue: Arc<WakeQueue>,
    task: Waker,
    /// Whether this waker is already in the queue.
    queued: AtomicBool,
}

impl BatchingWaker {
    fn wake_now(&self) {
        // Clear the flag before waking the task, so that a wake after the task's next poll is
        // queued again. Use a swap rather than a store, so that the task sees the writes of the
        // threads that found the flag already set.
        self.queued.swap(false, Ordering::AcqRel);
        self.task.wake_by_ref();
    }
}

impl Wake for BatchingWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let dispatcher_thread = self.queue.dispatcher_thread.load(Ordering::Acquire);
        if dispatcher_thread == NO_THREAD || dispatcher_thread == thread_token() {
            self.task.wake_by_ref();
        } else if !self.queued.swap(true, Ordering::AcqRel) {
            self.queue.enqueue(self);
        }
    }
}

/// A future whose cross-thread wakes are batched.
pub struct WakeBatched<F> {
    queue: Arc<WakeQueue>,
    future: Pin<Box<F>>,
    /// The waker that is passed to the inner future in place of the task's own. It is recreated
    /// when the future moves to another task.
    proxy: Option<(Arc<BatchingWaker>, Waker)>,
}

impl<F: Future> Future for WakeBatched<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let (_, waker) = match &mut this.proxy {
            Some(cached) if cached.0.task.will_wake(context.waker()) => cached,
            other => {
                let queue = Arc::clone(&this.queue);
                let task = context.waker().clone();
                let proxy = Arc::new(BatchingWaker { queue, task, queued: AtomicBool::new(false) });
                let waker = Waker::from(Arc::clone(&proxy));
                other.insert((proxy, waker))
            }
        };
        this.future.as_mut().poll(&mut Context::from_waker(waker))
    }
}

/// Returns a value that identifies the current thread: the address of a thread-local.
fn thread_token() -> usize {
    thread_local!(static MARKER: u8 = const { 0 });
    MARKER.with(|marker| std::ptr::from_ref(marker).addr())
}

#[cfg(test)]
mod tests;
