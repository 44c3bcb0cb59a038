//! Tests of admission control for REST sends, and of the limit on rejected requests.

use std::time::Duration;

use auth::testing::create_api_key;
use runtime::config::{LimitsConfig, RateLimit};
use runtime::cost::Payer;
use tokio::time::Instant;

use super::*;

#[tokio::test]
async fn rest_send_is_refused_only_for_the_heavy_user_or_api_key() {
    let (fake, state, _, alice_token) = alice_and_bob();
    let key = create_api_key(&fake, "backend", &cluster_config::ApiScope::ALL);
    let send_as_alice = async |token: &str, id: &str| {
        let mut request = Request::builder()
            .method("POST")
            .uri("/v1/messages")
            .header(header::AUTHORIZATION, format!("Bearer {token}"));
        if token == key {
            request = request.header("Synod-User", "alice");
        }
        let body = json!({ "receiverId": "bob", "messageId": id, "messageText": "x" });
        send(&state, request.body(Body::from(body.to_string())).expect("a valid request")).await
    };
    for (sender, heavy, other, id) in [
        (Payer::User(user("alice")), &alice_token, &key, "m1"),
        (Payer::ApiKey("backend".to_owned()), &key, &alice_token, "m2"),
    ] {
        let mut permits = state.limits.send_permits(sender);
        while permits.try_acquire(Instant::now()) {}
        let refused = send_as_alice(heavy, id).await;
        assert_problem(&refused, 503, "overloaded");
        assert_eq!(refused.body["retry_after_ms"], 100);
        assert_eq!(send_as_alice(other, id).await.status, StatusCode::CREATED);
        drop(permits);
        assert_eq!(send_as_alice(heavy, id).await.status, StatusCode::CREATED);
    }
}

#[tokio::test(start_paused = true)]
async fn flood_of_rejected_requests_delays_only_rejections() {
    for (path, status) in [("/v1/conversations", 401), ("/nowhere", 404), ("/v1/groups", 405)] {
        let (_fake, state, _, token) = alice_and_bob();
        let rejected = RateLimit { per_second: 1, burst: 3 };
        state.limits.set_rates(&LimitsConfig { rejected, ..LimitsConfig::default() });
        // Sends a request. Returns its status, and whether the response was delayed (in the test's
        // virtual time).
        let get = async |path: &str, token: &str| {
            let started = Instant::now();
            let response = send_json(&state, "GET", path, Some(token), Value::Null).await;
            (response.status.as_u16(), started.elapsed() > Duration::ZERO)
        };
        for _ in 0..rejected.burst {
            assert_eq!(get(path, "forged").await, (status, false));
        }
        assert_eq!(get("/v1/conversations", &token).await, (200, false));
        assert_eq!(get("/v1/users/nobody", &token).await, (404, false));
        assert_eq!(get(path, "forged").await, (status, true));
    }
}
