//! Tracks the messages that a connection has proposed and whose outcome is still pending.
//!
//! A connection may be notified that a message was applied before it gets the outcome of its own
//! proposal. It uses this set to recognise such a message as its own, and does not echo it back to
//! the sender.

use std::collections::{BTreeMap, VecDeque};

use chat::{ConversationId, MessageId};
use tokio::time::Instant;

use super::protocol::Ticket;

/// Limit on a session's unanswered messages. At the limit no further frames are read, so a client
/// that sends faster than a quorum can write gets backpressure.
pub(crate) const SENDS_IN_FLIGHT_MAX: usize = 256;
/// The maximum number of messages with an unknown outcome that a connection remembers. Such a
/// message may still be committed later.
const UNKNOWN_MAX: usize = SENDS_IN_FLIGHT_MAX;

/// A message whose outcome is pending.
#[derive(Debug)]
pub(crate) struct PendingSend {
    pub(crate) tag: u64,
    pub(crate) conversation: ConversationId,
    pub(crate) message_id: MessageId,
    pub(crate) received_at: Instant,
}

/// The pending messages of one connection.
#[derive(Debug, Default)]
pub(crate) struct PendingSends {
    in_flight: BTreeMap<Ticket, PendingSend>,
    /// Messages with an unknown outcome, oldest first.
    unknown: VecDeque<(ConversationId, MessageId)>,
}

impl PendingSends {
    pub(crate) fn has_capacity(&self) -> bool {
        self.in_flight.len() < SENDS_IN_FLIGHT_MAX
    }

    pub(crate) fn start(&mut self, ticket: Ticket, pending: PendingSend) {
        let before = self.in_flight.insert(ticket, pending);
        assert!(before.is_none(), "tickets are unique within a session");
    }

    /// Whether `ticket` belongs to a pending message.
    pub(crate) fn contains(&self, ticket: Ticket) -> bool {
        self.in_flight.contains_key(&ticket)
    }

    pub(crate) fn get(&self, ticket: Ticket) -> Option<&PendingSend> {
        self.in_flight.get(&ticket)
    }

    /// Removes and returns a message whose result has arrived.
    ///
    /// If `definite` is false, the message may still be committed. It is then remembered as a
    /// message with an unknown outcome.
    pub(crate) fn complete(&mut self, ticket: Ticket, definite: bool) -> Option<PendingSend> {
        let pending = self.in_flight.remove(&ticket)?;
        if !definite {
            if self.unknown.len() == UNKNOWN_MAX {
                self.unknown.pop_front();
            }
            self.unknown.push_back((pending.conversation, pending.message_id.clone()));
        }
        Some(pending)
    }

    /// Whether this connection sent the message and its outcome is pending or unknown.
    pub(crate) fn is_unresolved(
        &self,
        conversation: ConversationId,
        message_id: &MessageId,
    ) -> bool {
        let is_match =
            |other: ConversationId, id: &MessageId| other == conversation && id == message_id;
        self.in_flight.values().any(|pending| is_match(pending.conversation, &pending.message_id))
            || self.unknown.iter().any(|(other, id)| is_match(*other, id))
    }
}
