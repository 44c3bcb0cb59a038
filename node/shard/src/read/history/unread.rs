//! Computes a user's unread count in a conversation, and the seq up to which its messages have been
//! delivered to them.
//!
//! Unread messages are those after the read cursor, except the user's own. Messages are not indexed
//! by sender, so a user's own are counted directly when the range is short, and derived from each
//! device's send counter when it is long. Deleted messages do not count either, nor do
//! handshakes and silent messages among the newest [`SCAN_MAX`] messages. A range is long if it
//! reaches that many messages, or [`SCAN_BYTES_MAX`].

use std::collections::BTreeSet;

use chat::{ConversationId, ConversationView, DeviceId, Message, Seq, UserId};
use store::StoreError;

use super::scan::{MessageScan, ROWS_PER_STEP, SCAN_BYTES_MAX};
use super::{Direction, MessageRange, SendCounters};
use crate::state::ShardReader;

/// Maximum number of messages scanned for the user's own, on each side of the cursor.
const SCAN_MAX: usize = 1000;
/// Number of older messages with edits, deletions or reactions after which the search for
/// deletions stops, which bounds the cost of one count.
const PATCHES_MAX: usize = 10_000;
/// Maximum number of messages scanned for those of the user's ended (signed-out) devices, which no
/// longer have a send counter each.
const ENDED_SCAN_MAX: u64 = 10_000;

/// Returns how many messages from other users `user` has not read, or 0 for a non-member. `view`
/// must have been read for `user`. With [`SCAN_MAX`] or more messages after the read cursor, this
/// loads the state of all members and devices.
///
/// # Errors
/// On a storage error.
pub fn unread_count(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
    user: &UserId,
) -> Result<u64, StoreError> {
    unread_count_with_devices(replica, id, view, user, None)
}

/// Like [`unread_count`]. With the user's [`device_ids`](super::device_ids), the number of rows read
/// does not grow with the size of a group.
///
/// # Errors
/// On a storage error.
pub(crate) fn unread_count_with_devices(
    replica: &ShardReader,
    id: ConversationId,
    view: &ConversationView,
    user: &UserId,
    devices: Option<&BTreeSet<DeviceId>>,
) -> Result<u64, StoreError> {
    let Some(visible_from) = view.visible_from(user) else { return Ok(0) };
    let read_up_to = view.user_progress(user).read.max(Seq(visible_from.0 - 1));
    let last = view.head.last_seq;
    if last.0 - read_up_to.0 >= SCAN_MAX as u64 {
        return unread_count_from_counters(replica, id, user, devices);
    }
    // Later messages are not part of `view` as it was read.
    let unread = newest_messages(replica, id, read_up_to, last.next())?;
    if unread.is_partial {
        return unread_count_from_counters(replica, id, user, devices);
    }
    let counts = |message: &&Message| message.sender != *user && is_countable(message);
    Ok(unread.messages.iter().filter(counts).count() as u64)
}

/// Returns whether another user's message counts as unread.
fn is_countable(message: &Message) -> bool {
    message.has_content() && !message.body.is_silent()
}

/// Like [`unread_count`], for more messages after the read cursor than one scan reads. Subtracts from
/// their number the user's own messages and those that do not count.
fn unread_count_from_counters(
    replica: &ShardReader,
    id: ConversationId,
    user: &UserId,
    devices: Option<&BTreeSet<DeviceId>>,
) -> Result<u64, StoreError> {
    let Some((view, counters)) = SendCounters::read_with_view(replica, id, user, devices)? else {
        return Ok(0);
    };
    let Some(visible_from) = view.visible_from(user) else { return Ok(0) };
    let read_up_to = view.user_progress(user).read.max(Seq(visible_from.0 - 1));
    let last = view.head.last_seq;
    // Later messages are not part of `view` as it was read.
    let newest = newest_messages(replica, id, read_up_to, last.next())?;
    let own = count_own_after(replica, id, &counters, (user, read_up_to), &newest)?;
    let excluded =
        newest.messages.iter().filter(|message| message.sender != *user && !is_countable(message));
    let deleted_earlier = match newest.messages.last().filter(|_| newest.is_partial) {
        Some(oldest) if view.head.last_change.0 > 0 => {
            count_deleted(replica, id, user, read_up_to, oldest.seq)?
        }
        _ => 0,
    };
    Ok((last.0 - read_up_to.0).saturating_sub(own + excluded.count() as u64 + deleted_earlier))
}

/// Counts the deleted messages of other users between `after` and `before`, both exclusive. Scans
/// [patches](chat::MessagePatch), which exist only for messages with an edit, deletion or reaction, and
/// then each deleted message for its sender.
fn count_deleted(
    replica: &ShardReader,
    id: ConversationId,
    user: &UserId,
    after: Seq,
    before: Seq,
) -> Result<u64, StoreError> {
    let (mut deleted, mut patches_read, mut bytes) = (0, 0, 0);
    let mut to = before.0 - 1;
    while to > after.0 && patches_read < PATCHES_MAX && bytes < SCAN_BYTES_MAX {
        let patches = replica.newest_patches(id, after.next(), Seq(to), ROWS_PER_STEP)?;
        let Some(oldest) = patches.keys().next() else { break };
        patches_read += patches.len();
        bytes += patches.values().map(chat::MessagePatch::byte_len).sum::<usize>();
        for (seq, _) in patches.iter().filter(|(_, patch)| patch.deleted.is_some()) {
            let message = replica.messages(id, MessageRange::single(*seq))?.pop();
            deleted += u64::from(message.is_some_and(|message| message.sender != *user));
        }
        to = oldest.0 - 1;
    }
    Ok(deleted)
}

/// Returns the seq up to which some device of `user` has received the conversation, or its last seq
/// if no message from another user is undelivered, as in any channel. `devices` comes from
/// [`device_ids`](super::device_ids).
///
/// # Errors
/// On a storage error.
pub(crate) fn delivered_up_to(
    replica: &ShardReader,
    id: ConversationId,
    user: &UserId,
    devices: &BTreeSet<DeviceId>,
) -> Result<Seq, StoreError> {
    let Some(view) = replica.view(id, &[user])? else { return Ok(Seq(0)) };
    let last = view.head.last_seq;
    if view.head.is_channel() {
        return Ok(last);
    }
    let Some(visible_from) = view.visible_from(user) else { return Ok(last) };
    let delivered = view.user_progress(user).delivered.max(Seq(visible_from.0 - 1));
    // The first undelivered message usually decides this without counting.
    let has_undelivered = match replica.messages(id, MessageRange::single(delivered.next()))?.pop()
    {
        Some(first) if first.sender == *user => {
            let newest = newest_messages(replica, id, delivered, last.next())?;
            if newest.messages.iter().any(|message| message.sender != *user) {
                return Ok(delivered);
            }
            if !newest.is_partial {
                return Ok(last);
            }
            let Some((view, counters)) =
                SendCounters::read_with_view(replica, id, user, Some(devices))?
            else {
                return Ok(last);
            };
            count_own_after(replica, id, &counters, (user, delivered), &newest)?
                < view.head.last_seq.0 - delivered.0
        }
        first => first.is_some(),
    };
    Ok(if has_undelivered { delivered } else { last })
}

/// Returns how many messages after `cursor` are the user's own, given the `newest` of them.
///
/// A short range is counted directly. For a long one, each device's counter at `cursor`, taken from
/// its last message up to there, is subtracted from its current counter. A device with no message
/// in the scanned range before `cursor` contributes only its messages among the newest ones, so the
/// result may be slightly too low.
fn count_own_after(
    replica: &ShardReader,
    id: ConversationId,
    counters: &SendCounters,
    (user, cursor): (&UserId, Seq),
    newest: &MessageScan,
) -> Result<u64, StoreError> {
    if !newest.is_partial {
        return Ok(newest.messages.iter().filter(|message| message.sender == *user).count() as u64);
    }
    let ended_up_to = counters.ended.sent_up_to;
    // Few messages precede the cursor, so count those and subtract them from the total.
    if cursor.0 < SCAN_MAX as u64
        && let (own_before, true) = count_own(replica, id, user, Seq(0), cursor)?
    {
        return Ok(counters.total().saturating_sub(own_before));
    }
    // Ended devices have no counter of their own, so read the messages up to the last one that they
    // may have sent, and use the counters from there on.
    let scan_end = ended_up_to.min(Seq(cursor.0 + ENDED_SCAN_MAX));
    let (own_scanned, _) = count_own(replica, id, user, cursor, scan_end)?;
    let cursor = cursor.max(ended_up_to);
    let before = self::newest_messages(replica, id, Seq(0), cursor.next())?;
    let sent = counters.last_orders.iter().map(|(device, last_order)| {
        let is_later = |message: &&Message| message.device == *device && message.seq > cursor;
        let last = before.messages.iter().find(|message| message.device == *device);
        // A device id that returned after its removal has started a new counter.
        let by_counter = last.map_or(0, |last| last_order.0.saturating_sub(last.order.0));
        by_counter.max(newest.messages.iter().filter(is_later).count() as u64)
    });
    Ok(own_scanned + sent.sum::<u64>())
}

/// Counts the messages of `user` after `after`, up to and including `up_to`, by reading them.
/// Also returns whether all of them were read.
fn count_own(
    replica: &ShardReader,
    id: ConversationId,
    user: &UserId,
    after: Seq,
    up_to: Seq,
) -> Result<(u64, bool), StoreError> {
    let (before, direction) = (Some(up_to.next()), Direction::NewestFirst);
    let range = MessageRange { after, before, limit: usize::MAX, direction };
    let scan = MessageScan::read(replica, id, range, SCAN_BYTES_MAX)?;
    let own = scan.messages.iter().filter(|message| message.sender == *user);
    Ok((own.count() as u64, !scan.is_partial))
}

/// Scans the newest messages between `after` and `before`, both exclusive.
fn newest_messages(
    replica: &ShardReader,
    id: ConversationId,
    after: Seq,
    before: Seq,
) -> Result<MessageScan, StoreError> {
    let before = Some(before);
    let range = MessageRange { after, before, limit: SCAN_MAX, direction: Direction::NewestFirst };
    MessageScan::read(replica, id, range, SCAN_BYTES_MAX)
}
