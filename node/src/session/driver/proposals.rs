//! Submits a connection's proposals to the router. A message with attachments is submitted only
//! after its conversation was granted access to them.

use std::sync::Arc;

use chat::{Command, ConversationId, Fence, LinkTarget, MessageId, Outcome, Seq, UserId};
use proto::{Problem, ProblemCode};

use super::{Completion, Driver, PendingProposal};
use crate::auth::tokens::Identity;
use crate::session::SessionContext;
use crate::session::core::ProposalError;
use crate::session::grant_queue::QueuedProposal;
use crate::shard::problems;
use crate::shard::router::{OutcomeFuture, RouteError};

impl Driver {
    /// Starts granting each conversation access to the attachments of its first queued message.
    pub(super) fn start_grants(&mut self) {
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

    pub(super) fn handle_granted(&mut self, id: ConversationId, result: Result<Fence, Problem>) {
        let (mut first, unblocked) = self.grant_queues.complete_grant(id);
        match result {
            Ok(fence) => {
                if let Command::Send(message) = &mut first.proposal.command {
                    message.fence = fence;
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

    pub(super) fn submit(&mut self, QueuedProposal { ticket, mut proposal }: QueuedProposal) {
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
            routed = Box::pin(await_and_link_conversation(context, id, members, routed));
        }
        // Binary clients get the status separately from the acknowledgement.
        let router = (!self.binary).then(|| self.context.router.clone());
        self.outcomes.push(PendingProposal { ticket, slot: id.slot(), routed, router });
    }
}

/// Awaits the outcome of a message that may start a direct conversation. If it does, adds the
/// conversation to both users' lists before returning.
async fn await_and_link_conversation(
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
) -> Result<Fence, Problem> {
    context.router.linearize(id.slot()).await.map_err(|error| problems::from_route(&error))?;
    let earlier_sends = context
        .replica
        .locate_message(id, message)
        .map_err(|error| problems::from_store(&error))?;
    match earlier_sends.iter().any(|earlier| earlier.device == identity.device) {
        // Any fence will do: different content under a used message id is a conflict, so nothing
        // new is stored.
        true => Ok(Fence::default()),
        false => Err(problem),
    }
}
