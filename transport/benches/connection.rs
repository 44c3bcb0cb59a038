//! Benchmarks the server-side cost of a connection: echoed messages per second, CPU time per
//! message and memory per idle connection.
//!
//! `cargo bench -p synod-transport --bench connection [-- KIND]` re-executes this program as a server
//! process with one worker thread, so the measured CPU time and memory are the server's alone. Each
//! message is 300 bytes in and 300 bytes out. The benchmark prints numbers for comparison and has
//! no pass threshold.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    missing_docs,
    reason = "a benchmark measures real time and panics on the first failure"
)]

use std::{
    collections::VecDeque,
    io::{BufRead, BufReader, Write},
    net::SocketAddr,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::FutureExt;
use tokio_util::sync::CancellationToken;
use transport::{
    BrowserIdentity, ClientTls, Encoding, FramedConnection, ServerIdentity,
    ca::CertificateAuthority,
    client_listener::{self, Config, Limits},
    dial,
};

const CONNECTIONS: usize = 256;
const IDLE_CONNECTIONS: usize = 1000;
const FRAME_BYTES: usize = 300;
const MEASUREMENT_TIME: Duration = Duration::from_secs(4);
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BenchTransport {
    Quic,
    Binary,
    Text,
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "serve") {
        return serve();
    }
    let only = arguments.iter().find(|argument| !argument.starts_with("--"));
    for (kind, name) in [
        (BenchTransport::Quic, "quic"),
        (BenchTransport::Binary, "ws-binary"),
        (BenchTransport::Text, "ws-text"),
    ] {
        if only.is_some_and(|only| only != name) {
            continue;
        }
        for window in [1, 16] {
            let (rate, cost) = bench_echo(kind, window);
            println!("{name:<10} window {window:>2}: {rate:>9.0} echo/s {cost:>7.2} us/message");
        }
        let (memory, cost) = bench_idle(kind);
        println!("{name:<10} idle: {memory:>17.1} KiB/conn {cost:>6.2} us/s/conn");
    }
}

fn runtime(name: &str) -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(name)
        .enable_all()
        .build()
        .unwrap()
}

// ---- the server process ----

fn serve() {
    runtime("server").block_on(async {
        let (ca, _) = CertificateAuthority::create("bench").unwrap();
        let issued = ca.issue_server_certificate(&[]).unwrap();
        let tls =
            ServerIdentity::from_pem(issued.certificate_pem.as_bytes(), issued.key_pem.as_bytes())
                .unwrap();
        let config = Config {
            listen: "127.0.0.1:0".parse().unwrap(),
            plain_listen: None,
            tls,
            browser_identity: BrowserIdentity::generate(0).unwrap(),
            limits: Limits::default(),
            proxies: Default::default(),
            meters: None,
            background_runtime: None,
        };
        let stop = CancellationToken::new();
        let on_connection: transport::ConnectionHandler = Arc::new(|conn| serve_echo(conn).boxed());
        let router = axum::Router::new();
        let handle =
            client_listener::serve(config, router, on_connection, stop.clone()).await.unwrap();
        println!("{}", handle.address());
        println!("{}END", ca.certificate_pem());
        std::io::stdout().flush().unwrap();
        // Exit when the parent process does. The parent holds the other end of stdin, so stdin
        // closes when it exits.
        tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await.unwrap();
        stop.cancel();
        handle.stopped().await;
    });
}

async fn serve_echo(mut conn: FramedConnection) {
    let mut queue = VecDeque::new();
    while let Ok(Some(frame)) = conn.reader.next().await {
        queue.push_back(frame);
        while let Some(Ok(Some(frame))) = conn.reader.next().now_or_never() {
            queue.push_back(frame);
        }
        if conn.writer.send(&mut queue).await.is_err() {
            return;
        }
    }
}

struct Server {
    process: Child,
    address: SocketAddr,
    tls: ClientTls,
}

impl Server {
    fn start() -> Self {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .arg("serve")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap);
        let address = lines.next().unwrap().parse().unwrap();
        let pem: Vec<String> = lines.take_while(|line| line != "END").collect();
        let tls = ClientTls::from_ca_pem(pem.join("\n").as_bytes()).unwrap();
        Self { process, address, tls }
    }

    /// Returns the CPU time used by all threads of the server.
    fn cpu_seconds(&self) -> f64 {
        let mut total = 0;
        for task in std::fs::read_dir(format!("/proc/{}/task", self.process.id())).unwrap() {
            let path = task.unwrap().path().join("schedstat");
            let text = std::fs::read_to_string(path).unwrap_or_default();
            total += text.split(' ').next().and_then(|ns| ns.parse::<u64>().ok()).unwrap_or(0);
        }
        total as f64 / 1e9
    }

    fn resident_kib(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    async fn dial(&self, kind: BenchTransport) -> FramedConnection {
        let encoding = if kind == BenchTransport::Text { Encoding::Text } else { Encoding::Binary };
        match kind {
            BenchTransport::Quic => dial::quic(&self.tls, self.address).await.unwrap(),
            _ => dial::websocket(&self.tls, self.address, encoding, None).await.unwrap(),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

// ---- the clients ----

/// Echoes with `window` messages in flight per connection. Returns messages per second and server
/// CPU microseconds per message.
fn bench_echo(kind: BenchTransport, window: usize) -> (f64, f64) {
    let server = Server::start();
    let echoed = Arc::new(AtomicU64::new(0));
    let done = Arc::new(AtomicBool::new(false));
    runtime("client").block_on(async {
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS {
            let conn = server.dial(kind).await;
            clients.push(tokio::spawn(run_client(
                conn,
                window,
                Arc::clone(&echoed),
                Arc::clone(&done),
            )));
        }
        tokio::time::sleep(WARM_UP).await;
        let before = echoed.load(Ordering::Relaxed);
        let cpu = server.cpu_seconds();
        let started = Instant::now();
        tokio::time::sleep(MEASUREMENT_TIME).await;
        let count = (echoed.load(Ordering::Relaxed) - before) as f64;
        let cpu = server.cpu_seconds() - cpu;
        let time = started.elapsed().as_secs_f64();
        done.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.unwrap();
        }
        (count / time, cpu * 1e6 / count)
    })
}

async fn run_client(
    mut conn: FramedConnection,
    window: usize,
    echoed: Arc<AtomicU64>,
    done: Arc<AtomicBool>,
) {
    let frame = Bytes::from(vec![b'x'; FRAME_BYTES]);
    let mut queue: VecDeque<Bytes> = std::iter::repeat_n(frame.clone(), window).collect();
    while !done.load(Ordering::Relaxed) {
        conn.writer.send(&mut queue).await.unwrap();
        let mut received = 0;
        loop {
            let next = if received == 0 {
                Some(conn.reader.next().await)
            } else {
                conn.reader.next().now_or_never()
            };
            let Some(next) = next else { break };
            assert_eq!(next.unwrap().unwrap().len(), FRAME_BYTES);
            received += 1;
        }
        echoed.fetch_add(received, Ordering::Relaxed);
        queue.extend((0..received).map(|_| frame.clone()));
    }
}

/// Returns the server's cost per idle connection: KiB of memory and CPU microseconds per second.
fn bench_idle(kind: BenchTransport) -> (f64, f64) {
    let server = Server::start();
    runtime("client").block_on(async {
        let before = server.resident_kib();
        for _ in 0..IDLE_CONNECTIONS {
            let mut conn = server.dial(kind).await;
            // One message each way, as after a login.
            conn.writer.send(&mut VecDeque::from([Bytes::from_static(&[0; 300])])).await.unwrap();
            conn.reader.next().await.unwrap().unwrap();
            tokio::spawn(async move { (conn.reader.next().await, conn.writer) });
        }
        let memory = (server.resident_kib() - before) as f64 / IDLE_CONNECTIONS as f64;
        tokio::time::sleep(WARM_UP).await;
        let cpu = server.cpu_seconds();
        let started = Instant::now();
        tokio::time::sleep(MEASUREMENT_TIME).await;
        let cpu = (server.cpu_seconds() - cpu) * 1e6 / started.elapsed().as_secs_f64();
        (memory, cpu / IDLE_CONNECTIONS as f64)
    })
}
