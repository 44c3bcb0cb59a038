//! Applies the backlog to the index, in steps of bounded size.
//!
//! A *round* takes all pending work, and the next slots if a scan is running. A new message that
//! directly follows the indexed part of its conversation is indexed from the backlog, without a
//! read. Everything else is read from the current state of the tables, so processing a conversation
//! again is harmless. A scan is never restarted; one requested meanwhile runs after it.
//!
//! Only the shards that this node serves are indexed. A scan covers those that have arrived, and
//! starts by deleting the documents of all others.
//!
//! A commit creates a segment that has to be merged later, so the indexer commits only for a waiting
//! caller, at the end of a scan, and to bound memory.

use std::collections::{BTreeSet, VecDeque};

use chat::{ChangeNumber, ConversationHead, ConversationId, Message, MessagePatch, SLOTS, Seq};
use runtime::stats;
use shard::read::history::{Direction, MessageRange};
use shard::read::query::{LocalShard, Shards};
use store::StoreError;

use super::Search;
use super::backlog::{NewMessage, Watermark};
use super::index::{IndexError, IndexProgress, SearchHit, SearchIndex};

/// Messages and conversations per step. The index is locked during a step.
pub(crate) const DOCUMENTS_MAX: usize = 2_000;
/// Slots that a scan covers in one round. New messages are indexed between two rounds.
pub(crate) const SLOTS_MAX: u16 = 256;
const _: () = assert!(SLOTS_MAX < SLOTS, "a scan does not end in its first round");
/// Messages or changes per read.
const PAGE_SIZE: usize = 256;
/// Indexing pauses while this many bytes of the index exist only in memory.
const MEMORY_BYTES_MAX: usize = 128 << 20;

/// Why a step failed.
#[derive(Debug)]
pub(crate) enum StepError {
    /// The tables could not be read. Their state machine stops the process at its next write.
    Tables(StoreError),
    /// A shard was split, replaced or moved during the step. The next step repeats the read.
    NotLocal,
    /// The index failed and has to be rebuilt.
    Index(IndexError),
    /// Too much of the index exists only in memory. Indexing resumes once it is written to disk.
    MemoryLimitReached,
}

impl From<StoreError> for StepError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotLocal { .. } => Self::NotLocal,
            error => Self::Tables(error),
        }
    }
}

impl From<IndexError> for StepError {
    fn from(error: IndexError) -> Self {
        Self::Index(error)
    }
}

/// The work that the indexer has taken from the backlog and not finished.
#[derive(Default)]
pub(crate) struct Indexer {
    round: Option<Round>,
    scan: Option<Scan>,
}

/// A running scan of all conversations.
#[derive(Clone, Copy)]
struct Scan {
    /// The first slot that the scan has not given to a round.
    next_slot: u16,
    /// The backlog's watermark when the scan started.
    start_watermark: Watermark,
}

struct Round {
    messages: std::vec::IntoIter<NewMessage>,
    dirty: BTreeSet<ConversationId>,
    slots: VecDeque<u16>,
    needs_commit: bool,
    ends_scan: bool,
    /// What is indexed after this round, unless a scan continues.
    watermark: Watermark,
}

/// The state of one step.
struct Step<'a> {
    index: &'a mut SearchIndex,
    served: &'a [LocalShard],
    documents_left: usize,
}

impl Indexer {
    /// Whether a round or a scan is unfinished.
    pub(crate) fn is_busy(&self) -> bool {
        self.round.is_some() || self.scan.is_some()
    }

    /// Continues the current round, or starts one. Returns whether it committed. Blocks.
    pub(crate) fn step(&mut self, search: &Search, shards: &Shards) -> Result<bool, StepError> {
        let mut index = search.0.index.lock();
        if index.unpersisted_bytes() >= MEMORY_BYTES_MAX {
            return Err(StepError::MemoryLimitReached);
        }
        let (was_scanning, served) = (self.scan.is_some(), search.served_shards(shards));
        let round = match self.round.take() {
            Some(round) => round,
            None => self.start_round(search, &served),
        };
        let mut committed = false;
        if self.scan.is_some() && !was_scanning {
            let not_served = search.0.coverage.lock().start_scan();
            // The first round lacks the slots of a shard that has arrived since `served` was read.
            let served_now = shards.all_local();
            if served.iter().map(LocalShard::slots).ne(served_now.iter().map(LocalShard::slots)) {
                search.rescan(0..SLOTS_MAX);
            }
            committed = index.delete_slots(&not_served)?;
        }
        let round = self.round.insert(round);
        let mut step = Step { index: &mut index, served: &served, documents_left: DOCUMENTS_MAX };
        let is_finished = step.run(round)?;
        index.flush()?;
        committed |= index.commit_if_full()?;
        if is_finished {
            committed |= round.needs_commit && index.commit()?;
            if round.ends_scan {
                search.0.coverage.lock().finish_scan();
            }
            if self.scan.is_none() {
                search.backlog().finish((!index.has_uncommitted()).then_some(round.watermark));
            }
            self.round = None;
        }
        Ok(committed)
    }

    fn start_round(&mut self, search: &Search, served: &[LocalShard]) -> Round {
        let indexed_through = Some(search.0.clock.now());
        let (work, version) = search.backlog().take();
        let (mut slots, mut ends_scan) = (VecDeque::new(), false);
        let mut watermark = Watermark { version, indexed_through };
        if work.needs_scan {
            if let Some(scan) = self.scan {
                // Under sustained load, restarting would never reach the last slots. The running
                // scan may miss changes made since its start, so keep its starting watermark.
                search.backlog().defer_scan(&work);
                watermark = scan.start_watermark;
            } else {
                self.scan = Some(Scan { next_slot: 0, start_watermark: watermark });
            }
        }
        if let Some(scan) = self.scan {
            let end = (scan.next_slot + SLOTS_MAX).min(SLOTS);
            for shard in served {
                let local = shard.slots();
                slots.extend(
                    shard.occupied_slots(scan.next_slot.max(local.start)..end.min(local.end)),
                );
            }
            self.scan = (end < SLOTS).then_some(Scan { next_slot: end, ..scan });
            ends_scan = end == SLOTS;
        }
        Round {
            messages: work.messages.into_iter(),
            dirty: work.dirty,
            slots,
            // Callers that began to wait during the scan are still waiting.
            needs_commit: work.needs_commit || ends_scan,
            ends_scan,
            watermark,
        }
    }
}

impl Step<'_> {
    /// Works on `round` until the step's budget is used up. Returns whether the round is finished.
    fn run(&mut self, round: &mut Round) -> Result<bool, StepError> {
        let served = self.served;
        // While a split is published, the later of two shards that have a slot is its owner.
        let shard_of = |slot: u16| served.iter().rev().find(|shard| shard.slots().contains(&slot));
        while self.documents_left > 0 {
            if let Some(message) = round.messages.next() {
                if shard_of(message.hit.conversation.slot()).is_some()
                    && !self.index.append_message(message.hit, &message.text)?
                {
                    round.dirty.insert(message.hit.conversation);
                }
            } else if let Some(&id) = round.dirty.first() {
                let is_finished = match shard_of(id.slot()) {
                    Some(shard) => self.index_conversation(shard, id)?,
                    None => true,
                };
                if is_finished {
                    round.dirty.remove(&id);
                }
            } else if let Some(&slot) = round.slots.front() {
                if let Some(shard) = shard_of(slot) {
                    round.dirty.extend(shard.conversations_in_slot(slot)?);
                }
                round.slots.pop_front();
            } else {
                return Ok(true);
            }
            self.documents_left = self.documents_left.saturating_sub(1);
        }
        Ok(false)
    }

    /// Brings the index up to date with a conversation's rows. Returns `false` if the step's budget
    /// ran out first.
    fn index_conversation(
        &mut self,
        shard: &LocalShard,
        id: ConversationId,
    ) -> Result<bool, StepError> {
        // Whatever is applied after this read reaches the backlog again.
        let Some(head) = shard.head(id)? else { return Ok(true) };
        let mut position = self.index.progress(id)?;
        // After a crash the index may be ahead of the tables, until the Raft log is replayed.
        if position.seq > head.last_seq {
            self.index.delete_messages(id, head.last_seq.next(), position.seq)?;
            position.seq = head.last_seq;
        }
        if position.expired < head.expired {
            self.index.delete_messages(id, Seq(1), head.expired)?;
        }
        self.reindex_changed(shard, id, &head, position)?;
        let seq = self.index_new_messages(shard, id, &head, position.seq.max(head.expired))?;
        let progress = IndexProgress { seq, change: head.last_change, expired: head.expired };
        let is_finished = seq >= head.last_seq;
        self.index.set_progress(id, progress, is_finished);
        Ok(is_finished)
    }

    /// Reindexes the already indexed messages that were edited or deleted since `position`.
    fn reindex_changed(
        &mut self,
        shard: &LocalShard,
        id: ConversationId,
        head: &ConversationHead,
        position: IndexProgress,
    ) -> Result<(), StepError> {
        let mut after = position.change;
        let mut changed = BTreeSet::new();
        while after < head.last_change {
            let page = shard.changes(id, after, PAGE_SIZE)?;
            let Some(last) = page.last() else { break };
            after = last.number;
            let texts = page.iter().filter(|change| change.kind.alters_text());
            changed.extend(texts.filter_map(|change| change.kind.seq()));
        }
        // Messages may have expired beyond `position.seq`, so a closed range could be inverted.
        let indexed = changed.range(head.expired.next()..).take_while(|seq| **seq <= position.seq);
        for seq in indexed {
            self.index.delete_messages(id, *seq, *seq)?;
            let before = seq.0.checked_sub(1).map(Seq).expect("sequences begin at 1");
            self.index_page(shard, id, head, before, Some(seq.next()))?;
        }
        Ok(())
    }

    /// Indexes the messages after `from`. Returns the seq up to which the conversation is now
    /// indexed.
    fn index_new_messages(
        &mut self,
        shard: &LocalShard,
        id: ConversationId,
        head: &ConversationHead,
        from: Seq,
    ) -> Result<Seq, StepError> {
        let mut after = from;
        while after < head.last_seq && self.documents_left > 0 {
            match self.index_page(shard, id, head, after, Some(head.last_seq.next()))? {
                Some(last) => after = last,
                None => after = head.last_seq,
            }
        }
        Ok(after)
    }

    /// Indexes at most one page of the messages between `after` and `before`, both exclusive.
    /// Returns the last seq that was read.
    fn index_page(
        &mut self,
        shard: &LocalShard,
        id: ConversationId,
        head: &ConversationHead,
        after: Seq,
        before: Option<Seq>,
    ) -> Result<Option<Seq>, StepError> {
        let span =
            MessageRange { after, before, limit: PAGE_SIZE, direction: Direction::OldestFirst };
        let messages = shard.messages(id, span)?;
        let (Some(first), Some(last)) = (messages.first(), messages.last()) else {
            return Ok(None);
        };
        let patches = match head.last_change > ChangeNumber(0) {
            true => shard.patches(id, first.seq, last.seq)?,
            false => Default::default(),
        };
        for message in &messages {
            if let Some(text) = searchable_text(message, patches.get(&message.seq)) {
                let hit = SearchHit { at: message.at, seq: message.seq, conversation: id };
                self.index.add_message(hit, text);
            }
        }
        stats::SEARCH_MESSAGES_READ.increment(messages.len() as u64);
        self.documents_left = self.documents_left.saturating_sub(messages.len());
        Ok(Some(last.seq))
    }
}

/// Returns the current text of a message, or `None` if it was deleted or is end-to-end encrypted.
pub(crate) fn searchable_text<'a>(
    message: &'a Message,
    patch: Option<&'a MessagePatch>,
) -> Option<&'a str> {
    match patch {
        _ if message.erased.is_some() || message.body.encrypted.is_some() => None,
        Some(patch) if patch.deleted.is_some() => None,
        Some(patch) => Some(patch.text.as_deref().unwrap_or(&message.body.text)),
        None => Some(&message.body.text),
    }
}
