//! An external client: a device that uses only the documented JSON protocol over a WebSocket,
//! without the Rust client.
//!
//! It assigns its own order numbers and retries each message until the outcome is known. To test
//! deduplication, it resends some messages, also through other connections and nodes, and sends
//! some conflicting messages with an order number that is already used. The `unnumbered` module has
//! a variant without order numbers.

mod unnumbered;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use checkers::{OpKind, OpTransport, OpValue, payload_hash};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::population::{self, message_id};
use super::shared::SharedState;
use super::websocket::{JsonSocket, TlsDialer, frame_items};
use crate::recorder::OpContext;
use crate::rng::SeededRng;

/// An attempt without a response after this long has an unknown outcome.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before reconnecting or retrying.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const WRITE_QUEUE_MAX: usize = 64;
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

/// A device that uses only the JSON protocol.
#[derive(Debug)]
pub(crate) struct ExternalClient {
    shared: Arc<SharedState>,
    trust: TlsDialer,
    actor: usize,
    node: AtomicU8,
    connection_count: AtomicU32,
    outgoing: Mutex<Option<mpsc::Sender<Value>>>,
    attempts: Mutex<Attempts>,
    received: Vec<AtomicU64>,
    /// The highest delivered and read seqs reported so far, per conversation.
    last_status: Mutex<HashMap<usize, (u64, u64)>>,
}

/// Matches responses to send attempts. In the JSON protocol, a response identifies only the
/// message, not which attempt to send it is being answered.
#[derive(Debug, Default)]
struct Attempts {
    /// The latest unanswered attempt on this connection, by message id. It may have timed out.
    unanswered: HashMap<String, oneshot::Sender<Value>>,
    /// The ids of the messages for which two attempts were unanswered at the same time on one
    /// connection.
    ///
    /// If such a message is refused, it is unclear which attempt was refused: the refusal may be
    /// the late response to the earlier one. The set is never cleared, because a refusal can be
    /// recorded after its connection has closed.
    overlapping: HashSet<String>,
}

impl Attempts {
    /// Returns a receiver for the next response that names this message.
    fn start(&mut self, id: &str) -> oneshot::Receiver<Value> {
        let (waiter, response) = oneshot::channel();
        if self.unanswered.insert(id.to_owned(), waiter).is_some() {
            self.overlapping.insert(id.to_owned());
        }
        response
    }

    fn record_response(&mut self, id: &str, item: &Value) {
        if let Some(waiter) = self.unanswered.remove(id) {
            // The waiter may have timed out.
            let _ = waiter.send(item.clone());
        }
    }
}

/// A workload message. `order` is the harness's counter, which the history uses. `wire_order` is
/// the `orderNumber` sent to the server, or 0 to omit it.
#[derive(Debug, Clone)]
struct TestMessage {
    chat: usize,
    order: u64,
    wire_order: u64,
    id: String,
    text: String,
}

/// The result of one send attempt.
#[derive(Debug)]
enum SendResponse {
    Stored(u64),
    Refused {
        code: String,
        retryable: bool,
        unknown: bool,
        expected: u64,
    },
    /// The connection closed or the response timed out.
    NoResponse,
}

/// The outcome of a send op, after all its retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendOutcome {
    Stored,
    /// The message was refused and not stored, so its order number can be reused.
    Refused,
    /// Another message already has this order number.
    Conflict,
    Unknown,
}

impl ExternalClient {
    pub(crate) fn new(shared: Arc<SharedState>, trust: TlsDialer, actor: usize) -> Arc<Self> {
        let chats = shared.population.actors[actor].chats.len();
        Arc::new(Self {
            shared,
            trust,
            actor,
            node: AtomicU8::new(0),
            connection_count: AtomicU32::new(0),
            outgoing: Mutex::default(),
            attempts: Mutex::default(),
            received: (0..chats).map(|_| AtomicU64::new(0)).collect(),
            last_status: Mutex::default(),
        })
    }

    /// Returns the actor's index in the population.
    pub(crate) fn actor(&self) -> usize {
        self.actor
    }

    /// Returns whether the device is connected and the connect op has been recorded.
    pub(crate) fn is_connected(&self) -> bool {
        self.outgoing.lock().is_some()
    }

    /// Returns the number of the latest connection.
    pub(crate) fn connection_number(&self) -> u32 {
        self.connection_count.load(Ordering::Relaxed)
    }

    /// Returns the last seq received in the device's `chat_index`-th conversation.
    pub(crate) fn received(&self, chat_index: usize) -> u64 {
        self.received[chat_index].load(Ordering::Relaxed)
    }

    /// Stays connected forever, moving to the next node whenever the connection ends.
    pub(crate) async fn connection_loop(self: Arc<Self>) {
        let token = &self.shared.slots[self.actor].credentials.access_token;
        let nodes = &self.shared.plan.nodes;
        let mut attempt = self.actor;
        loop {
            attempt += 1;
            let node = attempt % nodes.len();
            if let Ok(socket) = JsonSocket::connect(&self.trust, nodes[node], token).await {
                let connection = self.connection_count.fetch_add(1, Ordering::Relaxed) + 1;
                self.run_connection(socket, u8::try_from(node + 1).unwrap_or(0), connection).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads and writes one connection until it closes.
    async fn run_connection(&self, mut socket: JsonSocket, node: u8, connection: u32) {
        let device = self.shared.slots[self.actor].device;
        let (sender, mut outgoing) = mpsc::channel(WRITE_QUEUE_MAX);
        self.node.store(node, Ordering::Relaxed);
        // Record the connect before any send, so that the checkers can attribute sends to
        // connections.
        self.shared.recorder.record_observation(
            node,
            OpTransport::Text,
            OpValue::Connect { device, connection },
        );
        *self.outgoing.lock() = Some(sender);
        loop {
            tokio::select! {
                frame = socket.recv() => match frame {
                    Some(frame) => frame_items(frame).into_iter().for_each(|item| self.handle_item(connection, item)),
                    None => break,
                },
                item = outgoing.recv() => match item {
                    Some(item) if socket.send(&item).await.is_ok() => {}
                    _ => break,
                },
            }
        }
        *self.outgoing.lock() = None;
        self.node.store(0, Ordering::Relaxed);
        self.attempts.lock().unanswered.clear();
        self.shared.recorder.record_observation(
            node,
            OpTransport::Text,
            OpValue::Disconnect { device, connection },
        );
        socket.close().await;
    }

    fn handle_item(&self, connection: u32, item: Value) {
        let shared = &self.shared;
        let text = |field: &str| item[field].as_str().unwrap_or_default();
        let id = text("messageId");
        let chat = text("conversationId").parse::<chat::ConversationId>().ok();
        let chat = chat.and_then(|id| shared.chat_index(id.as_bytes()));
        let seq = item["sequence"].as_u64().unwrap_or(0);
        if item.get("messageText").is_some() {
            if let Some(chat) = chat {
                self.record_delivery(
                    connection,
                    chat,
                    seq,
                    text("senderId"),
                    id,
                    text("messageText"),
                );
            }
            return;
        }
        if let Some(chat) = chat.filter(|_| seq > 0 && item["receivedServer"] == json!(true)) {
            self.record_status(
                chat,
                seq,
                item["delivered"] == json!(true),
                item["read"] == json!(true),
            );
        }
        self.attempts.lock().record_response(id, &item);
    }

    fn record_delivery(
        &self,
        connection: u32,
        chat: usize,
        seq: u64,
        sender: &str,
        id: &str,
        text: &str,
    ) {
        let shared = &self.shared;
        let (sender_device, order) = population::parse_message_id(id).unwrap_or(("?", 0));
        let from = shared.recorder.device(sender, sender_device);
        let conv = shared.conv_refs[chat];
        let device = shared.slots[self.actor].device;
        let hash = payload_hash(id, text);
        let node = self.node.load(Ordering::Relaxed);
        shared.recorder.record_observation(
            node,
            OpTransport::Text,
            OpValue::Deliver { conv, device, connection, seq, from, order, hash, chain: 0 },
        );
        shared.observe_seq(chat, seq);
        if let Some(chat_index) =
            shared.population.actors[self.actor].chats.iter().position(|own| *own == chat)
        {
            self.received[chat_index].fetch_max(seq, Ordering::Relaxed);
        }
    }

    fn record_status(&self, chat: usize, seq: u64, delivered: bool, read: bool) {
        let shared = &self.shared;
        let conv = shared.conv_refs[chat];
        let device = shared.slots[self.actor].device;
        let mut last_status = self.last_status.lock();
        let (max_delivered, max_read) = last_status.entry(chat).or_default();
        let advanced = (delivered && seq > *max_delivered) || (read && seq > *max_read);
        let regressed = (!delivered && seq <= *max_delivered) || (!read && seq <= *max_read);
        if delivered {
            *max_delivered = seq.max(*max_delivered);
        }
        if read {
            *max_read = seq.max(*max_read);
        }
        if advanced || regressed {
            let node = self.node.load(Ordering::Relaxed);
            shared.recorder.record_observation(
                node,
                OpTransport::Text,
                OpValue::Status { conv, device, seq, delivered, read },
            );
        }
    }

    fn to_json(&self, message: &TestMessage) -> Value {
        let population = &self.shared.population;
        let to = population.path_name(message.chat, self.actor);
        let field =
            if population.chats[message.chat].group.is_some() { "groupId" } else { "receiverId" };
        let mut item = json!({
            "senderId": population.actors[self.actor].user.as_str(), "messageId": message.id,
            "timestamp": "today", "attachment": false, "messageText": message.text,
        });
        item[field] = to.into();
        if message.wire_order > 0 {
            item["orderNumber"] = message.wire_order.into();
        }
        item
    }

    /// Queues the message on the current connection and returns a receiver for the response, or
    /// `None` if disconnected.
    async fn enqueue(&self, message: &TestMessage) -> Option<oneshot::Receiver<Value>> {
        let outgoing = self.outgoing.lock().clone()?;
        let response = self.attempts.lock().start(&message.id);
        outgoing.send(self.to_json(message)).await.ok()?;
        Some(response)
    }

    /// Sends on the current connection and waits for the response.
    async fn send_once(&self, message: &TestMessage) -> SendResponse {
        let pending = self.enqueue(message).await;
        wait_for_response(pending).await
    }

    /// Opens a separate connection to `node`, sends on it and waits for the response.
    async fn send_on_new_connection(&self, message: &TestMessage, node: usize) -> SendResponse {
        let token = &self.shared.slots[self.actor].credentials.access_token;
        let address = self.shared.plan.nodes[node];
        let Ok(mut socket) = JsonSocket::connect(&self.trust, address, token).await else {
            return SendResponse::NoResponse;
        };
        let exchange = async {
            socket.send(&self.to_json(message)).await.ok()?;
            loop {
                let frame = socket.recv().await?;
                let is_response = |item: &Value| {
                    item["messageId"] == message.id && item.get("messageText").is_none()
                };
                if let Some(response) = frame_items(frame).into_iter().find(is_response) {
                    return Some(parse_response(&response));
                }
            }
        };
        let response = timeout(RESPONSE_TIMEOUT, exchange).await;
        socket.close().await;
        response.ok().flatten().unwrap_or(SendResponse::NoResponse)
    }

    fn op_context(&self, process: u32) -> OpContext {
        OpContext { process, node: self.node.load(Ordering::Relaxed), transport: OpTransport::Text }
    }

    fn record_send(
        &self,
        context: OpContext,
        kind: OpKind,
        message: &TestMessage,
        seq: u64,
        code: Option<&str>,
    ) {
        let shared = &self.shared;
        let conv = shared.conv_refs[message.chat];
        let device = shared.slots[self.actor].device;
        let hash = payload_hash(&message.id, &message.text);
        let error = code.map(|code| shared.recorder.error_code(code));
        let value = OpValue::Send {
            conv,
            device,
            order: message.order,
            hash,
            seq,
            duplicate: false,
            error,
        };
        shared.recorder.record(context, kind, value);
    }

    /// Sends messages to one conversation, one at a time, until the run stops.
    pub(crate) async fn send_loop(self: Arc<Self>, chat_index: usize, mut rng: SeededRng) {
        let workload = &self.shared.plan.workload;
        let chat = self.shared.population.actors[self.actor].chats[chat_index];
        let mut process = self.shared.recorder.new_process();
        let mut order = 0;
        let mut last_stored = 0;
        while self.shared.rate_limiter.acquire().await {
            order += 1;
            let id = message_id(&self.shared.slots[self.actor].credentials, chat, order);
            let text = self.shared.message_text(chat, self.actor, order);
            let mut message = TestMessage { chat, order, wire_order: last_stored + 1, id, text };
            loop {
                let outcome =
                    self.send_with_retries(&mut message, &mut process, rng.chance(500)).await;
                match outcome {
                    SendOutcome::Stored | SendOutcome::Conflict => {
                        last_stored = last_stored.max(message.wire_order)
                    }
                    SendOutcome::Unknown if !self.shared.is_stopping() => continue,
                    SendOutcome::Refused | SendOutcome::Unknown => {}
                }
                if outcome == SendOutcome::Stored && rng.chance(u64::from(workload.repeats)) {
                    self.send_duplicate(&message, &mut process, &mut rng).await;
                }
                if outcome == SendOutcome::Stored && rng.chance(u64::from(workload.conflicts)) {
                    self.send_conflicting(&message, &mut process).await;
                }
                break;
            }
        }
    }

    /// Performs one send op: retries until the outcome is known or the send timeout expires.
    async fn send_with_retries(
        &self,
        message: &mut TestMessage,
        process: &mut u32,
        give_up_early: bool,
    ) -> SendOutcome {
        let timeout = Duration::from_secs(self.shared.plan.workload.send_timeout_seconds);
        let deadline = Instant::now() + timeout;
        self.record_send(self.op_context(*process), OpKind::Invoke, message, 0, None);
        let mut maybe_stored = false;
        let mut last_code = String::from("unanswered");
        loop {
            match self.send_once(message).await {
                SendResponse::Stored(seq) => {
                    self.shared.observe_seq(message.chat, seq);
                    self.record_send(self.op_context(*process), OpKind::Ok, message, seq, None);
                    return SendOutcome::Stored;
                }
                SendResponse::Refused { code, expected, .. } if code == "out_of_order" => {
                    message.wire_order = expected.max(1);
                    last_code = code;
                }
                SendResponse::Refused { code, retryable: false, unknown: false, .. } => {
                    let is_conflict = code == "conflict";
                    self.record_failure(message, process, maybe_stored, &code);
                    return if is_conflict { SendOutcome::Conflict } else { SendOutcome::Refused };
                }
                SendResponse::Refused { code, unknown, .. } => {
                    maybe_stored |= unknown;
                    last_code = code;
                    if !maybe_stored && give_up_early {
                        self.record_failure(message, process, false, &last_code);
                        return SendOutcome::Refused;
                    }
                    sleep(RETRY_INTERVAL).await;
                }
                SendResponse::NoResponse => maybe_stored = true,
            }
            if Instant::now() >= deadline || (maybe_stored && self.shared.is_stopping()) {
                self.record_failure(message, process, maybe_stored, &last_code);
                return if maybe_stored { SendOutcome::Unknown } else { SendOutcome::Refused };
            }
        }
    }

    /// Records the send as failed, or as indeterminate if it may have been stored.
    fn record_failure(
        &self,
        message: &TestMessage,
        process: &mut u32,
        maybe_stored: bool,
        code: &str,
    ) {
        let maybe_stored = maybe_stored || self.attempts.lock().overlapping.contains(&message.id);
        let kind = if maybe_stored { OpKind::Info } else { OpKind::Fail };
        self.record_send(self.op_context(*process), kind, message, 0, Some(code));
        if maybe_stored {
            *process = self.shared.recorder.new_process();
        }
    }

    /// Resends a stored message, on any connection and with or without its order number. The server
    /// must return the same seq.
    async fn send_duplicate(&self, message: &TestMessage, process: &mut u32, rng: &mut SeededRng) {
        let mut duplicate = message.clone();
        if rng.chance(300) {
            duplicate.wire_order = 0;
        }
        self.record_send(self.op_context(*process), OpKind::Invoke, &duplicate, 0, None);
        let response = if rng.chance(700) {
            self.send_on_new_connection(&duplicate, rng.index(self.shared.plan.nodes.len())).await
        } else {
            self.send_once(&duplicate).await
        };
        self.record_completion(&duplicate, process, &response);
    }

    /// Sends a different message with the same order number as `message`. The server must refuse
    /// the new message and never deliver it.
    async fn send_conflicting(&self, message: &TestMessage, process: &mut u32) {
        let mut conflicting = message.clone();
        conflicting.id.push('x');
        conflicting.text.push_str(" or not");
        self.record_send(self.op_context(*process), OpKind::Invoke, &conflicting, 0, None);
        let response = self.send_once(&conflicting).await;
        self.record_completion(&conflicting, process, &response);
    }

    fn record_completion(&self, message: &TestMessage, process: &mut u32, response: &SendResponse) {
        match response {
            SendResponse::Stored(seq) => {
                self.shared.observe_seq(message.chat, *seq);
                self.record_send(self.op_context(*process), OpKind::Ok, message, *seq, None);
            }
            SendResponse::Refused { code, unknown, .. } => {
                self.record_failure(message, process, *unknown, code)
            }
            SendResponse::NoResponse => self.record_failure(message, process, true, "unanswered"),
        }
    }

    /// Periodically confirms the messages received in one conversation. The protocol does not
    /// acknowledge confirmations, so they are recorded as indeterminate.
    pub(crate) async fn confirm_loop(self: Arc<Self>, chat_index: usize, mut rng: SeededRng) {
        let shared = &self.shared;
        let chat = shared.population.actors[self.actor].chats[chat_index];
        let conv = shared.conv_refs[chat];
        let device = shared.slots[self.actor].device;
        let mut confirmed = 0;
        while !shared.is_stopping() {
            sleep(CONFIRM_INTERVAL).await;
            let seq = self.received(chat_index);
            let Some(outgoing) = self.outgoing.lock().clone() else { continue };
            if seq <= confirmed {
                continue;
            }
            let read = rng.chance(u64::from(shared.plan.workload.read_marks));
            let mut item = json!({"conversationId": shared.population.chats[chat].id.to_string(), "sequence": seq});
            item[if read { "read" } else { "delivered" }] = true.into();
            let context = self.op_context(shared.recorder.new_process());
            shared.recorder.record(
                context,
                OpKind::Invoke,
                OpValue::Confirm { conv, device, seq, read, error: None },
            );
            if outgoing.send(item).await.is_ok() {
                confirmed = seq;
            }
            shared.recorder.record(
                context,
                OpKind::Info,
                OpValue::Confirm { conv, device, seq, read, error: None },
            );
        }
    }
}

/// Waits for the response to a queued message. Returns `NoResponse` if it was not queued or the
/// wait times out.
async fn wait_for_response(pending: Option<oneshot::Receiver<Value>>) -> SendResponse {
    let Some(response) = pending else {
        sleep(RETRY_INTERVAL).await;
        return SendResponse::NoResponse;
    };
    match timeout(RESPONSE_TIMEOUT, response).await {
        Ok(Ok(item)) => parse_response(&item),
        _ => SendResponse::NoResponse,
    }
}

fn parse_response(item: &Value) -> SendResponse {
    if item["receivedServer"] == json!(true) {
        return SendResponse::Stored(item["sequence"].as_u64().unwrap_or(0));
    }
    let error = &item["error"];
    let code = error["code"].as_str().unwrap_or("no_code").to_owned();
    SendResponse::Refused {
        retryable: error["retryable"] == json!(true),
        unknown: code == "unknown_outcome" || code == "internal",
        expected: error["expected"].as_u64().unwrap_or(0),
        code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_overlap_only_if_one_is_unanswered_when_the_next_starts() {
        let mut attempts = Attempts::default();
        drop(attempts.start("answered"));
        attempts.record_response("answered", &json!("refused"));
        drop(attempts.start("answered"));

        drop(attempts.start("timed-out"));
        let mut retry = attempts.start("timed-out");
        attempts.record_response("timed-out", &json!("refused"));
        assert_eq!(retry.try_recv(), Ok(json!("refused")));
        assert_eq!(attempts.overlapping, HashSet::from(["timed-out".to_owned()]));
    }

    #[test]
    fn unknown_outcome_is_not_parsed_as_definite_refusal() {
        let error = json!({"code": "unknown_outcome", "retryable": true});
        let item = json!({"receivedServer": false, "error": error});
        assert!(matches!(parse_response(&item), SendResponse::Refused { unknown: true, .. }));
        let error = json!({"code": "unavailable", "retryable": true});
        let item = json!({"receivedServer": false, "error": error});
        assert!(matches!(parse_response(&item), SendResponse::Refused { unknown: false, .. }));
        let stored = json!({"receivedServer": true, "sequence": 7});
        assert!(matches!(parse_response(&stored), SendResponse::Stored(7)));
    }
}
