//! Tests some features with their default settings, because the other test harnesses override those
//! settings.
//!
//! The test uses three real nodes, formed into a cluster as the README describes. `docs/testing.md`
//! lists the overrides.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::fs::File;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair, KeyPair as _};
use serde_json::json;
use synod_client::{Client, Config, Recipient};
use tests::{ExternalClient, MockReply, MockServer, PASSWORD, RestClient};
use tokio::time::timeout;

use crate::api::{is_ready, start_cluster_with};
use crate::incidents::build_clock_library;
use crate::load::{SentMessages, assert_history, login, register, user};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome, block_on, eventually};

const FCM_ACCOUNT: &str = include_str!("../../tests/integration/tests/push/service-account.json");
const BACKUP_MADE: &str = "backup completed";

/// The servers that the nodes call.
struct Services {
    webhook: MockServer,
    web_push: MockServer,
    apns: MockServer,
    fcm: MockServer,
    traces: MockServer,
}

impl Services {
    async fn start() -> Self {
        Self {
            webhook: MockServer::start().await,
            web_push: MockServer::start().await,
            apns: MockServer::start().await,
            fcm: MockServer::start().await,
            traces: MockServer::start().await,
        }
    }
}

#[test]
fn push_files_traces_backups_and_restarts_work_on_the_shipped_defaults() {
    let home = TestHome::new();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let mut services = runtime.block_on(Services::start());
    let (mut cluster, [api, ..]) =
        start_cluster_with::<3>(&home, &service_config(&home, &services));
    cluster.wait_for_voters(3);
    cluster.wait_for_moves();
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
        let ben = ExternalClient::log_in(api.address, "ben", "phone").await.rest();
        register_every_kind_of_push(&ben, &services).await;
        a_file_is_stored_and_served(&ben).await;
        let mut member_webhook = post_to_an_offline_member(&ben).await;
        let sent = Box::pin(send_to_an_offline_user(config, &mut services)).await;
        member_webhook.next_request().await;
        sent
    });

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
    let api = RestClient::new(free());
    let elapsed_path = home.dir.path().join("elapsed");
    let elapsed = File::create(&elapsed_path).expect("writable");
    let mut node = TestNode::with_defaults(&home, 1, &format!("plain = \"{}\"\n", api.address));
    node.environment =
        vec![("LD_PRELOAD", build_clock_library(&home)), ("CLOCK_ELAPSED_FILE", elapsed_path)];
    let cluster = TestCluster::bootstrap(&home, node, 1);
    eventually("the node is ready", || is_ready(cluster.nodes[0].operations));
    let ben = block_on(ExternalClient::register(api.address, "ben"));
    let download = block_on(a_file_is_stored_and_served(&ben.rest()));
    // Retry requests from here on, because the test advances the nodes' clock in jumps, which makes
    // requests time out.
    let api = api.retrying();
    let sign_in = || {
        let account = json!({ "userId": "ben", "password": PASSWORD });
        let session = block_on(api.ok("POST /v1/sessions", account));
        api.with_token(session["accessToken"].as_str().expect("a token"))
    };

    let advance = |seconds| elapsed.set_len(elapsed.metadata()?.len() + seconds);
    // Advances the clock in many small steps until `condition` holds. One large jump would not be
    // enough, because periodic tasks sleep between their steps.
    let advance_until = |description: &str, condition: &mut dyn FnMut() -> bool| {
        // Allow three times the usual timeout. A background sweep has hundreds of steps, and the
        // node needs real time to wake up for each.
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
    // Poll the file instead of waiting for a log line about its deletion. Because the clock
    // advances so fast, the deletion can time out during its fsync. It then still commits, but the
    // node writes no log line.
    let mut ben = sign_in();
    advance_until("the file that was never sent is deleted", &mut || {
        let (status, _) = block_on(ben.call(&download, json!(null)));
        if status == 401 {
            ben = sign_in();
        }
        status == 404
    });
}

/// Returns the config sections that point every push service and the trace collector at `services`.
fn service_config(home: &TestHome, services: &Services) -> String {
    let key = EcdsaKeyPair::generate_pkcs8(&P256, &SystemRandom::new()).expect("entropy");
    let key = STANDARD.encode(key.as_ref());
    let [apns, fcm] = ["apns.p8", "fcm.json"].map(|name| home.dir.path().join(name));
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n");
    std::fs::write(&apns, pem).expect("writable");
    std::fs::write(&fcm, FCM_ACCOUNT).expect("writable");
    let apns_url = services.apns.url("");
    let fcm_url = services.fcm.url("");
    let traces_url = services.traces.url("");
    format!(
        "[push]\nallow_plain = true\nallow_private = true\n\
         [push.apns]\nkey = {apns:?}\nkey_id = \"K\"\nteam = \"T\"\ntopic = \"app\"\nurl = {apns_url:?}\n\
         [push.fcm]\naccount = {fcm:?}\nurl = {fcm_url:?}\n\
         [telemetry]\nendpoint = {traces_url:?}\n"
    )
}

async fn register_every_kind_of_push(api: &RestClient, services: &Services) {
    let random = SystemRandom::new();
    let browser = EcdsaKeyPair::generate_pkcs8(&P256, &random).expect("entropy");
    let browser = EcdsaKeyPair::from_pkcs8(&P256, browser.as_ref(), &random).expect("a new key");
    for registration in [
        json!({ "kind": "webhook", "url": services.webhook.url("/webhook") }),
        json!({ "kind": "apns", "token": "a0b1c2" }),
        json!({ "kind": "fcm", "token": "d3e4f5" }),
        json!({
            "kind": "webpush",
            "endpoint": services.web_push.url("/webpush"),
            "p256dh": URL_SAFE_NO_PAD.encode(browser.public_key()),
            "auth": URL_SAFE_NO_PAD.encode([9; 16]),
        }),
    ] {
        let (status, response) = api.call("POST /v1/push", registration).await;
        assert_eq!(status, 201, "{response}");
    }
}

/// Posts in a new channel. Returns the webhook of its only other member, Carl.
async fn post_to_an_offline_member(owner: &RestClient) -> MockServer {
    let webhook = MockServer::start().await;
    let carl = ExternalClient::log_in(owner.address, "carl", "phone").await.rest();
    carl.ok("POST /v1/push", json!({ "kind": "webhook", "url": webhook.url("/") })).await;
    let channel = json!({ "kind": "channel", "groupId": "news", "members": ["carl"] });
    let post = json!({ "groupId": "news", "messageId": "post", "messageText": "hello" });
    owner.ok("POST /v1/groups", channel).await;
    owner.ok("POST /v1/messages", post).await;
    webhook
}

/// Returns the request that downloads the file.
async fn a_file_is_stored_and_served(api: &RestClient) -> String {
    let content = json!({ "content": "x".repeat(100_000) });
    let (status, asset) = api.call("POST /asset", content.clone()).await;
    assert_eq!(status, 201, "{asset}");
    let download = format!("GET {}", asset["uri"].as_str().expect("a URI"));
    let served = api.send(&download, &[], b"").await;
    assert!(
        served.status == 200 && served.body == content.to_string().as_bytes(),
        "the same bytes"
    );
    download
}

/// Sends messages to an offline user. One message triggers every kind of push notification. The
/// others fill a journal segment and are traced.
async fn send_to_an_offline_user(config: Config, services: &mut Services) -> SentMessages {
    let anna = login(&config, &user("anna"), PASSWORD, "test").await.expect("the user exists");
    let (client, mut inbox) = Client::connect(config, anna).expect("a valid config");
    tokio::spawn(async move { while inbox.next().await.is_some() {} });
    let mut receipts = Vec::new();
    let mut send = async |text: String| {
        let receipt = client.send(Recipient::User(user("ben")), text.clone()).await;
        receipts.push((receipt.expect("no send fails"), text));
    };

    services.webhook.queue_replies(&[MockReply::Status(503)]);
    send("hello".to_owned()).await;
    assert_eq!(services.webhook.next_request().await.path, "/webhook");
    assert_eq!(services.webhook.next_request().await.path, "/webhook", "the retry");
    assert_eq!(services.web_push.next_request().await.path, "/webpush");
    assert_eq!(services.apns.next_request().await.path, "/3/device/a0b1c2");
    assert_eq!(services.fcm.next_request().await.path, "/v1/projects/test-project/messages:send");

    let large = ".".repeat(60_000);
    for _ in 0..=node::config::StorageConfig::default().segment_bytes / large.len() as u64 {
        send(large.clone()).await;
    }
    let traced = async {
        while services.traces.try_next_request().is_none_or(|it| it.path != "/v1/traces") {
            send("one in a hundred is traced".to_owned()).await;
        }
    };
    timeout(TEST_TIMEOUT, traced).await.expect("a trace is exported");
    let sender = client.credentials();
    client.stop().await;
    SentMessages { to: user("ben"), sender, receipts }
}
