//! Tests of rate limiting: the `RateLimit` headers, refusals, and the throttling of wrong
//! passwords.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, ClusterOptions, ExternalClient, PASSWORD, expect_problem, http};
use tokio::time::{Instant, sleep};

/// Wrong passwords allowed before throttling starts.
const FREE_ATTEMPTS: usize = 30;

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
        let start = Instant::now();
        let mut responses = Vec::new();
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
        let expected = "\"read-user\";q=1000000;w=1000000, \"read-device\";q=3;w=3";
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
