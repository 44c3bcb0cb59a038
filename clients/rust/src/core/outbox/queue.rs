//! The send queue of one conversation. It decides which message to write to the connection next.
//!
//! The queue also sets two fields that let the cluster keep messages in order. The order number is
//! the device's own count of its messages to the conversation. The predecessor identifies the
//! device's message that must be stored directly before this one. The numbering is "known" while
//! the queue knows the next order number.

use std::collections::VecDeque;
use std::time::Duration;

use chat::{ConversationId, Fingerprint, OrderNumber};
use proto::ProblemCode;
use proto::frame::SendRequest;
use proto::frames::{Problem, Stored};
use transport::connection::ATTEMPT_LIFETIME_MAX;

use super::Ticket;
use crate::SendError;
use crate::core::encryption::is_handshake;
use crate::core::limits::PIPELINE_MAX;
use crate::store::Record;

/// A message in the outbox.
#[derive(Debug)]
pub(super) struct PendingSend {
    pub(super) ticket: Ticket,
    pub(super) request: SendRequest,
    pub(super) state: SendState,
    /// The number of attempts that were written.
    pub(super) attempts: u32,
    /// The number of attempts whose outcome is not known. The cluster may have stored any of them.
    pub(super) unresolved: u32,
    /// When an attempt last ended without a known outcome, for example because its connection was
    /// lost.
    pub(super) lost_at: Option<Duration>,
    /// The error of the last attempt.
    pub(super) last_problem: Option<Problem>,
    /// Whether the caller has already received a timeout error. The message then stays in the queue
    /// only so that later messages cannot overtake it.
    pub(super) timed_out: bool,
    /// The value of the queue's `generation` when this message's order number was assigned. If the
    /// queue's generation has increased since, the number is no longer valid.
    generation: u64,
    /// The order number that was last passed to the store.
    persisted_order: Option<OrderNumber>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendState {
    /// Waiting to be written.
    Ready,
    /// Written to the active connection and not answered yet.
    InFlight,
    /// Refused because the cluster has not stored an earlier message yet. This message is written
    /// again after the earlier one.
    Blocked,
}

impl PendingSend {
    pub(super) fn new(ticket: Ticket, request: SendRequest) -> PendingSend {
        assert!(request.order.is_none(), "the queue assigns order numbers");
        PendingSend {
            ticket,
            request,
            state: SendState::Ready,
            attempts: 0,
            unresolved: 0,
            lost_at: None,
            last_problem: None,
            timed_out: false,
            generation: 0,
            persisted_order: None,
        }
    }

    /// Whether an earlier attempt may still be accepted, although the last one was refused with
    /// `code`.
    pub(super) fn may_still_succeed(&self, now: Duration, code: Option<ProblemCode>) -> bool {
        self.lost_at.is_some_and(|at| now < at + ATTEMPT_LIFETIME_MAX)
            && code.is_none_or(is_reversible)
    }
}

/// Whether another attempt of the same message could succeed despite this refusal. That is so if
/// the refusal depends on state that can change, or on which node was asked.
fn is_reversible(code: ProblemCode) -> bool {
    matches!(
        code,
        ProblemCode::NotAMember
            | ProblemCode::Blocked
            | ProblemCode::NotAllowed
            | ProblemCode::PostingNotAllowed
            | ProblemCode::NoSuchConversation
            | ProblemCode::NoSuchMessage
            | ProblemCode::AssetNotAccessible
            | ProblemCode::TooManyConversations
            | ProblemCode::QuotaExceeded
            | ProblemCode::MessageRejected
            | ProblemCode::PolicyDenied
            | ProblemCode::NoSuchUser
    )
}

/// Returns the error for a message that timed out and is certainly not stored.
pub(super) fn timeout_error(send: &PendingSend) -> SendError {
    match &send.last_problem {
        Some(problem) => SendError::Unavailable(problem.clone()),
        None => SendError::Unreachable,
    }
}

#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// In send order.
    pub(super) sends: VecDeque<PendingSend>,
    /// The order number for the next unnumbered message, or `None` if it is unknown.
    next_order: Option<u64>,
    /// The highest order number that the cluster is known to have stored. Responses can arrive in
    /// any order, so numbering continues from this maximum, not from the latest response.
    highest_order: u64,
    /// The fingerprint of this device's last stored message, as far as the queue knows. If it is
    /// wrong, the cluster refuses the next send, and the refusal supplies the right value.
    last_stored: Fingerprint,
    /// Incremented whenever the numbering is invalidated.
    generation: u64,
    /// The end of the backoff. No message is written before this time.
    pub(super) retry_at: Option<Duration>,
    /// `next_order` and `highest_order` as last passed to the store.
    persisted: (Option<u64>, u64),
}

impl SendQueue {
    /// Continues the numbering of a previous run.
    pub(super) fn restore_numbering(&mut self, next_order: Option<u64>, highest_order: u64) {
        self.next_order = next_order;
        self.highest_order = highest_order;
        self.persisted = (next_order, highest_order);
    }

    /// Resets the numbering after the conversation's history was rewritten. The cluster may have
    /// lost messages that it had stored, so the known order numbers are no longer valid.
    pub(super) fn reset_numbering(&mut self) {
        self.invalidate_numbering();
        self.highest_order = 0;
    }

    /// Gives the most recently queued message the order number that the store saved for it.
    ///
    /// The message is sent with that number only if the queue knows its `next_order`. Otherwise the
    /// message is left unnumbered for now.
    pub(super) fn restore_order(&mut self, order: Option<OrderNumber>) {
        let numbering_known = self.next_order.is_some();
        let index = self.sends.len().checked_sub(1).expect("a message was just pushed");
        self.sends[index].persisted_order = order;
        self.sends[index].request.order = order.filter(|_| numbering_known);
        self.assert_orders_increase(index);
    }

    /// Appends store records for the order numbers that changed since the last call.
    pub(super) fn collect_records(
        &mut self,
        conversation: ConversationId,
        records: &mut Vec<Record>,
    ) {
        let next = self.next_order;
        let highest_order = self.highest_order;
        if self.persisted != (next, highest_order) {
            self.persisted = (next, highest_order);
            records.push(Record::OrderCounter { conversation, next, highest: highest_order });
        }
        // Invalidating the numbering starts a new generation. An order number from an earlier
        // generation is never sent again, whatever happened to the attempt that used it. So if a
        // message still has such a number, save the message as having no number.
        let generation = self.generation;
        let current_order =
            |send: &PendingSend| send.request.order.filter(|_| send.generation == generation);
        let changed = |send: &&mut PendingSend| send.persisted_order != current_order(send);
        // Clear the old numbers before assigning new ones, so that the store never has two messages
        // with the same number.
        for send in
            self.sends.iter_mut().filter(changed).filter(|send| send.persisted_order.is_some())
        {
            send.persisted_order = None;
            records.push(Record::OrderAssigned { ticket: send.ticket, order: None });
        }
        for send in self.sends.iter_mut().filter(changed) {
            send.persisted_order = current_order(send);
            records
                .push(Record::OrderAssigned { ticket: send.ticket, order: send.persisted_order });
        }
    }

    /// Returns the next message that may be written, with its order number and predecessor set. If
    /// `can_send` is false, only handshakes qualify.
    pub(super) fn next_to_write(&mut self, can_send: bool) -> Option<&mut PendingSend> {
        if self.retry_at.is_some() {
            return None;
        }
        // A handshake waits until no message is in flight.
        let ready =
            |send: &PendingSend| is_handshake(send.ticket) && send.state != SendState::InFlight;
        if self.sends.front().is_some_and(ready)
            && self.sends.iter().any(|send| send.state == SendState::InFlight)
        {
            return None;
        }
        self.unblock_head();
        self.check_unnumbered_head();
        let generation = self.generation;
        for index in 0..self.sends.len().min(PIPELINE_MAX) {
            let send = &mut self.sends[index];
            match send.state {
                // This message is still in flight with an order number from before the queue
                // restarted its numbering. Later messages must wait for its response.
                SendState::InFlight if send.generation != generation => return None,
                SendState::InFlight => {}
                SendState::Blocked => return None,
                SendState::Ready if !can_send && !is_handshake(send.ticket) => return None,
                SendState::Ready => {
                    if send.generation != generation {
                        // The queue has restarted its numbering since this message was last
                        // handled, so any order number that the message has is no longer valid.
                        send.request.order = None;
                    }
                    send.generation = generation;
                    match &mut self.next_order {
                        // A retry keeps its number.
                        Some(_) if send.request.order.is_some() => {}
                        Some(next) => {
                            send.request.order = Some(OrderNumber(*next));
                            *next += 1;
                        }
                        None if index > 0 => return None,
                        None => assert!(
                            send.request.order.is_none(),
                            "without a known numbering no message has a number"
                        ),
                    }
                    self.assert_orders_increase(index);
                    self.unblock_after(index);
                    self.sends[index].request.predecessor = Some(self.predecessor(index));
                    return Some(&mut self.sends[index]);
                }
            }
        }
        None
    }

    /// Returns the fingerprint of the message that the one at `index` must directly follow.
    fn predecessor(&self, index: usize) -> Fingerprint {
        let Some(before) = index.checked_sub(1) else { return self.last_stored };
        let before = &self.sends[before].request;
        let request = &self.sends[index].request;
        match (before.order, request.order) {
            // There is a gap between the two order numbers, so the previous message in the queue is
            // not the predecessor. The messages in the gap have already been acknowledged and have
            // left the queue.
            (Some(before), Some(order)) if before.next() < order => self.last_stored,
            _ => Fingerprint::from_id(&before.message_id),
        }
    }

    /// Handles the cluster's refusal of a message that named the wrong predecessor. `last` is the
    /// fingerprint of the message that the cluster actually stored last for this device.
    pub(super) fn on_wrong_predecessor(&mut self, ticket: Ticket, last: Fingerprint) {
        self.last_stored = last;
        match self.sends.front_mut().filter(|head| head.ticket == ticket) {
            // Retry the first message without invalidating the numbering. Its order number, if it
            // has one, was right, because the cluster checks the number before the predecessor.
            Some(head) => head.state = SendState::Ready,
            None => self.on_out_of_order(ticket),
        }
    }

    /// Asserts that order numbers increase. Otherwise messages would be stored out of order.
    fn assert_orders_increase(&self, index: usize) {
        let Some(before) = index.checked_sub(1) else { return };
        let before = &self.sends[before];
        let send = &self.sends[index];
        if let (Some(before), Some(order)) = (before.request.order, send.request.order) {
            assert!(before < order, "order numbers must increase, but {before} precedes {order}");
        }
    }

    /// If the first message in the queue is blocked, unblocks it and invalidates the numbering.
    ///
    /// A blocked message was refused as out of order, and normally waits for an earlier message.
    /// The first message has no earlier one to wait for, so its order number must be wrong.
    fn unblock_head(&mut self) {
        if self.sends.front().is_some_and(|send| send.state == SendState::Blocked) {
            self.sends[0].state = SendState::Ready;
            self.invalidate_numbering();
        }
    }

    /// Invalidates the numbering if the first message has no order number but the second has one.
    ///
    /// That happens when the response to a later message arrives late and makes the numbering known
    /// again. Any number assigned to the first message now would be higher than the second
    /// message's. So the first message must be sent without a number, and the cluster deduplicates
    /// it by id.
    fn check_unnumbered_head(&mut self) {
        let (Some(head), Some(second)) = (self.sends.front(), self.sends.get(1)) else { return };
        let is_numbered =
            |send: &PendingSend| send.generation == self.generation && send.request.order.is_some();
        let is_unnumbered = head.state == SendState::Ready && !is_numbered(head);
        if self.next_order.is_some() && is_unnumbered && is_numbered(second) {
            self.invalidate_numbering();
        }
    }

    /// Unblocks the messages behind the one that is being written.
    fn unblock_after(&mut self, index: usize) {
        for send in
            self.sends.iter_mut().skip(index + 1).filter(|send| send.state == SendState::Blocked)
        {
            send.state = SendState::Ready;
        }
    }

    /// Handles the refusal of a message because the cluster has not stored an earlier message yet.
    pub(super) fn on_out_of_order(&mut self, ticket: Ticket) {
        let index = self.position(ticket).expect("the message is in the queue");
        let generation = self.generation;
        let earlier_in_flight =
            self.sends.iter().take(index).any(|send| send.state == SendState::InFlight);
        let send = &mut self.sends[index];
        if send.generation != generation {
            send.state = SendState::Ready;
        } else if earlier_in_flight {
            send.state = SendState::Blocked;
        } else if index == 0 {
            send.state = SendState::Ready;
            self.invalidate_numbering();
        } else {
            // An earlier message in the queue is waiting to be retried. This message will be sent
            // again after that one.
            send.state = SendState::Ready;
        }
    }

    /// Marks the next order number as unknown. Messages in flight keep their numbers until they are
    /// answered.
    pub(super) fn invalidate_numbering(&mut self) {
        self.next_order = None;
        self.generation += 1;
        for send in self.sends.iter_mut().filter(|send| send.state != SendState::InFlight) {
            send.state = SendState::Ready;
            send.request.order = None;
        }
    }

    /// Whether every error that the queued messages last received is specific to the current node.
    /// If so, the client can try another node at once.
    ///
    /// An error is specific to a node if the node could not reach a leader, or did not learn the
    /// outcome of the write.
    pub(super) fn has_only_node_errors(&self) -> bool {
        let mut problems = self.sends.iter().filter_map(|send| send.last_problem.as_ref());
        problems.all(|problem| {
            let code = problem.known_code();
            matches!(code, Some(ProblemCode::Unavailable | ProblemCode::UnknownOutcome))
        })
    }

    /// Marks all messages as ready to be written again.
    pub(super) fn requeue_in_flight(&mut self, now: Duration) {
        let generation = self.generation;
        let numbering_known = self.next_order.is_some();
        for send in self.sends.iter_mut() {
            if std::mem::replace(&mut send.state, SendState::Ready) == SendState::InFlight {
                send.lost_at = Some(now);
            }
            if send.generation != generation || !numbering_known {
                send.request.order = None;
            }
        }
    }

    /// Removes a message that the cluster has stored. The order number in the response tells the
    /// queue which number comes next.
    pub(super) fn on_stored(&mut self, ticket: Ticket, stored: &Stored) -> PendingSend {
        let send = self.remove(ticket);
        let order = stored.order;
        if self.next_order.is_none() && send.request.order.is_none() && !stored.duplicate {
            // The message was sent without an order number and the cluster has just assigned one,
            // so `order` is the device's latest number. Use it even if `highest_order` is higher:
            // the higher number then belongs to history that the cluster has lost.
            self.highest_order = order;
        }
        // A response can carry a lower number than those seen before, if it is for a duplicate or
        // for a message from an earlier generation. So keep the maximum.
        self.highest_order = self.highest_order.max(order);
        if order == self.highest_order {
            self.last_stored = Fingerprint::from_id(&send.request.message_id);
        }
        self.next_order = self.next_order.max(Some(self.highest_order + 1));
        self.unblock_all();
        send
    }

    /// Unblocks all messages, which may have been waiting for the one that was just stored.
    fn unblock_all(&mut self) {
        for send in self.sends.iter_mut().filter(|send| send.state == SendState::Blocked) {
            send.state = SendState::Ready;
        }
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> PendingSend {
        let index = self.position(ticket).expect("the message is in the queue");
        self.sends.remove(index).expect("the index was just found")
    }

    pub(super) fn find_mut(&mut self, ticket: Ticket) -> Option<&mut PendingSend> {
        self.sends.iter_mut().find(|send| send.ticket == ticket)
    }

    fn position(&self, ticket: Ticket) -> Option<usize> {
        self.sends.iter().position(|send| send.ticket == ticket)
    }
}
