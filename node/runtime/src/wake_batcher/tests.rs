//! Tests that no wake is lost, whichever thread sends it and whatever happens to the dispatcher,
//! and that many cross-thread wakes cost one signal.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::WakeBatcher;

const TIMEOUT: Duration = Duration::from_secs(20);
const TASKS: usize = 64;
const ROUNDS: usize = 200;

/// Sends values from two other threads through wrapped tasks on this runtime, and asserts that all
/// of them arrive.
async fn assert_all_delivered(batcher: &WakeBatcher) {
    let (output_tx, mut output_rx) = mpsc::unbounded_channel();
    let mut senders = Vec::new();
    for _ in 0..TASKS {
        let (sender, mut receiver) = mpsc::channel::<usize>(ROUNDS);
        let output_tx = output_tx.clone();
        tokio::spawn(batcher.wrap(async move {
            while let Some(number) = receiver.recv().await {
                output_tx.send(number).expect("the receiver is alive");
            }
        }));
        senders.push(sender);
    }
    drop(output_tx);
    let halves = [senders.clone(), senders];
    let threads = halves.map(|senders| {
        tokio::task::spawn_blocking(move || {
            for round in 0..ROUNDS / 2 {
                for sender in &senders {
                    sender.try_send(round).expect("the channel has capacity for all rounds");
                }
            }
        })
    });
    let mut count = 0;
    while timeout(TIMEOUT, output_rx.recv()).await.expect("no wake is lost").is_some() {
        count += 1;
    }
    assert_eq!(count, TASKS * ROUNDS / 2 * 2);
    for thread in threads {
        thread.await.expect("the thread finishes");
    }
}

#[tokio::test]
async fn cross_thread_wakes_are_delivered() {
    let batcher = WakeBatcher::default();
    let stop = CancellationToken::new();
    let dispatcher = tokio::spawn(batcher.clone().run_dispatcher(stop.clone()));
    assert_all_delivered(&batcher).await;
    stop.cancel();
    dispatcher.await.expect("the dispatcher stops");
}

#[tokio::test]
async fn wakes_are_delivered_without_a_dispatcher() {
    assert_all_delivered(&WakeBatcher::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dispatcher_does_not_run_on_a_multi_thread_runtime() {
    let batcher = WakeBatcher::default();
    batcher.clone().run_dispatcher(CancellationToken::new()).await;
    assert_all_delivered(&batcher).await;
}

#[tokio::test]
async fn aborted_dispatcher_loses_no_wake() {
    for _ in 0..ROUNDS {
        let batcher = WakeBatcher::default();
        let stop = CancellationToken::new();
        let dispatcher = tokio::spawn(batcher.clone().run_dispatcher(stop.clone()));
        tokio::task::yield_now().await;
        let (send, receive) = oneshot::channel();
        let waiter = tokio::spawn(batcher.wrap(receive));
        tokio::task::yield_now().await;
        let thread = tokio::task::spawn_blocking(move || send.send(()));
        // The abort races with the send.
        dispatcher.abort();
        timeout(TIMEOUT, waiter)
            .await
            .expect("the task is woken")
            .expect("the task finishes")
            .expect("the value is sent");
        thread.await.expect("the thread finishes").expect("the receiver is alive");
    }
}

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn many_cross_thread_wakes_signal_the_dispatcher_once() {
    let batcher = WakeBatcher::default();
    let stop = CancellationToken::new();
    let signals = Arc::new(WakeCounter::default());
    let mut dispatcher = Box::pin(batcher.clone().run_dispatcher(stop));
    let waker = Waker::from(Arc::clone(&signals));
    let mut poll_dispatcher = || dispatcher.as_mut().poll(&mut Context::from_waker(&waker));
    assert_eq!(poll_dispatcher(), Poll::Pending);
    let mut senders = Vec::new();
    let mut woken = Vec::new();
    let mut waiting = Vec::new();
    for _ in 0..TASKS {
        let (send, receive) = oneshot::channel::<()>();
        let task = Arc::new(WakeCounter::default());
        let mut wrapped = Box::pin(batcher.wrap(receive));
        let waker = Waker::from(Arc::clone(&task));
        assert!(wrapped.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        senders.push(send);
        woken.push(task);
        waiting.push(wrapped);
    }
    let sent = tokio::task::spawn_blocking(|| {
        senders.into_iter().for_each(|sender| sender.send(()).expect("the receiver is alive"));
    });
    sent.await.expect("the thread finishes");
    assert_eq!(signals.0.load(Ordering::Relaxed), 1, "only the first wake signals the dispatcher");
    let total_wakes =
        |woken: &[Arc<WakeCounter>]| woken.iter().map(|task| task.0.load(Ordering::Relaxed)).sum();
    let before: usize = total_wakes(&woken);
    assert_eq!(before, 0, "the sending thread wakes no task directly");
    assert_eq!(poll_dispatcher(), Poll::Pending);
    let after: usize = total_wakes(&woken);
    assert_eq!(after, TASKS, "the dispatcher wakes each task once");
}
