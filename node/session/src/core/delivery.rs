//! The outbound half of a session: delivers messages in seq order, and reports the delivery status
//! of the user's own messages.
//!
//! The connection *tracks* a conversation once it has loaded the device's *position* in it, which
//! determines the messages that the device still needs.
//!
//! Status is derived from a conversation's watermarks: the seqs up to which all other members have
//! received and read it. A status must never move backwards, but a replica that lags could report
//! an older status than the client has already seen. So no status is sent until the conversation's
//! slot is *fresh*, which means that a read barrier on its shard has completed since the connection
//! opened.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use chat::{
    ChangeNumber, ConversationId, ConversationKind, DeviceId, Message, ReceiptWatermarks, Seq,
    Timestamp, UnreadableRanges, UserId,
};
use delivery::fanout::{CursorUpdate, Hint, MailboxLag};
use shard::read::history::SeqRanges;

use super::Session;
use crate::deliveries::{DeliveryBatch, DevicePosition, HintAction, StoredPage};
use crate::protocol::{Action, SessionOutput, StatusUpdate, Watermarks};
use crate::sends::PendingSends;

/// Maximum number of conversations that are not tracked yet, but for which other members' delivery
/// and read progress is buffered.
///
/// If there are more, the buffer is cleared and all positions are reloaded instead.
const EARLY_PROGRESS_MAX: usize = 256;
/// Most heads in one frame.
const HEADS_PER_FRAME: usize = 256;

impl Session {
    /// Handles the result of [`Action::LoadPositions`]. `fresh` holds the slots that were read
    /// linearizably.
    pub(crate) fn handle_positions(
        &mut self,
        positions: Vec<(ConversationId, DevicePosition)>,
        fresh: &BTreeSet<u16>,
    ) {
        self.handle_fresh(fresh);
        for conversation in self.deliveries.load_positions(positions) {
            self.actions.push_back(Action::RefreshPosition(conversation));
        }
        self.emit_heads();
        self.emit_caught_up();
    }

    /// Like [`Self::handle_positions`], but for a reload of only the conversations in `slots`. Also
    /// retries the reads in those slots that failed while their shard was unavailable.
    pub(crate) fn handle_slot_positions(
        &mut self,
        positions: Vec<(ConversationId, DevicePosition)>,
        fresh: &BTreeSet<u16>,
        slots: &[Range<u16>],
    ) {
        let is_affected = |id: &ConversationId| slots.iter().any(|it| it.contains(&id.slot()));
        self.handle_fresh(fresh);
        let unlisted = self.deliveries.load_positions(positions).into_iter();
        self.emit_heads();
        let unread = unlisted.chain(self.early_progress.keys().copied());
        self.actions.extend(unread.filter(is_affected).map(Action::RefreshPosition));
        let deferred = self.freshness.deferred_conversations();
        self.actions.extend(deferred.filter(is_affected).map(Action::ReadWatermarks));
        self.emit_caught_up();
    }

    /// Records that `slots` could not be read when a JSON client connected, at `opened_at`.
    ///
    /// A device is not sent the messages that it sent itself before it connected. To know which
    /// messages those are, the connection must read each conversation. For the conversations in
    /// `slots`, that read is postponed until the slots are readable again.
    pub(crate) fn record_unreadable(&mut self, slots: &BTreeSet<u16>, opened_at: Timestamp) {
        self.deliveries.record_unreadable(slots, opened_at);
    }

    /// Handles the failure of [`Action::ReadMessages`] because the shard is unavailable.
    pub(crate) fn handle_unavailable(&mut self, conversation: ConversationId) {
        self.deliveries.postpone(conversation);
        self.emit_caught_up();
    }

    /// Returns the conversations that this connection has a position in.
    pub(crate) fn tracked_conversations(&self) -> BTreeSet<ConversationId> {
        self.deliveries.tracked()
    }

    pub(crate) fn has_position(&self, conversation: ConversationId) -> bool {
        self.deliveries.kind(conversation).is_some()
    }

    /// Records that messages are sent together with their delivery status, as the JSON codec does.
    pub(crate) fn enable_inline_status(&mut self) {
        self.with_status = true;
    }

    /// Records that the connection does not track all of the user's conversations from the start.
    /// It begins to track each of the others when that conversation changes.
    ///
    /// This is the case if the connection has resumed from a token, or if the user's conversation
    /// list is long.
    pub(crate) fn track_lazily(&mut self) {
        self.tracks_lazily = true;
    }

    /// Records that the device has confirmed changes (such as edits) in the past. Such a device is
    /// also sent the changes that were made before this connection opened.
    pub(crate) fn keep_old_changes(&mut self) {
        self.deliveries.keep_old_changes();
    }

    /// Tells the client that it may have missed changes to the flags in its conversation list, such
    /// as pinned or muted.
    ///
    /// Older clients would not understand this notification. So it goes only to clients that accept
    /// conversation heads (a latest seq in place of the messages), which older clients do not.
    pub(crate) fn report_missed_flags(&mut self) {
        if self.identity().is_some() && self.deliveries.prefers_heads() {
            self.emit(SessionOutput::ListChanged(None));
        }
    }

    fn emit_heads(&mut self) {
        let heads = self.deliveries.take_heads();
        if self.identity().is_some() {
            heads
                .chunks(HEADS_PER_FRAME)
                .for_each(|it| self.emit(SessionOutput::Heads(it.to_vec())));
        }
    }

    /// Tells the client that its resume token turned out to be unusable for some or all of its
    /// conversations.
    pub(crate) fn handle_reset(&mut self) {
        if self.identity().is_some() {
            self.emit(SessionOutput::Resume { token: String::new(), reset: true });
        }
    }

    /// Sends the client a new resume token.
    pub(crate) fn handle_resume_token(&mut self, token: String) {
        if self.identity().is_some() {
            self.emit(SessionOutput::Resume { token, reset: false });
        }
    }

    /// Returns the conversations that have something left to deliver if the device reconnects, even
    /// if nothing new happens in them before that.
    ///
    /// Returns `None` if that cannot be determined yet.
    pub(crate) fn unconfirmed(&self) -> Option<BTreeSet<ConversationId>> {
        let mut unconfirmed = self.deliveries.unconfirmed()?;
        for action in &self.actions {
            match action {
                Action::LoadPositions => return None,
                Action::RefreshPosition(conversation) | Action::ReadWatermarks(conversation) => {
                    unconfirmed.insert(*conversation);
                }
                _ => {}
            }
        }
        unconfirmed.extend(
            self.early_progress.keys().copied().chain(self.freshness.deferred_conversations()),
        );
        Some(unconfirmed)
    }

    /// Whether a status update for the user's own messages is still waiting to be sent.
    pub(crate) fn has_unsent_status(&self) -> bool {
        let is_status = |action: &Action| {
            matches!(action, Action::ReadWatermarks(_) | Action::Emit(SessionOutput::Status(_)))
        };
        !self.early_progress.is_empty()
            || self.freshness.deferred_conversations().next().is_some()
            || self.actions.iter().any(is_status)
    }

    /// Returns the highest seq that this connection knows to exist in a conversation.
    pub(crate) fn last_seq(&self, conversation: ConversationId) -> Seq {
        self.deliveries.last_seq(conversation)
    }

    /// Returns whether the caller may suppress the hint (live notification) for one of the client's
    /// own messages. The message must have been sent and acknowledged on this connection.
    ///
    /// The hint may be suppressed if it has not arrived yet and would be redundant. In that case,
    /// this function records the hint as seen.
    pub(crate) fn try_skip_hint(&mut self, conversation: ConversationId, seq: Seq) -> bool {
        self.deliveries.try_skip_hint(conversation, seq)
    }

    /// Handles the result of [`Action::RefreshPosition`]. `None` means that the user is not a
    /// member.
    pub(crate) fn handle_position(
        &mut self,
        conversation: ConversationId,
        position: Option<DevicePosition>,
    ) {
        match &position {
            None => self.emit_left(conversation),
            // Tell the client about the empty group. This happens twice for a new group, because
            // its position is refreshed twice: when the group is created, and when it is added to
            // the user's conversation list. The second `NewGroup` frame ensures that the client
            // gets one after the list entry exists.
            Some(position) if is_empty_group(position) && self.identity().is_some() => {
                self.emit(SessionOutput::NewGroup(conversation));
            }
            Some(_) => {}
        }
        self.deliveries.update_position(conversation, position);
        self.emit_heads();
        self.report_early_progress(conversation);
        self.emit_caught_up();
    }

    /// Handles a fan-out hint for one of the user's conversations.
    pub(crate) fn handle_hint(&mut self, hint: Hint) {
        let Some(identity) = self.identity() else { return };
        let action = match &hint {
            Hint::Message(delivery) => {
                let message = delivery.message();
                let id = message.conversation;
                let seq = message.seq;
                let is_own_send = is_own(&self.sends, identity.device, message);
                // Decide whether to read the message from the replica instead of taking it from the
                // hint. The hint carries the message without any delivery status. If the user sent
                // the message from another connection, the client may already have seen a later
                // status elsewhere, so it needs the current status. That is unnecessary in a
                // channel, where the status never changes.
                let needs_status =
                    self.with_status && !is_own_send && message.sender == identity.user;
                if needs_status && !self.deliveries.is_channel(id) {
                    self.deliveries.offer_for_read(id, seq)
                } else {
                    self.deliveries.offer_message(id, seq, is_own_send)
                }
            }
            Hint::Cursor(moved) if moved.user == identity.user => {
                return self.report_own_read(moved.conversation, moved.read_on);
            }
            Hint::ChannelRead(marker) => {
                return self
                    .report_own_read(marker.conversation, Some((marker.device, marker.read)));
            }
            Hint::Cursor(moved) => {
                let user = identity.user.clone();
                return self.handle_progress(&user, moved);
            }
            Hint::Change(change) => self.deliveries.offer_change(change),
            Hint::Flags(flags) => return self.emit(SessionOutput::ListChanged(Some(**flags))),
            Hint::Private(conversation, change) => {
                self.emit(SessionOutput::EntryChanged(*conversation, *change));
                self.deliveries.marked_unread.remove(conversation);
                self.deliveries.marked_unread.extend(change.marked_unread.then_some(*conversation));
                // The user may have deleted the conversation's history for themselves. Refresh the
                // device's position, because it determines the first message and the first change
                // (such as an edit) that may be sent.
                self.deliveries.request_refresh(*conversation)
            }
            Hint::MembershipChanged(conversation) => {
                self.deliveries.start_channel_after(*conversation, Seq(0));
                self.deliveries.request_refresh(*conversation)
            }
            // Typing hints are handled by `handle_typing` instead, because they need the current
            // time.
            Hint::Typing(_) => HintAction::Nothing,
            Hint::Partial(partial) => {
                return self.emit(SessionOutput::Partial(Arc::clone(partial)));
            }
            Hint::Removed(conversation) => {
                // Send `Left` even if this connection does not track the conversation, because the
                // client may still know about it.
                if !self.deliveries.has_left(*conversation) {
                    self.emit(SessionOutput::Left(*conversation));
                }
                self.deliveries.untrack(*conversation);
                // A load of the device's positions may still be in progress, and may have read the
                // shard before the user was removed. Its result would then make the connection
                // track the conversation again. Request a refresh of the position, which finds that
                // the user is no longer a member and stops the tracking again.
                let action = self.deliveries.request_refresh(*conversation);
                self.emit_caught_up();
                action
            }
        };
        match (action, hint) {
            (HintAction::Deliver, Hint::Message(delivery)) => {
                self.emit(SessionOutput::Live(delivery))
            }
            (HintAction::Deliver, Hint::Change(change)) => {
                self.emit(SessionOutput::Changes(vec![change]))
            }
            (HintAction::Refresh, hint) => {
                let conversation =
                    hint.conversation().expect("only a hint about a conversation causes a refresh");
                self.actions.push_back(Action::RefreshPosition(conversation));
            }
            (HintAction::Deliver | HintAction::Nothing, _) => {}
        }
    }

    /// Tells the client how far the user has read the conversation, if the user read it on another
    /// device.
    fn report_own_read(&mut self, conversation: ConversationId, read_on: Option<(DeviceId, Seq)>) {
        let own_device = self.identity().map(|identity| identity.device);
        if let Some((_, seq)) = read_on.filter(|(device, _)| Some(*device) != own_device) {
            self.emit(SessionOutput::ReadElsewhere { conversation, seq });
        }
    }

    /// Recovers from dropped hints by reading the affected conversations from the shard.
    pub(crate) fn handle_lag(&mut self, lag: MailboxLag) {
        if self.identity().is_none() {
            return;
        }
        self.report_missed_flags();
        match lag {
            MailboxLag::All => self.actions.push_back(Action::LoadPositions),
            MailboxLag::Conversations(conversations) => {
                for conversation in conversations {
                    self.actions.push_back(Action::RefreshPosition(conversation));
                    if !self.deliveries.is_channel(conversation) {
                        self.actions.push_back(Action::ReadWatermarks(conversation));
                    }
                }
            }
        }
    }

    /// Handles the result of [`Action::ReadMessages`]. `None` means that the user may no longer
    /// read the conversation.
    pub(crate) fn handle_page(&mut self, conversation: ConversationId, page: Option<StoredPage>) {
        let Some(identity) = self.identity().cloned() else { return };
        if page.is_none() {
            self.emit_left(conversation);
        }
        let sends = &self.sends;
        let skip_own_until = self.deliveries.skip_own_until(conversation);
        let cutoff = self.deliveries.cutoff(conversation);
        let should_skip = |message: &Message| {
            let is_old = message.seq <= skip_own_until || cutoff.is_old_message(message);
            let sent_earlier = message.device == identity.device && is_old;
            sent_earlier || is_own(sends, identity.device, message)
        };
        // If messages are sent with their status, hold back the user's own messages until the slot
        // is fresh, which means that a read barrier has completed since the connection opened.
        // Before that, this replica may lag, and could report an older status than the client has
        // already received from another node.
        let may_lag = self.with_status && !self.freshness.is_fresh(conversation);
        let must_wait = |message: &Message| may_lag && message.sender == identity.user;
        if let Some(batch) = self.deliveries.accept_page(conversation, page, should_skip, must_wait)
        {
            let DeliveryBatch { kind, messages, patches, statuses, catching_up } = batch;
            self.emit(SessionOutput::Messages { kind, messages, patches, statuses, catching_up });
        }
        if self.deliveries.is_paused(conversation) {
            self.wait_until_fresh(conversation);
        }
        self.emit_caught_up();
    }

    /// Tells the client that the user is no longer a member, if this connection tracked the
    /// conversation.
    pub(super) fn emit_left(&mut self, conversation: ConversationId) {
        if self.deliveries.kind(conversation).is_some() {
            self.emit(SessionOutput::Left(conversation));
        }
    }

    /// Marks `slots` as fresh, which means that a read barrier on their shard has completed since
    /// the connection opened. Then continues the deliveries and status updates that were waiting
    /// for those slots.
    pub(crate) fn handle_fresh(&mut self, slots: &BTreeSet<u16>) {
        for conversation in self.freshness.mark_fresh(slots) {
            self.deliveries.unpause(conversation);
            if self.freshness.has_deferred(conversation) {
                self.request_watermarks(conversation);
            }
        }
    }

    /// Requests a read of the conversation's watermarks, which are then sent to the client.
    pub(crate) fn request_watermarks(&mut self, conversation: ConversationId) {
        self.actions.push_back(Action::ReadWatermarks(conversation));
    }

    /// Handles the result of [`Action::ReadWatermarks`].
    pub(crate) fn handle_watermarks(
        &mut self,
        conversation: ConversationId,
        watermarks: &ReceiptWatermarks,
    ) {
        let Some(user) = self.identity().map(|identity| identity.user.clone()) else { return };
        let unreadable = watermarks.unreadable(&user);
        let watermarks =
            Watermarks { delivered: watermarks.delivered(&user), read: watermarks.read(&user) };
        if self.ensure_fresh(conversation, &SeqRanges::default()) {
            let affected = self.freshness.take_deferred(conversation);
            self.emit_status(conversation, watermarks, unreadable, affected);
            self.deliveries.mark_watermarks_read(conversation);
        }
    }

    /// Reports to the client that other members have received or read the `affected` messages. It
    /// is used for progress about which this connection got no hint.
    pub(crate) fn handle_missed_progress(&mut self, id: ConversationId, affected: &SeqRanges) {
        if self.deliveries.is_channel(id) {
            return;
        }
        if self.deliveries.has_watermarks(id) {
            // The connection knows which watermarks it last sent, so `affected` is not needed.
            // Reading the current watermarks and comparing them shows what has changed.
            self.request_watermarks(id);
        } else if self.deliveries.kind(id).is_none() {
            self.buffer_early_progress(id, affected);
        } else if self.ensure_fresh(id, affected) {
            // Also report the progress that was held back earlier, either because the position in
            // the conversation was not loaded yet or because the status update was deferred.
            let mut all = self.early_progress.remove(&id).unwrap_or_default();
            all.insert_all(&self.freshness.take_deferred(id));
            all.insert_all(affected);
            self.emit_status(id, Watermarks::default(), UnreadableRanges::default(), all);
        }
    }

    /// Sends the current status of the `newest` messages, whether or not it has changed. It is used
    /// when the node does not know which status updates the client has missed.
    pub(crate) fn resend_status(&mut self, id: ConversationId, newest: SeqRanges) {
        if self.deliveries.kind(id).is_some() && self.ensure_fresh(id, &newest) {
            self.emit_status(id, Watermarks::default(), UnreadableRanges::default(), newest);
        }
    }

    /// Handles an advance of another member's delivered or read cursor. `user` is this connection's
    /// own user.
    fn handle_progress(&mut self, user: &UserId, progress: &CursorUpdate) {
        let id = progress.conversation;
        let watermarks = Watermarks {
            delivered: progress.watermarks.delivered(user),
            read: progress.watermarks.read(user),
        };
        let affected = progress.affected_ranges(user);
        if self.deliveries.kind(id).is_none() {
            self.buffer_early_progress(id, &affected);
        } else if self.deliveries.has_watermarks(id) {
            self.emit_status(id, watermarks, progress.watermarks.unreadable(user), affected);
        } else {
            self.report_after_watermarks_read(id, &affected);
        }
    }

    /// Buffers the `affected` messages, and reports their status once the watermarks have been read
    /// from the replica.
    ///
    /// The first hint about a conversation also has watermarks, but they cannot be trusted. That
    /// hint may have been queued before the slot became fresh, while the replica was still lagging.
    fn report_after_watermarks_read(&mut self, id: ConversationId, affected: &SeqRanges) {
        if !self.ensure_fresh(id, affected) {
            return;
        }
        let already_requested = self.freshness.has_deferred(id);
        self.freshness.defer(id, affected);
        if !already_requested {
            self.request_watermarks(id);
        }
    }

    /// Returns whether the conversation's slot is fresh, so that a status may be sent now.
    ///
    /// If it is not, the replica may lag. This function then buffers `affected`, starts waiting for
    /// the slot to become fresh, and returns `false`.
    fn ensure_fresh(&mut self, id: ConversationId, affected: &SeqRanges) -> bool {
        if self.freshness.is_fresh(id) {
            return true;
        }
        self.freshness.defer(id, affected);
        self.wait_until_fresh(id);
        false
    }

    fn wait_until_fresh(&mut self, id: ConversationId) {
        if !self.freshness.has_waiters(id.slot()) {
            self.actions.push_back(Action::ReadBarrier(id.slot()));
        }
        self.freshness.add_waiter(id);
    }

    /// Remembers that other members have received or read the `affected` messages, in a
    /// conversation whose position this connection has not loaded yet.
    ///
    /// For example, another member may read one of the user's messages while the connection is
    /// still opening. The hint about that arrives only once, so it must be kept until the position
    /// is loaded.
    fn buffer_early_progress(&mut self, id: ConversationId, affected: &SeqRanges) {
        if self.early_progress.len() == EARLY_PROGRESS_MAX && !self.early_progress.contains_key(&id)
        {
            self.early_progress.clear();
            return self.actions.push_back(Action::LoadPositions);
        }
        self.early_progress.entry(id).or_default().insert_all(affected);
        if self.deliveries.request_refresh(id) == HintAction::Refresh {
            self.actions.push_back(Action::RefreshPosition(id));
        }
    }

    /// Reports the progress that was buffered before the conversation's position was loaded.
    fn report_early_progress(&mut self, id: ConversationId) {
        let Some(affected) = self.early_progress.remove(&id) else { return };
        if self.identity().is_some() && self.deliveries.kind(id).is_some() {
            self.report_after_watermarks_read(id, &affected);
        }
    }

    /// Emits a status update if the receipt watermarks have risen above those that were last sent,
    /// or if `affected` is not empty.
    ///
    /// The messages between the old and the new watermarks are added to `affected`. That is skipped
    /// if the old watermarks were only taken from hints, and never read from the replica.
    pub(super) fn emit_status(
        &mut self,
        id: ConversationId,
        watermarks: Watermarks,
        unreadable: UnreadableRanges,
        mut affected: SeqRanges,
    ) {
        let had_watermarks = self.deliveries.has_watermarks(id);
        let before = self.deliveries.raise_watermarks(id, watermarks, unreadable);
        let current = self.deliveries.watermarks(id);
        if let Some(before) = before.filter(|_| had_watermarks) {
            affected.insert(before.delivered, current.delivered);
            affected.insert(before.read, current.read);
        }
        let watermarks_moved = before.is_some();
        let (Some(kind), Some(identity)) = (self.deliveries.kind(id), self.identity()) else {
            return;
        };
        planted::bug!(ReceiptNotSent => return);
        if watermarks_moved || !affected.is_empty() {
            let user = identity.user.clone();
            let kind = Arc::clone(kind);
            let update = StatusUpdate {
                user,
                conversation: id,
                kind,
                watermarks: current,
                unreadable: self.deliveries.unreadable_ranges(id),
                watermarks_moved,
                is_current: had_watermarks,
                affected,
            };
            self.emit(SessionOutput::Status(update));
        }
    }

    pub(super) fn emit_caught_up(&mut self) {
        if self.identity().is_some() && self.deliveries.take_caught_up() {
            self.emit(SessionOutput::CaughtUp);
        }
    }
}

/// Returns whether the conversation is a group without any messages or changes.
///
/// The client must be told of such a group explicitly, because there is no message, change or
/// channel head from which it would learn of it.
fn is_empty_group(position: &DevicePosition) -> bool {
    let is_group = matches!(*position.kind, ConversationKind::Group { .. });
    let is_empty = position.last == Seq(0) && position.last_change == ChangeNumber(0);
    is_group && is_empty && !position.is_channel
}

/// Whether this connection sent `message` and has no definite outcome for it yet.
fn is_own(sends: &PendingSends, device: DeviceId, message: &Message) -> bool {
    message.device == device && sends.is_unresolved(message.conversation, &message.message_id)
}
