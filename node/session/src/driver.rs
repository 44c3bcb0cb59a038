//! The IO task of a connection: reads frames, executes the session's actions and writes its output.
//!
//! Each loop iteration takes whatever is ready: frames from the client, hints, and the outcomes of
//! proposals. A hint is a best-effort notification of something that a shard has just applied. The
//! iteration then executes the resulting actions, and writes all output at once. No task is spawned
//! per message. Proposals are submitted in frame order, because submitting fixes their position in
//! the queue.
//!
//! All of this task's work is charged to the user's budget, and the task is [paced](cost::pace)
//! before each action.

mod inbound;
mod outbound;
mod pending;
mod proposals;
mod reading;
mod signals;
mod statuses;

use pending::PendingProposal;
use reading::UnavailableShards;
use statuses::MissedStatus;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use auth::tokens::Identity;
use bytes::Bytes;
use chat::{ConversationId, Outcome, Timestamp, UserId};
use delivery::fanout::{Hint, Mailbox};
use delivery::presence::{PresenceUpdate, WatchHandle};
use delivery::resume::{AppliedIndexes, ResumeToken};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use proto::Problem;
use runtime::cost;
use shard::read::history::{HistoryPage, SeqRanges};
use shard::read::query::Recency;
use shard::routing::router::{CommandOrder, RouteError};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use transport::client_listener::{ConnectionMeter, address_bucket};
use transport::{
    ClientMemory, CloseReason, ConnectionPermit, Encoding, FrameReader, FrameWriter,
    FramedConnection, MemoryReservation, TransportError,
};

use super::admission::SendAdmission;
use super::approval_queue::{ApprovalQueues, QueuedProposal};
use super::codec::{Codec, FrameBuffer};
use super::core::{Session, TokenExpiry};
use super::drain_timer::{DrainStep, DrainTimer, DrainWindow};
use super::move_requests::MoveRequests;
use super::protocol::{Action, ClientRequest, Credentials, Ticket};
use super::setup::{self, LoadedPositions, SessionSetup};
use super::status_resend::NewestConfirmed;
use super::{NodeAddresses, RedirectAddresses};
use crate::SessionContext;
use crate::send::ProposalError;

/// Maximum number of hints taken from the mailbox at once.
const HINTS_PER_ITERATION: usize = 256;
/// How many hints, and how many frames, an idle connection keeps buffer capacity for.
const IDLE_CAPACITY: usize = 8;
/// Buffered output is written once it reaches this size, so that a long catch-up does not
/// accumulate in memory.
const FLUSH_THRESHOLD_BYTES: usize = 512 << 10;

/// The stop and drain signals of this node, and the addresses that its clients can move to.
pub(crate) struct NodeSignals {
    pub(crate) redirects: RedirectAddresses,
    pub(crate) drain: DrainWindow,
    pub(crate) moves: Arc<MoveRequests>,
    pub(crate) stop: CancellationToken,
    /// Cancelled together with `stop`. It is also cancelled when the device's positions in its
    /// conversations, as this connection knows them, may have become invalid.
    pub(crate) close: CancellationToken,
}

/// The result of one of the driver's background futures.
enum Completion {
    Authenticated(Result<Box<SessionSetup>, Problem>),
    /// A token that was presented on the open connection has been verified.
    Reauthenticated(Result<TokenExpiry, Problem>),
    /// A load of the device's positions in its conversations has finished. If it reloaded only some
    /// slots, the second field has those slots.
    PositionsLoaded(Result<(LoadedPositions, NewestConfirmed), Problem>, Option<Vec<Range<u16>>>),
    /// A read barrier on this slot has succeeded.
    Fresh(u16),
    /// A shard that was unavailable can be read again. The value is the exclusive end of its slot
    /// range.
    Readable(u16),
    /// The approval of this proposal has succeeded or failed.
    Approved(Box<QueuedProposal>, Result<(), Problem>),
    /// A history read has finished. Includes the memory that was reserved for the page.
    History(Ticket, Result<HistoryPage, Problem>, MemoryReservation),
    /// The user no longer exceeds `limits.log_bytes`, the rate limit on bytes proposed to the Raft
    /// log.
    LogAvailable,
    /// The node is stopping, or can no longer serve this connection.
    Stop,
    /// A drain of this node was started or cancelled.
    DrainChanged(DrainWindow),
    /// The client should move to the node with this address, which has fewer connections.
    MoveRequested(String),
    /// The other nodes' addresses changed.
    NodesChanged(NodeAddresses),
    /// The device's session was ended, or the user suspended.
    SessionEnded(proto::ProblemCode),
    Nothing,
}

/// What wakes the driver's loop.
enum DriverEvent {
    Frame(Result<Option<Bytes>, TransportError>),
    Hints,
    Outcome(Ticket, Result<Outcome, RouteError>, Duration),
    Completed(Completion),
    Presence(Vec<(UserId, PresenceUpdate)>),
    Timer,
    MoreOutput,
}

/// How a connection ends.
enum Disconnect {
    /// The server closes the connection and sends the reason.
    Close(CloseReason),
    /// The transport failed.
    Failed(TransportError),
    /// The client closed it.
    ByClient,
}

struct Driver {
    context: Arc<SessionContext>,
    session: Session,
    codec: Codec,
    binary: bool,
    /// The positions have been loaded at least once.
    positions_loaded: bool,
    /// The number of position loads in flight.
    loads_in_flight: usize,
    /// Set while any shard that the session has tried to read is unavailable.
    unavailable: Option<Box<UnavailableShards>>,
    /// Set while the status updates that a JSON client has missed are still to be read.
    missed_status: Option<Box<MissedStatus>>,
    /// Set when a read had to wait for another node. The driver then writes its output and handles
    /// input before it executes the next action.
    should_yield: bool,
    /// The client's resume token. It is held until the first load of the device's positions starts.
    resume_from: Option<Box<ResumeToken>>,
    /// The last seq of each conversation when the connection opened, held until the positions are
    /// loaded.
    initial_heads: Option<setup::InitialHeads>,
    /// How recent the shards' state must be when the device's positions are first loaded. The value
    /// is taken from here when that load starts.
    first_load: Option<Recency>,
    /// When the client was welcomed.
    opened_at: Timestamp,
    /// The client asked for resume tokens.
    wants_resume_tokens: bool,
    /// When the next resume token is due.
    next_resume_token_at: Option<Instant>,
    /// The messages whose current delivery status is sent to the client once it has caught up. They
    /// are the newest messages of each conversation.
    status_to_resend: Vec<(ConversationId, SeqRanges)>,
    /// For a JSON client, the applied log index of each group up to which all status updates have
    /// been sent. Updates that were sent on an earlier connection count too.
    status_sent_through: AppliedIndexes,
    /// The applied indexes up to which all hints have been taken from the mailbox. Once the output
    /// that those hints caused has been encoded, this value is moved to `status_sent_through`.
    hints_taken_through: Option<AppliedIndexes>,
    identity: Option<Identity>,
    /// The admission permit; held here until the client has authenticated.
    permit: Option<ConnectionPermit>,
    /// The value of the `Synod-Device` header. It is kept until the client has presented its token.
    device_in_header: Option<String>,
    /// The cost meter of the HTTP/2 connection over which this connection runs. It is kept until
    /// the client has authenticated.
    http_meter: Option<Arc<dyn ConnectionMeter>>,
    /// Once the client has authenticated, this lease makes the user pay for the HTTP/2 connection.
    http_lease: Option<cost::ConnectionLease>,
    /// The client's IP address. Its budget is charged if the client never authenticates.
    address: Option<IpAddr>,
    memory: ClientMemory,
    /// Whether reading of frames is paused because the user has exceeded `limits.log_bytes`.
    waits_for_log: bool,
    /// Whether a read receipt that lists undecryptable messages may still be waiting for its
    /// outcome. It is set if the client's latest read receipt listed such messages.
    has_unreadable_in_flight: bool,
    mailbox: Option<Mailbox>,
    /// Whether the mailbox has reported that the user is suspended. The report must be checked
    /// before the next action.
    may_be_suspended: bool,
    /// Set once the client watches any user's presence.
    presence_watch: Option<WatchHandle>,
    drain_timer: DrainTimer,
    /// The drain signal. It is held here, and not watched, until the client has authenticated,
    /// because before that the client has no state to move to another node.
    drain: Option<DrainWindow>,
    /// The addresses of the other nodes. Like `drain`, they are kept here until the client has
    /// authenticated. Only set for binary clients, which can ask for the addresses.
    node_addresses: Option<NodeAddresses>,
    outcomes: FuturesUnordered<PendingProposal>,
    /// Infrequent operations and signals that the connection waits for.
    background: FuturesUnordered<BoxFuture<'static, Completion>>,
    /// Proposals that wait for the approval of an earlier one.
    approval_queues: ApprovalQueues,
    /// The total size of the proposals that are held up by an approval: those that are being
    /// approved, and those that are queued behind them.
    unapproved_bytes: usize,
    /// Keeps this connection's proposals in order across leader changes.
    proposal_order: CommandOrder,
    /// Set once the client sends a message. Boxed, because most connections are idle.
    admission: Option<Box<SendAdmission>>,
    out: FrameBuffer,
    requests: Vec<ClientRequest>,
    hints: Vec<Hint>,
}

/// Serves one connection until it closes.
///
/// Every idle connection holds this future, and a future is as large as the state at its largest
/// await point. To keep it small, rarely taken paths are boxed. For the same reason this is not an
/// `async fn`, which would store its arguments twice.
pub(crate) fn run(
    conn: FramedConnection,
    context: Arc<SessionContext>,
    signals: NodeSignals,
) -> impl Future<Output = ()> {
    let FramedConnection {
        mut reader,
        mut writer,
        encoding,
        bearer,
        device,
        resume_token: resume,
        permit,
        peer,
        memory,
        http_meter,
        ..
    } = conn;
    // The reader need not watch the stop signal, because the driver already waits for it in one of
    // its background futures.
    reader.ignore_stop();
    let credentials = bearer.map(|token| Credentials { token, device: None, resume });
    let mut driver = Driver::new(context, encoding, credentials, &signals);
    driver.permit = permit;
    driver.device_in_header = device;
    driver.memory = memory;
    driver.http_meter = http_meter;
    driver.address = peer.map(|peer| address_bucket(peer.ip()));
    async move {
        let end = driver.serve(&mut reader, &mut writer, &signals).await;
        Box::pin(close(driver, reader, writer, end, signals)).await;
    }
}

/// Closes the connection and records when the device was last seen.
async fn close(
    mut driver: Driver,
    reader: FrameReader,
    mut writer: FrameWriter,
    end: Disconnect,
    signals: NodeSignals,
) {
    if cost::current_budget().is_none() {
        cost::set_budget(driver.anonymous_budget());
    }
    let identity = driver.identity.take();
    let context = Arc::clone(&driver.context);
    // Skip the presence update for a client that has stopped responding. Its last-seen time was
    // already recorded when it fell silent.
    let identity = identity.filter(|_| !driver.mailbox.as_ref().is_some_and(Mailbox::is_silent));
    // Move the reader and the writer into this future, so that they are dropped when it ends.
    // Otherwise the connection would stay open until the presence update has been written.
    let close_connection = async move {
        let _reader = reader;
        match end {
            Disconnect::Close(reason) => writer.close(reason).await,
            Disconnect::Failed(error) => {
                tracing::debug!(%error, "client connection failed");
                writer.close(error.close_reason()).await;
            }
            Disconnect::ByClient => writer.close(CloseReason::Normal).await,
        }
    };
    // Update the presence concurrently with closing the connection. Otherwise a client that does
    // not answer the close would keep the user online.
    let go_offline = async {
        driver.finish_confirmations().await;
        drop(driver);
        if let Some(identity) =
            identity.filter(|identity| !context.session_registry.is_device_connected(identity))
        {
            // If this node is stopping, it does not record the disconnection. The client moves to
            // another node, which then updates the client's presence.
            signals.stop.run_until_cancelled(context.presence.record_disconnected(&identity)).await;
        }
    };
    futures::future::join(close_connection, go_offline).await;
}

impl Driver {
    fn new(
        context: Arc<SessionContext>,
        encoding: Encoding,
        credentials: Option<Credentials>,
        signals: &NodeSignals,
    ) -> Self {
        let clock = Arc::clone(&context.clock);
        let background = FuturesUnordered::new();
        background.push(signals::stop(signals.close.clone()));
        let mut drain = signals.drain.clone();
        // A connection that opens during a drain is asked to move too.
        drain.mark_changed();
        let binary = encoding == Encoding::Binary;
        let mut node_addresses = signals.redirects.nodes.clone();
        // The welcome frame includes the current addresses, so only later changes need to be sent.
        node_addresses.mark_unchanged();
        let redirects = signals.redirects.clone();
        let encryption_forbidden = context.pipeline.policies.forbids_encryption();
        Self {
            session: Session::new(Instant::now(), credentials),
            codec: Codec::new(encoding, context.node, clock, redirects, encryption_forbidden),
            binary,
            positions_loaded: false,
            loads_in_flight: 0,
            unavailable: None,
            missed_status: None,
            should_yield: false,
            resume_from: None,
            initial_heads: None,
            first_load: None,
            opened_at: Timestamp(0),
            wants_resume_tokens: false,
            next_resume_token_at: None,
            status_to_resend: Vec::new(),
            status_sent_through: AppliedIndexes::new(),
            hints_taken_through: None,
            context,
            identity: None,
            permit: None,
            device_in_header: None,
            http_meter: None,
            http_lease: None,
            address: None,
            memory: ClientMemory::default(),
            waits_for_log: false,
            has_unreadable_in_flight: false,
            mailbox: None,
            may_be_suspended: false,
            presence_watch: None,
            drain_timer: DrainTimer::default(),
            drain: Some(drain),
            node_addresses: binary.then_some(node_addresses),
            outcomes: FuturesUnordered::new(),
            background,
            approval_queues: ApprovalQueues::default(),
            unapproved_bytes: 0,
            proposal_order: CommandOrder::default(),
            admission: None,
            out: FrameBuffer::default(),
            requests: Vec::new(),
            hints: Vec::new(),
        }
    }

    async fn serve(
        &mut self,
        reader: &mut FrameReader,
        writer: &mut FrameWriter,
        signals: &NodeSignals,
    ) -> Disconnect {
        loop {
            let close = self.execute_actions().await;
            let mut more = self.out.bytes >= FLUSH_THRESHOLD_BYTES;
            self.codec.flush(&mut self.out);
            if self.codec.has_pending() {
                Box::pin(self.encode_statuses(close.is_none())).await;
            }
            more |= std::mem::take(&mut self.should_yield);
            if close.is_none() {
                more |= self.codec.has_pending();
                self.advance_status_sent();
            }
            if !self.out.frames.is_empty() {
                let sent = tokio::select! {
                    biased;
                    sent = writer.send(&mut self.out.frames) => sent,
                    never = reader.read_ahead() => match never {},
                };
                if let Err(error) = sent {
                    return Disconnect::Failed(error);
                }
                self.out.bytes = 0;
            }
            if let Some(reason) = close {
                return Disconnect::Close(reason);
            }
            if !more && self.outcomes.is_empty() {
                self.shrink_buffers();
            }
            let event = self.next_event(reader, more).await;
            let end = match event {
                DriverEvent::Frame(Ok(None)) => Some(Disconnect::ByClient),
                DriverEvent::Frame(Ok(Some(frame))) => self.handle_frames(frame, reader).await,
                DriverEvent::Frame(Err(error)) => self.handle_read_error(error),
                DriverEvent::Completed(Completion::Stop) => {
                    let resume = self.resume_token().filter(|_| signals.stop.is_cancelled());
                    self.session.handle_stop(signals.redirects.rotated(), resume);
                    None
                }
                DriverEvent::Completed(completion @ Completion::Authenticated(_)) => {
                    self.handle_completion(completion);
                    self.track_silence(reader, signals.stop.clone());
                    self.background.push(signals::move_requested(Arc::clone(&signals.moves)));
                    None
                }
                DriverEvent::Completed(Completion::MoveRequested(destination)) => {
                    self.ask_to_move(&destination, signals);
                    None
                }
                event => {
                    if matches!(event, DriverEvent::Timer) {
                        self.poll_drain(signals);
                    }
                    self.handle_event(event);
                    None
                }
            };
            if let Some(end) = end {
                return end;
            }
            self.handle_ready(more);
        }
    }

    /// Frees the buffer capacity that the connection's last burst of traffic has allocated, because
    /// the connection may now be idle for hours.
    fn shrink_buffers(&mut self) {
        self.session.shrink_buffers();
        self.requests.shrink_to_fit();
        self.hints.shrink_to(IDLE_CAPACITY);
        self.out.frames.shrink_to(IDLE_CAPACITY);
    }

    /// Makes presence treat the client as disconnected for as long as the client does not respond.
    fn track_silence(&self, reader: &mut FrameReader, stop: CancellationToken) {
        let (Some(mailbox), Some(identity)) = (&self.mailbox, self.identity.clone()) else {
            return;
        };
        let set_silent = mailbox.silence_setter();
        let context = Arc::clone(&self.context);
        reader.on_silence(move |is_silent| {
            set_silent(is_silent);
            let presence = context.presence.clone();
            let identity = identity.clone();
            // Write the update in a separate task, because the driver may be blocked in a write to
            // the client.
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
                if is_silent {
                    presence.record_disconnected(&identity).await
                } else {
                    presence.record_connected(&identity).await
                }
            }));
        });
    }

    async fn next_event(&mut self, reader: &mut FrameReader, more: bool) -> DriverEvent {
        let can_read = self.can_read();
        let timeouts = [
            self.session.poll_timeout(),
            self.codec.poll_timeout(),
            self.next_resume_token_at,
            self.drain_timer.deadline(),
        ];
        let timeout = timeouts.into_iter().flatten().min();
        // Most connections have no timeout pending and create no timer.
        let timer = async {
            match timeout {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let presence = next_presence_updates(self.presence_watch.as_ref());
        let mailbox = self.mailbox.as_ref();
        let has_mailbox = mailbox.is_some();
        let hints = async {
            match mailbox {
                Some(mailbox) => mailbox.receive(&mut self.hints, HINTS_PER_ITERATION).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Some((ticket, result, latency)) = self.outcomes.next() => {
                DriverEvent::Outcome(ticket, result, latency)
            }
            _ = hints, if has_mailbox => DriverEvent::Hints,
            frame = reader.next(), if can_read => DriverEvent::Frame(frame),
            Some(completion) = self.background.next() => DriverEvent::Completed(completion),
            updates = presence => DriverEvent::Presence(updates),
            () = timer => DriverEvent::Timer,
            // Yield, so that other tasks on this thread can run.
            () = tokio::task::yield_now(), if more => DriverEvent::MoreOutput,
        }
    }

    fn handle_event(&mut self, event: DriverEvent) {
        match event {
            DriverEvent::Hints => self.handle_hints(),
            DriverEvent::Outcome(ticket, result, latency) => {
                self.handle_outcome(ticket, result.map_err(ProposalError::Route), Some(latency));
            }
            DriverEvent::Completed(completion) => self.handle_completion(completion),
            DriverEvent::Presence(updates) => self.session.handle_presence(updates),
            DriverEvent::Timer => {
                self.session.handle_timeout(Instant::now());
                self.send_resume_token_if_due();
            }
            DriverEvent::MoreOutput | DriverEvent::Frame(_) => {}
        }
    }

    /// Handles the outcomes and hints that are already ready, so that their output goes into the
    /// same write.
    ///
    /// If `more` is set, earlier output is still waiting to be written. The hints are then left in
    /// the mailbox, whose size is bounded.
    fn handle_ready(&mut self, more: bool) {
        while let Some(Some((ticket, result, latency))) = self.outcomes.next().now_or_never() {
            self.handle_outcome(ticket, result.map_err(ProposalError::Route), Some(latency));
        }
        if let Some(mailbox) = self.mailbox.as_ref().filter(|_| !more)
            && mailbox.receive(&mut self.hints, HINTS_PER_ITERATION).now_or_never().is_some()
        {
            self.handle_hints();
        }
    }

    fn handle_completion(&mut self, completion: Completion) {
        match completion {
            Completion::Authenticated(Ok(setup)) => {
                let SessionSetup {
                    client,
                    mailbox,
                    recency,
                    resume_from,
                    initial_heads,
                    unreadable_slots,
                    wants_resume_tokens,
                    expiry,
                } = *setup;
                if let Some(expiry) = expiry {
                    self.session.handle_token(Ok(expiry));
                }
                self.background.extend(self.drain.take().map(signals::drain_changed));
                self.background.extend(self.node_addresses.take().map(signals::nodes_changed));
                if self.binary {
                    mailbox.skip_receipt_counts();
                }
                self.mailbox = Some(mailbox);
                self.resume_from = resume_from.map(Box::new);
                self.initial_heads = initial_heads;
                self.first_load = Some(recency);
                self.wants_resume_tokens = wants_resume_tokens;
                self.opened_at = self.context.clock.now();
                self.session.record_unreadable(&unreadable_slots, self.opened_at);
                self.init_status_tracking();
                if !(self.binary || self.wants_resume_tokens) {
                    self.session.skip_old_changes();
                }
                self.http_lease =
                    self.http_meter.take().and_then(|it| cost::pay_for_connection(&*it));
                self.memory.charge_to_account(client.identity.user.as_str());
                self.identity = Some(client.identity.clone());
                self.session.handle_authenticated(Ok(client));
            }
            Completion::Authenticated(Err(problem)) => {
                self.session.handle_authenticated(Err(problem))
            }
            Completion::Reauthenticated(verified) => self.session.handle_token(verified),
            Completion::PositionsLoaded(Ok((loaded, confirmed)), slots) => {
                self.handle_positions_loaded(loaded, confirmed, slots.as_deref())
            }
            Completion::PositionsLoaded(Err(problem), _) => {
                self.session.fail(problem, CloseReason::Internal)
            }
            Completion::Readable(end) => self.handle_readable(end),
            Completion::Approved(queued, result) => self.handle_approved(*queued, result),
            Completion::Fresh(slot) => self.session.handle_fresh(&[slot].into()),
            Completion::LogAvailable => self.waits_for_log = false,
            Completion::History(ticket, result, _memory) => {
                self.session.handle_history(ticket, result)
            }
            Completion::DrainChanged(mut drain) => {
                let window = *drain.borrow_and_update();
                self.schedule_drain(window);
                self.background.push(signals::drain_changed(drain));
            }
            Completion::NodesChanged(node_addresses) => {
                self.session.handle_nodes_changed();
                self.background.push(signals::nodes_changed(node_addresses));
            }
            Completion::SessionEnded(reason) => self.session.handle_session_ended(reason),
            Completion::Stop | Completion::MoveRequested(_) | Completion::Nothing => {}
        }
    }

    /// Executes actions until none are left, the output buffer is full, or a read has had to wait
    /// for another node. Returns the close reason if the session closed.
    async fn execute_actions(&mut self) -> Option<CloseReason> {
        while self.out.bytes < FLUSH_THRESHOLD_BYTES && !self.should_yield {
            cost::pace().await;
            if std::mem::take(&mut self.may_be_suspended) {
                Box::pin(self.check_suspension()).await;
            }
            if self.missed_status.is_some() {
                Box::pin(self.recover_missed_status()).await;
            }
            match self.session.poll_action()? {
                Action::Emit(output) => self.emit(output),
                // Boxed, so that an idle connection does not carry the memory of these futures.
                Action::Propose { ticket, proposal } => {
                    Box::pin(self.propose(ticket, proposal)).await
                }
                Action::Confirm { ticket, proposal, is_known } => {
                    Box::pin(self.confirm(ticket, proposal, is_known)).await
                }
                Action::Close(reason) => return Some(reason),
                Action::ReadMessages { conversation, after } => {
                    Box::pin(self.read_messages(conversation, after)).await
                }
                Action::ReadChanges { conversation, after } => {
                    Box::pin(self.read_changes(conversation, after)).await;
                }
                Action::BroadcastTyping(typing) => Box::pin(self.broadcast_typing(typing)).await,
                Action::SetBackground(is_background) => {
                    if is_background {
                        Box::pin(self.await_receipts()).await;
                    }
                    if let Some(mailbox) = &self.mailbox {
                        mailbox.set_background(is_background);
                    }
                }
                Action::Watch(users) => self.watch_presence(users),
                Action::RefreshPosition(conversation) => {
                    Box::pin(self.refresh_position(conversation)).await
                }
                Action::CheckChannels(channels) => Box::pin(self.check_channels(channels)).await,
                Action::ReadWatermarks(conversation) => {
                    Box::pin(self.read_watermarks(conversation)).await
                }
                Action::ReadBarrier(slot) => {
                    let fresh = setup::wait_until_fresh(Arc::clone(&self.context), slot);
                    self.background.push(fresh.map(move |()| Completion::Fresh(slot)).boxed());
                }
                Action::Authenticate(mut credentials) => {
                    credentials.device = credentials.device.or(self.device_in_header.take());
                    // Binary clients track messages by seq and expect no gaps, so they are also
                    // sent the messages that the device itself sent earlier. Only for JSON clients
                    // are those messages skipped.
                    let skip_own = !self.binary;
                    let is_background = self.session.is_background();
                    let context = Arc::clone(&self.context);
                    let permit = self.permit.take();
                    let setup =
                        setup::authenticate(context, credentials, skip_own, is_background, permit);
                    self.background
                        .push(setup.map(|it| Completion::Authenticated(it.map(Box::new))).boxed());
                }
                Action::Reauthenticate { identity, installation, token } => {
                    let context = Arc::clone(&self.context);
                    let verified = setup::reauthenticate(context, identity, installation, token);
                    self.background.push(verified.map(Completion::Reauthenticated).boxed());
                }
                Action::LoadPositions => {
                    self.start_loading_positions(None);
                    self.record_connected();
                }
                Action::ReadHistory { ticket, query } => self.read_history(ticket, query),
            }
        }
        None
    }

    /// Schedules `GoAway` at a random time within `window`. `None` cancels it.
    fn schedule_drain(&mut self, window: Option<Duration>) {
        self.drain_timer.schedule(window, Instant::now(), self.context.entropy.next_u64());
    }

    /// Sends `GoAway` when it is due, and closes the connection if the client is still there after
    /// the grace period.
    fn poll_drain(&mut self, signals: &NodeSignals) {
        let Some(step) = self.drain_timer.take_due(Instant::now()) else { return };
        let addresses = signals.redirects.rotated();
        let resume = self.resume_token();
        match step {
            // There is no other node to move to, so keep serving.
            _ if addresses.is_empty() => {}
            DrainStep::SendGoAway => self.session.handle_drain(addresses, resume),
            DrainStep::Close => self.session.handle_stop(addresses, resume),
        }
    }

    /// Asks the client to move, with a `GoAway` that lists `destination` first. The other nodes'
    /// addresses follow, because the client keeps the list for its next failover.
    fn ask_to_move(&mut self, destination: &str, signals: &NodeSignals) {
        let mut addresses = signals.redirects.rotated();
        // If the destination is no longer listed, do not ask the client to move. That node may have
        // been drained since it was chosen.
        let Some(at) = addresses.iter().position(|address| address == destination) else { return };
        addresses.swap(0, at);
        metrics::counter!("synod_connections_asked_to_move_total").increment(1);
        let resume = self.resume_token();
        self.session.handle_drain(addresses, resume);
    }

    /// Replaces the set of watched users.
    fn watch_presence(&mut self, users: BTreeSet<UserId>) {
        let Some(identity) = &self.identity else { return };
        let watch = self
            .presence_watch
            .get_or_insert_with(|| self.context.watches.register(&identity.user));
        watch.set(users);
    }
}

/// Waits for presence updates of watched users. Never completes if there is no subscription.
async fn next_presence_updates(watch: Option<&WatchHandle>) -> Vec<(UserId, PresenceUpdate)> {
    match watch {
        Some(watch) => watch.next_updates().await,
        None => std::future::pending().await,
    }
}
