//! Skips a long backlog, for a client that prefers a *head*: the seq after which delivery continues.
//!
//! The client reads what it wants of the gap from history. The device's cursor does not move, and
//! changes are sent as usual. An encrypted conversation is never skipped, because its keys advance with
//! each handshake.

use chat::{ConversationId, Seq};

use super::{DeliveryTracker, DevicePosition};

/// The longest backlog of one conversation that is sent: one read.
const BACKLOG_MAX: u64 = 64;
/// The most messages of all backlogs together that one load of positions queues.
pub(super) const TOTAL_BACKLOG_MAX: u64 = 1000;

impl DeliveryTracker {
    pub(crate) fn prefer_heads(&mut self) {
        self.prefers_heads = true;
    }

    pub(crate) fn prefers_heads(&self) -> bool {
        self.prefers_heads
    }

    /// Removes and returns the heads that are yet to be sent.
    pub(crate) fn take_heads(&mut self) -> Vec<(ConversationId, Seq)> {
        std::mem::take(&mut self.heads)
    }

    /// Merges a position. In a conversation that was not tracked, the backlog is either charged to
    /// `budget`, in messages, or skipped.
    pub(super) fn merge_or_skip(
        &mut self,
        id: ConversationId,
        position: DevicePosition,
        budget: &mut u64,
    ) {
        let may_skip =
            self.prefers_heads && !position.is_encrypted && !self.conversations.contains_key(&id);
        self.merge_position(id, position);
        let Some(state) = self.conversations.get_mut(&id).filter(|_| may_skip) else { return };
        let backlog = state.last_seq.next().0.saturating_sub(state.next.0);
        if backlog <= BACKLOG_MAX.min(*budget) {
            *budget -= backlog;
            return;
        }
        state.skipped_to = state.last_seq;
        state.next = state.last_seq.next();
        // The client knows of the gap, so its resume token need not name the conversation.
        state.first_unconfirmed.0 = state.next;
        self.heads.push((id, state.last_seq));
        self.advance(id);
    }
}
