//! The sans-IO state machine of a session. Client requests, fan-out hints and proposal outcomes go
//! in; [`Action`]s come out.
//!
//! It handles no bytes, spawns no tasks and reads no clock, so tests can script everything it does.
//! The driver executes the actions in order and passes their results to the `handle_*` methods.
//!
//! A hint is a best-effort notification of something that a shard has just applied.

mod changes;
mod channels;
mod delivery;
mod expiry;
mod requests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use auth::rate_limits::SharedBucket;
use auth::tokens::Identity;
use chat::ConversationId;
use proto::{Problem, ProblemCode};
use shard::read::history::SeqRanges;
use tokio::time::Instant;
use transport::CloseReason;

pub(crate) use self::expiry::TokenExpiry;
use super::deliveries::{DeliveryTracker, PendingRead};
use super::freshness::Freshness;
use super::protocol::{Action, ClientRequest, Credentials, PendingChange, SessionOutput, Ticket};
use super::sends::PendingSends;
use super::typing::TypingTracker;

/// Maximum number of unanswered confirmations. At the limit, the session reads no further frames.
const CONFIRMATIONS_MAX: usize = 1024;
/// How long a new connection may take to send its access token.
pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of authenticating a connection.
#[derive(Debug, Clone)]
pub(crate) struct AuthenticatedClient {
    pub(crate) identity: Identity,
    pub(crate) connection_id: String,
    pub(crate) rate_limiter: Arc<SharedBucket>,
    /// The resume token for this device's next connection.
    pub(crate) resume: String,
    /// The client presented a resume token that cannot be used.
    pub(crate) reset: bool,
}

#[derive(Debug)]
enum Phase {
    /// No access token has arrived yet.
    AwaitingToken { deadline: Instant },
    /// The token is being verified.
    Authenticating,
    /// The client is authenticated.
    Open { identity: Identity, rate_limiter: Arc<SharedBucket> },
    /// No further input is handled and no further output is produced.
    Closed,
}

/// The protocol state of one client connection.
#[derive(Debug)]
pub(crate) struct Session {
    phase: Phase,
    /// Set while the connection is authenticated by a token from an external issuer, and so must
    /// close when that token expires. Boxed, because most connections have no such token.
    expiry: Option<Box<TokenExpiry>>,
    /// Whether a token that was presented on the open connection is being verified. No frame is
    /// read meanwhile, so a client cannot start many verifications at once.
    renewing: bool,
    deliveries: DeliveryTracker,
    freshness: Freshness,
    sends: PendingSends,
    /// The tag and the conversation of each confirmation that awaits its outcome.
    confirmations: BTreeMap<Ticket, (u64, ConversationId)>,
    /// The client's tags of the history requests in flight.
    pending_history: BTreeMap<Ticket, u64>,
    /// Message operations and change confirmations that await their outcome.
    pending_changes: BTreeMap<Ticket, PendingChange>,
    typing: TypingTracker,
    /// Whether the connection starts without loading all of the user's conversations. A
    /// conversation that was not loaded is then tracked only from the time at which it changes.
    tracks_lazily: bool,
    /// Messages are sent together with their delivery status (JSON clients).
    with_status: bool,
    /// The user is away from the client, so the connection does not suppress push notifications.
    is_background: bool,
    next_ticket: Ticket,
    /// For each conversation that this connection does not track yet, the messages that other
    /// members have received or read. They are reported once the device's position in the
    /// conversation is loaded.
    early_progress: BTreeMap<ConversationId, SeqRanges>,
    /// Requests that arrived in the same frame as the token. They are deferred until the token is
    /// verified, and no further frame is read meanwhile.
    deferred_requests: Vec<(Instant, ClientRequest)>,
    actions: VecDeque<Action>,
}

impl Session {
    /// Creates the session of a connection opened at `now`, with the credentials that its transport
    /// supplied, if any.
    pub(crate) fn new(now: Instant, credentials: Option<Credentials>) -> Self {
        let mut session = Self {
            phase: Phase::AwaitingToken { deadline: now + AUTH_TIMEOUT },
            expiry: None,
            renewing: false,
            deliveries: DeliveryTracker::default(),
            freshness: Freshness::default(),
            sends: PendingSends::default(),
            confirmations: BTreeMap::new(),
            pending_history: BTreeMap::new(),
            pending_changes: BTreeMap::new(),
            typing: TypingTracker::default(),
            tracks_lazily: false,
            with_status: false,
            is_background: false,
            next_ticket: 1,
            early_progress: BTreeMap::new(),
            deferred_requests: Vec::new(),
            actions: VecDeque::new(),
        };
        if let Some(credentials) = credentials {
            session.authenticate(credentials);
        }
        session
    }

    /// Whether the driver should read another frame: no token is being verified, and no limit on
    /// pending requests is reached.
    pub(crate) fn wants_frames(&self) -> bool {
        match self.phase {
            Phase::AwaitingToken { .. } => true,
            Phase::Open { .. } => {
                !self.renewing
                    && self.sends.has_capacity()
                    && self.confirmations.len() < CONFIRMATIONS_MAX
                    && self.pending_changes.len() < changes::PENDING_CHANGES_MAX
            }
            Phase::Authenticating | Phase::Closed => false,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    pub(crate) fn is_background(&self) -> bool {
        self.is_background
    }

    pub(crate) fn prefers_heads(&self) -> bool {
        self.deliveries.prefers_heads()
    }

    /// Returns the next action. The driver must execute actions in this order.
    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        if let Some(action) = self.actions.pop_front() {
            return Some(action);
        }
        if self.is_closed() {
            return None;
        }
        Some(match self.deliveries.poll_read()? {
            PendingRead::Channels(channels) => Action::CheckChannels(channels),
            PendingRead::Messages(conversation, after) => {
                Action::ReadMessages { conversation, after }
            }
            PendingRead::Changes(conversation, after) => {
                Action::ReadChanges { conversation, after }
            }
        })
    }

    /// Like [`Self::poll_action`], but takes the next action only if it is [`Action::Emit`], and
    /// returns its output.
    pub(crate) fn poll_output(&mut self) -> Option<SessionOutput> {
        match self.actions.pop_front()? {
            Action::Emit(output) => Some(output),
            other => {
                self.actions.push_front(other);
                None
            }
        }
    }

    /// Discards the pending actions of a connection that has ended, except for the confirmations.
    /// Those are returned, so that the driver can still complete them.
    pub(crate) fn take_confirmations(&mut self) -> Vec<Action> {
        let mut actions = Vec::from(std::mem::take(&mut self.actions));
        actions.retain(|action| matches!(action, Action::Confirm { .. }));
        actions
    }

    /// Frees the unused capacity of the action queue.
    pub(crate) fn shrink_buffers(&mut self) {
        self.actions.shrink_to_fit();
    }

    /// Returns when `handle_timeout` must be called next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        match self.phase {
            Phase::AwaitingToken { deadline } => Some(deadline),
            Phase::Open { .. } => {
                self.typing.poll_timeout().into_iter().chain(self.expires_at()).min()
            }
            Phase::Authenticating | Phase::Closed => None,
        }
    }

    /// Handles the timers that are due: token expiry, typing indicators and the authentication
    /// timeout.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.close_if_expired(now);
        if matches!(self.phase, Phase::Open { .. }) {
            return self.expire_typing(now);
        }
        if self.poll_timeout().is_some_and(|deadline| deadline <= now) {
            let detail = "no access token was received before the timeout";
            self.fail(
                Problem::new(ProblemCode::Unauthenticated, detail),
                CloseReason::Unauthenticated,
            );
        }
    }

    /// Handles a request from the client.
    pub(crate) fn handle_request(&mut self, now: Instant, request: ClientRequest) {
        match &self.phase {
            Phase::AwaitingToken { .. } => match request {
                ClientRequest::Hello(credentials) => self.authenticate(credentials),
                _ => {
                    let detail = "the first frame must contain the session's access token";
                    let problem = Problem::new(ProblemCode::Unauthenticated, detail);
                    self.fail(problem, CloseReason::Unauthenticated);
                }
            },
            Phase::Open { identity, rate_limiter } => {
                let identity = identity.clone();
                let rate_limiter = Arc::clone(rate_limiter);
                self.dispatch(now, &identity, &rate_limiter, request);
            }
            Phase::Authenticating => match request {
                // Handle this request at once instead of deferring it until the token is verified.
                // The user already counts as connected during authentication, so the background
                // flag must apply from then on.
                ClientRequest::SetBackground(is_background) => self.set_background(is_background),
                request => self.deferred_requests.push((now, request)),
            },
            Phase::Closed => {}
        }
    }

    fn dispatch(
        &mut self,
        now: Instant,
        identity: &Identity,
        rate_limiter: &SharedBucket,
        request: ClientRequest,
    ) {
        match request {
            ClientRequest::Hello(Credentials { token, .. }) => self.present_token(identity, token),
            ClientRequest::Send(message) => self.send_message(now, identity, rate_limiter, message),
            ClientRequest::Confirm { tag, conversation, seq, read, unreadable } => {
                self.confirm(identity, tag, conversation, seq, read.then_some(unreadable));
            }
            ClientRequest::Change(change) => {
                self.change_message(now, identity, rate_limiter, change)
            }
            ClientRequest::ConfirmChanges { tag, conversation, change } => {
                self.confirm_changes(
                    identity,
                    PendingChange { tag, conversation, change_id: None },
                    change,
                );
            }
            ClientRequest::Typing { conversation, on } => {
                self.set_typing(now, identity, conversation, on)
            }
            ClientRequest::TypingTo { receiver, on } => {
                let conversation = ConversationId::direct(&identity.user, &receiver);
                self.set_typing(now, identity, conversation, on);
            }
            ClientRequest::Watch(users) => self.actions.push_back(Action::Watch(users)),
            ClientRequest::SetBackground(is_background) => self.set_background(is_background),
            ClientRequest::PreferHeads => self.deliveries.prefer_heads(),
            ClientRequest::ReadHistory { tag, query } => self.read_history(tag, query),
            ClientRequest::Ping { tag } => self.emit(SessionOutput::Pong { tag }),
            ClientRequest::Invalid(response) => self.emit(*response),
        }
    }

    fn set_background(&mut self, is_background: bool) {
        self.is_background = is_background;
        self.actions.push_back(Action::SetBackground(is_background));
    }

    fn authenticate(&mut self, credentials: Credentials) {
        self.phase = Phase::Authenticating;
        self.actions.push_back(Action::Authenticate(credentials));
    }

    /// Handles the result of [`Action::Authenticate`].
    pub(crate) fn handle_authenticated(&mut self, result: Result<AuthenticatedClient, Problem>) {
        if self.is_closed() {
            return;
        }
        match result {
            Ok(AuthenticatedClient { identity, connection_id, rate_limiter, resume, reset }) => {
                self.phase = Phase::Open { identity: identity.clone(), rate_limiter };
                self.emit(SessionOutput::Welcome { connection_id, identity, resume, reset });
                self.actions.push_back(Action::LoadPositions);
                for (at, request) in std::mem::take(&mut self.deferred_requests) {
                    self.handle_request(at, request);
                }
            }
            Err(problem) => self.reject_token(problem),
        }
    }

    fn reject_token(&mut self, problem: Problem) {
        let reason = if problem.code.retryable() {
            CloseReason::TryAgainLater
        } else {
            CloseReason::Unauthenticated
        };
        self.fail(problem, reason);
    }

    /// Closes the connection because the device's session was ended or the user was suspended, on
    /// this node or another.
    pub(crate) fn handle_session_ended(&mut self, reason: ProblemCode) {
        self.fail(Problem::from_code(reason), CloseReason::Unauthenticated);
    }

    /// Sends `GoAway`, with the other nodes' `addresses` and a resume token, and closes the
    /// connection.
    pub(crate) fn handle_stop(&mut self, addresses: Vec<String>, resume: Option<String>) {
        if !self.is_closed() {
            self.emit(SessionOutput::GoAway { addresses, resume });
            self.close(CloseReason::GoingAway);
        }
    }

    /// Sends `GoAway` because the node is draining or has too many connections. The connection keeps
    /// working until the client has moved.
    pub(crate) fn handle_drain(&mut self, addresses: Vec<String>, resume: Option<String>) {
        if matches!(self.phase, Phase::Open { .. }) {
            self.emit(SessionOutput::GoAway { addresses, resume });
        }
    }

    /// Tells the client that the other nodes' addresses have changed.
    pub(crate) fn handle_nodes_changed(&mut self) {
        if matches!(self.phase, Phase::Open { .. }) {
            self.emit(SessionOutput::NodesChanged);
        }
    }

    /// Sends `problem` and closes the connection, for example after an undecodable frame or a local
    /// failure.
    pub(crate) fn fail(&mut self, problem: Problem, reason: CloseReason) {
        if !self.is_closed() {
            self.emit(SessionOutput::Failed(problem));
            self.close(reason);
        }
    }

    fn close(&mut self, reason: CloseReason) {
        self.phase = Phase::Closed;
        self.actions.push_back(Action::Close(reason));
    }

    fn emit(&mut self, output: SessionOutput) {
        self.actions.push_back(Action::Emit(output));
    }

    fn allocate_ticket(&mut self) -> Ticket {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        ticket
    }

    fn identity(&self) -> Option<&Identity> {
        match &self.phase {
            Phase::Open { identity, .. } => Some(identity),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
