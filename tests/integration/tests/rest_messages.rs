//! Tests of sending messages over REST, of custom data and of streamed answers.

use serde_json::{Value, json};
use tests::{Cluster, RawSocket, RestClient, cluster_test};
use transport::Encoding;

/// Custom data that would change if it were parsed and serialised again: its keys are unsorted, and
/// its numbers would be formatted differently.
const CUSTOM: &str = r#"{"z":1.0,"a":[123456789012345678901234567890]}"#;
const SEND: &str = "POST /v1/messages";
const PARTIAL: &str = "POST /v1/messages/partial";

/// Skips to the next frame that contains exactly `text`.
async fn frame_with(socket: &mut RawSocket, text: &str) -> Value {
    loop {
        let frame = socket.receive().await;
        if String::from_utf8_lossy(&frame).contains(text) {
            return serde_json::from_slice(&frame).expect("JSON");
        }
    }
}

/// Sends a new message.
async fn stored(user: &RestClient, body: &str) -> Value {
    let (status, item) = user.call_raw(SEND, body).await;
    assert_eq!(status, 201, "{item}");
    item
}

fn to_ben(id: &str, text: &str) -> Value {
    json!({ "receiverId": "ben", "messageId": id, "messageText": text })
}

#[cluster_test]
async fn messages_by_rest_are_stored_once_and_reach_connections() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let one = cluster.plain_address(1);
    let two = cluster.plain_address(2);
    let ann = cluster.create_user(1, "ann").await.rest();
    let ben = cluster.create_user(2, "ben").await.rest();
    let eve = cluster.create_user(3, "eve").await.rest();
    let mut ann_socket = RawSocket::open(&ann, Encoding::Text).await;
    let mut ben_socket = RawSocket::open(&ben, Encoding::Text).await;
    let early = ann.refused(PARTIAL, to_ben("m1", "h")).await;
    assert!(early["status"] == 404 && early["code"] == "no_such_conversation", "{early}");

    // A message with only `custom` and no text, sent as the first message of a conversation.
    let body = format!(r#"{{"receiverId":"ben","messageId":"m1","custom": {CUSTOM}}}"#);
    let first = stored(&ann, &body).await;
    assert_eq!((&first["sequence"], &first["receivedServer"]), (&json!(1), &json!(true)));
    assert_eq!(ann.via(two).call_raw(SEND, &body).await, (200, first.clone()));
    assert_eq!(ann.via(two).call_raw(SEND, &body.replace("1.0", "2")).await.0, 409);
    frame_with(&mut ann_socket, CUSTOM).await;
    frame_with(&mut ben_socket, CUSTOM).await;
    let id = first["conversationId"].as_str().expect("an id");
    let custom: Value = serde_json::from_str(CUSTOM).expect("JSON");
    let list = ben.get("/v1/conversations").await;
    assert_eq!(list["conversations"][0]["lastMessage"]["custom"], custom);

    let read = format!("PUT /v1/conversations/{id}/read");
    assert_eq!(ben.call(&read, json!({ "sequence": 1 })).await.0, 204);
    assert_eq!(ben.refusal_code(&read, json!({ "sequence": 2 })).await, "beyond_end");
    assert_eq!(ann.call_raw(SEND, &body).await.1["read"], true);

    for (field, value, code) in [
        ("orderNumber", json!(9), "out_of_order"),
        ("senderId", json!("eve"), "not_allowed"),
        ("system", json!(true), "not_allowed"),
        ("receiverId", json!("nobody"), "no_such_user"),
        ("custom", json!("{}"), "invalid_request"),
        ("attachmentURI", json!(format!("/asset/{:032x}", 1)), "asset_not_accessible"),
    ] {
        let mut message = to_ben("bad", "text");
        message[field] = value;
        assert_eq!(ann.refusal_code(SEND, message).await, code, "{field}");
    }

    // A backend streams an answer to a connection.
    let bot = backend.as_user("ann");
    assert_eq!(bot.call(PARTIAL, to_ben("m2", "Think")).await.0, 204);
    let partial = json!({
        "conversationId": id, "senderId": "ann", "messageId": "m2", "messageText": "Think",
    });
    assert_eq!(frame_with(&mut ben_socket, "partial").await["partial"], partial);
    let answer = json!({
        "receiverId": "ben", "messageId": "m2", "messageText": "Thinking", "system": true,
        "custom": { "k": 1 },
    });
    let answer = stored(&bot, &answer.to_string()).await;
    assert_eq!(answer["sequence"], 2);
    let delivered = frame_with(&mut ben_socket, "Thinking").await["payload"][0].take();
    assert!(delivered["custom"] == json!({ "k": 1 }) && delivered["system"] == true, "{delivered}");
    let edit = format!("PATCH /v1/messages/{id}-2");
    assert_eq!(ann.call_raw(&edit, r#"{"messageText":"Forged"}"#).await.0, 403);
    assert_eq!(bot.call_raw(&edit, r#"{"messageText":"Done"}"#).await.0, 200);

    let item = format!(r#"{{"receiverId":"ann","messageId":"m3","custom":{CUSTOM}}}"#);
    ben_socket.send(format!(r#"{{"payload":[{item}]}}"#)).await;
    frame_with(&mut ann_socket, CUSTOM).await;

    let delete = format!("DELETE /v1/messages/{}", first["canonicalId"].as_str().expect("id"));
    assert_eq!(ann.call_raw(&delete, "").await.0, 200);
    let history = format!("GET /v1/conversations/{id}/messages");
    let (_, page) = ben.call_raw(&history, "").await;
    assert_eq!(page, ben.get("/messages/ann").await);
    let messages = &page["messages"][0]["payload"];
    assert_eq!((messages[0].get("custom"), &messages[1]["system"]), (None, &json!(true)));
    assert_eq!((&messages[2]["custom"], messages[2].get("system")), (&custom, None));
    assert_eq!(eve.via(two).call_raw(&history, "").await.0, 404);

    assert!(ben.via(one).call_raw("PUT /v1/blocks/ann", "").await.0 < 300);
    // This read makes the node catch up, so that it knows that Ben has blocked Ann.
    assert_eq!(ben.via(one).call_raw(&history, "").await.0, 200);
    for request in [SEND, PARTIAL] {
        assert_eq!(bot.refusal_code(request, to_ben("m4", "hi")).await, "blocked");
    }
}

#[cluster_test]
async fn groups_carry_custom_data() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let ben = cluster.create_user(2, "ben").await.rest();
    let eve = cluster.create_user(3, "eve").await.rest();
    let create = json!({ "name": "Team", "members": ["ben"], "custom": { "topic": 1 } });
    let (_, ids) = ann.call("POST /v1/groups", create).await;
    let path = format!("/v1/groups/{}", ids["groupId"].as_str().expect("an id"));
    let get = format!("GET {path}");
    let patch = format!("PATCH {path}");
    assert_eq!(ben.call_raw(&get, "").await.1["custom"], json!({ "topic": 1 }));
    let change = json!({ "custom": { "topic": 2 } });
    assert_eq!(ben.refusal_code(&patch, change.clone()).await, "not_allowed");
    assert_eq!(ann.call(&patch, change.clone()).await.0, 200);
    let too_long = json!({ "name": "x".repeat(257), "custom": {} });
    assert_eq!(ann.refusal_code(&patch, too_long).await, "too_large");
    assert_eq!(ann.call(&patch, json!({ "name": "Crew" })).await.0, 200);
    let list = ben.get("/v1/conversations").await;
    let entry = &list["conversations"][0];
    assert_eq!((&entry["name"], &entry["custom"]), (&json!("Crew"), &change["custom"]));
    let message = json!({ "groupId": ids["groupId"], "messageId": "g", "messageText": "hi" });
    for request in [SEND, PARTIAL] {
        assert_eq!(eve.refusal_code(request, message.clone()).await, "not_a_member");
    }
}

#[cluster_test]
async fn list_reports_the_receipts_of_a_large_group() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let members: Vec<String> = (0..20).map(|number| format!("m{number}")).collect();
    for member in &members {
        backend.provision(member).await;
    }
    let sender = backend.as_user("m0");
    let reader = backend.as_user("m1");
    let group = json!({ "groupId": "all", "name": "All", "members": &members[1..] });
    sender.call("POST /v1/groups", group).await;
    let body = json!({ "groupId": "all", "messageId": "m1", "messageText": "hello" });
    let sent = stored(&sender, &body.to_string()).await;
    let id = sent["conversationId"].as_str().expect("an id");
    let entry = async || {
        let list = reader.get("/v1/conversations").await;
        let entry = &list["conversations"][0];
        json!([entry["memberCount"], entry["unread"], entry["lastMessage"]["readCount"]])
    };
    assert_eq!(entry().await, json!([20, 1, 0]));
    let read = format!("PUT /v1/conversations/{id}/read");
    assert_eq!(reader.call(&read, json!({ "sequence": 1 })).await.0, 204);
    assert_eq!(entry().await, json!([20, 0, 1]));
}
