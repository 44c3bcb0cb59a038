//! Starts a future before it is awaited.
//!
//! A call into openraft first enqueues a message and then waits for the response. Polling it once
//! on the caller's thread enqueues the message immediately, which preserves the order of calls
//! without an intermediate task.

use std::{
    future::Future,
    task::{Context, Poll, Waker},
};

use futures::{FutureExt as _, future::BoxFuture};

/// Polls `future` once and returns a future for its output. `future` makes no further progress
/// until the returned future is awaited.
pub(crate) fn start<F>(future: F) -> BoxFuture<'static, F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    // Disable tokio's cooperative budget: the first poll must get as far as enqueuing the message.
    let mut future = tokio::task::unconstrained(future).boxed();
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => std::future::ready(output).boxed(),
        Poll::Pending => future,
    }
}
