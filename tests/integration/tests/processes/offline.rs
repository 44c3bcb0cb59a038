//! Crash test of a client with a persistent store, run as a process that is killed repeatedly.
//!
//! Every message that the client reported as pending must be stored exactly once and in order, and
//! everything it received must be readable offline.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::{Value, json};
use tests::{Cluster, ExternalClient, with_timeout};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// The moment at which the test kills one run of the device. The device queues and sends messages
/// without a pause, and three incoming messages wait for it at each start.
#[derive(Clone, Copy)]
enum Kill {
    /// The device has put this many messages into its outbox.
    Queued(u64),
    /// The device has put this many messages into its outbox, in a run in which no node is
    /// reachable.
    QueuedOffline(u64),
    /// This many of the device's messages have been acknowledged.
    Sent(u64),
    /// The device has received this many messages.
    Received(u64),
}

/// When each run of the device is killed, in order. Each run continues with the store that the
/// previous run left behind.
const KILLS: [Kill; 24] = [
    Kill::Queued(1),
    Kill::Sent(2),
    Kill::Received(3),
    Kill::Queued(22),
    Kill::QueuedOffline(29),
    Kill::Received(2),
    Kill::Queued(3),
    Kill::Sent(1),
    Kill::Received(1),
    Kill::QueuedOffline(24),
    Kill::Sent(4),
    Kill::Received(3),
    Kill::Queued(5),
    Kill::Sent(7),
    Kill::QueuedOffline(19),
    Kill::Queued(26),
    Kill::Sent(3),
    Kill::Received(1),
    Kill::Queued(7),
    Kill::QueuedOffline(14),
    Kill::Received(3),
    Kill::Queued(28),
    Kill::Sent(2),
    Kill::Received(2),
];

/// A running `crash_client` binary and its standard output.
pub(crate) struct DeviceProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl DeviceProcess {
    pub(crate) fn start(args: &[&str]) -> DeviceProcess {
        let mut command = Command::new(env!("CARGO_BIN_EXE_crash_client"));
        command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("the binary was built with this test");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        DeviceProcess { child, lines }
    }

    /// Returns the next output line, or `None` once the process has exited.
    pub(crate) async fn next_line(&mut self) -> Option<String> {
        with_timeout(self.lines.next_line()).await.expect("the pipe is readable")
    }

    /// Sends SIGKILL. Output printed before that can still be read.
    pub(crate) fn kill(&mut self) {
        self.child.start_kill().expect("the process is running");
    }

    /// Runs a command, asserts that it succeeds, and returns its output lines.
    pub(crate) async fn run_to_completion(args: &[&str]) -> Vec<String> {
        let mut device = DeviceProcess::start(args);
        let mut lines = Vec::new();
        while let Some(line) = device.next_line().await {
            lines.push(line);
        }
        let status =
            with_timeout(device.child.wait()).await.expect("the process can be waited for");
        assert!(status.success(), "{args:?} after {lines:?}");
        lines
    }
}

/// The device's configuration and everything that it has reported so far.
struct CrashScenario {
    dir: tempfile::TempDir,
    anna: ExternalClient,
    ca: String,
    nodes: Vec<SocketAddr>,
    enqueued: Vec<String>,
    sent: BTreeSet<String>,
    /// The seqs received in each run of the process.
    received: Vec<Vec<u64>>,
}

impl CrashScenario {
    /// Writes the device's config file, with the real node addresses or, if not `online`, an
    /// unreachable one.
    fn write_config(&self, online: bool) -> PathBuf {
        let path = self.dir.path().join(format!("{online}.json"));
        // Nothing listens on the discard port.
        let unreachable = vec![SocketAddr::from(([127, 0, 0, 1], 9))];
        let nodes: Vec<String> = if online { &self.nodes } else { &unreachable }
            .iter()
            .map(SocketAddr::to_string)
            .collect();
        let config = json!({
            "nodes": nodes, "ca": self.ca, "user": self.anna.user, "device": self.anna.device,
            "access": self.anna.token, "refresh": self.anna.refresh, "peer": "off-ben",
            "store": self.dir.path().join("anna.db"),
        });
        std::fs::write(&path, config.to_string()).expect("the directory is writable");
        path
    }

    /// Runs the process, and kills it as soon as its output shows that it has reached the point
    /// that `kill` describes.
    async fn run_until_killed(&mut self, round: usize, kill: Kill) {
        let (kind, count) = match kill {
            Kill::Queued(count) | Kill::QueuedOffline(count) => ("pending", count),
            Kill::Sent(count) => ("sent", count),
            Kill::Received(count) => ("received", count),
        };
        let online = !matches!(kill, Kill::QueuedOffline(_));
        let file = self.write_config(online);
        let name = format!("r{round:02}");
        let mut device = DeviceProcess::start(&["send", path_str(&file), &name]);
        self.received.push(Vec::new());
        let mut remaining = count;
        while remaining > 0 {
            let line = device.next_line().await.expect("the process runs until it is killed");
            remaining -= u64::from(line.starts_with(kind));
            self.record_line(&line);
        }
        device.kill();
        // Lines printed before the kill took effect count too.
        while let Some(line) = device.next_line().await {
            self.record_line(&line);
        }
        let status =
            with_timeout(device.child.wait()).await.expect("the process can be waited for");
        assert!(!status.success(), "killed");
    }

    fn record_line(&mut self, line: &str) {
        let fields: Vec<&str> = line.split(' ').collect();
        match fields.as_slice() {
            ["pending", id] => self.enqueued.push((*id).to_owned()),
            ["sent", id, _] => drop(self.sent.insert((*id).to_owned())),
            ["received", seq, _] => {
                self.received
                    .last_mut()
                    .expect("a run has started")
                    .push(seq.parse().expect("a number"));
            }
            _ => panic!("{line}"),
        }
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_device_sends_pending_messages_exactly_once_in_order() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let anna = cluster.create_user(1, "off-anna").await;
    let ben = cluster.create_user(1, "off-ben").await;
    let mut chat = ben.open_chat().await;
    let mut scenario = CrashScenario {
        dir: tempfile::tempdir().expect("a temporary directory"),
        anna: anna.clone(),
        ca: String::from_utf8(cluster.ca_pem()).expect("PEM is text"),
        nodes: cluster.client_addresses(),
        enqueued: Vec::new(),
        sent: BTreeSet::new(),
        received: Vec::new(),
    };
    for (round, kill) in KILLS.into_iter().enumerate() {
        for index in 0..3 {
            chat.send_text_ok("off-anna", &format!("b{round:02}-{index}"), "from ben").await;
        }
        scenario.run_until_killed(round, kill).await;
        if matches!(kill, Kill::QueuedOffline(_)) {
            let output = DeviceProcess::run_to_completion(&[
                "show",
                path_str(&scenario.write_config(false)),
            ])
            .await;
            let last = scenario.enqueued.last().expect("a message was enqueued");
            assert!(output.contains(&format!("queued {last}")), "{last} in {output:?}");
        }
    }
    let history = ben.history("off-anna").await;
    let last = history
        .iter()
        .rfind(|message| message["senderId"] == "off-ben")
        .expect("ben sent a message");
    let last = last["sequence"].to_string();
    scenario.received.push(Vec::new());
    for line in
        DeviceProcess::run_to_completion(&["finish", path_str(&scenario.write_config(true)), &last])
            .await
    {
        scenario.record_line(&line);
    }
    check_history(&scenario, &ben.history("off-anna").await);
    let offline_view =
        DeviceProcess::run_to_completion(&["show", path_str(&scenario.write_config(false))]).await;
    let history = ben.history("off-anna").await;
    let line = |message: &Value| {
        format!("stored {} {}", message["sequence"], message["messageId"].as_str().expect("an id"))
    };
    let mut expected: Vec<String> = history.iter().map(line).collect();
    expected.push("complete".to_owned());
    assert_eq!(
        offline_view, expected,
        "the offline store matches the history and has no pending messages"
    );
}

/// Asserts that every enqueued message is stored once and in order, and that the device received
/// all of ben's messages in order.
fn check_history(scenario: &CrashScenario, history: &[Value]) {
    let own = history.iter().filter(|message| message["senderId"] == "off-anna");
    let own: Vec<(String, u64)> = own
        .map(|message| {
            let id = message["messageId"].as_str().expect("an id").to_owned();
            (id, message["orderNumber"].as_u64().expect("a number"))
        })
        .collect();
    let mut sorted: Vec<String> = own.iter().map(|(id, _)| id.clone()).collect();
    sorted.sort();
    sorted.dedup();
    assert_eq!(own.iter().map(|(id, _)| id.clone()).collect::<Vec<_>>(), sorted, "once, in order");
    let orders: Vec<u64> = own.iter().map(|(_, order)| *order).collect();
    assert_eq!(orders, (1..=own.len() as u64).collect::<Vec<_>>(), "order numbers have no gaps");
    let stored: BTreeSet<&String> = own.iter().map(|(id, _)| id).collect();
    for id in scenario.enqueued.iter().chain(&scenario.sent) {
        assert!(stored.contains(id), "{id} was enqueued but is not stored");
    }
    let incoming = history.iter().filter(|message| message["senderId"] == "off-ben");
    let incoming: Vec<u64> =
        incoming.map(|message| message["sequence"].as_u64().expect("a seq")).collect();
    let mut next = 0;
    for run in &scenario.received {
        let position = |seq: &u64| {
            incoming.iter().position(|candidate| candidate == seq).expect("ben sent this message")
        };
        let positions: Vec<usize> = run.iter().map(position).collect();
        assert!(positions.windows(2).all(|pair| pair[0] + 1 == pair[1]), "in order, once: {run:?}");
        if let (Some(first), Some(last)) = (positions.first(), positions.last()) {
            assert!(*first <= next, "no message is skipped between two runs");
            next = next.max(last + 1);
        }
    }
    assert_eq!(next, incoming.len(), "every message was received");
    let count = scenario.enqueued.len();
    let runs = scenario.received.len();
    println!("{count} enqueued in {runs} runs, {} stored, {} received", own.len(), incoming.len());
}
