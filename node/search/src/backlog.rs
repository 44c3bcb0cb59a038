//! The indexing backlog: the changes that the indexer has yet to process.
//!
//! The Raft groups' threads add to it, so adding never waits for the indexer, which holds the lock
//! only to take everything at once. Work has three forms, and each is the fallback when the one
//! before it reaches its bound: the text of a new message, a dirty conversation that must be read
//! from the tables, and a scan of all conversations. A start, a snapshot and a move also cause a
//! scan.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use chat::{ConversationId, Message, Timestamp};
use parking_lot::Mutex;
use raft::GroupId;
use shard::state::{ShardEvent, ShardListener};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::indexer::searchable_text;
use super::{Search, SearchHit};

/// Memory limit of the queued messages, about 23,000 of 300 bytes. The batch that the indexer is
/// working on can be as large, so an overloaded node uses twice this.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Capacity of the dirty set.
const DIRTY_MAX: usize = 1 << 16;

/// A message as it was sent.
pub(crate) struct NewMessage {
    pub(crate) hit: SearchHit,
    /// Empty if the message is end-to-end encrypted.
    pub(crate) text: String,
}

impl From<&Message> for NewMessage {
    fn from(message: &Message) -> Self {
        let Message { at, seq, conversation, .. } = *message;
        let text = searchable_text(message, None).unwrap_or_default().to_owned();
        Self { hit: SearchHit { at, seq, conversation }, text }
    }
}

/// The work that was added since the indexer last took it.
#[derive(Default)]
pub(crate) struct PendingWork {
    /// In order within each conversation.
    pub(crate) messages: Vec<NewMessage>,
    message_bytes: usize,
    pub(crate) dirty: BTreeSet<ConversationId>,
    pub(crate) needs_scan: bool,
    /// Whether a caller waits for this work to become visible to queries.
    pub(crate) needs_commit: bool,
    /// When the oldest of these changes was added.
    since: Option<Instant>,
}

impl PendingWork {
    fn mark_dirty(&mut self, id: ConversationId) {
        if self.dirty.len() < DIRTY_MAX {
            self.dirty.insert(id);
        } else {
            self.needs_scan |= !self.dirty.contains(&id);
        }
    }
}

#[derive(Default)]
struct BacklogState {
    pending: PendingWork,
    /// When the oldest change was added that the indexer has taken and not finished.
    taken_since: Option<Instant>,
    /// Incremented whenever work is added.
    version: u64,
}

/// Which changes queries can see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Watermark {
    /// All work added up to this backlog version is searchable.
    pub(crate) version: u64,
    /// Everything that this node had applied by this time is searchable. `None` until the first
    /// scan has finished.
    pub(crate) indexed_through: Option<Timestamp>,
}

/// Pending indexing work of one node.
pub(crate) struct IndexBacklog {
    state: Mutex<BacklogState>,
    watermark: watch::Sender<Watermark>,
    /// Wakes the indexer when a caller starts waiting. Adding work does not wake it, which would
    /// cost the message path a context switch.
    pub(crate) wakeup: Notify,
}

impl Default for IndexBacklog {
    /// Starts with a scan pending.
    fn default() -> Self {
        let watermark = watch::Sender::new(Watermark::default());
        let backlog = Self { state: Mutex::default(), watermark, wakeup: Notify::new() };
        backlog.mark_all_dirty();
        backlog
    }
}

impl IndexBacklog {
    fn add(&self, add: impl FnOnce(&mut PendingWork)) {
        let mut state = self.state.lock();
        state.version += 1;
        state.pending.since.get_or_insert_with(Instant::now);
        add(&mut state.pending);
    }

    /// Queues messages that the tables already hold.
    pub(crate) fn add_messages(&self, messages: Vec<NewMessage>) {
        if messages.is_empty() {
            return;
        }
        self.add(|pending| {
            for message in messages {
                if pending.message_bytes < MESSAGE_BYTES_MAX {
                    pending.message_bytes += size_of::<NewMessage>() + message.text.len();
                    pending.messages.push(message);
                } else {
                    pending.mark_dirty(message.hit.conversation);
                }
            }
        });
    }

    pub(crate) fn mark_dirty(&self, conversations: &BTreeSet<ConversationId>) {
        self.add(|pending| conversations.iter().for_each(|id| pending.mark_dirty(*id)));
    }

    /// Schedules a scan of all conversations. If one is running, the new one starts after it.
    pub(crate) fn mark_all_dirty(&self) {
        self.add(|pending| pending.needs_scan = true);
    }

    pub(crate) fn has_work(&self) -> bool {
        let state = self.state.lock();
        state.pending.since.is_some() || state.pending.needs_commit
    }

    /// Takes all pending work. Also returns the version that it leads up to.
    pub(crate) fn take(&self) -> (PendingWork, u64) {
        let mut state = self.state.lock();
        let pending = std::mem::take(&mut state.pending);
        state.taken_since = state.taken_since.or(pending.since);
        (pending, state.version)
    }

    /// Puts the scan request of the taken `work` back, so that it still counts towards the lag.
    pub(crate) fn defer_scan(&self, work: &PendingWork) {
        let mut state = self.state.lock();
        state.pending.needs_scan = true;
        state.pending.since = work.since;
    }

    /// Records that all taken work is indexed. `committed` is given if queries can see it, too.
    pub(crate) fn finish(&self, committed: Option<Watermark>) {
        self.state.lock().taken_since = None;
        if let Some(watermark) = committed {
            self.watermark.send_replace(watermark);
        }
    }

    /// Asks the indexer to commit the work added so far, and returns the version to wait for.
    pub(crate) fn request_commit(&self) -> u64 {
        let committed = self.watermark().version;
        let mut state = self.state.lock();
        let version = state.version;
        state.pending.needs_commit |= committed < version;
        drop(state);
        if committed < version {
            self.wakeup.notify_one();
        }
        version
    }

    /// Waits until queries see all work added so far.
    pub(crate) async fn wait_for_commit(&self) {
        let (version, mut watermark) = (self.request_commit(), self.watermark.subscribe());
        // The sender lives as long as `self`.
        let _ = watermark.wait_for(|watermark| watermark.version >= version).await;
    }

    /// Returns the age of the oldest change that is not indexed, or zero if there is none.
    pub(crate) fn lag(&self) -> Duration {
        let state = self.state.lock();
        state.taken_since.or(state.pending.since).map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns a counter that increases whenever work is added.
    pub(crate) fn version(&self) -> u64 {
        self.state.lock().version
    }

    pub(crate) fn watermark(&self) -> Watermark {
        *self.watermark.borrow()
    }
}

/// Adds the changes of message text to the backlog.
impl ShardListener for Search {
    fn on_events(&self, events: &[ShardEvent]) {
        let messages = events.iter().filter_map(|event| match event {
            ShardEvent::Message { message, .. } => Some(NewMessage::from(&**message)),
            _ => None,
        });
        self.backlog().add_messages(messages.collect());
    }

    fn on_text_changed(&self, conversations: &BTreeSet<ConversationId>) {
        self.backlog().mark_dirty(conversations);
    }

    fn on_state_replaced(&self, slots: Range<u16>) {
        self.rescan(slots);
    }

    /// The scan deletes the shard's documents. After a crash, the scan at the next start does.
    fn on_removed(&self, _group: GroupId, slots: Range<u16>) {
        self.rescan(slots);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shard::testing::user;

    fn id(number: usize) -> ConversationId {
        ConversationId::direct(&user("alice"), &user(&format!("u{number}")))
    }

    fn scanned_backlog() -> IndexBacklog {
        let backlog = IndexBacklog::default();
        assert!(backlog.take().0.needs_scan);
        backlog.finish(None);
        backlog
    }

    #[tokio::test(start_paused = true)]
    async fn lag_is_the_age_of_the_oldest_unfinished_change() {
        let (backlog, second) = (scanned_backlog(), Duration::from_secs(1));
        tokio::time::advance(second).await;
        assert_eq!(backlog.lag(), Duration::ZERO);
        backlog.mark_dirty(&[id(1)].into());
        tokio::time::advance(second).await;
        backlog.take();
        backlog.mark_dirty(&[id(2)].into());
        tokio::time::advance(second).await;
        assert_eq!(backlog.lag(), 2 * second, "taken work still counts");
        backlog.finish(None);
        assert_eq!(backlog.lag(), second);
    }

    #[test]
    fn message_queue_overflow_marks_conversations_dirty() {
        let backlog = scanned_backlog();
        let message = |number| NewMessage {
            hit: SearchHit { at: Timestamp(1), seq: chat::Seq(1), conversation: id(number) },
            text: "x".repeat(MESSAGE_BYTES_MAX / 2),
        };
        backlog.add_messages((0..3).map(message).collect());
        let (work, _) = backlog.take();
        assert_eq!((work.messages.len(), work.dirty), (2, [id(2)].into()));
    }

    #[test]
    fn dirty_set_overflow_triggers_full_scan() {
        let backlog = scanned_backlog();
        backlog.mark_dirty(&(0..=DIRTY_MAX).map(id).collect());
        let (work, _) = backlog.take();
        assert_eq!((work.dirty.len(), work.needs_scan), (DIRTY_MAX, true));
    }
}
