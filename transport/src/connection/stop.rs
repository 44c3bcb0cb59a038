//! The shutdown signal of a frame reader.
//!
//! Each connection has its own child `CancellationToken`. The reader polls it only when there is
//! nothing to read.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A stop signal for one connection. It keeps one future that waits for the signal, so it registers
/// with the token only once. After that, each poll of an idle reader costs one uncontended lock.
pub(crate) struct StopSignal(Option<Pin<Box<WaitForCancellationFutureOwned>>>);

impl std::fmt::Debug for StopSignal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StopSignal")
    }
}

impl StopSignal {
    /// Fires when `parent` is cancelled. Each connection has its own child token to avoid lock
    /// contention.
    pub(crate) fn child_of(parent: &CancellationToken) -> Self {
        Self(Some(Box::pin(parent.child_token().cancelled_owned())))
    }

    /// Never fires. Used by clients, and by callers that watch for shutdown themselves.
    pub(crate) fn never() -> Self {
        Self(None)
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        match &mut self.0 {
            Some(stop) => stop.as_mut().poll(cx) == Poll::Ready(()),
            None => false,
        }
    }
}
