//! The open-loop load of the lifecycle test. Clients send at a fixed rate regardless of responses,
//! and record acknowledgements for latency statistics and the final reads.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chat::{Seq, UserId};
use client::{
    Client, Config, Consistency, Credentials, HistoryQuery, OutgoingMessage, Recipient, SendError,
    SendReceipt, Transport, login, register,
};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::local_cluster::LocalCluster;
use crate::cluster::time::sleep;
use crate::latency::percentile;

/// Number of clients. Each is the only sender in its conversation.
const CLIENTS: usize = 64;
/// One in this many recipients is connected, as in `synod bench send`.
const ONLINE_RECIPIENT_ONE_IN: usize = 16;
/// The message size of `synod bench send`.
pub(super) const BENCH_BYTES: usize = 300;
const PASSWORD: &str = "correct horse battery";
const PAGE_SIZE: u32 = 100;
/// The client's own send timeout plus a margin.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of differences to report.
const DIFFERENCES_MAX: usize = 10;

/// The size and recipients of the clients' messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum TrafficPattern {
    /// Send 300-byte messages with one recipient in 16 connected, like `synod bench send`, which
    /// measures the capacity.
    Bench,
    /// Send short messages that are all delivered and confirmed. This doubles the commands, so the
    /// default rate nearly saturates the cluster.
    Confirmed,
}

impl TrafficPattern {
    /// Returns the recipient for client `number`: the next client, or an offline user.
    fn recipient(self, number: usize) -> UserId {
        let is_offline = self == Self::Bench && !number.is_multiple_of(ONLINE_RECIPIENT_ONE_IN);
        if is_offline { offline_user() } else { user_id((number + 1) % CLIENTS) }
    }

    /// Returns the length to which texts are padded.
    fn text_bytes(self) -> usize {
        if self == Self::Bench { BENCH_BYTES } else { 0 }
    }
}

/// An acknowledged message: when it was due, and its latency measured from then.
#[derive(Debug, Clone, Copy)]
struct AckSample {
    due: Instant,
    took: Duration,
}

#[derive(Default)]
struct LoadStats {
    acked: Vec<AckSample>,
    /// The due time and sender of each message that is scheduled next or in flight.
    pending: BTreeSet<(Instant, UserId)>,
    failed: Vec<String>,
}

/// The running clients.
pub(super) struct LoadGenerator {
    runtime: Runtime,
    stop: Arc<AtomicBool>,
    stats: Arc<Mutex<LoadStats>>,
    senders: JoinSet<Result<SenderLog, String>>,
}

/// One client and the texts acknowledged to it, by seq.
struct SenderLog {
    credentials: Credentials,
    to: UserId,
    bytes: usize,
    acked: BTreeMap<Seq, String>,
    /// Texts whose send failed and that may or may not be stored.
    unknown: Vec<String>,
}

/// What all clients sent, after the load has stopped.
pub(super) struct LoadResult {
    runtime: Runtime,
    senders: Vec<SenderLog>,
    failures: Vec<String>,
    acked: usize,
}

/// Acknowledgement latencies in a time window.
pub(super) struct LatencyStats {
    pub(super) acknowledged: usize,
    pub(super) p99_ms: f64,
    pub(super) max_ms: u64,
    /// When the slowest message was due.
    pub(super) slowest_due_at: Instant,
}

impl LoadGenerator {
    /// Registers the accounts and starts sending `rate` messages per second in total.
    pub(super) fn start(
        nodes: Vec<SocketAddr>,
        ca: Vec<u8>,
        rate: f64,
        traffic: TrafficPattern,
    ) -> Result<Self, String> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|e| e.to_string())?;
        let (stop, stats) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let config = Config { transport: Transport::WebSocket, ..Config::new(nodes, ca) };
        let accounts: Vec<Credentials> = runtime.block_on(async {
            let mut accounts = Vec::new();
            for number in 0..CLIENTS {
                accounts.push(register_and_login(&config, number).await?);
            }
            register_and_login(&config, CLIENTS).await?;
            Ok::<_, String>(accounts)
        })?;
        let interval = Duration::from_secs_f64(CLIENTS as f64 / rate);
        let mut senders = JoinSet::new();
        for (number, credentials) in accounts.into_iter().enumerate() {
            let mut config = config.clone();
            let nodes = config.nodes.len();
            config.nodes.rotate_left(number % nodes);
            let sender =
                SenderLog::new(credentials, traffic.recipient(number), traffic.text_bytes());
            let offset = interval.mul_f64(number as f64 / CLIENTS as f64);
            let task = send_loop(config, sender, (offset, interval), &stop, &stats);
            senders.spawn_on(task, runtime.handle());
        }
        Ok(Self { runtime, stop, stats, senders })
    }

    /// Returns the latencies of the messages that were due in `from..to`.
    pub(super) fn latency_between(&self, from: Instant, to: Instant) -> LatencyStats {
        let stats = self.stats.lock();
        let due = stats.acked.iter().filter(|acked| acked.due >= from && acked.due < to);
        let mut took: Vec<(Duration, Instant)> = due.map(|acked| (acked.took, acked.due)).collect();
        drop(stats);
        let mut sample_at =
            |percent| percentile(&mut took, percent).unwrap_or((Duration::ZERO, from));
        let ((p99, _), (longest, slowest_due_at)) = (sample_at(99), sample_at(100));
        LatencyStats {
            acknowledged: took.len(),
            p99_ms: p99.as_secs_f64() * 1000.0,
            max_ms: longest.as_millis() as u64,
            slowest_due_at,
        }
    }

    /// Waits until every message due before `time` is acknowledged or has failed.
    ///
    /// # Errors
    /// If a send is still pending well after the client's timeout.
    pub(super) fn wait_for_responses(&self, time: Instant) -> Result<(), String> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let oldest = self.stats.lock().pending.first().cloned();
            let overdue = oldest.filter(|(due, _)| *due < time).map(|(due, user)| {
                format!("a send by {user} has been pending for {} s", due.elapsed().as_secs())
            });
            match overdue {
                None => return Ok(()),
                Some(message) if Instant::now() >= deadline => return Err(message),
                Some(_) => sleep(POLL_INTERVAL),
            }
        }
    }

    /// Stops the clients and waits for the sends in flight.
    pub(super) fn stop(mut self) -> LoadResult {
        self.stop.store(true, Ordering::Relaxed);
        let (mut senders, mut failures) = (Vec::new(), Vec::new());
        self.runtime.block_on(async {
            while let Some(result) = self.senders.join_next().await {
                match result {
                    Ok(Ok(sender)) => senders.push(sender),
                    Ok(Err(error)) => failures.push(error),
                    Err(error) => failures.push(error.to_string()),
                }
            }
        });
        let mut stats = self.stats.lock();
        failures.append(&mut stats.failed);
        let acked = stats.acked.len();
        drop(stats);
        LoadResult { runtime: self.runtime, senders, failures, acked }
    }
}

fn user_id(number: usize) -> UserId {
    UserId::parse(&format!("life-{number}")).expect("the generated user id is valid")
}

/// Returns a registered user who never connects.
fn offline_user() -> UserId {
    user_id(CLIENTS)
}

async fn register_and_login(config: &Config, number: usize) -> Result<Credentials, String> {
    let user = user_id(number);
    register(config, &user, PASSWORD).await.map_err(|e| e.to_string())?;
    login(config, &user, PASSWORD, "lifecycle").await.map_err(|e| e.to_string())
}

struct SendResult {
    due: Instant,
    took: Duration,
    text: String,
    outcome: Result<SendReceipt, SendError>,
}

impl SenderLog {
    fn new(credentials: Credentials, to: UserId, bytes: usize) -> Self {
        Self { credentials, to, bytes, acked: BTreeMap::new(), unknown: Vec::new() }
    }

    /// Records the result of a send.
    ///
    /// # Errors
    /// If another message was acknowledged with the same seq.
    fn record(&mut self, result: SendResult, stats: &Mutex<LoadStats>) -> Result<(), String> {
        let SendResult { due, took, text, outcome } = result;
        let mut stats = stats.lock();
        stats.pending.remove(&(due, self.credentials.user.clone()));
        match outcome {
            Ok(receipt) => {
                stats.acked.push(AckSample { due, took });
                if let Some(before) = self.acked.insert(receipt.seq, text) {
                    return Err(format!(
                        "two messages were acknowledged with the same seq; the first was {before}"
                    ));
                }
            }
            Err(error) => {
                stats.failed.push(format!("{text}: {error}"));
                self.unknown.push(text);
            }
        }
        Ok(())
    }
}

/// Sends a message every `interval`, starting after `offset`, regardless of response times.
fn send_loop(
    config: Config,
    mut sender: SenderLog,
    (offset, interval): (Duration, Duration),
    stop: &Arc<AtomicBool>,
    stats: &Arc<Mutex<LoadStats>>,
) -> impl Future<Output = Result<SenderLog, String>> + use<> {
    let (stop, stats) = (Arc::clone(stop), Arc::clone(stats));
    async move {
        let connected = Client::connect(config, sender.credentials.clone());
        let (client, mut inbox) = connected.map_err(|e| e.to_string())?;
        tokio::spawn(async move { while inbox.next().await.is_some() {} });
        let user = sender.credentials.user.clone();
        let mut due = Instant::now() + offset;
        let mut in_flight = FuturesUnordered::new();
        for number in 0.. {
            stats.lock().pending.insert((due, user.clone()));
            while let Ok(Some(result)) = timeout_at(due, next_or_pending(&mut in_flight)).await {
                sender.record(result, &stats)?;
            }
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let text = format!("{:-<1$}", format!("{user}.{number}"), sender.bytes);
            let sending = client
                .submit(OutgoingMessage::text(Recipient::User(sender.to.clone()), text.clone()));
            in_flight.push(async move {
                let outcome = match sending {
                    Ok(sending) => sending.await,
                    Err(error) => Err(error),
                };
                SendResult { due, took: due.elapsed(), text, outcome }
            });
            due += interval;
        }
        while let Some(result) = in_flight.next().await {
            sender.record(result, &stats)?;
        }
        sender.credentials = client.credentials();
        client.stop().await;
        Ok(sender)
    }
}

/// Returns the next result, or stays pending if nothing is in flight.
async fn next_or_pending<F: Future>(in_flight: &mut FuturesUnordered<F>) -> Option<F::Output> {
    match in_flight.is_empty() {
        true => std::future::pending().await,
        false => in_flight.next().await,
    }
}

impl LoadResult {
    pub(super) fn acknowledged(&self) -> usize {
        self.acked
    }

    pub(super) fn failed(&self) -> usize {
        self.failures.len()
    }

    /// Reads every conversation from every node. Returns the number of messages read and the
    /// differences from what was acknowledged.
    pub(super) fn final_reads(
        &self,
        cluster: &LocalCluster,
    ) -> Result<(usize, Vec<String>), String> {
        let mut differences: Vec<String> = self
            .failures
            .iter()
            .take(DIFFERENCES_MAX)
            .map(|error| format!("failed: {error}"))
            .collect();
        let mut count = 0;
        let ca = cluster.ca_pem()?;
        for node in cluster.addresses() {
            let config = Config { discover_nodes: false, ..Config::new(vec![node], ca.clone()) };
            for sender in &self.senders {
                let log = self.runtime.block_on(read_log(&config, sender));
                let log = log.map_err(|error| format!("{node}: {error}"))?;
                count += log.len();
                if let Some(difference) = find_difference(sender, &log)
                    && differences.len() < DIFFERENCES_MAX
                {
                    differences.push(format!("{node}, {}: {difference}", sender.credentials.user));
                }
            }
        }
        Ok((count, differences))
    }
}

/// Describes the first lost, altered, duplicated or misplaced message, if any.
fn find_difference(sender: &SenderLog, log: &[(Seq, String)]) -> Option<String> {
    let mut next = 1;
    let mut texts = BTreeSet::new();
    for (seq, text) in log {
        if seq.0 != next {
            return Some(format!("found seq {seq} where {next} was expected"));
        }
        next += 1;
        if !texts.insert(text) {
            return Some(format!("{text:?} is stored twice"));
        }
        match sender.acked.get(seq) {
            Some(acked) if acked != text => {
                return Some(format!("{seq} is {text:?}, not {acked:?}"));
            }
            None if !sender.unknown.contains(text) => {
                return Some(format!("{seq} is {text:?}, which was never acknowledged"));
            }
            Some(_) | None => {}
        }
    }
    let last = sender.acked.keys().next_back()?;
    (last.0 >= next)
        .then(|| format!("seq {last} was acknowledged, but the log ends at {}", next - 1))
}

async fn read_log(config: &Config, sender: &SenderLog) -> Result<Vec<(Seq, String)>, String> {
    let connected = Client::connect(config.clone(), sender.credentials.clone());
    let (client, _inbox) = connected.map_err(|e| e.to_string())?;
    let mut all: Vec<(Seq, String)> = Vec::new();
    loop {
        let query = HistoryQuery {
            conversation: Recipient::User(sender.to.clone()),
            after: all.last().map_or(Seq(0), |(seq, _)| *seq),
            before: None,
            limit: PAGE_SIZE,
            consistency: Consistency::Linearizable,
        };
        let page = client.history(query).await.map_err(|e| e.to_string())?;
        if page.messages.is_empty() {
            client.stop().await;
            return Ok(all);
        }
        for message in page.messages {
            let text = message.body.map(|body| body.text).unwrap_or_default();
            all.push((Seq(message.seq), text));
        }
    }
}
