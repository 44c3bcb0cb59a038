//! The path from a client's request to a conversation's shard, shared by sessions and the REST API.
//!
//! A [`Proposal`] passes three stages of the [`SendPipeline`]:
//!
//! 1. `check` runs the quick checks. A session awaits this stage for each proposal, in the order of
//!    the frames.
//! 2. `approve` runs the steps that must wait for another server: calling the application's
//!    before-send hook, checking for a block in a managed group, and granting the conversation
//!    access to the attachments. A session keeps working meanwhile, and holds back only that
//!    conversation's later proposals. Most proposals skip this stage.
//! 3. `submit` hands the proposal to the router.
//!
//! Changes to groups and profiles arrive only through the REST API. They pass the same checks in
//! one step: `check_management` or `check_profile`.
//!
//! The rules that depend on the conversation's state are applied by `chat` when the command
//! commits.
//!
//! When a connection sends to a conversation that this node already knows, `check` reads nothing
//! from other nodes. The sender's settings and usage are cached in [`Profiles`], and
//! [`ConversationLists`] remembers which direct conversations exist.

mod hook;
mod managed_blocks;
mod migration;
mod mls_validation;
mod outcome;
mod policy;
mod proposal;
mod queries;

use std::collections::BTreeSet;
use std::sync::Arc;

use assets::{AssetService, referenced_assets};
use auth::tokens::Identity;
use chat::{
    AssetId, ChangeMessage, Command, ConversationHead, ConversationId, MessageOp, Outcome,
    Permission, Permissions, SendMessage, Seq, UserCommand, UserId,
};
use proto::text::check_graphemes;
use proto::{Destination, Problem, ProblemCode};
use runtime::clock::Entropy;
use shard::read::conversation_lists::ConversationLists;
use shard::read::profiles::Profiles;
use shard::read::query::{Recency, Shards};
use shard::routing::router::{CommandOrder, OutcomeFuture, RouteError};

pub use self::hook::HookClient;
pub use self::managed_blocks::UnmanagedConversations;
pub use self::outcome::{
    ProposalError, acknowledged_status, catch_up_for_duplicate, commit_or_problem, record_stored,
    refuse_overloaded, send_counter,
};
pub use self::policy::Policies;
pub use self::proposal::{Proposal, SubmittedMessage};
pub use self::queries::register_queries;
use self::queries::{Authorize, FindThreadRoot, IsStored};

/// Checks and submits the commands that users send to conversations.
pub struct SendPipeline {
    /// Reads and writes any shard.
    pub shards: Shards,
    /// Reads users' profiles and sessions, with a cache.
    pub profiles: Profiles,
    /// Checks and reads users' conversation lists.
    pub lists: Arc<ConversationLists>,
    /// Stores files and controls access to them.
    pub assets: AssetService,
    /// Calls the before-send hook.
    pub hook: HookClient,
    /// Enforces the cluster's policies and the storage quota.
    pub policies: Policies,
    /// Caches which conversations are not managed groups (groups that the application's backend
    /// runs).
    ///
    /// Only a message to a managed group needs an extra read to check whether its sender is
    /// blocked, so most messages can skip that read.
    pub unmanaged: UnmanagedConversations,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
}

impl SendPipeline {
    /// Runs `check` and `approve`, the two stages before submission, for a single proposal that did
    /// not come over a connection.
    ///
    /// # Errors
    /// As for `Self::check` and `Self::approve`.
    pub async fn prepare(&self, proposal: &mut Proposal) -> Result<(), Problem> {
        self.run_checks(proposal, false).await?;
        if self.needs_approval(proposal) {
            Box::pin(self.approve(proposal)).await?;
        }
        Ok(())
    }

    /// Runs the quick checks on a connection's proposal, and adds to the command the information
    /// that its shard cannot look up.
    ///
    /// This waits for other nodes only in four cases:
    ///
    /// * The proposal is about to be refused.
    /// * It is the first message in a direct conversation that is sent through this node.
    /// * It is a reply in a thread.
    /// * The profile cache has a miss.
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
        // The router would also refuse an oversized command, but only after the hook has been
        // called and the assets have been granted. Refuse it before that work is done.
        proposal.command.check_size()?;
        if let Err(problem) = check_text(&proposal.command) {
            Box::pin(migration::refuse_invalid_text(self, proposal, problem)).await?;
        }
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
            mls_validation::validate_handshake(id, encrypted)?;
        }
        if let Some(receiver) = new_peer {
            let is_unsolicited = is_unsolicited(message, receiver);
            let check =
                self.lists.check_direct_conversation(id, &message.sender, receiver, is_unsolicited);
            Box::pin(check).await?;
        }
        if let Command::Send(message) = &mut proposal.command
            && let Some(thread) = message.body.thread
        {
            message.body.thread = Some(Box::pin(self.thread_root(id, message, thread)).await?);
        }
        Ok(())
    }

    /// Returns the first message of the thread that contains the message `thread`. Threads do not
    /// nest, so a reply to a message inside a thread belongs to that same thread.
    async fn thread_root(
        &self,
        id: ConversationId,
        message: &SendMessage,
        thread: Seq,
    ) -> Result<Seq, Problem> {
        let query = || FindThreadRoot {
            id,
            thread,
            device: message.device,
            message_id: message.message_id.clone(),
        };
        if let Some(root) = self.shards.query(query()).await? {
            return Ok(root);
        }
        // The read above may have been stale, so try again with a linearizable read. If the message
        // `thread` still does not exist, return it unchanged. The shard then refuses the send.
        Ok(self.shards.query_with(Recency::Linearizable, query()).await?.unwrap_or(thread))
    }

    /// Checks a command with which `caller` creates, joins or manages conversation `id`: its size,
    /// their permission, their quota and the hook, in that order.
    ///
    /// # Errors
    /// The problem to answer with. The command must not be proposed.
    pub async fn check_management(
        &self,
        caller: &Identity,
        id: ConversationId,
        command: &Command,
    ) -> Result<(), Problem> {
        command.check_size()?;
        let user = &caller.user;
        let required = match command {
            Command::CreateGroup { .. } | Command::AcceptInvitation { .. } => None,
            Command::AddMembers { .. } => Some(Permission::Invite),
            Command::SetBan { .. } => Some(Permission::Moderate),
            Command::SetRole { .. } => Some(Permission::SetRoles),
            Command::SetRetention { .. } => Some(Permission::Retention),
            _ => Some(Permission::Update),
        };
        let mut head = None;
        if let Some(required) = required {
            let head = head.insert(self.authorize(id, user, required).await?);
            self.check_not_blocked_in_group(id, head, user).await?;
        }
        // In a managed group with two members, refuse an invitation if the other member has blocked
        // the inviter. A block applies to such a group only while it has two members. Without this
        // check, a blocked user could escape the block by inviting a third member.
        if let Command::AcceptInvitation { inviter, .. } = command
            && self.may_be_managed(id)
        {
            self.check_not_blocked_by_peer(id, inviter).await?;
        }
        if let Err(problem) = self.policies.check_quota(caller).await
            && !self.policies.is_quota_exempt(id, command).await?
        {
            return Err(problem);
        }
        match hook::describe_group(caller, id, head.as_ref(), command) {
            Some(call) => self.hook.call(user, &call).await,
            None => Ok(()),
        }
    }

    /// Checks a command that sets the display name or avatar of `caller`. The storage quota is not
    /// checked if the command only clears the name or the avatar.
    ///
    /// # Errors
    /// The problem to answer with. The command must not be proposed.
    pub async fn check_profile(
        &self,
        caller: &Identity,
        command: &UserCommand,
    ) -> Result<(), Problem> {
        command.check_size()?;
        self.policies.check_set_profile(caller)?;
        let Some(call) = hook::describe_profile(caller, command) else { return Ok(()) };
        self.policies.check_quota(caller).await?;
        self.hook.call(&caller.user, &call).await
    }

    /// Returns whether `Self::approve` must run before the proposal is submitted.
    pub(crate) fn needs_approval(&self, proposal: &Proposal) -> bool {
        let is_direct =
            matches!(&proposal.command, Command::Send(SendMessage { receiver: Some(_), .. }));
        let may_be_blocked = || !is_direct && self.may_be_managed(proposal.conversation);
        required_assets(proposal).is_none_or(|assets| !assets.is_empty())
            || (hook::author(proposal).is_some() && (self.hook.is_set() || may_be_blocked()))
    }

    /// Checks that the author may send the proposal, asks the before-send hook, and then grants the
    /// conversation access to the attachments.
    ///
    /// # Errors
    /// The problem to answer with. The proposal must not be submitted.
    pub(crate) async fn approve(&self, proposal: &mut Proposal) -> Result<(), Problem> {
        let problem = match self.authorize_and_ask_hook(proposal).await {
            Err(problem) => problem,
            Ok(()) => match self.grant_assets(proposal).await {
                // Do not refuse the message yet. It may be a retry of a message that was stored and
                // has since been deleted, together with its assets. The code below checks for such
                // a duplicate first.
                Err(problem) if problem.code == ProblemCode::AssetNotAccessible => problem,
                granted => return granted,
            },
        };
        let problem = match problem.code {
            ProblemCode::AssetNotAccessible => problem.with_field("attachmentURI"),
            _ => problem,
        };
        self.refuse_unless_duplicate(proposal, problem).await
    }

    async fn authorize_and_ask_hook(&self, proposal: &Proposal) -> Result<(), Problem> {
        let Some((author, permission)) = hook::author(proposal) else { return Ok(()) };
        let head;
        let to = match &proposal.command {
            // A message that names a receiver needs no membership check. It goes to the direct
            // conversation between the sender and that receiver, of which the sender is always a
            // member.
            Command::Send(SendMessage { receiver: Some(receiver), .. }) => {
                Destination::Receiver(receiver.as_str())
            }
            _ => {
                head = self.authorize(proposal.conversation, author, permission).await?;
                self.check_not_blocked_in_group(proposal.conversation, &head, author).await?;
                Destination::for_sender(&head.kind, author)
            }
        };
        if !self.hook.is_set() || self.is_stored(proposal, Recency::Monotonic).await? {
            return Ok(());
        }
        let assets = required_assets(proposal).unwrap_or_default();
        let files = self.assets.describe_attachments(author, &assets).await?;
        self.hook.call(author, &hook::describe(proposal, author, to, &files)).await
    }

    /// Grants the conversation access to the message's assets.
    ///
    /// The grant may commit in a different Raft group than the message, so it could be revoked
    /// before the message commits. The grant therefore returns a fencing token, which is added to
    /// the message. The conversation uses the token to refuse the message if the grant may have
    /// been revoked since.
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

    /// Fails with `problem`, unless the device has already used the id of this message or change.
    ///
    /// If the id was used, the proposal is a retry and is allowed to continue. The shard then
    /// stores nothing new, and answers with a duplicate or a conflict. Refusing the retry would
    /// wrongly tell the client that its message was never stored.
    async fn refuse_unless_duplicate(
        &self,
        proposal: &Proposal,
        problem: Problem,
    ) -> Result<(), Problem> {
        if self.is_stored(proposal, Recency::Linearizable).await? { Ok(()) } else { Err(problem) }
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

    /// Checks that `user` is a member with the `required` permissions, and returns the
    /// conversation's head.
    ///
    /// Call this before any check whose result depends on the conversation. A success may be based
    /// on a stale read. A refusal is always confirmed by a linearizable read first.
    ///
    /// # Errors
    /// `not_a_member`, `not_allowed`, `posting_not_allowed` or `no_such_conversation`, as the shard
    /// would answer.
    pub async fn authorize(
        &self,
        id: ConversationId,
        user: &UserId,
        required: impl Into<Permissions>,
    ) -> Result<ConversationHead, Problem> {
        let required = required.into();
        let query = || Authorize::new(id, user.clone(), required);
        match self.shards.query(query()).await {
            Err(Problem {
                code:
                    ProblemCode::NotAMember
                    | ProblemCode::NotAllowed
                    | ProblemCode::PostingNotAllowed
                    | ProblemCode::NoSuchConversation,
                ..
            }) => {}
            result => return result,
        }
        self.shards.query_with(Recency::Linearizable, query()).await
    }

    /// Submits a prepared proposal. By the time this function returns, the proposal is queued
    /// behind the earlier ones that were submitted with the same `order`.
    pub fn submit(&self, order: &CommandOrder, mut proposal: Proposal) -> OutcomeFuture {
        if let Command::Send(message) = &mut proposal.command {
            self.entropy.fill(&mut message.body.salt.0);
        }
        let id = proposal.conversation;
        let _span = tracing::debug_span!("route", slot = id.slot()).entered();
        let routed = self.shards.router().submit_ordered(order, id, &proposal.command);
        match (proposal.new_direct_peer, proposal.command) {
            (Some(receiver), Command::Send(message)) => {
                let lists = Arc::clone(&self.lists);
                let adder = is_unsolicited(&message, &receiver)
                    .then(|| chat::Adder::new(&message.sender, false));
                Box::pin(await_and_add_to_lists(lists, message.sender, receiver, adder, routed))
            }
            _ => routed,
        }
    }
}

/// Refuses a preview that a client could not show safely.
fn check_link_preview(preview: &chat::LinkPreview) -> Result<(), Problem> {
    let invalid =
        |detail| Problem::new(ProblemCode::InvalidRequest, detail).with_field("linkPreview");
    let scheme = preview.url.split_once("://").map_or("", |(scheme, _)| scheme);
    if !["http", "https"].iter().any(|allowed| scheme.eq_ignore_ascii_case(allowed)) {
        return Err(invalid("the url of linkPreview must start with http:// or https://"));
    }
    if !preview.image.is_empty() && api_types::assets::image_media_type(&preview.image).is_none() {
        return Err(invalid("the image of linkPreview must be a PNG, JPEG or WebP image"));
    }
    [&preview.title, &preview.description]
        .iter()
        .try_for_each(|text| check_graphemes("linkPreview", text))
}

/// Refuses text that would be slow to display. Reactions are too short to need this check.
///
/// Also refuses custom data that has a reserved key. This check cannot be left to the decoder of
/// binary frames. The same decoder also reads stored messages, which may contain such a key.
fn check_text(command: &Command) -> Result<(), Problem> {
    match command {
        Command::Send(SendMessage { body, .. }) => {
            body.custom.iter().try_for_each(chat::CustomData::check_keys)?;
            check_graphemes("messageText", &body.text)?;
            body.link_preview.as_deref().map_or(Ok(()), check_link_preview)?;
            body.attachment_uris.iter().try_for_each(|uri| check_graphemes("attachmentURI", uri))
        }
        Command::Change(ChangeMessage { op: MessageOp::Edit(edit), .. }) => {
            edit.metadata.custom.iter().flatten().try_for_each(chat::CustomData::check_keys)?;
            check_graphemes("messageText", edit.text.as_deref().unwrap_or_default())
        }
        _ => Ok(()),
    }
}

/// Returns the assets to grant, or `None` if a reference is invalid.
fn required_assets(proposal: &Proposal) -> Option<BTreeSet<AssetId>> {
    match &proposal.command {
        Command::Send(message) => referenced_assets(&message.body),
        _ => Some(BTreeSet::new()),
    }
}

/// Returns whether `message`, the first message of a direct conversation, is unsolicited. That is
/// always the case, except when a user writes to themselves or the application's backend sent it.
///
/// Unsolicited messages count against the limit on how fast other users may add conversations to
/// the conversation list of `receiver`.
fn is_unsolicited(message: &SendMessage, receiver: &UserId) -> bool {
    let sender = Identity { user: message.sender.clone(), device: message.device };
    sender.user != *receiver && !sender.is_backend()
}

/// Awaits the outcome of a message that may start a direct conversation. If it is the
/// conversation's first message, adds the conversation to both users' lists before returning.
async fn await_and_add_to_lists(
    lists: Arc<ConversationLists>,
    sender: UserId,
    receiver: UserId,
    adder: Option<chat::Adder>,
    routed: OutcomeFuture,
) -> Result<Outcome, RouteError> {
    let id = ConversationId::direct(&sender, &receiver);
    let result = routed.await;
    if let Ok(Outcome::Accepted(commit) | Outcome::Duplicate(commit)) = &result
        && commit.seq == Seq(1)
    {
        // If this is a retry and a moderator has since deleted the conversation, report success
        // without adding the conversation to the lists again.
        if matches!(result, Ok(Outcome::Duplicate(_))) && lists.is_deleted(id).await {
            return result;
        }
        lists.remember_direct(id);
        // With an `adder`, the message counts against the receiver's limit on new conversations. The
        // list counts only the command that creates its entry, so retries do not use up that limit.
        lists.add_direct_to_lists(sender, receiver, adder.is_some(), adder).await;
    }
    result
}
