//! Maintains the message index, with rules that all stores share.
//!
//! For each encrypted message, the index records what the key backup still has to do (its backup
//! mark). For a relation, which is an encrypted edit or reaction, it also records the target
//! message. The index changes in the same transaction as the messages.

use chat::{CanonicalId, ConversationId, Seq};
use e2ee::status::{self as encryption_status, is_deleted};
use proto::frames::{self, change_kind::Kind};

use super::{KeyBackupMark, merge};
use crate::{EncryptionStatus, UnreadableReason, relations};

/// A store's messages and their index. Evicting a message also removes its index row, unless that
/// row [outlives the message](KeyBackupMark::outlives_message).
pub(super) trait MessageTable {
    type Error;

    fn message(&self, id: CanonicalId) -> Result<Option<frames::Message>, Self::Error>;

    /// Inserts or replaces a message, without changing its index row.
    fn put(&mut self, id: CanonicalId, message: frames::Message) -> Result<(), Self::Error>;

    /// See [`Store::relations`](super::Store::relations).
    fn related(
        &self,
        conversation: ConversationId,
        first: Seq,
        last: Seq,
    ) -> Result<Vec<frames::Message>, Self::Error>;

    /// Replaces or removes an index row: the backup mark and, for a relation, its target.
    fn set_row(
        &mut self,
        id: CanonicalId,
        row: Option<(KeyBackupMark, Option<Seq>)>,
    ) -> Result<(), Self::Error>;

    /// Removes the conversation's index rows up to and including `last`. Returns whether there were
    /// any.
    fn clear_rows(&mut self, last: CanonicalId) -> Result<bool, Self::Error>;

    /// Saves a change to the message `id`, which is not stored yet, so that it can be applied
    /// later. Does nothing if the conversation has no message in the outbox.
    fn keep_early_change(
        &mut self,
        id: CanonicalId,
        change: &frames::Change,
    ) -> Result<(), Self::Error>;
}

/// Returns the backup mark that a message starts with in its current state, such as `Due` once it
/// is decrypted. Returns `None` if the backup has nothing to do for it.
pub(crate) fn initial_mark(message: &frames::Message) -> Option<KeyBackupMark> {
    match EncryptionStatus::of(message) {
        _ if is_deleted(message) || relations::is_erased(message) => Some(KeyBackupMark::Deleted),
        EncryptionStatus::Decrypted | EncryptionStatus::Relation => Some(KeyBackupMark::Due),
        EncryptionStatus::Plaintext
        | EncryptionStatus::Handshake
        | EncryptionStatus::Unreadable(
            UnreadableReason::UnexpectedPlaintext | UnreadableReason::InvalidHandshake,
        ) => None,
        EncryptionStatus::Unreadable(_) => Some(KeyBackupMark::Missing),
    }
}

/// Stores `new` in the place of `old`, and updates the index.
pub(super) fn write<T: MessageTable>(
    table: &mut T,
    id: CanonicalId,
    old: Option<&frames::Message>,
    mut new: frames::Message,
) -> Result<(), T::Error> {
    let target = match relations::target_seq(&new) {
        Some(seq) => table.message(CanonicalId { seq, ..id })?,
        None => None,
    };
    let was_relation = old.map(EncryptionStatus::of) == Some(EncryptionStatus::Relation);
    if target.as_ref().is_some_and(is_deleted) || (was_relation && is_deleted(&new)) {
        relations::erase(&mut new);
    }
    let before = old.and_then(initial_mark);
    let after = initial_mark(&new);
    let target_seq = relations::target_seq(&new);
    let deleted = is_deleted(&new);
    table.put(id, new)?;
    match after {
        _ if before == after => return Ok(()),
        // The message was never stored as encrypted on this device. The device therefore knows of
        // no backup entry for it, and has nothing to delete.
        Some(KeyBackupMark::Deleted) if before.is_none() => {}
        Some(KeyBackupMark::Deleted) => mark_deleted(table, id)?,
        _ => table.set_row(id, after.map(|mark| (mark, target_seq)))?,
    }
    if deleted { erase_relations(table, id.seq, id) } else { Ok(()) }
}

/// Applies a change to the stored message that it names.
pub(super) fn apply_change<T: MessageTable>(
    table: &mut T,
    id: CanonicalId,
    change: &frames::Change,
) -> Result<(), T::Error> {
    if let Some(old) = table.message(id)? {
        let mut new = old.clone();
        merge::apply_change(&mut new, change);
        return write(table, id, Some(&old), new);
    }
    if let Some(Kind::Deleted(_)) = change.kind.as_ref().and_then(|what| what.kind.as_ref()) {
        // This device does not have the deleted message. Mark its backup entry for deletion anyway,
        // because another device may have uploaded the message.
        mark_deleted(table, id)?;
        erase_relations(table, id.seq, id)?;
    }
    table.keep_early_change(id, change)
}

/// Updates the index for the expiry of all messages up to `last`. The caller then deletes them.
pub(super) fn expire<T: MessageTable>(table: &mut T, last: CanonicalId) -> Result<(), T::Error> {
    erase_relations(table, Seq(1), last)?;
    if table.clear_rows(last)? {
        table.set_row(last, Some((KeyBackupMark::Expired, None)))?;
    }
    Ok(())
}

/// Restores the content of a stored message that this device cannot decrypt, using the message's
/// backup entry. Does nothing unless the entry matches the message.
pub(super) fn restore<T: MessageTable>(
    table: &mut T,
    id: CanonicalId,
    entry: &frames::BackedUpMessage,
) -> Result<(), T::Error> {
    let Some(old) = table.message(id)? else { return Ok(()) };
    let is_same = old.sender == entry.sender && old.message_id == entry.message_id;
    if !is_same || initial_mark(&old) != Some(KeyBackupMark::Missing) {
        return Ok(());
    }
    let sealed = old.body.as_ref().and_then(|body| body.sealed.as_ref());
    let epoch = sealed.map_or(0, |sealed| sealed.epoch);
    let body = entry.body.clone().unwrap_or_default();
    let body = encryption_status::signed_body(epoch, body, entry.signer.clone());
    write(table, id, Some(&old), frames::Message { body: Some(body), ..old.clone() })
}

fn mark_deleted<T: MessageTable>(table: &mut T, id: CanonicalId) -> Result<(), T::Error> {
    table.set_row(id, Some((KeyBackupMark::Deleted, None)))
}

/// Drops the plaintext of the edits and reactions whose targets are the messages from `first` to
/// `last`.
fn erase_relations<T: MessageTable>(
    table: &mut T,
    first: Seq,
    last: CanonicalId,
) -> Result<(), T::Error> {
    for mut relation in table.related(last.conversation, first, last.seq)? {
        let id = CanonicalId { seq: Seq(relation.seq), ..last };
        relations::erase(&mut relation);
        table.put(id, relation)?;
        mark_deleted(table, id)?;
    }
    Ok(())
}
