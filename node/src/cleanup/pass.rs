//! One pass over everything that a user's deletion or ended devices have left to do.

use std::pin::pin;

use chat::limits::ENDED_DEVICES_MAX;
use chat::{
    AccountState, ChangeKind, ChangeNumber, Cleanup, CleanupCommand, Command, Conversation,
    ConversationId, ConversationKind, DeviceId, Outcome, Refusal, Timestamp, UserCommand, UserId,
};
use futures::future::try_join_all;
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use proto::row::Account;
use proto::{Problem, ProblemCode};

use super::CleanupWorker;
use crate::shard::history::{self, SentMessages};
use crate::shard::problems;
use crate::shard::proposals::{propose, propose_to_user, require_accepted};

/// How long the rows of an ended device stay, so that its commands in flight are applied first. Nodes
/// accept a session for up to 5 s after its end, and then try to route a command for up to 5 s.
const GRACE_MS: u64 = 10_000;
/// Conversations of one user that are cleaned up concurrently.
const CONCURRENT_CONVERSATIONS: usize = 8;
/// Changes read at once, and so the most reactions erased at once.
const CHANGES_PER_PAGE: usize = 128;

/// What a pass does in one conversation.
#[derive(Clone, Copy)]
enum Step {
    /// Ends a deleted user's membership, after which nothing of theirs is accepted.
    Close,
    /// Removes a deleted user's devices and, if `erase` is set, their messages and reactions.
    Clear { erase: bool },
    /// Removes the devices of a remaining user that ended up to this time.
    RemoveDevices { ended_up_to: Timestamp },
}

/// Returns whether a pass would have anything to do at `now`.
pub(super) fn is_due(cleanup: &Cleanup, now: Timestamp) -> bool {
    cleanup.finished < cleanup.requested
        || cleanup.ended.len() >= ENDED_DEVICES_MAX
        || cleanup.ended.values().any(|at| *at <= grace_start(now))
}

fn grace_start(now: Timestamp) -> Timestamp {
    Timestamp(now.0.saturating_sub(GRACE_MS))
}

impl CleanupWorker {
    /// Does all pending work of `user`, and records that in their shard.
    pub(super) async fn clean_up(&self, user: &UserId) -> Result<(), Problem> {
        let ended_up_to = grace_start(self.clock.now());
        let Account { state, cleanup, .. } = self.current_account(user).await?;
        if state == AccountState::Deleted {
            self.for_each_conversation(user, Step::Close).await?;
            self.for_each_conversation(user, Step::Clear { erase: cleanup.erase }).await?;
            self.unmute_all(user).await?;
            self.assets.delete_uploads(user, cleanup.erase).await?;
        } else {
            self.for_each_conversation(user, Step::RemoveDevices { ended_up_to }).await?;
        }
        let finish = UserCommand::FinishCleanup { requested: cleanup.requested, ended_up_to };
        require_accepted(&propose_to_user(&self.router, user, &finish).await?.outcome)
    }

    async fn current_account(&self, user: &UserId) -> Result<Account, Problem> {
        self.router.linearize(user.slot()).await.map_err(|error| problems::from_route(&error))?;
        let account = self.replica.user(user).map_err(|error| problems::from_store(&error))?;
        account.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchUser))
    }

    /// Clears the mute flags that remain on a deleted user's list.
    async fn unmute_all(&self, user: &UserId) -> Result<(), Problem> {
        let mut links = self.replica.links(user).map_err(|error| problems::from_store(&error))?;
        links.retain(|(_, link)| link.muted);
        for (conversation, _) in links {
            let unmute =
                UserCommand::SetMuted { conversation, muted: false, last_seq: chat::Seq(0) };
            // Refused only if the entry is gone.
            propose_to_user(&self.router, user, &unmute).await?;
        }
        Ok(())
    }

    async fn for_each_conversation(&self, user: &UserId, step: Step) -> Result<(), Problem> {
        let mut ids = pin!(history::conversations_ever_joined(&*self.replica, user));
        let mut running = FuturesUnordered::new();
        while let Some(id) = ids.try_next().await? {
            if running.len() == CONCURRENT_CONVERSATIONS {
                running.try_next().await?;
            }
            running.push(self.run_step(user, id, step));
        }
        while running.try_next().await?.is_some() {}
        Ok(())
    }

    async fn run_step(&self, user: &UserId, id: ConversationId, step: Step) -> Result<(), Problem> {
        let conversation = history::current_conversation(&*self.replica, &self.router, id).await?;
        let Some(conversation) = conversation else { return Ok(()) };
        match step {
            Step::Close => self.close(user, id, &conversation).await,
            Step::Clear { erase } => {
                if erase {
                    self.erase_messages(user, id, &conversation).await?;
                    self.erase_reactions(user, id).await?;
                }
                let removals = conversation.device_removals(user);
                self.propose_all(id, removals.into_iter().map(|(_, removal)| removal).collect())
                    .await
            }
            Step::RemoveDevices { ended_up_to } => {
                let removals = conversation.device_removals(user);
                self.remove_ended_devices(user, id, removals, ended_up_to).await
            }
        }
    }

    async fn close(
        &self,
        user: &UserId,
        id: ConversationId,
        conversation: &Conversation,
    ) -> Result<(), Problem> {
        if !conversation.is_member(user) || conversation.is_closed_for(user) {
            return Ok(());
        }
        let command = match conversation.head.kind {
            ConversationKind::Direct { .. } => {
                Command::Cleanup(CleanupCommand::CloseDirect { user: user.clone() })
            }
            ConversationKind::Group { .. } => {
                Command::RemoveMember { by: user.clone(), member: user.clone() }
            }
        };
        self.propose(id, command).await
    }

    async fn erase_messages(
        &self,
        user: &UserId,
        id: ConversationId,
        conversation: &Conversation,
    ) -> Result<(), Problem> {
        let mut messages = SentMessages::new(id, conversation, user);
        while let Some(page) = messages.next_page(&*self.replica).await? {
            let deletions =
                page.into_iter().map(|sent| CleanupCommand::DeleteMessage { seq: sent.seq });
            self.propose_all(id, deletions.collect()).await?;
        }
        Ok(())
    }

    /// Erases each reaction of `user` in the change log, including those since replaced.
    async fn erase_reactions(&self, user: &UserId, id: ConversationId) -> Result<(), Problem> {
        let mut after = ChangeNumber(0);
        loop {
            tokio::task::yield_now().await;
            let page = self.replica.changes(id, after, CHANGES_PER_PAGE);
            let page = page.map_err(|error| problems::from_store(&error))?;
            let Some(last) = page.last() else { return Ok(()) };
            after = last.number;
            let erasures = page.into_iter().filter_map(|change| match change.kind {
                ChangeKind::Reacted { seq, reaction }
                    if change.by == *user && !reaction.is_empty() =>
                {
                    Some(CleanupCommand::EraseReaction {
                        user: change.by,
                        seq,
                        change: change.number,
                    })
                }
                _ => None,
            });
            self.propose_all(id, erasures.collect()).await?;
        }
    }

    /// Proposes those of `removals` whose devices have had no session since `ended_up_to`.
    async fn remove_ended_devices(
        &self,
        user: &UserId,
        id: ConversationId,
        mut removals: Vec<(DeviceId, CleanupCommand)>,
        ended_up_to: Timestamp,
    ) -> Result<(), Problem> {
        self.retain_sessionless(user, &mut removals)?;
        if removals.is_empty() {
            return Ok(());
        }
        // The sessions must be at least as new as the rows, or a new device would look ended. They
        // are read before the list of ended devices, to which they move.
        self.router.linearize(user.slot()).await.map_err(|error| problems::from_route(&error))?;
        self.retain_sessionless(user, &mut removals)?;
        let account = self.replica.user(user).map_err(|error| problems::from_store(&error))?;
        let ended = account.map(|account| account.cleanup.ended).unwrap_or_default();
        removals.retain(|(device, _)| ended.get(device).is_none_or(|at| *at <= ended_up_to));
        self.propose_all(id, removals.into_iter().map(|(_, removal)| removal).collect()).await
    }

    /// Drops the removals of devices that have a session or need none.
    fn retain_sessionless(
        &self,
        user: &UserId,
        removals: &mut Vec<(DeviceId, CleanupCommand)>,
    ) -> Result<(), Problem> {
        let mut sessionless = Vec::new();
        for (device, removal) in removals.drain(..) {
            let session = self.replica.device(user, device);
            let session = session.map_err(|error| problems::from_store(&error))?;
            if session.is_none() && device != DeviceId::backend(user) {
                sessionless.push((device, removal));
            }
        }
        *removals = sessionless;
        Ok(())
    }

    /// Proposes commands concurrently, so that they share log entries.
    async fn propose_all(
        &self,
        id: ConversationId,
        commands: Vec<CleanupCommand>,
    ) -> Result<(), Problem> {
        let mut proposals = Vec::new();
        for command in commands {
            proposals.push(self.propose(id, Command::Cleanup(command)));
        }
        try_join_all(proposals).await.map(drop)
    }

    async fn propose(&self, id: ConversationId, command: Command) -> Result<(), Problem> {
        let command = proto::encode_conversation_command(id, &command);
        match propose(&self.router, id.slot(), command).await?.outcome {
            // Something else has done the work meanwhile.
            Outcome::Refused(Refusal::NotAMember | Refusal::MessageExpired) => Ok(()),
            outcome => require_accepted(&outcome),
        }
    }
}
