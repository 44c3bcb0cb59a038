//! Asks individual connections to move to another node, in order to balance connections across the
//! nodes.
//!
//! The connections wait in a queue, so a request wakes only one of them: the oldest that has not
//! been asked yet. A client that has just arrived is thus the last to be asked to move again, and a
//! client that ignores the request is not asked a second time.

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The queue of the connections that can be asked to move.
#[derive(Default)]
pub(crate) struct MoveRequests {
    queue: Notify,
    /// The client address (`host:port`) of the node that the latest request asked a connection to
    /// move to.
    destination: Mutex<String>,
}

impl MoveRequests {
    /// Asks one connection to move to `destination`. Wakes the first connection in the queue or, if
    /// the queue is empty, the next one that joins it.
    pub(crate) fn ask_one(&self, destination: String) {
        *self.destination.lock() = destination;
        self.queue.notify_one();
    }

    /// Puts the calling connection in the queue, and waits until it is asked to move. Returns the
    /// client address of the node to move to.
    pub(crate) async fn wait(&self) -> String {
        self.queue.notified().await;
        self.destination.lock().clone()
    }
}
