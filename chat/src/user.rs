//! The user state machine: an account, its devices and their sessions, its conversation list and
//! its push registrations.
//!
//! Credentials never arrive in plaintext: a password arrives as its slow hash and a refresh token
//! as its digest. A user may also sign in with a token from an *issuer*, which is an external
//! identity provider.

mod account;
mod block_list;
mod cleanup;
mod conversation_list;
mod migration;
mod profile;
mod push;
mod result;
mod session;
mod undated_tokens;

use crate::command::{AccountUpdate, UserCommand};
use crate::event::{UserApplyResult, UserWriteSet};
use crate::number::Timestamp;
use crate::outcome::{Outcome, Refusal};
use crate::state::{AccountOrigin, AccountState, Device, User};
use account::{
    change_password, create, hide_presence, mark_seen, open_password_session, sign_out, suspend,
};
use result::{no_op, refused};
use session::{
    NO_REFRESH_TOKEN, admit_device, end_session, open_session, refresh_session, set_key_package,
};

/// Applies one command to a user. Like [`apply`](crate::apply), it never fails.
///
/// `state` is `None` while the account does not exist. `name_taken` says whether a group has the
/// same name.
pub fn apply_user(
    state: &mut Option<User>,
    at: Timestamp,
    command: &UserCommand,
    name_taken: bool,
) -> UserApplyResult {
    if let Err(refusal) = command.check_size() {
        return refused(refusal);
    }
    let existed = state.is_some();
    let applied = match (state.as_mut(), command) {
        (user, UserCommand::Create { password_hash, origin }) => {
            let taken = user.is_some() || name_taken;
            create(state, at, password_hash, origin, taken)
        }
        (None, UserCommand::Provision { update, .. }) => {
            profile::create(state, at, update, name_taken)
        }
        (None, UserCommand::CreateSuspended) => {
            let created = create(state, at, "", &AccountOrigin::Backend, name_taken);
            state.iter_mut().for_each(|user| user.state = AccountState::Suspended);
            created
        }
        (None, _) => refused(Refusal::NoSuchUser),
        (Some(user), command) if user.state == AccountState::Deleted => {
            cleanup::apply_to_deleted(user, at, command)
        }
        (Some(user), command) => {
            let mut applied = apply_to_existing(user, at, command);
            cleanup::record_ended(user, at, &mut applied.writes);
            applied
        }
    };
    let accepted = matches!(applied.outcome, Outcome::Accepted(_));
    assert!(!existed || state.is_some(), "an account is never deleted");
    assert!(
        accepted || applied.writes == UserWriteSet::default(),
        "only accepted commands write rows"
    );
    assert!(accepted || applied.event.is_none(), "only accepted commands emit events");
    applied
}

fn apply_to_existing(user: &mut User, at: Timestamp, command: &UserCommand) -> UserApplyResult {
    match command {
        UserCommand::Create { .. } | UserCommand::CreateSuspended => refused(Refusal::NameTaken),
        UserCommand::Provision { application_issuer, update } => {
            profile::provision(user, at, application_issuer.as_deref(), update)
        }
        UserCommand::MintSession { device, name, refresh_digest, start_seqs, list_start } => {
            let new = Device::new(name, at, *refresh_digest, start_seqs, list_start.as_ref());
            open_session(user, at, *device, new)
        }
        UserCommand::SignOut { password_hash } => sign_out(user, at, password_hash.as_deref()),
        UserCommand::Suspend { suspended } => suspend(user, at, *suspended),
        UserCommand::SetIssuerName(claim) => profile::set_issuer_name(user, at, claim),
        UserCommand::RecordUndatedToken(token) => undated_tokens::record(user, at, *token),
        UserCommand::OpenSession {
            password_hash,
            address,
            device,
            name,
            refresh_digest,
            start_seqs,
            list_start,
        } => {
            let new = Device::new(name, at, *refresh_digest, start_seqs, list_start.as_ref());
            open_password_session(user, at, password_hash, *address, *device, new)
        }
        UserCommand::RefreshSession { device, old, new } => {
            refresh_session(user, at, *device, old, new)
        }
        UserCommand::EndSession { device } => end_session(user, at, *device),
        UserCommand::AddToList { conversation, to, joined, is_unsolicited: true, adder: None } => {
            migration::replay_addition(user, at, *conversation, to, *joined)
        }
        UserCommand::AddToList { conversation, to, joined, is_unsolicited, adder } => {
            if *is_unsolicited && !user.conversations.contains_key(conversation) {
                user.list.count_unsolicited(at, to, *adder);
            }
            conversation_list::add(user, at, *conversation, to, *joined, *adder)
        }
        UserCommand::DiscardSummary { conversation } => {
            conversation_list::discard_summary(user, at, *conversation)
        }
        UserCommand::WakeEntry { conversation, wake } => {
            conversation_list::wake(user, at, *conversation, *wake)
        }
        UserCommand::UpdateSummary { conversation, update } => match update.entry_version {
            Some(version) => {
                conversation_list::update_summary(user, at, *conversation, version, update)
            }
            None => migration::replay_summary(user, at, *conversation, update),
        },
        UserCommand::RemoveFromList { conversation, left } => {
            conversation_list::remove(user, at, *conversation, *left)
        }
        UserCommand::SetNotifications { conversation, level, last_seq } => {
            conversation_list::set_notifications(user, at, *conversation, *level, *last_seq)
        }
        UserCommand::SetListFlag { conversation, flag, on } => {
            conversation_list::set_flag(user, at, *conversation, *flag, *on)
        }
        // The user's state does not change. The shard itself writes the participation row, which is
        // not part of `User`.
        UserCommand::RecordParticipation { .. } => no_op(at),
        UserCommand::Rewind { conversation, last_seq } => {
            conversation_list::rewind(user, at, *conversation, *last_seq)
        }
        UserCommand::ListBlock { other, entry } => block_list::list_block(user, at, other, *entry),
        UserCommand::Configure { hide_read } => account::configure(user, at, *hide_read),
        UserCommand::HidePresence { hidden } => hide_presence(user, at, *hidden),
        UserCommand::MarkSeen { at: seen, device } => mark_seen(user, at, *seen, *device),
        UserCommand::ChangePassword { old, new, keep } => {
            change_password(user, at, old, new, *keep)
        }
        UserCommand::SetProfile { display_name } => {
            let display_name = Some(display_name.clone());
            profile::update(user, at, &AccountUpdate { display_name, ..AccountUpdate::default() })
        }
        UserCommand::AdmitDevice {
            issuer,
            is_application,
            device,
            name,
            issued_at,
            start_seqs,
            list_start,
        } => {
            if !user.origin.admits_issuer(issuer, *is_application) {
                return refused(Refusal::NotAllowed);
            }
            let new = Device::new(name, at, NO_REFRESH_TOKEN, start_seqs, list_start.as_ref());
            admit_device(user, at, *device, *issued_at, new)
        }
        UserCommand::SetKeyPackage { device, key_package } => {
            set_key_package(user, at, *device, key_package)
        }
        UserCommand::SetAvatar { image } => profile::set_avatar(user, at, image),
        UserCommand::Delete { erase } => cleanup::delete(user, at, *erase),
        UserCommand::FinishCleanup { requested, ended_up_to } => {
            cleanup::finish(user, at, *requested, *ended_up_to)
        }
        UserCommand::Push { push, command } => push::apply_push(user, at, *push, command),
    }
}
