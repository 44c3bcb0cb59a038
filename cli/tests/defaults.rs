//! The features whose settings the other test harnesses override, on the shipped defaults: three
//! real nodes, formed as the README says. `docs/testing.md` lists the overrides.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::fs::File;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use client::{Client, Config, Recipient};
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair, KeyPair as _};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::api::RestClient;
use crate::incidents::build_clock_library;
use crate::load::{SentMessages, assert_history, login, register, user};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome, eventually};

const PASSWORD: &str = "correct horse battery";
const FCM_ACCOUNT: &str = include_str!("../../tests/integration/tests/push/service-account.json");
const WEBHOOK: &str = "/webhook";
const CHANNEL_WEBHOOK: &str = "/channel";
const BACKUP_MADE: &str = "backup completed";

#[test]
fn push_files_traces_backups_and_restarts_work_on_the_shipped_defaults() {
    let home = TestHome::new();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let receiver = runtime.block_on(RecordingServer::start());
    let api = RestClient { node: free(), host: 1 };
    let services = service_config(&home, receiver.address);
    let first = TestNode::with_defaults(&home, 1, &format!("plain = \"{}\"\n{services}", api.node));
    let mut cluster = TestCluster::bootstrap(&home, first, 2);
    let join = cluster.join_token.clone();
    for number in [2, 3] {
        cluster.join(TestNode::with_defaults(&home, number, &services), &join);
    }
    cluster.wait_for_voters(3);
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid()));
    let has_huge_pages = status.expect("the node runs").contains("THP_enabled:\t1");
    assert!(!has_huge_pages, "with huge pages, the memory of a node does not level off");
    assert!(cluster.nodes[0].log().contains(env!("SYNOD_COMMIT")), "the log names the build");
    let ca = std::fs::read(&cluster.ca).expect("the CA file");
    let nodes = cluster.addresses();

    let sent = runtime.block_on(async {
        let config = Config::new(nodes.clone(), ca.clone());
        for name in ["anna", "ben", "carl"] {
            register(&config, &user(name), PASSWORD).await.expect("a new name");
        }
        let ben = api.session("ben", PASSWORD).await;
        register_every_kind_of_push(api, &ben, receiver.address).await;
        a_file_is_stored_and_served(api, &ben).await;
        post_to_an_offline_member(api, &ben, receiver.address).await;
        Box::pin(send_to_an_offline_user(config, &receiver)).await
    });
    eventually("the channel's member is notified", || receiver.count(CHANNEL_WEBHOOK) > 0);

    for node in 1..=3 {
        cluster.kill(node);
    }
    cluster.nodes.iter_mut().for_each(|test_node| test_node.start(&home, None));
    cluster.nodes.iter_mut().for_each(TestNode::wait_until_serving);
    assert_history(&runtime, &[sent], &nodes[..1], &ca);
    eventually("a backup completes", || cluster.try_run(&["backup", "now"]).is_some());
}

#[test]
fn the_daily_timers_fire_on_the_shipped_defaults() {
    const DAY_SECONDS: u64 = 86_400;
    let home = TestHome::new();
    let api = RestClient { node: free(), host: 1 };
    let elapsed_path = home.dir.path().join("elapsed");
    let elapsed = File::create(&elapsed_path).expect("writable");
    let mut node = TestNode::with_defaults(&home, 1, &format!("plain = \"{}\"\n", api.node));
    node.environment =
        vec![("LD_PRELOAD", build_clock_library(&home)), ("CLOCK_ELAPSED_FILE", elapsed_path)];
    let cluster = TestCluster::bootstrap(&home, node, 1);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let download = runtime.block_on(async {
        let account = json!({ "userId": "ben", "password": PASSWORD });
        assert_eq!(api.call("POST /v1/users", "", account).await.0, 201);
        a_file_is_stored_and_served(api, &api.session("ben", PASSWORD).await).await
    });

    let advance = |seconds| elapsed.set_len(elapsed.metadata()?.len() + seconds);
    // Periodic tasks sleep between their steps, so time has to pass in many small steps as well.
    let advance_until = |description: &str, condition: &mut dyn FnMut() -> bool| {
        // A sweep has hundreds of steps, and each needs real time for the node to wake up.
        let deadline = Instant::now() + TEST_TIMEOUT * 3;
        while !condition() {
            assert!(Instant::now() < deadline, "never: {description}\n{}", cluster.nodes[0].log());
            for _ in 0..10 {
                advance(3).expect("writable");
                std::thread::sleep(Duration::from_millis(30));
            }
        }
    };
    let advance_until_logged = |line: &str, times: usize| {
        advance_until(line, &mut || cluster.nodes[0].log().matches(line).count() >= times);
    };
    advance_until_logged(BACKUP_MADE, 1);
    advance(DAY_SECONDS).expect("writable");
    advance_until_logged(BACKUP_MADE, 2);
    advance_until_logged("compaction removed deleted messages", 1);
    // At this speed the deletion can time out during its fsync, and then commits without a log line.
    let mut token = runtime.block_on(api.session("ben", PASSWORD));
    advance_until("the file that was never sent is deleted", &mut || {
        let (status, _) = runtime.block_on(api.call(&download, &token, json!({})));
        if status == 401 {
            token = runtime.block_on(api.session("ben", PASSWORD));
        }
        status == 404
    });
}

/// Returns the config sections that point every push service and the trace collector at `receiver`.
fn service_config(home: &TestHome, receiver: SocketAddr) -> String {
    let key = EcdsaKeyPair::generate_pkcs8(&P256, &SystemRandom::new()).expect("entropy");
    let key = STANDARD.encode(key.as_ref());
    let [apns, fcm] = ["apns.p8", "fcm.json"].map(|name| home.dir.path().join(name));
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n");
    std::fs::write(&apns, pem).expect("writable");
    std::fs::write(&fcm, FCM_ACCOUNT).expect("writable");
    let url = format!("\"http://{receiver}\"");
    format!(
        "[push]\nallow_plain = true\nallow_private = true\n\
         [push.apns]\nkey = {apns:?}\nkey_id = \"K\"\nteam = \"T\"\ntopic = \"app\"\nurl = {url}\n\
         [push.fcm]\naccount = {fcm:?}\nurl = {url}\n\
         [telemetry]\nendpoint = {url}\n"
    )
}

async fn register_every_kind_of_push(api: RestClient, token: &str, receiver: SocketAddr) {
    let random = SystemRandom::new();
    let browser = EcdsaKeyPair::generate_pkcs8(&P256, &random).expect("entropy");
    let browser = EcdsaKeyPair::from_pkcs8(&P256, browser.as_ref(), &random).expect("a new key");
    for registration in [
        json!({ "kind": "webhook", "url": format!("http://{receiver}{WEBHOOK}") }),
        json!({ "kind": "apns", "token": "a0b1c2" }),
        json!({ "kind": "fcm", "token": "d3e4f5" }),
        json!({
            "kind": "webpush",
            "endpoint": format!("http://{receiver}/webpush"),
            "p256dh": URL_SAFE_NO_PAD.encode(browser.public_key()),
            "auth": URL_SAFE_NO_PAD.encode([9; 16]),
        }),
    ] {
        let (status, response) = api.call("POST /v1/push", token, registration).await;
        assert_eq!(status, 201, "{response}");
    }
}

/// Posts in a new channel whose only other member, Carl, has a webhook at [`CHANNEL_WEBHOOK`].
async fn post_to_an_offline_member(api: RestClient, owner: &str, receiver: SocketAddr) {
    let carl = api.session("carl", PASSWORD).await;
    let url = format!("http://{receiver}{CHANNEL_WEBHOOK}");
    let channel = json!({ "kind": "channel", "groupId": "news", "members": ["carl"] });
    let post = json!({ "groupId": "news", "messageId": "post", "messageText": "hello" });
    for (request, token, body) in [
        ("POST /v1/push", carl.as_str(), json!({ "kind": "webhook", "url": url })),
        ("POST /v1/groups", owner, channel),
        ("POST /v1/messages", owner, post),
    ] {
        let (status, response) = api.call(request, token, body).await;
        assert_eq!(status / 100, 2, "{request}: {response}");
    }
}

/// Returns the request that downloads the file.
async fn a_file_is_stored_and_served(api: RestClient, token: &str) -> String {
    let content = json!({ "content": "x".repeat(100_000) });
    let (status, asset) = api.call("POST /asset", token, content.clone()).await;
    assert_eq!(status, 201, "{asset}");
    let download = format!("GET {}", asset["uri"].as_str().expect("a URI"));
    assert!(api.call(&download, token, json!({})).await == (200, content), "the same bytes");
    download
}

/// One message causes every kind of push; more of them fill a journal segment and are traced.
async fn send_to_an_offline_user(config: Config, receiver: &RecordingServer) -> SentMessages {
    let anna = login(&config, &user("anna"), PASSWORD, "test").await.expect("the user exists");
    let (client, mut inbox) = Client::connect(config, anna).expect("a valid config");
    tokio::spawn(async move { while inbox.next().await.is_some() {} });
    let mut receipts = Vec::new();
    let mut send = async |text: String| {
        let receipt = client.send(Recipient::User(user("ben")), text.clone()).await;
        receipts.push((receipt.expect("no send fails"), text));
    };

    send("hello".to_owned()).await;
    // The webhook fails its first request, so the second one is a retry.
    let fcm = "/v1/projects/test-project/messages:send";
    for (path, count) in [(WEBHOOK, 2), ("/webpush", 1), ("/3/device/a0b1c2", 1), (fcm, 1)] {
        let pushed = async {
            while receiver.count(path) < count {
                sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(timeout(TEST_TIMEOUT, pushed).await.is_ok(), "no push to {path}");
    }

    let large = ".".repeat(60_000);
    for _ in 0..=node::config::StorageConfig::default().segment_bytes / large.len() as u64 {
        send(large.clone()).await;
    }
    let traced = async {
        while receiver.count("/v1/traces") == 0 {
            send("one in a hundred is traced".to_owned()).await;
        }
    };
    timeout(TEST_TIMEOUT, traced).await.expect("a trace is exported");
    let sender = client.credentials();
    client.stop().await;
    SentMessages { to: user("ben"), sender, receipts }
}

/// An HTTP server that records each request.
#[derive(Clone)]
pub(crate) struct RecordingServer {
    pub(crate) address: SocketAddr,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
}

/// A path and a body.
type RecordedRequest = (String, Vec<u8>);

impl RecordingServer {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let receiver =
            Self { address: listener.local_addr().expect("bound"), requests: Arc::default() };
        let serving = receiver.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(stream));
            }
        });
        receiver
    }

    pub(crate) fn count(&self, path: &str) -> usize {
        self.bodies(path).len()
    }

    pub(crate) fn bodies(&self, path: &str) -> Vec<Vec<u8>> {
        let requests = self.requests.lock();
        requests.iter().filter(|(seen, _)| seen == path).map(|(_, body)| body.clone()).collect()
    }

    /// Answers one request: 503 to the first at [`WEBHOOK`], otherwise 200.
    async fn serve(self, stream: TcpStream) -> Option<()> {
        let mut lines = BufReader::new(stream).lines();
        let path = lines.next_line().await.ok()??.split(' ').nth(1)?.to_owned();
        let mut length = 0;
        while let Some((name, value)) = lines.next_line().await.ok()??.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().ok()?;
            }
        }
        let mut stream = lines.into_inner();
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await.ok()?;
        let status = if path == WEBHOOK && self.count(WEBHOOK) == 0 { 503 } else { 200 };
        self.requests.lock().push((path, body));
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await.ok()
    }
}
