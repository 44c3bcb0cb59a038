//! Maintains a user's conversation list. `docs/design/inbox.md` explains it by following one list
//! through a day.
//!
//! The list has one entry per conversation, and an entry is *live* or *dormant*. For a live entry,
//! a request for the list reads the conversation's state from that conversation's shard. Sending a
//! message therefore need not write anything to the list.
//!
//! Once a list has many live entries, the idle ones become dormant: each stores an
//! [`EntrySummary`](crate::EntrySummary), which requests use instead of reading the conversation. The next change of
//! such a conversation *wakes* the entry, which makes it live again.
//!
//! The list has no size limit, so it is never loaded whole. The caller prefetches the entries that
//! a command [names](crate::UserCommand::list_entries_to_prefetch) into [`User::conversations`].

mod migration;

use std::collections::BTreeSet;

use super::push;
use super::result::{accepted, no_op, refused};
use crate::command::{ListFlag, SummaryUpdate};
use crate::event::{EntryFlags, UserApplyResult, UserEvent, UserWriteSet};
use crate::id::DeviceId;
use crate::number::{ChangeNumber, Seq, Timestamp};
use crate::outcome::Refusal;
use crate::slot::ConversationId;
use crate::state::{
    Adder, ConversationListEntry, Device, ListTarget, ListVersion, NotificationLevel, User, WakeId,
};

/// Applies `change` to an existing entry, and sets the entry's version to the list's current
/// version.
fn update_entry(
    user: &mut User,
    id: ConversationId,
    change: impl FnOnce(&mut ConversationListEntry),
) -> &mut ConversationListEntry {
    let entry = user.conversations.get_mut(&id).expect("the caller checked that it exists");
    // A device that signed in after the entry's last change computes its starting point in the
    // conversation from the entry's current summary (see `start_in_entry`). `change` may replace
    // that summary, so first save each device's starting point in the entry.
    let start = |device: &Device| Some((device.list_version, device.start_in_entry(entry)?));
    entry.device_starts = user.devices.values().filter_map(start).collect();
    entry.version = user.list.version;
    user.list.unread.remove(entry.counted_unread());
    change(entry);
    user.list.unread.add(entry.counted_unread());
    entry
}

fn entry_changed(conversation: ConversationId) -> UserWriteSet {
    UserWriteSet { list_entry: Some(conversation), ..UserWriteSet::default() }
}

fn flags_changed(conversation: ConversationId, entry: &ConversationListEntry) -> UserEvent {
    let ConversationListEntry { pinned, archived, muted, mentions_only, .. } = *entry;
    UserEvent::FlagsChanged(EntryFlags { conversation, pinned, archived, muted, mentions_only })
}

pub(super) fn add(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    to: &ListTarget,
    joined: ChangeNumber,
    adder: Option<Adder>,
) -> UserApplyResult {
    if let Some(entry) = user.conversations.get_mut(&id) {
        if joined <= entry.joined {
            return no_op(at);
        }
        entry.joined = joined;
        return accepted(at, None, entry_changed(id));
    }
    let version = migration::advance_if_counting(&mut user.list);
    let entry = ConversationListEntry::new(to.clone(), at, joined);
    let adder = adder.filter(|_| matches!(to, ListTarget::Group(_)));
    user.conversations.insert(id, ConversationListEntry { version, adder, ..entry });
    let event = UserEvent::AddedToList { conversation: id, to: to.clone() };
    accepted(at, Some(event), entry_changed(id))
}

/// Removes a conversation's entry from the list. Keeps the entry if this command was delayed and
/// the user has since been added to the conversation again.
pub(super) fn remove(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    left: ChangeNumber,
) -> UserApplyResult {
    let has_left = |entry: &&ConversationListEntry| left == ChangeNumber(0) || entry.joined <= left;
    let Some(entry) = user.conversations.get(&id).filter(has_left) else { return no_op(at) };
    user.list.unread.remove(entry.counted_unread());
    migration::advance_if_counting(&mut user.list);
    user.conversations.remove(&id);
    let event = UserEvent::RemovedFromList { conversation: id };
    let push = push::forget_conversation(user, id);
    accepted(at, Some(event), UserWriteSet { push, ..entry_changed(id) })
}

/// Stores a conversation's summary, unless it may be out of date. `entry_version` is the version
/// that the entry had before the summary was made.
pub(super) fn update_summary(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    entry_version: ListVersion,
    update: &SummaryUpdate,
) -> UserApplyResult {
    let Some(entry) = user.conversations.get(&id) else {
        return refused(Refusal::NoSuchConversation);
    };
    let mut is_outdated = entry_version != entry.version;
    planted::bug!(OutdatedSummaryAccepted => is_outdated = false);
    if is_outdated {
        return refused(Refusal::NotAllowed);
    }
    store_summary(user, at, id, update, false)
}

/// Stores a summary in an existing entry, unless the user has joined again since it was made. The
/// entry becomes dormant, unless `is_woken` is set.
pub(super) fn store_summary(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    update: &SummaryUpdate,
    is_woken: bool,
) -> UserApplyResult {
    let entry = &user.conversations[&id];
    if update.joined < entry.joined {
        return refused(Refusal::NotAllowed);
    }
    let is_behind = |(device, session): &(&DeviceId, &Device)| {
        update.is_behind(**device, session.start_seq(id, Some(entry)))
    };
    let mut behind: BTreeSet<DeviceId> =
        user.devices.iter().filter(is_behind).map(|(device, _)| *device).collect();
    planted::bug!(BacklogNotListed => behind.clear());
    let event = (!behind.is_empty()).then_some(UserEvent::BacklogListed { conversation: id });
    let confirming = update.cursors.iter().filter(|(_, (_, change))| *change > ChangeNumber(0));
    user.list.confirms_changes.extend(confirming.map(|(device, _)| *device));
    user.list.confirms_changes.retain(|device| user.devices.contains_key(device));
    user.list.advance();
    update_entry(user, id, |entry| {
        entry.summary = Some(update.summary);
        entry.tags.clone_from(&update.tags);
        entry.is_woken = is_woken;
        entry.joined = update.joined;
        entry.behind = behind;
    });
    let mut writes = entry_changed(id);
    push::merge_marks(user, id, &mut writes.push);
    accepted(at, event, writes)
}

/// Makes an entry live, because its conversation has changed.
///
/// An entry that is already live still gets a new version. A summary that was made before the
/// change may still be on its way, and the new version makes `update_summary` refuse that outdated
/// summary.
pub(super) fn wake(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    wake: WakeId,
) -> UserApplyResult {
    planted::bug!(EntryNotWoken => return no_op(at));
    let Some(entry) = user.conversations.get(&id).filter(|entry| entry.last_wake != wake) else {
        return no_op(at);
    };
    // A device may have connected after the conversation changed, but before this wake arrived. If
    // the entry was dormant, that device's backlog was based on the outdated summary. So announce
    // that a device may have missed messages or changes.
    let event = (!entry.is_live()).then_some(UserEvent::BacklogListed { conversation: id });
    user.list.advance();
    update_entry(user, id, |entry| {
        entry.is_woken = entry.summary.is_some();
        entry.last_wake = wake;
    });
    accepted(at, event, entry_changed(id))
}

pub(super) fn discard_summary(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
) -> UserApplyResult {
    let entry = user.conversations.get(&id);
    if entry.is_none_or(|entry| entry.summary.is_none() && entry.joined == ChangeNumber(0)) {
        return no_op(at);
    }
    user.list.advance();
    update_entry(user, id, |entry| {
        entry.summary = None;
        entry.tags.clear();
        entry.is_woken = false;
        entry.joined = ChangeNumber(0);
        entry.behind.clear();
    });
    accepted(at, None, entry_changed(id))
}

/// Sets a conversation's notification level. If the level is raised, the messages up to `last_seq`
/// are marked as already notified, so that only newer ones cause notifications.
pub(super) fn set_notifications(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    level: NotificationLevel,
    last_seq: Seq,
) -> UserApplyResult {
    let before = match user.conversations.get(&id).map(ConversationListEntry::notifications) {
        None => return refused(Refusal::NoSuchConversation),
        Some(before) if before == level => return no_op(at),
        Some(before) => before,
    };
    migration::advance_if_counting(&mut user.list);
    let entry = update_entry(user, id, |entry| {
        entry.muted = level == NotificationLevel::None;
        entry.mentions_only = level == NotificationLevel::Mentions;
        migration::wake_to_count_mentions(entry);
    });
    let event = flags_changed(id, entry);
    let mut writes = entry_changed(id);
    for (push, registration) in user.pushes.iter_mut().filter(|_| level > before) {
        let notified = registration.notified_seqs.entry(id).or_default();
        *notified = last_seq.max(*notified);
        writes.push.notified_seqs.insert((*push, id));
    }
    push::merge_marks(user, id, &mut writes.push);
    accepted(at, Some(event), writes)
}

pub(super) fn set_flag(
    user: &mut User,
    at: Timestamp,
    id: ConversationId,
    flag: ListFlag,
    on: bool,
) -> UserApplyResult {
    let Some(entry) = user.conversations.get(&id) else {
        return refused(Refusal::NoSuchConversation);
    };
    let (pinned, archived) = match flag {
        ListFlag::Pinned => (on, entry.archived),
        ListFlag::Archived => (entry.pinned, on),
    };
    if pinned == entry.pinned && archived == entry.archived {
        return no_op(at);
    }
    migration::advance_if_counting(&mut user.list);
    let entry = update_entry(user, id, |entry| {
        entry.pinned = pinned;
        entry.archived = archived;
    });
    accepted(at, Some(flags_changed(id, entry)), entry_changed(id))
}

pub(super) fn rewind(
    user: &mut User,
    at: Timestamp,
    conversation: ConversationId,
    last_seq: Seq,
) -> UserApplyResult {
    let lower = |seq: &mut Seq| {
        let is_ahead = *seq > last_seq && !Device::is_deferred_start(*seq);
        if is_ahead {
            *seq = last_seq;
        }
        is_ahead
    };
    let mut writes = UserWriteSet::default();
    for (id, device) in &mut user.devices {
        if device.start_seqs.get_mut(&conversation).is_some_and(lower) {
            writes.devices.insert(*id);
        }
    }
    for (id, push) in &mut user.pushes {
        if push.notified_seqs.get_mut(&conversation).is_some_and(lower) {
            writes.push.notified_seqs.insert((*id, conversation));
        }
    }
    if let Some(entry) = user.conversations.get_mut(&conversation)
        && entry.highest_seq() > last_seq
    {
        entry.rewind(last_seq);
        writes.list_entry = Some(conversation);
    }
    accepted(at, None, writes)
}
