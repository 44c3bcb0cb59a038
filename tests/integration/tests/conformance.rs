//! Conformance tests for the rows of `docs/design/specification.md` that no other file covers, run
//! through the public API only. Those that need TLS are in `processes/conformance.rs`.

use std::time::Duration;

use chat::{ConversationId, GroupId};
use serde_json::{Value, json};
use tests::{ChatConnection, Cluster, advance, cluster_test, holds_after};

/// Burst size of the per-user send limit; small, so that a few messages exceed it.
const SEND_BURST: usize = 20;
/// Time for the other nodes to notice a crash and to elect new leaders.
const FAILOVER_DELAY: Duration = Duration::from_secs(3);

#[cluster_test]
async fn a_message_has_the_eleven_fields_of_the_specification() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "field-anna").await;
    let ben = cluster.create_user(2, "field-ben").await;
    let group = json!({ "groupId": "field-crew", "members": ["field-ben"] });
    anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let direct = ("receiverId", "field-ben", "field-anna");
    for (recipient_field, recipient, history_name) in
        [direct, ("groupId", "field-crew", "field-crew")]
    {
        let sent = json!({
            "senderId": "field-anna", recipient_field: recipient, "messageId": recipient, "timestamp": "9:47PM 12-1-2023",
            "attachment": true, "attachmentURI": ["https://example.org/a"], "messageText": "Hello, Welcome!",
        });
        anna_chat.send_ok(sent.clone()).await;
        let received = ben_chat.next_messages(1).await.remove(0);
        for (field, value) in sent.as_object().expect("an object") {
            assert_eq!(&received[field], value, "{field}");
        }
        for (field, value) in [("receivedServer", true), ("delivered", false), ("read", false)] {
            assert_eq!(received[field], json!(value), "{field}");
        }
        ben_chat.confirm(&received, "read").await;
        anna_chat
            .wait_for_item(|item| item["messageId"] == recipient && item["read"] == true)
            .await;
        let stored = ben.history(history_name).await.remove(0);
        assert_eq!(
            (&stored["delivered"], &stored["read"]),
            (&json!(true), &json!(true)),
            "{stored}"
        );
    }
}

#[cluster_test]
async fn message_to_an_offline_user_is_undelivered_until_confirmed() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "away-anna").await;
    let ben = cluster.create_user(2, "away-ben").await;
    let second = anna.new_device("second").await.via(cluster.plain_address(2));
    let mut devices = [anna.open_chat().await, second.open_chat().await];
    let ack = devices[0].send_text_ok("away-ben", "m1", "are you there?").await;
    let path = format!("/v1/messages/{}", ack["canonicalId"].as_str().expect("a canonical id"));
    let delivery_status = async |node: u64| {
        let details = anna.via(cluster.plain_address(node)).request_ok("GET", &path, None).await;
        ["receivedServer", "delivered", "read"].map(|field| details[field] == true)
    };
    for node in cluster.node_ids() {
        assert_eq!(delivery_status(node).await, [true, false, false], "node {node}");
    }

    // Each of ben's connections receives the message until he confirms it.
    ben.via(cluster.plain_address(3)).open_chat().await.next_messages(1).await;
    let mut ben_chat = ben.open_chat().await;
    let received = ben_chat.next_messages(1).await.remove(0);
    assert_eq!(received["canonicalId"], ack["canonicalId"]);
    ben_chat.confirm(&received, "delivered").await;
    for chat in &mut devices {
        let update = chat.wait_for_item(|item| item["delivered"] == true).await;
        assert_eq!(update["canonicalId"], ack["canonicalId"], "{update}");
    }
    for node in cluster.node_ids() {
        assert_eq!(delivery_status(node).await, [true, true, false], "node {node}");
    }
}

#[cluster_test]
async fn api_schemas_allow_additional_fields() {
    let cluster = Cluster::start().await;
    for path in ["/openapi.json", "/asyncapi.json"] {
        let (status, document) = cluster.api(1).call(&format!("GET {path}"), Value::Null).await;
        assert!(status == 200 && document["components"]["schemas"].is_object(), "{path}");
        let document = document.to_string();
        for closed in ["\"additionalProperties\":false", "\"unevaluatedProperties\":false"] {
            assert!(
                !document.contains(closed),
                "{path}: clients would reject fields that are added later"
            );
        }
    }
}

#[cluster_test]
async fn non_members_and_floods_are_refused_before_anything_is_stored() {
    let limit = format!("limits.sends = {{ per_second = 5, burst = {SEND_BURST} }}");
    let cluster = Cluster::builder().config(&limit).start().await;
    let anna = cluster.create_user(1, "gate-anna").await;
    let eve = cluster.create_user(2, "gate-eve").await;
    anna.request_ok("POST", "/v1/groups", Some(&json!({ "groupId": "gate" }))).await;
    let mut eve_chat = eve.open_chat().await;
    let item = eve_chat.group_message("gate", "e1", "let me in");
    assert_eq!(eve_chat.send_err(item).await["code"], "not_a_member");

    let mut anna_chat = anna.open_chat().await;
    let flood: Vec<Value> = (1..=3 * SEND_BURST)
        .map(|n| anna_chat.group_message("gate", &format!("m{n}"), "!"))
        .collect();
    anna_chat.send_items(&flood).await;
    let last = &flood[flood.len() - 1];
    let error =
        anna_chat.wait_for_item(|item| item["messageId"] == last["messageId"]).await["error"]
            .clone();
    assert_eq!((&error["code"], &error["retryable"]), (&json!("rate_limited"), &json!(true)));
    let wait = error["retry_after_ms"].as_u64().expect("a retry delay");
    advance(Duration::from_millis(wait)).await;
    let stored = anna_chat.send_ok(last.clone()).await;
    let history = anna.history("gate").await;
    assert_eq!(stored["sequence"], json!(history.len()), "refused messages consume no seq");
    assert!(history.len() < flood.len(), "{} of {}", history.len(), flood.len());
}

/// Builds a message to the group `killed`.
fn message(chat: &ChatConnection, id: &str) -> Value {
    chat.group_message("killed", id, id)
}

/// Returns whether node `reporter` considers `killed` unreachable, and every shard has another
/// leader.
async fn has_failed_over(cluster: &Cluster, reporter: u64, killed: u64) -> bool {
    let status = cluster.status(reporter).await;
    let entries = |field: &str| status[field].as_array().expect("a list").iter();
    entries("nodes").all(|node| node["id"] != killed || node["alive"] == false)
        && entries("shards")
            .chain(entries("remoteShards"))
            .all(|shard| shard["leader"].is_u64() && shard["leader"] != killed)
}

#[cluster_test]
async fn acknowledged_messages_survive_kills_and_survivors_keep_serving() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "kill-anna").await;
    let ben = cluster.create_user(1, "kill-ben").await;
    let group = json!({ "groupId": "killed", "members": ["kill-ben"] });
    anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let slot = ConversationId::group(&GroupId::parse("killed").expect("valid")).slot();
    let leader = cluster.leader_of(slot).await;
    let all: Vec<u64> = cluster.node_ids().collect();
    let survivors: Vec<u64> = all.iter().copied().filter(|node| *node != leader).collect();
    let mut ben_chat = ben.via(cluster.plain_address(survivors[0])).open_chat().await;
    let mut anna_chat = anna.via(cluster.plain_address(leader)).open_chat().await;
    let mut acks = vec![anna_chat.send_ok(message(&anna_chat, "m1")).await];
    cluster.kill(leader);
    acks.push(ben_chat.send_retrying(message(&ben_chat, "m2")).await);
    for reporter in &survivors {
        let has_noticed = async || has_failed_over(&cluster, *reporter, leader).await;
        holds_after(FAILOVER_DELAY, "the node reports the failover", has_noticed).await;
    }
    let mut anna_chat = anna.via(cluster.plain_address(survivors[1])).open_chat().await;
    acks.push(anna_chat.send_ok(message(&anna_chat, "m3")).await);

    // Kill the other nodes too, so that no copy remains in memory.
    for node in &survivors {
        cluster.kill(*node);
    }
    cluster.start_all().await;
    let canonical_ids = |messages: &[Value]| -> Vec<Value> {
        messages.iter().map(|message| message["canonicalId"].clone()).collect()
    };
    for node in all {
        let history = ben.via(cluster.plain_address(node)).history("killed").await;
        assert_eq!(canonical_ids(&history), canonical_ids(&acks), "node {node}");
    }
}
