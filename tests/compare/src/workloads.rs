//! The workloads that run against every system. The comparison ends with an error if a request
//! fails, or if a delivered message or a page of history differs from what was sent.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, value_parser};
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use tokio::time::{sleep_until, timeout};

use crate::servers::{Servers, retry};
use crate::systems::{Conversation, PAGE_MESSAGES, Sender, System, Texts};
use crate::text;

const FEW_CLIENTS: usize = 16;
const PACED_PAIRS: u32 = 100;
const GROUP_READERS: usize = 100;
/// Messages in each conversation whose history is read.
const HISTORY_MESSAGES: usize = 500;
/// In the workload with many conversations, a client sends this many messages to one conversation
/// before it moves on to the next.
const BURST_MESSAGES: usize = 4;
/// The number of recipients in the workload with many conversations. It is large enough that no
/// single recipient is a bottleneck.
const RECIPIENTS: usize = 5000;
const CONCURRENT_CONNECTS: usize = 8;
/// Time for a new cluster to spread its leaders and finish starting.
const SETTLE_DELAY: Duration = Duration::from_secs(3);
/// A message that has not arrived after this long counts as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The size of the work.
#[derive(Args)]
pub struct Options {
    /// Duration of each workload.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Size of a message's text.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u16).range(20..=60_000))]
    bytes: u16,
    /// Number of clients in the workload that has the most clients.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..=4000))]
    clients: u16,
    /// Number of conversations per client, in the workload with many conversations.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u16).range(1..=5000))]
    conversations: u16,
    /// Messages per second while the delivery time is measured.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(100..=100_000))]
    rate: u32,
}

impl Options {
    /// Returns a time limit that is long enough for any working system to finish all workloads.
    pub fn time_limit(&self) -> Duration {
        Duration::from_secs(600 + 20 * u64::from(self.seconds))
    }
}

#[derive(Clone, Copy)]
pub enum Better {
    Higher,
    Lower,
}

/// One cell of the table.
#[derive(Clone)]
pub struct Measurement {
    pub title: String,
    pub better: Better,
    pub value: f64,
}

/// Runs all workloads. Each workload uses new users.
pub async fn run(
    system: &impl System,
    servers: &Servers,
    options: &Options,
) -> Result<Vec<Measurement>> {
    let mut run = Run {
        system,
        duration: Duration::from_secs(options.seconds.into()),
        bytes: options.bytes.into(),
        next_user: 0,
    };
    tokio::time::sleep(SETTLE_DELAY).await;
    let Options { clients, conversations, rate, .. } = *options;
    let mut delivery = run.paced_delivery(rate).await.context("delivery")?;
    let fan_out = run.fan_out().await.context("fan-out")?;
    let history = run.history().await.context("history")?;
    let few = run.closed_loop(FEW_CLIENTS, servers).await.context("few clients")?;
    let mut many = run.closed_loop(clients.into(), servers).await.context("many clients")?;
    // Measure a single client on each of the three nodes, and average the results. The node
    // matters, because a client that is connected to the leader saves a network hop.
    run.duration /= 3;
    let mut one_ms = 0.0;
    for _ in 0..3 {
        let mut one = run.closed_loop(1, servers).await.context("one client")?;
        one_ms += quantile(&mut one.latencies_ms, 0.5) / 3.0;
    }
    run.duration *= 3;
    let spread = run.many_conversations(clients.into(), conversations.into(), servers);
    let spread = spread.await.context("many conversations")?;
    let all_conversations = crate::format_value(f64::from(clients) * f64::from(conversations));

    let higher = |title: String, value| Measurement { title, better: Better::Higher, value };
    let lower = |title: String, value| Measurement { title, better: Better::Lower, value };
    Ok(vec![
        lower("1 client, median acknowledgement, ms".into(), one_ms),
        higher(format!("{FEW_CLIENTS} clients, messages/s"), few.rate),
        higher(format!("{clients} clients, messages/s"), many.rate),
        lower(
            format!("{clients} clients, p99 acknowledgement, ms"),
            quantile(&mut many.latencies_ms, 0.99),
        ),
        lower(format!("{clients} clients, server CPU per message, µs"), many.cpu_us),
        higher(
            format!("{clients} clients in {all_conversations} conversations, messages/s"),
            spread.rate,
        ),
        lower("The same, server CPU per message, µs".into(), spread.cpu_us),
        lower(format!("{rate} messages/s, median delivery, ms"), quantile(&mut delivery, 0.5)),
        higher(format!("Fan-out to {GROUP_READERS} readers, deliveries/s"), fan_out),
        higher(
            format!("History, {FEW_CLIENTS} clients, pages of {PAGE_MESSAGES} per second"),
            history,
        ),
    ])
}

/// Returns the value below which `fraction` of `values` lie. `values` must not be empty.
pub fn quantile(values: &mut [f64], fraction: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * fraction).round() as usize]
}

struct Run<'a, S> {
    system: &'a S,
    duration: Duration,
    bytes: usize,
    next_user: usize,
}

struct Sends {
    /// Acknowledged messages per second.
    rate: f64,
    latencies_ms: Vec<f64>,
    /// The servers' CPU time per message.
    cpu_us: f64,
}

impl<S: System> Run<'_, S> {
    /// Opens `count` conversations of new users.
    async fn open(
        &mut self,
        count: usize,
        readers: usize,
    ) -> Result<Vec<(Conversation, S::Sender)>> {
        let system = self.system;
        let first = self.next_user;
        self.next_user += count * (readers + 1);
        let opened = (first..self.next_user).step_by(readers + 1).map(|sender| async move {
            let conversation = Conversation { sender, readers };
            Ok((conversation, system.open(conversation).await?))
        });
        stream::iter(opened).buffered(CONCURRENT_CONNECTS).try_collect().await
    }

    /// Connects all readers of these conversations.
    async fn subscribe(&self, opened: &[(Conversation, S::Sender)]) -> Result<Vec<Texts>> {
        let readers = opened.iter().flat_map(|(conversation, _)| {
            conversation.readers().map(|reader| self.system.subscribe(*conversation, reader))
        });
        stream::iter(readers).buffered(CONCURRENT_CONNECTS).try_collect().await
    }

    /// Runs a closed-loop workload in which each client writes to one conversation.
    async fn closed_loop(&mut self, clients: usize, servers: &Servers) -> Result<Sends> {
        let mut opened = self.open(clients, 1).await?;
        self.send_bursts(&mut opened, usize::MAX, |_, _| None, servers).await
    }

    /// Runs a workload in which each client has `each` conversations, and visits them in turn,
    /// writing a few messages to each.
    ///
    /// Every conversation gets a first message beforehand, so that no conversation is created
    /// during the measured time.
    async fn many_conversations(
        &mut self,
        clients: usize,
        each: usize,
        servers: &Servers,
    ) -> Result<Sends> {
        let mut opened = self.open(clients, 1).await?;
        let first = self.next_user;
        self.next_user += RECIPIENTS;
        let created = (first..self.next_user).map(|user| self.system.create_recipient(user));
        stream::iter(created).buffered(CONCURRENT_CONNECTS).try_collect::<()>().await?;
        let recipient = |client, turn| first + (client * each + turn % each) % RECIPIENTS;
        let greetings = opened.iter_mut().enumerate().map(async |(client, (_, sender))| {
            for turn in 0..each {
                sender.turn_to(recipient(client, turn));
                sender.send(&text::generate(self.bytes, Instant::now())).await?;
            }
            anyhow::Ok(())
        });
        try_join_all(greetings).await?;
        let recipient = |client, turn| Some(recipient(client, turn));
        self.send_bursts(&mut opened, BURST_MESSAGES, recipient, servers).await
    }

    /// Lets each client send its next message as soon as the previous one is acknowledged. At the
    /// end, each client reads back its newest page of history. No reader is connected.
    ///
    /// A client sends in turns of `burst` messages. Before each turn, it calls `recipient(client,
    /// turn)`. If that returns a user, the client switches to its conversation with that user.
    async fn send_bursts(
        &self,
        opened: &mut [(Conversation, S::Sender)],
        burst: usize,
        recipient: impl Fn(usize, usize) -> Option<usize>,
        servers: &Servers,
    ) -> Result<Sends> {
        let cpu_before = servers.cpu_time();
        let started = Instant::now();
        let clients = opened.iter_mut().enumerate().map(async |(client, (_, sender))| {
            let mut history = History::default();
            let mut latencies = Vec::new();
            while started.elapsed() < self.duration {
                if latencies.len() % burst == 0
                    && let Some(recipient) = recipient(client, latencies.len() / burst)
                {
                    sender.turn_to(recipient);
                    history = History::default();
                }
                let sent = Instant::now();
                history.send(sender, text::generate(self.bytes, sent)).await?;
                latencies.push(ms_since(sent));
            }
            anyhow::Ok((history, latencies))
        });
        let (histories, latencies): (Vec<_>, Vec<_>) =
            try_join_all(clients).await?.into_iter().unzip();
        let latencies_ms = latencies.concat();
        let count = latencies_ms.len() as f64;
        let rate = count / started.elapsed().as_secs_f64();
        let cpu_us = servers.cpu_time().saturating_sub(cpu_before).as_micros() as f64 / count;
        for ((_, sender), history) in opened.iter_mut().zip(&histories) {
            let after = history.texts.len().saturating_sub(PAGE_MESSAGES + 1);
            // Retry, because a system may answer from a replica that does not have the newest
            // messages yet.
            retry(async || history.read_page(sender, after).await).await?;
        }
        Ok(Sends { rate, latencies_ms, cpu_us })
    }

    /// Sends on a fixed schedule. Returns the time that each message took to reach its reader, in
    /// milliseconds.
    ///
    /// The time is counted from when the message was due, so that a stall is also charged to the
    /// messages that it delays.
    async fn paced_delivery(&mut self, rate: u32) -> Result<Vec<f64>> {
        let mut opened = self.open(PACED_PAIRS as usize, 1).await?;
        let mut readers = self.subscribe(&opened).await?;
        let started = Instant::now();
        let gap = Duration::from_secs(1) / rate;
        let each = self.duration.as_secs() as u32 * rate / PACED_PAIRS;
        let senders = opened.iter_mut().zip(0..).map(async |((_, sender), pair)| {
            let mut history = History::default();
            for turn in 0..each {
                let due = started + gap * (turn * PACED_PAIRS + pair);
                // After a sleep, count from the actual wake-up. Timers fire up to a millisecond
                // late, which is not the fault of the system being measured.
                let due = if due > Instant::now() { wait_until(due).await } else { due };
                history.send(sender, text::generate(self.bytes, due)).await?;
            }
            anyhow::Ok(history.texts)
        });
        let mut latencies = Vec::new();
        let readers = readers.iter_mut().map(async |reader| {
            let mut texts = Vec::new();
            for _ in 0..each {
                texts.push((receive(reader).await?, Instant::now()));
            }
            anyhow::Ok(texts)
        });
        let (sent, received) = tokio::try_join!(try_join_all(senders), try_join_all(readers))?;
        for (sent, (text, at)) in sent.iter().flatten().zip(received.iter().flatten()) {
            ensure!(sent == text, "a reader received another message than was sent");
            latencies.push((*at - text::due(text)?).as_secs_f64() * 1000.0);
        }
        Ok(latencies)
    }

    /// Sends messages to a group, each one after all readers have received the previous one.
    /// Returns deliveries per second.
    async fn fan_out(&mut self) -> Result<f64> {
        let mut opened = self.open(1, GROUP_READERS).await?;
        let mut readers = self.subscribe(&opened).await?;
        let started = Instant::now();
        let mut deliveries = 0;
        while started.elapsed() < self.duration {
            let text = text::generate(self.bytes, Instant::now());
            let received = try_join_all(readers.iter_mut().map(receive));
            let (_, received) = tokio::try_join!(opened[0].1.send(&text), received)?;
            ensure!(received.iter().all(|it| *it == text), "a reader received another message");
            deliveries += received.len();
        }
        Ok(deliveries as f64 / started.elapsed().as_secs_f64())
    }

    /// Each client fills a conversation, then reads from random places. Returns pages per second.
    async fn history(&mut self) -> Result<f64> {
        let mut opened = self.open(FEW_CLIENTS, 1).await?;
        let fills = opened.iter_mut().map(async |(_, sender)| {
            let mut history = History::default();
            for _ in 0..HISTORY_MESSAGES {
                history.send(sender, text::generate(self.bytes, Instant::now())).await?;
            }
            anyhow::Ok(history)
        });
        let histories = try_join_all(fills).await?;
        // Lets a replica that lags catch up.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let started = Instant::now();
        let readers = opened.iter_mut().zip(&histories).map(async |((_, sender), history)| {
            let mut pages = 0;
            while started.elapsed() < self.duration {
                history
                    .read_page(sender, fastrand::usize(..HISTORY_MESSAGES - PAGE_MESSAGES))
                    .await?;
                pages += 1;
            }
            anyhow::Ok(f64::from(pages))
        });
        Ok(try_join_all(readers).await?.iter().sum::<f64>() / started.elapsed().as_secs_f64())
    }
}

/// What one sender has sent.
#[derive(Default)]
struct History {
    texts: Vec<String>,
    positions: Vec<u64>,
}

impl History {
    async fn send(&mut self, sender: &mut impl Sender, text: String) -> Result<()> {
        self.positions.push(sender.send(&text).await?);
        self.texts.push(text);
        Ok(())
    }

    /// Reads the page that follows the message with index `after`, and checks it.
    async fn read_page(&self, sender: &mut impl Sender, after: usize) -> Result<()> {
        let page = sender.read_page(self.positions[after]).await?;
        let expected = self.texts[after + 1..].iter().take(PAGE_MESSAGES);
        ensure!(page.iter().eq(expected), "a page differs from what was sent");
        Ok(())
    }
}

async fn receive(reader: &mut Texts) -> Result<String> {
    let next = timeout(DELIVERY_TIMEOUT, reader.next()).await.context("a message was lost")?;
    next.context("a reader was disconnected")?
}

/// Sleeps until `due`, and returns the time at which it woke.
async fn wait_until(due: Instant) -> Instant {
    sleep_until(due.into()).await;
    Instant::now()
}

fn ms_since(earlier: Instant) -> f64 {
    earlier.elapsed().as_secs_f64() * 1000.0
}
