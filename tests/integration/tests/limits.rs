//! Tests of rate limiting: the `RateLimit` headers, refusals, and the throttling of wrong
//! passwords.

use std::time::Duration;

use serde_json::json;
use tests::{Cluster, PASSWORD, advance, cluster_test, expect_problem};

/// Wrong passwords allowed before throttling starts.
const FREE_ATTEMPTS: usize = 30;

#[cluster_test]
async fn every_response_has_rate_limit_headers() {
    let rate = "{ per_second = 1, burst = 1000000 }";
    let limits = format!(
        "[limits.read]\naddress = {rate}\nuser = {rate}\ndevice = {{ per_second = 1, burst = 3 }}\n"
    );
    let cluster = Cluster::builder().config(&limits).start().await;
    let client = cluster.create_user(1, "metered").await;
    let mut responses = Vec::new();
    for _ in 0..4 {
        responses.push(client.request("GET", "/v1/conversations", None).await);
    }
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
    // The fourth request is refused. The limit applies only to this device and this class of
    // requests, so a write and another device's read still succeed.
    let response = &responses[3];
    let error = expect_problem(response);
    assert_eq!((response.status, &error["code"]), (429, &json!("rate_limited")));
    assert!(error["retry_after_ms"].as_u64().is_some_and(|ms| (1..=1000).contains(&ms)));
    assert_eq!(response.header("ratelimit"), Some("\"read-device\";r=0;t=1"));
    let group = json!({ "name": "g" });
    client.request_ok("POST", "/v1/groups", Some(&group)).await;
    client.new_device("second").await.request_ok("GET", "/v1/conversations", None).await;
    // Unauthenticated requests are counted by address.
    let response = cluster.api(1).send("GET /openapi.json", &[], b"").await;
    assert_eq!(response.header("ratelimit-policy"), Some("\"read-address\";q=1000000;w=1000000"));
}

#[cluster_test]
async fn wrong_passwords_are_throttled_per_address_and_account() {
    let cluster = Cluster::start().await;
    let api = cluster.api(1);
    let victim = cluster.create_user(1, "guessed-at").await;
    for name in ["guessed-at", "nobody-there"] {
        let guess = async |password: &str| {
            api.refused("POST /v1/sessions", json!({ "userId": name, "password": password })).await
        };
        for n in 0..FREE_ATTEMPTS {
            assert_eq!(guess(&format!("guess {n}")).await["code"], "wrong_credentials", "{n}");
        }
        let mut waits = Vec::new();
        for _ in 0..3 {
            let error = guess("too early").await;
            assert_eq!((&error["status"], &error["code"]), (&json!(429), &json!("rate_limited")));
            let wait = error["retry_after_ms"].as_u64().expect("a retry delay");
            waits.push(wait);
            advance(Duration::from_millis(wait)).await;
            assert_eq!(guess("after the delay").await["code"], "wrong_credentials");
        }
        assert!(waits.is_sorted(), "{name}: {waits:?}");
    }
    // Existing sessions and other accounts are unaffected.
    victim.request_ok("GET", "/v1/conversations", None).await;
    cluster.create_user(1, "not-guessed-at").await;
    let body = json!({ "userId": "not-guessed-at", "password": PASSWORD });
    assert_eq!(api.call("POST /v1/sessions", body).await.0, 201);
}

#[cluster_test]
async fn zero_rate_is_rejected_when_the_config_is_loaded() {
    let cluster =
        Cluster::builder().config("limits.sign_in = { per_second = 0, burst = 1 }").prepare();
    let file = cluster.config_file(1);
    let error = node::config::Config::load(&file).expect_err("refused").to_string();
    assert!(error.contains("limits.sign_in"), "{error}");
}
