//! Supplies what a connection delivers: fan-out hints, reads from the local replica, and resume
//! tokens, which let the device's next connection continue where this one is.
//!
//! Missed messages and changes are read from the replica by number, and a binary status frame
//! carries absolute floors (how far all members have received and read). JSON has one item for each
//! message whose status changed, so missed updates are recovered from the node's record of recent
//! changes. If that is incomplete, the client gets the current status of a
//! [selection](crate::session::status_resend) of its messages.
//!
//! A hint is a best-effort notification of something that this node has just applied.

use std::sync::Arc;
use std::time::Duration;

use chat::{ChangeNumber, ConversationId, Seq};
use futures::FutureExt as _;
use tokio::time::Instant;

use super::{Completion, Driver};
use crate::delivery::fanout::{Hint, Mailbox, MailboxLag, TypingEvent};
use crate::delivery::resume::{AppliedIndexes, ResumeToken};
use crate::runtime::stats;
use crate::session::deliveries::StoredPage;
use crate::session::protocol::{SessionOutput, Ticket};
use crate::session::setup::{self, LoadMode, LoadedPositions};
use crate::session::status_resend::{self, NewestConfirmed};
use crate::shard::history::{self, Direction, HistoryQuery, MessageRange};
use crate::shard::trace::Stage;

/// Messages or changes per read while filling a gap. Enough for a page of small ones, without too
/// many bytes of large ones.
const READ_PAGE_SIZE: usize = 64;
/// How often a client that asked for resume tokens gets a new one. A minute-old token is nearly as
/// good as a new one, and each costs a sleeping device one frame.
const RESUME_TOKEN_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum age, in microseconds, of a stored message whose delivery is traced. A later read is not
/// part of the message's delivery path and would evict newer trace entries.
const TRACE_AGE_MAX_US: u64 = 10_000_000;

impl Driver {
    pub(super) fn emit(&mut self, output: SessionOutput) {
        match &output {
            SessionOutput::Live(delivery) => {
                stats::MESSAGES_DELIVERED.increment(1);
                let (id, now_us) = (delivery.message().canonical_id(), self.context.clock.now_us());
                self.context.trace.record(id, Stage::Delivered, now_us);
            }
            SessionOutput::CaughtUp => {
                self.start_resume_tokens();
                self.resend_newest_status();
            }
            SessionOutput::Messages { messages, .. } => {
                stats::MESSAGES_DELIVERED.increment(messages.len() as u64);
                let now_us = self.context.clock.now_us();
                let since = now_us.saturating_sub(TRACE_AGE_MAX_US);
                let recent = messages.iter().filter(|message| message.at.0 * 1000 >= since);
                for message in recent {
                    self.context.trace.record(message.canonical_id(), Stage::Delivered, now_us);
                }
            }
            _ => {}
        }
        self.codec.encode(output, &mut self.out);
    }

    pub(super) fn start_loading_positions(&mut self) {
        let identity =
            self.identity.clone().expect("only an authenticated session loads positions");
        let is_reload = self.positions_loaded || self.loads_in_flight > 0;
        self.loads_in_flight += 1;
        // Clone `initial_heads`: a second load may overtake the first.
        let (resume_from, initial_heads) = (self.resume_from.take(), self.initial_heads.clone());
        let (context, device) = (Arc::clone(&self.context), identity.clone());
        let status_sent_through = (!self.binary).then(|| self.status_sent_through.clone());
        self.background.push(Box::pin(async move {
            // A reload follows dropped hints, and the end of the session may have been among them.
            let ended = if is_reload { setup::end_reason(&context, &device).await } else { None };
            if let Some(reason) = ended {
                return Completion::SessionEnded(reason);
            }
            let load = async {
                let (shared, identity) = (Arc::clone(&context), device.clone());
                let loaded =
                    setup::load_positions(shared, identity, resume_from, initial_heads).await?;
                // The conversations in which a JSON client may have missed unknown status updates.
                let is_new = !is_reload && matches!(loaded.mode, LoadMode::Full | LoadMode::Reset);
                let mut unknown = loaded.recent.clone();
                unknown.retain(|id| {
                    let is_tracked = |since| context.recent_activity.covers(since, id.slot());
                    status_sent_through.as_ref().is_some_and(|since| is_new || !is_tracked(since))
                });
                let confirmed =
                    status_resend::find_newest_confirmed(&*context.replica, &device, &unknown);
                Ok((loaded, confirmed.await?))
            };
            Completion::PositionsLoaded(load.await)
        }));
        let presence = self.context.presence.clone();
        self.background.push(Box::pin(async move {
            presence.record_connected(&identity).await;
            Completion::Nothing
        }));
    }

    /// Handles the result of the initial position load, or of a reload.
    pub(super) fn handle_positions_loaded(
        &mut self,
        loaded: LoadedPositions,
        mut confirmed: NewestConfirmed,
    ) {
        let LoadedPositions { fresh, positions, recent, mode } = loaded;
        self.loads_in_flight -= 1;
        self.initial_heads = None;
        match mode {
            LoadMode::Resumed => self.session.handle_resumed(),
            LoadMode::PartlyResumed => {
                self.session.handle_resumed();
                // Only JSON promises each missed status update, and some are no longer known.
                if !self.binary {
                    self.session.handle_reset();
                }
            }
            LoadMode::Reset => self.session.handle_reset(),
            LoadMode::Full => {}
        }
        // A reload means that updates were missed, and a resumed connection may have missed some.
        let is_reload = std::mem::replace(&mut self.positions_loaded, true);
        let mut missed: Vec<ConversationId> = Vec::new();
        match is_reload || matches!(mode, LoadMode::Resumed | LoadMode::PartlyResumed) {
            _ if self.binary => {}
            true => missed.extend(positions.iter().map(|(id, _)| *id)),
            false => {
                let last = positions.iter().map(|(id, position)| (*id, position.last));
                self.status_to_resend =
                    status_resend::messages_to_report(last, std::mem::take(&mut confirmed));
            }
        }
        self.session.handle_positions(positions, &fresh);
        self.recover_missed_status(&missed, confirmed);
        // JSON reports status only when it changes. It has no frame for a conversation's floors.
        if self.binary || is_reload {
            recent.into_iter().for_each(|id| self.session.request_floors(id));
        }
    }

    /// Sends the current status of the newest messages, if required. Called when the client has
    /// caught up.
    fn resend_newest_status(&mut self) {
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
                self.recover_missed_status(&lagging, NewestConfirmed::new());
            }
            self.session.handle_lag(lag);
        }
        if let Some(reason) = self.mailbox.as_ref().and_then(Mailbox::end_reason) {
            self.session.handle_session_ended(reason);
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
    fn drain_mailbox(&mut self) -> AppliedIndexes {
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
    fn recover_missed_status(
        &mut self,
        conversations: &[ConversationId],
        confirmed: NewestConfirmed,
    ) {
        let Some(identity) = self.identity.clone().filter(|_| !conversations.is_empty()) else {
            return;
        };
        let applied = self.drain_mailbox();
        let mut missed = self.context.recent_activity.cursor_changes(
            conversations,
            &identity.user,
            (&self.status_sent_through, &applied),
        );
        // The record of a shard may be incomplete, for example after this node installed a snapshot.
        let (recent, since) = (&self.context.recent_activity, &self.status_sent_through);
        let untracked = conversations.iter().filter(|id| !recent.covers(since, id.slot()));
        let last = untracked.map(|id| (*id, self.session.last_seq(*id)));
        missed.extend(status_resend::messages_to_report(last, confirmed));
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

    pub(super) fn read_messages(&mut self, id: ConversationId, after: Seq) {
        let _span = tracing::debug_span!("deliver").entered();
        let Some(identity) = &self.identity else { return };
        let read = || {
            // Membership is checked at read time: a removed user gets nothing, and a rejoined one
            // gets nothing from the time in between.
            let Some(head) = self.context.replica.head(id)? else { return Ok(None) };
            let Some(member) = self.context.replica.member(id, &identity.user)? else {
                return Ok(None);
            };
            let last_hidden = Seq(history::visible_from(&head, &member).0 - 1);
            let direction = Direction::OldestFirst;
            let (after, before) = (after.max(last_hidden), Some(head.last_seq.next()));
            let span = MessageRange { after, before, limit: READ_PAGE_SIZE, direction };
            let messages = self.context.replica.messages(id, span)?;
            let overlays = history::overlays(&*self.context.replica, id, &head, &messages)?;
            Ok(Some(StoredPage { messages, overlays, visible_from: last_hidden.next() }))
        };
        match read() {
            Ok(page) => self.session.handle_page(id, page),
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    /// Reads a page of history on the background runtime, so that a client that pages through
    /// history does not delay messages.
    pub(super) fn read_history(&mut self, ticket: Ticket, query: HistoryQuery) {
        let (context, identity) = (Arc::clone(&self.context), self.identity.clone());
        let background = context.background.clone();
        let page = async move {
            let identity = identity.expect("only an authenticated session reads history");
            // A partitioned node gets no event when the user signs out, so check explicitly.
            context.authenticator.check_request_session(&identity).await?;
            context.history.page(&identity.user, &query).await
        };
        self.background
            .push(Box::pin(async move { Completion::History(ticket, background.run(page).await) }));
    }

    pub(super) fn read_changes(&mut self, id: ConversationId, after: ChangeNumber) {
        let Some(identity) = &self.identity else { return };
        let replica = &*self.context.replica;
        let read = || {
            let Some(head) = replica.head(id)? else { return Ok(None) };
            let Some(member) = replica.member(id, &identity.user)? else { return Ok(None) };
            let last_hidden =
                history::changes_visible_from(&head.kind, &member).0.saturating_sub(1);
            let after = after.max(ChangeNumber(last_hidden));
            let mut changes = replica.changes(id, after, READ_PAGE_SIZE)?;
            changes.retain(|change| change.number <= head.last_change);
            Ok(Some(changes))
        };
        match read() {
            Ok(page) => self.session.handle_changes(id, page),
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    /// Sends a typing indicator to the conversation's members on all nodes. Ignored if the user is
    /// not a member.
    pub(super) fn broadcast_typing(&mut self, typing: TypingEvent) {
        match self.context.replica.member(typing.conversation, &typing.user) {
            Ok(Some(_)) => {
                self.context.typing.notify(&typing);
                let broadcast = self.context.other_nodes.broadcast_typing(&typing);
                self.background.push(broadcast.map(|()| Completion::Nothing).boxed());
            }
            Ok(None) => {}
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    pub(super) fn refresh_position(&mut self, id: ConversationId) {
        let Some(identity) = &self.identity else { return };
        match setup::read_position(&*self.context.replica, identity, id) {
            Ok(position) => self.session.handle_position(id, position),
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    pub(super) fn read_floors(&mut self, id: ConversationId) {
        match self.context.replica.view(id, &[]) {
            Ok(Some(view)) => self.session.handle_floors(id, &view.floors()),
            Ok(None) => {}
            Err(error) => self.fail_on_store_error(&error),
        }
    }

    /// Returns a resume token for the current state, or `None` if that state cannot be determined
    /// yet or the token would be too long. An earlier token remains valid in that case.
    pub(super) fn resume_token(&mut self) -> Option<String> {
        let identity = self.identity.clone()?;
        let mut applied = self.drain_mailbox();
        self.handle_hints();
        let unconfirmed = self.session.unconfirmed().filter(|_| self.loads_in_flight == 0)?;
        if !self.binary {
            // The next connection reports status changes since the token, so the token must not be
            // ahead of any unsent update.
            self.hints_taken_through = Some(applied);
            self.advance_status_sent();
            applied = self.status_sent_through.clone();
        }
        ResumeToken { indexes: applied, unacked: Some(unconfirmed) }
            .encode(&identity, &self.context.tokens)
    }

    /// Schedules the first resume token. Called when the connection has caught up.
    fn start_resume_tokens(&mut self) {
        if self.wants_resume_tokens {
            self.next_resume_token_at = Some(Instant::now());
        }
    }

    pub(super) fn send_resume_token_if_due(&mut self) {
        let now = Instant::now();
        if self.next_resume_token_at.is_some_and(|at| at <= now) {
            self.next_resume_token_at = Some(now + RESUME_TOKEN_INTERVAL);
            if let Some(token) = self.resume_token() {
                self.session.handle_resume_token(token);
            }
        }
    }
}
