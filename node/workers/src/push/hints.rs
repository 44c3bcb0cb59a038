//! Collects hints for the pusher from this node's replicas: which conversations have new messages,
//! and which users' push state changed.
//!
//! The listener runs on the Raft threads. It does no work per member and wakes no task: the pusher
//! collects the hints periodically and finds the recipients itself. A hint only causes a check, so
//! the old events of a replica that is catching up do no harm.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chat::{ConversationId, Message, SLOTS, UserId};
use parking_lot::Mutex;
use shard::state::{Audience, ShardEvent, ShardListener};
use shard::work_queue::DirtySet;

use super::channels::NewPosts;
use super::watches::Watches;

/// The maximum number of conversations whose new messages are recorded between two collections of
/// the hints by the pusher. The same limit applies to mentions in channels.
const ENTRIES_MAX: usize = 1 << 16;

/// The users to whom the new messages of one conversation were sent.
pub(super) struct Recipients {
    audience: Arc<Audience>,
    /// The user who sent all of the messages, if there is one.
    only_sender: Option<UserId>,
}

impl Recipients {
    pub(super) fn iter(&self) -> impl Iterator<Item = &UserId> {
        self.audience.members.keys().filter(|user| self.only_sender.as_ref() != Some(*user))
    }
}

/// The conversations with new messages.
#[derive(Default)]
pub(super) struct NewMessages {
    pub(super) conversations: BTreeMap<ConversationId, Recipients>,
    /// The new posts in channels. Channels are kept apart from `conversations`, because a channel's
    /// events do not list its ordinary members, and so do not tell who the recipients are.
    pub(super) posts: NewPosts,
    /// How many messages were not recorded because the limit was reached. Any user may be among
    /// their recipients.
    pub(super) overflows: u64,
}

impl NewMessages {
    fn insert(&mut self, message: &Message, audience: &Arc<Audience>) {
        let is_full = self.conversations.len() + self.posts.entry_count() >= ENTRIES_MAX;
        match self.conversations.entry(message.conversation) {
            Entry::Occupied(entry) => {
                let recipients = entry.into_mut();
                recipients.audience = Arc::clone(audience);
                recipients.only_sender.take_if(|sender| *sender != message.sender);
            }
            Entry::Vacant(_) if is_full => self.overflows += 1,
            Entry::Vacant(_) if audience.is_channel => self.posts.insert(message),
            Entry::Vacant(entry) => {
                let only_sender = Some(message.sender.clone());
                entry.insert(Recipients { audience: Arc::clone(audience), only_sender });
            }
        }
    }
}

/// The changes that the pusher has not collected yet. Cheap to clone.
#[derive(Clone, Default)]
pub struct PushHints {
    /// Users with registrations whose push state changed.
    pub(super) users: DirtySet<UserId>,
    pub(super) watches: Arc<Mutex<Watches>>,
    messages: Arc<Mutex<NewMessages>>,
    wants_messages: Arc<AtomicBool>,
}

impl PushHints {
    /// Starts recording new messages.
    ///
    /// The pusher calls this before it first checks a user who has a push registration. Starting so
    /// late misses no message, because that check itself finds the messages that arrived earlier.
    pub(super) fn record_messages(&self) {
        self.wants_messages.store(true, Ordering::SeqCst);
    }

    pub(super) fn take_messages(&self) -> NewMessages {
        std::mem::take(&mut *self.messages.lock())
    }
}

impl ShardListener for PushHints {
    fn on_events(&self, events: &[ShardEvent]) {
        self.watches.lock().record(events);
        let wants_messages = self.wants_messages.load(Ordering::SeqCst);
        // Take the lock lazily, and at most once per batch.
        let mut messages = None;
        for event in events {
            match event {
                ShardEvent::Message { message, audience } if wants_messages => {
                    messages.get_or_insert_with(|| self.messages.lock()).insert(message, audience);
                }
                ShardEvent::PushStateChanged(user) => self.users.insert(user.clone()),
                _ => {}
            }
        }
    }

    fn on_state_replaced(&self, _slots: Range<u16>) {
        // A snapshot has replaced conversations without publishing their events. Their members may
        // be in any slot, so all slots must be scanned.
        self.users.insert_slots(0..SLOTS);
    }
}
