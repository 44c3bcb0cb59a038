//! Background load for tests: clients that send continuously and record their receipts, and checks
//! that read the messages back.

#![allow(
    unreachable_pub,
    clippy::disallowed_methods,
    reason = "it watches real processes in real time"
)]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use chat::{ConversationId, Seq, UserId};
use client::{
    Client, Config, Consistency, Credentials, HistoryQuery, Recipient, RequestError, RestError,
    SendReceipt,
};

use crate::synod::{TEST_TIMEOUT, eventually};

const PASSWORD: &str = "correct horse battery";
/// The number of sender and receiver pairs.
pub const PAIRS: usize = 4;
/// A sender's pause between two messages.
const SEND_INTERVAL: Duration = Duration::from_millis(15);
/// The pause while the test is not waiting for messages. The full rate would take half a core.
const IDLE_SEND_INTERVAL: Duration = Duration::from_millis(75);
/// How long a node or a receiver may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

pub fn user(name: &str) -> UserId {
    UserId::parse(name).expect("a valid user id")
}

/// Like [`client::register`], for a busy machine: retries for [`TEST_TIMEOUT`], and repeats a request
/// whose outcome is unknown.
pub async fn register(config: &Config, name: &UserId, password: &str) -> Result<(), RestError> {
    let config = Config { request_timeout: TEST_TIMEOUT, ..config.clone() };
    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut may_exist = false;
    loop {
        match Box::pin(client::register(&config, name, password)).await {
            Err(RestError::Unknown(_)) if Instant::now() < deadline => may_exist = true,
            Err(RestError::Refused { status: 409, .. }) if may_exist => return Ok(()),
            result => return result,
        }
    }
}

/// Like [`client::login`], for a busy machine: retries for [`TEST_TIMEOUT`].
pub async fn login(
    config: &Config,
    name: &UserId,
    password: &str,
    device_name: &str,
) -> Result<Credentials, RestError> {
    let config = Config { request_timeout: TEST_TIMEOUT, ..config.clone() };
    Box::pin(client::login(&config, name, password, device_name)).await
}

/// The messages that one sender sent, with their receipts.
pub struct SentMessages {
    pub to: UserId,
    pub sender: Credentials,
    pub receipts: Vec<(SendReceipt, String)>,
}

/// How many messages are acknowledged, and how many the test is waiting for.
#[derive(Default)]
struct AckCounter {
    acknowledged: AtomicUsize,
    target: AtomicUsize,
}

impl AckCounter {
    fn has_reached_target(&self) -> bool {
        self.acknowledged.load(Ordering::Relaxed) >= self.target.load(Ordering::Relaxed)
    }
}

/// Senders that run on a runtime of their own.
pub struct BackgroundLoad {
    stop: Arc<AtomicBool>,
    count: Arc<AckCounter>,
    runtime: tokio::runtime::Runtime,
    senders: Vec<tokio::task::JoinHandle<SentMessages>>,
}

impl BackgroundLoad {
    /// Creates all accounts, one after another, and then starts the senders.
    pub fn start(config: &Config) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let sessions: Vec<Credentials> =
            (0..PAIRS).map(|pair| runtime.block_on(sign_up_pair(config, pair))).collect();
        let senders = sessions.into_iter().enumerate().map(|(pair, sender)| {
            let (config, stop) = (config.clone(), Arc::clone(&stop));
            runtime.spawn(run_sender(config, pair, sender, stop, Arc::clone(&count)))
        });
        let senders = senders.collect();
        Self { stop, count, runtime, senders }
    }

    /// Waits until `more` further messages are acknowledged.
    pub fn wait_for_acks(&self, more: usize) {
        let target = self.count.acknowledged.load(Ordering::Relaxed) + more;
        self.count.target.store(target, Ordering::Relaxed);
        eventually("messages are acknowledged", || self.count.has_reached_target());
    }

    pub fn stop(self) -> (tokio::runtime::Runtime, Vec<SentMessages>) {
        self.stop.store(true, Ordering::Relaxed);
        let Self { runtime, senders, .. } = self;
        let sent = runtime.block_on(async {
            let mut sent = Vec::new();
            for sender in senders {
                sent.push(sender.await.expect("the sender does not panic"));
            }
            sent
        });
        (runtime, sent)
    }
}

/// Registers a pair's users, and returns a session of the sender.
async fn sign_up_pair(config: &Config, pair: usize) -> Credentials {
    let (from, to) = (user(&format!("sender-{pair}")), user(&format!("receiver-{pair}")));
    for name in [&from, &to] {
        register(config, name, PASSWORD).await.expect("a new name");
    }
    login(config, &from, PASSWORD, "test").await.expect("the user exists")
}

async fn run_sender(
    config: Config,
    pair: usize,
    sender: Credentials,
    stop: Arc<AtomicBool>,
    count: Arc<AckCounter>,
) -> SentMessages {
    let to = user(&format!("receiver-{pair}"));
    let (client, mut inbox) = Client::connect(config, sender.clone()).expect("a valid config");
    // Drain the inbox, so that it does not fill up.
    tokio::spawn(async move { while inbox.next().await.is_some() {} });
    let mut receipts = Vec::new();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let text = format!("{pair}.{number}");
        // Any error fails the test: the client retries by itself until its send timeout.
        let receipt = client.send(Recipient::User(to.clone()), text.clone()).await;
        receipts.push((receipt.expect("no send fails"), text));
        count.acknowledged.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(if count.has_reached_target() {
            IDLE_SEND_INTERVAL
        } else {
            SEND_INTERVAL
        })
        .await;
    }
    let sender = client.credentials();
    client.stop().await;
    SentMessages { to, sender, receipts }
}

/// Returns the slot of a pair's conversation.
pub fn slot_of(pair: usize) -> u16 {
    let [from, to] = ["sender", "receiver"].map(|name| user(&format!("{name}-{pair}")));
    ConversationId::direct(&from, &to).slot()
}

/// Reads the sender's whole conversation from the nodes in `config`.
pub async fn read_history(config: &Config, sent: &SentMessages) -> Vec<(Seq, String)> {
    let (client, _inbox) =
        Client::connect(config.clone(), sent.sender.clone()).expect("a valid config");
    let mut all: Vec<(Seq, String)> = Vec::new();
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let after = all.last().map_or(Seq(0), |(seq, _)| *seq);
        let query = HistoryQuery {
            conversation: Recipient::User(sent.to.clone()),
            after,
            before: None,
            limit: 100,
            consistency: Consistency::Linearizable,
        };
        let page = match client.history(query).await {
            // A node that has just restarted responds only after it has caught up.
            Err(RequestError::Timeout) if Instant::now() < deadline => continue,
            result => result.expect("the node responds"),
        };
        if page.messages.is_empty() {
            client.stop().await;
            return all;
        }
        all.extend(
            page.messages
                .into_iter()
                .map(|message| (Seq(message.seq), message.body.expect("nothing was deleted").text)),
        );
    }
}

/// Asserts that each of these nodes has every acknowledged message, once and in order.
pub fn assert_history(
    runtime: &tokio::runtime::Runtime,
    sent: &[SentMessages],
    nodes: &[SocketAddr],
    ca: &[u8],
) {
    for node in nodes {
        let config = Config { discover_nodes: false, ..Config::new(vec![*node], ca.to_vec()) };
        for sent in sent {
            let actual = runtime.block_on(read_history(&config, sent));
            let expected: Vec<(Seq, String)> =
                sent.receipts.iter().map(|(receipt, text)| (receipt.seq, text.clone())).collect();
            assert_eq!(
                actual, expected,
                "{node} has all messages to {} once and in order",
                sent.to
            );
        }
    }
}

/// One connected device per receiver, which records the seqs that it receives.
pub struct Receivers(Vec<mpsc::Receiver<u64>>);

impl Receivers {
    /// Starts the receivers, once the first messages are acknowledged.
    pub fn start(load: &BackgroundLoad, config: &Config) -> Self {
        load.wait_for_acks(PAIRS * 2);
        let spawn_receiver = |pair| {
            let (seqs, received) = mpsc::channel();
            load.runtime.spawn(run_receiver(config.clone(), pair, seqs));
            received
        };
        Self((0..PAIRS).map(spawn_receiver).collect())
    }

    /// Asserts that each receiver got every message since it connected, once and in order.
    pub fn assert_delivered(self, sent: &[SentMessages]) {
        for (pair, receiver) in self.0.into_iter().enumerate() {
            let to = user(&format!("receiver-{pair}"));
            let sent = sent.iter().find(|sent| sent.to == to).expect("each receiver has a sender");
            let last = sent.receipts.last().expect("messages were sent").0.seq.0;
            let mut received = Vec::new();
            while received.last() != Some(&last) {
                let Ok(seq) = receiver.recv_timeout(CATCH_UP_TIMEOUT) else { break };
                received.push(seq);
            }
            received.extend(receiver.recv_timeout(DUPLICATE_WAIT));
            let first = *received.first().expect("messages were received");
            let expected: Vec<u64> = (first..=last).collect();
            assert_eq!(received, expected, "{to} received every message once and in order");
        }
    }
}

/// How long to wait for a duplicate after the last message.
const DUPLICATE_WAIT: Duration = Duration::from_millis(500);

async fn run_receiver(config: Config, pair: usize, seqs: mpsc::Sender<u64>) {
    let name = user(&format!("receiver-{pair}"));
    let credentials = login(&config, &name, PASSWORD, "listener").await.expect("the user exists");
    let (client, mut inbox) = Client::connect(config, credentials).expect("a valid config");
    while let Some(event) = inbox.next().await {
        if let client::ClientEvent::Message(message) = event
            && seqs.send(message.seq).is_err()
        {
            break;
        }
    }
    client.stop().await;
}
