//! The workload `people`: ordinary use, which is what an operator must size for.
//!
//! The other workloads let each client write as fast as it can. A person does not. Here everybody is
//! connected and has 20 direct conversations. After a pause they open their list, write a few messages in
//! one conversation, and pause again. They confirm each message that they receive as read.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{SinkExt as _, StreamExt as _};
use harness::http;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::cluster::{Cluster, NODES};
use crate::counters::Counters;
use crate::{PerfOptions, Result};

/// The people are numbered. Each has a conversation with this many of the following people, and
/// with as many of the preceding ones.
const NEIGHBOURS: usize = 10;
const BURST_MAX: usize = 4;
/// The time between the messages of a burst.
const TYPING_TIME: Duration = Duration::from_secs(2);
/// The pause between opening two connections. A node accepts 200 connections a second from one
/// address.
const CONNECT_INTERVAL: Duration = Duration::from_millis(4);
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(30);
const TEXT: &str = "Could you look at the draft before tomorrow's meeting? The figures on page three have changed.";

/// How many people there are, and how busy.
#[derive(Clone, Copy)]
pub(super) struct Population {
    /// The number of people. It must be more than twice [`NEIGHBOURS`].
    pub(super) people: usize,
    /// The mean time between two bursts of one person.
    pub(super) pause: Duration,
    pub(super) duration: Duration,
}

impl Population {
    /// The population that the workload measures. Each conversation is used about once in ten
    /// minutes.
    const MEASURED: Self =
        Self { people: 3000, pause: Duration::from_secs(60), duration: Duration::from_secs(180) };
}

/// The results of a run: how long the people had to wait, and which resources the nodes used
/// meanwhile.
pub(super) struct Usage {
    waits: Waits,
    used: Counters,
}

#[derive(Default)]
struct Waits {
    acknowledgements: Vec<Duration>,
    lists: Vec<Duration>,
}

/// Measures the workload on a cluster of its own. Returns the results as a Markdown table.
pub(super) fn measure(binary: &Path, options: &PerfOptions) -> Result<String> {
    let config = |node| format!("plain = \"{}\"\n", options.plain_address(node));
    let cluster = Cluster::start_with(binary, options, config)?;
    let nodes = Vec::from_iter((0..NODES).map(|node| options.plain_address(node)));
    let population = Population::MEASURED;
    let key = cluster.create_api_key("people")?;
    let Usage { mut waits, used } = run(&cluster, &nodes, &key, population)?;

    let messages = waits.acknowledgements.len() as f64;
    let seconds = population.duration.as_secs_f64();
    let per_message = |name| used.increase(name).unwrap_or(0.0) / messages;
    let commands = per_message("raft_entry_commands_sum");
    let receipts = per_message("synod_receipt_commands_total");
    let rows = [
        ("Messages a second", format!("{:.0}", messages / seconds)),
        ("Lists opened a second", format!("{:.0}", waits.lists.len() as f64 / seconds)),
        ("Acknowledgement p50 / p99, ms", percentiles(&mut waits.acknowledgements)),
        ("List p50 / p99, ms", percentiles(&mut waits.lists)),
        ("Raft commands per message, without receipts", format!("{:.2}", commands - receipts)),
        ("Raft commands per message, for receipts", format!("{receipts:.2}")),
        ("Cores used by all nodes together", format!("{:.2}", used.cpu_seconds / seconds)),
        ("CPU per message, with all else, ms", format!("{:.1}", used.cpu_seconds * 1e3 / messages)),
        ("Memory per node, MB", format!("{:.0}", used.resident_bytes / 1e6)),
    ];
    let Population { people, pause, .. } = population;
    let build = options.describe_build(&cluster)?;
    let mut text = format!(
        "{build}. {people} people, who pause for {pause:?} on average, for {seconds} s.\n\n"
    );
    text.push_str("| Measure | Result |\n| --- | --: |\n");
    for (measure, result) in rows {
        writeln!(text, "| {measure} | {result} |")?;
    }
    Ok(text)
}

fn percentiles(waits: &mut [Duration]) -> String {
    waits.sort_unstable();
    let at = |percent: usize| waits.get(waits.len() * percent / 100).copied().unwrap_or_default();
    format!("{:.1} / {:.1}", at(50).as_secs_f64() * 1e3, at(99).as_secs_f64() * 1e3)
}

/// Creates the people and their conversations, connects them to the plain ports `nodes`, and lets them
/// chat. `key` is an API key.
pub(super) fn run(
    cluster: &Cluster,
    nodes: &[SocketAddr],
    key: &str,
    population: Population,
) -> Result<Usage> {
    eprintln!("{} people", population.people);
    import_conversations(cluster, population.people)?;
    let key = format!("Bearer {key}");
    let mut sessions = Vec::new();
    for number in 0..population.people {
        let request = format!("POST /v1/admin/users/{}/sessions", user_id(number));
        let (_, body) = http::call(nodes[0], &request, &[("authorization", &key)], b"{}")?;
        let session: Value = serde_json::from_slice(&body)?;
        let token =
            session["accessToken"].as_str().ok_or_else(|| format!("{request}: {session}"))?;
        sessions.push(format!("Bearer {token}"));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut people = Vec::new();
        for (number, authorization) in sessions.into_iter().enumerate() {
            people.push(Person::connect(number, nodes[number % nodes.len()], authorization).await?);
            sleep(CONNECT_INTERVAL).await;
        }
        let before = cluster.read_counters()?;
        let waits = RefCell::default();
        let end = Instant::now() + population.duration;
        try_join_all(people.iter_mut().map(|person| person.chat(population, end, &waits))).await?;
        Ok(Usage { waits: waits.into_inner(), used: cluster.read_counters()?.since(&before) })
    })
}

fn user_id(number: usize) -> String {
    format!("person{number}")
}

/// Imports one old message into every conversation, so that all conversations already exist when
/// the measurement starts.
fn import_conversations(cluster: &Cluster, people: usize) -> Result<()> {
    let mut lines = String::new();
    for number in 0..people {
        writeln!(lines, "{}", json!({ "type": "user", "userId": user_id(number) }))?;
    }
    for number in 0..people {
        for distance in 1..=NEIGHBOURS {
            let message = json!({
                "type": "message", "messageId": "hello", "messageText": TEXT,
                "senderId": user_id(number), "receiverId": user_id((number + distance) % people),
                "timestamp": "2021-03-04T09:00:00Z",
            });
            writeln!(lines, "{message}")?;
        }
    }
    let path = cluster.cluster.home.path.join("people.jsonl");
    fs::write(&path, lines)?;
    cluster.run_args(&["import", &path.to_string_lossy()])?;
    Ok(())
}

struct Person {
    number: usize,
    node: SocketAddr,
    authorization: String,
    socket: WebSocketStream<TcpStream>,
}

impl Person {
    async fn connect(number: usize, node: SocketAddr, authorization: String) -> Result<Self> {
        let mut request = format!("ws://{node}/chat").into_client_request()?;
        request.headers_mut().insert("authorization", authorization.parse()?);
        let stream = TcpStream::connect(node).await?;
        stream.set_nodelay(true)?;
        let (socket, _) = tokio_tungstenite::client_async(request, stream).await?;
        Ok(Self { number, node, authorization, socket })
    }

    async fn chat(
        &mut self,
        population: Population,
        end: Instant,
        waits: &RefCell<Waits>,
    ) -> Result<()> {
        let mut rng = ChaCha8Rng::seed_from_u64(self.number as u64);
        let mut sent = 0;
        loop {
            // The pauses are exponentially distributed, so that the bursts of all people together
            // arrive at a steady rate.
            let pause = population.pause.mul_f64(-(1.0 - rng.random::<f64>()).ln());
            self.listen_until(end.min(Instant::now() + pause)).await?;
            if Instant::now() >= end {
                return Ok(());
            }
            let waited = self.open_list().await?;
            waits.borrow_mut().lists.push(waited);
            let distance = rng.random_range(1..=NEIGHBOURS);
            let distance = if rng.random() { distance } else { population.people - distance };
            let peer = user_id((self.number + distance) % population.people);
            for _ in 0..rng.random_range(1..=BURST_MAX) {
                sent += 1;
                let waited = self.send(&peer, &format!("{}-{sent}", self.number)).await?;
                waits.borrow_mut().acknowledgements.push(waited);
                self.listen_until(end.min(Instant::now() + TYPING_TIME)).await?;
            }
        }
    }

    /// Requests the first page of the conversation list, and returns how long that took.
    async fn open_list(&self) -> Result<Duration> {
        let (node, authorization) = (self.node, self.authorization.clone());
        let started = Instant::now();
        let read = tokio::task::spawn_blocking(move || {
            let headers = [("authorization", &*authorization)];
            match http::call(node, "GET /v1/conversations", &headers, b"") {
                Ok((200, _)) => Ok(()),
                Ok((status, _)) => Err(format!("a list was refused with status {status}")),
                Err(error) => Err(format!("a list failed: {error}")),
            }
        });
        read.await??;
        Ok(started.elapsed())
    }

    /// Sends a message to `peer`, and returns how long its acknowledgement took.
    async fn send(&mut self, peer: &str, id: &str) -> Result<Duration> {
        let started = Instant::now();
        self.write(json!({ "receiverId": peer, "messageId": id, "messageText": TEXT })).await?;
        loop {
            let frame = timeout_at(started + ACKNOWLEDGEMENT_TIMEOUT, self.socket.next()).await?;
            let items = self.confirm_messages(frame.ok_or("disconnected")??).await?;
            match items.iter().find(|item| item["messageId"] == id) {
                Some(item) if item["receivedServer"] == true => return Ok(started.elapsed()),
                Some(item) => return Err(format!("a send was refused: {item}").into()),
                None => {}
            }
        }
    }

    async fn listen_until(&mut self, until: Instant) -> Result<()> {
        loop {
            tokio::select! {
                () = sleep_until(until) => return Ok(()),
                frame = self.socket.next() => self.confirm_messages(frame.ok_or("disconnected")??).await?,
            };
        }
    }

    /// Confirms as read the messages in `frame` that other people have sent. Returns all items of
    /// the frame.
    async fn confirm_messages(&mut self, frame: Message) -> Result<Vec<Value>> {
        let Message::Text(text) = frame else { return Ok(Vec::new()) };
        let Value::Array(items) = serde_json::from_str::<Value>(&text)?["payload"].take() else {
            return Ok(Vec::new());
        };
        let own_id = user_id(self.number);
        for item in &items {
            if item["messageText"].is_string() && item["senderId"] != own_id {
                let (conversation, sequence) = (&item["conversationId"], &item["sequence"]);
                self.write(
                    json!({ "conversationId": conversation, "sequence": sequence, "read": true }),
                )
                .await?;
            }
        }
        Ok(items)
    }

    async fn write(&mut self, item: Value) -> Result<()> {
        Ok(self.socket.send(Message::text(json!({ "payload": [item] }).to_string())).await?)
    }
}
