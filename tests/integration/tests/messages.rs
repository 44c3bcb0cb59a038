//! Tests of sending messages on `/chat`: authentication, acknowledgements, ordering, deduplication
//! and validation.

use std::time::Duration;

use chat::limits::ATTACHMENTS_MAX;
use serde_json::{Value, json};
use tests::{Cluster, ExternalClient, advance, cluster_test, payload_items};

/// How long the node waits for a client to authenticate.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the node to close a connection with an invalid first frame; shorter than
/// [`AUTH_TIMEOUT`].
const REJECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Asserts every field of the acknowledgement of a stored message.
fn assert_stored(response: &Value, sequence: u64) {
    let conversation = response["conversationId"].as_str().expect("an id");
    assert_eq!(response["receivedServer"], json!(true), "{response}");
    assert_eq!(
        (&response["delivered"], &response["read"]),
        (&json!(false), &json!(false)),
        "{response}"
    );
    assert_eq!(response["sequence"], json!(sequence), "{response}");
    assert_eq!(response["canonicalId"], format!("{conversation}-{sequence}"), "{response}");
    assert!(response["orderNumber"].is_u64(), "{response}");
    let timestamp = response["timestamp"].as_str().expect("a server timestamp");
    assert!(
        timestamp.len() >= 20 && timestamp.as_bytes()[10] == b'T' && timestamp.ends_with('Z'),
        "RFC 3339: {timestamp}"
    );
    assert!(response["error"].is_null(), "{response}");
}

#[cluster_test]
async fn token_can_be_sent_in_the_first_frame_instead_of_a_header() {
    let cluster = Cluster::start().await;
    let client = cluster.create_user(1, "headerless").await;
    for (node, query) in [(1, ""), (2, "?encoding=text"), (3, "?encoding=text&v=1")] {
        let mut chat =
            client.via(cluster.plain_address(node)).open_chat_unauthenticated(query).await;
        chat.send_raw(&json!({ "token": client.token }).to_string()).await;
        chat.expect_welcome().await;
        chat.send_text_ok("headerless", &format!("m{node}"), "it works").await;
    }
    for first in [
        json!({ "token": "no token" }),
        json!({ "token": 5 }),
        json!({ "connection_id": "x", "payload": [{ "receiverId": "headerless", "messageId": "m", "messageText": "x" }] }),
        json!("hello"),
    ] {
        let mut chat = client.open_chat_unauthenticated("").await;
        chat.send_raw(&first.to_string()).await;
        let (error, _) = chat.wait_for_close(REJECT_TIMEOUT).await;
        assert!(error["code"].is_string(), "{first}: {error}");
    }
}

#[cluster_test]
async fn unauthenticated_connection_is_closed_after_five_seconds() {
    let cluster = Cluster::start().await;
    let client = cluster.create_user(2, "silent").await;
    let mut silent = client.open_chat_unauthenticated("?encoding=text").await;
    let mut slow = client.open_chat_unauthenticated("?encoding=text").await;
    advance(AUTH_TIMEOUT - Duration::from_secs(1)).await;
    slow.send_raw(&json!({ "token": client.token }).to_string()).await;
    slow.expect_welcome().await;
    let (error, _) = silent.wait_for_close(Duration::from_secs(2)).await;
    assert_eq!(error["code"], "unauthenticated", "{error}");
    slow.send_text_ok("silent", "m1", "in time").await;
}

#[cluster_test]
async fn ack_echoes_the_ids_and_the_recipient_gets_all_fields() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "ent-anna").await;
    let ben = cluster.create_user(2, "ent-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    assert_ne!(anna_chat.connection_id(), ben_chat.connection_id());
    let item = json!({
        "senderId": "ent-anna", "receiverId": "ent-ben", "messageId": "8c1e/+=", "timestamp": "9:47PM 12-1-2023",
        "attachment": true, "attachmentURI": ["https://example.org/a", "https://example.org/b"],
        "messageText": "Grüße 🙂\u{0}\n\"", "unknown": { "ignored": true },
    });
    let response = anna_chat.send_ok(item.clone()).await;
    assert_stored(&response, 1);
    for field in ["senderId", "receiverId", "messageId"] {
        assert_eq!(response[field], item[field], "{field}");
    }
    let received = ben_chat.next_messages(1).await.remove(0);
    for field in [
        "senderId",
        "receiverId",
        "messageId",
        "timestamp",
        "attachment",
        "attachmentURI",
        "messageText",
    ] {
        assert_eq!(received[field], item[field], "{field}");
    }
    for field in ["conversationId", "sequence", "canonicalId"] {
        assert_eq!(received[field], response[field], "{field}");
    }
    assert_eq!(
        payload_items(&anna.request_ok("GET", "/messages/ent-ben", None).await)[0]["messageText"],
        item["messageText"]
    );

    let single_uri = json!({
        "senderId": "ent-anna", "receiverId": "ent-ben", "messageId": "m2",
        "attachment": true, "attachmentURI": "https://example.org/c", "messageText": "",
    });
    anna_chat.send_ok(single_uri).await;
    let received = ben_chat.next_messages(1).await.remove(0);
    assert_eq!(
        received["attachmentURI"],
        json!(["https://example.org/c"]),
        "a single URI becomes a list"
    );
    let without_sender =
        json!({ "receiverId": "ent-ben", "messageId": "m3", "messageText": "who else" });
    assert_eq!(
        anna_chat.send_ok(without_sender).await["senderId"],
        "ent-anna",
        "the acknowledgement fills in the sender"
    );
    assert_eq!(ben_chat.next_messages(1).await[0]["senderId"], "ent-anna");
}

#[cluster_test]
async fn each_message_in_a_frame_gets_its_own_response() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(3, "many-anna").await;
    let ben = cluster.create_user(2, "many-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let mut frame: Vec<Value> = (1..=20)
        .map(|n| anna_chat.message("many-ben", &format!("m{n}"), &format!("text {n}")))
        .collect();
    frame.insert(5, json!({ "senderId": "many-anna", "receiverId": "many-ben", "messageId": "bad", "messageText": 5 }));
    frame.insert(9, json!({ "senderId": "many-anna", "receiverId": "many-nobody", "messageId": "lost", "messageText": "x" }));
    anna_chat.send_items(&frame).await;
    let mut responses = Vec::new();
    while responses.len() < frame.len() {
        // Status updates may arrive between the responses; skip them.
        let payload = payload_items(&anna_chat.next_frame().await);
        responses.extend(payload.into_iter().filter(|item| item["delivered"] == json!(false)));
    }
    assert_eq!(responses.len(), frame.len(), "one response per message");
    for request in &frame {
        let is_response = |response: &&Value| response["messageId"] == request["messageId"];
        let response = responses.iter().find(is_response).expect("each message has a response");
        let valid = !["bad", "lost"].contains(&request["messageId"].as_str().expect("an id"));
        assert_eq!(response["receivedServer"], json!(valid), "{response}");
    }
    let received = ben_chat.next_messages(20).await;
    for (n, message) in (1u64..).zip(&received) {
        assert_eq!(
            (&message["messageId"], &message["sequence"]),
            (&json!(format!("m{n}")), &json!(n))
        );
    }
}

#[cluster_test]
async fn large_frames_and_json_in_binary_frames_are_accepted() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "long-anna").await;
    cluster.create_user(2, "long-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let long = "x".repeat(60 << 10);
    let frame: Vec<Value> =
        (1..=5).map(|n| anna_chat.message("long-ben", &format!("m{n}"), &long)).collect();
    anna_chat.send_items(&frame).await;
    let last = anna_chat.wait_for_item(|item| item["messageId"] == "m5").await;
    assert_stored(&last, 5);
    let frame = json!({ "payload": [anna_chat.message("long-ben", "m6", "as bytes")] });
    anna_chat.send_binary(frame.to_string().as_bytes()).await;
    assert_stored(&anna_chat.wait_for_item(|item| item["messageId"] == "m6").await, 6);
}

#[cluster_test]
async fn order_numbers_cannot_be_skipped_or_reused() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "ord-anna").await;
    cluster.create_user(2, "ord-ben").await;
    let mut chat = anna.open_chat().await;
    let ordered = |id: &str, order: u64, text: &str| json!({ "senderId": "ord-anna", "receiverId": "ord-ben", "messageId": id, "orderNumber": order, "messageText": text });
    let error = chat.send_err(ordered("early", 2, "x")).await;
    assert_eq!(
        (&error["code"], &error["expected"]),
        (&json!("out_of_order"), &json!(1)),
        "{error}"
    );
    let first = chat.send_ok(ordered("m1", 1, "one")).await;
    assert_stored(&first, 1);
    assert_eq!(first["orderNumber"], json!(1));
    let error = chat.send_err(ordered("m3", 3, "three")).await;
    assert_eq!(
        (&error["code"], &error["expected"]),
        (&json!("out_of_order"), &json!(2)),
        "{error}"
    );
    assert_eq!(chat.send_ok(ordered("m2", 2, "two")).await["sequence"], json!(2));
    let third = chat.send_ok(ordered("m3", 3, "three")).await;
    assert_eq!(third["sequence"], json!(3), "the refused message was not buffered: {third}");
    // Without an order number, the server assigns the next one.
    let fourth = chat.send_text_ok("ord-ben", "m4", "four").await;
    assert_eq!((&fourth["orderNumber"], &fourth["sequence"]), (&json!(4), &json!(4)));
    assert_eq!(chat.send_ok(ordered("m5", 5, "five")).await["sequence"], json!(5));

    for node in 1..=3 {
        let mut chat = anna.via(cluster.plain_address(node)).open_chat().await;
        assert_eq!(
            chat.send_ok(ordered("m1", 1, "one")).await,
            first,
            "a retry gets the original acknowledgement"
        );
        assert_eq!(chat.send_err(ordered("m1", 1, "another text")).await["code"], "conflict");
        assert_eq!(chat.send_err(ordered("other", 1, "one")).await["code"], "conflict");
        assert_eq!(chat.send_err(ordered("other", 0, "one")).await["field"], "orderNumber");
    }
    let history = anna.history("ord-ben").await;
    let ids: Vec<&str> =
        history.iter().map(|message| message["messageId"].as_str().expect("an id")).collect();
    assert_eq!(ids, ["m1", "m2", "m3", "m4", "m5"]);
    // Each device has its own order numbers.
    let mut second = anna.new_device("second").await.open_chat().await;
    assert_eq!(second.send_ok(ordered("m1", 1, "one")).await["sequence"], json!(6));
}

#[cluster_test]
async fn retries_are_deduplicated_by_message_id_on_every_node() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "once-anna").await;
    let ben = cluster.create_user(2, "once-ben").await;
    let mut ben_chat = ben.open_chat().await;
    let mut chat = anna.open_chat().await;
    let first = chat.send_text_ok("once-ben", "m1", "just once").await;
    chat.close().await;
    for node in [1, 2, 3, 1] {
        let mut chat = anna.via(cluster.plain_address(node)).open_chat().await;
        assert_eq!(chat.send_text_ok("once-ben", "m1", "just once").await, first, "node {node}");
        let mut later = chat.message("once-ben", "m1", "just once");
        later["timestamp"] = json!("stamped anew");
        assert_eq!(
            chat.send_ok(later).await,
            first,
            "deduplication ignores the client's timestamp"
        );
        assert_eq!(
            chat.send_err(chat.message("once-ben", "m1", "not once")).await["code"],
            "conflict"
        );
        // Send the same message twice in one frame.
        let twice = chat.message("once-ben", &format!("t{node}"), "twice");
        chat.send_items(&[twice.clone(), twice]).await;
        let mut responses = Vec::new();
        while responses.len() < 2 {
            responses.extend(
                payload_items(&chat.next_frame().await)
                    .into_iter()
                    .filter(|item| item.get("messageText").is_none()),
            );
        }
        assert_eq!(responses[0]["sequence"], responses[1]["sequence"], "{responses:?}");
        chat.close().await;
    }
    assert_eq!(anna.history("once-ben").await.len(), 4, "m1, t1, t2 and t3");
    let received = ben_chat.next_messages(4).await;
    assert!(
        received.iter().map(|message| message["sequence"].as_u64()).eq((1..=4).map(Some)),
        "{received:?}"
    );
}

#[cluster_test]
async fn invalid_and_conflicting_fields_are_refused_with_the_field_name() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(2, "wrong-anna").await;
    cluster.create_user(2, "wrong-ben").await;
    let mut chat = anna.open_chat().await;
    let cases = [
        ("senderId", json!(5)),
        ("senderId", json!("wrong-ben")),
        ("receiverId", json!(["wrong-ben"])),
        ("receiverId", json!("not an id")),
        ("messageId", json!(7)),
        ("messageId", json!("")),
        ("messageId", Value::Null),
        ("timestamp", json!(1_700_000_000)),
        ("orderNumber", json!("1")),
        ("orderNumber", json!(-1)),
        ("orderNumber", json!(1.5)),
        ("attachment", json!("yes")),
        ("attachmentURI", json!(5)),
        ("attachmentURI", json!([5])),
        ("messageText", json!({})),
        ("groupId", json!("both")),
        ("groupId", json!(1)),
    ];
    for (field, value) in cases {
        let mut item = chat.message("wrong-ben", "case", "text");
        item[field] = value.clone();
        chat.send_item(item).await;
        let response = chat.wait_for_item(|item| item["receivedServer"].is_boolean()).await;
        assert_eq!(response["receivedServer"], json!(false), "{field} {value}: {response}");
        let error = &response["error"];
        assert_eq!(error["field"], field, "{value}: {response}");
        assert!(error["detail"].as_str().expect("text").contains(field), "{response}");
        assert_eq!(error["retryable"], json!(false));
    }
    let without_recipient =
        json!({ "senderId": "wrong-anna", "messageId": "n", "messageText": "x" });
    assert_eq!(chat.send_err(without_recipient).await["field"], "receiverId");
    assert_eq!(chat.send_err(chat.message("wrong-nobody", "n", "x")).await["code"], "no_such_user");
    assert_eq!(
        chat.send_err(chat.group_message("wrong-nobody", "n", "x")).await["code"],
        "no_such_conversation"
    );
    // A malformed frame gets its own error frame, and the connection stays open.
    for (frame, field) in [
        ("{", None),
        ("[]", None),
        ("{}", Some("payload")),
        ("{\"payload\":{}}", Some("payload")),
        ("{\"connection_id\":1,\"payload\":[]}", Some("connection_id")),
    ] {
        chat.send_raw(frame).await;
        let reply = chat.next_frame().await;
        assert_eq!(reply["error"]["code"], "invalid_request", "{frame}: {reply}");
        assert_eq!(reply["error"]["field"].as_str(), field, "{frame}: {reply}");
    }
    chat.send_item(json!("no object")).await;
    assert_eq!(
        chat.wait_for_item(|item| item["error"].is_object()).await["error"]["field"],
        "payload[0]"
    );
    assert_stored(&chat.send_text_ok("wrong-ben", "good", "at last").await, 1);
}

#[cluster_test]
async fn attachments_per_message_are_limited() {
    let cluster = Cluster::start().await;
    let mut chat = cluster.create_user(1, "album").await.open_chat().await;
    let with_attachments = |count: usize| {
        let uris: Vec<String> = (0..count).map(|n| format!("https://example.org/{n}")).collect();
        json!({ "receiverId": "album", "messageId": "m1", "attachmentURI": uris })
    };
    let error = chat.send_err(with_attachments(ATTACHMENTS_MAX + 1)).await;
    let actual = (&error["code"], &error["expected"]);
    assert_eq!(actual, (&json!("too_many_attachments"), &json!(ATTACHMENTS_MAX)), "{error}");
    assert_eq!(chat.send_ok(with_attachments(ATTACHMENTS_MAX)).await["sequence"], json!(1));
}

#[cluster_test]
async fn concurrent_senders_produce_one_order_on_every_node() {
    let cluster = Cluster::start().await;
    const MESSAGES_PER_DEVICE: usize = 25;
    let anna = cluster.create_user(1, "same-anna").await;
    let ben = cluster.create_user(2, "same-ben").await;
    let devices: Vec<ExternalClient> =
        vec![anna.clone(), ben.clone(), anna.new_device("two").await, ben.new_device("two").await];
    // Create the conversation before the observing clients connect, so that none of them sees it as
    // a new conversation.
    anna.open_chat().await.send_text_ok("same-ben", "first", "first").await;
    let mut watchers = Vec::new();
    for (node, client) in [(1, &ben), (2, &ben), (3, &ben)] {
        watchers.push(client.via(cluster.plain_address(node)).open_chat().await);
    }
    let sending = devices.iter().enumerate().map(|(n, client)| {
        let client = client.via(cluster.plain_address(n as u64 % 3 + 1));
        async move {
            let mut chat = client.open_chat().await;
            let to = if client.user == "same-anna" { "same-ben" } else { "same-anna" };
            let mut last = 0;
            for m in 0..MESSAGES_PER_DEVICE {
                let response = chat.send_text_ok(to, &format!("d{n}-{m}"), "x").await;
                let sequence = response["sequence"].as_u64().expect("a number");
                assert!(sequence > last, "a device's messages keep their send order");
                last = sequence;
            }
        }
    });
    futures::future::join_all(sending).await;
    let total = devices.len() * MESSAGES_PER_DEVICE + 1;
    let history = anna.history("same-ben").await;
    let sequences = |items: &[Value]| {
        items
            .iter()
            .map(|message| message["sequence"].as_u64().expect("a number"))
            .collect::<Vec<_>>()
    };
    assert_eq!(sequences(&history), (1..=total as u64).collect::<Vec<_>>(), "1..n without a gap");
    let ids = |items: &[Value]| {
        items
            .iter()
            .map(|message| message["canonicalId"].clone())
            .zip(items.iter().map(|message| message["messageId"].clone()))
            .collect::<Vec<_>>()
    };
    for chat in &mut watchers {
        assert_eq!(
            ids(&chat.next_messages(total).await),
            ids(&history),
            "the same order everywhere"
        );
    }
}

#[cluster_test]
async fn message_to_self_reaches_the_users_other_devices() {
    let cluster = Cluster::start().await;
    let me = cluster.create_user(1, "self").await;
    let mut phone = me.new_device("phone").await.via(cluster.plain_address(2)).open_chat().await;
    let mut chat = me.open_chat().await;
    let note = chat.send_text_ok("self", "m1", "remember").await;
    assert_eq!(note["sequence"], json!(1));
    assert_eq!(
        (&note["delivered"], &note["read"]),
        (&json!(true), &json!(true)),
        "there is no other recipient to wait for"
    );
    let path = format!("/v1/messages/{}", note["canonicalId"].as_str().expect("a canonical id"));
    let details = me.request_ok("GET", &path, None).await;
    assert_eq!((&details["delivered"], &details["read"]), (&note["delivered"], &note["read"]));
    let received = phone.next_messages(1).await;
    assert_eq!(
        (&received[0]["senderId"], &received[0]["receiverId"]),
        (&json!("self"), &json!("self"))
    );
    assert_eq!(me.history("self").await.len(), 1);
}
