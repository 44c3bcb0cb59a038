//! Sends partial messages, the text of messages that are still being written, to the members'
//! sessions on all nodes.
//!
//! Like a typing indicator, a partial message is never stored or retried. Each one carries the
//! whole text so far, so if one is dropped, the next one supplies the missing text.

use std::sync::Arc;
use std::time::Duration;

use proto::Problem;
use runtime::pool::FairPool;

use super::fanout::PartialMessage;
use super::presence::RemotePresence;
use super::typing::TypingNotifier;

/// Maximum number of partial messages in flight from this node to other nodes.
///
/// The limit is needed because they share a peer connection with forwarded commands. At the maximum
/// message size, this many partial messages take 8 MiB.
const IN_FLIGHT_MAX: usize = 128;
/// How long a partial message may wait when `IN_FLIGHT_MAX` messages are already in flight. After a
/// longer wait, its text would be of little use.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);

/// Broadcasts the partial messages that this node receives from clients.
pub struct PartialBroadcaster {
    local: TypingNotifier,
    other_nodes: Arc<dyn RemotePresence>,
    in_flight: FairPool,
}

impl PartialBroadcaster {
    /// Creates a broadcaster for the sessions of this node and of the others.
    pub fn new(local: TypingNotifier, other_nodes: Arc<dyn RemotePresence>) -> Self {
        Self { local, other_nodes, in_flight: FairPool::new("partial messages", IN_FLIGHT_MAX) }
    }

    /// Sends `partial` to the recipients, and returns once their nodes have received it.
    ///
    /// Because this call waits, a client's partial messages are delivered in order, provided that
    /// the client waits for each response before it sends more text.
    ///
    /// # Errors
    /// As [`FairPool::acquire`] if too many partial messages are in flight. Also fails if the
    /// members cannot be read.
    pub async fn broadcast(&self, partial: PartialMessage) -> Result<(), Problem> {
        let _permit = self.in_flight.acquire(&partial.user, QUEUE_TIMEOUT).await?;
        let recipients = self.local.recipients(partial.conversation, &partial.user).await?;
        let sent = self.other_nodes.send_partial(&partial, &recipients);
        self.local.notify_partial(partial, &recipients);
        sent.await;
        Ok(())
    }
}
