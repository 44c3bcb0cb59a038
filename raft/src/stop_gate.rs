//! Prevents calls into an openraft instance that is stopping.
//!
//! Campaigns, reads and requests from peers can outlive their replica. Without this gate, openraft
//! would log an error for each call that it cannot answer, although nothing has failed.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use openraft::errors::Fatal;
use parking_lot::RecursiveRwLock;

use crate::type_config::TypeConfig;

/// Every call that sends openraft a message passes this gate, which is closed before openraft is shut
/// down. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct StopGate {
    /// Whether the gate is closed. The flag is in a lock so that closing the gate waits for any
    /// call that another thread is polling.
    ///
    /// The lock is recursive because a call may complete a proposal, which then submits the next
    /// one through this gate.
    is_closed: Arc<RecursiveRwLock<bool>>,
}

impl StopGate {
    pub(crate) fn close(&self) {
        *self.is_closed.write() = true;
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.is_closed.read()
    }

    /// Runs `call`. Once the gate is closed, it fails with [`Fatal::Stopped`] instead of polling
    /// `call` again.
    ///
    /// The gate does not need to wake a waiting call: openraft does that when it stops, by dropping
    /// its channels.
    pub(crate) async fn call<T, E: From<Fatal<TypeConfig>>>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut call = pin!(call);
        poll_fn(|context| {
            let is_closed = self.is_closed.read();
            if *is_closed {
                Poll::Ready(Err(Fatal::Stopped.into()))
            } else {
                call.as_mut().poll(context)
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn neither_a_waiting_call_nor_a_new_one_is_polled_after_closing() {
        let gate = StopGate::default();
        let polls = Cell::new(0);
        let unanswered = || {
            poll_fn(|_| {
                polls.set(polls.get() + 1);
                Poll::<Result<(), Fatal<TypeConfig>>>::Pending
            })
        };
        let mut waiting = pin!(gate.call(unanswered()));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        gate.close();
        assert_eq!(waiting.now_or_never(), Some(Err(Fatal::Stopped)));
        assert_eq!(gate.call(unanswered()).now_or_never(), Some(Err(Fatal::Stopped)));
        assert_eq!(polls.get(), 1);
    }
}
