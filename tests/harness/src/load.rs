//! Background load for tests: clients that send continuously and record their receipts, and checks
//! that read the messages back.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use chat::{ConversationId, Seq, UserId};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use synod_client::{
    Client, Config, Consistency, Credentials, HistoryQuery, OutgoingMessage, Recipient,
    RequestError, RestError, SendError, SendReceipt,
};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use crate::{Polling, TEST_TIMEOUT, eventually};

const PASSWORD: &str = "correct horse battery";
/// The number of sender and receiver pairs of [`BackgroundLoad::start`].
pub const PAIRS: usize = 4;
/// A sender's pause between two messages.
const SEND_INTERVAL: Duration = Duration::from_millis(15);
/// A sender's pause between two messages while the test is not waiting for messages. It is longer
/// than `SEND_INTERVAL`, because sending at that rate all the time would take half a core.
const IDLE_SEND_INTERVAL: Duration = Duration::from_millis(75);
/// The client's own send timeout plus a margin.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a node or a receiver may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the user id `name`. Panics if it is invalid.
pub fn user(name: &str) -> UserId {
    UserId::parse(name).expect("a valid user id")
}

/// Like [`synod_client::register`], for a busy machine: retries for [`TEST_TIMEOUT`], and repeats a request
/// whose outcome is unknown.
pub async fn register(config: &Config, name: &UserId, password: &str) -> Result<(), RestError> {
    let config = Config { request_timeout: TEST_TIMEOUT, ..config.clone() };
    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut may_exist = false;
    loop {
        match Box::pin(synod_client::register(&config, name, password)).await {
            Err(RestError::Unknown(_)) if Instant::now() < deadline => may_exist = true,
            Err(RestError::Refused { status: 409, .. }) if may_exist => return Ok(()),
            result => return result,
        }
    }
}

/// Like [`synod_client::login`], for a busy machine: retries for [`TEST_TIMEOUT`].
pub async fn login(
    config: &Config,
    name: &UserId,
    password: &str,
    device_name: &str,
) -> Result<Credentials, RestError> {
    let config = Config { request_timeout: TEST_TIMEOUT, ..config.clone() };
    Box::pin(synod_client::login(&config, name, password, device_name)).await
}

/// The messages that one sender sent, with their receipts.
pub struct SentMessages {
    /// The recipient, who does not send in this conversation.
    pub to: UserId,
    /// The sender's session.
    pub sender: Credentials,
    /// The acknowledged texts, in the order in which they must be stored.
    pub receipts: Vec<(SendReceipt, String)>,
}

/// When the senders send.
#[derive(Debug, Clone, Copy)]
pub enum Pace {
    /// Each sender waits for its acknowledgement, and then pauses.
    ClosedLoop,
    /// The senders are spread over the nodes, and send at a fixed rate without waiting for
    /// responses.
    OpenLoop {
        /// Messages per second, of all senders together.
        rate: f64,
        /// The length to which texts are padded.
        bytes: usize,
    },
}

/// The state that the sender tasks share with the `BackgroundLoad` that owns them.
#[derive(Default)]
struct LoadState {
    is_stopped: bool,
    /// For each acknowledged message: its latency, and the time at which it was due to be sent.
    acked: Vec<(Duration, Instant)>,
    /// The number of acknowledgements that the test is waiting for.
    target: usize,
    /// One pair of values for each message that is in flight or is next to be sent. The first value
    /// is the time at which the message is due. The second identifies its sender and receiver by
    /// their pair number.
    pending: BTreeSet<(Instant, usize)>,
    failed: Vec<FailedSend>,
}

/// The text and error of a failed send. The message may or may not be stored. The client already
/// retries until its send timeout, so any such failure fails the test.
pub type FailedSend = (String, SendError);

/// Senders that run on a runtime of their own.
pub struct BackgroundLoad {
    state: Arc<Mutex<LoadState>>,
    runtime: Runtime,
    senders: Vec<JoinHandle<SentMessages>>,
}

impl BackgroundLoad {
    /// Starts [`PAIRS`] senders in a closed loop.
    pub fn start(config: &Config) -> Self {
        let pairs: Vec<_> = (0..PAIRS).map(pair_users).collect();
        Self::start_with(config, &pairs, Pace::ClosedLoop).expect("the users can sign up")
    }

    /// Creates the accounts of these senders and recipients, one after another, and then starts the
    /// senders. Each pair needs a conversation of its own.
    pub fn start_with(
        config: &Config,
        pairs: &[[UserId; 2]],
        pace: Pace,
    ) -> Result<Self, RestError> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let state = Arc::<Mutex<LoadState>>::default();
        for name in pairs.iter().flatten().collect::<BTreeSet<_>>() {
            runtime.block_on(register(config, name, PASSWORD))?;
        }
        let mut senders = Vec::new();
        for (pair, [from, to]) in pairs.iter().enumerate() {
            let sender = runtime.block_on(login(config, from, PASSWORD, "test"))?;
            let sent = SentMessages { to: to.clone(), sender, receipts: Vec::new() };
            senders.push(Sender { pair, sent, state: Arc::clone(&state) });
        }
        let spawn = |sender: Sender| runtime.spawn(sender.run(config.clone(), pace, pairs.len()));
        let senders = senders.into_iter().map(spawn).collect();
        Ok(Self { state, runtime, senders })
    }

    /// Waits until `more` further messages are acknowledged.
    pub fn wait_for_acks(&self, more: usize) {
        let target = self.state.lock().acked.len() + more;
        self.state.lock().target = target;
        eventually("messages are acknowledged", || {
            let state = self.state.lock();
            assert!(state.failed.is_empty(), "no send fails: {:?}", state.failed);
            state.acked.len() >= target
        });
    }

    /// Waits until every message due before `time` is acknowledged or has failed.
    pub fn wait_for_responses(&self, time: Instant) -> Result<(), String> {
        let polling = Polling { timeout: RESPONSE_TIMEOUT, ..Polling::MEASUREMENT };
        polling.until("every send has a response", || {
            Ok(self.state.lock().pending.first().is_none_or(|(due, _)| *due >= time))
        })
    }

    /// Returns the latency and the due time of each acknowledged message that was due in
    /// `from..to`. A message's latency is measured from the time at which it was due to be sent.
    pub fn latencies(&self, from: Instant, to: Instant) -> Vec<(Duration, Instant)> {
        let state = self.state.lock();
        state.acked.iter().copied().filter(|(_, due)| (from..to).contains(due)).collect()
    }

    /// Stops the senders and waits for the sends in flight.
    pub fn finish(self) -> (Runtime, Vec<SentMessages>, Vec<FailedSend>) {
        self.state.lock().is_stopped = true;
        let sent = self.runtime.block_on(futures::future::try_join_all(self.senders));
        let failed = std::mem::take(&mut self.state.lock().failed);
        (self.runtime, sent.expect("no sender panics"), failed)
    }

    /// Like [`Self::finish`], but asserts that no send failed.
    pub fn stop(self) -> (Runtime, Vec<SentMessages>) {
        let (runtime, sent, failed) = self.finish();
        assert!(failed.is_empty(), "no send fails: {failed:?}");
        (runtime, sent)
    }
}

struct FinishedSend {
    due: Instant,
    text: String,
    outcome: Result<SendReceipt, SendError>,
}

struct Sender {
    pair: usize,
    sent: SentMessages,
    state: Arc<Mutex<LoadState>>,
}

impl Sender {
    async fn run(mut self, mut config: Config, pace: Pace, pairs: usize) -> SentMessages {
        let mut due = Instant::now();
        let mut interval = None;
        let mut width = 0;
        if let Pace::OpenLoop { rate, bytes } = pace {
            let first_node = self.pair % config.nodes.len();
            config.nodes.rotate_left(first_node);
            due += Duration::from_secs_f64(self.pair as f64 / rate);
            interval = Some(Duration::from_secs_f64(pairs as f64 / rate));
            width = bytes;
        }
        let connected = Client::connect(config, self.sent.sender.clone());
        let (client, mut inbox) = connected.expect("a valid config");
        // Drain the inbox, so that it does not fill up.
        tokio::spawn(async move { while inbox.next().await.is_some() {} });
        let mut in_flight = FuturesUnordered::new();
        for number in 0_u64.. {
            self.state.lock().pending.insert((due, self.pair));
            while let Ok(Some(result)) = timeout_at(due, in_flight.next()).await {
                self.record(result);
            }
            tokio::time::sleep_until(due).await;
            if self.state.lock().is_stopped {
                break;
            }
            let text = format!("{:-<width$}", format!("{}.{number}", self.pair));
            let to = Recipient::User(self.sent.to.clone());
            let sending = client.submit(OutgoingMessage::text(to, text.clone()));
            let sending =
                async move { FinishedSend { due, text, outcome: async { sending?.await }.await } };
            if let Some(interval) = interval {
                in_flight.push(sending);
                due += interval;
            } else {
                self.record(sending.await);
                let state = self.state.lock();
                let is_idle = state.acked.len() >= state.target;
                due = Instant::now() + if is_idle { IDLE_SEND_INTERVAL } else { SEND_INTERVAL };
            }
        }
        while let Some(result) = in_flight.next().await {
            self.record(result);
        }
        if interval.is_some() {
            // Concurrent sends complete in any order, but must be stored in the order of their numbers.
            let number = |text: &str| text.split(['.', '-']).nth(1)?.parse::<u64>().ok();
            self.sent.receipts.sort_by_key(|(_, text)| number(text));
        }
        self.sent.sender = client.credentials();
        client.stop().await;
        self.sent
    }

    fn record(&mut self, send: FinishedSend) {
        let FinishedSend { due, text, outcome } = send;
        let latency = due.elapsed();
        let mut state = self.state.lock();
        state.pending.remove(&(due, self.pair));
        match outcome {
            Ok(receipt) => {
                state.acked.push((latency, due));
                self.sent.receipts.push((receipt, text));
            }
            Err(error) => state.failed.push((text, error)),
        }
    }
}

fn pair_users(pair: usize) -> [UserId; 2] {
    ["sender", "receiver"].map(|name| user(&format!("{name}-{pair}")))
}

/// Returns the slot of a pair's conversation.
pub fn slot_of(pair: usize) -> u16 {
    let [from, to] = pair_users(pair);
    ConversationId::direct(&from, &to).slot()
}

/// Reads the sender's whole conversation from the nodes in `config`.
pub async fn read_history(
    config: &Config,
    sent: &SentMessages,
) -> Result<Vec<(Seq, String)>, RequestError> {
    let (client, _inbox) =
        Client::connect(config.clone(), sent.sender.clone()).expect("a valid config");
    let mut all: Vec<(Seq, String)> = Vec::new();
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let query = HistoryQuery {
            conversation: Recipient::User(sent.to.clone()),
            after: all.last().map_or(Seq(0), |(seq, _)| *seq),
            before: None,
            limit: 100,
            consistency: Consistency::Linearizable,
        };
        let page = match client.history(query).await {
            // Retry after a timeout, because a node that has just restarted responds only after it
            // has caught up.
            Err(RequestError::Timeout) if Instant::now() < deadline => continue,
            result => result?,
        };
        if page.messages.is_empty() {
            client.stop().await;
            return Ok(all);
        }
        for message in page.messages {
            all.push((Seq(message.seq), message.body.map(|body| body.text).unwrap_or_default()));
        }
    }
}

/// Reads every conversation from each of these nodes. Returns the number of messages read, and a
/// description of each difference between a node's copy of a conversation and what was
/// acknowledged.
pub async fn compare_history(
    sent: &[SentMessages],
    failed: &[FailedSend],
    nodes: &[SocketAddr],
    ca: &[u8],
) -> Result<(usize, Vec<String>), String> {
    let mut count = 0;
    let mut differences = Vec::new();
    for node in nodes {
        let config = Config { discover_nodes: false, ..Config::new(vec![*node], ca.to_vec()) };
        for sent in sent {
            let log = read_history(&config, sent).await.map_err(|e| format!("{node}: {e}"))?;
            count += log.len();
            let acked = sent.receipts.iter().map(|(receipt, text)| (receipt.seq, text.as_str()));
            let has_failed = |text: &str| failed.iter().any(|(failed, _)| failed == text);
            if let Some(difference) = find_difference(acked, has_failed, &log) {
                differences
                    .push(format!("{node}, {} to {}: {difference}", sent.sender.user, sent.to));
            }
        }
    }
    Ok((count, differences))
}

/// Describes the first lost, altered, duplicated or misplaced message in `log`, if any.
fn find_difference<'a>(
    mut acked: impl Iterator<Item = (Seq, &'a str)>,
    has_failed: impl Fn(&str) -> bool,
    log: &[(Seq, String)],
) -> Option<String> {
    let mut failed_but_stored = BTreeSet::new();
    for ((seq, text), next) in log.iter().zip(1..) {
        if seq.0 != next {
            return Some(format!("found seq {seq} where {next} was expected"));
        }
        if has_failed(text) && failed_but_stored.insert(text) {
            continue;
        }
        let expected = acked.next();
        if expected != Some((*seq, text)) {
            return Some(format!("{seq} is {text:?}, but the next receipt is {expected:?}"));
        }
    }
    acked.next().map(|(seq, _)| format!("seq {seq} was acknowledged, but the log ends before it"))
}

/// Asserts that each of these nodes has every acknowledged message, once and in order.
pub fn assert_history(runtime: &Runtime, sent: &[SentMessages], nodes: &[SocketAddr], ca: &[u8]) {
    let compared = runtime.block_on(compare_history(sent, &[], nodes, ca));
    let (_, differences) = compared.expect("the nodes respond");
    assert!(differences.is_empty(), "{differences:#?}");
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
        for (pair, receiver) in self.0.iter().enumerate() {
            let [_, to] = pair_users(pair);
            let sent = sent.iter().find(|sent| sent.to == to).expect("each receiver has a sender");
            let last = sent.receipts.last().expect("messages were sent").0.seq.0;
            let mut received = Vec::new();
            while received.last() != Some(&last) {
                let Ok(seq) = receiver.recv_timeout(CATCH_UP_TIMEOUT) else { break };
                received.push(seq);
            }
            let first = *received.first().expect("messages were received");
            let expected: Vec<u64> = (first..=last).collect();
            assert_eq!(received, expected, "{to} received every message once and in order");
        }
        std::thread::sleep(DUPLICATE_WAIT);
        for (pair, receiver) in self.0.iter().enumerate() {
            assert_eq!(receiver.try_recv().ok(), None, "receiver {pair} got no late duplicate");
        }
    }
}

/// How long to wait for a duplicate after the last message.
const DUPLICATE_WAIT: Duration = Duration::from_millis(500);

async fn run_receiver(config: Config, pair: usize, seqs: mpsc::Sender<u64>) {
    let [_, name] = pair_users(pair);
    let credentials = login(&config, &name, PASSWORD, "listener").await.expect("the user exists");
    let (client, mut inbox) = Client::connect(config, credentials).expect("a valid config");
    while let Some(event) = inbox.next().await {
        if let synod_client::ClientEvent::Message(message) = event
            && seqs.send(message.seq).is_err()
        {
            break;
        }
    }
    client.stop().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_send_may_be_stored_without_a_receipt() {
        let differs = |log: &[&str]| {
            let log: Vec<_> = (1..).map(Seq).zip(log.iter().map(ToString::to_string)).collect();
            let acked = [(Seq(1), "a"), (Seq(2), "b")].into_iter();
            find_difference(acked, |text| text == "failed", &log).is_some()
        };
        assert!(!differs(&["a", "b"]) && !differs(&["a", "b", "failed"]));
        for log in [&["a"][..], &["b", "a"], &["a", "b", "b"], &["a", "b", "failed", "failed"]] {
            assert!(differs(log), "{log:?}");
        }
    }
}
