//! Passes fan-out hints to the session, and recovers missed status updates from the node's record
//! of recent changes.
//!
//! Only JSON clients need that recovery. Missed messages and changes are read from the replica by
//! number, and a binary status frame carries absolute floors. JSON has one item for each message
//! whose status changed, so the node must know since when the client has missed updates. If it does
//! not, it sends the current status of the newest messages.

use chat::{ConversationId, Seq};
use tokio::time::Instant;

use super::Driver;
use crate::delivery::fanout::{Hint, Mailbox, MailboxLag};
use crate::delivery::resume::AppliedIndexes;
use crate::session::setup::{LoadMode, LoadedPositions, RECENT_CONVERSATIONS_MAX};
use crate::shard::history::SeqRanges;

/// Limits on the messages whose status is resent to a client without a usable resume token: per
/// conversation, and in total. The status of older ones is available from history.
const RESEND_PER_CONVERSATION_MAX: u64 = 64;
const RESEND_TOTAL_MAX: u64 = 256;

impl Driver {
    /// Handles the result of the initial position load, or of a reload.
    pub(super) fn handle_positions_loaded(&mut self, loaded: LoadedPositions) {
        let LoadedPositions { fresh, positions, recent, mode } = loaded;
        self.loads_in_flight -= 1;
        self.initial_heads = None;
        match mode {
            LoadMode::Resumed => self.session.handle_resumed(),
            LoadMode::Reset => self.session.handle_reset(),
            LoadMode::Full => {}
        }
        // A reload means that updates were missed, and a resumed connection may have missed some.
        let is_reload = std::mem::replace(&mut self.positions_loaded, true);
        let mut missed: Vec<ConversationId> = Vec::new();
        match is_reload || mode == LoadMode::Resumed {
            _ if self.binary => {}
            true => missed.extend(positions.iter().map(|(id, _)| *id)),
            false => {
                let last = positions.iter().map(|(id, position)| (*id, position.last));
                self.status_to_resend = newest_messages(last);
            }
        }
        self.session.handle_positions(positions, &fresh);
        self.recover_missed_status(&missed);
        // JSON reports status only when it changes. It has no frame for a conversation's floors.
        if self.binary || is_reload {
            recent.into_iter().for_each(|id| self.session.request_floors(id));
        }
    }

    /// Sends the current status of the newest messages, if required. Called when the client has
    /// caught up.
    pub(super) fn resend_newest_status(&mut self) {
        if self.status_to_resend.is_empty() {
            return;
        }
        // Take pending hints first, so that recent progress is included and sent only once.
        self.drain_mailbox();
        self.handle_hints();
        for (id, newest) in std::mem::take(&mut self.status_to_resend) {
            self.session.resend_status(id, newest);
        }
    }

    /// Passes the received hints to the session, and recovers from any that the full mailbox
    /// dropped.
    pub(super) fn handle_hints(&mut self) {
        self.forward_hints();
        if let Some(lag) = self.mailbox.as_ref().and_then(Mailbox::take_lag) {
            if let (MailboxLag::Conversations(lagging), false) = (&lag, self.binary) {
                let lagging: Vec<ConversationId> = lagging.iter().copied().collect();
                self.recover_missed_status(&lagging);
            }
            self.session.handle_lag(lag);
        }
        if self.mailbox.as_ref().is_some_and(Mailbox::is_ended) {
            self.session.handle_session_ended();
        }
    }

    fn forward_hints(&mut self) {
        for hint in self.hints.drain(..) {
            match hint {
                Hint::Typing(typing) => self.session.handle_typing(Instant::now(), &typing),
                hint => self.session.handle_hint(hint),
            }
        }
    }

    /// Passes all hints in the mailbox to the session. Returns the applied indexes up to which
    /// every hint has now been taken.
    pub(super) fn drain_mailbox(&mut self) -> AppliedIndexes {
        let applied = self.context.recent_activity.applied_indexes();
        // Every hint up to `applied` was posted before this point.
        if let Some(mailbox) = &self.mailbox {
            mailbox.take_all(&mut self.hints);
        }
        self.forward_hints();
        applied
    }

    /// Sets the point from which a JSON client must be sent status updates: that of its resume
    /// token, or else now.
    pub(super) fn init_status_tracking(&mut self) {
        if !self.binary {
            self.session.enable_inline_status();
            let resume_from =
                self.resume_from.as_ref().map(|resume_from| resume_from.indexes.clone());
            self.status_sent_through =
                resume_from.unwrap_or_else(|| self.context.recent_activity.applied_indexes());
        }
    }

    /// Sends the status updates in `conversations` for which this connection got no hint.
    ///
    /// The mailbox is drained first, so that no update is sent twice and no message is reported as
    /// read before it is reported as delivered.
    fn recover_missed_status(&mut self, conversations: &[ConversationId]) {
        let Some(identity) = self.identity.clone().filter(|_| !conversations.is_empty()) else {
            return;
        };
        let applied = self.drain_mailbox();
        let mut missed = self.context.recent_activity.cursor_changes(
            conversations,
            &identity.user,
            (&self.status_sent_through, &applied),
        );
        if !self.context.recent_activity.covers(&self.status_sent_through) {
            // The record is incomplete, for example because this node installed a snapshot.
            missed.extend(newest_messages(
                conversations.iter().map(|id| (*id, self.session.last_seq(*id))),
            ));
        }
        for (id, affected) in missed {
            self.session.handle_missed_progress(id, &affected);
        }
    }

    /// Advances `status_sent_through` once no status update is waiting to be sent.
    pub(super) fn advance_status_sent(&mut self) {
        let all_sent = || !self.session.has_unsent_status() && !self.codec.has_pending();
        if let Some(applied) = self.hints_taken_through.take_if(|_| all_sent()) {
            self.status_sent_through = applied;
        }
    }
}

/// Returns the seq ranges of the newest messages, given the last seq of each conversation, most
/// recent conversation first.
fn newest_messages(
    conversations: impl Iterator<Item = (ConversationId, Seq)>,
) -> Vec<(ConversationId, SeqRanges)> {
    let mut remaining = RESEND_TOTAL_MAX;
    let mut ranges = Vec::new();
    for (id, last) in conversations.take(RECENT_CONVERSATIONS_MAX) {
        let count = last.0.min(RESEND_PER_CONVERSATION_MAX).min(remaining);
        if count > 0 {
            let mut newest = SeqRanges::default();
            newest.insert(Seq(last.0 - count), last);
            ranges.push((id, newest));
        }
        remaining -= count;
    }
    ranges
}
