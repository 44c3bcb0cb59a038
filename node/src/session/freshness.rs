//! Withholds delivery status until the local replica is fresh: at least as up to date as the
//! cluster was when the connection opened.
//!
//! A message's status must never move back for a client, even across connections, but a lagging
//! node could report less than the previous node did. So no status is sent for a slot until this
//! node has caught up with its shard once since the connection opened. From then on the replica
//! only moves forward. Hints queued before that point may be stale, so a conversation's first
//! status is read from the replica, and hints only trigger that read.
//!
//! Messages are not withheld, because their seqs order them and reveal gaps. The exception is JSON,
//! where a message includes its status: there the user's own messages wait for the slot too, and so
//! do later messages of the same conversation.

use std::collections::{BTreeMap, BTreeSet};

use chat::ConversationId;

use crate::shard::history::SeqRanges;

/// The freshness state of one connection. Bounded by the number of slots and of the user's
/// conversations.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    fresh: BTreeSet<u16>,
    /// Conversations with something to send, by the slot that they wait for.
    waiting: BTreeMap<u16, BTreeSet<ConversationId>>,
    /// Conversations whose floors are about to be read, with the messages whose status has changed
    /// in the meantime.
    deferred: BTreeMap<ConversationId, SeqRanges>,
}

impl Freshness {
    /// Records that the local replica has caught up with `slots`. Returns the conversations that
    /// waited for them.
    pub(crate) fn mark_fresh(&mut self, slots: &BTreeSet<u16>) -> Vec<ConversationId> {
        self.fresh.extend(slots);
        slots.iter().filter_map(|slot| self.waiting.remove(slot)).flatten().collect()
    }

    pub(crate) fn is_fresh(&self, conversation: ConversationId) -> bool {
        self.fresh.contains(&conversation.slot())
    }

    /// Defers a status update until the floors are next read. Returns `true` if it is the first, so
    /// the caller must request that read.
    pub(crate) fn defer(&mut self, conversation: ConversationId, affected: &SeqRanges) -> bool {
        let first = !self.deferred.contains_key(&conversation);
        self.deferred.entry(conversation).or_default().insert_all(affected);
        first
    }

    /// Removes and returns the conversation's deferred seq ranges.
    pub(crate) fn take_deferred(&mut self, conversation: ConversationId) -> SeqRanges {
        self.deferred.remove(&conversation).unwrap_or_default()
    }

    pub(crate) fn has_deferred(&self, conversation: ConversationId) -> bool {
        self.deferred.contains_key(&conversation)
    }

    pub(crate) fn deferred_conversations(&self) -> impl Iterator<Item = ConversationId> {
        self.deferred.keys().copied()
    }

    /// Registers a conversation as waiting for its slot. Returns `true` if it is the first for that
    /// slot.
    pub(crate) fn add_waiter(&mut self, conversation: ConversationId) -> bool {
        let slot = conversation.slot();
        let first = !self.waiting.contains_key(&slot);
        self.waiting.entry(slot).or_default().insert(conversation);
        first
    }
}
