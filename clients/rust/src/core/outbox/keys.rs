//! Outbox operations for end-to-end encryption: sending a handshake ahead of other messages,
//! resuming queues that were waiting for keys, and dropping edits and reactions.

use std::collections::{BTreeMap, BTreeSet};

use chat::{CanonicalId, ConversationId};
use proto::frame::{SendRequest, SendTarget};
use proto::frames::Problem;

use super::queue::{PendingSend, SendQueue, SendState};
use super::{Completion, Outbox, Ticket};
use crate::SendError;

impl Outbox {
    /// Queues a handshake ahead of all application messages of the conversation.
    pub(in crate::core) fn push_front(
        &mut self,
        ticket: Ticket,
        conversation: ConversationId,
        request: SendRequest,
    ) {
        let previous = self.tickets.insert(ticket, (conversation, None));
        assert!(previous.is_none(), "tickets are unique");
        let queue = self.queues.entry(conversation).or_default();
        queue.sends.push_front(PendingSend::new(ticket, request));
        // The messages behind the handshake got their order numbers before it was inserted, so they
        // must be numbered again.
        queue.invalidate_numbering();
        self.mark_dirty(conversation);
    }

    /// Returns each conversation that has queued messages, together with the recipient of its first
    /// queued message.
    pub(in crate::core) fn recipients(&self) -> Vec<(ConversationId, SendTarget)> {
        let first = |queue: &SendQueue| queue.sends.front().map(|send| send.request.to.clone());
        self.queues.iter().filter_map(|(id, queue)| Some((*id, first(queue)?))).collect()
    }

    /// Returns the conversations whose messages are waiting for keys.
    pub(in crate::core) fn awaiting_keys(&self) -> &BTreeSet<ConversationId> {
        &self.awaiting_keys
    }

    /// Returns the tickets of a conversation's messages, in send order.
    pub(in crate::core) fn tickets_of(&self, conversation: ConversationId) -> Vec<Ticket> {
        let sends = self.queues.get(&conversation).into_iter().flat_map(|queue| &queue.sends);
        sends.map(|send| send.ticket).collect()
    }

    /// Returns the target of each queued edit or reaction.
    pub(in crate::core) fn relation_targets(&self) -> &BTreeMap<Ticket, CanonicalId> {
        &self.relation_targets
    }

    /// Fails a queued message with `problem`, as if the cluster had refused it. Does nothing if the
    /// message is in flight.
    pub(in crate::core) fn refuse(
        &mut self,
        ticket: Ticket,
        problem: Problem,
    ) -> Option<Completion> {
        let conversation = self.conversation_of(ticket)?;
        if self.queues.get_mut(&conversation)?.find_mut(ticket)?.state == SendState::InFlight {
            return None;
        }
        self.give_up(ticket, |_| SendError::Refused(problem))
    }

    /// Resumes the queues that can send again.
    pub(in crate::core) fn resume_ready(&mut self, can_send: impl Fn(ConversationId) -> bool) {
        for conversation in
            self.awaiting_keys.extract_if(.., |id| can_send(*id)).collect::<Vec<_>>()
        {
            self.mark_dirty(conversation);
        }
    }
}
