//! Skips a long backlog of missed messages if the client prefers that. The client is sent a *head*
//! instead, which is the seq after which delivery continues.
//!
//! The client can read any skipped messages that it wants from history. The device's cursor does
//! not move, and changes such as edits are sent as usual. The backlog of an encrypted conversation
//! is never skipped. Its keys advance with each handshake message, so the device needs every one of
//! those messages.

use chat::{ConversationId, Seq};

use super::{DeliveryTracker, DevicePosition};

/// The longest backlog of one conversation that is sent rather than skipped. It fits in one read.
const BACKLOG_MAX: u64 = 64;
/// Maximum total number of missed messages, across all conversations, that are queued for sending
/// when the device's positions are loaded.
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

    /// Merges a loaded position into the conversation's state, and decides whether to skip the
    /// conversation's backlog.
    ///
    /// A backlog can be skipped only if the conversation was not tracked before. `budget` is the
    /// number of backlog messages that may still be sent. If a backlog could be skipped but is
    /// sent, its length is subtracted from `budget`.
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
        // Treat the skipped messages as confirmed for the purpose of the resume token. The head
        // tells the client about them, so the token need not list this conversation as having
        // unconfirmed messages.
        state.first_unconfirmed.0 = state.next;
        self.heads.push((id, state.last_seq));
        self.advance(id);
    }
}
