//! A workload device that uses the Rust client over QUIC, WebTransport or a WebSocket.
//!
//! It keeps several sends in flight, records deliveries, confirms them, and disconnects and
//! reconnects. A send is one op, however often the client retries it internally.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use chat::{MessageId, Seq};
use checkers::{OpKind, OpTransport, OpValue, payload_hash};
use parking_lot::Mutex;
use synod_client::store::MemoryStore;
use synod_client::{
    Certainty, Client, ClientEvent, OutgoingMessage, RequestError, SendError, SendFuture,
    SendReceipt,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::population::{ClientKind, message_id};
use super::shared::{RunPhase, SharedState};
use crate::recorder::OpContext;
use crate::rng::SeededRng;

const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// Poll interval while the device has no session or its outbox is not drained.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for a send beyond the client's own send timeout.
const SEND_TIMEOUT_GRACE: Duration = Duration::from_secs(5);

/// A device that uses the Rust client.
#[derive(Debug)]
pub(crate) struct NativeClient {
    shared: Arc<SharedState>,
    actor: usize,
    transport: OpTransport,
    session: Mutex<Option<Client>>,
    /// The task that records the session's deliveries. It finishes once it has recorded all of
    /// them.
    inbox_task: Mutex<Option<JoinHandle<()>>>,
    /// The client's store, which persists across sessions. A device that uses encryption needs it
    /// to keep its keys.
    memory_store: Option<MemoryStore>,
    session_count: Mutex<u32>,
    node: AtomicU8,
    /// The number of messages sent, per conversation of this device.
    send_counts: Mutex<Vec<u64>>,
    /// The last seq received, per conversation of this device.
    received: Vec<AtomicU64>,
}

/// A send that has been invoked and has not completed.
struct PendingSend {
    context: OpContext,
    chat: usize,
    order: u64,
    hash: u64,
}

impl NativeClient {
    pub(crate) fn new(shared: Arc<SharedState>, actor: usize) -> Arc<Self> {
        let chats = shared.population.actors[actor].chats.len();
        let transport = match shared.population.actors[actor].client_kind {
            ClientKind::Quic => OpTransport::Quic,
            ClientKind::WebTransport => OpTransport::WebTransport,
            ClientKind::WebSocket | ClientKind::Text => OpTransport::WebSocket,
        };
        let memory_store = shared.plan.workload.encrypted.then(MemoryStore::new);
        Arc::new(Self {
            shared,
            actor,
            transport,
            session: Mutex::default(),
            inbox_task: Mutex::default(),
            memory_store,
            session_count: Mutex::default(),
            node: AtomicU8::new(0),
            send_counts: Mutex::new(vec![0; chats]),
            received: (0..chats).map(|_| AtomicU64::new(0)).collect(),
        })
    }

    /// Returns the actor's index in the population.
    pub(crate) fn actor(&self) -> usize {
        self.actor
    }

    /// Returns the client, or `None` between sessions.
    pub(crate) fn client(&self) -> Option<Client> {
        self.session.lock().clone()
    }

    /// Returns whether the device is connected and the connect op has been recorded.
    pub(crate) fn is_connected(&self) -> bool {
        self.node.load(Ordering::Relaxed) != 0
    }

    /// Returns the number of the latest session, which identifies its connection in the history.
    pub(crate) fn session_number(&self) -> u32 {
        *self.session_count.lock()
    }

    /// Returns the last seq received in the device's `chat_index`-th conversation.
    pub(crate) fn received(&self, chat_index: usize) -> u64 {
        self.received[chat_index].load(Ordering::Relaxed)
    }

    /// Opens a session, trying `first_node` first, and spawns a task that records what it delivers.
    pub(crate) fn connect(self: &Arc<Self>, first_node: usize) {
        let client_kind = self.shared.population.actors[self.actor].client_kind;
        let config = self.shared.client_config(client_kind, first_node);
        let slot = &self.shared.slots[self.actor];
        let mut session = self.session.lock();
        // Reuse the existing session's credentials, because the client may have refreshed its
        // tokens.
        let credentials = session.as_ref().map_or(slot.credentials.clone(), Client::credentials);
        let (client, mut inbox) = match &self.memory_store {
            None => Client::connect(config, credentials)
                .expect("the plan should give a valid client config"),
            Some(memory_store) => {
                let store = Box::new(memory_store.clone());
                Client::connect_with_store(config, credentials, store)
                    .expect("the device's own store should open")
            }
        };
        *session = Some(client);
        drop(session);
        let connection = {
            let mut session_count = self.session_count.lock();
            *session_count += 1;
            *session_count
        };
        let this = Arc::clone(self);
        let inbox_task = tokio::spawn(async move {
            let mut is_up = false;
            while let Some(item) = inbox.next().await {
                this.handle_incoming(connection, &mut is_up, item);
            }
            if is_up {
                this.record_disconnect(connection);
            }
        });
        *self.inbox_task.lock() = Some(inbox_task);
    }

    /// Ends the session. The outcome of sends in flight becomes unknown.
    pub(crate) async fn disconnect(&self) {
        let client = self.session.lock().take();
        if let Some(client) = client {
            client.stop().await;
        }
        let inbox_task = self.inbox_task.lock().take();
        if let Some(inbox_task) = inbox_task {
            // Wait for the task that records deliveries, because the next session cannot reuse the
            // client's store until that task ends. A panic in the task is ignored, because the task
            // has still recorded what it received.
            let _ = inbox_task.await;
        }
    }

    /// Waits until the client's persistent outbox, if it has one, is empty. If the deadline passes
    /// first, returns a description of what is still in the outbox.
    pub(crate) async fn wait_for_empty_outbox(&self, deadline: Instant) -> Option<String> {
        let client = self.client().filter(|_| self.memory_store.is_some())?;
        loop {
            let status = match client.pending_sends().await {
                Ok(pending) if pending.is_empty() => return None,
                Ok(pending) => format!("{} messages are still in the outbox", pending.len()),
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline {
                return Some(format!("user {}: {status}", self.actor));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn handle_incoming(&self, connection: u32, is_up: &mut bool, item: ClientEvent) {
        let shared = &self.shared;
        let device = shared.slots[self.actor].device;
        let node = self.node.load(Ordering::Relaxed);
        match item {
            ClientEvent::Message(message) => {
                let Some(chat) = shared.chat_index(&message.conversation) else { return };
                let entry = shared.history_entry(&message);
                let seq = entry.seq;
                let from = entry.from;
                let order = entry.order;
                let hash = entry.hash;
                let chain = entry.chain;
                let conv = shared.conv_refs[chat];
                shared.recorder.record_observation(
                    node,
                    self.transport,
                    OpValue::Deliver { conv, device, connection, seq, from, order, hash, chain },
                );
                shared.observe_seq(chat, seq);
                if let Some(chat_index) = self.local_chat_index(chat) {
                    self.received[chat_index].fetch_max(seq, Ordering::Relaxed);
                }
            }
            ClientEvent::DeliveryStatus { conversation, delivered, read, .. } => {
                let Some(chat) = shared.chat_index(conversation.as_bytes()) else { return };
                let conv = shared.conv_refs[chat];
                let record_status = |seq, read| {
                    let value = OpValue::Status { conv, device, seq, delivered: true, read };
                    shared.recorder.record_observation(node, self.transport, value);
                };
                if read.0 > 0 {
                    record_status(read.0, true);
                }
                if delivered > read {
                    record_status(delivered.0, false);
                }
            }
            // The workloads do not check these events for native clients.
            ClientEvent::Change(_)
            | ClientEvent::UnapprovedChange(_)
            | ClientEvent::ChannelHead(_)
            | ClientEvent::Left { .. }
            | ClientEvent::ListChanged { .. }
            | ClientEvent::MessagesSkipped { .. }
            | ClientEvent::NewGroup { .. }
            | ClientEvent::Presence { .. }
            | ClientEvent::Typing { .. }
            | ClientEvent::NewDevices { .. }
            | ClientEvent::SendingPaused { .. }
            | ClientEvent::VerificationChanged { .. }
            | ClientEvent::MessagesRestored { .. }
            | ClientEvent::KeyBackupStopped
            | ClientEvent::Partial(_)
            | ClientEvent::WatchRefused { .. }
            | ClientEvent::HistoryRewritten { .. }
            | ClientEvent::StoreFailed { .. } => {}
            ClientEvent::CaughtUp => {
                let value = OpValue::CaughtUp { device, connection, is_final: false };
                shared.recorder.record_observation(node, self.transport, value);
            }
            ClientEvent::Connected { node } => {
                let node = u8::try_from(node).unwrap_or(0);
                if !std::mem::replace(is_up, true) {
                    shared.recorder.record_observation(
                        node,
                        self.transport,
                        OpValue::Connect { device, connection },
                    );
                }
                self.node.store(node, Ordering::Relaxed);
            }
            ClientEvent::Disconnected { .. } | ClientEvent::SessionEnded { .. } => {
                if std::mem::replace(is_up, false) {
                    self.record_disconnect(connection);
                }
            }
        }
    }

    fn record_disconnect(&self, connection: u32) {
        let device = self.shared.slots[self.actor].device;
        let node = self.node.swap(0, Ordering::Relaxed);
        self.shared.recorder.record_observation(
            node,
            self.transport,
            OpValue::Disconnect { device, connection },
        );
    }

    fn local_chat_index(&self, chat: usize) -> Option<usize> {
        self.shared.population.actors[self.actor].chats.iter().position(|own| *own == chat)
    }

    fn op_context(&self, process: u32) -> OpContext {
        OpContext { process, node: self.node.load(Ordering::Relaxed), transport: self.transport }
    }

    /// Sends messages one at a time until the run stops.
    pub(crate) async fn send_loop(self: Arc<Self>, mut rng: SeededRng) {
        let mut process = self.shared.recorder.new_process();
        let chats = self.shared.population.actors[self.actor].chats.len();
        while !self.shared.is_stopping() {
            // An offline device must not consume rate limiter permits.
            if self.client().is_none() {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            if !self.shared.rate_limiter.acquire().await {
                return;
            }
            let Some(client) = self.client() else { continue };
            let result = self.send_one(&client, &mut process, rng.index(chats)).await;
            if matches!(result, Err(SendError::OutboxFull)) {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Sends to `chat` until a message is acknowledged. Returns `false` if none is by the deadline.
    pub(crate) async fn send_final_message(&self, chat: usize, deadline: Instant) -> bool {
        let mut process = self.shared.recorder.new_process();
        while let (Some(client), Some(chat_index)) = (self.client(), self.local_chat_index(chat)) {
            if self.send_one(&client, &mut process, chat_index).await.is_ok() {
                return true;
            }
            if Instant::now() >= deadline {
                break;
            }
            sleep(RETRY_INTERVAL).await;
        }
        false
    }

    /// Sends one message, waits for its outcome and records it.
    async fn send_one(
        &self,
        client: &Client,
        process: &mut u32,
        chat_index: usize,
    ) -> Result<SendReceipt, SendError> {
        let (pending, sending) = self.submit(client, *process, chat_index);
        let result = match sending {
            Ok(sending) => self.wait_for_receipt(sending).await,
            Err(error) => Err(error),
        };
        if self.record_completion(&pending, &result) {
            *process = self.shared.recorder.new_process();
        }
        result
    }

    /// Assigns the next order number and submits the message under one lock, so that messages are
    /// queued in the order of their numbers.
    fn submit(
        &self,
        client: &Client,
        process: u32,
        chat_index: usize,
    ) -> (PendingSend, Result<SendFuture, SendError>) {
        let shared = &self.shared;
        let chat = shared.population.actors[self.actor].chats[chat_index];
        let mut send_counts = self.send_counts.lock();
        send_counts[chat_index] += 1;
        let order = send_counts[chat_index];
        let id = message_id(&shared.slots[self.actor].credentials, chat, order);
        let text = shared.message_text(chat, self.actor, order);
        let hash = payload_hash(&id, &text);
        let mut message =
            OutgoingMessage::text(shared.population.recipient(chat, self.actor), text);
        message.message_id =
            Some(MessageId::parse(&id).expect("a message id of digits and dots is valid"));
        let pending = PendingSend { context: self.op_context(process), chat, order, hash };
        self.record_send(&pending, OpKind::Invoke, 0, None);
        let sending = client.submit(message);
        (pending, sending)
    }

    async fn wait_for_receipt(&self, sending: SendFuture) -> Result<SendReceipt, SendError> {
        let send_timeout = Duration::from_secs(self.shared.plan.workload.send_timeout_seconds)
            + SEND_TIMEOUT_GRACE;
        timeout(send_timeout, sending).await.unwrap_or(Err(SendError::Unknown))
    }

    /// Records the send's completion. Returns `true` if the outcome is unknown.
    fn record_completion(
        &self,
        pending: &PendingSend,
        result: &Result<SendReceipt, SendError>,
    ) -> bool {
        match result {
            Ok(receipt) => {
                self.shared.observe_seq(pending.chat, receipt.seq.0);
                self.record_send(pending, OpKind::Ok, receipt.seq.0, None);
                false
            }
            Err(error) => {
                let unknown = error.certainty() == Certainty::Unknown;
                let kind = if unknown { OpKind::Info } else { OpKind::Fail };
                let code = match error {
                    SendError::Refused(problem) | SendError::Unavailable(problem) => &problem.code,
                    SendError::Unreachable => "unreachable",
                    SendError::Unknown | SendError::Pending => "unanswered",
                    SendError::OutboxFull => "outbox_full",
                    SendError::Stopped => "stopped",
                };
                self.record_send(pending, kind, 0, Some(code));
                unknown
            }
        }
    }

    fn record_send(&self, pending: &PendingSend, kind: OpKind, seq: u64, error: Option<&str>) {
        let recorder = &self.shared.recorder;
        let conv = self.shared.conv_refs[pending.chat];
        let device = self.shared.slots[self.actor].device;
        let error = error.map(|code| recorder.error_code(code));
        let order = pending.order;
        let hash = pending.hash;
        let context = OpContext { node: self.node.load(Ordering::Relaxed), ..pending.context };
        recorder.record(
            context,
            kind,
            OpValue::Send { conv, device, order, hash, seq, duplicate: false, error },
        );
    }

    /// Periodically confirms the messages received in one conversation.
    pub(crate) async fn confirm_loop(self: Arc<Self>, chat_index: usize, mut rng: SeededRng) {
        let mut process = self.shared.recorder.new_process();
        let mut confirmed = (0, false);
        while !self.shared.is_stopping() {
            sleep(CONFIRM_INTERVAL).await;
            let seq = self.received(chat_index);
            let read = rng.chance(u64::from(self.shared.plan.workload.read_marks));
            if seq == 0 || (seq, read) <= confirmed {
                continue;
            }
            if self.confirm_once(chat_index, seq, read, &mut process).await {
                confirmed = (seq, read);
            }
        }
    }

    /// Sends one confirmation. Returns `true` if it was acknowledged.
    pub(crate) async fn confirm_once(
        &self,
        chat_index: usize,
        seq: u64,
        read: bool,
        process: &mut u32,
    ) -> bool {
        let Some(client) = self.client() else { return false };
        let shared = &self.shared;
        let chat = shared.population.actors[self.actor].chats[chat_index];
        let conv = shared.conv_refs[chat];
        let device = shared.slots[self.actor].device;
        let value = |error| OpValue::Confirm { conv, device, seq, read, error };
        shared.recorder.record(self.op_context(*process), OpKind::Invoke, value(None));
        match client.confirm(shared.population.chats[chat].id, Seq(seq), read).await {
            Ok(cursors) => {
                let context = self.op_context(*process);
                shared.recorder.record(context, OpKind::Ok, value(None));
                let delivered = cursors.delivered.0;
                let read = cursors.read.0;
                shared.recorder.record_observation(
                    context.node,
                    self.transport,
                    OpValue::Cursor { conv, device, delivered, read, is_final: false },
                );
                true
            }
            Err(error) => {
                let unknown = error.certainty() == Certainty::Unknown;
                let kind = if unknown { OpKind::Info } else { OpKind::Fail };
                let code = match &error {
                    RequestError::Refused(problem) => &problem.code,
                    RequestError::Timeout => "unanswered",
                    RequestError::Busy => "busy",
                    RequestError::Stopped => "stopped",
                };
                shared.recorder.record(
                    self.op_context(*process),
                    kind,
                    value(Some(shared.recorder.error_code(code))),
                );
                if unknown {
                    *process = shared.recorder.new_process();
                }
                false
            }
        }
    }

    /// Disconnects when the faults start and reconnects once they are healed.
    pub(crate) async fn stay_offline_during_faults(self: Arc<Self>) {
        self.shared.wait_for_phase(RunPhase::Faults).await;
        self.disconnect().await;
        self.shared.wait_for_phase(RunPhase::Healed).await;
        self.connect(self.actor);
    }

    /// Disconnects and reconnects to a random node at random intervals until the run stops.
    pub(crate) async fn reconnect_loop(
        self: Arc<Self>,
        mean_interval: Duration,
        mut rng: SeededRng,
    ) {
        while !self.shared.is_stopping() {
            let pause =
                rng.duration_between(1, 2 * u64::try_from(mean_interval.as_millis()).unwrap_or(1));
            self.shared.sleep_unless_stopped(pause).await;
            if self.shared.is_stopping() {
                return;
            }
            self.disconnect().await;
            sleep(rng.duration_between(0, 400)).await;
            self.connect(rng.index(self.shared.plan.nodes.len()));
        }
    }
}
