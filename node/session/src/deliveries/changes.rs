//! Delivers changes, such as edits and reactions. The client gets every change that the user may
//! see, in order, and each one only after the messages that preceded it.

use std::sync::Arc;

use chat::{Change, ChangeNumber, ConversationId};

use super::{DeliveryTracker, DevicePosition, HintAction, PendingRead};

/// Returns whether the device has never confirmed a change in any conversation.
///
/// Such a device may not support changes at all, in which case it will never confirm any. The
/// caller uses this check to skip old changes. Without it, the device would be sent all changes
/// again on every connection.
pub(super) fn never_confirmed_changes(positions: &[(ConversationId, DevicePosition)]) -> bool {
    positions.iter().all(|(_, position)| position.confirmed_change == ChangeNumber(0))
}

impl DeliveryTracker {
    /// Records that the client did not ask for changes made before this connection opened.
    ///
    /// These old changes are still sent if the device has ever confirmed a change. They are also
    /// sent if a shard could not be read, because it is then unknown whether the device has
    /// confirmed one.
    pub(crate) fn skip_old_changes(&mut self) {
        self.skips_old_changes = true;
    }

    /// Undoes [`Self::skip_old_changes`]. This is for a device that has confirmed a change in the
    /// past, because such a device is still sent the changes made before the connection opened.
    pub(crate) fn keep_old_changes(&mut self) {
        self.skips_old_changes = false;
    }

    /// Moves `next_change` to the first change made since the connection opened.
    pub(super) fn skip_to_new_changes(&mut self, id: ConversationId) {
        let Some(state) = self.conversations.get_mut(&id) else { return };
        let first_new = state.last_change.next();
        let first_new =
            self.early_changes.get(&id).map_or(first_new, |early| first_new.min(*early));
        state.next_change = state.next_change.max(first_new);
        state.skipped_before = state.next_change;
    }

    /// Handles the hint for a new change.
    pub(crate) fn offer_change(&mut self, change: &Change) -> HintAction {
        let id = change.conversation;
        if !self.loaded {
            self.early_changes.entry(id).or_insert(change.number);
            return self.request_refresh(id);
        }
        let Some(state) = self.conversations.get_mut(&id) else { return HintAction::Refresh };
        state.last_change = state.last_change.max(change.number);
        state.last_seq = state.last_seq.max(change.after);
        // Correct a change that was wrongly skipped as old. All changes that were stored when the
        // positions were read count as old. But a change that arrives as a hint was made after the
        // connection opened. If it was among the skipped ones, move `next_change` back to it.
        if change.number < std::mem::take(&mut state.skipped_before) {
            state.next_change = change.number;
        }
        if change.number < state.next_change {
            return HintAction::Nothing;
        }
        let follows_unsent = change.number > state.next_change || change.after >= state.next;
        if follows_unsent || !self.caught_up || !state.trusts_hints {
            self.queue_read(id);
            self.queue_change_read(id);
            return HintAction::Nothing;
        }
        state.next_change = change.number.next();
        let hidden = change.kind.seq().is_some_and(|seq| seq < state.visible_from);
        if hidden { HintAction::Nothing } else { HintAction::Deliver }
    }

    /// Returns the next read of changes that is needed.
    pub(super) fn poll_change_read(&mut self) -> Option<PendingRead> {
        while let Some(id) = self.change_read_queue.pop_front() {
            let Some(state) = self.conversations.get_mut(&id) else { continue };
            state.change_queued = false;
            if state.must_skip() {
                return Some(PendingRead::Channels([id].into()));
            }
            if state.next > state.last_seq && state.next_change <= state.last_change {
                return Some(PendingRead::Changes(id, ChangeNumber(state.next_change.0 - 1)));
            }
        }
        None
    }

    /// Handles a page of changes and returns those to send. If `page` is `None`, the user may no
    /// longer read the conversation.
    pub(crate) fn accept_change_page(
        &mut self,
        id: ConversationId,
        page: Option<Vec<Change>>,
    ) -> Vec<Arc<Change>> {
        let Some(page) = page else {
            self.untrack(id);
            return Vec::new();
        };
        let Some(state) = self.conversations.get_mut(&id) else { return Vec::new() };
        if page.is_empty() {
            state.last_change = ChangeNumber(state.next_change.0 - 1);
        }
        let mut changes = Vec::with_capacity(page.len());
        for change in page {
            if change.number < state.next_change {
                continue;
            }
            if change.after >= state.next {
                // New messages precede this change and must be sent first.
                state.last_seq = state.last_seq.max(change.after);
                break;
            }
            state.next_change = change.number.next();
            if change.kind.seq().is_none_or(|seq| seq >= state.visible_from) {
                changes.push(Arc::new(change));
            }
        }
        self.queue_read(id);
        self.queue_change_read(id);
        changes
    }

    /// Queues a read of changes if some have not been sent yet, unless messages are missing too.
    /// Messages go first, and this function is called again once they have been sent.
    pub(super) fn queue_change_read(&mut self, id: ConversationId) {
        let Some(state) = self.conversations.get_mut(&id) else { return };
        let complete = state.next > state.last_seq;
        if complete && state.next_change <= state.last_change && !state.change_queued {
            state.change_queued = true;
            self.change_read_queue.push_back(id);
        }
    }
}
