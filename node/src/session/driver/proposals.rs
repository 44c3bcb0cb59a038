//! Submits a connection's proposals to the router, which forwards them to the shard's leader, and
//! returns each outcome to the session core under its [`Ticket`], the core's id for the proposal.
//!
//! Two kinds of message need a step before they are submitted:
//!
//! * An end-to-end encrypted message that changes the group's keys (an MLS handshake) is checked
//!   for well-formedness.
//! * A message with attachments waits until its conversation is granted access to them. The grant
//!   may commit in another Raft group, so it yields a fencing token (`Fence`) that the message
//!   carries. The conversation refuses it if the grant may have been revoked since.

use std::sync::{Arc, LazyLock};

use chat::{CanonicalId, Command, ConversationId, LinkTarget, MessageId, Outcome, Seq, UserId};
use metrics::{Counter, counter};
use proto::{Problem, ProblemCode};

use super::{Completion, Driver, PendingProposal};
use crate::assets::GrantedAssets;
use crate::auth::tokens::Identity;
use crate::runtime::stats;
use crate::session::core::ProposalError;
use crate::session::grant_queue::QueuedProposal;
use crate::session::protocol::{Proposal, Ticket};
use crate::session::{SessionContext, mls_validation};
use crate::shard::config_watch::require_encryption_support;
use crate::shard::problems;
use crate::shard::router::{OutcomeFuture, RouteError};

impl Driver {
    pub(super) async fn propose(&mut self, ticket: Ticket, mut proposal: Proposal) {
        if let Command::Confirm { user, read: true, hidden, .. } = &mut proposal.command {
            // Uses this node's copy of the user's record. If that cannot be read, the receipt is
            // hidden.
            *hidden =
                self.context.replica.settings(user).map_or(true, |settings| settings.hide_read);
        }
        if let Command::Send(message) = &proposal.command
            && let Some(encrypted) = &message.body.encrypted
            && let Err(problem) = require_encryption_support((self.context.feature_level)())
                .and_then(|()| mls_validation::validate_handshake(proposal.conversation, encrypted))
        {
            return self.handle_outcome(ticket, Err(ProposalError::NotProposed(problem)));
        }
        let id = proposal.conversation;
        if let Command::Send(message) = &proposal.command
            && let Some(receiver) = &proposal.new_direct_peer
            && let Err(problem) = Box::pin(self.context.lists.check_direct_conversation(
                id,
                &message.sender,
                receiver,
            ))
            .await
        {
            return self.handle_outcome(ticket, Err(ProposalError::NotProposed(problem)));
        }
        if let Some(ready) = self.grant_queues.enqueue(ticket, proposal) {
            self.submit(ready);
        }
        self.start_grants();
    }

    /// Starts granting each conversation access to the attachments of its first queued message.
    fn start_grants(&mut self) {
        while let Some((id, assets)) = self.grant_queues.poll_grant() {
            let identity = self.identity.clone().expect("only an authenticated session sends");
            let (context, message) =
                (Arc::clone(&self.context), self.grant_queues.first_message_id(id));
            self.background.push(Box::pin(async move {
                let granted = match assets {
                    Some(assets) => {
                        context.assets.grant_to_conversation(&identity.user, &assets, id).await
                    }
                    None => Err(Problem::from_code(ProblemCode::AssetNotAccessible)),
                };
                let granted = match granted {
                    Err(problem) if problem.code == ProblemCode::AssetNotAccessible => {
                        allow_if_duplicate(&context, &identity, (id, &message), problem).await
                    }
                    granted => granted,
                };
                Completion::Granted(
                    id,
                    granted.map_err(|problem| problem.with_field("attachmentURI")),
                )
            }));
        }
    }

    /// Submits the message that waited for this grant, or fails it if the grant failed. Then
    /// submits the proposals that it blocked.
    pub(super) fn handle_granted(
        &mut self,
        id: ConversationId,
        result: Result<GrantedAssets, Problem>,
    ) {
        let (mut first, unblocked) = self.grant_queues.complete_grant(id);
        match result {
            Ok(granted) => {
                if let Command::Send(message) = &mut first.proposal.command {
                    granted.apply_to(message);
                }
                self.submit(first);
            }
            Err(problem) => {
                self.handle_outcome(first.ticket, Err(ProposalError::NotProposed(problem)))
            }
        }
        unblocked.into_iter().for_each(|queued| self.submit(queued));
        self.start_grants();
    }

    fn submit(&mut self, QueuedProposal { ticket, mut proposal }: QueuedProposal) {
        if let Command::Send(message) = &mut proposal.command {
            self.context.entropy.fill(&mut message.body.salt.0);
        }
        let id = proposal.conversation;
        let command = proto::encode_conversation_command(id, &proposal.command);
        let _span = tracing::debug_span!("route", slot = id.slot()).entered();
        let mut routed =
            self.context.router.submit_ordered(&self.proposal_order, id.slot(), command);
        if let (Some(receiver), Command::Send(message)) =
            (proposal.new_direct_peer, proposal.command)
        {
            let (context, members) = (Arc::clone(&self.context), [message.sender, receiver]);
            routed = Box::pin(await_and_add_to_lists(context, id, members, routed));
        }
        // Binary clients get the status separately from the acknowledgement.
        let router = (!self.binary).then(|| self.context.router.clone());
        self.outcomes.push(PendingProposal { ticket, slot: id.slot(), routed, router });
    }

    pub(super) fn handle_outcome(
        &mut self,
        ticket: Ticket,
        result: Result<Outcome, ProposalError>,
    ) {
        let stored = match &result {
            Ok(Outcome::Accepted(commit)) => Some(commit.seq),
            _ => None,
        };
        let sends = send_counter(&result);
        let Some((since, conversation)) = self.session.handle_outcome(ticket, result) else {
            return;
        };
        sends.increment(1);
        if let Some(seq) = stored {
            let latency = since.elapsed();
            stats::MESSAGES_SENT.increment(1);
            stats::ACK_SECONDS.record(latency.as_secs_f64());
            let now_us = self.context.clock.now_us();
            self.context.trace.record_response(CanonicalId { conversation, seq }, latency, now_us);
            // If another node is the leader, the outcome arrives before this node has applied the
            // message.
            if self.session.try_skip_hint(conversation, seq)
                && let Some(mailbox) = &self.mailbox
            {
                mailbox.skip_up_to(conversation, seq);
            }
        }
    }
}

/// Awaits the outcome of a message that may start a direct conversation. If it does, adds the
/// conversation to both users' lists before returning.
async fn await_and_add_to_lists(
    context: Arc<SessionContext>,
    id: ConversationId,
    [sender, receiver]: [UserId; 2],
    routed: OutcomeFuture,
) -> Result<Outcome, RouteError> {
    let result = routed.await;
    if let Ok(Outcome::Accepted(commit) | Outcome::Duplicate(commit)) = &result
        && commit.seq == Seq(1)
    {
        let peer_link = |user: &UserId| LinkTarget::Peer(user.clone());
        let (sender_link, receiver_link) = (peer_link(&receiver), peer_link(&sender));
        context.lists.add_to_lists(id, &[(sender, sender_link), (receiver, receiver_link)]).await;
    }
    result
}

/// Lets a message through despite a failed grant if the device has sent it before, so that it is
/// answered as a duplicate.
///
/// A refusal would promise that nothing was written, and the assets may be gone only because the
/// stored message has since been deleted.
async fn allow_if_duplicate(
    context: &SessionContext,
    identity: &Identity,
    (id, message): (ConversationId, &MessageId),
    problem: Problem,
) -> Result<GrantedAssets, Problem> {
    context.router.linearize(id.slot()).await.map_err(|error| problems::from_route(&error))?;
    let earlier_sends = context
        .replica
        .locate_message(id, message)
        .map_err(|error| problems::from_store(&error))?;
    match earlier_sends.iter().any(|earlier| earlier.device == identity.device) {
        // Any fence will do: different content under a used message id is a conflict, so nothing
        // new is stored.
        true => Ok(GrantedAssets::default()),
        false => Err(problem),
    }
}

static SENDS: LazyLock<[Counter; 9]> = LazyLock::new(|| {
    let labels = [
        "accepted",
        "duplicate",
        "refused",
        "conflict",
        "overloaded",
        "unavailable",
        "unknown",
        "stopped",
        "not_proposed",
    ];
    labels.map(|outcome| counter!("synod_sends_total", "outcome" => outcome))
});

/// Returns the counter for a send with this result.
fn send_counter(result: &Result<Outcome, ProposalError>) -> &'static Counter {
    let index = match result {
        Ok(Outcome::Accepted(_)) => 0,
        Ok(Outcome::Duplicate(_)) => 1,
        Ok(Outcome::Refused(_)) => 2,
        Ok(Outcome::Conflict(_)) => 3,
        Err(ProposalError::Route(RouteError::Overloaded { .. } | RouteError::DiskFull { .. })) => 4,
        Err(ProposalError::Route(RouteError::Unavailable { .. })) => 5,
        Err(ProposalError::Route(RouteError::Unknown)) => 6,
        Err(ProposalError::Route(RouteError::Stopped)) => 7,
        Err(ProposalError::NotProposed(_)) => 8,
    };
    &SENDS[index]
}
