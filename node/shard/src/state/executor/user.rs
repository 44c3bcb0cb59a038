//! Applies a user's commands, and records their effects in the pending batch.

use bytes::Bytes;
use chat::{Outcome, Timestamp, User, UserCommand, UserId};
use raft::FatalError;

use super::{CommandExecutor, load_user};
use crate::state::conversation_lists::PrefetchedList;
use crate::state::event::ShardEvent;
use crate::state::pending_batch::PendingBatch;

impl CommandExecutor {
    pub(super) fn apply_user_command(
        &mut self,
        id: UserId,
        at: Timestamp,
        command: &UserCommand,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let name_taken = command.creates_account() && self.group_exists(&id)?;
        let cached = load_user(&mut self.users, &*self.tables, &id)?;
        let rows_before = pending.encoded_rows();
        let before = cached.state.as_ref().map(chat::UserSummary::from);
        let load_list = |user| PrefetchedList::load(&*self.tables, pending, &id, user, command);
        let list = cached.state.as_mut().map(load_list).transpose()?;
        let applied = chat::apply_user(&mut cached.state, at, command, name_taken);
        let after = cached.state.as_ref().filter(|_| applied.writes.account);
        pending
            .feed
            .events
            .extend(after.and_then(|user| chat::user_event(&id, before.as_ref(), user)));
        pending.record_user(&id, &applied.writes);
        if applied.writes.avatar {
            record_avatar(&id, command, pending);
        }
        if let Some(user) = &cached.state {
            record_cleanup(&id, user, command, &applied, pending);
            if affects_pushes(user, &applied) {
                pending.events.push(ShardEvent::PushStateChanged(id.clone()));
            }
        }
        let list = list.zip(cached.state.as_mut());
        let has_changed_list = list.is_some_and(|(list, user)| list.store(pending, &id, user));
        if matches!(applied.event, Some(chat::UserEvent::Deleted { .. })) {
            self.remove_key_backup(&id, pending)?;
        }
        pending.is_no_op = applied.event.is_none()
            && !has_changed_list
            && applied.writes == chat::UserWriteSet::default()
            && pending.encoded_rows() == rows_before;
        pending.events.extend(applied.event.map(|event| ShardEvent::User { user: id, event }));
        Ok(applied.outcome)
    }
}

/// Writes the avatar that `command` set, or deletes the row if it removed the avatar or the account.
fn record_avatar(user: &UserId, command: &UserCommand, pending: &mut PendingBatch) {
    let image = match command {
        UserCommand::SetAvatar { image } if !image.is_empty() => {
            Some(Bytes::copy_from_slice(image))
        }
        _ => None,
    };
    pending.uncached_rows.insert(proto::keys::avatar(user), image);
    // The user's previous avatar must be erased from the disk, like the text of a deleted message.
    // Its size is unknown here, so count one byte. Any amount above zero records that there is
    // something to erase.
    pending.erased_bytes += 1;
}

/// Writes the rows that the cleanup worker relies on. They tell the worker which users need a
/// cleanup, and which of a user's conversations are not in the user's conversation list.
fn record_cleanup(
    id: &UserId,
    user: &User,
    command: &UserCommand,
    applied: &chat::UserApplyResult,
    pending: &mut PendingBatch,
) {
    // The cleanup worker must find all of the user's conversations, including those that are not in
    // the user's conversation list. So record such conversations in separate rows. One example is a
    // conversation whose `AddToList` was refused: the user is a member of it all the same.
    if let UserCommand::AddToList { conversation, .. }
    | UserCommand::RecordParticipation { conversation }
    | UserCommand::RemoveFromList { conversation, .. } = command
        && !user.conversations.contains_key(conversation)
    {
        pending.put_former_list_entry(id, *conversation);
    }
    if applied.writes.cleanup {
        record_pending_cleanup(id, user, pending);
    }
    if matches!(applied.event, Some(chat::UserEvent::Deleted { .. })) {
        // The profile must be erased from the disk, like the text of a deleted message.
        pending.erased_bytes += 1;
    }
}

/// Tells the cleanup worker that [`User::cleanup`] has changed.
pub(in crate::state) fn record_pending_cleanup(
    id: &UserId,
    user: &User,
    pending: &mut PendingBatch,
) {
    pending.set_cleanup_pending(id, user.cleanup.is_pending());
    let event = ShardEvent::User { user: id.clone(), event: chat::UserEvent::CleanupPending };
    pending.events.extend(user.cleanup.is_pending().then_some(event));
}

/// Returns whether, after a command, `user` may have a push notification that still has to be
/// committed, sent or corrected.
fn affects_pushes(user: &User, applied: &chat::UserApplyResult) -> bool {
    let may_need_push = |entry: &chat::ConversationListEntry| {
        entry.is_live() || entry.summary.is_some_and(|summary| entry.notified < summary.last_seq)
    };
    let entry = applied.writes.list_entry.and_then(|id| user.conversations.get(&id));
    let may_need_correction = (applied.writes.list_entry.is_some()
        || !applied.writes.blocks.is_empty())
        && user.pushes.values().any(|push| push.display != chat::PushDisplay::default());
    !user.pushes.is_empty()
        && (may_need_correction
            || applied.writes.push != chat::PushWriteSet::default()
            || entry.is_some_and(may_need_push)
            || matches!(applied.event, Some(chat::UserEvent::StateChanged { .. })))
}
