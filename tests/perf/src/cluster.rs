//! The cluster under test: three local `synod` processes, and a webhook that accepts their push
//! notifications.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::counters::{self, Counters};
use super::{PerfOptions, Result, target_dir};

pub(super) const NODES: u16 = 3;
const CLIENT_PORT: u16 = 0;
const PEER_PORT: u16 = 1;
const OPERATIONS_PORT: u16 = 2;
/// Leadership counts as balanced once every node leads this many of the 17 groups.
const LED_GROUPS_MIN: f64 = 4.0;
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the search index may catch up between two workloads.
const INDEX_TIMEOUT: Duration = Duration::from_secs(5);
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of one `synod bench` run.
pub(super) struct Measurement {
    /// The benchmark's JSON output.
    pub(super) output: Value,
    /// What the nodes used within the benchmark's measurement window.
    pub(super) used: Counters,
}

impl Measurement {
    pub(super) fn number(&self, pointer: &str) -> Option<f64> {
        self.output.pointer(pointer)?.as_f64()
    }

    pub(super) fn acked(&self) -> f64 {
        self.number("/acked").unwrap_or(0.0)
    }

    pub(super) fn rate(&self) -> f64 {
        self.number("/acked_per_s").unwrap_or(0.0)
    }
}

/// Dropping the cluster kills its nodes and deletes their data, but keeps their logs.
pub(super) struct Cluster {
    binary: PathBuf,
    dir: PathBuf,
    port_base: u16,
    nodes: Vec<Child>,
    webhook_url: String,
    pushes: Arc<AtomicU64>,
}

impl Cluster {
    /// Creates a cluster as an operator would, and waits until it is balanced.
    pub(super) fn start(binary: &Path, options: &PerfOptions) -> Result<Cluster> {
        let port_base = options.port_base;
        // A run that is still active owns both these ports and the directory.
        TcpListener::bind(("127.0.0.1", port_base))
            .map_err(|error| format!("port {port_base}: {error}; choose another --port-base"))?;
        let dir = std::path::absolute(target_dir().join(format!("perf-{port_base}")))?;
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        eprintln!("starting a cluster in {}", dir.display());
        let (webhook_url, pushes) = start_webhook()?;
        let (binary, nodes) = (binary.to_owned(), Vec::new());
        let mut cluster = Cluster { binary, dir, port_base, nodes, webhook_url, pushes };
        for node in 0..NODES {
            fs::write(cluster.dir.join(format!("node-{node}.toml")), cluster.config(node))?;
        }
        let init = json_output(&mut cluster.command("init --config node-0.toml --json"))?;
        let field = |name: &str| init[name].as_str().ok_or(format!("synod init printed no {name}"));
        fs::copy(cluster.dir.join(field("ca")?), cluster.dir.join("ca.pem"))?;
        let join = format!("--join {}", field("joinToken")?);
        for node in 0..NODES {
            let child = cluster.spawn(node, if node == 0 { "" } else { &join })?;
            cluster.nodes.push(child);
            cluster.wait_until("a node is ready", |cluster| {
                cluster.get(node, "/readyz?shards=all").map(drop)
            })?;
        }
        let claim = format!("operator claim {} --name perf", field("claim")?);
        let retention = format!("settings set message_retention={}", options.retention);
        for arguments in [claim, retention] {
            cluster.wait_until("the cluster accepts a change", |cluster| {
                json_output(&mut cluster.client_command(&arguments)).map(drop)
            })?;
        }
        cluster.wait_until("the cluster is balanced", Cluster::check_balance)?;
        Ok(cluster)
    }

    fn address(&self, node: u16, port: u16) -> String {
        format!("127.0.0.1:{}", self.port_base + 10 * node + port)
    }

    /// The defaults, except for the addresses and for allowing the local webhook.
    fn config(&self, node: u16) -> String {
        let [client, peer, operations] =
            [CLIENT_PORT, PEER_PORT, OPERATIONS_PORT].map(|port| self.address(node, port));
        format!(
            "data = \"data-{node}\"\n\
             [listen]\nclient = \"{client}\"\npeer = \"{peer}\"\noperations = \"{operations}\"\n\
             [push]\nallow_plain = true\nallow_private = true\n"
        )
    }

    /// Returns a `synod` command that runs in the cluster's directory.
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(arguments.split_whitespace()).current_dir(&self.dir).stdin(Stdio::null());
        command.env("XDG_CONFIG_HOME", &self.dir).env_remove("SYNOD_CTX");
        command
    }

    /// Returns a `synod` command that connects to the cluster as its operator and prints JSON.
    fn client_command(&self, arguments: &str) -> Command {
        let mut command = self.command(arguments);
        command.args(["--json", "--ca", "ca.pem", "--token-file"]);
        command.arg(self.dir.join("operator.token"));
        for node in 0..NODES {
            command.arg("--addr").arg(self.address(node, CLIENT_PORT));
        }
        command
    }

    fn spawn(&self, node: u16, arguments: &str) -> Result<Child> {
        let log = self.dir.join(format!("node-{node}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        let mut command = self.command(&format!("start --config node-{node}.toml {arguments}"));
        Ok(command.stdout(Stdio::null()).stderr(log).spawn()?)
    }

    fn check_balance(&self) -> Result<()> {
        let plan = json_output(&mut self.client_command("rebalance status"))?;
        if ["moving", "moves"].iter().any(|field| plan[field] != Value::Array(Vec::new())) {
            return Err(format!("moves are pending: {plan}").into());
        }
        for node in 0..NODES {
            if counters::metric(&self.get(node, "/metrics")?, "raft_groups_led")
                < Some(LED_GROUPS_MIN)
            {
                return Err(format!("node {node} leads too few groups").into());
            }
        }
        Ok(())
    }

    /// Polls `check` until it succeeds. Fails early if a node has exited.
    fn wait_until(&mut self, what: &str, check: impl Fn(&Cluster) -> Result<()>) -> Result<()> {
        let started = Instant::now();
        while let Err(error) = check(self) {
            if self.nodes.iter_mut().any(|node| !matches!(node.try_wait(), Ok(None))) {
                return Err(format!("a node exited; see the logs in {}", self.dir.display()).into());
            }
            if started.elapsed() > START_TIMEOUT {
                return Err(format!("timed out waiting until {what}: {error}").into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Gives the indexers a moment to finish, so that a workload does not pay for the previous one.
    /// A longer backlog shows in the next workload's results.
    pub(super) fn wait_for_search_index(&self) {
        let is_behind = |node: u16| {
            let metrics = self.get(node, "/metrics").unwrap_or_default();
            counters::metric(&metrics, "synod_search_lag_seconds") > Some(2.0)
        };
        let started = Instant::now();
        while (0..NODES).any(is_behind) && started.elapsed() < INDEX_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs `synod bench`, and reads the nodes' counters at both ends of its measurement window.
    pub(super) fn bench(&self, arguments: &str, seconds: u32) -> Result<Measurement> {
        let arguments = format!("bench {arguments} --transport ws --duration {seconds}s");
        eprintln!("synod {arguments}");
        let mut command = self.client_command(&arguments);
        for node in 0..NODES {
            command.arg("--operations").arg(self.address(node, OPERATIONS_PORT));
        }
        if arguments.starts_with("bench send") {
            command.arg("--push").arg(&self.webhook_url);
        }
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let progress = BufReader::new(child.stderr.take().expect("stderr is piped"));
        let mut samples = Vec::new();
        for line in progress.lines().map_while(io::Result::ok) {
            match line.as_str() {
                "measurement started" | "measurement ended" => samples.push(self.read_counters()),
                _ => eprintln!("  {line}"),
            }
        }
        let output = child.wait_with_output()?;
        let samples: Vec<Counters> = samples.into_iter().collect::<Result<_>>()?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        match &samples[..] {
            [before, after] if output.status.success() => {
                eprintln!("  {}", stdout.trim());
                Ok(Measurement {
                    output: serde_json::from_str(&stdout)?,
                    used: after.since(before),
                })
            }
            _ => Err(format!("the benchmark failed ({}): {stdout}", output.status).into()),
        }
    }

    /// Runs `synod bench channel` and returns its JSON output.
    pub(super) fn bench_channel(&self, members: u32, connected: u32) -> Result<Value> {
        let arguments =
            format!("bench channel --members {members} --connected {connected} --transport ws");
        eprintln!("synod {arguments}");
        let mut command = self.client_command(&arguments);
        for node in 0..NODES {
            command.arg("--operations").arg(self.address(node, OPERATIONS_PORT));
        }
        json_output(&mut command)
    }

    fn read_counters(&self) -> Result<Counters> {
        let mut counters = Counters::read(self.nodes.iter().map(Child::id), &self.dir)?;
        for node in 0..NODES {
            counters.metrics.push_str(&self.get(node, "/metrics")?);
        }
        Ok(counters)
    }

    /// Kills a node with SIGKILL, starts it again, and returns how long it took to become ready.
    pub(super) fn restart_one_node(&mut self) -> Result<Duration> {
        self.nodes[0].kill()?;
        self.nodes[0].wait()?;
        let started = Instant::now();
        self.nodes[0] = self.spawn(0, "")?;
        self.wait_until("the node is ready again", |cluster| {
            cluster.get(0, "/readyz?shards=all").map(drop)
        })?;
        Ok(started.elapsed())
    }

    pub(super) fn version(&self) -> Result<String> {
        let output = self.command("--version").output()?;
        Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
    }

    pub(super) fn pushes_received(&self) -> u64 {
        self.pushes.load(Ordering::Relaxed)
    }

    /// Fetches `path` from a node's operations port. Fails unless the status is 200.
    fn get(&self, node: u16, path: &str) -> Result<String> {
        let address = self.address(node, OPERATIONS_PORT);
        let mut stream = TcpStream::connect(&address)?;
        stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
        // With HTTP/1.0 the body is not chunked, and ends with the connection.
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
        let response = io::read_to_string(stream)?;
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
            _ => Err(format!("{address}{path}: {response}").into()),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // The process may have exited already.
            let _ = node.kill().and_then(|()| node.wait());
        }
        for node in 0..NODES {
            let _ = fs::remove_dir_all(self.dir.join(format!("data-{node}")));
        }
    }
}

fn json_output(command: &mut Command) -> Result<Value> {
    let output = command.output().map_err(|error| format!("cannot run synod: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Starts a webhook that runs until this process exits. Returns its URL and its count of requests.
fn start_webhook() -> Result<(String, Arc<AtomicU64>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/", listener.local_addr()?);
    let count = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&count);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            counter.fetch_add(u64::from(accept_request(&stream).is_ok()), Ordering::Relaxed);
        }
    });
    Ok((url, count))
}

fn accept_request(mut stream: &TcpStream) -> Result<()> {
    stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
    let (mut reader, mut length) = (BufReader::new(stream), 0);
    for line in reader.by_ref().lines() {
        let line = line?.to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    io::copy(&mut reader.take(length), &mut io::sink())?;
    Ok(stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")?)
}
