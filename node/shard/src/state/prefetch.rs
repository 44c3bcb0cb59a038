//! Prefetches the rows that a command needs besides the cached conversation state, from the pending
//! batch or the tables.
//!
//! A plain message costs at most one row read; only changes and expiry need more.

use std::sync::Arc;

use bytes::Bytes;
use chat::limits::EXPIRE_MAX;
use chat::{
    Change, ChangeMessage, ChangeNumber, Command, Conversation, ConversationId, Message,
    MessagePatch, MessageWithPatch, PrefetchedRows, SendMessage, Seq,
};
use proto::{keys, row};
use raft::FatalError;
use store::tables::{Direction, KeyRange, Tables};

use super::asset_state;
use super::executor::{CachedConversation, decode_failure};
use super::pending_batch::PendingBatch;

/// The prefetched rows, and the key under which the command's own deduplication record is to be
/// stored.
#[derive(Default)]
pub(super) struct PrefetchResult {
    pub(super) prefetched: PrefetchedRows,
    pub(super) dedup_key: Option<Bytes>,
}

/// An upper bound on a conversation's message deduplication keys, or `None` if not loaded yet.
///
/// A message id with a greater key must be new. Ids that start with a timestamp arrive in ascending
/// order and so need no lookup; other ids cost one row read.
#[derive(Default)]
pub(super) struct MaxDedupKey(Option<Vec<u8>>);

impl MaxDedupKey {
    /// Returns whether `key` is known to be greater than all keys seen so far, and if so makes it
    /// the new bound.
    fn advance(&mut self, key: &[u8]) -> bool {
        let exceeded = self.0.as_mut().filter(|last| last.as_slice() < key);
        exceeded.map(|last| key.clone_into(last)).is_some()
    }
}

/// Returns a conversation's greatest deduplication key in the tables or the pending batch. If there
/// is none, returns the empty key, which sorts first.
fn load_max_dedup_key(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
) -> Result<Vec<u8>, FatalError> {
    let range = keys::all_message_refs_range(id);
    let in_batch = pending.max_dedup_key(&range);
    let range = KeyRange::new(range.start, range.end);
    let stored = tables.scan(range, Direction::Descending, 1)?.pop().map(|(key, _)| key);
    Ok(in_batch.max(stored).unwrap_or_default().into())
}

/// Prefetches the rows of `command`, except those of a message that it changes.
pub(super) fn for_command(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
    cached: &mut CachedConversation,
    command: &Command,
) -> Result<PrefetchResult, FatalError> {
    let mut result = match command {
        Command::Send(message) | Command::Import { message, .. } => {
            for_send(tables, pending, id, cached, message)?
        }
        Command::Change(change) => for_change(tables, pending, id, change)?,
        Command::Expire { up_to, .. } => {
            for_expiry(tables, pending, id, cached.state.as_ref(), *up_to)?
        }
        Command::UpdateGroup { custom: Some(_), .. } => for_custom(tables, pending, id)?,
        _ => PrefetchResult::default(),
    };
    for_admission(tables, pending, id, command, &mut result.prefetched)?;
    if let Some(state) = &cached.state {
        for_channel(tables, pending, id, state, command, &mut result.prefetched)?;
    }
    Ok(result)
}

/// Prefetches for a send: the deduplication record of its message id and, if it references assets,
/// the conversation's grant epoch.
fn for_send(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
    cached: &mut CachedConversation,
    message: &SendMessage,
) -> Result<PrefetchResult, FatalError> {
    let key = keys::message_ref(id, &message.message_id, message.device);
    let mut prefetched = PrefetchedRows::default();
    // A device that has never sent to this conversation has used no message id in it.
    let state = cached.state.as_ref();
    let has_sent = state.is_some_and(|state| {
        // The device may be among the ended ones, whose message ids stay used.
        state.sender_states.contains_key(&message.device)
            || state.member_histories.contains_key(&message.sender)
    });
    if state.is_none_or(|state| state.head.last_seq == Seq(0)) {
        // An empty conversation has no deduplication keys, so its second message needs no scan.
        cached.max_dedup_key.0 = Some(Vec::new());
    } else if has_sent && cached.max_dedup_key.0.is_none() {
        cached.max_dedup_key.0 = Some(load_max_dedup_key(tables, pending, id)?);
    }
    let is_new_max = cached.max_dedup_key.advance(&key);
    if has_sent && !is_new_max && !planted::bug(planted::Bug::DedupeSkipped) {
        prefetched.prior_send = match pending.send_dedup_record(&key) {
            Some(record) => Some(record),
            None => read_row(tables, &key, row::decode_message_ref)?,
        };
        // The rows do not yet show an erasure by an earlier command of this batch.
        if let Some(record) = &mut prefetched.prior_send
            && pending.erased_message(id, record.seq).is_some()
        {
            record.digest = None;
        }
    }
    if message.body.references_assets() {
        prefetched.grant_epoch = asset_state::current_grant_epoch(tables, pending, id)?;
    }
    Ok(PrefetchResult { prefetched, dedup_key: Some(key) })
}

/// Prefetches for a change of a message: the deduplication record of its change id. The message
/// itself is left to [`targets`](super::targets).
fn for_change(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    change: &ChangeMessage,
) -> Result<PrefetchResult, FatalError> {
    let key = keys::change_ref(id, &change.change_id, change.device);
    let record = match pending.change_dedup_record(&key) {
        Some(record) => Some(record),
        None => read_row(tables, &key, row::decode_change_ref)?,
    };
    let record = record.filter(|_| !planted::bug(planted::Bug::ChangeRepeated));
    let prefetched = PrefetchedRows { prior_change: record, ..PrefetchedRows::default() };
    Ok(PrefetchResult { prefetched, dedup_key: Some(key) })
}

/// Prefetches the size of the custom data that an update of a group replaces.
fn for_custom(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
) -> Result<PrefetchResult, FatalError> {
    let custom =
        read_current_row(tables, pending, &keys::group_custom(id), row::decode_group_custom)?;
    let mut result = PrefetchResult::default();
    result.prefetched.group_custom_bytes = custom.map_or(0, |custom| custom.as_str().len());
    Ok(result)
}

/// Prefetches the messages that are to expire, with their patches. Reads nothing if the command
/// will be refused anyway.
fn for_expiry(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    state: Option<&Conversation>,
    up_to: Seq,
) -> Result<PrefetchResult, FatalError> {
    let Some(head) = state.map(|state| &state.head) else { return Ok(PrefetchResult::default()) };
    let due = head.expired.0 + 1..=up_to.0;
    if up_to > head.last_seq || up_to.0.saturating_sub(head.expired.0) > EXPIRE_MAX {
        return Ok(PrefetchResult::default());
    }
    let mut expiring = Vec::new();
    for seq in due.map(Seq) {
        let message = read_message(tables, pending, id, seq)?;
        expiring.push(MessageWithPatch { message, patch: read_patch(tables, pending, id, seq)? });
    }
    Ok(PrefetchResult {
        prefetched: PrefetchedRows { expiring, ..PrefetchedRows::default() },
        dedup_key: None,
    })
}

/// Prefetches the departures and revoked invitations that a command needs; most need none.
fn for_admission(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    command: &Command,
    prefetched: &mut PrefetchedRows,
) -> Result<(), FatalError> {
    for user in command.departures_to_prefetch() {
        let key = keys::departure(id, user);
        let departure = read_current_row(tables, pending, &key, row::decode_departure)?;
        prefetched.departures.extend(departure.map(|departure| (user.clone(), departure)));
    }
    if let Some(inviter) = command.inviter() {
        let key = keys::revoked_invitations(id, inviter);
        let revoked = read_current_row(tables, pending, &key, row::decode_revoked_invitations)?;
        prefetched.revoked_invitations = revoked.unwrap_or_default();
    }
    Ok(())
}

/// Prefetches the rows of the channel members that a command names. Reads nothing for any other
/// conversation.
fn for_channel(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    state: &Conversation,
    command: &Command,
    prefetched: &mut PrefetchedRows,
) -> Result<(), FatalError> {
    for user in state.channel_members_to_prefetch(command) {
        let key = keys::channel_member(id, user);
        let member = read_current_row(tables, pending, &key, row::decode_channel_member)?;
        prefetched.channel_members.extend(member.map(|member| (user.clone(), member)));
    }
    if let Some(user) = state.channel_usage_to_prefetch(command) {
        let key = keys::channel_usage(id, user);
        prefetched.channel_usage = read_current_row(tables, pending, &key, row::decode_usage)?;
    }
    Ok(())
}

/// Reads a message that must exist.
pub(super) fn read_message(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    seq: Seq,
) -> Result<Arc<Message>, FatalError> {
    if let Some(erased) = pending.erased_message(id, seq) {
        return Ok(erased);
    }
    let key = keys::message(id, seq);
    let row = match tables.get(&key)? {
        Some(row) => Some(row),
        None => pending.find_encoded(&key),
    };
    let row = row.ok_or_else(|| {
        FatalError::new(format!("message {seq} of conversation {id} is missing from the tables"))
    })?;
    row::decode_message(id, seq, &row).map(Arc::new).map_err(decode_failure)
}

pub(super) fn read_patch(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    seq: Seq,
) -> Result<MessagePatch, FatalError> {
    if let Some(patch) = pending.patch(id, seq) {
        return Ok(patch);
    }
    let stored = read_row(tables, &keys::patch(id, seq), row::decode_patch)?;
    Ok(stored.unwrap_or_default())
}

/// Erases the text of earlier changes to a message that was deleted or has expired.
pub(super) fn erase_edits(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
    numbers: &[ChangeNumber],
) -> Result<(), FatalError> {
    for number in numbers {
        let mut change = match pending.change(id, *number) {
            Some(change) => change,
            None => read_change(tables, id, *number)?,
        };
        change.kind.erase();
        pending.put_change(change);
    }
    Ok(())
}

fn read_change(
    tables: &dyn Tables,
    id: ConversationId,
    number: ChangeNumber,
) -> Result<Change, FatalError> {
    let decode = |bytes: &[u8]| row::decode_change(id, number, bytes);
    let stored = read_row(tables, &keys::change(id, number), decode)?;
    stored.ok_or_else(|| {
        FatalError::new(format!("change {number} of conversation {id} is missing from the tables"))
    })
}

/// Like [`read_row`], but sees the batch's [`uncached_rows`](PendingBatch::uncached_rows).
pub(super) fn read_current_row<T>(
    tables: &dyn Tables,
    pending: &PendingBatch,
    key: &Bytes,
    decode: impl FnOnce(&[u8]) -> Result<T, proto::DecodeError>,
) -> Result<Option<T>, FatalError> {
    match pending.uncached_rows.get(key) {
        Some(value) => value.as_deref().map(decode).transpose().map_err(decode_failure),
        None => read_row(tables, key, decode),
    }
}

/// Reads and decodes the row under `key`.
pub(super) fn read_row<T>(
    tables: &dyn Tables,
    key: &Bytes,
    decode: impl FnOnce(&[u8]) -> Result<T, proto::DecodeError>,
) -> Result<Option<T>, FatalError> {
    match tables.get(key)? {
        Some(value) => decode(&value).map(Some).map_err(decode_failure),
        None => Ok(None),
    }
}
