//! Tests of external token issuers (`auth.issuers`): users authenticate with JWTs signed by the
//! operator's own application.

use std::time::Duration;

use chat::limits::DEVICES_MAX;
use serde_json::{Value, json};
use tests::token_issuer::{KEY_FILE, claims, key_set, sign_token};
use tests::{Cluster, ExternalClient, PASSWORD, cluster_test, holds_after, now_ms};

/// How long a node may still accept a session after it has ended.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A node reads the key file every 5 s.
const KEY_RELOAD_DELAY: Duration = Duration::from_secs(6);

fn now_seconds() -> u64 {
    now_ms() / 1000
}

/// Returns a client for `node` that authenticates with an externally issued token.
fn client_with_token(cluster: &Cluster, node: u64, user: &str, token: &str) -> ExternalClient {
    let session = json!({
        "userId": user, "deviceId": "", "accessToken": token, "refreshToken": "",
    });
    ExternalClient::from_session(cluster.plain_address(node), &session)
}

#[cluster_test]
async fn external_token_creates_the_user_on_first_use() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let alice = sign_token(1, &claims("app-alice", "phone"));
    let bob = sign_token(1, &claims("app-bob", "phone"));
    // Each user is created on first use: alice by a chat connection, bob by a REST request.
    let mut alice_chat = client_with_token(&cluster, 1, "app-alice", &alice).open_chat().await;
    client_with_token(&cluster, 2, "app-bob", &bob)
        .request_ok("GET", "/v1/conversations", None)
        .await;
    alice_chat.send_text_ok("app-bob", "m1", "welcome").await;
    let mut bob_chat = client_with_token(&cluster, 3, "app-bob", &bob).open_chat().await;
    assert_eq!(bob_chat.next_messages(1).await[0]["messageText"], "welcome");
    // A later token with the same device name maps to the same device, so nothing is delivered
    // twice.
    let later = sign_token(1, &claims("app-bob", "phone"));
    for node in cluster.node_ids() {
        let via_node = client_with_token(&cluster, node, "app-bob", &later);
        let sessions = via_node.request_ok("GET", "/v1/sessions", None).await;
        let sessions = sessions["sessions"].as_array().expect("a list").clone();
        assert_eq!(sessions.len(), 1, "{sessions:?}");
        assert_eq!(
            (&sessions[0]["deviceName"], &sessions[0]["current"]),
            (&json!("phone"), &json!(true))
        );
    }
    // The user has no password.
    let login = json!({ "userId": "app-bob", "password": "" });
    let guess = json!({ "userId": "app-bob", "password": PASSWORD });
    for (body, status) in [(login, 400), (guess, 401)] {
        assert_eq!(cluster.api(1).call("POST /v1/sessions", body).await.0, status);
    }
}

#[cluster_test]
async fn signed_out_device_cannot_reuse_an_older_token() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let mut old_claims = claims("app-carol", "phone");
    old_claims["iat"] = json!(now_seconds() - 30);
    let phone = client_with_token(&cluster, 1, "app-carol", &sign_token(1, &old_claims));
    let mut conn = phone.open_chat().await;
    let laptop =
        client_with_token(&cluster, 2, "app-carol", &sign_token(1, &claims("app-carol", "laptop")));
    let sessions = laptop.request_ok("GET", "/v1/sessions", None).await;
    let sessions = sessions["sessions"].as_array().expect("a list").clone();
    let lost = sessions
        .iter()
        .find(|session| session["deviceName"] == "phone")
        .expect("the phone has a session");
    let path = format!("/v1/sessions/{}", lost["deviceId"].as_str().expect("an id"));
    assert_eq!(laptop.request_json("DELETE", &path, None).await.0, 204);
    let (error, _) = conn.wait_for_close(REVOCATION_TIMEOUT).await;
    assert_eq!(error["code"], "session_ended", "{error}");
    holds_after(REVOCATION_TIMEOUT, "every node refuses the token", async || {
        let mut all_refuse = true;
        for node in cluster.node_ids() {
            let via_node = phone.via(cluster.plain_address(node));
            all_refuse &= via_node.request("GET", "/v1/conversations", None).await.status == 401;
        }
        all_refuse
    })
    .await;
    let (status, error) = phone.request_err("GET", "/v1/conversations", None).await;
    assert_eq!((status, &error["code"]), (401, &json!("session_ended")));
    laptop.request_ok("GET", "/v1/conversations", None).await;
    // The application signs the phone in again.
    let mut new_claims = claims("app-carol", "phone");
    new_claims["iat"] = json!(now_seconds() + 2);
    client_with_token(&cluster, 3, "app-carol", &sign_token(1, &new_claims))
        .request_ok("GET", "/v1/conversations", None)
        .await;
}

#[cluster_test]
async fn external_device_over_the_limit_replaces_the_oldest() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let device = |node: u64, n: usize| {
        let token = sign_token(1, &claims("app-fay", &format!("device {n}")));
        client_with_token(&cluster, node, "app-fay", &token)
    };
    for n in 1..=DEVICES_MAX {
        device(1, n).request_ok("GET", "/v1/conversations", None).await;
    }
    let over_limit = device(2, DEVICES_MAX + 1);
    let list = over_limit.request_ok("GET", "/v1/sessions", None).await;
    let sessions = list["sessions"].as_array().expect("a list");
    assert_eq!((sessions.len(), &sessions[0]["deviceName"]), (DEVICES_MAX, &json!("device 2")));
    device(3, 1).request_ok("GET", "/v1/conversations", None).await;
}

#[cluster_test]
async fn invalid_tokens_are_refused_and_the_key_file_is_reloaded() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let valid = claims("app-dora", "phone");
    let with_claim = |claim: &str, value: Value| {
        let mut claims = valid.clone();
        claims[claim] = value;
        claims
    };
    let invalid_tokens = [
        sign_token(2, &valid),
        sign_token(1, &with_claim("iss", json!("https://elsewhere.example"))),
        sign_token(1, &with_claim("aud", json!("somebody else"))),
        sign_token(1, &with_claim("exp", json!(now_seconds() - 100))),
        sign_token(1, &with_claim("nbf", json!(now_seconds() + 100))),
        sign_token(1, &with_claim("sub", json!(".."))),
    ];
    for (index, token) in invalid_tokens.iter().enumerate() {
        let client = client_with_token(&cluster, 1 + index as u64 % 3, "app-dora", token);
        let (status, error) = client.request_err("GET", "/v1/conversations", None).await;
        assert_eq!((status, &error["code"]), (401, &json!("unauthenticated")), "{index}");
    }
    // None of these tokens created a user.
    let other = cluster.create_user(1, "app-watcher").await;
    let (status, _) = other.request_err("GET", "/v1/users/app-dora", None).await;
    assert_eq!(status, 404);
    // The application rotates its keys.
    std::fs::write(cluster.node_dir(2).join(KEY_FILE), key_set(2, None))
        .expect("the directory is writable");
    let via_node = client_with_token(&cluster, 2, "app-dora", &sign_token(2, &valid));
    let is_accepted =
        async || via_node.request("GET", "/v1/conversations", None).await.status == 200;
    holds_after(KEY_RELOAD_DELAY, "the new key is accepted", is_accepted).await;
    let old = client_with_token(&cluster, 2, "app-dora", &sign_token(1, &valid));
    assert_eq!(old.request_err("GET", "/v1/conversations", None).await.0, 401);
}
