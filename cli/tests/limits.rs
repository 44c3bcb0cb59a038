//! Tests that one client cannot take a node down, and that a node with spare capacity slows no
//! client down.
//!
//! The node is a real process behind a trusted proxy, with 1,024 descriptors and a stderr that is
//! never read.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use synod_client::{Client, Config, Recipient};
use tests::http::{HttpResponse, read_status};
use tests::{PASSWORD, RestClient, with_timeout};
use tokio::io::AsyncWriteExt as _;

use crate::api::{metric, metrics};
use crate::load::{login, register, user};
use crate::node_clients::{Release, TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome, block_on, eventually};

/// Writes a script that runs the binary with low file descriptor limits, and with its stderr going
/// to a pipe that nobody reads. Returns the script's path.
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

/// Sends a sign-in that a proxy forwards for `client`.
async fn sign_in(api: &RestClient, client: &str, name: &str, password: &str) -> HttpResponse {
    let body = json!({ "userId": name, "password": password }).to_string();
    api.send("POST /v1/sessions", &[("X-Forwarded-For", client)], body.as_bytes()).await
}

/// Opens more idle connections to a port than the node has file descriptors, and checks that the
/// node keeps working.
///
/// A new client must be able to sign in, and an older connection must be able to write enough
/// messages that the node needs new journal segments.
fn survives_idle_connections(cluster: &TestCluster<'_>) {
    let node = &cluster.nodes[0];
    assert_eq!(metric(node.operations, "process_max_fds") as u64, 1024, "the soft limit is raised");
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
        assert!(
            metric(node.operations, "process_open_fds") < 700.0,
            "{port} leaves the reserve alone"
        );
        // Use the default timeout, because a new client must get in without waiting for the idle
        // connections to close.
        let session = runtime.block_on(synod_client::login(&config, &bob, PASSWORD, "test"));
        session.expect("a new client gets in");
        (0..40).for_each(|_| send("x".repeat(60 << 10)));
    }
    assert!(metric(node.operations, "synod_connections_refused_total{reason=\"evicted\"}") > 0.0);
}

/// Checks that the node drops log lines when nobody reads its stderr.
///
/// Each failed handshake on the peer port logs a line, so the test causes such failures until the
/// pipe and the log queue are full.
fn drops_log_lines(node: &TestNode) {
    eventually("log lines are dropped", || {
        for _ in 0..500 {
            let mut stream = TcpStream::connect(node.peer).expect("the node listens");
            stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout");
            let _ = stream.write_all(b"this is not TLS");
            let _ = stream.read(&mut [0]);
        }
        metric(node.operations, "synod_log_lines_dropped_total") > 0.0
    });
}

async fn shares_uploads(api: &RestClient) {
    let user = async |name| {
        let session = sign_in(api, "192.0.2.1", name, PASSWORD).await.json();
        api.with_token(session["accessToken"].as_str().expect("a token"))
    };
    let alice = user("alice").await;
    let bob = user("bob").await;
    let expect = [("Expect", "100-continue")];
    let mut stalled = join_all((0..64).map(|_| alice.send_head("POST /asset", &expect, 1))).await;
    let statuses = join_all(stalled.iter_mut().map(read_status)).await;
    assert!(statuses.contains(&100) && statuses.contains(&429), "{statuses:?}");
    assert_eq!(read_status(&mut bob.send_head("POST /asset", &expect, 1).await).await, 100);
}

/// Checks that a client receives the response to a refused request, even if the body is larger than
/// the socket buffers and the client sends all of it before it reads.
async fn answers_refused_requests_with_large_bodies(api: &RestClient) {
    let body = vec![b' '; 16 << 20];
    for (request, header, status) in [
        ("POST /asset", ("Authorization", "Bearer expired"), 401),
        ("POST /v1/uploads", ("Tus-Resumable", "1.0.0"), 401),
        ("POST /v1/unknown", ("Content-Type", "application/json"), 404),
        ("POST /v1/sessions", ("Content-Type", "application/json"), 413),
    ] {
        let mut stream = api.send_head(request, &[header], body.len()).await;
        stream.write_all(&body).await.expect("the node reads the whole body");
        assert_eq!(read_status(&mut stream).await, status, "{request}");
    }
}

async fn limits_the_forwarded_address(api: &RestClient) {
    let guess_until_refused = async {
        for host in (0..=u8::MAX).cycle() {
            let chain = format!("198.51.100.{host}, 203.0.113.66, 127.0.0.9");
            if sign_in(api, &chain, "bob", "wrong password").await.status == 429 {
                break;
            }
        }
    };
    with_timeout(guess_until_refused).await;
    assert_eq!(sign_in(api, "192.0.2.1", "bob", PASSWORD).await.status, 201);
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
    let api = RestClient::new(plain);
    block_on(shares_uploads(&api));
    block_on(answers_refused_requests_with_large_bodies(&api));
    block_on(limits_the_forwarded_address(&api));

    let node = &mut cluster.nodes[0];
    node.terminate();
    eventually("the full pipe does not keep it from exiting", || node.has_exited());
    assert_eq!(node.exit_code(), Some(0));
}

/// Maximum number of unacknowledged messages. On a slow machine, this keeps the backlog below the
/// length that admission control treats as overload.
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
    let page = metrics(node.operations);
    assert!(page.contains(overloaded), "{page}");
    metric(node.operations, overloaded)
        + metric(node.operations, "synod_throttled_total{reason=\"overloaded\"}")
        + metric(node.operations, "synod_throttled_total{reason=\"rejected_requests\"}")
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
    // Retry, because a stall of the test machine can cause a real overload and thus refusals. One
    // round without refusals is enough.
    eventually("a round of sends passes without a refusal", || {
        let before = refusal_count(node);
        let slow = people.iter().map(|person| send_at_rate(person, Duration::from_secs(1), 5));
        let fast = send_at_rate(&bot, Duration::from_millis(4), 1000);
        runtime.block_on(futures::future::join(fast, join_all(slow)));
        refusal_count(node) <= before
    });
}
