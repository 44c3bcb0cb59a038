//! Decides which messages were stored before a connection opened, for a shard that was unavailable
//! at that time.
//!
//! Normally the connection notes each conversation's last seq when it opens, and the messages up to
//! that seq are the old ones. If the shard was unavailable, that seq is unknown. A message then
//! counts as old if both of these hold:
//!
//! - Its timestamp is before the time at which the connection opened.
//! - It was already stored when the connection first read the conversation. The timestamp alone is
//!   not trusted, because it comes from another node's clock.

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, Message, Seq, Timestamp};

use super::{DeliveryTracker, DevicePosition};

/// The slots that could not be read when the connection opened.
#[derive(Debug, Default)]
pub(super) struct UnreadableSlots {
    slots: BTreeSet<u16>,
    opened_at: Timestamp,
    /// A `Cutoff` for each conversation in these slots that has been read since the connection
    /// opened.
    cutoffs: BTreeMap<ConversationId, Cutoff>,
}

impl UnreadableSlots {
    /// Records the cutoff of conversation `id`, which identifies the messages that were stored
    /// before the connection opened.
    ///
    /// This happens only if the conversation is in one of the unreadable slots, and only the first
    /// time that its position is loaded.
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
