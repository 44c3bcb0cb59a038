//! Passes hints (notifications of what the shards have applied) and the device's positions in its
//! conversations to the session. Also issues resume tokens.
//!
//! A resume token lets the device's next connection continue where this one left off.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use auth::problems::memory_exhausted;
use chat::ConversationId;
use delivery::fanout::{Hint, Mailbox, MailboxLag};
use delivery::resume::{AppliedIndexes, ResumeToken};
use runtime::cost::paced_timeout;
use runtime::stats;
use shard::read::history::HistoryQuery;
use shard::read::query::Recency;
use shard::trace::Stage;
use tokio::time::Instant;

use super::{Completion, Driver};
use crate::protocol::{SessionOutput, Ticket};
use crate::reads::batch::READ_TIMEOUT;
use crate::setup::{self, LoadMode, LoadedPositions, ReloadScope};
use crate::status_resend::{self, NewestConfirmed, ReadNewestConfirmed};

/// How often a client that asked for resume tokens gets a new one.
///
/// Once a minute is enough, because a minute-old token is nearly as good as a new one. Each token
/// also costs a frame, which a sleeping device has to receive.
const RESUME_TOKEN_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum age, in microseconds, of a stored message whose delivery is traced.
///
/// If a message is read from the shard later than this, the read is no longer part of its original
/// delivery. Tracing it would only evict newer trace entries.
const TRACE_AGE_MAX_US: u64 = 10_000_000;

impl Driver {
    pub(super) fn emit(&mut self, output: SessionOutput) {
        match &output {
            SessionOutput::Live(delivery) => {
                stats::MESSAGES_DELIVERED.increment(1);
                let id = delivery.message().canonical_id();
                let now_us = self.context.clock.now_us();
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

    /// Starts loading the positions in all conversations, or in those of `scope`.
    pub(super) fn start_loading_positions(&mut self, scope: Option<ReloadScope>) {
        let identity =
            self.identity.clone().expect("only an authenticated session loads positions");
        let is_reload = self.positions_loaded || self.loads_in_flight > 0;
        self.loads_in_flight += 1;
        // Clone `initial_heads` instead of taking it. A second load may start and finish before
        // this one, and it would need `initial_heads` too.
        let initial_heads = self.initial_heads.clone();
        let recency = self.first_load.take().unwrap_or_else(|| Recency::Linearizable.pinned());
        let mut resume_from = self.resume_from.take().map(|token| *token);
        let needs_heads =
            |token: &mut ResumeToken| token.has_heads && !self.session.prefers_heads();
        if resume_from.take_if(needs_heads).is_some() {
            self.session.handle_reset();
        }
        let context = Arc::clone(&self.context);
        let status_sent_through = (!self.binary).then(|| self.status_sent_through.clone());
        self.background.push(Box::pin(async move {
            // On a reload, check whether the device's session has ended. A reload happens after
            // events were missed, and one of those events may have ended the session.
            //
            // The check reads the user's shard. If only the events of other shards were missed, the
            // check has a timeout, so that a slow user's shard cannot hold up the reload for long.
            let check = setup::end_reason(&context, &identity);
            let ended = match &scope {
                _ if !is_reload => None,
                Some(ReloadScope { tracked: None, .. }) => {
                    paced_timeout(READ_TIMEOUT, check).await.ok().flatten()
                }
                _ => check.await,
            };
            if let Some(reason) = ended {
                return Completion::SessionEnded(reason);
            }
            let load = async {
                let shared = Arc::clone(&context);
                let device = identity.clone();
                let mut loaded = match &scope {
                    Some(scope) => {
                        setup::reload_positions(shared, device, scope, initial_heads).await?
                    }
                    None => {
                        setup::load_positions(shared, device, recency, resume_from, initial_heads)
                            .await?
                    }
                };
                let Some(mut since) = status_sent_through else {
                    return Ok((loaded, NewestConfirmed::new()));
                };
                // `since` holds the log indexes up to which this JSON client has been sent every
                // status update. If the client has not resumed from a token, the node cannot know
                // which updates it has missed, so clear `since`.
                if !is_reload && matches!(loaded.mode, LoadMode::Full | LoadMode::Reset) {
                    since.clear();
                }
                let read =
                    ReadNewestConfirmed { identity: identity.clone(), since: Arc::new(since) };
                let (confirmed, unavailable) =
                    status_resend::find_newest_confirmed(&context, &read, &loaded.recent).await?;
                loaded.unavailable.extend(unavailable);
                Ok((loaded, confirmed))
            };
            let loaded = load.await;
            Completion::PositionsLoaded(loaded, scope.map(|scope| scope.slots))
        }));
    }

    /// Reloads the conversations in the slots whose events this session has missed. Does nothing
    /// while another load is in flight. The mailbox keeps collecting such slots until a later call.
    pub(super) fn reload_lagging_slots(&mut self) {
        let (Some(mailbox), Some(identity)) = (&self.mailbox, &self.identity) else { return };
        if !self.positions_loaded || self.loads_in_flight > 0 {
            return;
        }
        let slots = mailbox.take_lagging_slots();
        if !slots.is_empty() {
            let has_user = slots.iter().any(|slots| slots.contains(&identity.user.slot()));
            if has_user {
                self.session.report_missed_flags();
            }
            let tracked = has_user.then(|| self.session.tracked_conversations());
            self.start_loading_positions(Some(ReloadScope { slots, tracked }));
        }
    }

    pub(super) fn record_connected(&mut self) {
        let Some(identity) = self.identity.clone() else { return };
        let presence = self.context.presence.clone();
        self.background.push(Box::pin(async move {
            presence.record_connected(&identity).await;
            Completion::Nothing
        }));
    }

    /// Handles the result of loading the device's positions in its conversations. The load is
    /// either the initial one or a reload. `slots` is set if a reload was limited to those slots.
    pub(super) fn handle_positions_loaded(
        &mut self,
        loaded: LoadedPositions,
        mut confirmed: NewestConfirmed,
        slots: Option<&[Range<u16>]>,
    ) {
        let LoadedPositions { fresh, unavailable, positions, channels, recent, mode, .. } = loaded;
        self.loads_in_flight -= 1;
        let ids = positions.iter().map(|(id, _)| id).chain(&channels);
        self.context.remote_events.expedite(ids.map(ConversationId::slot));
        if !loaded.is_whole_list {
            self.session.track_lazily();
        }
        if loaded.confirms_changes {
            self.session.keep_old_changes();
        }
        for id in channels {
            self.session.request_channel_check(id);
            if let Some(head) = self.initial_heads.as_ref().and_then(|heads| heads.get(&id)) {
                self.session.start_channel_after(id, *head);
            }
        }
        for slots in self.context.router.group_by_shard(Vec::from_iter(&unavailable), |slot| **slot)
        {
            self.mark_unavailable(*slots[0]);
        }
        if self.unavailable.is_none() {
            self.initial_heads = None;
        }
        match mode {
            LoadMode::Resumed => self.session.track_lazily(),
            LoadMode::PartlyResumed => {
                self.session.track_lazily();
                // The node no longer knows some of the status updates that the client has missed.
                // The JSON protocol promises to report all of them, so a JSON client must be told
                // that its resume token was not fully usable. The binary protocol makes no such
                // promise.
                if !self.binary {
                    self.session.handle_reset();
                }
            }
            LoadMode::Reset => self.session.handle_reset(),
            LoadMode::Full => {}
        }
        // A JSON client must be sent the status updates that it missed. It has certainly missed
        // some if this is a reload, and may have missed some if the connection was resumed from a
        // token.
        let is_reload = std::mem::replace(&mut self.positions_loaded, true);
        if !is_reload && !self.binary {
            self.session.record_unreadable(&unavailable, self.opened_at);
        }
        let mut missed: Vec<ConversationId> = Vec::new();
        if !self.binary {
            if is_reload || matches!(mode, LoadMode::Resumed | LoadMode::PartlyResumed) {
                missed.extend(positions.iter().map(|(id, _)| *id));
            } else {
                let last = positions.iter().map(|(id, position)| (*id, position.last));
                self.status_to_resend =
                    status_resend::messages_to_report(last, std::mem::take(&mut confirmed));
                // If some shards were unavailable, clear the record of how far the client has been
                // sent status updates. When those shards are reloaded later, the status of their
                // newest messages is then reported too.
                if !unavailable.is_empty() {
                    self.status_sent_through.clear();
                }
            }
        }
        match slots {
            Some(slots) => self.session.handle_slot_positions(positions, &fresh, slots),
            None => self.session.handle_positions(positions, &fresh),
        }
        self.note_missed_status(missed, confirmed);
        // Read the watermarks of the recently active conversations.
        //
        // A binary client is always sent the current watermarks. The JSON protocol has no frame for
        // watermarks, and reports a message's status only when it changes. For a JSON client, the
        // watermarks are therefore read only after a reload.
        if self.binary || is_reload {
            recent.into_iter().for_each(|id| self.session.request_watermarks(id));
        }
        self.reload_lagging_slots();
    }

    /// Sends the current delivery status of the messages in `status_to_resend`, if there are any.
    /// Called when the client has caught up.
    fn resend_newest_status(&mut self) {
        if self.status_to_resend.is_empty() {
            return;
        }
        // Handle the pending hints first. The statuses then include the latest deliveries and
        // reads, and those are not reported a second time.
        self.drain_mailbox();
        self.handle_hints();
        for (id, newest) in std::mem::take(&mut self.status_to_resend) {
            self.session.resend_status(id, newest);
        }
    }

    /// Passes the received hints to the session, and recovers from any that were dropped or
    /// missed.
    pub(super) fn handle_hints(&mut self) {
        self.forward_hints();
        if let Some(lag) = self.mailbox.as_ref().and_then(Mailbox::take_lag) {
            if let (MailboxLag::Conversations(lagging), false) = (&lag, self.binary) {
                self.note_missed_status(lagging.iter().copied().collect(), NewestConfirmed::new());
            }
            self.session.handle_lag(lag);
        }
        self.reload_lagging_slots();
        match self.mailbox.as_ref().and_then(Mailbox::end_reason) {
            // This node cannot tell whether the device's session has ended, so the client must
            // reconnect to another node.
            Some(proto::ProblemCode::Unavailable) => {
                self.background.push(Box::pin(std::future::ready(Completion::Stop)));
            }
            Some(proto::ProblemCode::Suspended) => self.may_be_suspended = true,
            Some(reason) => self.session.handle_session_ended(reason),
            None => {}
        }
    }

    /// Closes the connection after a suspension event, unless the suspension has been lifted.
    ///
    /// A node that lags can get the event after the user was reinstated and has connected again.
    /// The driver waits for the check, so that a user who is still suspended can neither send nor
    /// receive anything more in the meantime.
    pub(super) async fn check_suspension(&mut self) {
        let (Some(mailbox), Some(identity)) = (&self.mailbox, &self.identity) else { return };
        // Clear the mailbox's record of the suspension first, and then read the user's state. If
        // the user is suspended again just after the read, the mailbox then reports that new
        // suspension.
        mailbox.clear_suspension();
        if let Some(reason) = setup::end_reason_after_suspension(&self.context, identity).await {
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
    pub(super) fn drain_mailbox(&mut self) -> AppliedIndexes {
        let applied = self.context.checkpoints();
        // Read `applied` first, and empty the mailbox afterwards. Every hint up to `applied` was
        // posted before `applied` was read, so this order is sure to take all of them.
        if let Some(mailbox) = &self.mailbox {
            mailbox.take_all(&mut self.hints);
        }
        self.forward_hints();
        applied
    }

    /// Turns on updates of delivery and read status for a JSON client. In each shard, they start
    /// after the log index in the client's resume token, or after the current index if it has no
    /// token.
    pub(super) fn init_status_tracking(&mut self) {
        if !self.binary {
            self.session.enable_inline_status();
            let resume_from =
                self.resume_from.as_ref().map(|resume_from| resume_from.indexes.clone());
            self.status_sent_through = resume_from.unwrap_or_else(|| self.context.checkpoints());
        }
    }

    /// Advances `status_sent_through` once no status update is waiting to be sent.
    pub(super) fn advance_status_sent(&mut self) {
        let is_reading =
            self.missed_status.is_some() || self.unavailable.is_some() || self.loads_in_flight > 0;
        let all_sent =
            || !is_reading && !self.session.has_unsent_status() && !self.codec.has_pending();
        if let Some(applied) = self.hints_taken_through.take_if(|_| all_sent()) {
            self.status_sent_through = applied;
        }
    }

    /// Reads a page of history on the background runtime, so that a client that pages through
    /// history does not delay messages.
    pub(super) fn read_history(&mut self, ticket: Ticket, query: HistoryQuery) {
        let mut memory = self.memory.reservation();
        if !memory.try_resize(query.bytes_max) {
            return self.session.handle_history(ticket, Err(memory_exhausted()));
        }
        let context = Arc::clone(&self.context);
        let identity = self.identity.clone();
        let background = context.background.clone();
        let page = async move {
            let identity = identity.expect("only an authenticated session reads history");
            // Check explicitly that the device's session is still active. If this node is
            // partitioned, it gets no event when the user signs out.
            context.authenticator.check_request_session(&identity).await?;
            context.history.page(&identity.user, &query).await
        };
        self.background.push(Box::pin(async move {
            Completion::History(ticket, background.run(page).await, memory)
        }));
    }

    /// Returns a resume token for the current state.
    ///
    /// Returns `None` if that state cannot be determined yet, or if the token would be too long.
    /// The client's earlier token remains valid in that case.
    pub(super) fn resume_token(&mut self) -> Option<String> {
        let identity = self.identity.clone()?;
        let mut applied = self.drain_mailbox();
        self.handle_hints();
        // Issue no token while positions are loading or a shard is unavailable. In both cases the
        // connection may have missed events, and has not yet read the affected conversations again.
        // A connection that resumes from the token looks only at what happened after the token's
        // log indexes, so it would never learn of those events.
        let mut has_read_all = self.loads_in_flight == 0 && self.unavailable.is_none();
        planted::bug!(TokenPassesUnreadEvents => has_read_all = self.loads_in_flight == 0);
        let unconfirmed = self.session.unconfirmed().filter(|_| has_read_all)?;
        if !self.binary {
            // The client's next connection is sent only the status changes that come after the
            // token's log indexes. If those indexes passed a status update that has not been sent
            // yet, the client would never get it. So use the indexes up to which all status updates
            // have been sent.
            self.hints_taken_through = Some(applied);
            self.advance_status_sent();
            applied = self.status_sent_through.clone();
        }
        let has_channels = self.session.has_channels();
        let has_heads = self.session.prefers_heads();
        ResumeToken { indexes: applied, unacked: Some(unconfirmed), has_channels, has_heads }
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
