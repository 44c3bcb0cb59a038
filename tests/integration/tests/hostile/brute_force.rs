//! Brute-force attacks on message ids, passwords and refresh tokens.

use futures::future::join_all;
use serde_json::json;
use tests::Cluster;

const CONCURRENT_GUESSES: usize = 20;

/// Requests messages of other users' conversations, which must look the same as nonexistent ones.
pub(crate) async fn guess_ids(cluster: &Cluster) {
    let eve = cluster.create_user(1, "eve").await;
    let id = |name: &str| chat::UserId::parse(name).expect("valid");
    // Alice and Bob are chatting continuously, and any user can compute the id of their
    // conversation.
    let foreign = chat::ConversationId::direct(&id("alice"), &id("bob"));
    let nonexistent = chat::ConversationId::direct(&id("alice"), &id("eve"));
    let mut responses = Vec::new();
    for conversation in [foreign, nonexistent] {
        for seq in [1, 2, 1_000_000] {
            let path = format!("/v1/messages/{conversation}-{seq}");
            let (status, mut problem) = eve.request_err("GET", &path, None).await;
            problem["request_id"].take();
            responses.push((status, problem));
        }
    }
    responses.dedup();
    assert_eq!(
        responses.len(),
        1,
        "foreign and nonexistent conversations get the same response: {responses:?}"
    );
    for batch in 0..25_u64 {
        let guesses = (0..CONCURRENT_GUESSES as u64).map(async |n| {
            let guess = u128::from(batch * 1000 + n)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835);
            let slot = format!("{:04x}", guess as u16 % 16384);
            let path = format!("/v1/messages/{slot}{:028x}-1", guess >> 16);
            let (status, error) = eve.request_err("GET", &path, None).await;
            assert_eq!((status, &error["code"]), (404, &json!("not_found")), "{error}");
        });
        join_all(guesses).await;
    }
}

/// Guesses passwords and refresh tokens concurrently. Every guess must be refused with a known
/// error code.
pub(crate) async fn guess_passwords(cluster: &Cluster) {
    let mallory = cluster.create_user(1, "mallory").await;
    let guesses = (0..60).map(async |n| {
        let login =
            json!({ "userId": "alice", "password": format!("guess {n}"), "deviceName": "x" });
        let response = cluster.api(1).send_json("POST /v1/sessions", login).await;
        let code = tests::expect_problem(&response)["code"].clone();
        let expected_codes =
            ["wrong_credentials", "rate_limited", "overloaded"].map(|code| json!(code));
        assert!(expected_codes.contains(&code), "{code}");
    });
    join_all(guesses).await;
    // A forged refresh token must not end the session of the device that it names.
    let guesses = (0..CONCURRENT_GUESSES).map(async |n| {
        let real: Vec<&str> = mallory.refresh.split('.').collect();
        let guess = format!("{}.{}.{:A>43}", real[0], real[1], n);
        let body = json!({ "refreshToken": guess });
        let (status, error) = cluster.api(1).call("POST /v1/sessions/refresh", body).await;
        assert_eq!((status, &error["code"]), (401, &json!("stale_refresh")), "{error}");
    });
    join_all(guesses).await;
    mallory.request_ok("GET", "/v1/conversations", None).await;
}
