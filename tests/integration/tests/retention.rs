//! Tests of message retention: messages older than a conversation's retention period are erased on
//! every node and reported as expired, and newer ones are unaffected.

use std::time::Duration;

use chat::ConversationId;
use serde_json::{Value, json};
use tests::{ChatConnection, Cluster, ExternalClient, cluster_test, holds_after, payload_items};

use crate::changes::message_path;

/// The time until a message has expired: a retention period of one second, plus the tick of the
/// retention worker, plus time for the worker's commands.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);

async fn create_group(owner: &ExternalClient, group: &str, members: &[&str]) -> Value {
    let body = json!({ "groupId": group, "members": members, "history": "all" });
    owner.request_ok("POST", "/v1/groups", Some(&body)).await
}

async fn send_to_group(chat: &mut ChatConnection, group: &str, id: &str) -> Value {
    let item = chat.group_message(group, id, &format!("secret {id}"));
    chat.send_ok(item).await
}

/// Asserts that, within `EXPIRY_DELAY`, a page of history reports all messages up to `seq` as
/// expired. Returns that page.
async fn assert_expires(client: &ExternalClient, name: &str, seq: u64) -> Value {
    let mut page = Value::Null;
    holds_after(EXPIRY_DELAY, "the messages expire", async || {
        page = client.request_ok("GET", &format!("/messages/{name}"), None).await;
        assert!(page["expiredUpTo"].as_u64().is_none_or(|so_far| so_far <= seq), "{page}");
        page["expiredUpTo"] == seq
    })
    .await;
    page
}

fn seqs(page: &Value) -> Vec<u64> {
    payload_items(page).iter().filter_map(|message| message["sequence"].as_u64()).collect()
}

fn retain_seconds(count: u64) -> Value {
    json!({ "seconds": count })
}

fn retain_forever() -> Value {
    json!({ "days": null })
}

#[cluster_test]
async fn expired_messages_are_erased_on_every_node_and_seqs_continue() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "ret-anna").await;
    let ben = cluster.create_user(2, "ret-ben").await;
    let created = create_group(&anna, "ret-group", &["ret-ben"]).await;
    let conversation = created["conversationId"].as_str().expect("an id");
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let first = send_to_group(&mut anna_chat, "ret-group", "m1").await;
    let edit = json!({
        "changeId": "c1", "canonicalId": first["canonicalId"], "kind": "edit",
        "messageText": "secret, edited",
    });
    assert_eq!(anna_chat.request_change(edit).await["change"], json!(1));
    send_to_group(&mut anna_chat, "ret-group", "m2").await;
    let read_path = format!("/v1/conversations/{conversation}/read");
    ben.request_ok("PUT", &read_path, Some(&json!({ "sequence": 1 }))).await;
    let path = "/v1/groups/ret-group/retention";
    let set = anna.request_ok("PUT", path, Some(&retain_seconds(1))).await;
    assert_eq!(set, json!({ "conversationId": conversation, "retention": { "seconds": 1 } }));
    let event = ben_chat.wait_for_change(|item| item["kind"] == "retention").await;
    assert_eq!((&event["by"], &event["retention"]), (&json!("ret-anna"), &json!({ "seconds": 1 })));
    for node in cluster.node_ids() {
        let page = assert_expires(&ben.via(cluster.plain_address(node)), "ret-group", 2).await;
        assert_eq!((seqs(&page), &page["next_after_id"]), (vec![], &Value::Null), "{page}");
    }
    anna.request_ok("PUT", path, Some(&retain_forever())).await;

    let third = send_to_group(&mut anna_chat, "ret-group", "m3").await;
    assert_eq!(third["sequence"], json!(3), "seqs continue without a gap");
    let retry = anna_chat.group_message("ret-group", "m1", "secret m1");
    let ack = anna_chat.send_ok(retry).await;
    assert_eq!(ack["sequence"], json!(1), "a retry of an expired message is still deduplicated");
    assert_eq!((&ack["delivered"], &ack["read"]), (&json!(true), &json!(true)), "{ack}");
    for node in cluster.node_ids() {
        let via_node = ben.via(cluster.plain_address(node));
        let page = via_node.request_ok("GET", "/messages/ret-group", None).await;
        assert_eq!((seqs(&page), &page["expiredUpTo"]), (vec![3], &json!(2)), "{page}");
        assert_eq!(
            seqs(&via_node.request_ok("GET", "/messages/ret-group?after_id=m1", None).await),
            [3]
        );
        let before = via_node.request_ok("GET", "/messages/ret-group?before_id=m3", None).await;
        assert_eq!((seqs(&before), &before["next_before_id"]), (vec![], &Value::Null), "{before}");
        let list = via_node.request_ok("GET", "/v1/conversations", None).await;
        let entry = &list["conversations"][0];
        assert_eq!((&entry["unread"], &entry["expiredUpTo"]), (&json!(1), &json!(2)), "{entry}");
        let changes = format!("/v1/conversations/{conversation}/changes");
        let changes = via_node.request_ok("GET", &changes, None).await;
        for response in [page, list, changes] {
            let text = response.to_string();
            assert!(!text.contains("secret m1") && !text.contains("edited"), "{text}");
        }
    }
}

#[cluster_test]
async fn requests_for_an_expired_message_return_message_expired() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "gon-anna").await;
    let ben = cluster.create_user(2, "gon-ben").await;
    let cara = cluster.create_user(3, "gon-cara").await;
    let mut anna_chat = anna.open_chat().await;
    let first = anna_chat.send_text_ok("gon-ben", "d1", "hello").await;
    let conversation = first["conversationId"].as_str().expect("an id");
    // Only the two parties of a direct conversation can set its retention.
    let path = format!("/v1/conversations/{conversation}/retention");
    let (status, problem) = cara.request_err("PUT", &path, Some(&retain_seconds(1))).await;
    assert_eq!((status, &problem["code"]), (404, &json!("no_such_conversation")));
    create_group(&ben, "gon-group", &["gon-anna"]).await;
    let first = send_to_group(&mut anna_chat, "gon-group", "m1").await;
    let path = "/v1/groups/gon-group/retention";
    ben.request_ok("PUT", path, Some(&retain_seconds(1))).await;
    assert_expires(&anna, "gon-group", 1).await;
    ben.request_ok("PUT", path, Some(&retain_forever())).await;
    let reaction = format!("{}/reaction", message_path(&first));
    let calls = [
        ("GET", message_path(&first), None),
        ("PATCH", message_path(&first), Some(json!({ "messageText": "x" }))),
        ("DELETE", message_path(&first), None),
        ("PUT", reaction.clone(), Some(json!({ "reaction": "x" }))),
        ("DELETE", reaction, None),
        ("GET", "/messages/gon-group?around_id=m1".to_owned(), None),
        ("GET", "/messages/gon-group?before_id=m1".to_owned(), None),
    ];
    for (method, path, body) in calls {
        let (status, problem) = anna.request_err(method, &path, body.as_ref()).await;
        assert_eq!((status, &problem["code"]), (410, &json!("message_expired")), "{method} {path}");
    }
    let mut reply = anna_chat.group_message("gon-group", "m2", "what?");
    reply["replyTo"] = first["canonicalId"].clone();
    anna_chat.send_ok(reply).await;
    let (status, problem) = cara.request_err("GET", &message_path(&first), None).await;
    assert_eq!(
        (status, &problem["code"]),
        (403, &json!("not_a_member")),
        "a non-member does not learn that it expired"
    );
}

#[cluster_test]
async fn only_owners_can_set_retention_and_only_to_valid_values() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "ttl-anna").await;
    let ben = cluster.create_user(2, "ttl-ben").await;
    let cara = cluster.create_user(3, "ttl-cara").await;
    create_group(&anna, "ttl-group", &["ttl-ben"]).await;
    let path = "/v1/groups/ttl-group/retention";
    let week = json!({ "days": 7 });
    for (client, code) in [(&ben, "not_allowed"), (&cara, "not_a_member")] {
        let (status, problem) = client.request_err("PUT", path, Some(&week)).await;
        assert_eq!((status, &problem["code"]), (403, &json!(code)));
    }
    for wrong in [
        json!({}),
        json!({ "days": 0 }),
        json!({ "days": 3661 }),
        json!({ "days": "7" }),
        json!({ "days": 7, "seconds": 7 }),
        json!({ "seconds": 0 }),
    ] {
        let (status, problem) = anna.request_err("PUT", path, Some(&wrong)).await;
        assert_eq!((status, &problem["code"]), (400, &json!("invalid_request")), "{wrong}");
    }
    let current_retention =
        async || anna.request_ok("GET", "/v1/groups/ttl-group", None).await["retention"].clone();
    assert_eq!(current_retention().await, Value::Null);
    anna.request_ok("PUT", path, Some(&week)).await;
    assert_eq!(current_retention().await, week);
    let list = ben.request_ok("GET", "/v1/conversations", None).await;
    assert_eq!(list["conversations"][0]["retention"], week, "{list}");
}

#[cluster_test]
async fn expiry_works_with_a_node_down_and_catch_up_skips_expired_messages() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "awa-anna").await;
    let ben = cluster.create_user(2, "awa-ben").await;
    let mut anna_chat = anna.open_chat().await;
    create_group(&anna, "awa-group", &["awa-ben"]).await;
    for number in 1..=150 {
        send_to_group(&mut anna_chat, "awa-group", &format!("m{number}")).await;
    }
    let first = send_to_group(&mut anna_chat, "awa-group", "last").await;
    // Stop a replica of the conversation, other than the node that anna is connected to.
    let group = "awa-group".parse().expect("a valid id");
    let shard = cluster.shard_of(ConversationId::group(&group).slot()).await;
    let mut replicas = shard["voters"].as_array().expect("a list").iter().filter_map(Value::as_u64);
    let stopped = replicas.find(|node| *node != 1).expect("three replicas");
    cluster.stop_node(stopped).await;
    let path =
        format!("/v1/conversations/{}/retention", first["conversationId"].as_str().expect("an id"));
    anna.request_ok("PUT", &path, Some(&retain_seconds(1))).await;
    for node in cluster.node_ids().filter(|node| *node != stopped) {
        assert_expires(&anna.via(cluster.plain_address(node)), "awa-group", 151).await;
    }
    anna.request_ok("PUT", &path, Some(&retain_forever())).await;
    send_to_group(&mut anna_chat, "awa-group", "kept").await;
    cluster.start_node(stopped);
    cluster.wait_ready(stopped).await;
    let mut ben_chat = ben.via(cluster.plain_address(stopped)).open_chat().await;
    let received = ben_chat.next_messages(1).await;
    assert_eq!(
        (&received[0]["messageText"], &received[0]["sequence"]),
        (&json!("secret kept"), &json!(152))
    );
}
