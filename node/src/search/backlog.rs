//! The indexing backlog: the conversations that the search index has yet to process.
//!
//! The Raft groups' threads mark conversations as dirty, so marking never waits. The index worker
//! takes them in batches. At startup, after a snapshot is installed, and when the dirty set
//! overflows, a full scan of all slots is scheduled.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use chat::{ConversationId, SLOTS, Timestamp};
use parking_lot::Mutex;
use raft::GroupId;
use tokio::sync::{Notify, watch};

use super::Search;
use crate::shard::state::ShardListener;

/// Capacity of the dirty set, at about 50 bytes per conversation. On overflow it is replaced by a
/// full scan.
const DIRTY_MAX: usize = 1 << 16;

/// A scan of all conversations, slot by slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FullScan {
    /// Distinguishes a restarted scan from the one it replaced.
    generation: u64,
    /// The next slot to scan.
    slot: u16,
}

struct BacklogState {
    dirty: BTreeSet<ConversationId>,
    scan: Option<FullScan>,
    scan_generation: u64,
    /// Incremented whenever work is added.
    version: u64,
}

impl BacklogState {
    fn restart_scan(&mut self) {
        self.scan_generation += 1;
        self.scan = Some(FullScan { generation: self.scan_generation, slot: 0 });
    }
}

/// How up to date the index is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct IndexProgress {
    /// All work added up to this backlog version is searchable.
    pub(super) version: u64,
    /// Everything that this node had applied by this time is searchable. `None` until the first
    /// full scan has finished.
    pub(super) indexed_through: Option<Timestamp>,
}

/// The conversations and slots to index in one iteration of the worker.
pub(super) struct IndexBatch {
    pub(super) conversations: BTreeSet<ConversationId>,
    pub(super) slots: Range<u16>,
    scan: Option<FullScan>,
    version: u64,
    /// The backlog was empty after this batch was taken, and no scan was running.
    is_last: bool,
}

/// Pending indexing work of one node.
pub(super) struct IndexBacklog {
    inner: Mutex<BacklogState>,
    progress: watch::Sender<IndexProgress>,
    /// Wakes the worker when a caller starts waiting for the index to catch up.
    pub(super) wakeup: Notify,
    /// The number of such callers.
    waiters: AtomicUsize,
}

/// Counts its owner as waiting for the index until it is dropped.
pub(super) struct WaiterGuard<'a>(&'a IndexBacklog);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for IndexBacklog {
    /// Starts with a full scan pending.
    fn default() -> Self {
        let mut inner =
            BacklogState { dirty: BTreeSet::new(), scan: None, scan_generation: 0, version: 0 };
        inner.restart_scan();
        let progress = watch::Sender::new(IndexProgress::default());
        Self {
            inner: Mutex::new(inner),
            progress,
            wakeup: Notify::new(),
            waiters: AtomicUsize::new(0),
        }
    }
}

impl IndexBacklog {
    /// Registers a caller that waits for the index. The worker runs at a higher rate while there is
    /// one.
    pub(super) fn add_waiter(&self) -> WaiterGuard<'_> {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        self.wakeup.notify_one();
        WaiterGuard(self)
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.waiters.load(Ordering::Relaxed) > 0
    }

    pub(super) fn mark_dirty(&self, conversations: &BTreeSet<ConversationId>) {
        if conversations.is_empty() {
            return;
        }
        let mut inner = self.inner.lock();
        inner.version += 1;
        inner.dirty.extend(conversations);
        if inner.dirty.len() > DIRTY_MAX {
            inner.dirty.clear();
            inner.restart_scan();
        }
    }

    /// Schedules a full scan, restarting one that is in progress.
    pub(super) fn mark_all_dirty(&self) {
        let mut inner = self.inner.lock();
        inner.version += 1;
        inner.restart_scan();
    }

    /// Takes at most `conversations_max` dirty conversations and the next `slots` slots of the full
    /// scan.
    pub(super) fn take_batch(&self, conversations_max: usize, slots: u16) -> IndexBatch {
        let mut inner = self.inner.lock();
        let conversations = match inner.dirty.iter().nth(conversations_max).copied() {
            None => std::mem::take(&mut inner.dirty),
            Some(first) => {
                let rest = inner.dirty.split_off(&first);
                std::mem::replace(&mut inner.dirty, rest)
            }
        };
        let is_last = inner.dirty.is_empty() && inner.scan.is_none();
        let slots =
            inner.scan.map_or(0..0, |scan| scan.slot..scan.slot.saturating_add(slots).min(SLOTS));
        IndexBatch { conversations, slots, scan: inner.scan, version: inner.version, is_last }
    }

    /// Records the result of a batch that started at `started_at`: `unfinished` goes back into the
    /// backlog, and all slots below `next_slot` have been scanned.
    pub(super) fn finish_batch(
        &self,
        batch: &IndexBatch,
        started_at: Timestamp,
        unfinished: BTreeSet<ConversationId>,
        next_slot: u16,
    ) {
        let is_last = batch.is_last && unfinished.is_empty();
        let mut inner = self.inner.lock();
        inner.dirty.extend(unfinished);
        // The scan may have been restarted while the batch ran.
        if inner.scan == batch.scan
            && let Some(scan) = batch.scan
        {
            inner.scan = (next_slot < SLOTS).then_some(FullScan { slot: next_slot, ..scan });
        }
        drop(inner);
        if is_last {
            self.progress.send_replace(IndexProgress {
                version: batch.version,
                indexed_through: Some(started_at),
            });
        }
    }

    pub(super) fn is_scanning(&self) -> bool {
        self.inner.lock().scan.is_some()
    }

    /// Returns a counter that increases whenever work is added.
    pub(super) fn version(&self) -> u64 {
        self.inner.lock().version
    }

    /// Subscribes to the progress of the index.
    pub(super) fn progress(&self) -> watch::Receiver<IndexProgress> {
        self.progress.subscribe()
    }
}

/// Marks changed conversations as dirty for the search index.
impl ShardListener for Search {
    fn on_applied(&self, _group: GroupId, _index: u64, conversations: &BTreeSet<ConversationId>) {
        self.notes().mark_dirty(conversations);
    }

    fn on_state_replaced(&self, _slots: Range<u16>) {
        self.notes().mark_all_dirty();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::fake::user;

    fn id(number: usize) -> ConversationId {
        ConversationId::direct(&user("alice"), &user(&format!("u{number}")))
    }

    fn scanned_backlog() -> IndexBacklog {
        let backlog = IndexBacklog::default();
        let batch = backlog.take_batch(9, SLOTS);
        assert_eq!(batch.slots, 0..SLOTS);
        backlog.finish_batch(&batch, Timestamp(1), BTreeSet::new(), SLOTS);
        backlog
    }

    fn progress(backlog: &IndexBacklog) -> (u64, Option<u64>) {
        let progress = *backlog.progress().borrow();
        (progress.version, progress.indexed_through.map(|at| at.0))
    }

    #[test]
    fn no_progress_is_reported_before_first_full_scan() {
        let backlog = scanned_backlog();
        assert_eq!(progress(&backlog), (0, None), "the scan has only just finished");
        let batch = backlog.take_batch(9, SLOTS);
        assert_eq!(batch.slots, 0..0);
        backlog.finish_batch(&batch, Timestamp(2), BTreeSet::new(), 0);
        assert_eq!(progress(&backlog), (0, Some(2)));
    }

    #[test]
    fn no_progress_is_reported_while_work_remains() {
        let backlog = scanned_backlog();
        backlog.mark_dirty(&[id(1), id(2)].into());
        let batch = backlog.take_batch(1, SLOTS);
        assert_eq!(batch.conversations.len(), 1);
        backlog.finish_batch(&batch, Timestamp(3), BTreeSet::new(), 0);
        assert_eq!(progress(&backlog).1, None, "one conversation is still dirty");
        let batch = backlog.take_batch(9, SLOTS);
        backlog.mark_dirty(&[id(3)].into());
        backlog.finish_batch(&batch, Timestamp(4), batch.conversations.clone(), 0);
        assert_eq!(progress(&backlog).1, None, "the batch was not finished");
        let batch = backlog.take_batch(9, SLOTS);
        assert_eq!(batch.conversations.len(), 2);
        backlog.finish_batch(&batch, Timestamp(5), BTreeSet::new(), 0);
        assert_eq!(progress(&backlog), (backlog.version(), Some(5)));
    }

    #[test]
    fn scan_restarted_during_batch_starts_from_first_slot() {
        let backlog = IndexBacklog::default();
        let batch = backlog.take_batch(9, 10);
        backlog.mark_all_dirty();
        backlog.finish_batch(&batch, Timestamp(1), BTreeSet::new(), 10);
        assert_eq!(backlog.take_batch(9, 10).slots, 0..10);
    }

    #[test]
    fn dirty_set_overflow_triggers_full_scan() {
        let backlog = scanned_backlog();
        for number in 0..=DIRTY_MAX {
            backlog.mark_dirty(&[id(number)].into());
        }
        let batch = backlog.take_batch(9, SLOTS);
        assert_eq!((batch.conversations.len(), batch.slots), (0, 0..SLOTS));
    }
}
