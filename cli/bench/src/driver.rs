//! Drives one benchmark connection, as a task on its worker thread's runtime.
//!
//! Frames are read and written in batches, so a busy connection makes few system calls. After a
//! disconnect the driver connects to the next node and resends unacknowledged messages with the
//! same order numbers, so the benchmark itself cannot create duplicates.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use common::exit::Failure;
use proto::frames::{Deliver, Problem, Sent, send, sent, server_frame::Frame};
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep, sleep_until},
};
use transport::{FramedConnection, http};

use super::{
    accounts::Account,
    arrivals::ArrivalTracker,
    stats::{BenchStats, MeasurementWindow},
    wire::{self, PendingSend, RunClock},
};

/// Maximum number of incoming frames that are handled before the frames queued in response are
/// written.
const FRAMES_PER_BATCH: usize = 64;
/// Maximum number of unacknowledged sends per client in an open loop (sending at a fixed rate).
/// Further sends are delayed, and the delay counts towards their latency.
const UNACKED_MAX: usize = 256;
/// How long to wait for outstanding responses after the window ends.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout from dialling to the `Welcome` frame.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Upper bound on the retry delay that a node can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);

/// State shared by all connections of one worker thread.
pub(super) struct WorkerState {
    pub(super) http: http::Client,
    pub(super) transport: synod_client::Transport,
    pub(super) nodes: Vec<SocketAddr>,
    pub(super) clock: RunClock,
    pub(super) size: usize,
    pub(super) confirm: bool,
    /// Senders use `POST /v1/messages` instead of their connection.
    pub(super) rest: bool,
    pub(super) stats: RefCell<BenchStats>,
    /// Set by the history benchmark.
    pub(super) pages: Option<HistoryParams>,
    /// Set by the fan-out benchmark, which measures when the last member receives each message.
    pub(super) arrivals: Option<RefCell<ArrivalTracker>>,
    /// Messages in flight per connection in a closed loop. A message is in flight until it is
    /// acknowledged and, if `arrivals` is set, delivered to every member.
    pub(super) in_flight_max: usize,
    /// Notified when a message has reached every member.
    pub(super) fully_delivered: Notify,
}

impl WorkerState {
    /// Creates the default state: one message in flight, minimal message size and no arrival
    /// tracking.
    ///
    /// Each worker thread needs its own state, because sockets belong to the runtime that created
    /// them.
    pub(super) fn new(config: &synod_client::Config) -> Self {
        Self {
            http: http::Client::new(
                config.tls().expect("the TLS configuration was validated earlier"),
            ),
            transport: config.transport,
            nodes: config.nodes.clone(),
            clock: RunClock::new(),
            size: 0,
            confirm: false,
            rest: false,
            stats: RefCell::new(BenchStats::new()),
            pages: None,
            arrivals: None,
            in_flight_max: 1,
            fully_delivered: Notify::new(),
        }
    }
}

/// Parameters of the history benchmark's reads.
#[derive(Debug, Clone, Copy)]
pub(super) struct HistoryParams {
    /// Messages per page.
    pub(super) page_size: u32,
    /// Pages in the conversation.
    pub(super) pages: u32,
    pub(super) consistency: proto::frames::Consistency,
}

/// The account and the work assigned to one connection.
pub(super) struct ClientSlot {
    pub(super) account: Account,
    /// The conversations that this client sends to, round robin.
    pub(super) targets: Vec<send::To>,
    /// Scheduled send times from the pacer, in an open loop.
    pub(super) ticks: Option<mpsc::Receiver<Instant>>,
}

/// A connection could not be established.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("cannot connect to {0}: {1}")]
    Dial(SocketAddr, transport::DialError),
    #[error("handshake with {0} failed for user {1}: {2}")]
    Handshake(SocketAddr, String, String),
}

/// Connects to `node`, authenticates, and waits for the `Welcome` frame.
pub(super) async fn connect(
    state: &WorkerState,
    account: &Account,
    node: SocketAddr,
) -> Result<FramedConnection, ConnectError> {
    let handshake = async {
        let dialled = synod_client::dial(&state.http, node, state.transport).await;
        let mut conn = dialled.map_err(|e| ConnectError::Dial(node, e))?;
        let handshake_error =
            |reason: String| ConnectError::Handshake(node, account.user.clone(), reason);
        let mut hello = VecDeque::from([wire::hello(&account.token)]);
        conn.writer.send(&mut hello).await.map_err(|e| handshake_error(e.to_string()))?;
        loop {
            let frame = conn.reader.next().await.map_err(|e| handshake_error(e.to_string()))?;
            let frame = frame.ok_or_else(|| handshake_error("connection closed".into()))?;
            match wire::decode(frame) {
                Ok(Some(Frame::Welcome(_))) => return Ok(conn),
                Ok(Some(Frame::Problem(problem))) => return Err(handshake_error(problem.detail)),
                Ok(_) => {}
                Err(error) => return Err(handshake_error(error.to_string())),
            }
        }
    };
    tokio::time::timeout(CONNECT_TIMEOUT, handshake).await.unwrap_or_else(|_| {
        Err(ConnectError::Handshake(node, account.user.clone(), "timed out".into()))
    })
}

/// Reads the next frame. Returns `None` for a frame type that this version does not know.
pub(super) async fn read_frame(conn: &mut FramedConnection) -> Result<Option<Frame>, Failure> {
    let frame = conn.reader.next().await.map_err(Failure::unavailable)?;
    let frame = frame.ok_or_else(|| Failure::unavailable("connection closed"))?;
    wire::decode(frame).map_err(Failure::internal)
}

/// Converts a node's error response into a failure that aborts the benchmark.
pub(super) fn problem_to_failure(problem: &Problem) -> Failure {
    Failure::unavailable(format!("{}: {}", problem.code, problem.detail))
}

/// Returns whether a node refused a send because of load, and said when to retry.
fn is_refusal(problem: &Problem) -> bool {
    matches!(problem.code.as_str(), "rate_limited" | "overloaded") && problem.retry_after_ms > 0
}

/// One connection and its messages in flight.
pub(super) struct ConnectionDriver {
    state: Rc<WorkerState>,
    slot: ClientSlot,
    conn: FramedConnection,
    window: MeasurementWindow,
    /// Whether the connection keeps a fixed number of messages in flight (closed loop). Otherwise
    /// it sends on each tick of the pacer, which ticks at a fixed rate.
    closed_loop: bool,
    /// Messages sent so far, not counting resends.
    sent_count: u64,
    unacked: BTreeMap<u64, PendingSend>,
    /// The last order number used in each conversation. Used only if one message is sent at a time.
    ///
    /// With several messages in flight, the node assigns the numbers instead. If the client
    /// assigned them, one refusal would leave a gap, and every later message would be refused too.
    orders: Vec<u64>,
    next_target: usize,
    last_tag: u64,
    out: VecDeque<Bytes>,
    /// Set when a node has asked the client to retry later. Nothing is sent before this time.
    retry_at: Option<Instant>,
}

impl ConnectionDriver {
    pub(super) fn new(
        state: Rc<WorkerState>,
        slot: ClientSlot,
        conn: FramedConnection,
        window: MeasurementWindow,
    ) -> ConnectionDriver {
        let orders = vec![0; slot.targets.len()];
        ConnectionDriver {
            closed_loop: slot.ticks.is_none(),
            state,
            slot,
            conn,
            window,
            unacked: BTreeMap::new(),
            orders,
            next_target: 0,
            sent_count: 0,
            last_tag: 0,
            out: VecDeque::new(),
            retry_at: None,
        }
    }

    /// Runs until the window has ended and all sends are acknowledged, or `DRAIN_TIMEOUT` has
    /// passed.
    pub(super) async fn run(mut self) {
        let end = sleep_until(self.window.end);
        tokio::pin!(end);
        let mut ticks = self.slot.ticks.take();
        let mut draining = false;
        self.fill_pipeline();
        loop {
            if !self.out.is_empty() && self.conn.writer.send(&mut self.out).await.is_err() {
                if !self.reconnect().await {
                    break;
                }
                continue;
            }
            let window_ended = Instant::now() >= self.window.end;
            if window_ended && self.unacked.is_empty() {
                return;
            }
            let has_capacity = self.unacked.len() < UNACKED_MAX;
            tokio::select! {
                biased;
                frame = self.conn.reader.next() => {
                    if !self.handle_frames(frame) && !self.reconnect().await {
                        break;
                    }
                }
                tick = next_tick(&mut ticks), if has_capacity => self.send_due_messages(tick, &mut ticks),
                () = wait_for_retry(self.retry_at) => self.resend_unacked(),
                () = self.state.fully_delivered.notified(), if self.waits_for_arrivals() => {}
                () = &mut end => {
                    if draining {
                        break;
                    }
                    draining = true;
                    end.as_mut().reset(self.window.end + DRAIN_TIMEOUT);
                }
            }
            self.fill_pipeline();
        }
        for pending in self.unacked.values() {
            let waited = pending.scheduled_at.elapsed().as_secs_f64();
            self.state.stats.borrow_mut().record_error(format!("no response after {waited:.1} s"));
        }
        for _ in 0..ticks.map_or(0, |ticks| ticks.len()) {
            self.state.stats.borrow_mut().record_error("not sent before the run ended".to_owned());
        }
    }

    /// Sends a message for this tick and for any other ticks that are already queued.
    fn send_due_messages(&mut self, tick: Instant, ticks: &mut Option<mpsc::Receiver<Instant>>) {
        self.send_message(tick);
        while self.unacked.len() < UNACKED_MAX
            && let Some(Ok(tick)) = ticks.as_mut().map(mpsc::Receiver::try_recv)
        {
            self.send_message(tick);
        }
    }

    /// Handles a batch of incoming frames. Returns `false` if the connection is broken.
    fn handle_frames(&mut self, first: Result<Option<Bytes>, transport::TransportError>) -> bool {
        let mut incoming = first;
        for handled in 1.. {
            let Ok(Some(frame)) = incoming else { return false };
            let Ok(frame) = wire::decode(frame) else { return false };
            match frame {
                Some(Frame::Sent(sent)) => self.on_sent(sent),
                Some(Frame::Deliver(deliver)) => self.on_deliver(deliver),
                Some(Frame::GoAway(_)) => return false,
                _ => {}
            }
            if handled == FRAMES_PER_BATCH {
                break;
            }
            let Some(next) = self.conn.reader.try_next() else { break };
            incoming = next;
        }
        true
    }

    /// Returns whether this connection must wait on `fully_delivered`, which is the case only for a
    /// closed-loop sender with arrival tracking.
    ///
    /// In other modes that notification never fires, and registering a waiter would add a cost to
    /// every message.
    fn waits_for_arrivals(&self) -> bool {
        self.state.arrivals.is_some() && self.closed_loop && self.is_sender()
    }

    fn is_sender(&self) -> bool {
        !self.slot.targets.is_empty()
    }

    /// In a closed loop, sends messages until the in-flight limit is reached.
    fn fill_pipeline(&mut self) {
        if !self.closed_loop || !self.is_sender() || self.retry_at.is_some() {
            return;
        }
        while self.in_flight() < self.state.in_flight_max {
            // Read the clock again for each message. A message is identified by its scheduled time,
            // so two messages must not share one.
            let now = Instant::now();
            if now >= self.window.end {
                return;
            }
            self.send_message(now);
        }
    }

    fn assigns_order_numbers(&self) -> bool {
        self.closed_loop && self.state.in_flight_max == 1
    }

    /// Returns the number of messages that are unacknowledged or have not reached every member.
    fn in_flight(&self) -> usize {
        let arrivals = self.state.arrivals.as_ref();
        let completed = arrivals.map_or(self.sent_count, |tracker| tracker.borrow().completed());
        let undelivered =
            usize::try_from(self.sent_count.saturating_sub(completed)).unwrap_or(usize::MAX);
        undelivered.max(self.unacked.len())
    }

    /// Queues the next message. Its latency is measured from `scheduled_at`.
    fn send_message(&mut self, scheduled_at: Instant) {
        let target_index = self.next_target;
        self.next_target = (self.next_target + 1) % self.slot.targets.len();
        self.last_tag += 1;
        self.sent_count += 1;
        let order = if self.assigns_order_numbers() { self.orders[target_index] + 1 } else { 0 };
        self.orders[target_index] = order;
        let to = self.slot.targets[target_index].clone();
        let pending = PendingSend { tag: self.last_tag, target_index, to, order, scheduled_at };
        self.out.push_back(pending.encode(self.state.clock, self.state.size));
        self.unacked.insert(pending.tag, pending);
    }

    fn on_sent(&mut self, response: Sent) {
        let Some(pending) = self.unacked.get(&response.tag) else { return };
        let now = Instant::now();
        match response.result {
            Some(sent::Result::Stored(_)) => {
                if self.window.contains(now) {
                    let delay = now.saturating_duration_since(pending.scheduled_at);
                    self.state.stats.borrow_mut().acks.record(delay);
                }
                self.unacked.remove(&response.tag);
            }
            Some(sent::Result::Problem(problem)) => {
                let is_refusal = is_refusal(&problem);
                let mut stats = self.state.stats.borrow_mut();
                if is_refusal {
                    stats.refused += u64::from(self.window.contains(now));
                } else {
                    stats.record_error(format!("{}: {}", problem.code, problem.detail));
                }
                if is_refusal && !self.closed_loop {
                    // In an open loop, drop a refused message. Resending it would raise the offered
                    // load above the requested rate.
                    self.unacked.remove(&response.tag);
                } else if problem.retryable || problem.unknown {
                    let delay = Duration::from_millis(problem.retry_after_ms.max(5));
                    self.retry_at = Some(now + delay.min(RETRY_AFTER_MAX));
                } else {
                    // The failed send did not use up its order number, so the next message reuses
                    // it. If the node says that it expects a higher number, use that one instead.
                    let unused = pending.order.max(1).max(problem.expected);
                    self.orders[pending.target_index] = unused - 1;
                    self.unacked.remove(&response.tag);
                }
            }
            None => {}
        }
    }

    fn on_deliver(&mut self, deliver: Deliver) {
        let now = Instant::now();
        let in_window = self.window.contains(now);
        let mut stats = self.state.stats.borrow_mut();
        for message in &deliver.messages {
            if self.state.rest && message.sender == self.slot.account.user {
                continue;
            }
            let text = message.body.as_ref().map_or("", |body| body.text.as_str());
            let Some(scheduled_at) = self.state.clock.parse_timestamp(text) else { continue };
            let latency = now.saturating_duration_since(scheduled_at);
            let mut arrivals = self.state.arrivals.as_ref().map(RefCell::borrow_mut);
            let is_complete =
                arrivals.as_mut().is_some_and(|arrivals| arrivals.record(scheduled_at));
            if in_window {
                stats.deliveries.record(latency);
            }
            if in_window && is_complete {
                stats.last_arrivals.record(latency);
            }
            if is_complete {
                self.state.fully_delivered.notify_one();
            }
        }
        drop(stats);
        if self.state.confirm
            && let Some(last) = deliver.messages.last()
        {
            self.last_tag += 1;
            let frame = wire::confirm(self.last_tag, last.conversation.clone(), last.seq);
            self.out.push_back(frame);
        }
    }

    /// Resends all unacknowledged messages, oldest first, with their original order numbers.
    fn resend_unacked(&mut self) {
        self.retry_at = None;
        let clock = self.state.clock;
        let size = self.state.size;
        self.out.extend(self.unacked.values().map(|pending| pending.encode(clock, size)));
    }

    /// Tries the nodes in turn until one accepts the connection. Returns `false` if none did before
    /// the drain deadline.
    async fn reconnect(&mut self) -> bool {
        self.state.stats.borrow_mut().record_error("connection lost".to_owned());
        self.out.clear();
        let nodes = self.state.nodes.clone();
        let home_index = nodes.iter().position(|node| *node == self.slot.account.node).unwrap_or(0);
        let mut attempt = home_index;
        while Instant::now() < self.window.end + DRAIN_TIMEOUT {
            sleep(RECONNECT_DELAY).await;
            attempt += 1;
            let node = nodes[attempt % nodes.len()];
            match connect(&self.state, &self.slot.account, node).await {
                Ok(conn) => {
                    self.conn = conn;
                    self.resend_unacked();
                    return true;
                }
                Err(error) => tracing::warn!(%error, "benchmark client failed to reconnect"),
            }
        }
        false
    }
}

/// Waits for the pacer's next tick. Never completes in a closed loop or after the pacer has
/// stopped.
pub(super) async fn next_tick(ticks: &mut Option<mpsc::Receiver<Instant>>) -> Instant {
    match ticks {
        Some(receiver) => match receiver.recv().await {
            Some(tick) => tick,
            None => std::future::pending().await,
        },
        None => std::future::pending().await,
    }
}

async fn wait_for_retry(retry_at: Option<Instant>) {
    match retry_at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use transport::{ca::CertificateAuthority, memory_connection};

    use super::*;

    /// Returns a sender's driver and the node's end of its connection.
    fn driver(ticks: Option<mpsc::Receiver<Instant>>) -> (ConnectionDriver, FramedConnection) {
        let (ca, _) = CertificateAuthority::create("test").expect("a test CA");
        let node = SocketAddr::from(([127, 0, 0, 1], 1));
        let config = synod_client::Config::new(vec![node], ca.certificate_pem().into());
        let account = Account { user: "alice".to_owned(), token: String::new(), node };
        let targets = vec![send::To::Receiver("bob".to_owned())];
        let slot = ClientSlot { account, targets, ticks };
        let state = WorkerState::new(&config);
        let (conn, server) = memory_connection();
        let window = MeasurementWindow::starting_in(Duration::ZERO, Duration::from_secs(3600));
        (ConnectionDriver::new(Rc::new(state), slot, conn, window), server)
    }

    #[test]
    fn refusal_is_not_an_error_and_only_a_closed_loop_retries_it() {
        // Returns the counts of refusals, errors and messages to resend.
        let outcome = |ticks, code: &str, retry_after_ms| {
            let (mut driver, _server) = driver(ticks);
            driver.send_message(Instant::now());
            let code = code.to_owned();
            let problem = Problem { code, retryable: true, retry_after_ms, ..Problem::default() };
            let result = Some(sent::Result::Problem(problem));
            driver.on_sent(Sent { tag: 1, result, ..Sent::default() });
            let stats = driver.state.stats.borrow();
            (stats.refused, stats.errors, driver.unacked.len())
        };
        let open_loop = || Some(mpsc::channel(1).1);
        assert_eq!(outcome(open_loop(), "overloaded", 50), (1, 0, 0));
        assert_eq!(outcome(None, "overloaded", 50), (1, 0, 1));
        assert_eq!(outcome(open_loop(), "overloaded", 0), (0, 1, 1));
        assert_eq!(outcome(open_loop(), "unavailable", 50), (0, 1, 1));
    }

    #[test]
    fn frame_beyond_the_batch_limit_is_left_for_the_next_batch() {
        let (mut driver, mut server) = driver(None);
        let mut frames = VecDeque::from(vec![Bytes::new(); FRAMES_PER_BATCH]);
        server
            .writer
            .send(&mut frames)
            .now_or_never()
            .expect("the buffer has capacity")
            .expect("the send succeeds");
        assert!(driver.handle_frames(Ok(Some(Bytes::new()))), "the connection is still open");
        assert_eq!(driver.conn.reader.try_next(), Some(Ok(Some(Bytes::new()))));
        assert_eq!(driver.conn.reader.try_next(), None, "all other frames were handled");
    }
}
