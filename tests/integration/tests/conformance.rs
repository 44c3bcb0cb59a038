//! Conformance tests for the rows of `docs/design/specification.md` that no other file covers, run
//! against three node processes through the public API only.
//!
//! The tests share the processes. A test that kills nodes holds the write lock, so it runs alone.

use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::{Value, json};
use tests::{ChatConnection, ExternalClient, TestCa, http, payload_items, tls, with_timeout};
use tokio::sync::{Mutex, RwLock};

use crate::process_cluster::{ProcessCluster, wait_until};

/// Burst size of the per-user send limit; small, so that a few messages exceed it.
const SEND_BURST: usize = 20;
/// Used when an error has no `retry_after_ms`.
const DEFAULT_RETRY_DELAY_MS: u64 = 50;

/// Returns the shared node processes. The first caller starts them, and dropping the last reference
/// kills them.
async fn shared_nodes() -> Arc<RwLock<ProcessCluster>> {
    static CURRENT: Mutex<Weak<RwLock<ProcessCluster>>> = Mutex::const_new(Weak::new());
    let mut current = CURRENT.lock().await;
    if let Some(nodes) = current.upgrade() {
        return nodes;
    }
    let limits = format!("[limits]\nsends = {{ per_second = 5, burst = {SEND_BURST} }}\n");
    let nodes = Arc::new(RwLock::new(ProcessCluster::start_with_config(&limits).await));
    *current = Arc::downgrade(&nodes);
    nodes
}

#[tokio::test]
async fn a_message_has_the_eleven_fields_of_the_specification() {
    let nodes = shared_nodes().await.read_owned().await;
    let anna = ExternalClient::register(nodes.plain_address(1), "field-anna").await;
    let ben = ExternalClient::register(nodes.plain_address(2), "field-ben").await;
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

#[tokio::test]
async fn message_to_an_offline_user_is_undelivered_until_confirmed() {
    let nodes = shared_nodes().await.read_owned().await;
    let anna = ExternalClient::register(nodes.plain_address(1), "away-anna").await;
    let ben = ExternalClient::register(nodes.plain_address(2), "away-ben").await;
    let second = anna.new_device("second").await.via(nodes.plain_address(2));
    let mut devices = [anna.open_chat().await, second.open_chat().await];
    let ack = devices[0].send_text_ok("away-ben", "m1", "are you there?").await;
    let path = format!("/v1/messages/{}", ack["canonicalId"].as_str().expect("a canonical id"));
    let delivery_status = async |node: u64| {
        let details = anna.via(nodes.plain_address(node)).request_ok("GET", &path, None).await;
        ["receivedServer", "delivered", "read"].map(|field| details[field] == true)
    };
    for node in 1..=3 {
        assert_eq!(delivery_status(node).await, [true, false, false], "node {node}");
    }

    // Each of ben's connections receives the message until he confirms it.
    ben.via(nodes.plain_address(3)).open_chat().await.next_messages(1).await;
    let mut ben_chat = ben.open_chat().await;
    let received = ben_chat.next_messages(1).await.remove(0);
    assert_eq!(received["canonicalId"], ack["canonicalId"]);
    ben_chat.confirm(&received, "delivered").await;
    for chat in &mut devices {
        let update = chat.wait_for_item(|item| item["delivered"] == true).await;
        assert_eq!(update["canonicalId"], ack["canonicalId"], "{update}");
    }
    for node in 1..=3 {
        assert_eq!(delivery_status(node).await, [true, true, false], "node {node}");
    }
}

#[tokio::test]
async fn client_port_requires_tls_with_the_cluster_ca() {
    let nodes = shared_nodes().await.read_owned().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let foreign_ca = TestCa::create("test", dir.path()).ca_pem();
    for node in 1..=3 {
        let address = nodes.cluster().client_address(node);
        let with_cluster_ca = tls::connect(address, &nodes.cluster().ca_pem(), "h2", None).await;
        assert!(with_cluster_ca.is_ok(), "node {node}: {with_cluster_ca:?}");
        let with_foreign_ca = tls::connect(address, &foreign_ca, "h2", None).await;
        assert!(
            with_foreign_ca.is_err(),
            "node {node} was accepted by a client that trusts only another CA"
        );
        let plain = http::request(address, "GET", "/openapi.json", None, "").await;
        assert!(plain.is_none(), "node {node}: {plain:?}");
    }
}

#[tokio::test]
async fn every_endpoint_of_the_specification_is_served_over_http_2() {
    let nodes = shared_nodes().await.read_owned().await;
    let anna = ExternalClient::register(nodes.plain_address(1), "two-anna").await;
    let ben = ExternalClient::register(nodes.plain_address(2), "two-ben").await;
    let address = nodes.cluster().client_address(3);
    let ca_pem = nodes.cluster().ca_pem();
    let file = anna.request_http_2(address, &ca_pem, ("POST", "/asset"), b"a file").await;
    assert_eq!(file.status, 201, "{}", file.json());
    let file = file.json();

    let mut anna_chat = anna.open_chat_http_2(address, &ca_pem).await;
    let mut ben_chat = ben.open_chat_http_2(address, &ca_pem).await;
    let mut with_file = anna_chat.message("two-ben", "m1", "look");
    with_file["attachment"] = json!(true);
    with_file["attachmentURI"] = file["uri"].clone();
    anna_chat.send_ok(with_file).await;
    anna_chat.send_text_ok("two-ben", "m2", "and?").await;
    assert_eq!(ben_chat.next_messages(2).await[0]["attachmentURI"], json!([file["uri"]]));

    let path = format!("/asset/{}", file["assetId"].as_str().expect("an id"));
    let served = ben.request_http_2(address, &ca_pem, ("GET", &path), b"").await;
    assert_eq!((served.status, served.body.as_slice()), (200, b"a file".as_slice()));
    // HTTP/2 polls for the end of a body that HTTP/1.1 already knows to be complete.
    let empty = anna.request_http_2(address, &ca_pem, ("POST", "/asset"), b"").await.json();
    let path = empty["uri"].as_str().expect("a URI");
    let served = anna.request_http_2(address, &ca_pem, ("GET", path), b"").await;
    assert_eq!((served.status, served.body.as_slice()), (200, b"".as_slice()));
    let path = "/messages/two-anna?after_id=m1&limit=1";
    let page = ben.request_http_2(address, &ca_pem, ("GET", path), b"").await.json();
    let page: Vec<Value> =
        payload_items(&page).iter().map(|message| message["messageId"].clone()).collect();
    assert_eq!(page, ["m2"]);
}

#[tokio::test]
async fn api_schemas_allow_additional_fields() {
    let nodes = shared_nodes().await.read_owned().await;
    for path in ["/openapi.json", "/asyncapi.json"] {
        let (status, document) = http::json(nodes.plain_address(1), "GET", path, None, None).await;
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

#[tokio::test]
async fn non_members_and_floods_are_refused_before_anything_is_stored() {
    let nodes = shared_nodes().await.read_owned().await;
    let anna = ExternalClient::register(nodes.plain_address(1), "gate-anna").await;
    let eve = ExternalClient::register(nodes.plain_address(2), "gate-eve").await;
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
    tokio::time::sleep(Duration::from_millis(wait)).await;
    let stored = anna_chat.send_ok(last.clone()).await;
    let history = anna.history("gate").await;
    assert_eq!(stored["sequence"], json!(history.len()), "refused messages consume no seq");
    assert!(history.len() < flood.len(), "{} of {}", history.len(), flood.len());
}

/// Sends a message to the group `killed`, retrying after the suggested delay until it is stored.
async fn send_with_retry(chat: &mut ChatConnection, id: &str) -> Value {
    let item = chat.group_message("killed", id, id);
    with_timeout(async {
        loop {
            let response = chat.request(item.clone()).await;
            if response["receivedServer"] == true {
                return response;
            }
            assert_eq!(response["error"]["retryable"], json!(true), "{response}");
            let wait =
                response["error"]["retry_after_ms"].as_u64().unwrap_or(DEFAULT_RETRY_DELAY_MS);
            tokio::time::sleep(Duration::from_millis(wait)).await;
        }
    })
    .await
}

/// Returns whether node `reporter` considers `killed` unreachable, and every shard has another
/// leader.
async fn has_failed_over(nodes: &ProcessCluster, reporter: u64, killed: u64) -> bool {
    let status = nodes.cluster().status(reporter).await;
    let entries = |field: &str| status[field].as_array().expect("a list").iter();
    entries("nodes").all(|node| node["id"] != killed || node["alive"] == false)
        && entries("shards")
            .chain(entries("remoteShards"))
            .all(|shard| shard["leader"].is_u64() && shard["leader"] != killed)
}

#[tokio::test]
async fn acknowledged_messages_survive_kills_and_survivors_keep_serving() {
    let mut nodes = shared_nodes().await.write_owned().await;
    let anna = ExternalClient::register(nodes.plain_address(1), "kill-anna").await;
    let ben = ExternalClient::register(nodes.plain_address(1), "kill-ben").await;
    let group = json!({ "groupId": "killed", "members": ["kill-ben"] });
    anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let leader = nodes.leader_of("killed").await;
    let all: Vec<u64> = nodes.cluster().node_ids().collect();
    let survivors: Vec<u64> = all.iter().copied().filter(|node| *node != leader).collect();
    let mut ben_chat = ben.via(nodes.plain_address(survivors[0])).open_chat().await;
    let mut anna_chat = anna.via(nodes.plain_address(leader)).open_chat().await;
    let mut acks = vec![send_with_retry(&mut anna_chat, "m1").await];
    nodes.kill(leader).await;
    acks.push(send_with_retry(&mut ben_chat, "m2").await);
    for reporter in &survivors {
        wait_until(async || has_failed_over(&nodes, *reporter, leader).await).await;
    }
    let mut anna_chat = anna.via(nodes.plain_address(survivors[1])).open_chat().await;
    acks.push(send_with_retry(&mut anna_chat, "m3").await);

    // Kill the other nodes too, so that no copy remains in memory.
    for node in &survivors {
        nodes.kill(*node).await;
    }
    nodes.restart(&all).await;
    let canonical_ids = |messages: &[Value]| -> Vec<Value> {
        messages.iter().map(|message| message["canonicalId"].clone()).collect()
    };
    for node in all {
        let history = ben.via(nodes.plain_address(node)).history("killed").await;
        assert_eq!(canonical_ids(&history), canonical_ids(&acks), "node {node}");
    }
}
