//! Prefetches the *target* of a command: the existing message that it changes or retries.
//!
//! It reads only as much of the message as `chat` needs, and caches the parts that decide whether a
//! command is refused.
//!
//! A message's header is not stored in a row of its own, so a cache miss reads the whole message.
//! That happens once after a restart or an eviction, and the command's proposer is charged for the
//! read.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{
    ChangeMessage, CleanupCommand, Command, Conversation, ConversationId, Message, MessageHeader,
    MessagePatch, MessageWithPatch, PatchSummary, PrefetchedRows, SendDedupRecord, Seq, TargetPart,
    UserId, WriteSet,
};
use raft::FatalError;
use store::tables::Tables;

use super::cache::{CacheWeight, RowCache};
use super::pending_batch::PendingBatch;
use super::prefetch::{add_edited_fields, read_message, read_patch};

/// The capacity of each of a shard's three caches, in rows of about 150 bytes.
///
/// An account on the default quota cannot store this many messages of the maximum size.
const CACHED_ROWS_MAX: usize = 8192;
/// Only rows of at least this size are cached. Smaller ones are cheap to read again, and would
/// evict the large ones.
const LARGE_BYTES_MIN: usize = 4 << 10;

impl CacheWeight for MessageHeader {
    fn row_count(&self) -> usize {
        1
    }
}

impl CacheWeight for PatchSummary {
    fn row_count(&self) -> usize {
        1 + self.only_reactors.as_ref().map_or(0, |users| users.len())
    }
}

/// The parts of a stored message that are needed to compare it with a later send that has the same
/// message id.
struct PriorSend {
    record: SendDedupRecord,
    mentions: BTreeSet<UserId>,
}

impl CacheWeight for PriorSend {
    fn row_count(&self) -> usize {
        1 + self.mentions.len()
    }
}

/// Reads the rows of an existing message.
struct TargetReader<'a> {
    tables: &'a dyn Tables,
    pending: &'a PendingBatch,
    id: ConversationId,
    seq: Seq,
    message: Option<Arc<Message>>,
}

impl TargetReader<'_> {
    fn message(&mut self) -> Result<Arc<Message>, FatalError> {
        let message = match self.message.take() {
            Some(message) => message,
            None => read_message(self.tables, self.pending, self.id, self.seq)?,
        };
        Ok(Arc::clone(self.message.insert(message)))
    }

    fn patch(&self) -> Result<MessagePatch, FatalError> {
        read_patch(self.tables, self.pending, self.id, self.seq)
    }

    fn read_whole(&mut self, rows: &mut PrefetchedRows) -> Result<(), FatalError> {
        let mut patch = rows.target_patch.take().map_or_else(|| self.patch(), Ok)?;
        add_edited_fields(self.tables, self.pending, self.id, self.seq, &mut patch)?;
        rows.target = Some(MessageWithPatch { message: self.message()?, patch });
        Ok(())
    }
}

/// Where a command's rows are read from.
#[derive(Clone, Copy)]
pub(super) struct RowSource<'a> {
    pub(super) tables: &'a dyn Tables,
    pub(super) pending: &'a PendingBatch,
    pub(super) id: ConversationId,
}

/// A cache of the headers and digests of large messages, and of the summaries of large patches.
pub(super) struct TargetCache {
    headers: RowCache<(ConversationId, Seq), MessageHeader>,
    sends: RowCache<(ConversationId, Seq), PriorSend>,
    summaries: RowCache<(ConversationId, Seq), PatchSummary>,
}

impl TargetCache {
    pub(super) fn new() -> Self {
        Self {
            headers: RowCache::new(CACHED_ROWS_MAX),
            sends: RowCache::new(CACHED_ROWS_MAX),
            summaries: RowCache::new(CACHED_ROWS_MAX),
        }
    }

    /// Adds to `rows` the parts of the target message that `command` needs in order to change it.
    /// All other rows must be in `rows` already.
    pub(super) fn prefetch(
        &mut self,
        source: RowSource<'_>,
        state: &mut Conversation,
        command: &Command,
        rows: &mut PrefetchedRows,
    ) -> Result<(), FatalError> {
        let RowSource { tables, pending, id } = source;
        let reader = |seq| TargetReader { tables, pending, id, seq, message: None };
        match command {
            Command::Change(change) => self.for_change(reader(change.seq), state, change, rows),
            Command::ImportReaction { .. } if state.head.expired < state.head.last_seq => {
                rows.target_patch = Some(reader(state.head.last_seq).patch()?);
                Ok(())
            }
            Command::Cleanup(cleanup) => match cleanup.target() {
                Some(seq) if (Seq(1)..=state.head.expired).contains(&seq) => {
                    rows.target_patch = Some(MessagePatch::default());
                    Ok(())
                }
                Some(seq) if (Seq(1)..=state.head.last_seq).contains(&seq) => {
                    self.for_cleanup(reader(seq), cleanup, rows)
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Adds to `rows` the parts of message `seq` that are needed to compare it with a later send
    /// that has the same message id. Message `seq` must exist.
    pub(super) fn prefetch_prior_send(
        &mut self,
        source: RowSource<'_>,
        seq: Seq,
        rows: &mut PrefetchedRows,
    ) -> Result<(), FatalError> {
        let RowSource { tables, pending, id } = source;
        if let Some(prior) = self.sends.get(&(id, seq)) {
            rows.prior_send = Some(prior.record);
            rows.prior_mentions.clone_from(&prior.mentions);
            return Ok(());
        }
        let message = read_message(tables, pending, id, seq)?;
        let digest = message.erased.is_none().then(|| message.body.digest());
        let record = SendDedupRecord { seq, at: message.at, order: message.order, digest };
        self.add_send(&message, record);
        rows.prior_send = Some(record);
        rows.prior_mentions.clone_from(&message.body.mentions);
        Ok(())
    }

    fn add_send(&mut self, message: &Message, record: SendDedupRecord) {
        if message.body.byte_len() >= LARGE_BYTES_MIN {
            let prior = PriorSend { record, mentions: message.body.mentions.clone() };
            self.sends.insert((message.conversation, message.seq), prior);
        }
    }

    fn for_change(
        &mut self,
        mut reader: TargetReader<'_>,
        state: &mut Conversation,
        change: &ChangeMessage,
        rows: &mut PrefetchedRows,
    ) -> Result<(), FatalError> {
        rows.target_summary = self.summaries.get(&(reader.id, reader.seq)).cloned();
        while let Some(part) = chat::missing_target_part(state, change, rows) {
            match part {
                TargetPart::Header => rows.target_header = Some(self.header(&mut reader)?),
                TargetPart::Summary | TargetPart::Patch => {
                    let patch = rows.target_patch.insert(reader.patch()?);
                    self.set_patch(reader.id, reader.seq, patch);
                }
                TargetPart::Whole => reader.read_whole(rows)?,
            }
        }
        Ok(())
    }

    fn for_cleanup(
        &mut self,
        mut reader: TargetReader<'_>,
        command: &CleanupCommand,
        rows: &mut PrefetchedRows,
    ) -> Result<(), FatalError> {
        rows.target_patch = Some(reader.patch()?);
        if matches!(command, CleanupCommand::DeleteMessage { .. }) {
            let header = rows.target_header.insert(self.header(&mut reader)?);
            if !header.is_handshake {
                reader.read_whole(rows)?;
            }
        }
        Ok(())
    }

    /// Returns the size in bytes of the body of message `seq`, which must exist.
    pub(super) fn body_bytes(
        &mut self,
        source: RowSource<'_>,
        seq: Seq,
    ) -> Result<usize, FatalError> {
        let RowSource { tables, pending, id } = source;
        let mut reader = TargetReader { tables, pending, id, seq, message: None };
        Ok(self.header(&mut reader)?.body_bytes)
    }

    fn header(&mut self, reader: &mut TargetReader<'_>) -> Result<MessageHeader, FatalError> {
        if let Some(header) = self.headers.get(&(reader.id, reader.seq)) {
            return Ok(header.clone());
        }
        let message = reader.message()?;
        self.add_message(&message);
        Ok(MessageHeader::from(&*message))
    }

    fn add_message(&mut self, message: &Message) {
        if message.body.byte_len() >= LARGE_BYTES_MIN {
            self.headers.insert((message.conversation, message.seq), message.into());
        }
    }

    fn set_patch(&mut self, id: ConversationId, seq: Seq, patch: &MessagePatch) {
        if patch.byte_len() >= LARGE_BYTES_MIN {
            self.summaries.insert((id, seq), patch.into())
        } else {
            self.summaries.remove(&(id, seq))
        }
    }

    /// Updates the caches to match what a command has written.
    pub(super) fn update(&mut self, id: ConversationId, writes: &WriteSet) {
        if let Some(message) = &writes.message
            && let Some(record) = writes.dedup
        {
            self.add_send(message, record);
            self.add_message(message);
        }
        if let Some(written) = &writes.change
            && let Some(seq) = written.change.kind.seq()
            && let Some(patch) = &written.patch
        {
            self.set_patch(id, seq, patch);
            if written.erased_message.is_some() {
                self.headers.remove(&(id, seq));
                self.sends.remove(&(id, seq));
            }
        }
        for seq in writes.expired.iter().flat_map(|expired| &expired.removed) {
            self.headers.remove(&(id, *seq));
            self.sends.remove(&(id, *seq));
            self.summaries.remove(&(id, *seq));
        }
    }

    /// Evicts what exceeds the capacity. Called after each batch.
    pub(super) fn trim(&mut self) {
        self.headers.trim([].iter());
        self.sends.trim([].iter());
        self.summaries.trim([].iter());
    }
}
