//! The inbound half of a session: turns sends, confirmations and history requests into actions, and
//! their outcomes into responses.

use std::time::Duration;

use auth::rate_limits::SharedBucket;
use auth::tokens::Identity;
use chat::{Command, CommitInfo, ConversationId, Outcome, Seq, UnreadableRanges};
use proto::{Problem, ProblemCode};
use shard::read::history::{HistoryPage, HistoryQuery, SeqRanges};
use shard::routing::router::Certainty;
use tokio::time::Instant;

use super::Session;
use crate::protocol::{Action, SendAck, SessionOutput, Ticket, Watermarks};
use crate::send::{Proposal, ProposalError, SubmittedMessage, commit_or_problem};
use crate::sends::PendingSend;

/// Limit on a session's history requests in flight.
const HISTORY_REQUESTS_MAX: usize = 8;
/// The retry delay that is suggested to a client that has reached `HISTORY_REQUESTS_MAX`. It is
/// short, because reading a page takes only milliseconds.
const HISTORY_RETRY_AFTER: Duration = Duration::from_millis(100);

impl Session {
    pub(super) fn send_message(
        &mut self,
        now: Instant,
        identity: &Identity,
        rate_limiter: &SharedBucket,
        message: SubmittedMessage,
    ) {
        let tag = message.request.tag;
        let message_id = message.request.message_id.clone();
        let refuse = |conversation, problem| {
            let message_id = message_id.as_str().to_owned();
            SessionOutput::SendResult { tag, conversation, message_id, result: Err(problem) }
        };
        let mut proposal = match message.into_proposal(identity) {
            Ok(proposal) => proposal,
            Err(problem) => return self.emit(refuse(None, problem)),
        };
        let conversation = proposal.conversation;
        if self.deliveries.kind(conversation).is_some() {
            proposal.new_direct_peer = None;
        }
        if let Err(rate_limited) = rate_limiter.take(now) {
            return self.emit(refuse(Some(conversation), rate_limited.into()));
        }
        let ticket = self.allocate_ticket();
        self.sends.start(ticket, PendingSend { tag, conversation, message_id, received_at: now });
        self.actions.push_back(Action::Propose { ticket, proposal });
    }

    /// Confirms the messages up to `seq`.
    ///
    /// `read` is `None` if the messages were only delivered. If they were read, `read` holds the
    /// seq ranges of the messages that the device could not decrypt.
    pub(super) fn confirm(
        &mut self,
        identity: &Identity,
        tag: u64,
        conversation: ConversationId,
        seq: Seq,
        read: Option<UnreadableRanges>,
    ) {
        let mut cursor = self.deliveries.cursor(conversation);
        let last_seq = self.deliveries.last_seq(conversation);
        if self.deliveries.is_channel(conversation) {
            // A channel stores only how far the user has read, so a delivery confirmation needs no
            // write: just advance the cursor in memory. Do so only up to the last seq that this
            // connection knows. A confirmation beyond that still goes to the shard, because only
            // the shard can say whether such a message exists.
            cursor.delivered = cursor.delivered.max(seq.min(last_seq));
        }
        let confirmed = if read.is_some() { cursor.read } else { cursor.delivered };
        // A read confirmation also clears the user's "marked as unread" flag. If that flag is set,
        // the command must be proposed even if it moves no cursor.
        let removes_mark = read.is_some() && self.deliveries.marked_unread.contains(&conversation);
        planted::bug!(ConfirmNotWritten => return self.emit_confirmed(tag, conversation, Ok(cursor)));
        if seq <= confirmed && !removes_mark {
            return self.emit_confirmed(tag, conversation, Ok(cursor));
        }
        let user = identity.user.clone();
        let device = identity.device;
        let command = if self.is_background && read.is_none() {
            Command::ConfirmInBackground { user, device, seq }
        } else {
            let is_read = read.is_some();
            let unreadable = read.unwrap_or_default().between(cursor.read, seq);
            // The send pipeline sets `hidden` if the user hides read receipts.
            Command::Confirm { user, device, seq, read: is_read, hidden: false, unreadable }
        };
        let ticket = self.allocate_ticket();
        let proposal = Proposal::new(conversation, command);
        self.confirmations.insert(ticket, (tag, conversation));
        self.actions.push_back(Action::Confirm { ticket, proposal, is_known: seq <= last_seq });
    }

    /// Answers a confirmation, and on success raises the connection's cursor.
    ///
    /// The connection learns the device's cursor both from the leader and from the local replica,
    /// and either may be behind the other. So that the reported cursor never decreases, the
    /// response has the highest cursor that this connection has seen.
    fn emit_confirmed(
        &mut self,
        tag: u64,
        id: ConversationId,
        result: Result<Watermarks, Problem>,
    ) {
        let result = result.map(|marks| self.deliveries.raise_cursor(id, marks));
        self.emit(SessionOutput::Confirmed { tag, conversation: Some(id), result });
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

    /// Returns the unanswered message with this ticket, or `None` for any other proposal.
    pub(crate) fn pending_send(&self, ticket: Ticket) -> Option<&PendingSend> {
        self.sends.get(ticket)
    }

    /// Handles the result of [`Action::Propose`] or [`Action::Confirm`].
    ///
    /// If the proposal was a message, returns the time at which its request arrived, and its
    /// conversation.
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
        let (tag, id) = self.confirmations.remove(&ticket).expect("each proposal completes once");
        let cursor = |CommitInfo { delivered, read, .. }| Watermarks { delivered, read };
        self.emit_confirmed(tag, id, commit_or_problem(result).map(cursor));
        None
    }

    /// Implements the planted bug `premature_receipt`.
    fn planted_receipt(&mut self, conversation: ConversationId, seq: Seq) {
        let read = self.deliveries.watermarks(conversation).read;
        let mut affected = SeqRanges::default();
        affected.insert(Seq(seq.0 - 1), seq);
        let watermarks = Watermarks { delivered: seq, read };
        self.emit_status(conversation, watermarks, UnreadableRanges::default(), affected);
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
            planted::bug!(PrematureReceipt => self.planted_receipt(conversation, commit.seq));
            let mut watermarks = self.deliveries.watermarks(conversation);
            // With no other members, a message counts as delivered and read at once.
            watermarks.raise(Watermarks { delivered: commit.delivered, read: commit.read });
            SendAck {
                seq: commit.seq,
                at: commit.at,
                order: commit.order,
                duplicate,
                contiguous: self.deliveries.is_contiguous(conversation, commit.seq),
                delivered: commit.seq <= watermarks.delivered,
                read: commit.seq <= watermarks.read
                    && !self.deliveries.unreadable_ranges(conversation).contains(commit.seq),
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
}
