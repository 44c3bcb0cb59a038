//! One client cannot take a node down: a real process with 1,024 descriptors and a stderr that is
//! never read, behind a trusted proxy. A node with spare capacity slows no client down.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use client::{Client, Config, Recipient};
use futures::StreamExt as _;
use futures::future::join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use crate::load::{login, register, user};
use crate::node_clients::{Release, TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome, eventually, http_request};

const PASSWORD: &str = "correct horse battery";

/// A script that runs the binary with low descriptor limits and a pipe without a reader as stderr.
fn constrained_binary(home: &TestHome) -> PathBuf {
    let script = home.dir.path().join("constrained");
    let text = format!(
        "#!/bin/sh\nulimit -Sn 256 && ulimit -Hn 1024 && mkfifo \"$0.pipe\" &&\n\
         exec '{}' \"$@\" 2<>\"$0.pipe\"\n",
        env!("CARGO_BIN_EXE_synod")
    );
    std::fs::write(&script, text).expect("writable");
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).expect("ours");
    script
}

fn metric(node: &TestNode, series: &str) -> f64 {
    let page = http_request(node.operations, "GET", "/metrics");
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    value.unwrap_or(0.0)
}

/// Sends the head of a `POST` that announces a body of `length` bytes.
fn start_post(address: SocketAddr, path: &str, headers: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout");
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n\
         Content-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).expect("the node reads");
    stream
}

fn read_status(stream: &mut TcpStream) -> u16 {
    let mut line = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut line).expect("the node responds");
    String::from_utf8_lossy(&line[9..]).parse().expect("a status code")
}

/// Status and body of a sign-in that a proxy forwards for `client`.
fn sign_in(address: SocketAddr, client: &str, name: &str, password: &str) -> (u16, Value) {
    let body = json!({ "userId": name, "password": password }).to_string();
    let headers = format!("X-Forwarded-For: {client}\r\nContent-Type: application/json");
    let mut stream = start_post(address, "/v1/sessions", &headers, body.len());
    stream.write_all(body.as_bytes()).expect("the node reads");
    let status = read_status(&mut stream);
    let mut rest = String::new();
    stream.read_to_string(&mut rest).expect("the node responds");
    let (_, body) = rest.split_once("\r\n\r\n").expect("a head");
    (status, serde_json::from_str(body).expect("JSON"))
}

/// While a port has more idle connections than the node has descriptors, an older connection
/// writes enough to need new journal segments, and a new client signs in.
fn survives_idle_connections(cluster: &TestCluster<'_>) {
    let node = &cluster.nodes[0];
    assert_eq!(metric(node, "process_max_fds") as u64, 1024, "the soft limit is raised");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let config = Config::new(vec![node.client], std::fs::read(&cluster.ca).expect("the CA"));
    let alice = user("alice");
    let bob = user("bob");
    let (sender, _inbox) = runtime.block_on(async {
        for name in [&alice, &bob] {
            register(&config, name, PASSWORD).await.expect("registered");
        }
        let credentials = login(&config, &alice, PASSWORD, "test").await.expect("signed in");
        Client::connect(config.clone(), credentials).expect("a usable configuration")
    });
    let send = |text: String| {
        runtime.block_on(sender.send(Recipient::User(bob.clone()), text)).expect("acknowledged");
    };
    send("hello".to_owned());
    for port in [node.client, node.peer, node.operations] {
        let connect = |_| TcpStream::connect(port).expect("the node listens");
        let _idle: Vec<TcpStream> = (0..1500).map(connect).collect();
        assert!(metric(node, "process_open_fds") < 700.0, "{port} leaves the reserve alone");
        // With the default timeout, because the client must not wait for the idle connections.
        let session = runtime.block_on(client::login(&config, &bob, PASSWORD, "test"));
        session.expect("a new client gets in");
        (0..40).for_each(|_| send("x".repeat(60 << 10)));
    }
    assert!(metric(node, "synod_connections_refused_total{reason=\"evicted\"}") > 0.0);
}

/// Each failed handshake on the peer port logs a line, until the pipe and the queue are full.
fn drops_log_lines(node: &TestNode) {
    eventually("log lines are dropped", || {
        for _ in 0..500 {
            let mut stream = TcpStream::connect(node.peer).expect("the node listens");
            stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout");
            let _ = stream.write_all(b"this is not TLS");
            let _ = stream.read(&mut [0]);
        }
        metric(node, "synod_log_lines_dropped_total") > 0.0
    });
}

fn shares_uploads(plain: SocketAddr) {
    let [alice, bob] = ["alice", "bob"].map(|name| {
        let (_, session) = sign_in(plain, "192.0.2.1", name, PASSWORD);
        let token = session["accessToken"].as_str().expect("a token");
        format!("Authorization: Bearer {token}\r\nExpect: 100-continue")
    });
    let mut stalled: Vec<_> = (0..64).map(|_| start_post(plain, "/asset", &alice, 1)).collect();
    let statuses: Vec<u16> = stalled.iter_mut().map(read_status).collect();
    assert!(statuses.contains(&100) && statuses.contains(&429), "{statuses:?}");
    assert_eq!(read_status(&mut start_post(plain, "/asset", &bob, 1)), 100);
}

/// The body is larger than the socket buffers, and is sent before the response is read.
fn answers_refused_requests_with_large_bodies(plain: SocketAddr) {
    let body = vec![b' '; 16 << 20];
    for (path, headers, status) in [
        ("/asset", "Authorization: Bearer expired", 401),
        ("/v1/uploads", "Tus-Resumable: 1.0.0", 401),
        ("/v1/unknown", "Content-Type: application/json", 404),
        ("/v1/sessions", "Content-Type: application/json", 413),
    ] {
        let mut stream = start_post(plain, path, headers, body.len());
        stream.write_all(&body).expect("the node reads the whole body");
        assert_eq!(read_status(&mut stream), status, "{path}");
    }
}

fn limits_the_forwarded_address(plain: SocketAddr) {
    let mut attempts = 0;
    eventually("the attacker has to wait", || {
        (0..10).any(|_| {
            attempts += 1;
            let chain = format!("198.51.100.{}, 203.0.113.66, 127.0.0.9", attempts % 256);
            sign_in(plain, &chain, "bob", "wrong password").0 == 429
        })
    });
    assert_eq!(sign_in(plain, "192.0.2.1", "bob", PASSWORD).0, 201);
}

#[test]
fn constrained_node_serves_others_while_one_client_attacks() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("always allowed");
    let home = TestHome::new();
    let plain = free();
    let mut node = TestNode::prepare(&home, 1);
    let listen = format!("[listen]\nplain = \"{plain}\"\ntrusted_proxies = [\"127.0.0.0/8\"]\n");
    let text = std::fs::read_to_string(node.config_path()).expect("the configuration file exists");
    std::fs::write(node.config_path(), text.replace("[listen]\n", &listen)).expect("writable");
    node.release = Release::Other(constrained_binary(&home));
    let mut cluster = TestCluster::bootstrap(&home, node, 1);

    drops_log_lines(&cluster.nodes[0]);
    survives_idle_connections(&cluster);
    shares_uploads(plain);
    answers_refused_requests_with_large_bodies(plain);
    limits_the_forwarded_address(plain);

    let node = &mut cluster.nodes[0];
    node.terminate();
    eventually("the full pipe does not keep it from exiting", || node.has_exited());
    assert_eq!(node.exit_code(), Some(0));
}

/// Keeps the backlog on a slow machine below the length that admission control takes for overload.
const UNACKNOWLEDGED_MAX: usize = 200;

/// Registers `name` and starts a client that discards what it receives.
async fn start_client(config: &Config, name: &str) -> Client {
    register(config, &user(name), PASSWORD).await.expect("registered");
    let credentials = login(config, &user(name), PASSWORD, "test").await.expect("signed in");
    let (client, mut inbox) = Client::connect(config.clone(), credentials).expect("usable");
    tokio::spawn(async move { while inbox.next().await.is_some() {} });
    client
}

/// Sends `count` messages to the user `reader`, one every `interval` without waiting for earlier
/// ones, and waits until all are stored.
async fn send_at_rate(client: &Client, interval: Duration, count: u32) {
    let start = tokio::time::Instant::now();
    let send = move |number: u32| async move {
        tokio::time::sleep_until(start + interval * number).await;
        client.send(Recipient::User(user("reader")), "x".to_owned()).await.expect("stored");
    };
    futures::stream::iter(0..count).for_each_concurrent(UNACKNOWLEDGED_MAX, send).await;
}

/// Returns how often the node has refused or delayed a client.
fn refusal_count(node: &TestNode) -> f64 {
    let overloaded = "synod_sends_total{outcome=\"overloaded\"}";
    let page = http_request(node.operations, "GET", "/metrics");
    assert!(page.contains(overloaded), "{page}");
    metric(node, overloaded)
        + metric(node, "synod_throttled_total{reason=\"overloaded\"}")
        + metric(node, "synod_throttled_total{reason=\"rejected_requests\"}")
}

#[test]
fn bot_beside_slow_users_is_not_throttled_on_the_shipped_defaults() {
    let home = TestHome::new();
    let cluster = TestCluster::bootstrap(&home, TestNode::with_defaults(&home, 1, ""), 1);
    let node = &cluster.nodes[0];
    let config = Config::new(vec![node.client], std::fs::read(&cluster.ca).expect("the CA"));
    let config = Config { send_timeout: TEST_TIMEOUT, ..config };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(register(&config, &user("reader"), PASSWORD)).expect("registered");
    let bot = runtime.block_on(start_client(&config, "bot"));
    let people: Vec<Client> =
        (0..8).map(|n| runtime.block_on(start_client(&config, &format!("person-{n}")))).collect();
    // The node's counters may appear only with the first message.
    runtime.block_on(send_at_rate(&bot, Duration::ZERO, 1));
    // A stalled machine really overloads the node, but not in every round.
    eventually("a round of sends passes without a refusal", || {
        let before = refusal_count(node);
        let slow = people.iter().map(|person| send_at_rate(person, Duration::from_secs(1), 5));
        let fast = send_at_rate(&bot, Duration::from_millis(4), 1000);
        runtime.block_on(futures::future::join(fast, join_all(slow)));
        refusal_count(node) <= before
    });
}
