//! Decides which messages were stored before a connection opened, for a shard that was unavailable
//! at that time.
//!
//! For a shard that was available, these are the messages up to the last seq that each conversation
//! had when the connection opened. For an unavailable shard that seq is unknown, so each message's
//! timestamp is compared with the time at which the connection opened. The timestamp comes from
//! another node's clock, so it is trusted only for messages that were already stored when the
//! connection first read the conversation.

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, Message, Seq, Timestamp};

use super::{DeliveryTracker, DevicePosition};

/// The slots that could not be read when the connection opened.
#[derive(Debug, Default)]
pub(super) struct UnreadableSlots {
    slots: BTreeSet<u16>,
    opened_at: Timestamp,
    /// The cutoffs of the conversations in these slots that have been read since.
    cutoffs: BTreeMap<ConversationId, Cutoff>,
}

impl UnreadableSlots {
    /// Sets the conversation's cutoff, if the conversation is in one of the unreadable slots and
    /// its position has now been loaded for the first time.
    pub(super) fn record_position(&mut self, id: ConversationId, position: &DevicePosition) {
        if self.slots.contains(&id.slot()) {
            let cutoff = Cutoff { last: position.last, opened_at: self.opened_at };
            self.cutoffs.entry(id).or_insert(cutoff);
        }
    }
}

/// Identifies the messages that were stored in one conversation before the connection opened. The
/// default value matches no message.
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
