//! Collects hints for the retention worker from the shards: the conversations whose next expiry may
//! have become earlier.
//!
//! An ordinary new message causes no hint, because older messages expire before it.

use std::ops::Range;

use chat::{ChangeKind, ConversationId};
use shard::state::{ShardEvent, ShardListener};
use shard::work_queue::DirtySet;

/// The changes that the retention worker has not collected yet. Cheap to clone.
#[derive(Clone, Default)]
pub struct RetentionHints(pub(super) DirtySet<ConversationId>);

impl ShardListener for RetentionHints {
    fn on_events(&self, events: &[ShardEvent]) {
        for event in events {
            match event {
                ShardEvent::Change { change, .. }
                    if matches!(change.kind, ChangeKind::RetentionSet { .. }) =>
                {
                    self.0.insert(change.conversation);
                }
                ShardEvent::GroupDeleted(id) | ShardEvent::FirstUnexpiredMessage(id) => {
                    self.0.insert(*id);
                }
                _ => {}
            }
        }
    }

    fn on_state_replaced(&self, slots: Range<u16>) {
        self.0.insert_slots(slots);
    }
}
