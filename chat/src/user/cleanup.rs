//! Deletes an account, and tracks the cleanup that must still be done in other shards after an
//! account is deleted or a session ends (decision 0064).

use std::collections::BTreeSet;

use super::result::{accepted, no_op, refused};
use super::{conversation_list, push};
use crate::command::UserCommand;
use crate::event::{UserApplyResult, UserEvent, UserWriteSet};
use crate::id::DeviceId;
use crate::limits::ENDED_DEVICES_MAX;
use crate::number::Timestamp;
use crate::outcome::Refusal;
use crate::state::{AccountState, NotificationLevel, UndatedTokens, UnsolicitedCount, User};

/// Adds every device that a command removed to the cleanup's list of ended devices. The devices are
/// found in `writes`, so this works for every command that can end a session.
pub(super) fn record_ended(user: &mut User, at: Timestamp, writes: &mut UserWriteSet) {
    if user.state == AccountState::Deleted {
        return;
    }
    let ended = &mut user.cleanup.ended;
    for device in writes.devices.iter().filter(|device| !user.devices.contains_key(device)) {
        ended.insert(*device, at);
        if ended.len() > ENDED_DEVICES_MAX
            && let Some((&oldest, _)) = ended.iter().min_by_key(|(_, at)| **at)
        {
            ended.remove(&oldest);
        }
        writes.account = true;
        writes.cleanup = true;
    }
}

/// Empties the account. Its row stays, so that the id is never given out again.
pub(super) fn delete(user: &mut User, at: Timestamp, erase: bool) -> UserApplyResult {
    let ended: BTreeSet<DeviceId> = std::mem::take(&mut user.devices).into_keys().collect();
    let push = push::remove_all(user);
    user.state = AccountState::Deleted;
    // Request a cleanup pass. Increment the counter instead of resetting it, so that a pass that
    // started earlier cannot mark this request as finished.
    user.cleanup.requested += 1;
    user.cleanup.erase = erase;
    user.cleanup.ended.clear();
    user.password_hash.clear();
    user.display_name.clear();
    let avatar = user.avatar.take().is_some();
    user.custom = None;
    user.issuer_name = None;
    user.evicted_devices.clear();
    user.undated_tokens = UndatedTokens::default();
    user.known_addresses.clear();
    user.device_last_seen.clear();
    user.last_seen = Timestamp(0);
    user.list.confirms_changes.clear();
    user.list.unsolicited = UnsolicitedCount::default();
    user.list.frequent_adders.clear();
    user.hide_read = false;
    user.hide_presence = false;
    let blocks = std::mem::take(&mut user.blocks).into_keys().collect();
    let writes = UserWriteSet {
        settings: true,
        avatar,
        devices: ended.clone(),
        push,
        blocks,
        ..cleanup_changed()
    };
    accepted(at, Some(UserEvent::Deleted { ended }), writes)
}

/// Applies a command to a deleted account.
pub(super) fn apply_to_deleted(
    user: &mut User,
    at: Timestamp,
    command: &UserCommand,
) -> UserApplyResult {
    match command {
        UserCommand::Delete { erase } if user.cleanup.erase || !erase => return no_op(at),
        UserCommand::Delete { .. } => user.cleanup.erase = true,
        // While the user was being deleted, a conversation added them as a member or imported their
        // messages. That conversation needs cleaning up too, so another pass is requested below.
        UserCommand::AddToList { .. } | UserCommand::RecordParticipation { .. } => {}
        UserCommand::RemoveFromList { conversation, left } => {
            return conversation_list::remove(user, at, *conversation, *left);
        }
        UserCommand::DiscardSummary { conversation } => {
            return conversation_list::discard_summary(user, at, *conversation);
        }
        UserCommand::SetNotifications {
            conversation,
            level: level @ NotificationLevel::All,
            last_seq,
        } => {
            return conversation_list::set_notifications(
                user,
                at,
                *conversation,
                *level,
                *last_seq,
            );
        }
        UserCommand::SetListFlag { conversation, flag, on: false } => {
            return conversation_list::set_flag(user, at, *conversation, *flag, false);
        }
        UserCommand::FinishCleanup { requested, ended_up_to } => {
            return finish(user, at, *requested, *ended_up_to);
        }
        UserCommand::EndSession { .. } | UserCommand::RefreshSession { .. } => {
            return refused(Refusal::NoSuchDevice);
        }
        _ => return refused(Refusal::UserDeleted),
    }
    user.cleanup.requested += 1;
    accepted(at, None, cleanup_changed())
}

/// Records that the cleanup worker has completed a pass. The pass handled the requests up to number
/// `requested`, and the devices whose sessions had ended by `ended_up_to`.
pub(super) fn finish(
    user: &mut User,
    at: Timestamp,
    requested: u64,
    ended_up_to: Timestamp,
) -> UserApplyResult {
    let cleanup = &mut user.cleanup;
    let before = cleanup.clone();
    cleanup.finished = cleanup.finished.max(requested.min(cleanup.requested));
    cleanup.ended.retain(|_, ended_at| *ended_at > ended_up_to);
    if *cleanup == before { no_op(at) } else { accepted(at, None, cleanup_changed()) }
}

fn cleanup_changed() -> UserWriteSet {
    UserWriteSet { account: true, cleanup: true, ..UserWriteSet::default() }
}
