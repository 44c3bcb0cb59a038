//! Sends the text of unfinished messages to the members' sessions on all nodes.
//!
//! Like a typing indicator, a partial message is never stored or retried. Each carries the whole
//! text so far, so any later one makes up for one that was dropped.

use std::sync::Arc;
use std::time::Duration;

use proto::{Problem, ProblemCode};
use tokio::sync::Semaphore;

use super::fanout::PartialMessage;
use super::presence::RemotePresence;
use super::typing::TypingNotifier;

/// Most partial messages on their way from this node to the others. They share a peer connection
/// with forwarded commands, and this many of the largest take 8 MiB.
const IN_FLIGHT_MAX: usize = 128;
/// Retry delay suggested at that limit.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Broadcasts the partial messages that this node receives from clients.
pub(crate) struct PartialBroadcaster {
    local: TypingNotifier,
    other_nodes: Arc<dyn RemotePresence>,
    in_flight: Semaphore,
}

impl PartialBroadcaster {
    pub(crate) fn new(local: TypingNotifier, other_nodes: Arc<dyn RemotePresence>) -> Self {
        Self { local, other_nodes, in_flight: Semaphore::new(IN_FLIGHT_MAX) }
    }

    /// Returns once every reachable node has the text, so that a client that waits for each
    /// response has its texts delivered in order.
    ///
    /// # Errors
    /// `overloaded` if too many are in flight; another problem if the members cannot be read.
    pub(crate) async fn broadcast(&self, partial: PartialMessage) -> Result<(), Problem> {
        let _permit = self.in_flight.try_acquire().map_err(|_| {
            let detail = "too many partial messages are in flight; send this or a later text again";
            Problem::new(ProblemCode::Overloaded, detail).with_retry_after(RETRY_AFTER)
        })?;
        let recipients = self.local.recipients(partial.conversation, &partial.user).await?;
        let sent = self.other_nodes.broadcast_partial(&partial, &recipients);
        self.local.notify_partial(partial, &recipients);
        sent.await;
        Ok(())
    }
}
