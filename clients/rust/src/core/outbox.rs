//! The outbox: messages that are queued or in flight, in one FIFO queue per conversation.
//!
//! A queue gives its messages consecutive order numbers (per device and conversation), so that they
//! can be pipelined without being reordered. At the start or after a refusal, the queue does not
//! know the next number. It then sends one message without a number, and continues from the number
//! that the node assigns. The cluster deduplicates an unnumbered message by its id, so nothing is
//! stored twice.
//!
//! Numbers alone do not keep messages in order across a restart of the client. Attempts from before
//! the restart may still be in flight, with the numbers that the restarted client is about to use.
//! So every attempt also names its predecessor (the device's previous message). The cluster stores
//! the message only if that predecessor is the device's last stored message.
//!
//! If a send times out while its outcome is unknown, the caller gets an error. The message
//! nevertheless stays in the queue until the cluster answers, because an attempt may still be in
//! flight on some node, and later messages must not overtake it.
//!
//! For the same reason, some refusals are not final at once. If the cause of a refusal can go away
//! (such as "not a member"), an earlier unanswered attempt may still succeed. The message is
//! retried until no earlier attempt can succeed any more.

mod keys;
mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chat::{CanonicalId, ConversationId, Fingerprint, OrderNumber, Seq, Timestamp};
use proto::ProblemCode;
use proto::frame::SendRequest;
use proto::frames::{Problem, Stored};

use super::action::{Completion, Ticket};
use super::backoff::Jitter;
use super::limits::OUTBOX_MAX;
use crate::store::{ConversationProgress, OutboxMessage, Record};
use crate::{SendError, SendReceipt};

use queue::{PendingSend, SendQueue, SendState};

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Whether this is the only process that uses the device's order numbers.
    exclusive_sender: bool,
    queues: BTreeMap<ConversationId, SendQueue>,
    /// The conversation and deadline of each message. A message without a deadline is retried until
    /// the cluster answers.
    tickets: BTreeMap<Ticket, (ConversationId, Option<Duration>)>,
    /// Queues that may have a message to write.
    dirty: BTreeSet<ConversationId>,
    /// When queues that are backing off resume.
    retries: BTreeSet<(Duration, ConversationId)>,
    /// When sends time out.
    deadlines: BTreeSet<(Duration, Ticket)>,
    /// Queues whose order numbers may have changed since they were last passed to the store.
    renumbered: BTreeSet<ConversationId>,
    /// Queues that cannot send until the conversation's encryption state allows it.
    awaiting_keys: BTreeSet<ConversationId>,
    /// The target of each encrypted edit or reaction.
    relation_targets: BTreeMap<Ticket, CanonicalId>,
}

impl Outbox {
    pub(super) fn new(exclusive_sender: bool) -> Outbox {
        Outbox { exclusive_sender, ..Outbox::default() }
    }

    /// Restores the pending messages of a previous run, in send order, and its numbering.
    pub(super) fn restore(
        &mut self,
        sends: Vec<OutboxMessage>,
        stored_queues: &[ConversationProgress],
    ) {
        for queue in stored_queues
            .iter()
            .filter(|queue| queue.highest_order > 0 || queue.next_order.is_some())
        {
            let restored = self.queues.entry(queue.conversation).or_default();
            restored.restore_numbering(queue.next_order, queue.highest_order);
        }
        for OutboxMessage { ticket, conversation, mut request } in sends {
            self.index_relation(ticket, conversation, &request);
            let queue = self.queues.entry(conversation).or_default();
            let order = request.order.take();
            let mut send = PendingSend::new(ticket, request);
            // The previous run may have sent this message just before it stopped, so treat it as an
            // attempt with an unknown outcome.
            send.lost_at = Some(Duration::ZERO);
            queue.sends.push_back(send);
            queue.restore_order(order);
            let previous = self.tickets.insert(ticket, (conversation, None));
            assert!(previous.is_none(), "stored tickets are unique");
            self.dirty.insert(conversation);
            self.renumbered.insert(conversation);
        }
    }

    /// Returns store records for the order numbers that changed since the last call.
    pub(super) fn take_records(&mut self) -> Vec<Record> {
        let mut records = Vec::new();
        for conversation in std::mem::take(&mut self.renumbered) {
            if let Some(queue) = self.queues.get_mut(&conversation) {
                queue.collect_records(conversation, &mut records);
            }
        }
        records
    }

    /// Resets the numbering of a conversation whose history was rewritten.
    pub(super) fn reset_numbering(&mut self, conversation: ConversationId) {
        if let Some(queue) = self.queues.get_mut(&conversation) {
            queue.reset_numbering();
            self.renumbered.insert(conversation);
            self.mark_dirty(conversation);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.tickets.len() >= OUTBOX_MAX
    }

    pub(super) fn push(
        &mut self,
        ticket: Ticket,
        conversation: ConversationId,
        request: SendRequest,
        deadline: Option<Duration>,
    ) {
        assert!(self.tickets.len() < OUTBOX_MAX, "the caller checks the capacity");
        let previous = self.tickets.insert(ticket, (conversation, deadline));
        assert!(previous.is_none(), "tickets are unique");
        self.deadlines.extend(deadline.map(|deadline| (deadline, ticket)));
        self.index_relation(ticket, conversation, &request);
        let queue = self.queues.entry(conversation).or_default();
        queue.sends.push_back(PendingSend::new(ticket, request));
        self.dirty.insert(conversation);
    }

    fn index_relation(&mut self, ticket: Ticket, conversation: ConversationId, send: &SendRequest) {
        if let Some(relation) = e2ee::outgoing::outgoing_relation(&send.body) {
            let target = CanonicalId { conversation, seq: Seq(relation.seq) };
            self.relation_targets.insert(ticket, target);
        }
    }

    /// Returns the conversation of a message that is still in the outbox.
    pub(super) fn conversation_of(&self, ticket: Ticket) -> Option<ConversationId> {
        self.tickets.get(&ticket).map(|(conversation, _)| *conversation)
    }

    /// Returns the next message to write and marks it as in flight. For a conversation for which
    /// `can_send` returns false, only MLS handshakes are returned.
    pub(super) fn poll_request(
        &mut self,
        can_send: impl Fn(ConversationId) -> bool,
    ) -> Option<(Ticket, SendRequest)> {
        while let Some(id) = self.dirty.first().copied() {
            self.renumbered.insert(id);
            let can_send = can_send(id);
            let queue = self.queues.get_mut(&id);
            if !can_send && queue.as_ref().is_some_and(|queue| !queue.sends.is_empty()) {
                self.awaiting_keys.insert(id);
            }
            if let Some(send) = queue.and_then(|queue| queue.next_to_write(can_send)) {
                send.state = SendState::InFlight;
                send.attempts += 1;
                send.unresolved += 1;
                return Some((send.ticket, send.request.clone()));
            }
            self.dirty.remove(&id);
        }
        None
    }

    /// Queues all messages in flight again, with the same order numbers, for the next connection.
    /// Cancels backoffs that only applied to the previous node.
    pub(super) fn requeue_in_flight(&mut self, now: Duration) {
        for (id, queue) in &mut self.queues {
            queue.requeue_in_flight(now);
            self.renumbered.insert(*id);
            if queue.has_only_node_errors()
                && let Some(at) = queue.retry_at.take()
            {
                self.retries.remove(&(at, *id));
            }
            if queue.retry_at.is_none() {
                self.dirty.insert(*id);
            }
        }
    }

    /// Removes a message that the cluster has stored. Returns `None` if its ticket was already
    /// completed.
    pub(super) fn on_stored(&mut self, ticket: Ticket, stored: &Stored) -> Option<Completion> {
        let conversation = self.remove_ticket(ticket)?;
        let queue =
            self.queues.get_mut(&conversation).expect("a ticket's conversation has a queue");
        let send = queue.on_stored(ticket, stored);
        if !self.exclusive_sender {
            // Another process that sends as this device may use the next order number, so treat
            // that number as unknown.
            queue.invalidate_numbering();
        }
        self.mark_dirty(conversation);
        if send.timed_out {
            return None;
        }
        let receipt = SendReceipt {
            conversation,
            seq: Seq(stored.seq),
            at: Timestamp(stored.at_ms),
            message_id: send.request.message_id,
            order: OrderNumber(stored.order),
        };
        Some(Completion::Sent(ticket, Ok(receipt)))
    }

    /// Handles an error from the active connection: retries the message, or fails it permanently.
    pub(super) fn on_problem(
        &mut self,
        now: Duration,
        ticket: Ticket,
        problem: Problem,
        jitter: &mut Jitter,
    ) -> Option<Completion> {
        let (conversation, _) = *self.tickets.get(&ticket)?;
        let queue =
            self.queues.get_mut(&conversation).expect("a ticket's conversation has a queue");
        let send = queue.find_mut(ticket).expect("a ticket's message is in its queue");
        if send.state != SendState::InFlight {
            // This response is to an attempt on an earlier connection. Ignore it: the next attempt
            // will get its own response.
            return None;
        }
        let code = problem.known_code();
        if problem.unknown {
            send.lost_at = Some(now)
        } else {
            send.unresolved -= 1
        }
        let retry_after = Duration::from_millis(problem.retry_after_ms);
        let numbered = send.request.order.is_some();
        let permanent = !problem.retryable && !problem.unknown;
        if code == Some(ProblemCode::WrongPredecessor) {
            queue.on_wrong_predecessor(ticket, Fingerprint(problem.expected));
        } else if code == Some(ProblemCode::OutOfOrder) && numbered {
            queue.on_out_of_order(ticket);
        } else if numbered
            && (code == Some(ProblemCode::Conflict) || permanent && send.unresolved > 0)
        {
            // Another process of this device may have used this order number, or an earlier attempt
            // of this message may be stored under a different number. Retry without a number, so
            // that the cluster deduplicates the message by its id.
            send.state = SendState::Ready;
            queue.invalidate_numbering();
        } else if problem.retryable || problem.unknown || send.may_still_succeed(now, code) {
            send.state = SendState::Ready;
            send.last_problem = Some(problem);
            let delay = jitter.backoff(send.attempts.saturating_sub(1), retry_after);
            self.back_off(conversation, now + delay);
        } else {
            let completion = self.give_up(ticket, |_| SendError::Refused(problem));
            self.mark_dirty(conversation);
            return completion;
        }
        self.mark_dirty(conversation);
        None
    }

    /// Moves the deadline of every send that has one to `until`.
    pub(super) fn postpone_deadlines(&mut self, until: Duration) {
        for (_, ticket) in std::mem::take(&mut self.deadlines) {
            self.tickets.get_mut(&ticket).expect("a deadline has a ticket").1 = Some(until);
            self.deadlines.insert((until, ticket));
        }
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        let retry = self.retries.first().map(|(at, _)| *at);
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        [retry, deadline].into_iter().flatten().min()
    }

    /// Resumes the queues whose backoff has ended, and fails the sends that have timed out.
    pub(super) fn expire(&mut self, now: Duration) -> Vec<Completion> {
        while let Some((at, id)) = self.retries.first().copied().filter(|(at, _)| *at <= now) {
            self.retries.remove(&(at, id));
            if let Some(queue) = self.queues.get_mut(&id) {
                queue.retry_at = None;
                self.dirty.insert(id);
            }
        }
        let mut completions = Vec::new();
        while let Some((_, ticket)) = self.deadlines.first().copied().filter(|(at, _)| *at <= now) {
            completions.extend(self.time_out(ticket));
        }
        completions
    }

    /// Fails a send that has timed out. If it may have been stored, it stays in the queue.
    fn time_out(&mut self, ticket: Ticket) -> Option<Completion> {
        let (conversation, deadline) = self.tickets.get_mut(&ticket)?;
        let queue = self.queues.get_mut(conversation).expect("a ticket's conversation has a queue");
        let send = queue.find_mut(ticket).expect("a ticket's message is in its queue");
        if send.unresolved == 0 {
            return self.give_up(ticket, queue::timeout_error);
        }
        send.timed_out = true;
        let deadline = deadline.take().expect("a send that timed out has a deadline");
        self.deadlines.remove(&(deadline, ticket));
        Some(Completion::Sent(ticket, Err(SendError::Unknown)))
    }

    /// Removes a message, but only if none of its attempts can still succeed.
    pub(super) fn discard(&mut self, ticket: Ticket) -> Option<Completion> {
        let queue = self.queues.get(&self.conversation_of(ticket)?)?;
        let position = queue.sends.iter().position(|send| send.ticket == ticket)?;
        let send = &queue.sends[position];
        // Check whether the client may have sent the message before it was restarted. It would have
        // persisted the message's order number before sending, so a message without a number was
        // not sent. The exception is the first message of a queue, which is sent without a number
        // while the numbering is unknown.
        let was_written_earlier =
            send.lost_at.is_some() && (send.request.order.is_some() || position == 0);
        if send.unresolved > 0 || was_written_earlier {
            return None;
        }
        let code = SendError::DISCARDED.to_owned();
        let detail = "the message was discarded before it was sent".to_owned();
        self.give_up(ticket, |_| SendError::Refused(Problem { code, detail, ..Problem::default() }))
    }

    /// Fails all sends because the client is stopping. With a store, the next run sends them.
    pub(super) fn stop(&mut self, has_store: bool) -> Vec<Completion> {
        let tickets: Vec<Ticket> = self.tickets.keys().copied().collect();
        let to_error = |send: &PendingSend| match send.unresolved {
            _ if has_store => SendError::Pending,
            0 => SendError::Stopped,
            _ => SendError::Unknown,
        };
        let completions = tickets.into_iter().filter_map(|ticket| self.give_up(ticket, to_error));
        completions.collect()
    }

    /// Removes a message that the cluster has not stored. This invalidates the order numbers of the
    /// other messages in its queue.
    fn give_up(
        &mut self,
        ticket: Ticket,
        to_error: impl FnOnce(&PendingSend) -> SendError,
    ) -> Option<Completion> {
        let conversation = self.remove_ticket(ticket)?;
        let queue =
            self.queues.get_mut(&conversation).expect("a ticket's conversation has a queue");
        let send = queue.remove(ticket);
        queue.invalidate_numbering();
        self.mark_dirty(conversation);
        (!send.timed_out).then(|| Completion::Sent(ticket, Err(to_error(&send))))
    }

    fn back_off(&mut self, conversation: ConversationId, until: Duration) {
        let queue =
            self.queues.get_mut(&conversation).expect("a ticket's conversation has a queue");
        if let Some(before) = queue.retry_at.replace(until) {
            self.retries.remove(&(before, conversation));
        }
        self.retries.insert((until, conversation));
    }

    /// Removes a ticket and its deadline, and returns its conversation.
    fn remove_ticket(&mut self, ticket: Ticket) -> Option<ConversationId> {
        let (conversation, deadline) = self.tickets.remove(&ticket)?;
        self.relation_targets.remove(&ticket);
        if let Some(deadline) = deadline {
            let removed = self.deadlines.remove(&(deadline, ticket));
            assert!(removed, "a ticket's deadline is indexed");
        }
        Some(conversation)
    }

    fn mark_dirty(&mut self, conversation: ConversationId) {
        self.renumbered.insert(conversation);
        if self.queues.get(&conversation).is_some_and(|queue| queue.retry_at.is_none()) {
            self.dirty.insert(conversation);
        }
    }
}
