//! The path from a client's request to a conversation's shard, shared by sessions and the REST API.
//!
//! A [`Proposal`] passes three stages of the [`SendPipeline`]:
//!
//! 1. `check` runs the checks that are quick. A session awaits it in frame order.
//! 2. `approve` runs those that wait for another server: the application's before-send hook, and
//!    granting the conversation access to the attachments. A session keeps working meanwhile, and
//!    holds back only that conversation's later proposals. Most proposals skip this stage.
//! 3. `submit` hands it to the router.
//!
//! The rules that depend on the conversation's state are applied by `chat` when the command commits.
//!
//! For a connection, `check` reads nothing from other nodes in a known conversation: the sender's
//! settings and usage are in [`Profiles`], and [`ConversationLists`] remembers direct conversations.

mod hook;
mod mls_validation;
mod outcome;
mod policy;
mod proposal;
mod queries;

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::limits::ATTACHMENTS_MAX;
use chat::{
    AssetId, Command, ConversationHead, ConversationId, LinkTarget, Outcome, SendMessage, Seq,
    UserId,
};
use proto::{Destination, Problem, ProblemCode};

pub(crate) use self::hook::HookClient;
pub(crate) use self::outcome::{
    ProposalError, acknowledged_status, catch_up_for_duplicate, commit_or_problem, record_stored,
    refuse_overloaded, send_counter,
};
pub(crate) use self::policy::Policies;
pub(crate) use self::proposal::{Proposal, SubmittedMessage};
pub(crate) use self::queries::register_queries;
use self::queries::{IsStored, ReadHeadForSender};
use crate::assets::{AssetService, referenced_assets};
use crate::runtime::clock::Entropy;
use crate::shard::config_watch::{FeatureLevelSource, require_encryption_support};
use crate::shard::conversation_lists::ConversationLists;
use crate::shard::profiles::Profiles;
use crate::shard::query::{Recency, Shards};
use crate::shard::router::{CommandOrder, OutcomeFuture, RouteError};

/// Checks and submits the commands that users send to conversations.
pub(crate) struct SendPipeline {
    pub(crate) shards: Shards,
    pub(crate) profiles: Profiles,
    pub(crate) lists: Arc<ConversationLists>,
    pub(crate) assets: AssetService,
    pub(crate) hook: HookClient,
    pub(crate) policies: Policies,
    pub(crate) feature_level: FeatureLevelSource,
    pub(crate) entropy: Arc<dyn Entropy>,
}

impl SendPipeline {
    /// Runs both stages that precede submission, for a single proposal that did not come over a
    /// connection.
    ///
    /// # Errors
    /// As for [`Self::check`] and [`Self::approve`].
    pub(crate) async fn prepare(&self, proposal: &mut Proposal) -> Result<(), Problem> {
        self.run_checks(proposal, false).await?;
        if self.needs_approval(proposal) {
            Box::pin(self.approve(proposal)).await?;
        }
        Ok(())
    }

    /// Runs the quick checks of a connection's proposal, and completes the command with what its
    /// shard cannot know. Only a refusal, the first message in a direct conversation through this
    /// node, or a miss in the profile cache may wait for other nodes.
    ///
    /// # Errors
    /// The problem to answer with. Nothing was proposed.
    pub(crate) async fn check(&self, proposal: &mut Proposal) -> Result<(), Problem> {
        self.run_checks(proposal, true).await
    }

    async fn run_checks(
        &self,
        proposal: &mut Proposal,
        over_connection: bool,
    ) -> Result<(), Problem> {
        let id = proposal.conversation;
        if let Command::Confirm { user, read: true, hidden, .. } = &mut proposal.command {
            *hidden = self.profiles.hides_read(user, over_connection).await?;
        }
        let mut new_peer = proposal.new_direct_peer.as_ref();
        if let Command::Send(message) = &proposal.command
            && new_peer.is_some()
            && self.lists.direct_exists(id, &message.sender).await?
        {
            new_peer = None;
        }
        if let Err(problem) = self.policies.check(proposal, new_peer).await {
            Box::pin(self.refuse_unless_duplicate(proposal, problem)).await?;
        }
        let Command::Send(message) = &proposal.command else { return Ok(()) };
        if let Some(encrypted) = &message.body.encrypted {
            require_encryption_support((self.feature_level)())?;
            mls_validation::validate_handshake(id, encrypted)?;
        }
        if let Some(receiver) = new_peer {
            Box::pin(self.lists.check_direct_conversation(id, &message.sender, receiver)).await?;
        }
        Ok(())
    }

    /// Returns whether [`Self::approve`] must run before the proposal is submitted.
    pub(crate) fn needs_approval(&self, proposal: &Proposal) -> bool {
        required_assets(proposal).is_none_or(|assets| !assets.is_empty())
            || (hook::author(proposal).is_some() && self.hook.is_set())
    }

    /// Asks the before-send hook, then grants the conversation access to the attachments.
    ///
    /// # Errors
    /// The problem to answer with. The proposal must not be submitted.
    pub(crate) async fn approve(&self, proposal: &mut Proposal) -> Result<(), Problem> {
        if let Err(problem) = self.ask_hook(proposal).await {
            return self.refuse_unless_duplicate(proposal, problem).await;
        }
        match self.grant_assets(proposal).await {
            // The assets may be gone only because the stored message has since been deleted.
            Err(problem) if problem.code == ProblemCode::AssetNotAccessible => {
                self.refuse_unless_duplicate(proposal, problem.with_field("attachmentURI")).await
            }
            granted => granted,
        }
    }

    async fn ask_hook(&self, proposal: &Proposal) -> Result<(), Problem> {
        let Some(author) = hook::author(proposal) else { return Ok(()) };
        if !self.hook.is_set() || self.is_stored(proposal, Recency::Monotonic).await? {
            return Ok(());
        }
        // A sender is a member of the direct conversation that its receiver implies.
        if let Command::Send(SendMessage { receiver: Some(receiver), .. }) = &proposal.command {
            let to = Destination::Receiver(receiver.as_str());
            return self.hook.call(&hook::describe(proposal, author, to)).await;
        }
        let head = self.require_sender(proposal.conversation, author).await?;
        let to = Destination::for_sender(&head.kind, author);
        self.hook.call(&hook::describe(proposal, author, to)).await
    }

    /// The grant may commit in another Raft group, so it yields a fencing token that the message
    /// carries. The conversation refuses the message if the grant may have been revoked since.
    async fn grant_assets(&self, proposal: &mut Proposal) -> Result<(), Problem> {
        let assets = required_assets(proposal)
            .ok_or_else(|| Problem::from_code(ProblemCode::AssetNotAccessible))?;
        let id = proposal.conversation;
        if let Command::Send(message) = &mut proposal.command
            && !assets.is_empty()
        {
            self.assets
                .grant_to_conversation(&message.sender, &assets, id)
                .await?
                .apply_to(message);
        }
        Ok(())
    }

    /// Fails with `problem`, unless the device has already used this message or change id. Then the
    /// shard stores nothing new and answers with a duplicate or a conflict, whereas a refusal would
    /// wrongly promise that nothing was written.
    async fn refuse_unless_duplicate(
        &self,
        proposal: &Proposal,
        problem: Problem,
    ) -> Result<(), Problem> {
        match self.is_stored(proposal, Recency::Linearizable).await? {
            true => Ok(()),
            false => Err(problem),
        }
    }

    /// Returns whether the conversation has a message or change with the proposal's device and id.
    async fn is_stored(&self, proposal: &Proposal, recency: Recency) -> Result<bool, Problem> {
        let (id, device, is_change) = match &proposal.command {
            Command::Send(message) => (message.message_id.clone(), message.device, false),
            Command::Change(change) => (change.change_id.clone(), change.device, true),
            _ => return Ok(false),
        };
        let query = IsStored { conversation: proposal.conversation, id, device, is_change };
        self.shards.query_with(recency, query).await
    }

    /// Checks that `user` is a member who may send messages, and returns the conversation's head.
    /// Only a refusal is linearizable.
    ///
    /// # Errors
    /// `not_a_member`, `posting_not_allowed` or `no_such_conversation`, as the shard would answer.
    pub(crate) async fn require_sender(
        &self,
        id: ConversationId,
        user: &UserId,
    ) -> Result<ConversationHead, Problem> {
        let query = || ReadHeadForSender { id, user: user.clone() };
        match self.shards.query(query()).await {
            Err(Problem {
                code:
                    ProblemCode::NotAMember
                    | ProblemCode::PostingNotAllowed
                    | ProblemCode::NoSuchConversation,
                ..
            }) => {}
            result => return result,
        }
        self.shards.query_with(Recency::Linearizable, query()).await
    }

    /// Submits a prepared proposal. It is enqueued, after the earlier ones of `order`, before this
    /// returns.
    pub(crate) fn submit(&self, order: &CommandOrder, mut proposal: Proposal) -> OutcomeFuture {
        if let Command::Send(message) = &mut proposal.command {
            self.entropy.fill(&mut message.body.salt.0);
        }
        let id = proposal.conversation;
        let command = proto::encode_conversation_command(id, &proposal.command);
        let _span = tracing::debug_span!("route", slot = id.slot()).entered();
        let routed = self.shards.router().submit_ordered(order, id.slot(), command);
        match (proposal.new_direct_peer, proposal.command) {
            (Some(receiver), Command::Send(message)) => {
                let (lists, members) = (Arc::clone(&self.lists), [message.sender, receiver]);
                Box::pin(await_and_add_to_lists(lists, id, members, routed))
            }
            _ => routed,
        }
    }
}

/// Returns the assets to grant, or `None` if a reference is invalid. A message with too many
/// attachments gets none: the conversation refuses it anyway, and each grant would cost a log entry.
fn required_assets(proposal: &Proposal) -> Option<BTreeSet<AssetId>> {
    match &proposal.command {
        Command::Send(message) if message.body.attachment_uris.len() <= ATTACHMENTS_MAX => {
            referenced_assets(&message.body)
        }
        _ => Some(BTreeSet::new()),
    }
}

/// Awaits the outcome of a message that may start a direct conversation. If it does, adds the
/// conversation to both users' lists before returning.
async fn await_and_add_to_lists(
    lists: Arc<ConversationLists>,
    id: ConversationId,
    [sender, receiver]: [UserId; 2],
    routed: OutcomeFuture,
) -> Result<Outcome, RouteError> {
    let result = routed.await;
    if let Ok(Outcome::Accepted(commit) | Outcome::Duplicate(commit)) = &result
        && commit.seq == Seq(1)
    {
        lists.remember_direct(id);
        let peer_link = |user: &UserId| LinkTarget::Peer(user.clone());
        let (sender_link, receiver_link) = (peer_link(&receiver), peer_link(&sender));
        lists.add_to_lists(id, &[(sender, sender_link), (receiver, receiver_link)]).await;
    }
    result
}

#[cfg(test)]
mod tests;
