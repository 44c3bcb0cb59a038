//! Tests that invalid frames, tokens and requests get a typed error and do not affect other clients.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, cluster_test};

#[cluster_test]
async fn oversized_frame_closes_the_connection_and_oversized_text_is_refused() {
    let cluster = Cluster::start().await;
    let alice = cluster.create_user(1, "fat-alice").await;
    let mut huge = alice.open_chat().await;
    huge.send_raw(&"x".repeat((1 << 20) + 1)).await;
    let (error, code) = huge.wait_for_close(Duration::from_secs(20)).await;
    let actual = (&error["code"], &error["expected"], code);
    assert_eq!(actual, (&json!("frame_too_large"), &json!(1 << 20), Some(1009)), "{error}");

    let mut garbled = alice.open_chat().await;
    garbled.send_binary(b"\xc3\x28").await;
    let (error, code) = garbled.wait_for_close(Duration::from_secs(20)).await;
    assert_eq!((&error["code"], code), (&json!("bad_frame"), Some(1007)), "{error}");

    let mut chat = alice.open_chat().await;
    chat.send("fat-alice", "big", &"x".repeat(65 << 10)).await;
    let refused = chat.wait_for_item(|item| item["messageId"] == "big").await;
    assert_eq!(refused["receivedServer"], json!(false));
    assert_eq!(refused["error"]["code"], "too_large", "{refused}");
    chat.send("fat-alice", "small", "fits").await;
    let stored = chat.wait_for_item(|item| item["messageId"] == "small").await;
    assert_eq!(stored["sequence"], json!(1), "the refused message used no seq: {stored}");
    // The node still serves other requests.
    alice.rest().get("/v1/conversations").await;
}

#[cluster_test]
async fn invalid_tokens_are_refused_everywhere() {
    // Use a cluster of one node, because a single node refuses the tokens of an ended session at
    // once, with no delay for replication.
    let cluster = Cluster::builder().nodes(1).start().await;
    let alice = cluster.create_user(1, "alice").await;
    let mut forged = alice.token.clone();
    forged.replace_range(forged.len() - 4.., "AAAA");
    for token in ["", "x", "a.b.c", forged.as_str()] {
        for path in ["/v1/conversations", "/messages/alice", "/v1/presence/alice"] {
            let (status, body) =
                cluster.api(1).with_token(token).call(&format!("GET {path}"), Value::Null).await;
            assert_eq!(
                (status, &body["code"]),
                (401, &json!("unauthenticated")),
                "{path} {token:?}"
            );
        }
    }
    let (status, _) = alice.request_json("DELETE", "/v1/sessions/current", None).await;
    assert_eq!(status / 100, 2);
    let (status, body) = alice.request_json("GET", "/v1/conversations", None).await;
    assert_eq!(status, 401, "an ended session is refused: {body}");
}

#[cluster_test]
async fn non_member_cannot_read_write_or_confirm() {
    let cluster = Cluster::start().await;
    let alice = cluster.create_user(1, "far-alice").await;
    let _bob = cluster.create_user(1, "far-bob").await;
    let eve = cluster.create_user(1, "far-eve").await;
    let group = json!({ "groupId": "far-crew", "name": "Crew", "members": ["far-bob"] });
    let (status, response) = alice.request_json("POST", "/v1/groups", Some(&group)).await;
    assert_eq!(status, 201, "{response}");
    let mut alice_chat = alice.open_chat().await;
    let message = |user: &str, id: &str| json!({ "senderId": user, "groupId": "far-crew", "messageId": id, "messageText": "among us" });
    alice_chat.send_item(message("far-alice", "m1")).await;
    let stored = alice_chat.wait_for_item(|item| item["messageId"] == "m1").await;
    assert_eq!(stored["receivedServer"], json!(true), "{stored}");

    let mut eve_chat = eve.open_chat().await;
    eve_chat.send_item(message("far-eve", "e1")).await;
    let refused = eve_chat.wait_for_item(|item| item["messageId"] == "e1").await;
    assert_eq!(refused["error"]["code"], "not_a_member", "{refused}");
    eve_chat.send_item(message("far-alice", "e2")).await;
    let refused = eve_chat.wait_for_item(|item| item["messageId"] == "e2").await;
    assert_eq!(refused["receivedServer"], json!(false), "a user cannot send as another: {refused}");
    eve_chat.confirm(&stored, "read").await;
    let refused = eve_chat.wait_for_item(|item| item["error"].is_object()).await;
    assert_eq!(refused["error"]["code"], "not_a_member", "{refused}");

    let canonical = stored["canonicalId"].as_str().expect("a stored message has a canonical id");
    for path in ["/messages/far-crew".to_owned(), format!("/v1/messages/{canonical}")] {
        let (status, body) = eve.request_json("GET", &path, None).await;
        assert!([403, 404].contains(&status), "{path}: {status} {body}");
    }
    let add = json!({ "members": ["far-eve"] });
    let (status, body) = eve.request_json("POST", "/v1/groups/far-crew/members", Some(&add)).await;
    assert!([403, 404].contains(&status), "{status} {body}");
    assert_eq!(alice.history("far-crew").await.len(), 1);
}
