//! Tracks the conversations that have a retention period, and when to check each one next. The
//! listener runs on the Raft threads and never waits.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chat::{ChangeKind, ConversationId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::shard::state::{ShardEvent, ShardListener};

/// Maximum number of tracked conversations, at about 50 bytes each. A later scan picks up further
/// ones once others no longer have a retention period.
const CONVERSATIONS_MAX: usize = 1 << 20;

#[derive(Default)]
struct Inner {
    /// The time of each conversation's next check; `None` means now.
    conversations: Mutex<BTreeMap<ConversationId, Option<Instant>>>,
    state_replaced: AtomicBool,
}

/// The retention checks scheduled on this node. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct RetentionSchedule(Arc<Inner>);

impl RetentionSchedule {
    /// Schedules an immediate check of the conversation.
    pub(super) fn schedule_now(&self, id: ConversationId) {
        let mut conversations = self.0.conversations.lock();
        if conversations.len() < CONVERSATIONS_MAX || conversations.contains_key(&id) {
            conversations.insert(id, None);
        }
    }

    /// Schedules an immediate check of a conversation found by the scan, unless it is already
    /// tracked.
    pub(super) fn insert_if_absent(&self, id: ConversationId) {
        let mut conversations = self.0.conversations.lock();
        if conversations.len() < CONVERSATIONS_MAX {
            conversations.entry(id).or_insert(None);
        }
    }

    /// Schedules a check no later than `at`. Returns `false` if there is no room: half of the schedule
    /// is reserved for conversations with a period of their own.
    pub(super) fn schedule_by(&self, id: ConversationId, at: Instant) -> bool {
        let mut conversations = self.0.conversations.lock();
        let has_room =
            conversations.len() < CONVERSATIONS_MAX / 2 || conversations.contains_key(&id);
        if has_room {
            let next = conversations.entry(id).or_insert(Some(at));
            *next = (*next).min(Some(at));
        }
        has_room
    }

    /// Returns up to `limit` due conversations in slots that this node leads. It starts after
    /// `last` and wraps around, so that no conversation starves.
    pub(super) fn due(
        &self,
        (now, last): (Instant, Option<ConversationId>),
        limit: usize,
        is_leader: &dyn Fn(u16) -> bool,
    ) -> Vec<ConversationId> {
        // Conversations are ordered by slot, so caching the last result checks each slot only once.
        let mut cached = None;
        let mut is_led = |slot: u16| match cached {
            Some((cached_slot, led)) if cached_slot == slot => led,
            _ => cached.insert((slot, is_leader(slot))).1,
        };
        let conversations = self.0.conversations.lock();
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let after = conversations.range((from, Bound::Unbounded));
        let before = last.into_iter().flat_map(|last| conversations.range(..=last));
        let due = after.chain(before).filter(|(_, at)| at.is_none_or(|at| at <= now));
        due.map(|(id, _)| *id).filter(|id| is_led(id.slot())).take(limit).collect()
    }

    /// Marks the start of a check, and sets `at` as the next check time in case it does not finish.
    pub(super) fn start_check(&self, id: ConversationId, at: Instant) {
        if let Some(next) = self.0.conversations.lock().get_mut(&id) {
            *next = Some(at);
        }
    }

    /// Sets the time of the next check, or stops tracking the conversation if it is `None`. An
    /// immediate check scheduled since `start_check` takes precedence.
    pub(super) fn finish_check(&self, id: ConversationId, next_check: Option<Instant>) {
        let mut conversations = self.0.conversations.lock();
        if conversations.get(&id).is_none_or(|next| next.is_none()) {
            return;
        }
        match next_check {
            Some(at) => conversations.insert(id, Some(at)),
            None => conversations.remove(&id),
        };
    }

    /// Returns whether a shard's state was replaced since the last call, which may have changed
    /// retention periods.
    pub(super) fn take_state_replaced(&self) -> bool {
        self.0.state_replaced.swap(false, Ordering::Relaxed)
    }
}

impl ShardListener for RetentionSchedule {
    fn on_events(&self, events: &[ShardEvent]) {
        for event in events {
            if let ShardEvent::Change { change, .. } = event
                && let ChangeKind::RetentionSet { .. } = change.kind
            {
                self.schedule_now(change.conversation);
            } else if let ShardEvent::GroupDeleted(id) = event {
                self.schedule_now(*id);
            }
        }
    }

    fn on_state_replaced(&self, _slots: Range<u16>) {
        self.0.state_replaced.store(true, Ordering::Relaxed);
    }
}
