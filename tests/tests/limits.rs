//! Tests of rate limiting: the `RateLimit` headers, refusals, fair shares, and the throttling of
//! wrong passwords.

use std::time::Duration;

use chat::UserId;
use client::{Client, ClientEvent, Config, OutgoingMessage, Recipient, login, register};
use futures::stream::{StreamExt as _, repeat_with};
use serde_json::{Value, json};
use tests::{Cluster, ClusterOptions, ExternalClient, PASSWORD, expect_problem, http};
use tokio::time::{Instant, sleep, timeout};

/// Wrong passwords allowed before throttling starts.
const FREE_ATTEMPTS: usize = 30;
/// A gap between acknowledgements that counts as throttling. Longer than a client tolerates
/// unannounced silence, and shorter than the test's throttling period.
const THROTTLE_GAP_MIN: Duration = Duration::from_millis(700);
/// Time for several consecutive throttling periods on one connection, on a busy machine.
const THROTTLED_TIMEOUT: Duration = Duration::from_secs(90);

async fn start_with_limits(limits: &str) -> Cluster {
    let options = ClusterOptions { nodes: 1, shards: 1, ..ClusterOptions::default() };
    Cluster::start_named("test", options, limits).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_response_has_rate_limit_headers() {
    let rate = "{ per_second = 1, burst = 1000000 }";
    let cluster = start_with_limits(&format!(
        "[limits.read]\naddress = {rate}\nuser = {rate}\ndevice = {{ per_second = 1, burst = 3 }}\n"
    ))
    .await;
    let mut client = ExternalClient::register(cluster.plain_address(1), "metered").await;
    // The quota does not refill within a second. If the requests took longer, repeat them as a new
    // device.
    let responses = loop {
        let (start, mut responses) = (Instant::now(), Vec::new());
        for _ in 0..4 {
            responses.push(client.request("GET", "/v1/conversations", None).await);
        }
        if start.elapsed() < Duration::from_secs(1) {
            break responses;
        }
        client = client.new_device("slow").await;
    };
    for (response, remaining) in responses.iter().zip([2, 1, 0]) {
        assert_eq!(response.status, 200);
        let policy = response.header("ratelimit-policy").expect("a RateLimit-Policy header");
        let expected = "\"read-address\";q=1000000;w=1000000, \"read-user\";q=1000000;w=1000000, \
                        \"read-device\";q=3;w=3";
        assert_eq!(policy, expected);
        let rate_limit = response.header("ratelimit").expect("a RateLimit header");
        assert!(
            rate_limit.starts_with(&format!("\"read-device\";r={remaining};t=")),
            "{rate_limit}"
        );
    }
    // The limit applies only to this device and this class of requests.
    let response = &responses[3];
    let error = expect_problem(response);
    assert_eq!((response.status, &error["code"]), (429, &json!("rate_limited")));
    assert!(error["retry_after_ms"].as_u64().is_some_and(|ms| (1..=1000).contains(&ms)));
    assert_eq!(response.header("ratelimit"), Some("\"read-device\";r=0;t=1"));
    let group = json!({ "name": "g" });
    client.request_ok("POST", "/v1/groups", Some(&group)).await;
    client.new_device("second").await.request_ok("GET", "/v1/conversations", None).await;
    // Unauthenticated requests are counted by address.
    let node = cluster.plain_address(1);
    let response = http::request(node, "GET", "/openapi.json", None, "").await;
    let response = response.expect("the node responds");
    assert_eq!(response.header("ratelimit-policy"), Some("\"read-address\";q=1000000;w=1000000"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passwords_are_throttled_per_address_and_account() {
    let cluster = start_with_limits("").await;
    let node = cluster.plain_address(1);
    let victim = ExternalClient::register(node, "guessed-at").await;
    for name in ["guessed-at", "nobody-there"] {
        let guess = |password: &str| json!({ "userId": name, "password": password }).to_string();
        let mut codes: Vec<Value> = Vec::new();
        for n in 0..=FREE_ATTEMPTS {
            let body = guess(&format!("guess {n}"));
            let response = http::request(node, "POST", "/v1/sessions", None, &body).await;
            codes.push(expect_problem(&response.expect("the node responds"))["code"].clone());
        }
        assert!(codes[..FREE_ATTEMPTS].iter().all(|code| code == "wrong_credentials"), "{codes:?}");
        // The next attempt is throttled, unless the machine was so slow that the delay has already
        // passed.
        assert!(
            ["rate_limited", "wrong_credentials"].map(|c| json!(c)).contains(&codes[FREE_ATTEMPTS])
        );
        let mut waits = Vec::new();
        while waits.len() < 3 {
            let body = guess("guess");
            let response = http::request(node, "POST", "/v1/sessions", None, &body).await;
            let response = response.expect("the node responds");
            let error = expect_problem(&response);
            if response.status == 429 {
                waits.push(error["retry_after_ms"].as_u64().expect("a retry delay"));
                let wait = Duration::from_millis(waits[waits.len() - 1]);
                sleep(wait).await;
            }
        }
        assert!(waits.is_sorted(), "{name}: {waits:?}");
    }
    // Existing sessions and other accounts are unaffected.
    victim.request_ok("GET", "/v1/conversations", None).await;
    ExternalClient::register(node, "not-guessed-at").await;
    let body = json!({ "userId": "not-guessed-at", "password": PASSWORD });
    assert_eq!(http::json(node, "POST", "/v1/sessions", None, Some(&body)).await.0, 201);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttled_client_keeps_its_connection_and_makes_progress() {
    // Each throttling period lasts a second. Alice stays under her fair share.
    let cluster =
        start_with_limits("[limits]\nfair_share = { per_second = 20, burst = 20 }\n").await;
    let mut alice_chat =
        ExternalClient::register(cluster.plain_address(1), "alice").await.open_chat().await;
    let config = Config::new(cluster.client_addresses(), cluster.ca_pem());
    let [alice, bob] = ["alice", "bob"].map(|name| UserId::parse(name).expect("a legal name"));
    register(&config, &bob, PASSWORD).await.expect("an account");
    ExternalClient::register(cluster.plain_address(1), "carol").await;
    let bob_session = login(&config, &bob, PASSWORD, "bot").await.expect("a session");
    let config = Config { send_timeout: THROTTLED_TIMEOUT, ..config };
    let (client, mut inbox) = Client::connect(config, bob_session).expect("a client");
    let chatting = async {
        for number in 0.. {
            alice_chat.send_text_ok("carol", &format!("m{number}"), "are you there?").await;
            sleep(Duration::from_millis(75)).await;
        }
    };
    let flooding = async {
        let submit = || {
            client
                .submit(OutgoingMessage::text(Recipient::User(alice.clone()), "x"))
                .expect("enough space")
        };
        let mut responses = repeat_with(submit).buffered(16);
        let (mut periods, mut last_ack) = (0, Instant::now());
        while periods < 3 {
            tokio::select! {
                Some(response) = responses.next() => {
                    response.expect("the message is delayed but stored");
                    periods += u32::from(last_ack.elapsed() > THROTTLE_GAP_MIN);
                    last_ack = Instant::now();
                }
                // A busy machine may cause an occasional reconnect, but not one in every period.
                Some(incoming) = inbox.next() => if matches!(incoming, ClientEvent::Connected { .. }) {
                    periods = 0;
                },
            }
        }
    };
    tokio::select! {
        result = timeout(THROTTLED_TIMEOUT, flooding) => result.expect("the connection lasts three throttling periods"),
        () = chatting => unreachable!("alice never stops sending"),
    }
    client.stop().await;
    cluster.stop().await;
}

#[test]
fn zero_rate_is_rejected_when_the_config_is_loaded() {
    let cluster =
        Cluster::prepare(ClusterOptions { nodes: 1, shards: 1, ..ClusterOptions::default() });
    let file = cluster.node_dir(1).join("node.toml");
    let text = std::fs::read_to_string(&file).expect("the config file exists");
    let bad = text + "[limits]\nsign_in = { per_second = 0, burst = 1 }\n";
    std::fs::write(&file, bad).expect("the directory is writable");
    let error = node::config::Config::load(&file).expect_err("refused").to_string();
    assert!(error.contains("limits.sign_in"), "{error}");
}
