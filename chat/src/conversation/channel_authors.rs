//! Keeps the rows of a channel's authors outside its loaded state, so that a command costs the same
//! with ten authors or 100,000 (decision 0098).
//!
//! A user's data consists of their storage usage, sender states and member history. These are
//! always stored together: either all in the [`Conversation`], or all in one [`ChannelAuthor`] row.
//! So if the conversation has a user's usage, it has the rest of that user's data too.
//!
//! A user's data moves from the author row into the conversation when the user acts as an owner or
//! admin and has not posted before. The author row then has only an outdated copy of the usage,
//! which [`Conversation::load_usage`] ignores.
//!
//! The caller prefetches the author rows that a command may change. [`LoadedAuthors`] adds these
//! rows to the conversation, so that the rules for groups apply unchanged. It removes them again
//! after the command.

use std::collections::BTreeSet;

use crate::command::{CleanupCommand, Command, PrefetchedRows};
use crate::event::WriteSet;
use crate::id::UserId;
use crate::state::{ChannelAuthor, Conversation, Progress};

impl Conversation {
    /// Returns the users whose [author rows](PrefetchedRows::channel_authors) must be prefetched
    /// for `command`. The result is empty unless this is a channel.
    ///
    /// `prefetched` must already contain the messages that the command changes or expires.
    pub fn channel_authors_to_prefetch(
        &self,
        command: &Command,
        prefetched: &PrefetchedRows,
    ) -> BTreeSet<UserId> {
        if !self.head.is_channel() {
            return BTreeSet::new();
        }
        let actor = match command {
            Command::AddMembers { by, .. }
            | Command::RemoveMember { by, .. }
            | Command::SetBan { by, .. }
            | Command::SetRole { by, .. }
            | Command::SetRetention { by, .. }
            | Command::UpdateGroup { by, .. } => Some(by),
            Command::Cleanup(
                CleanupCommand::LeaveChannel { user } | CleanupCommand::RemoveDevice { user, .. },
            ) => Some(user),
            _ => None,
        };
        // Deleting or expiring a message reduces its sender's storage usage. That usage is in the
        // sender's author row, so the row must be loaded.
        let messages = prefetched.target.iter().chain(&prefetched.expiring);
        let users = messages.map(|it| &it.message.sender).chain(new_author(command)).chain(actor);
        users.filter(|user| !self.usage.contains_key(*user)).cloned().collect()
    }

    /// Adds the author row of `user` to this state.
    pub fn load_author(&mut self, user: &UserId, author: ChannelAuthor) {
        self.load_usage(user, author.usage);
        self.sender_states.extend(author.sender_states);
        self.member_histories.extend(author.history.map(|history| (user.clone(), history)));
    }
}

/// Returns the user whose author row `command` may create, or may move into the conversation's own
/// state. Returns `None` for a command that does neither.
fn new_author(command: &Command) -> Option<&UserId> {
    match command {
        Command::Send(message) | Command::Import { message, .. } => Some(&message.sender),
        Command::Change(change) => Some(&change.by),
        Command::AcceptInvitation { user, .. }
        | Command::ImportReaction { user, .. }
        | Command::SetRole { member: user, .. }
        | Command::Cleanup(CleanupCommand::EraseReaction { user, .. }) => Some(user),
        _ => None,
    }
}

/// The users whose author rows have been added to a channel's in-memory state for the duration of
/// one command.
#[derive(Default)]
pub(super) struct LoadedAuthors {
    users: BTreeSet<UserId>,
}

impl LoadedAuthors {
    pub(super) fn load(
        conversation: &mut Conversation,
        command: &Command,
        prefetched: &PrefetchedRows,
    ) -> Self {
        let new_author = new_author(command).filter(|user| !conversation.usage.contains_key(*user));
        let mut users = BTreeSet::from_iter(new_author.cloned());
        for (user, author) in &prefetched.channel_authors {
            conversation.load_author(user, author.clone());
            users.insert(user.clone());
        }
        Self { users }
    }

    /// Runs after a command, and removes the author rows that were loaded for that command from the
    /// channel's in-memory state.
    ///
    /// Must be called after [`unload_members`](super::channel::unload_members), which leaves only
    /// the owners and admins as members.
    pub(super) fn unload(
        self,
        conversation: &mut Conversation,
        prefetched: &PrefetchedRows,
        writes: &mut WriteSet,
    ) {
        let has_recomputed_progress = writes.member_history.is_some();
        for user in self.users {
            let stored = prefetched.channel_authors.get(&user);
            if conversation.is_member(&user) && !stored.is_some_and(ChannelAuthor::has_posted) {
                // The user's data stays in the conversation. From now on, their usage is saved with
                // the conversation instead of in an author row.
                writes.usage.extend(stored.map(|_| user));
            } else {
                unload_author(conversation, user, stored, writes);
            }
        }
        // If the command changed a member history, it computed the progress while the authors'
        // histories were still loaded. The progress must not include those histories, so compute it
        // again.
        if has_recomputed_progress {
            let Conversation { members, cursors, member_histories, .. } = &*conversation;
            conversation.progress = Progress::compute(members, cursors, member_histories);
        }
    }
}

/// Removes the rows of `user` from the conversation, and replaces the writes of those rows with a
/// single write of the user's author row.
fn unload_author(
    conversation: &mut Conversation,
    user: UserId,
    stored: Option<&ChannelAuthor>,
    writes: &mut WriteSet,
) {
    let Some(usage) = conversation.usage.remove(&user) else { return };
    let mut devices =
        BTreeSet::from_iter(stored.iter().flat_map(|it| it.sender_states.keys().copied()));
    devices.extend(writes.message.iter().filter(|it| it.sender == user).map(|it| it.device));
    let sender_states = devices
        .iter()
        .filter_map(|device| conversation.sender_states.remove_entry(device))
        .collect();
    let author = ChannelAuthor {
        usage,
        sender_states,
        history: conversation.member_histories.remove(&user),
    };
    writes.usage.remove(&user);
    writes.sender_state.take_if(|device| devices.contains(device));
    writes.member_history.take_if(|changed| *changed == user);
    if stored != Some(&author) {
        writes.channel_authors.insert(user, author);
    }
}
