//! The inbound half of a session: turns sends, confirmations and history requests into actions, and
//! their outcomes into responses.

use std::time::Duration;

use chat::{Command, CommitInfo, ConversationId, Fence, Outcome, Refusal, Seq};
use proto::frame::{SendRequest, SendTarget};
use proto::{Problem, ProblemCode};
use tokio::time::Instant;

use super::{ProposalError, Session};
use crate::assets::normalize_asset_uris;
use crate::auth::rate_limits::TokenBucket;
use crate::auth::tokens::Identity;
use crate::session::confirmations::{ConfirmBatch, Confirmation, covers};
use crate::session::protocol::{
    Action, Proposal, SendAck, SessionOutput, SubmittedMessage, Ticket, Watermarks,
};
use crate::session::sends::PendingSend;
use crate::shard::history::{HistoryPage, HistoryQuery, SeqRanges};
use crate::shard::problems;
use crate::shard::router::Certainty;

/// Limit on a session's history requests in flight.
const HISTORY_REQUESTS_MAX: usize = 8;
/// Retry delay suggested at that limit. A page takes milliseconds.
const HISTORY_RETRY_AFTER: Duration = Duration::from_millis(100);
/// Retry delay suggested after a stale grant. By then this node has seen the conversation's new
/// fence.
const STALE_GRANT_RETRY_AFTER: Duration = Duration::from_millis(200);

impl Session {
    pub(super) fn send_message(
        &mut self,
        now: Instant,
        identity: &Identity,
        rate_limiter: &TokenBucket,
        message: SubmittedMessage,
    ) {
        let SubmittedMessage { sender, referenced, request } = message;
        let (tag, message_id) = (request.tag, request.message_id.clone());
        let refuse = |conversation, problem| {
            let message_id = message_id.as_str().to_owned();
            SessionOutput::SendResult { tag, conversation, message_id, result: Err(problem) }
        };
        if sender.as_deref().is_some_and(|sender| sender != identity.user.as_str()) {
            let detail = "senderId is not the authenticated user";
            let problem = Problem::new(ProblemCode::NotAllowed, detail).with_field("senderId");
            return self.emit(refuse(None, problem));
        }
        let proposal = self.build_proposal(identity, request);
        let conversation = proposal.conversation;
        if referenced.iter().any(|id| *id != conversation) {
            let detail = "a message can only refer to messages of its own conversation";
            let problem = Problem::new(ProblemCode::NoSuchMessage, detail);
            return self.emit(refuse(Some(conversation), problem));
        }
        if let Err(rate_limited) = rate_limiter.take(now) {
            return self.emit(refuse(Some(conversation), rate_limited.into()));
        }
        let ticket = self.allocate_ticket();
        self.sends.start(ticket, PendingSend { tag, conversation, message_id, received_at: now });
        self.actions.push_back(Action::Propose { ticket, proposal });
    }

    fn build_proposal(&self, identity: &Identity, request: SendRequest) -> Proposal {
        let (conversation, receiver) = match request.to {
            SendTarget::Receiver(user) => {
                (ConversationId::direct(&identity.user, &user), Some(user))
            }
            SendTarget::Group(group) => (ConversationId::group(&group), None),
            SendTarget::Conversation(id) => (id, None),
        };
        let known = self.deliveries.kind(conversation).is_some();
        let new_direct_peer = receiver.clone().filter(|_| !known);
        let message = chat::SendMessage {
            sender: identity.user.clone(),
            device: identity.device,
            receiver,
            order: request.order.filter(|_| !planted::bug(planted::Bug::DedupeSkipped)),
            predecessor: request.predecessor,
            message_id: request.message_id,
            body: normalize_asset_uris(request.body),
            // Set by the driver once the attachments are granted.
            fence: Fence::default(),
        };
        Proposal { conversation, command: Command::Send(message), new_direct_peer }
    }

    pub(super) fn confirm(
        &mut self,
        identity: &Identity,
        conversation: ConversationId,
        confirmation: Confirmation,
    ) {
        let cursor = self.deliveries.cursor(conversation);
        if covers(cursor, &confirmation) || planted::bug(planted::Bug::ConfirmNotWritten) {
            let conversation = Some(conversation);
            return self.emit(SessionOutput::Confirmed {
                tag: confirmation.tag,
                conversation,
                result: Ok(cursor),
            });
        }
        if let Some(batch) = self.confirmations.offer(conversation, confirmation) {
            self.propose_confirm_batch(identity, batch);
        }
    }

    fn propose_confirm_batch(&mut self, identity: &Identity, batch: ConfirmBatch) {
        let command = Command::Confirm {
            user: identity.user.clone(),
            device: identity.device,
            seq: batch.seq,
            read: batch.read,
            // Set by the driver if the user hides read receipts.
            hidden: false,
        };
        let proposal =
            Proposal { conversation: batch.conversation, command, new_direct_peer: None };
        let ticket = self.allocate_ticket();
        self.confirmations.start(ticket, batch);
        self.actions.push_back(Action::Propose { ticket, proposal });
    }

    pub(super) fn read_history(&mut self, tag: u64, query: HistoryQuery) {
        if self.pending_history.len() >= HISTORY_REQUESTS_MAX {
            let detail =
                format!("at most {HISTORY_REQUESTS_MAX} history requests may be in flight");
            let problem =
                Problem::new(ProblemCode::Overloaded, detail).with_retry_after(HISTORY_RETRY_AFTER);
            return self.emit(SessionOutput::HistoryPage { tag, result: Err(problem) });
        }
        let ticket = self.allocate_ticket();
        self.pending_history.insert(ticket, tag);
        self.actions.push_back(Action::ReadHistory { ticket, query });
    }

    /// Handles the result of [`Action::ReadHistory`].
    pub(crate) fn handle_history(&mut self, ticket: Ticket, result: Result<HistoryPage, Problem>) {
        let tag =
            self.pending_history.remove(&ticket).expect("each history request completes once");
        if !self.is_closed() {
            self.emit(SessionOutput::HistoryPage { tag, result });
        }
    }

    /// Handles the result of [`Action::Propose`]. For a message, returns when its request arrived
    /// and its conversation.
    pub(crate) fn handle_outcome(
        &mut self,
        ticket: Ticket,
        result: Result<Outcome, ProposalError>,
    ) -> Option<(Instant, ConversationId)> {
        if self.is_closed() {
            return None;
        }
        if self.sends.contains(ticket) {
            return self.complete_send(ticket, result);
        }
        if let Some(pending) = self.pending_changes.remove(&ticket) {
            self.complete_change(pending, result);
            return None;
        }
        let batch = self.confirmations.complete(ticket).expect("each proposal completes once");
        self.complete_confirm_batch(&batch, commit_or_problem(result));
        None
    }

    fn complete_send(
        &mut self,
        ticket: Ticket,
        result: Result<Outcome, ProposalError>,
    ) -> Option<(Instant, ConversationId)> {
        let error = result.as_ref().err();
        let definite = error.is_none_or(|error| error.certainty() == Certainty::Definite);
        let duplicate = matches!(result, Ok(Outcome::Duplicate(_)));
        let pending = self.sends.complete(ticket, definite)?;
        let conversation = pending.conversation;
        let result = commit_or_problem(result).map(|commit| {
            self.deliveries.record_ack(conversation, commit.seq);
            if planted::bug(planted::Bug::PrematureReceipt) {
                let read = self.deliveries.floors(conversation).read;
                let mut affected = SeqRanges::default();
                affected.insert(Seq(commit.seq.0 - 1), commit.seq);
                self.emit_status(
                    conversation,
                    Watermarks { delivered: commit.seq, read },
                    affected,
                );
            }
            let mut floors = self.deliveries.floors(conversation);
            // With no other members, a message counts as delivered and read at once.
            floors.raise(Watermarks { delivered: commit.delivered, read: commit.read });
            SendAck {
                seq: commit.seq,
                at: commit.at,
                order: commit.order,
                duplicate,
                contiguous: self.deliveries.is_at(conversation, commit.seq),
                delivered: commit.seq <= floors.delivered,
                read: commit.seq <= floors.read,
            }
        });
        let message_id = pending.message_id.as_str().to_owned();
        self.emit(SessionOutput::SendResult {
            tag: pending.tag,
            conversation: Some(conversation),
            message_id,
            result,
        });
        Some((pending.received_at, conversation))
    }

    fn complete_confirm_batch(
        &mut self,
        batch: &ConfirmBatch,
        result: Result<CommitInfo, Problem>,
    ) {
        let id = batch.conversation;
        let result = result.map(|commit| {
            let marks = Watermarks { delivered: commit.delivered, read: commit.read };
            self.deliveries.record_confirmed(id, marks);
            marks
        });
        for tag in &batch.tags {
            let result = result.clone();
            self.emit(SessionOutput::Confirmed { tag: *tag, conversation: Some(id), result });
        }
        let cursor = self.deliveries.cursor(id);
        let (covered, batches) =
            self.confirmations.take_queued(id, cursor, self.deliveries.last_seq(id));
        for tag in covered {
            self.emit(SessionOutput::Confirmed { tag, conversation: Some(id), result: Ok(cursor) });
        }
        let Some(identity) = self.identity().cloned() else { return };
        for batch in batches {
            self.propose_confirm_batch(&identity, batch);
        }
    }
}

impl ProposalError {
    fn certainty(&self) -> Certainty {
        match self {
            Self::Route(error) => error.certainty(),
            Self::NotProposed(_) => Certainty::Definite,
        }
    }
}

/// Converts a proposal's result into its commit information, or into the problem to send to the
/// client.
pub(super) fn commit_or_problem(
    result: Result<Outcome, ProposalError>,
) -> Result<CommitInfo, Problem> {
    match result {
        Ok(Outcome::Accepted(commit) | Outcome::Duplicate(commit)) => Ok(commit),
        Ok(Outcome::Refused(Refusal::StaleGrant)) => Err(stale_grant_problem()),
        Ok(Outcome::Refused(refusal)) => Err(Problem::from(&refusal)),
        Ok(Outcome::Conflict(conflict)) => Err(Problem::from(&conflict)),
        Err(ProposalError::Route(error)) => Err(problems::from_route(&error)),
        Err(ProposalError::NotProposed(problem)) => Err(problem),
    }
}

/// A retryable problem: the message is valid, but its conversation's fence was raised while it was
/// in flight, because a grant was being revoked.
fn stale_grant_problem() -> Problem {
    let detail = "the attachments must be granted again: resend the message";
    Problem::new(ProblemCode::Unavailable, detail).with_retry_after(STALE_GRANT_RETRY_AFTER)
}
