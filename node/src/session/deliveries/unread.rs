//! Decides what is older than the connection in a shard that could not be read when it opened.
//!
//! Elsewhere the conversation's head at that moment decides. Here it is unknown, so the time of a
//! message decides. That comes from another node's clock, so it counts only for what was
//! already stored when the conversation was first read.

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, Message, Seq, Timestamp};

use super::{DeliveryTracker, DevicePosition};

/// The slots that could not be read when the connection opened.
#[derive(Debug, Default)]
pub(super) struct UnreadSlots {
    slots: BTreeSet<u16>,
    opened_at: Timestamp,
    /// Their conversations that have been read since.
    cutoffs: BTreeMap<ConversationId, Cutoff>,
}

impl UnreadSlots {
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
    pub(crate) fn record_unread(&mut self, slots: &BTreeSet<u16>, opened_at: Timestamp) {
        if !slots.is_empty() {
            let unread = self.unread.get_or_insert_default();
            unread.slots.extend(slots);
            unread.opened_at = opened_at;
        }
    }

    pub(crate) fn cutoff(&self, id: ConversationId) -> Cutoff {
        self.unread.as_ref().and_then(|unread| unread.cutoffs.get(&id)).copied().unwrap_or_default()
    }
}
