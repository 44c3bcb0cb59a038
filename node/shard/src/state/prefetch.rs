//! Prefetches the rows that a command needs besides the cached conversation state, from the pending
//! batch or the tables.
//!
//! A plain message costs at most one row read; only retries, changes and expiry need more.

use std::sync::Arc;

use bytes::Bytes;
use chat::limits::EXPIRE_MAX;
use chat::{
    ChangeDedupRecord, ChangeKind, ChangeMessage, ChangeNumber, Command, Conversation,
    ConversationId, Digest, Message, MessageIdHash, MessageOp, MessagePatch, MessageWithPatch,
    PrefetchedRows, SendDedupRecord, SendMessage, Seq,
};
use proto::keys::{self, EditableField};
use proto::row::{self, ChangeRef, MessageRef, StoredChange};
use raft::FatalError;
use store::tables::Tables;

use super::asset_state;
use super::executor::decode_failure;
use super::pending_batch::PendingBatch;
use super::targets::RowSource;

/// The prefetched rows, and the key under which the command's own deduplication record is to be
/// stored.
#[derive(Default)]
pub(super) struct PrefetchResult {
    pub(super) prefetched: PrefetchedRows,
    pub(super) dedup_key: Option<Bytes>,
    /// For a send: the seq of the unexpired message that already has the same message id. Reading
    /// that message is left to [`targets`](super::targets).
    pub(super) prior_seq: Option<Seq>,
}

/// Prefetches the rows that `command` needs. If the command changes a message, the rows of that
/// message are not included.
pub(super) fn for_command(
    tables: &dyn Tables,
    pending: &mut PendingBatch,
    id: ConversationId,
    state: Option<&Conversation>,
    command: &Command,
) -> Result<PrefetchResult, FatalError> {
    let mut result = match command {
        Command::Send(message) | Command::Import { message, .. } => {
            for_send(tables, pending, id, state, message)?
        }
        Command::Change(change) => for_change(tables, pending, id, change)?,
        Command::Expire { up_to, .. } => for_expiry(tables, pending, id, state, *up_to)?,
        Command::UpdateGroup { custom: Some(_), .. } => for_custom(tables, pending, id)?,
        _ => PrefetchResult::default(),
    };
    for_admission(tables, pending, id, command, &mut result.prefetched)?;
    if let Some(state) = state {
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
    state: Option<&Conversation>,
    message: &SendMessage,
) -> Result<PrefetchResult, FatalError> {
    let key = keys::message_ref(id, MessageIdHash::new(id, &message.message_id), message.device);
    let mut prefetched = PrefetchedRows::default();
    // The deduplication record need not be read for a device that has never sent to this
    // conversation, because it cannot have used the message id.
    let mut may_have_sent = state.is_some_and(|state| {
        // A device that is not in `sender_states` may still have sent messages, in two cases.
        // First, the device's session may have ended. That removes its sender state, but its
        // message ids stay used. Second, the conversation may be a channel, which can keep the
        // device's sender state in a separate author row.
        state.sender_states.contains_key(&message.device)
            || state.member_histories.contains_key(&message.sender)
            || state.head.is_channel()
    });
    planted::bug!(DedupeSkipped => may_have_sent = false);
    let mut prior_seq = None;
    if may_have_sent {
        match read_current_row(tables, pending, &key, row::decode_message_ref)? {
            Some(MessageRef::Stored(seq)) => prior_seq = Some(seq),
            Some(MessageRef::Expired { seq, at, order }) => {
                prefetched.prior_send = Some(SendDedupRecord { seq, at, order, digest: None });
            }
            None => {}
        }
    }
    if message.body.references_assets() {
        prefetched.grant_epoch = asset_state::current_grant_epoch(tables, pending, id)?;
    }
    Ok(PrefetchResult { prefetched, dedup_key: Some(key), prior_seq })
}

/// Prefetches what a change of a message needs: the deduplication record for its change id. The
/// message that is changed is loaded separately, by [`targets`](super::targets).
fn for_change(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    change: &ChangeMessage,
) -> Result<PrefetchResult, FatalError> {
    let key = keys::change_ref(id, &change.change_id, change.device);
    let mut record = match read_current_row(tables, pending, &key, row::decode_change_ref)? {
        Some(ChangeRef::Edit(record)) => Some(record),
        Some(ChangeRef::Other(number)) => {
            let prior = read_change(tables, pending, id, number)?.change;
            Some(derive_dedup_record(tables, pending, &prior, &change.op)?)
        }
        None => None,
    };
    planted::bug!(ChangeRepeated => record = None);
    let prefetched = PrefetchedRows { prior_change: record, ..PrefetchedRows::default() };
    Ok(PrefetchResult { prefetched, dedup_key: Some(key), prior_seq: None })
}

/// Builds the deduplication record of the earlier change `prior` from the change itself. `prior` is
/// a deletion, a pin or a reaction.
///
/// If `prior` is a reaction whose text has been erased, that text cannot be compared with the text
/// of the `retried` command. The record then takes the text from `retried`, so a retry matches
/// whatever its reaction is.
fn derive_dedup_record(
    tables: &dyn Tables,
    pending: &PendingBatch,
    prior: &chat::Change,
    retried: &MessageOp,
) -> Result<ChangeDedupRecord, FatalError> {
    let seq = prior.kind.seq().unwrap_or_default();
    let op = match (&prior.kind, retried) {
        (ChangeKind::Deleted { .. }, _) => MessageOp::Delete,
        (ChangeKind::Pinned { pinned, .. }, _) => MessageOp::Pin(*pinned),
        (_, MessageOp::React(text)) => {
            let patch = read_patch(tables, pending, prior.conversation, seq)?;
            MessageOp::React(patch.reaction_set_by(prior).unwrap_or(text).to_owned())
        }
        _ => MessageOp::React(String::new()),
    };
    let digest = Digest::from_op(seq, &op);
    Ok(ChangeDedupRecord { number: prior.number, at: prior.at, digest, text_digest: None })
}

/// Prefetches the size of a group's current custom data, if the command replaces that data.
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
        let mut patch = read_patch(tables, pending, id, seq)?;
        add_edited_fields(tables, pending, id, seq, &mut patch)?;
        expiring.push(MessageWithPatch { message, patch });
    }
    Ok(PrefetchResult {
        prefetched: PrefetchedRows { expiring, ..PrefetchedRows::default() },
        ..PrefetchResult::default()
    })
}

/// Prefetches the departures (records that a user left, was removed or is banned) and the revoked
/// invitations that a command needs. Most commands need none.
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
    Ok(())
}

/// Prefetches the rows of the channel authors that a command may change. If the command changes a
/// message, `prefetched` must already hold that message.
pub(super) fn for_channel_authors(
    source: RowSource<'_>,
    state: &Conversation,
    command: &Command,
    prefetched: &mut PrefetchedRows,
) -> Result<(), FatalError> {
    let RowSource { tables, pending, id } = source;
    for user in state.channel_authors_to_prefetch(command, prefetched) {
        let key = keys::channel_author(id, &user);
        let author = read_current_row(tables, pending, &key, row::decode_channel_author)?;
        prefetched.channel_authors.extend(author.map(|author| (user, author)));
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

/// Reads a patch without its edited fields.
pub(super) fn read_patch(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    seq: Seq,
) -> Result<MessagePatch, FatalError> {
    if let Some(patch) = pending.patch(id, seq) {
        return Ok(patch);
    }
    let stored = read_current_row(tables, pending, &keys::patch(id, seq), row::decode_patch)?;
    Ok(stored.unwrap_or_default())
}

/// Adds the edited fields to a patch that [`read_patch`] has returned.
pub(super) fn add_edited_fields(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    seq: Seq,
    patch: &mut MessagePatch,
) -> Result<(), FatalError> {
    if !patch.is_edited() {
        return Ok(());
    }
    let read = |field| {
        let key = keys::edited_field(id, seq, field);
        read_current_row(tables, pending, &key, row::decode_patch).map(Option::unwrap_or_default)
    };
    patch.text = read(EditableField::Text)?.text;
    patch.metadata.custom = read(EditableField::Custom)?.metadata.custom;
    patch.metadata.mentions = read(EditableField::Mentions)?.metadata.mentions;
    Ok(())
}

/// Reads a change that must exist.
pub(super) fn read_change(
    tables: &dyn Tables,
    pending: &PendingBatch,
    id: ConversationId,
    number: ChangeNumber,
) -> Result<StoredChange, FatalError> {
    let decode = |bytes: &[u8]| row::decode_change(id, number, bytes);
    let stored = read_current_row(tables, pending, &keys::change(id, number), decode)?;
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
