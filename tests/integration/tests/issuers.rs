//! Tests of external token issuers (`auth.issuers`): users authenticate with JWTs signed by the
//! operator's own application.

use std::time::Duration;

use chat::limits::DEVICES_MAX;
use serde_json::{Value, json};
use tests::token_issuer::{self, KEY_FILE, claims, jwt, key_set, sign_token};
use tests::{Cluster, ExternalClient, PASSWORD, cluster_test, holds_after, now_ms};

/// How long a node may still accept a session after it has ended.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough for a node to reload the key file, which it reads every 5 s.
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

/// Makes a request with `token` as the installation `id`, and returns the status and the body.
async fn call_as(cluster: &Cluster, token: &str, id: &str, request: &str) -> (u16, Value) {
    let client = cluster.api(1).with_token(token);
    let response = client.send(request, &[("Synod-Device", id)], &[]).await;
    (response.status, response.json())
}

async fn status_as(cluster: &Cluster, token: &str, id: &str) -> u16 {
    call_as(cluster, token, id, "GET /v1/conversations").await.0
}

async fn sign_out_as(cluster: &Cluster, token: &str, id: &str) {
    assert_eq!(call_as(cluster, token, id, "DELETE /v1/sessions/current").await.0, 204);
    let is_refused = async || status_as(cluster, token, id).await == 401;
    holds_after(REVOCATION_TIMEOUT, "the token is refused", is_refused).await;
}

#[cluster_test]
async fn each_installation_is_a_device_that_signs_out_alone() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let token = jwt(json!({ "sub": "ann", "iat": now_seconds() - 30 }));
    assert_eq!(status_as(&cluster, &token, "laptop").await, 200);
    let (_, list) = call_as(&cluster, &token, "phone", "GET /v1/sessions").await;
    assert_eq!(
        (list["sessions"].as_array().map(Vec::len), &list["userId"]),
        (Some(2), &json!("ann"))
    );
    assert!(!list.to_string().contains("laptop"), "the id is a secret: {list}");
    let mut phone = client_with_token(&cluster, 2, "ann", "").open_chat_unauthenticated("").await;
    phone.send_raw(&json!({ "token": token, "device": "phone" }).to_string()).await;
    phone.expect_welcome().await;

    sign_out_as(&cluster, &token, "laptop").await;
    assert_eq!(status_as(&cluster, &token, "tablet").await, 401, "the old token opens no device");
    assert_eq!(status_as(&cluster, &token, "phone").await, 200);
    cluster.create_user(1, "ben").await;
    phone.send_text_ok("ben", "m1", "still here").await;
    let newer = jwt(json!({ "sub": "ann", "iat": now_seconds() + 2 }));
    assert_eq!(status_as(&cluster, &newer, "laptop").await, 200);
}

#[cluster_test]
async fn token_of_another_issuer_cannot_use_an_open_installation() {
    let cluster = Cluster::builder().start_with_issuers(&["app", "other"]).await;
    assert_eq!(status_as(&cluster, &jwt(json!({ "sub": "ann" })), "laptop").await, 200);
    let foreign = jwt(json!({ "sub": "ann", "iss": "other" }));
    assert_eq!(status_as(&cluster, &foreign, "laptop").await, 401);
}

#[cluster_test]
async fn user_with_undated_tokens_signs_in_again_after_a_sign_out() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let token = |id: u32| jwt(json!({ "sub": "ann", "iat": null, "jti": id }));
    let (old, new) = (token(1), token(2));
    assert_eq!(status_as(&cluster, &old, "laptop").await, 200);
    sign_out_as(&cluster, &old, "laptop").await;
    assert_eq!(status_as(&cluster, &new, "laptop").await, 200);
    for id in ["laptop", "tablet"] {
        assert_eq!(status_as(&cluster, &old, id).await, 401, "{id}");
    }
}

#[cluster_test]
async fn accounts_and_devices_outlast_a_change_of_the_issuer() {
    let mut cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let old = jwt(json!({ "sub": "ann" }));
    let (_, before) = call_as(&cluster, &old, "laptop", "GET /v1/sessions").await;
    cluster.stop_all().await;
    let section = token_issuer::config("moved", "keys", KEY_FILE);
    for node in cluster.node_ids() {
        cluster.configure(node, &format!("{section}\nprevious_issuers = ['app']"));
    }
    cluster.start_all().await;

    let new = jwt(json!({ "sub": "ann", "iss": "moved" }));
    let (_, after) = call_as(&cluster, &new, "laptop", "GET /v1/sessions").await;
    assert_eq!(after["sessions"][0]["deviceId"], before["sessions"][0]["deviceId"], "{after}");
    assert_eq!(status_as(&cluster, &new, "phone").await, 200);
    let (status, problem) = call_as(&cluster, &old, "laptop", "GET /v1/sessions").await;
    assert!(
        status == 401 && problem["detail"].to_string().contains("has been replaced"),
        "{problem}"
    );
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
