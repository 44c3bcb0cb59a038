//! Runs one cleanup pass for one user.
//!
//! For a deleted user, the pass removes them from their conversations. For any other user, it
//! removes the rows of their ended (signed-out) devices. It also deletes discarded key backups.

use std::pin::pin;

use chat::limits::{BACKUP_BATCH_ENTRIES_MAX, ENDED_DEVICES_MAX};
use chat::{
    AccountState, Cleanup, CleanupCommand, Command, ConversationId, ConversationKind, DeviceId,
    KeyBackupCommand, ListFlag, NotificationLevel, Seq, Timestamp, UserCommand, UserId,
};
use futures::future::join;
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use proto::row::Account;
use proto::{Problem, ProblemCode};
use shard::problems;
use shard::read::conversation_lists::ListPages;
use shard::read::history::{self, Participation, SentMessages};
use shard::read::query::LocalShard;
use shard::routing::proposals::{propose_to_key_backup, propose_to_user, require_accepted};
use store::StoreError;

use super::CleanupWorker;
use super::shared::{erase_reactions, hand_over, propose_all, propose_step};

/// How long the rows of an ended device are kept, so that its commands that are still in flight are
/// applied before the rows are removed.
///
/// Nodes accept a session for up to 5 s after its end, and then try to route a command for up to 5
/// s.
const GRACE_MS: u64 = 10_000;
/// Conversations of one user that are cleaned up concurrently.
const CONCURRENT_CONVERSATIONS: usize = 8;

/// What a pass does in one conversation.
#[derive(Clone, Copy)]
enum Step {
    /// Ends a deleted user's membership, after which the conversation refuses their commands.
    EndMembership,
    /// Removes a deleted user's devices and, if `erase` is set, their messages and reactions.
    RemoveData { erase: bool },
    /// Removes the devices whose sessions ended up to this time, for a user who is not deleted.
    RemoveDevices { ended_up_to: Timestamp },
}

/// Returns whether a pass would have anything to do at `now`.
pub(super) fn is_due(cleanup: &Cleanup, now: Timestamp) -> bool {
    cleanup.finished < cleanup.requested
        || cleanup.ended.len() >= ENDED_DEVICES_MAX
        || cleanup.ended.values().any(|at| *at <= grace_cutoff(now))
}

/// Returns the time that lies [`GRACE_MS`] before `now`. For a session that ended at or before that
/// time, the grace period is over.
fn grace_cutoff(now: Timestamp) -> Timestamp {
    Timestamp(now.0.saturating_sub(GRACE_MS))
}

impl CleanupWorker {
    /// Does all pending cleanup of `user`, and records in their shard that it is done.
    pub(super) async fn clean_up(&self, user: &UserId) -> Result<(), Problem> {
        let ended_up_to = grace_cutoff(self.clock.now());
        let Account { state, cleanup, .. } = self.current_account(user).await?;
        // Run the two steps independently, so that a failure in another shard cannot stop the purge
        // of key backups. The purge must not be held up: a discarded backup no longer counts
        // against the quota, so nothing else limits the space that such backups take.
        let (visited, purged) = join(
            Box::pin(self.clean_up_content(user, state, cleanup.erase, ended_up_to)),
            Box::pin(self.purge_key_backups(user, state)),
        )
        .await;
        visited?;
        purged?;
        let finish = UserCommand::FinishCleanup { requested: cleanup.requested, ended_up_to };
        require_accepted(&propose_to_user(self.shards.router(), user, &finish).await?.outcome)
    }

    /// Cleans up the conversations and uploads of `user`. They may be in any shard.
    async fn clean_up_content(
        &self,
        user: &UserId,
        state: AccountState,
        erase: bool,
        ended_up_to: Timestamp,
    ) -> Result<(), Problem> {
        if state != AccountState::Deleted {
            return self.for_each_conversation(user, Step::RemoveDevices { ended_up_to }).await;
        }
        self.for_each_conversation(user, Step::EndMembership).await?;
        self.for_each_conversation(user, Step::RemoveData { erase }).await?;
        self.clear_list(user).await?;
        self.assets.delete_uploads(user, erase).await
    }

    /// Reads this node's replica of the shard of `user`. Fails if the shard has moved away. The
    /// shard's next leader then runs the pass.
    fn read_user_rows<T>(
        &self,
        user: &UserId,
        read: impl FnOnce(&LocalShard) -> Result<T, StoreError>,
    ) -> Result<T, Problem> {
        let shard =
            self.shards.local_shard(user.slot()).ok_or(StoreError::NotLocal { slot: user.slot() });
        shard.and_then(|shard| read(&shard)).map_err(|error| problems::from_store(&error))
    }

    async fn read_barrier(&self, user: &UserId) -> Result<(), Problem> {
        let barrier = self.shards.router().read_barrier(user.slot()).await;
        barrier.map_err(|error| problems::from_route(&error))
    }

    async fn current_account(&self, user: &UserId) -> Result<Account, Problem> {
        self.read_barrier(user).await?;
        let account = self.read_user_rows(user, |shard| shard.user(user))?;
        account.ok_or_else(|| Problem::from_code(ProblemCode::NoSuchUser))
    }

    /// Deletes the entries of the former key backups of `user`, one page per command.
    async fn purge_key_backups(&self, user: &UserId, state: AccountState) -> Result<(), Problem> {
        let backup = self.read_user_rows(user, |shard| shard.key_backup(user))?;
        let mut former = 0..backup.kept_from(state);
        while let Some(generation) = self
            .read_user_rows(user, |shard| shard.first_key_backup_generation(user, former.clone()))?
        {
            let mut after = None;
            loop {
                let page = self.read_user_rows(user, |shard| {
                    let limit = BACKUP_BATCH_ENTRIES_MAX;
                    shard.key_backup_entries(user, generation, "", after.as_ref(), limit)
                })?;
                let ids = page.entries.into_iter().map(|(id, _)| id).collect();
                let purge = KeyBackupCommand::Purge { generation, ids };
                propose_to_key_backup(self.shards.router(), user, purge).await?;
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            former.start = generation + 1;
        }
        Ok(())
    }

    /// Clears the flags and summaries that remain in a deleted user's conversation list.
    async fn clear_list(&self, user: &UserId) -> Result<(), Problem> {
        let mut list = ListPages::after(user, None);
        while let Some(page) = list.next_page(&self.shards).await? {
            self.clear_entries(user, page).await?;
        }
        Ok(())
    }

    async fn clear_entries(
        &self,
        user: &UserId,
        entries: Vec<(ConversationId, chat::ConversationListEntry)>,
    ) -> Result<(), Problem> {
        for (conversation, entry) in entries {
            let clear = |flag| UserCommand::SetListFlag { conversation, flag, on: false };
            let commands = [
                (
                    entry.notifications() != NotificationLevel::All,
                    UserCommand::SetNotifications {
                        conversation,
                        level: NotificationLevel::All,
                        last_seq: Seq(0),
                    },
                ),
                (entry.pinned, clear(ListFlag::Pinned)),
                (entry.archived, clear(ListFlag::Archived)),
                (entry.summary.is_some(), UserCommand::DiscardSummary { conversation }),
            ];
            for (_, command) in commands.iter().filter(|(is_set, _)| *is_set) {
                // The outcome can be ignored, because the command is refused only if the entry no
                // longer exists.
                propose_to_user(self.shards.router(), user, command).await?;
            }
        }
        Ok(())
    }

    async fn for_each_conversation(&self, user: &UserId, step: Step) -> Result<(), Problem> {
        let mut ids = pin!(history::conversations_ever_joined(&self.shards, user));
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
        let participation = Participation::read(&self.shards, id, user).await?;
        let Some(participation) = participation else { return Ok(()) };
        match step {
            Step::EndMembership => self.end_membership(user, id, &participation).await,
            Step::RemoveData { erase } => {
                if erase {
                    self.erase_messages(user, id, &participation).await?;
                    erase_reactions(&self.shards, user, id, None).await?;
                }
                let removals = participation.device_removals(user);
                propose_all(
                    &self.shards,
                    id,
                    removals.into_iter().map(|(_, removal)| removal).collect(),
                )
                .await
            }
            Step::RemoveDevices { ended_up_to } => {
                let removals = participation.device_removals(user);
                self.remove_ended_devices(user, id, removals, ended_up_to).await
            }
        }
    }

    async fn end_membership(
        &self,
        user: &UserId,
        id: ConversationId,
        participation: &Participation,
    ) -> Result<(), Problem> {
        if !participation.view.members.contains_key(user) || participation.is_closed {
            return Ok(());
        }
        hand_over(&self.shards, id, user).await?;
        let command = match &participation.view.head.kind {
            ConversationKind::Direct { .. } => {
                Command::Cleanup(CleanupCommand::CloseDirect { user: user.clone() })
            }
            ConversationKind::Group { .. } if participation.view.head.is_channel() => {
                Command::Cleanup(CleanupCommand::LeaveChannel { user: user.clone() })
            }
            // The members of a managed group may lack the permission to leave. So the command names
            // the group itself as the actor (`by`), instead of the user.
            ConversationKind::Group { group, .. } if participation.view.head.is_managed() => {
                Command::RemoveMember { by: group.into(), member: user.clone() }
            }
            ConversationKind::Group { .. } => {
                Command::RemoveMember { by: user.clone(), member: user.clone() }
            }
        };
        propose_step(&self.shards, id, command).await
    }

    async fn erase_messages(
        &self,
        user: &UserId,
        id: ConversationId,
        participation: &Participation,
    ) -> Result<(), Problem> {
        let mut messages = SentMessages::new(id, participation, user);
        while let Some(page) = messages.next_page(&self.shards).await? {
            let deletions = page
                .messages
                .into_iter()
                .map(|sent| CleanupCommand::DeleteMessage { seq: sent.seq });
            propose_all(&self.shards, id, deletions.collect()).await?;
        }
        Ok(())
    }

    /// Removes the user's ended devices from conversation `id`.
    ///
    /// `removals` lists the candidate devices, each with the command that removes it. A command is
    /// proposed only if its device has no session now, and its last session did not end after
    /// `ended_up_to`.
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
        // Check the sessions again after a read barrier. A stale replica may not know a new device
        // yet, so that device would look ended.
        //
        // Read the sessions first, and the list of ended devices second. With this order, a device
        // whose session ends between the two reads is certain to be found by one of the reads.
        self.read_barrier(user).await?;
        self.retain_sessionless(user, &mut removals)?;
        let account = self.read_user_rows(user, |shard| shard.user(user))?;
        let ended = account.map(|account| account.cleanup.ended).unwrap_or_default();
        removals.retain(|(device, _)| ended.get(device).is_none_or(|at| *at <= ended_up_to));
        propose_all(&self.shards, id, removals.into_iter().map(|(_, removal)| removal).collect())
            .await
    }

    /// Drops from `removals` every device that still has a session. Also drops the device through
    /// which the backend acts as this user: it never has a session, but must not be removed.
    fn retain_sessionless(
        &self,
        user: &UserId,
        removals: &mut Vec<(DeviceId, CleanupCommand)>,
    ) -> Result<(), Problem> {
        let mut sessionless = Vec::new();
        for (device, removal) in removals.drain(..) {
            let session = self.read_user_rows(user, |shard| shard.device(user, device))?;
            if session.is_none() && device != DeviceId::backend(user) {
                sessionless.push((device, removal));
            }
        }
        *removals = sessionless;
        Ok(())
    }
}
