//! The background task that keeps the search index in sync with the tables.
//!
//! It indexes a bounded number of documents per batch, with one commit per batch. It always reads
//! the current state, so indexing a conversation again is harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chat::{ChangeNumber, ConversationHead, ConversationId, Message, Overlay, Seq};
use parking_lot::Mutex;
use store::StoreError;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::backlog::IndexBatch;
use super::index::{IndexError, IndexProgress, MergeFuture, SearchHit, SearchIndex};
use super::{INDEX_LAG_MAX, Search};
use crate::runtime::blocking::blocking;
use crate::runtime::clock::Clock;
use crate::shard::history::{Direction, MessageRange, Replica};

/// How often the backlog is checked. Half of [`INDEX_LAG_MAX`], which leaves the other half for the
/// indexing itself.
const POLL_INTERVAL: Duration = Duration::from_millis(1000);
/// Minimum pause between batches, even while searches wait: each commit creates a segment.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Idle time after a batch that no search waits for, as a multiple of the batch's duration. Limits
/// indexing to 1 % of a core.
const IDLE_FACTOR: u32 = 99;
/// The same during a full scan, such as after startup: 10 % of a core.
const IDLE_FACTOR_SCANNING: u32 = 9;
/// Documents per batch, about 80 ms of work.
const DOCUMENTS_MAX: usize = 5_000;
/// Dirty conversations per batch.
const CONVERSATIONS_MAX: usize = 4096;
/// Slots per batch of a full scan. With little to index, the scan finishes within 2 s of startup.
const SLOTS_MAX: u16 = 1024;
/// Messages or changes per read.
const PAGE_SIZE: usize = 256;
/// How often the index is persisted. After a crash, everything newer is reindexed from the tables.
const PERSIST_INTERVAL: Duration = Duration::from_secs(30);
/// The index is persisted early once this many bytes exist only in memory.
const UNPERSISTED_BYTES_MAX: usize = 32 << 20;
/// If persisting fails with this many bytes only in memory, indexing stalls.
const UNPERSISTED_BYTES_STALL: usize = 4 * UNPERSISTED_BYTES_MAX;
/// Pause after a failed batch.
const ERROR_BACKOFF: Duration = Duration::from_secs(10);

const _: () = assert!(
    POLL_INTERVAL.as_millis() * 2 <= INDEX_LAG_MAX.as_millis(),
    "polling must leave time for indexing"
);

pub(super) struct IndexWorker {
    pub(super) search: Search,
    pub(super) index: Arc<Mutex<SearchIndex>>,
    pub(super) replica: Arc<dyn Replica>,
    pub(super) clock: Arc<dyn Clock>,
}

/// The state of one batch while it is being indexed.
struct BatchIndexer<'a> {
    index: &'a SearchIndex,
    replica: &'a dyn Replica,
    documents_left: usize,
    /// Positions written in this batch. The index reader sees only committed ones.
    positions: BTreeMap<ConversationId, IndexProgress>,
}

/// Why a batch failed.
pub(super) enum BatchError {
    /// The tables could not be read. Their state machine stops the process at its next write.
    Tables(StoreError),
    /// The index failed and has to be rebuilt.
    Index(IndexError),
}

impl From<StoreError> for BatchError {
    fn from(error: StoreError) -> Self {
        Self::Tables(error)
    }
}

impl From<IndexError> for BatchError {
    fn from(error: IndexError) -> Self {
        Self::Index(error)
    }
}

impl IndexWorker {
    /// Runs until `stop` is cancelled, then persists the index.
    pub(super) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.run_loop()).await;
        let index = Arc::clone(&self.index);
        if let Err(error) = blocking(move || index.lock().persist()).await {
            tracing::info!(%error, "cannot persist the search index on shutdown; recent messages will be \
                 reindexed at the next start");
        }
    }

    async fn run_loop(&self) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last_persisted, mut merging) = (Instant::now(), None);
        loop {
            if !self.search.notes().is_scanning() {
                tokio::select! {
                    _ = ticks.tick() => {}
                    () = self.search.notes().wakeup.notified() => {}
                }
            }
            let started = Instant::now();
            if self.persist_if_due(&mut last_persisted).await {
                self.run_batch().await;
                self.merge_segments(&mut merging).await;
                if merging.is_none() {
                    self.serve_compaction().await;
                }
            }
            self.throttle(started.elapsed()).await;
        }
    }

    /// Merges small segments and waits for the merge, so that it counts toward the CPU budget.
    /// Stops waiting when a search needs the index to catch up.
    async fn merge_segments(&self, merging: &mut Option<MergeFuture>) {
        if merging.is_none() {
            let index = Arc::clone(&self.index);
            *merging = blocking(move || index.lock().start_merge()).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot start merging search index segments");
                None
            });
        }
        let Some(merge) = merging else { return };
        let wakeup = &self.search.notes().wakeup;
        let result = tokio::select! {
            result = merge => result,
            // The merge continues in the background. Pass the wakeup on, so that the next wait
            // returns at once.
            () = wakeup.notified() => return wakeup.notify_one(),
        };
        *merging = None;
        if let Err(error) = result {
            tracing::warn!(%error, "cannot merge search index segments");
        }
    }

    /// Serves a pending request of [`Search::compact`]. No merge may be running.
    async fn serve_compaction(&self) {
        let Some(reply) = self.search.0.compaction.lock().take() else { return };
        // An error means that the caller has given up.
        let _ = reply.send(self.compact().await);
    }

    async fn compact(&self) -> Result<(), IndexError> {
        let index = Arc::clone(&self.index);
        for id in blocking(move || index.lock().segments_with_deletions()).await? {
            let index = Arc::clone(&self.index);
            if let Some(merge) = blocking(move || index.lock().start_rewrite(id)).await? {
                merge.await?;
            }
            // New messages become searchable between two segments.
            self.run_batch().await;
        }
        let index = Arc::clone(&self.index);
        blocking(move || index.lock().delete_merged_segments()).await
    }

    /// Sleeps in proportion to `spent`, so that indexing does not slow down messages: it uses at
    /// most half a core while a search waits, and a small fraction of one otherwise.
    async fn throttle(&self, spent: Duration) {
        let backlog = self.search.notes();
        if !backlog.has_waiters() {
            let is_scanning = backlog.is_scanning();
            let factor = if is_scanning { IDLE_FACTOR_SCANNING } else { IDLE_FACTOR };
            tokio::select! {
                () = sleep((spent * factor).max(PAUSE_MIN)) => return,
                () = backlog.wakeup.notified() => {}
            }
            if !is_scanning {
                // Pass the wakeup on, so that the next batch does not wait for the poll interval.
                backlog.wakeup.notify_one();
            }
        }
        sleep(spent.max(PAUSE_MIN)).await;
    }

    /// Persists the index if that is due. Returns whether indexing may continue.
    async fn persist_if_due(&self, last_persisted: &mut Instant) -> bool {
        let unpersisted = self.index.lock().unpersisted_bytes();
        if unpersisted == 0
            || (last_persisted.elapsed() < PERSIST_INTERVAL && unpersisted < UNPERSISTED_BYTES_MAX)
        {
            return true;
        }
        *last_persisted = Instant::now();
        let index = Arc::clone(&self.index);
        match blocking(move || index.lock().persist()).await {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(%error, "cannot persist the search index; keeping it in memory");
                unpersisted < UNPERSISTED_BYTES_STALL
            }
        }
    }

    async fn run_batch(&self) {
        let batch = self.search.notes().take_batch(CONVERSATIONS_MAX, SLOTS_MAX);
        let started_at = self.clock.now();
        let (index, replica) = (Arc::clone(&self.index), Arc::clone(&self.replica));
        let (result, batch) =
            blocking(move || (index_batch(&mut index.lock(), &*replica, &batch), batch)).await;
        match result {
            Ok((unfinished, slot)) => {
                self.search.notes().finish_batch(&batch, started_at, unfinished, slot)
            }
            Err(failure) => {
                let (unfinished, slot) = (batch.conversations.clone(), batch.slots.start);
                self.search.notes().finish_batch(&batch, started_at, unfinished, slot);
                self.recover(failure).await;
            }
        }
        self.search.update_metrics();
    }

    async fn recover(&self, failure: BatchError) {
        match failure {
            BatchError::Tables(error) => {
                tracing::error!(%error, "cannot read messages for search indexing")
            }
            BatchError::Index(error) => {
                tracing::warn!(%error, "search index failed; rebuilding it");
                let (index, blobs) = (Arc::clone(&self.index), self.search.blobs().clone());
                let rebuilt = blocking(move || {
                    *index.lock() = SearchIndex::create_empty(&blobs)?;
                    Ok::<_, IndexError>(index.lock().searcher())
                });
                match rebuilt.await {
                    Ok(finder) => self.search.restart_indexing(finder),
                    Err(error) => {
                        tracing::error!(%error, "cannot rebuild the search index; new messages are not searchable")
                    }
                }
            }
        }
        sleep(ERROR_BACKOFF).await;
    }
}

/// Indexes and commits one batch. Returns its unfinished conversations and the next slot to scan.
pub(super) fn index_batch(
    index: &mut SearchIndex,
    replica: &dyn Replica,
    batch: &IndexBatch,
) -> Result<(BTreeSet<ConversationId>, u16), BatchError> {
    let mut indexer =
        BatchIndexer { index, replica, documents_left: DOCUMENTS_MAX, positions: BTreeMap::new() };
    let mut unfinished = BTreeSet::new();
    for id in &batch.conversations {
        if !indexer.index_conversation(*id)? {
            unfinished.insert(*id);
        }
    }
    let mut slot = batch.slots.end;
    for used_slot in replica.occupied_slots(batch.slots.clone()) {
        if !indexer.index_slot(used_slot)? {
            slot = used_slot;
            break;
        }
    }
    if !indexer.positions.is_empty() {
        index.commit()?;
    }
    Ok((unfinished, slot))
}

impl BatchIndexer<'_> {
    /// Indexes all conversations of a slot. Returns whether it finished.
    fn index_slot(&mut self, slot: u16) -> Result<bool, BatchError> {
        for id in self.replica.conversations(slot)? {
            if !self.index_conversation(id)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Brings the index up to date with a conversation. Returns `false` if the batch's document
    /// budget ran out first.
    fn index_conversation(&mut self, id: ConversationId) -> Result<bool, BatchError> {
        if self.documents_left == 0 {
            return Ok(false);
        }
        // A message applied after this read marks the conversation as dirty again.
        let Some(head) = self.replica.head(id)? else { return Ok(true) };
        let previous = match self.positions.get(&id) {
            Some(position) => Some(*position),
            None => self.index.searcher().progress(id)?,
        };
        let mut position = previous.unwrap_or_default();
        if position.seq > head.last_seq || position.change > head.last_change {
            // The index is ahead of the tables, which should never happen. Reindex the whole
            // conversation.
            self.index.delete_messages(id, Seq(1), Seq(u64::MAX))?;
            position = IndexProgress::default();
        }
        if position.expired < head.expired {
            self.index.delete_messages(id, Seq(1), head.expired)?;
            position.expired = head.expired;
        }
        self.reindex_changed(id, &head, position)?;
        position.change = head.last_change;
        position.seq = self.index_new_messages(id, &head, position.seq.max(head.expired))?;
        if previous != Some(position) {
            self.index.set_progress(id, position)?;
            self.positions.insert(id, position);
            self.documents_left = self.documents_left.saturating_sub(1);
        }
        Ok(position.seq >= head.last_seq)
    }

    /// Reindexes the already indexed messages that were edited or deleted since `position`.
    fn reindex_changed(
        &mut self,
        id: ConversationId,
        head: &ConversationHead,
        position: IndexProgress,
    ) -> Result<(), BatchError> {
        let mut after = position.change;
        let mut changed = BTreeSet::new();
        while after < head.last_change {
            let page = self.replica.changes(id, after, PAGE_SIZE)?;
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
            self.index_page(id, head, before, Some(seq.next()))?;
        }
        Ok(())
    }

    /// Indexes the messages after `from`. Returns the seq up to which the conversation is now
    /// indexed.
    fn index_new_messages(
        &mut self,
        id: ConversationId,
        head: &ConversationHead,
        from: Seq,
    ) -> Result<Seq, BatchError> {
        let mut after = from;
        while after < head.last_seq && self.documents_left > 0 {
            match self.index_page(id, head, after, Some(head.last_seq.next()))? {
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
        id: ConversationId,
        head: &ConversationHead,
        after: Seq,
        before: Option<Seq>,
    ) -> Result<Option<Seq>, BatchError> {
        let span =
            MessageRange { after, before, limit: PAGE_SIZE, direction: Direction::OldestFirst };
        let messages = self.replica.messages(id, span)?;
        let (Some(first), Some(last)) = (messages.first(), messages.last()) else {
            return Ok(None);
        };
        let overlays = match head.last_change > ChangeNumber(0) {
            true => self.replica.overlays(id, first.seq, last.seq)?,
            false => Default::default(),
        };
        for message in &messages {
            if let Some(text) = searchable_text(message, overlays.get(&message.seq)) {
                let hit = SearchHit { at: message.at, seq: message.seq, conversation: id };
                self.index.add_message(hit, text)?;
            }
        }
        self.documents_left = self.documents_left.saturating_sub(messages.len());
        Ok(Some(last.seq))
    }
}

/// Returns the current text of a message, or `None` if it was deleted or is end-to-end encrypted.
pub(crate) fn searchable_text<'a>(
    message: &'a Message,
    overlay: Option<&'a Overlay>,
) -> Option<&'a str> {
    match overlay {
        _ if message.erased.is_some() || message.body.encrypted.is_some() => None,
        Some(overlay) if overlay.deleted.is_some() => None,
        Some(overlay) => Some(overlay.text.as_deref().unwrap_or(&message.body.text)),
        None => Some(&message.body.text),
    }
}
