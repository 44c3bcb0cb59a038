//! The rules of a conversation. [`apply`] is the only way to change a [`Conversation`], and hands
//! each command to the module of its subject.

mod admission;
mod blocks;
mod change_log;
pub(crate) mod changes;
mod channel;
mod channel_authors;
mod cleanup;
mod confirm;
mod encryption;
mod import;
mod invariants;
mod membership;
mod migration;
mod permissions;
mod pins;
mod planted_bugs;
mod private;
pub(crate) mod result;
mod retention;
mod send;
mod succession;
mod unreadable;
mod usage;
mod view;

use crate::command::{Command, PrefetchedRows, ReadMode};
use crate::event::ApplyResult;
use crate::number::Timestamp;
use crate::outcome::{Outcome, Refusal};
use crate::permission::Permission;
use crate::slot::ConversationId;
use crate::state::Conversation;
pub use changes::missing_target_part;
use channel_authors::LoadedAuthors;
use invariants::{HeadBefore, assert_transition};
use membership::NewGroup;
use result::refused;
pub use succession::successors;
pub use view::{ConversationView, MEMBERS_WITHOUT_SUMMARY_MAX, ReceiptSummary, SeqHistogram};

/// Applies one command to a conversation. It never fails: every state, time and command has an
/// outcome.
///
/// `state` is `None` while the conversation does not exist. A direct conversation is created by its
/// first message, a group by [`Command::CreateGroup`]. `at` is the proposer's clock, clamped so
/// that time never goes backwards within the conversation. Only `state` is modified, and the result
/// lists every row that changed.
pub fn apply(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let apply = |state: &mut _, command| apply_rule(state, id, at, command, prefetched, dispatch);
    planted::bug!(TimeNotClamped => return planted_bugs::unclamp_time(state, at, command, apply));
    planted::bug!(ChainNotExtended => return planted_bugs::copy_chain(state, command, apply));
    planted::bug!(StaleEpochAccepted => return planted_bugs::ignore_epoch(state, command, apply));
    apply(state, command)
}

/// Lets `rule` decide a command, and does what all commands need before and after: checks the
/// sizes, loads a channel's rows, counts the stored bytes and asserts the invariants.
pub(crate) fn apply_rule(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    prefetched: &PrefetchedRows,
    rule: impl FnOnce(
        &mut Option<Conversation>,
        ConversationId,
        Timestamp,
        Command,
        &PrefetchedRows,
    ) -> ApplyResult,
) -> ApplyResult {
    if let Err(refusal) = command.check_size() {
        return refused(refusal);
    }
    let before = state.as_ref().map(|conversation| HeadBefore::from_head(&conversation.head));
    let payer = match &command {
        Command::AcceptInvitation { user, .. }
        | Command::AddMembers { by: user, .. }
        | Command::UpdateGroup { by: user, .. }
        | Command::SetBan { by: user, .. } => Some(user.clone()),
        _ => None,
    };
    let mut authors = LoadedAuthors::default();
    if let Some(conversation) = state.as_mut().filter(|it| it.head.is_channel()) {
        channel::load_members(conversation, prefetched);
        authors = LoadedAuthors::load(conversation, &command, prefetched);
    }
    let mut applied = rule(state, id, at, command, prefetched);
    if let Some(conversation) = state {
        usage::update_usage(conversation, id, at, payer.as_ref(), prefetched, &mut applied);
        if conversation.head.is_channel() {
            channel::unload_members(conversation, prefetched, &mut applied);
            authors.unload(conversation, prefetched, &mut applied.writes);
        }
    }
    assert_transition(before, state.as_ref(), &applied);
    applied
}

fn dispatch(
    state: &mut Option<Conversation>,
    id: ConversationId,
    at: Timestamp,
    command: Command,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    match command {
        Command::CreateGroup { .. } => {
            membership::create_group(state, id, at, &NewGroup::from_command(&command), prefetched)
        }
        Command::AddMembers { by, members, passive } => if_exists(state, |group| {
            membership::add_members(group, id, at, &by, &members, passive, prefetched)
        }),
        Command::RemoveMember { by, member } => if_exists(state, |group| {
            let required = if by == member { Permission::Leave } else { Permission::Remove };
            membership::remove_member(group, id, at, &by, &member, required, prefetched)
        }),
        Command::AcceptInvitation { user, inviter, invitation } => if_exists(state, |group| {
            admission::accept_invitation(group, id, at, &user, &inviter, invitation, prefetched)
        }),
        Command::RevokeInvitation { by, inviter, invitation } => if_exists(state, |group| {
            admission::revoke_invitation(group, at, &by, &inviter, invitation, prefetched)
        }),
        Command::SetBan { by, user, banned } => if_exists(state, |group| {
            admission::set_ban(group, id, at, &by, &user, banned, prefetched)
        }),
        Command::DeleteGroup { by } => {
            if_exists(state, |group| membership::delete_group(group, id, &by))
        }
        Command::SetBlock { by, user, blocked } => {
            blocks::set(id, at, by, user, blocked, prefetched.blocks)
        }
        Command::UpdateGroup { by, name, custom, settings } => {
            if_exists(state, |group| membership::update(group, id, at, &by, name, custom, settings))
        }
        Command::SetRole { by, member, role } => {
            if_exists(state, |group| membership::set_role(group, id, at, &by, &member, role))
        }
        Command::SetRetention { by, retention } => if_exists(state, |conversation| {
            blocks::check_not_blocked(conversation, &by, prefetched)
                .map_or_else(refused, |()| retention::set(conversation, id, at, &by, retention))
        }),
        Command::MarkExpired { up_to } => {
            if_exists(state, |conversation| retention::mark_expired(&mut conversation.head, up_to))
        }
        Command::Expire { up_to, cluster_retention } => if_exists(state, |conversation| {
            retention::expire(conversation, at, up_to, cluster_retention, prefetched)
        }),
        Command::Cleanup(command) => if_exists(state, |conversation| {
            cleanup::apply(conversation, id, at, command, prefetched)
        }),
        Command::Send(message) => send::send(state, id, at, message, prefetched),
        Command::ImportReaction { user, reaction } => if_exists(state, |conversation| {
            import::import_reaction(conversation, id, &user, reaction, prefetched)
        }),
        Command::Import { message, sent_at } => {
            import::import(state, id, message, sent_at, prefetched)
        }
        Command::Change(change) => if_exists(state, |conversation| {
            changes::apply_op(conversation, id, at, &change, prefetched)
        }),
        Command::Confirm { user, device, seq, read, hidden, unreadable } => {
            if_exists(state, |conversation| {
                let read = ReadMode::from_flags(read, hidden);
                let mut applied = confirm::confirm(
                    conversation,
                    &user,
                    device,
                    seq,
                    read,
                    &unreadable,
                    prefetched,
                );
                if read.is_read() && matches!(applied.outcome, Outcome::Accepted(_)) {
                    private::unmark_after_read(conversation, &user, &mut applied);
                }
                applied
            })
        }
        Command::ClearHistory { user, up_to } => {
            if_exists(state, |conversation| private::clear_history(conversation, &user, up_to))
        }
        Command::MarkUnread { user, marked } => {
            if_exists(state, |conversation| private::mark_unread(conversation, &user, marked))
        }
        Command::ConfirmInBackground { user, device, seq } => if_exists(state, |conversation| {
            confirm::confirm_in_background(conversation, &user, device, seq, prefetched)
        }),
        Command::ConfirmChanges { user, device, change } => if_exists(state, |conversation| {
            confirm::confirm_changes(conversation, &user, device, change)
        }),
    }
}

/// Runs `apply` on the conversation, or refuses the command if there is none.
pub(crate) fn if_exists(
    state: &mut Option<Conversation>,
    apply: impl FnOnce(&mut Conversation) -> ApplyResult,
) -> ApplyResult {
    state.as_mut().map_or_else(|| refused(Refusal::NoSuchConversation), apply)
}
