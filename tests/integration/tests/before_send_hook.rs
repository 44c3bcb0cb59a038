//! The before-send hook, with which an application decides what may reach other users.

use std::time::Duration;

use chat::{ConversationId, UserId};
use proto::frames::send::To;
use serde_json::{Value, json};
use tests::encrypted_bodies::key_change_body;
use tests::{
    BinaryClient, Cluster, MockReply, MockServer, RecordedRequest, RestClient, cluster_test,
    str_field,
};

const SEND: &str = "POST /v1/messages";
const PARTIAL: &str = "POST /v1/messages/partial";
const HOOK: &str = "/v1/admin/hooks/before-send";

fn to_ben(id: &str, text: &str) -> Value {
    json!({ "receiverId": "ben", "messageId": id, "messageText": text })
}

fn verdict(allow: bool) -> Value {
    json!({ "allow": allow, "reason": "no advertising" })
}

/// The test's hook. It rejects texts with "spam", delays those with "slow" and never answers those
/// with "hang". Like an Express server, it accepts requests of at most 100 KiB.
fn decide(request: &RecordedRequest) -> MockReply {
    let body = String::from_utf8_lossy(&request.body);
    let answer = verdict(!body.contains("spam"));
    if body.contains("hang") {
        MockReply::NoResponse
    } else if body.contains("slow") {
        MockReply::Delayed(Duration::from_millis(300), answer)
    } else {
        MockReply::Json(if body.len() > 100 << 10 { 413 } else { 200 }, answer)
    }
}

async fn start_hook() -> MockServer {
    let endpoint = MockServer::start().await;
    endpoint.set_default_reply(MockReply::ByRequest(decide));
    endpoint
}

/// Returns the type of the hook's latest call.
fn last_type(endpoint: &mut MockServer) -> Value {
    let last = std::iter::from_fn(|| endpoint.try_next_request()).last();
    last.expect("the hook was called").json()["type"].take()
}

/// As `eve`, sends Ann the MLS handshake that ends `epoch`. Returns "stored", or the error code if
/// the handshake is refused.
async fn send_handshake(eve: &RestClient, epoch: u64) -> String {
    let user = |name| UserId::parse(name).expect("valid");
    let conversation = ConversationId::direct(&user("ann"), &user("eve"));
    let body = key_change_body(conversation, epoch, 0, "no keys");
    let mut client = BinaryClient::open(eve.address, eve.token.as_deref()).await;
    let sent = client.send(To::Receiver("ann".to_owned()), &format!("epoch-{epoch}"), body).await;
    sent.map_or_else(|problem| problem.code, |_| "stored".to_owned())
}

#[cluster_test]
async fn hook_and_policy_guard_everything_that_reaches_another_user() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let mut endpoint = start_hook().await;
    let url = endpoint.url("/");
    let ann = cluster.create_user(1, "ann").await.rest();
    let ben_client = cluster.create_user(2, "ben").await;
    let ben = ben_client.rest();
    let eve = cluster.create_user(3, "eve").await.rest();
    let hook = json!({ "url": url, "timeoutMs": 5000, "failOpen": true });
    assert_eq!(backend.call(&format!("PUT {HOOK}"), hook).await.0, 200);
    let create = "POST /v1/groups";
    let update = "PATCH /v1/groups/news";
    ann.call(create, json!({ "groupId": "news", "kind": "channel", "members": ["ben"] })).await;
    let post =
        ann.ok(SEND, json!({ "groupId": "news", "messageId": "p", "messageText": "hi" })).await;
    let id = post["canonicalId"].as_str().expect("an id");
    let react = format!("PUT /v1/messages/{id}/reaction");
    assert_eq!(ben.call(&react, json!({ "reaction": "+" })).await.0, 200);
    let named = [("content-disposition", "attachment; filename=spam.txt")];
    let file = ann.send("POST /asset", &named, b"bytes").await.json();
    let with = |field: &str, value: &Value| {
        let mut message = to_ben("m", "hi");
        message[field] = value.clone();
        message
    };
    for (request, body, kind) in [
        (create, json!({ "name": "BUY AT spam.example", "members": ["ben"] }), "group.create"),
        (create, json!({ "groupId": "spam" }), "group.create"),
        (create, json!({ "custom": { "k": "spam" } }), "group.create"),
        (update, json!({ "name": "spam" }), "group.update"),
        (update, json!({ "custom": { "k": "spam" } }), "group.update"),
        (&react, json!({ "reaction": "spam" }), "message.react"),
        ("PUT /v1/users/me/profile", json!({ "displayName": "spam" }), "user.update"),
        (SEND, with("attachmentURI", &file["uri"]), "message.send"),
        (SEND, with("timestamp", &json!("spam")), "message.send"),
        (SEND, to_ben("m", &"\n".repeat(52_000)), "message.send"),
    ] {
        assert_eq!(ann.refusal_code(request, body).await, "message_rejected", "{request}");
        assert_eq!(last_type(&mut endpoint), kind);
    }
    let spam = json!({ "changeId": "r1", "canonicalId": id, "kind": "react", "reaction": "spam" });
    let answer = ben_client.open_chat().await.request_change(spam).await;
    assert_eq!(answer["error"]["code"], "message_rejected", "{answer}");

    endpoint.set_default_reply(MockReply::Json(200, verdict(false)));
    for (request, body) in [
        ("POST /v1/groups/news/members", r#"{"members":["eve"]}"#),
        ("PUT /v1/users/me/avatar", "RIFF....WEBP"),
    ] {
        assert_eq!(ann.call_raw(request, body).await.1["code"], "message_rejected");
    }
    assert_eq!(ben.call_raw(&react.replace("PUT", "DELETE"), "").await.0, 200);

    assert_eq!(send_handshake(&eve, 0).await, "message_rejected");
    assert_eq!(last_type(&mut endpoint), "conversation.encrypt");
    endpoint.set_default_reply(MockReply::ByRequest(decide));
    cluster.change_setting("start_encryption", json!("nobody")).await;
    assert_eq!(send_handshake(&eve, 0).await, "policy_denied");
    cluster.change_setting("start_encryption", json!("anyone")).await;
    assert_eq!(send_handshake(&eve, 0).await, "stored");
    endpoint.set_default_reply(MockReply::Json(200, verdict(false)));
    cluster.change_setting("start_encryption", json!("nobody")).await;
    assert_eq!(send_handshake(&eve, 1).await, "stored", "keys can still be changed");
}

#[cluster_test]
async fn before_send_hook_decides_about_sends_and_edits() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let mut endpoint = start_hook().await;
    let url = endpoint.url("/");
    let two = cluster.plain_address(2);
    let ann_client = cluster.create_user(1, "ann").await;
    let ann = ann_client.rest();
    cluster.create_user(2, "ben").await;
    let eve = cluster.create_user(3, "eve").await.rest();
    let put = format!("PUT {HOOK}");
    let get = format!("GET {HOOK}");
    assert_eq!(backend.call(&put, json!({ "url": url, "timeoutMs": 0 })).await.0, 400);
    let (_, hook) = backend.call(&put, json!({ "url": url, "timeoutMs": 5000 })).await;
    let shown = json!({ "url": url, "timeoutMs": 5000, "failOpen": false });
    assert_eq!(backend.via(two).call_raw(&get, "").await, (200, shown));

    let (status, problem) = ann.via(two).call(SEND, to_ben("m1", "spam")).await;
    assert_eq!((status, &problem["detail"]), (422, &json!("no advertising")), "{problem}");
    let call = endpoint.try_next_request().expect("the hook was called");
    call.assert_signed_with(str_field(&hook, "secret"));
    let call = call.json();
    assert!(call["type"] == "message.send" && call["data"]["receiverId"] == "ben", "{call}");
    let bot = backend.as_user("ann");
    assert_eq!(bot.via(two).refusal_code(SEND, to_ben("m1", "spam")).await, "message_rejected");

    // While the hook is slow to decide on one message, the messages sent after it must wait.
    let mut chat = ann_client.via(two).open_chat().await;
    let items = [to_ben("m1", "slow"), to_ben("m2", "spam"), to_ben("m3", "fast")];
    chat.send_items(&items).await;
    chat.wait_for_item(|item| item["messageId"] == "m3").await;
    let page = ann.get("/messages/ben").await;
    let messages = page["messages"][0]["payload"].as_array().expect("messages");
    let texts: Vec<_> = messages.iter().map(|message| &message["messageText"]).collect();
    assert_eq!(texts, ["slow", "fast"]);

    let id = messages[0]["canonicalId"].as_str().expect("an id");
    let edit = format!("PATCH /v1/messages/{id}");
    let spam =
        json!({ "changeId": "e1", "canonicalId": id, "kind": "edit", "messageText": "spam" });
    assert_eq!(ann.refusal_code(&edit, spam.clone()).await, "message_rejected");
    assert_eq!(chat.request_change(spam).await["error"]["code"], "message_rejected");
    let fine = json!({ "changeId": "e1", "messageText": "fine" });
    assert_eq!(ann.call(&edit, fine.clone()).await.0, 200);

    while endpoint.try_next_request().is_some() {}
    assert_eq!(eve.refusal_code(&edit, fine.clone()).await, "no_such_conversation");
    assert!(endpoint.try_next_request().is_none(), "a non-member does not reach the hook");
    endpoint.set_default_reply(MockReply::Json(200, verdict(false)));
    assert_eq!(ann.call(SEND, to_ben("m3", "fast")).await.0, 200);
    assert_eq!(ann.via(two).call(&edit, fine).await.0, 200);
    assert_eq!(ann.refusal_code(PARTIAL, to_ben("m4", "spam")).await, "not_allowed");
    assert_eq!(bot.call(PARTIAL, to_ben("m4", "text")).await.0, 204);

    endpoint.set_default_reply(MockReply::ByRequest(decide));
    let (_, changed) = backend.via(two).call(&put, json!({ "url": url, "timeoutMs": 50 })).await;
    assert_eq!(changed["secret"], hook["secret"]);
    let error = chat.send_err(to_ben("m4", "hang")).await;
    assert!(error["code"] == "unavailable" && error["retryable"] == true, "{error}");
    backend.via(two).call(&put, json!({ "url": url, "timeoutMs": 50, "failOpen": true })).await;
    assert_eq!(ann.via(two).ok(SEND, to_ben("m4", "hang")).await["sequence"], 3);

    assert_eq!(backend.via(two).status(&format!("DELETE {HOOK}")).await, 204);
    assert_eq!(backend.call_raw(&get, "").await.0, 404);
    assert_eq!(ann.ok(SEND, to_ben("m5", "spam")).await["sequence"], 4);
}
