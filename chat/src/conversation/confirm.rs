//! Applies delivery and read confirmations to a device's cursor, which records how far the device
//! has received and read a conversation.
//!
//! A cursor is cumulative and only moves forward, so it takes one small row however many messages
//! it covers. It has separate positions for messages and for changes, such as edits and reactions.
//!
//! A hidden read advances the read position that the user's own devices see, but not the public
//! one. Other members see such messages as delivered only.
//!
//! A confirmation from a background connection, such as that of a hidden tab, counts as delivery
//! for other members. It does not advance the cursor's foreground position, so the messages may
//! still cause a push notification.
//!
//! A channel has no cursors, only a read marker for each member.

use super::result::{outcome_only, refused};
use super::{channel, planted_bugs, unreadable};
use crate::command::{PrefetchedRows, ReadMode};
use crate::event::{ApplyResult, Event, WriteSet};
use crate::id::{DeviceId, UserId};
use crate::number::{ChangeNumber, Seq};
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::state::{Conversation, Cursor};
use crate::unreadable::UnreadableRanges;

/// Returns the device's cursor, or a new cursor if the device has none. Returns `None` if the
/// device's cursor belongs to another user, or if the conversation was closed because `user` was
/// deleted.
fn device_cursor(conversation: &Conversation, user: &UserId, device: DeviceId) -> Option<Cursor> {
    match conversation.cursors.get(&device) {
        _ if conversation.is_closed_for(user) => None,
        Some(cursor) if cursor.user != *user => None,
        Some(cursor) => Some(cursor.clone()),
        None => Some(Cursor::new(user.clone())),
    }
}

/// Records that the device has received all changes up to `change`.
pub(super) fn confirm_changes(
    conversation: &mut Conversation,
    user: &UserId,
    device: DeviceId,
    change: ChangeNumber,
) -> ApplyResult {
    if let Err(refusal) = conversation.check_member(user) {
        return refused(refusal);
    }
    if change > conversation.head.last_change {
        return refused(Refusal::BeyondEnd { last: Seq(conversation.head.last_change.0) });
    }
    let Some(mut cursor) = device_cursor(conversation, user, device) else {
        return refused(Refusal::NoSuchDevice);
    };
    let outcome = Outcome::Accepted(CommitInfo {
        at: conversation.head.last_at,
        delivered: cursor.delivered,
        read: cursor.read,
        change: cursor.changes.max(change),
        ..CommitInfo::default()
    });
    if change <= cursor.changes || conversation.head.is_channel() {
        return outcome_only(outcome);
    }
    cursor.changes = change;
    conversation.progress.cursor_moved(&conversation.members, &cursor);
    conversation.cursors.insert(device, cursor);
    let writes = WriteSet { cursor: Some(device), ..WriteSet::default() };
    ApplyResult { outcome, event: None, writes, outbox: Vec::new() }
}

/// Records that the device has received all messages up to `seq` while it was in the background.
pub(super) fn confirm_in_background(
    conversation: &mut Conversation,
    user: &UserId,
    device: DeviceId,
    seq: Seq,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let none = UnreadableRanges::default();
    confirm(conversation, user, device, seq, ReadMode::Background, &none, prefetched)
}

pub(super) fn confirm(
    conversation: &mut Conversation,
    user: &UserId,
    device: DeviceId,
    seq: Seq,
    read: ReadMode,
    ranges: &UnreadableRanges,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if let Err(refusal) = conversation.check_member(user) {
        return refused(refusal);
    }
    if seq > conversation.head.last_seq {
        return refused(Refusal::BeyondEnd { last: conversation.head.last_seq });
    }
    if conversation.head.is_channel() {
        let is_read = read.is_read();
        return channel::confirm(&conversation.head, user, device, seq, is_read, prefetched);
    }
    let Some(before) = device_cursor(conversation, user, device) else {
        return refused(Refusal::NoSuchDevice);
    };
    let advance = |position: Seq, applies: bool| if applies { position.max(seq) } else { position };
    let mut after = Cursor {
        user: user.clone(),
        delivered: before.delivered.max(seq),
        foreground: advance(before.foreground, read != ReadMode::Background),
        read: advance(before.read, read.is_read()),
        public_read: advance(before.public_read, read == ReadMode::Public),
        changes: before.changes,
    };
    assert!(after.public_read <= after.read && after.read <= after.delivered);
    assert!(after.delivered <= conversation.head.last_seq);
    let monotonic = before.read <= after.read && before.delivered <= after.delivered;
    let monotonic = monotonic && before.public_read <= after.public_read;
    assert!(monotonic, "a cursor only moves forward");
    planted::bug!(CursorOverwritten => planted_bugs::overwrite_cursor(&mut after, seq));
    let outcome = Outcome::Accepted(CommitInfo {
        seq,
        at: conversation.head.last_at,
        delivered: after.delivered,
        read: after.read,
        ..CommitInfo::default()
    });
    if after == before {
        return outcome_only(outcome);
    }
    let has_new_ranges = unreadable::record(conversation, user, seq, read, ranges);
    let member_history = has_new_ranges.then(|| user.clone());
    conversation.cursors.insert(device, after.clone());
    let (progress_before, progress_after) =
        conversation.progress.cursor_moved(&conversation.members, &after);
    let watermarks = conversation.watermarks();
    let user = user.clone();
    ApplyResult {
        outcome,
        event: Some(Event::CursorMoved {
            user,
            device,
            before,
            after,
            progress_before,
            progress_after,
            watermarks,
        }),
        writes: WriteSet { cursor: Some(device), member_history, ..WriteSet::default() },
        outbox: Vec::new(),
    }
}
