//! The session's handling of changes (edits, deletions, reactions), typing indicators and presence.

use auth::rate_limits::SharedBucket;
use auth::tokens::Identity;
use chat::{Change, ChangeMessage, ChangeNumber, Command, ConversationId, Outcome, UserId};
use delivery::fanout::TypingEvent;
use delivery::presence::PresenceUpdate;
use proto::frame::ChangeRequest;
use tokio::time::Instant;

use super::Session;
use crate::protocol::{Action, ChangeAck, PendingChange, SessionOutput};
use crate::send::{Proposal, ProposalError, commit_or_problem};

/// Limit on a session's unanswered message operations and change confirmations. At the limit, no
/// further frames are read.
pub(super) const PENDING_CHANGES_MAX: usize = 64;

impl Session {
    /// Records that the client did not ask for the edits, deletions and other changes that were
    /// made before this connection opened.
    pub(crate) fn skip_old_changes(&mut self) {
        self.deliveries.skip_old_changes();
    }

    pub(super) fn change_message(
        &mut self,
        now: Instant,
        identity: &Identity,
        rate_limiter: &SharedBucket,
        request: ChangeRequest,
    ) {
        let ChangeRequest { tag, conversation, seq, change_id, op } = request;
        if let Err(rate_limited) = rate_limiter.take(now) {
            let change_id = change_id.as_str().to_owned();
            let result = Err(rate_limited.into());
            let conversation = Some(conversation);
            return self.emit(SessionOutput::ChangeResult { tag, conversation, change_id, result });
        }
        let pending = PendingChange { tag, conversation, change_id: Some(change_id.clone()) };
        let by = identity.user.clone();
        let device = identity.device;
        let command = Command::Change(ChangeMessage { by, device, change_id, seq, op });
        self.propose_change(pending, command);
    }

    pub(super) fn confirm_changes(
        &mut self,
        identity: &Identity,
        pending: PendingChange,
        change: ChangeNumber,
    ) {
        if self.deliveries.is_channel(pending.conversation) {
            let tag = pending.tag;
            let conversation = Some(pending.conversation);
            return self.emit(SessionOutput::ChangesConfirmed {
                tag,
                conversation,
                result: Ok(change),
            });
        }
        let user = identity.user.clone();
        let device = identity.device;
        self.propose_change(pending, Command::ConfirmChanges { user, device, change });
    }

    fn propose_change(&mut self, pending: PendingChange, command: Command) {
        let ticket = self.allocate_ticket();
        let conversation = pending.conversation;
        self.pending_changes.insert(ticket, pending);
        let proposal = Proposal::new(conversation, command);
        self.actions.push_back(Action::Propose { ticket, proposal });
    }

    pub(super) fn complete_change(
        &mut self,
        pending: PendingChange,
        result: Result<Outcome, ProposalError>,
    ) {
        let duplicate = matches!(result, Ok(Outcome::Duplicate(_)));
        let PendingChange { tag, conversation, change_id } = pending;
        let result = commit_or_problem(result);
        if let (None, Ok(commit)) = (&change_id, &result) {
            self.deliveries.record_changes_confirmed(conversation, commit.change);
        }
        let conversation = Some(conversation);
        self.emit(match change_id {
            Some(change_id) => SessionOutput::ChangeResult {
                tag,
                conversation,
                change_id: change_id.as_str().to_owned(),
                result: result.map(|commit| ChangeAck {
                    number: commit.change,
                    at: commit.at,
                    duplicate,
                }),
            },
            None => {
                let result = result.map(|commit| commit.change);
                SessionOutput::ChangesConfirmed { tag, conversation, result }
            }
        });
    }

    /// Handles the result of [`Action::ReadChanges`]. `None` means that the user may no longer read
    /// the conversation.
    pub(crate) fn handle_changes(&mut self, id: ConversationId, page: Option<Vec<Change>>) {
        if self.identity().is_none() {
            return;
        }
        if page.is_none() {
            self.emit_left(id);
        }
        let changes = self.deliveries.accept_change_page(id, page);
        if !changes.is_empty() {
            self.emit(SessionOutput::Changes(changes));
        }
    }

    /// Broadcasts that the user started or stopped typing. Does nothing if the same state was just
    /// broadcast, or if the conversation is a channel.
    pub(super) fn set_typing(
        &mut self,
        now: Instant,
        identity: &Identity,
        conversation: ConversationId,
        on: bool,
    ) {
        if !self.is_channel(conversation) && self.typing.try_broadcast(now, conversation, on) {
            let typing = TypingEvent { conversation, user: identity.user.clone(), is_typing: on };
            self.actions.push_back(Action::BroadcastTyping(typing));
        }
    }

    /// Handles a hint that a user started or stopped typing.
    pub(crate) fn handle_typing(&mut self, now: Instant, typing: &TypingEvent) {
        let Some(identity) = self.identity() else { return };
        // Typing indicators are normally shown only for conversations that this connection tracks.
        // But a connection that tracks conversations lazily may not have loaded this conversation
        // yet. Such a connection shows the indicator anyway, and relies on the node that sent the
        // hint to have checked that the user is a member.
        let known = self.tracks_lazily || self.deliveries.kind(typing.conversation).is_some();
        let is_relevant = typing.user != identity.user && known;
        if is_relevant && self.typing.record(now, typing) {
            self.emit(SessionOutput::Typing(typing.clone()));
        }
    }

    /// Forwards presence updates of watched users to the client.
    pub(crate) fn handle_presence(&mut self, updates: Vec<(UserId, PresenceUpdate)>) {
        if self.identity().is_some() {
            self.emit(SessionOutput::Presence(updates));
        }
    }

    /// Tells the client that users whose typing indicator timed out have stopped typing.
    pub(super) fn expire_typing(&mut self, now: Instant) {
        for typing in self.typing.take_expired(now) {
            self.emit(SessionOutput::Typing(typing));
        }
    }
}
