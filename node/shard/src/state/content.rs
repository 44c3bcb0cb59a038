//! After a command has changed the content of a message, writes the rows that hold that content,
//! refer to it or index it (decision 0094).

use std::collections::BTreeSet;

use chat::{
    Change, ChangeKind, ChangeNumber, ChangeWriteSet, ConversationHead, ConversationId,
    ExpiryWriteSet, MessagePatch, MessageWithPatch, PrefetchedRows, Seq, UnreadBlock, UserId,
    WriteSet,
};
use proto::keys::{self, EditableField};
use proto::row::{self, StoredChange, TextSource};
use raft::FatalError;
use store::tables::Tables;

use super::pending_batch::PendingBatch;
use super::prefetch::{read_change, read_current_row};
use super::threads;

/// Adds the rows of one conversation to a batch.
pub(super) struct ContentWriter<'a> {
    pub(super) tables: &'a dyn Tables,
    pub(super) pending: &'a mut PendingBatch,
    pub(super) id: ConversationId,
    /// The head after the command.
    pub(super) head: &'a ConversationHead,
}

impl ContentWriter<'_> {
    pub(super) fn record(
        &mut self,
        writes: &WriteSet,
        prefetched: &PrefetchedRows,
    ) -> Result<(), FatalError> {
        if let Some(message) = &writes.message {
            threads::record_reply(self.tables, self.pending, self.head, message, true)?;
            if message.seq > self.head.imported {
                self.update_unread_block(message.seq, |block| block.push(message))?;
            }
        }
        if let Some(written) = &writes.change {
            self.record_change(written, prefetched)?;
        }
        if let Some(expired) = &writes.expired {
            self.record_expiry(expired, &prefetched.expiring)?;
        }
        Ok(())
    }

    /// Records the mentions that message `seq` has after an edit.
    pub(super) fn record_mentions(
        &mut self,
        seq: Seq,
        mentions: &BTreeSet<UserId>,
    ) -> Result<(), FatalError> {
        self.update_unread_block(seq, |block| block.set_mentions(seq, mentions))
    }

    /// Changes the block of the unread index that contains `seq`.
    fn update_unread_block(
        &mut self,
        seq: Seq,
        change: impl FnOnce(&mut UnreadBlock),
    ) -> Result<(), FatalError> {
        let key = keys::unread_block(self.id, UnreadBlock::number_of(seq));
        let stored = read_current_row(self.tables, self.pending, &key, row::decode_unread_block)?;
        let existed = stored.is_some();
        let mut block = stored.unwrap_or_default();
        change(&mut block);
        let value = row::encode_unread_block(block);
        if existed || value.is_some() {
            self.pending.uncached_rows.insert(key, value);
        }
        Ok(())
    }

    fn record_change(
        &mut self,
        written: &ChangeWriteSet,
        prefetched: &PrefetchedRows,
    ) -> Result<(), FatalError> {
        let change = &written.change;
        let kept = prefetched.patch().filter(|_| written.keeps_text);
        let text_source = kept.map(|patch| self.text_source(patch)).transpose()?;
        self.pending.put_change(&StoredChange::new(Change::clone(change), text_source));
        let Some(seq) = change.kind.seq() else { return Ok(()) };
        let is_deletion = written.erased_message.is_some();
        planted::bug!(EditNotStored if !is_deletion => return Ok(()));
        if let Some(before) = prefetched.patch()
            && let Some(mut after) = written.patch.clone()
        {
            if let ChangeKind::Reacted { .. } = change.kind {
                let replaced = before.reactions.get(&change.by);
                self.pending.erased_bytes += replaced.map_or(0, |it| it.text.len()) as u64;
            } else {
                self.write_edited_fields(seq, before.clone(), &mut after);
            }
            self.pending.put_patch(self.id, seq, after);
        }
        if is_deletion && let Some(original) = &prefetched.target {
            self.erase_edits(&written.erased_edits)?;
            self.unindex(original)?;
        }
        Ok(())
    }

    /// Returns which row holds a message's current text, given the message's `patch`. That is
    /// either the message's own row, or the row of one of its edits.
    ///
    /// The text stays in that row, so other rows can refer to it.
    fn text_source(&self, patch: &MessagePatch) -> Result<TextSource, FatalError> {
        let Some(last) = patch.edits.last() else { return Ok(TextSource::Message) };
        let stored = read_change(self.tables, self.pending, self.id, *last)?;
        Ok(stored.text_source.unwrap_or(TextSource::Edit(*last)))
    }

    /// Moves the edited fields out of the patch `after`, because each such field is stored in its
    /// own row. Writes only the rows of the fields that differ from the patch `before`.
    fn write_edited_fields(
        &mut self,
        seq: Seq,
        mut before: MessagePatch,
        after: &mut MessagePatch,
    ) {
        for field in EditableField::ALL {
            let value = row::take_edited_field(after, field);
            if value != row::take_edited_field(&mut before, field) {
                self.pending.charged_bytes += value.as_ref().map_or(0, |value| value.len());
                self.pending.uncached_rows.insert(keys::edited_field(self.id, seq, field), value);
            }
        }
    }

    fn record_expiry(
        &mut self,
        expired: &ExpiryWriteSet,
        originals: &[MessageWithPatch],
    ) -> Result<(), FatalError> {
        let checkpoint = row::encode_chain_checkpoint(&expired.checkpoint);
        self.pending.uncached_rows.insert(keys::chain_checkpoint(self.id), Some(checkpoint));
        self.erase_edits(&expired.erased_edits)?;
        for original in originals {
            let seq = original.message.seq;
            self.pending.remove_message(&original.message);
            // Delete the patch row only if it exists. Most messages have no patch, and deleting a
            // missing row would still leave a tombstone.
            let key = keys::patch(self.id, seq);
            if self.tables.get(&key)?.is_some() {
                self.pending.uncached_rows.insert(key, None);
            }
            self.write_edited_fields(seq, original.patch.clone(), &mut MessagePatch::default());
            self.unindex(original)?;
        }
        Ok(())
    }

    /// Erases the content of the edits of a message that was deleted or has expired.
    fn erase_edits(&mut self, numbers: &[ChangeNumber]) -> Result<(), FatalError> {
        for number in numbers {
            let mut change = read_change(self.tables, self.pending, self.id, *number)?.change;
            change.kind.erase();
            self.pending.put_change(&StoredChange::new(change, None));
        }
        Ok(())
    }

    /// Removes a message from the indexes of attachments, unread messages and threads, when its
    /// content is erased.
    fn unindex(&mut self, original: &MessageWithPatch) -> Result<(), FatalError> {
        self.pending.erase_content(original);
        let seq = original.message.seq;
        self.update_unread_block(seq, |block| block.remove(seq))?;
        threads::record_reply(self.tables, self.pending, self.head, &original.message, false)
    }
}
