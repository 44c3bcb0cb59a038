//! Decides which messages predate a connection, in a shard that was unavailable when it opened.
//!
//! In other shards, those are the messages up to the conversation's head at that moment. Here that
//! head is unknown, so the message's timestamp is used. It comes from another node's clock, so it
//! is trusted only for messages that were already stored when the conversation was first read.

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, Message, Seq, Timestamp};

use super::{DeliveryTracker, DevicePosition};

/// The slots that could not be read when the connection opened.
#[derive(Debug, Default)]
pub(super) struct UnreadableSlots {
    slots: BTreeSet<u16>,
    opened_at: Timestamp,
    /// Their conversations that have been read since.
    cutoffs: BTreeMap<ConversationId, Cutoff>,
}

impl UnreadableSlots {
    /// Sets the conversation's cutoff, if it is in these slots and this is its first position.
    pub(super) fn record_position(&mut self, id: ConversationId, position: &DevicePosition) {
        if self.slots.contains(&id.slot()) {
            let cutoff = Cutoff { last: position.last, opened_at: self.opened_at };
            self.cutoffs.entry(id).or_insert(cutoff);
        }
    }
}

/// Selects what one conversation stored before the connection opened. The default selects nothing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cutoff {
    last: Seq,
    opened_at: Timestamp,
}

impl Cutoff {
    pub(crate) fn is_old_message(self, message: &Message) -> bool {
        message.seq <= self.last && message.at < self.opened_at
    }
}

impl DeliveryTracker {
    /// Records that `slots` could not be read for this connection, which opened at `opened_at`.
    pub(crate) fn record_unreadable(&mut self, slots: &BTreeSet<u16>, opened_at: Timestamp) {
        if !slots.is_empty() {
            let unreadable = self.unreadable.get_or_insert_default();
            unreadable.slots.extend(slots);
            unreadable.opened_at = opened_at;
        }
    }

    pub(crate) fn cutoff(&self, id: ConversationId) -> Cutoff {
        self.unreadable
            .as_ref()
            .and_then(|unreadable| unreadable.cutoffs.get(&id))
            .copied()
            .unwrap_or_default()
    }
}
