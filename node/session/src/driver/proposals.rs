//! Submits a connection's proposals to the router, which forwards them to the shard's leader, and
//! returns each outcome to the session core under its [`Ticket`], the core's id for the proposal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chat::{CanonicalId, Command, Outcome};
use futures::StreamExt as _;
use proto::Problem;
use runtime::cost::Payer;
use shard::routing::router::{Receipt, RouteError};
use tokio::time::Instant;

use super::{Completion, Driver, PendingProposal};
use crate::admission::SendAdmission;
use crate::approval_queue::QueuedProposal;
use crate::protocol::{Action, Ticket};
use crate::send::{Proposal, ProposalError, record_stored, refuse_overloaded, send_counter};

impl Driver {
    pub(super) async fn propose(&mut self, ticket: Ticket, mut proposal: Proposal) {
        if !self.admit(ticket, &proposal) {
            let result = Err(refuse_overloaded());
            send_counter(&result).increment(1);
            self.session.handle_outcome(ticket, result);
            return;
        }
        if let Err(problem) = self.context.pipeline.check(&mut proposal).await {
            return self.handle_outcome(ticket, Err(ProposalError::NotProposed(problem)), None);
        }
        let queued = QueuedProposal::new(ticket, proposal);
        self.unapproved_bytes += queued.bytes;
        if let Some(ready) = self.approval_queues.admit(queued) {
            self.approve_or_submit(ready);
        }
    }

    /// Hands a receipt to the router, which proposes it together with those of other connections.
    pub(super) async fn confirm(&mut self, ticket: Ticket, mut proposal: Proposal, is_known: bool) {
        if let Err(problem) = self.context.pipeline.check(&mut proposal).await {
            return self.handle_outcome(ticket, Err(ProposalError::NotProposed(problem)), None);
        }
        let Proposal { conversation, command, .. } = proposal;
        if let Command::Confirm { read: true, unreadable, .. } = &command {
            // If the previous receipt listed messages that the device could not decrypt, wait until
            // it has completed. Otherwise this receipt could overtake it and mark those messages as
            // read. That could not be corrected, because a message that counts as read stays read.
            if self.has_unreadable_in_flight {
                self.await_receipts().await;
            }
            self.has_unreadable_in_flight = !unreadable.is_empty();
        }
        let routed =
            self.context.router.submit_receipt(Receipt { conversation, command, is_known });
        let slot = conversation.slot();
        let submitted_at = Instant::now();
        let pending =
            PendingProposal { ticket, slot, submitted_at, routed, router: None, is_receipt: true };
        self.outcomes.push(pending);
    }

    /// Waits for the outcomes of the connection's receipts.
    ///
    /// A connection waits for them before it closes or moves to the background, so that it keeps
    /// suppressing push notifications until then. Otherwise the user could get a push notification
    /// for a message that they have already confirmed.
    pub(super) async fn await_receipts(&mut self) {
        let receipts = self.outcomes.iter().filter(|pending| pending.is_receipt);
        let mut tickets: BTreeSet<Ticket> = receipts.map(|pending| pending.ticket).collect();
        while !tickets.is_empty()
            && let Some((ticket, result, latency)) = self.outcomes.next().await
        {
            tickets.remove(&ticket);
            self.handle_outcome(ticket, result.map_err(ProposalError::Route), Some(latency));
        }
    }

    /// Completes the confirmations that the client sent before the connection ended.
    pub(super) async fn finish_confirmations(&mut self) {
        for action in self.session.take_confirmations() {
            if let Action::Confirm { ticket, proposal, is_known } = action {
                self.confirm(ticket, proposal, is_known).await;
            }
        }
        self.await_receipts().await;
    }

    /// Returns whether the node has capacity for `proposal`. Only messages are ever refused.
    fn admit(&mut self, ticket: Ticket, proposal: &Proposal) -> bool {
        let Command::Send(message) = &proposal.command else { return true };
        let admission = self.admission.get_or_insert_with(|| {
            let permits = self.context.limits.send_permits(Payer::User(message.sender.clone()));
            Box::new(SendAdmission::new(permits))
        });
        admission.admit(Instant::now(), ticket, proposal.conversation, &message.message_id)
    }

    /// Starts the approval of a proposal if it needs one, and otherwise submits it. Returns whether
    /// it was submitted.
    ///
    /// The proposal must not be waiting behind an earlier one.
    fn approve_or_submit(&mut self, mut queued: QueuedProposal) -> bool {
        if !self.context.pipeline.needs_approval(&queued.proposal) {
            self.submit(queued);
            return true;
        }
        self.approval_queues.block(queued.proposal.conversation);
        let pipeline = Arc::clone(&self.context.pipeline);
        self.background.push(Box::pin(async move {
            let result = pipeline.approve(&mut queued.proposal).await;
            Completion::Approved(Box::new(queued), result)
        }));
        false
    }

    /// Submits or fails a proposal whose approval has finished. Then continues with the proposals
    /// that were queued behind it.
    pub(super) fn handle_approved(&mut self, queued: QueuedProposal, result: Result<(), Problem>) {
        let id = queued.proposal.conversation;
        match result {
            Ok(()) => self.submit(queued),
            Err(problem) => {
                self.unapproved_bytes -= queued.bytes;
                self.handle_outcome(queued.ticket, Err(ProposalError::NotProposed(problem)), None);
            }
        }
        while let Some(next) = self.approval_queues.next_or_unblock(id) {
            if !self.approve_or_submit(next) {
                break;
            }
        }
    }

    fn submit(&mut self, QueuedProposal { ticket, proposal, bytes }: QueuedProposal) {
        self.unapproved_bytes -= bytes;
        let slot = proposal.conversation.slot();
        let submitted_at = Instant::now();
        let routed = self.context.pipeline.submit(&self.proposal_order, proposal);
        // The pending proposal needs the router only if the acknowledgement includes the message's
        // status, which is the case for JSON clients. Binary clients get the status separately from
        // the acknowledgement.
        let router = (!self.binary).then(|| self.context.router.clone());
        self.outcomes.push(PendingProposal {
            ticket,
            slot,
            submitted_at,
            routed,
            router,
            is_receipt: false,
        });
    }

    /// Handles the result of an admitted proposal.
    ///
    /// `latency` is the time since the proposal was submitted, or `None` if it never was. It
    /// excludes the time for the approval, because a slow before-send hook does not mean that the
    /// node is overloaded.
    pub(super) fn handle_outcome(
        &mut self,
        ticket: Ticket,
        result: Result<Outcome, ProposalError>,
        latency: Option<Duration>,
    ) {
        if matches!(result, Err(ProposalError::Route(RouteError::Overloaded { .. })))
            && let Some(send) = self.session.pending_send(ticket)
            && let Some(admission) = &mut self.admission
        {
            admission.await_resend(Instant::now(), ticket, send.conversation, &send.message_id);
        }
        let stored = match &result {
            Ok(Outcome::Accepted(commit)) => Some(commit.seq),
            _ => None,
        };
        let sends = send_counter(&result);
        let is_applied = result.is_ok();
        let Some((since, conversation)) = self.session.handle_outcome(ticket, result) else {
            return;
        };
        sends.increment(1);
        let now = Instant::now();
        if let Some(admission) = &mut self.admission {
            admission.release(now, latency.filter(|_| is_applied));
        }
        if let Some(seq) = stored {
            let id = CanonicalId { conversation, seq };
            let now_us = self.context.clock.now_us();
            record_stored(&self.context.trace, id, now - since, now_us);
            // If another node is the leader, the outcome arrives before this node has applied the
            // message. The hint that would notify this session of the message is then still to
            // come. The session does not need it, so tell the mailbox to drop it.
            if self.session.try_skip_hint(conversation, seq)
                && let Some(mailbox) = &self.mailbox
            {
                mailbox.skip_up_to(conversation, seq);
            }
        }
    }
}
