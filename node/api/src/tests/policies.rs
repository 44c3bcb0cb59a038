//! Tests of the cluster's policies and the storage quota.

use cluster_config::{Policy, Setting};

use super::*;

async fn call(state: &Arc<ApiState>, token: &str, request: &str, body: Value) -> TestResponse {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    send_json(state, method, path, Some(token), body).await
}

fn message(to: &str, id: &str, bytes: usize) -> Value {
    json!({ "receiverId": to, "messageId": id, "messageText": "x".repeat(bytes) })
}

#[tokio::test]
async fn policies_bind_users_but_not_the_backend() {
    let (fake, state, alice, token) = alice_and_bob();
    let carol = fake.create_user("carol", 3);
    fake.create_user("dave", 4);
    fake.create_team(&alice, &carol);
    fake.send_direct(&alice, "bob", "before");
    let write = async |to, id| call(&state, &token, "POST /v1/messages", message(to, id, 1)).await;

    fake.settings.lock().change(Setting::StartDirect(Policy::Backend));
    assert_problem(&write("carol", "1").await, 403, "policy_denied");
    assert_eq!(write("bob", "2").await.status, 201, "an existing conversation goes on");
    fake.settings.lock().change(Setting::StartDirect(Policy::Contacts));
    assert_eq!(write("carol", "3").await.status, 201);
    assert_problem(&write("dave", "4").await, 403, "policy_denied");
    assert_problem(&write("nobody", "5").await, 403, "policy_denied");

    fake.settings.lock().change(Setting::CreateGroup(Policy::Backend));
    assert_problem(&call(&state, &token, "POST /v1/groups", json!({})).await, 403, "policy_denied");
    fake.settings.lock().change(Setting::SetRetention(Policy::Backend));
    let set = call(&state, &token, "PUT /v1/groups/team/retention", json!({ "days": 1 })).await;
    assert_problem(&set, 403, "policy_denied");

    let backend = Identity { device: chat::DeviceId::backend(&alice.user), ..alice };
    assert_eq!(state.pipeline.policies.check_new_group(&backend, true), Ok(()));
    assert_eq!(state.pipeline.policies.check_set_retention(&backend), Ok(()));
}

#[tokio::test]
async fn full_quota_refuses_only_what_stores_more() {
    let (fake, state, _, token) = alice_and_bob();
    fake.settings.lock().change(Setting::StorageQuotaBytes(20_000));
    let call = async |request: &str, body| call(&state, &token, request, body).await;
    let used =
        async || call("GET /v1/users/me/storage", Value::Null).await.body["usedBytes"].clone();
    let first = call("POST /v1/messages", message("bob", "1", 10_000)).await;
    let path = format!("/v1/messages/{}", text(&first.body, "canonicalId"));
    let edit = format!("PATCH {path}");
    let react = format!("PUT {path}/reaction");
    assert_eq!(call(&react, json!({ "reaction": "+" })).await.status, 200);
    for letter in ["a", "b"] {
        assert_eq!(call(&edit, json!({ "messageText": letter.repeat(5_000) })).await.status, 200);
    }
    assert_eq!(used().await, 4 * 256 + 20_001);

    for (request, body) in [
        ("POST /v1/messages", message("bob", "2", 1)),
        (&edit, json!({ "messageText": "c" })),
        (&react, json!({ "reaction": "-" })),
        ("POST /v1/groups", json!({})),
        ("POST /asset", json!("bytes")),
    ] {
        assert_problem(&call(request, body).await, 422, "quota_exceeded");
    }
    assert_eq!(call("POST /v1/messages", message("bob", "1", 10_000)).await.status, 200, "a retry");
    let unreact = format!("DELETE {path}/reaction");
    assert_eq!(call(&unreact, Value::Null).await.status, 200);
    assert_problem(&call(&unreact, Value::Null).await, 422, "quota_exceeded");

    assert_eq!(call(&format!("DELETE {path}"), Value::Null).await.status, 200);
    assert_eq!(used().await, 5 * 256 + 1, "the text and both edits are given back");
    assert_eq!(call("POST /v1/messages", message("bob", "2", 1)).await.status, 201);
}

#[tokio::test]
async fn oversized_requests_propose_nothing() {
    let (fake, state, alice, token) = alice_and_bob();
    let team = fake.create_team(&alice, &alice);
    let seq = fake.send_in(team, &alice, None, "hello");
    let path = format!("/v1/messages/{}", chat::CanonicalId { conversation: team, seq });
    post(&state, "/v1/users", credentials("carol", "a secret")).await;
    let long = "x".repeat(70_000);
    let with = |field: &str, value: Value| {
        let mut body = message("bob", "1", 1);
        body[field] = value;
        body
    };
    let files: Vec<_> = (0..33).map(|number| format!("/asset/{number:032x}")).collect();
    let users: Vec<_> = (0..65).map(|number| format!("user{number}")).collect();
    let proposed = *fake.command_count.lock();
    for (request, body) in [
        ("POST /v1/messages", with("messageText", json!(long))),
        ("POST /v1/messages", with("timestamp", json!(long))),
        ("POST /v1/messages", with("attachmentURI", json!(long))),
        ("POST /v1/messages", with("attachmentURI", json!(files))),
        ("POST /v1/messages", with("mentions", json!(users))),
        (&format!("PATCH {path}"), json!({ "messageText": long })),
        (&format!("PUT {path}/reaction"), json!({ "reaction": long })),
        ("POST /v1/groups", json!({ "groupId": "crew", "name": long })),
        ("PATCH /v1/groups/team", json!({ "name": long })),
        ("PUT /v1/users/me/profile", json!({ "displayName": long })),
        (
            "POST /v1/sessions",
            json!({ "userId": "carol", "password": "a secret", "deviceName": long[..300] }),
        ),
    ] {
        let refused = call(&state, &token, request, body).await.body;
        assert!(text(&refused, "code").starts_with("too_"), "{request}: {refused}");
        assert_eq!(*fake.command_count.lock(), proposed, "{request}");
    }
}
