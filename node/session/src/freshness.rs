//! Ensures that the delivery status (sent, delivered, read) that a client sees never moves
//! backwards, even across reconnects.
//!
//! A client may reconnect to a node that lags. So a connection sends no status for a slot (a hash
//! partition of conversations) until the slot is *fresh*: a linearizable read barrier on its shard
//! has completed since the connection opened. Hints that were queued before the barrier may be
//! stale, so a conversation's first status is always read from the shard.
//!
//! Messages do not wait for the barrier, because their sequence numbers order them and reveal gaps.
//! The exception is the JSON protocol, in which a message includes its status. There, the user's
//! own messages also wait until the slot is fresh, and so do the later messages of the same
//! conversation.

use std::collections::{BTreeMap, BTreeSet};

use chat::ConversationId;
use shard::read::history::SeqRanges;

/// The freshness state of one connection. Bounded by the number of slots and of the user's
/// conversations.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    fresh: BTreeSet<u16>,
    /// For each slot that is not fresh yet, the conversations that have something to send and are
    /// waiting for the slot to become fresh.
    waiting: BTreeMap<u16, BTreeSet<ConversationId>>,
    /// The conversations whose delivery status is about to be read. Each maps to the messages whose
    /// status has changed while that read was pending.
    deferred: BTreeMap<ConversationId, SeqRanges>,
}

impl Freshness {
    /// Records that a read barrier on `slots` has succeeded. Returns the conversations that were
    /// waiting for a barrier on any of those slots.
    pub(crate) fn mark_fresh(&mut self, slots: &BTreeSet<u16>) -> Vec<ConversationId> {
        self.fresh.extend(slots);
        slots.iter().filter_map(|slot| self.waiting.remove(slot)).flatten().collect()
    }

    pub(crate) fn is_fresh(&self, conversation: ConversationId) -> bool {
        self.fresh.contains(&conversation.slot())
    }

    /// Defers a status update for the `affected` messages until the next read of the replica.
    pub(crate) fn defer(&mut self, conversation: ConversationId, affected: &SeqRanges) {
        self.deferred.entry(conversation).or_default().insert_all(affected);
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

    /// Whether any conversation is waiting for `slot` to become fresh.
    pub(crate) fn has_waiters(&self, slot: u16) -> bool {
        self.waiting.contains_key(&slot)
    }

    /// Registers a conversation as waiting for its slot to become fresh.
    pub(crate) fn add_waiter(&mut self, conversation: ConversationId) {
        self.waiting.entry(conversation.slot()).or_default().insert(conversation);
    }
}
