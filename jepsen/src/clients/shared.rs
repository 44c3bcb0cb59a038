//! State shared by all devices of a run: the population and its credentials, the history recorder,
//! the rate limiter, the current phase, and the highest seq seen in each conversation.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chat::ConversationId;
use checkers::{ConversationRef, DeviceRef, MessageEntry, UserRef, payload_hash};
use proto::frames;
use serde::{Deserialize, Serialize};
use synod_client::{Config, Credentials, EncryptionStatus, Transport, UnreadableReason};
use tokio::sync::watch;
use tokio::time::timeout;
use transport::{ClientTls, http};

use super::assets::UploadedAssets;
use super::encryption::CiphertextIndex;
use super::population::{self, ClientKind, Population};
use super::rate_limiter::RateLimiter;
use crate::recorder::HistoryRecorder;
use crate::scenario::Workload;

/// The configuration of the client process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClientsPlan {
    /// The client addresses of all nodes, including those that join later. The first is node 1.
    pub nodes: Vec<SocketAddr>,
    /// The number of nodes, counted from the start of `nodes`, that are cluster members at the end
    /// of the run. The final reads go to these nodes.
    pub final_nodes: usize,
    /// The path of the CA certificate that signs the nodes' certificates.
    pub ca: PathBuf,
    /// An API key with which to read the event feed.
    pub api_key: String,
    /// The seed for the population and all random choices.
    pub seed: u64,
    /// The workload to run.
    pub workload: Workload,
    /// The path of the history file to write.
    pub history: PathBuf,
    /// The number of shards, used to compute which shard owns a conversation.
    pub shards: u32,
    /// The time allowed for the final reads, in seconds.
    pub drain_seconds: u64,
}

/// The phase of a run, as announced by the harness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RunPhase {
    /// No fault has been injected yet.
    Quiet,
    /// The nemesis is injecting faults.
    Faults,
    /// All faults are healed.
    Healed,
    /// No new ops may start.
    Stop,
}

/// A logged-in actor: its credentials and its ids in the history.
#[derive(Debug, Clone)]
pub(crate) struct ClientSlot {
    pub(crate) credentials: Credentials,
    pub(crate) device: DeviceRef,
    pub(crate) user: UserRef,
}

#[derive(Debug)]
pub(crate) struct SharedState {
    pub(crate) plan: ClientsPlan,
    pub(crate) population: Population,
    pub(crate) slots: Vec<ClientSlot>,
    pub(crate) conv_refs: Vec<ConversationRef>,
    pub(crate) recorder: HistoryRecorder,
    pub(crate) rate_limiter: RateLimiter,
    pub(crate) phase: watch::Receiver<RunPhase>,
    pub(crate) ca_pem: Vec<u8>,
    pub(crate) http: http::Client,
    pub(crate) assets: UploadedAssets,
    pub(crate) ciphertexts: CiphertextIndex,
    chat_indexes: BTreeMap<ConversationId, usize>,
    heads: Vec<AtomicU64>,
}

impl SharedState {
    pub(crate) fn new(
        plan: ClientsPlan,
        population: Population,
        slots: Vec<ClientSlot>,
        recorder: HistoryRecorder,
        ca_pem: Vec<u8>,
        tls: ClientTls,
        phase: watch::Receiver<RunPhase>,
    ) -> Self {
        let conv_refs = population
            .chats
            .iter()
            .map(|chat| recorder.conversation(&chat.id.to_string()))
            .collect();
        let chat_indexes =
            population.chats.iter().enumerate().map(|(index, chat)| (chat.id, index)).collect();
        let heads = population.chats.iter().map(|_| AtomicU64::new(0)).collect();
        let rate_limiter = RateLimiter::start(plan.workload.rate.max(1));
        let http = http::Client::with_timeout(tls, Duration::from_secs(6));
        Self {
            plan,
            population,
            slots,
            conv_refs,
            recorder,
            rate_limiter,
            phase,
            ca_pem,
            http,
            assets: Default::default(),
            ciphertexts: Default::default(),
            chat_indexes,
            heads,
        }
    }

    pub(crate) fn phase(&self) -> RunPhase {
        *self.phase.borrow()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.phase() >= RunPhase::Stop
    }

    /// Waits until the run has reached `phase`.
    pub(crate) async fn wait_for_phase(&self, phase: RunPhase) {
        let mut phase_rx = self.phase.clone();
        // Ignore the error: it means that the channel's sender was dropped, so the run is over.
        let _ = phase_rx.wait_for(|now| *now >= phase).await;
    }

    /// Sleeps for `duration`, or until the run stops if that is sooner.
    pub(crate) async fn sleep_unless_stopped(&self, duration: Duration) {
        // The result is ignored, because the caller checks the phase whether or not the wait timed
        // out.
        let _ = timeout(duration, self.wait_for_phase(RunPhase::Stop)).await;
    }

    /// Returns the index of the conversation with this id, if it belongs to the workload.
    pub(crate) fn chat_index(&self, id: &[u8]) -> Option<usize> {
        self.chat_indexes.get(&ConversationId::from_bytes(id).ok()?).copied()
    }

    /// Notes that a client has seen `seq` in `chat`.
    pub(crate) fn observe_seq(&self, chat: usize, seq: u64) {
        self.heads[chat].fetch_max(seq, Ordering::Relaxed);
    }

    /// Returns the highest seq that any client has seen in `chat`.
    pub(crate) fn head(&self, chat: usize) -> u64 {
        self.heads[chat].load(Ordering::Relaxed)
    }

    /// Returns a client config that tries `first_node` (counted from 0) first.
    pub(crate) fn client_config(&self, client_kind: ClientKind, first_node: usize) -> Config {
        let mut nodes = self.plan.nodes.clone();
        let count = nodes.len();
        nodes.rotate_left(first_node % count);
        let transport = match client_kind {
            ClientKind::Quic => Transport::Quic,
            ClientKind::WebTransport => Transport::WebTransport,
            ClientKind::WebSocket | ClientKind::Text => Transport::WebSocket,
        };
        Config {
            transport,
            send_timeout: Duration::from_secs(self.plan.workload.send_timeout_seconds),
            auto_confirm: false,
            ..Config::new(nodes, self.ca_pem.clone())
        }
    }

    /// Returns a unique message text of the configured length.
    pub(crate) fn message_text(&self, chat: usize, actor: usize, order: u64) -> String {
        let mut text = format!("{actor} to {chat}, {order}: ");
        let length = self.plan.workload.text_bytes as usize;
        while text.len() < length {
            text.push(char::from(b'a' + (order % 26) as u8));
        }
        text
    }

    /// Reconstructs a workload message's text from its sender and id. Returns an empty string for
    /// other messages.
    pub(crate) fn expected_text(&self, chat: usize, message: &frames::Message) -> String {
        let actor =
            self.population.actors.iter().position(|actor| actor.user.as_str() == message.sender);
        let order = population::parse_message_id(&message.message_id).map(|(_, order)| order);
        actor
            .zip(order)
            .map_or_else(String::new, |(actor, order)| self.message_text(chat, actor, order))
    }

    /// Converts a received message into a history entry.
    pub(crate) fn history_entry(&self, message: &frames::Message) -> MessageEntry {
        let text = message.body.as_ref().map_or("", |body| body.text.as_str());
        let hash = match EncryptionStatus::of(message) {
            EncryptionStatus::Plaintext
            | EncryptionStatus::Decrypted
            | EncryptionStatus::Relation
            | EncryptionStatus::Handshake => payload_hash(&message.message_id, text),
            // A message must never be unreadable for one of these reasons. If it is, give it a hash
            // that matches no send, so that the checker reports it.
            EncryptionStatus::Unreadable(
                reason @ (UnreadableReason::AuthenticationFailed
                | UnreadableReason::UnexpectedPlaintext
                | UnreadableReason::InvalidHandshake),
            ) => payload_hash(&message.message_id, &format!("{reason:?}")),
            EncryptionStatus::Unreadable(_) => 0,
        };
        let device = chat::DeviceId(message.device).to_string();
        let order = population::parse_message_id(&message.message_id).map_or(0, |(_, order)| order);
        MessageEntry {
            seq: message.seq,
            from: self.recorder.device(&message.sender, &device),
            order,
            hash,
            chain: chain_prefix(&message.chain),
            time_ms: message.at_ms,
        }
    }
}

/// Returns the first eight bytes of a chain hash, or 0 if it is shorter.
pub(crate) fn chain_prefix(chain: &[u8]) -> u64 {
    chain.first_chunk::<8>().map_or(0, |prefix| u64::from_be_bytes(*prefix))
}
