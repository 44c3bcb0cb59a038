//! Tests that a deletion or an expiry affects only the messages that it applies to, and no others.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{ChatConnection, Cluster, RestClient, cluster_test, holds_after, str_field};

async fn send(chat: &mut ChatConnection, text: &str, mut item: Value) -> Value {
    item["messageId"] = json!(text);
    item["messageText"] = json!(text);
    chat.send_ok(item).await
}

/// Asserts that the response to `GET path` satisfies `holds`, after allowing time for a retention
/// period of one second to take effect.
async fn expect_soon(user: &RestClient, path: &str, holds: impl Fn(&Value) -> bool) {
    let request = format!("GET {path}");
    holds_after(Duration::from_secs(3), &request, async || {
        let (status, body) = user.call(&request, Value::Null).await;
        assert!(status < 500, "{request}: {body}");
        holds(&body)
    })
    .await;
}

async fn set_retention(user: &RestClient, message: &Value, seconds: Option<u64>) {
    let request =
        format!("PUT /v1/conversations/{}/retention", str_field(message, "conversationId"));
    assert_eq!(user.call(&request, json!({ "seconds": seconds })).await.0, 200);
}

fn path(message: &Value) -> String {
    format!("/v1/messages/{}", message["canonicalId"].as_str().expect("an id"))
}

#[cluster_test]
async fn deleted_messages_are_not_unread() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await;
    let ben = cluster.create_user(2, "ben").await.rest();
    let mut chat = ann.open_chat().await;
    for text in ["one", "two", "three"] {
        let sent = send(&mut chat, text, json!({ "receiverId": "ben" })).await;
        if text != "two" {
            ann.rest().ok(&format!("DELETE {}", path(&sent)), json!({})).await;
        }
    }
    expect_soon(&ben, "/v1/conversations", |list| list["conversations"][0]["unread"] == 1).await;
}

#[cluster_test]
async fn direct_messages_keep_their_period() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await;
    let ben = cluster.create_user(2, "ben").await.rest();
    let mut chat = ann.open_chat().await;
    let first = send(&mut chat, "earlier", json!({ "receiverId": "ben" })).await;
    let mut kept = vec![(path(&first), "earlier")];
    let mut expiring = Vec::new();
    for (text, seconds) in [
        ("a", Some(1)),
        ("b", Some(86_400)),
        ("c", Some(1)),
        ("d", None),
        ("e", Some(1)),
        ("f", None),
    ] {
        set_retention(&ben, &first, seconds).await;
        let sent = path(&send(&mut chat, text, json!({ "receiverId": "ben" })).await);
        match seconds {
            Some(1) => expiring.push(sent),
            _ => kept.push((sent, text)),
        }
    }
    for path in expiring {
        expect_soon(&ben, &path, |message| message["deleted"] == true).await;
    }
    for (path, text) in kept {
        assert_eq!(ben.get(&path).await["messageText"], text);
    }
}

#[cluster_test]
async fn a_reply_to_an_expired_message_is_stored() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await;
    let ben = cluster.create_user(2, "ben").await.rest();
    let mut chat = ann.open_chat().await;
    let group = json!({ "groupId": "team", "name": "Team", "members": ["ann"] });
    ben.ok("POST /v1/groups", group).await;
    let target = send(&mut chat, "secret", json!({ "groupId": "team" })).await;
    set_retention(&ben, &target, Some(1)).await;
    expect_soon(&ben, &path(&target), |problem| problem["code"] == "message_expired").await;
    set_retention(&ben, &target, None).await;
    let id = &target["canonicalId"];
    let reply =
        send(&mut chat, "reply", json!({ "groupId": "team", "replyTo": id, "threadId": id })).await;
    let reply = ben.get(&path(&reply)).await;
    assert_eq!(reply["replyTo"], *id);
    assert!(!reply.to_string().contains("secret"), "{reply}");
}
