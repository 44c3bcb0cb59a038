//! Tests of resume tokens. One token covers all conversations. On any node, a connection that
//! presents a token must receive the same messages as a connection without a token.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, advance, cluster_test, payload_items, with_timeout};

use crate::status::assert_becomes;

/// How long a test waits before it reconnects, so that the new connection gets only the status
/// updates that the client missed.
///
/// Without the pause, a node that does not hold the shard may also repeat the status updates of the
/// last second or two (decision 0069).
const REPEAT_WINDOW: Duration = Duration::from_secs(3);

/// The number of conversations of the user who reconnects. It is larger than the number of
/// conversations that a node treats as recent.
const CONVERSATIONS: usize = 80;
/// How often the test reconnects with a token, and how often it reconnects without one.
const RECONNECTS: usize = 5;

fn sorted_texts(frames: &[Value]) -> Vec<String> {
    let items = frames.iter().flat_map(payload_items);
    let text = |item: Value| item["messageText"].as_str().map(str::to_owned);
    let mut texts: Vec<String> = items.filter_map(text).collect();
    texts.sort();
    texts
}

#[cluster_test]
async fn resume_delivers_missed_and_unconfirmed_messages_on_any_node() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "rsm-ben").await;
    let mut peers = Vec::new();
    for (node, name) in [(1, "rsm-anna"), (2, "rsm-cara"), (3, "rsm-dora")] {
        peers.push(cluster.create_user(node, name).await.open_chat().await);
    }
    let first = peers[0].send_text_ok("rsm-ben", "a1", "a1").await;
    peers[1].send_text_ok("rsm-ben", "c1", "c1").await;
    let mut ben_chat = ben.resume_chat("").await;
    assert!(!ben_chat.was_reset());
    let (_, frames) = ben_chat.next_resume_token().await;
    assert_eq!(sorted_texts(&frames), ["a1", "c1"]);
    ben_chat.confirm(&first, "delivered").await;
    let body = json!({ "messageText": "a1" });
    let path = format!("/v1/messages/{}", first["canonicalId"].as_str().expect("a canonical id"));
    // This request is refused, and only serves as a barrier: once the node has processed it, the
    // confirmation above has taken effect.
    let (status, _) = ben.request_err("PATCH", &path, Some(&body)).await;
    assert_eq!(status, 403);
    ben_chat.close().await;
    let mut token = ben.resume_chat("").await.next_resume_token().await.0;
    for (round, node) in [2, 3, 4, 5, 1, 2].into_iter().enumerate() {
        let text = format!("d{round}");
        peers[2].send_text_ok("rsm-ben", &text, &text).await;
        let mut ben_chat = ben.via(cluster.plain_address(node)).resume_chat(&token).await;
        assert!(!ben_chat.was_reset(), "node {node} accepts the token");
        let (next, frames) = ben_chat.next_resume_token().await;
        let mut expected: Vec<String> = (0..=round).map(|round| format!("d{round}")).collect();
        expected.insert(0, "c1".to_owned());
        assert_eq!(sorted_texts(&frames), expected, "unconfirmed messages are sent again");
        token = next;
        ben_chat.close().await;
    }
    let mut live = ben.via(cluster.plain_address(3)).resume_chat(&token).await;
    live.next_resume_token().await;
    peers[0].send_text_ok("rsm-ben", "a2", "a2").await;
    assert_eq!(
        live.next_messages(1).await[0]["messageText"],
        "a2",
        "live messages arrive in unchanged conversations too"
    );
}

#[cluster_test]
async fn resume_delivers_missed_status_updates_on_any_node() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "wht-anna").await;
    let ben = cluster.create_user(2, "wht-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let mut stored = Vec::new();
    for id in ["m1", "m2", "m3"] {
        stored.push(anna_chat.send_text_ok("wht-ben", id, id).await);
    }
    ben_chat.confirm(&stored[0], "read").await;
    anna_chat.wait_for_item(|item| item["read"] == true).await;
    anna_chat.close().await;
    let mut anna_chat = anna.resume_chat("").await;
    let (token, _) = anna_chat.next_resume_token().await;
    anna_chat.close().await;
    ben_chat.confirm(&stored[2], "read").await;
    assert_becomes(&anna, &stored[2], "read").await;
    advance(REPEAT_WINDOW).await;
    for node in cluster.node_ids().rev() {
        let mut anna_chat = anna.via(cluster.plain_address(node)).resume_chat(&token).await;
        assert!(!anna_chat.was_reset(), "node {node} accepts the token");
        let mut updates = Vec::new();
        with_timeout(async {
            while updates.len() < 2 {
                updates.extend(payload_items(&anna_chat.next_frame().await));
            }
        })
        .await;
        assert_eq!(read_message_ids(&updates), ["m2", "m3"]);
        anna_chat.close().await;
    }
    // Without a token, the client gets the statuses of its newest messages, but not their text.
    for node in cluster.node_ids() {
        let mut anna_chat = anna.via(cluster.plain_address(node)).open_chat().await;
        let mut updates = Vec::new();
        with_timeout(async {
            while updates.len() < 3 {
                updates.extend(payload_items(&anna_chat.next_frame().await));
            }
        })
        .await;
        assert_eq!(read_message_ids(&updates), ["m1", "m2", "m3"]);
        anna_chat.close().await;
    }
}

#[cluster_test]
async fn client_without_a_token_learns_the_status_of_messages_far_behind_the_newest() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "far-anna").await;
    let ben = cluster.create_user(2, "far-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    anna_chat.send_text_ok("far-ben", "read", "read").await;
    let read_up_to = ben_chat.send_text_ok("far-anna", "reply", "reply").await;
    let delivered = anna_chat.send_text_ok("far-ben", "delivered", "delivered").await;
    let mut delivered_up_to = Value::Null;
    for number in 0..40 {
        delivered_up_to = ben_chat.send_text_ok("far-anna", &format!("b{number}"), "more").await;
    }
    for number in 0..70 {
        anna_chat.send_text_ok("far-ben", &format!("a{number}"), "unconfirmed").await;
    }
    anna_chat.close().await;
    ben_chat.confirm(&read_up_to, "read").await;
    ben_chat.confirm(&delivered_up_to, "delivered").await;
    assert_becomes(&anna, &delivered, "delivered").await;
    advance(REPEAT_WINDOW).await;
    let mut anna_chat = anna.open_chat().await;
    let mut updates = Vec::new();
    while updates.len() < 2 {
        let items = payload_items(&anna_chat.next_frame().await).into_iter();
        updates.extend(items.filter(|item| item.get("messageText").is_none()));
    }
    let statuses: Vec<Value> = updates
        .iter()
        .map(|item| json!([item["messageId"], item["delivered"], item["read"]]))
        .collect();
    assert_eq!(statuses, [json!(["delivered", true, false]), json!(["read", true, true])]);
}

/// Asserts that all items are read status updates, and returns their message ids.
fn read_message_ids(updates: &[Value]) -> Vec<&str> {
    let is_read_status = |item: &Value| item["read"] == true && item.get("messageText").is_none();
    assert!(updates.iter().all(is_read_status), "{updates:?}");
    updates.iter().map(|item| item["messageId"].as_str().expect("an id")).collect()
}

#[cluster_test]
async fn unusable_resume_token_causes_a_reset_and_a_full_catch_up() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "rst-anna").await;
    let ben = cluster.create_user(2, "rst-ben").await;
    // Ben never confirms this message.
    anna.open_chat().await.send_text_ok("rst-ben", "m1", "m1").await;
    let anna_token = anna.resume_chat("").await.next_resume_token().await.0;
    let ben_chat = ben.resume_chat("").await;
    let early_token = ben_chat.resume_token().to_owned();
    ben_chat.close().await;
    for unusable in [anna_token.as_str(), early_token.as_str(), "x", &"A".repeat(30_000)] {
        let mut ben_chat = ben.resume_chat(unusable).await;
        assert!(ben_chat.was_reset(), "{unusable}");
        assert_eq!(sorted_texts(&ben_chat.next_resume_token().await.1), ["m1"]);
    }
    let other = ben.new_device("phone").await;
    let token = ben.resume_chat("").await.next_resume_token().await.0;
    assert!(other.resume_chat(&token).await.was_reset(), "the token belongs to another device");
}

#[cluster_test]
async fn resume_token_from_a_stopping_node_works_on_another_node() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "stp-anna").await;
    let ben = cluster.create_user(3, "stp-ben").await;
    let mut ben_chat = ben.open_chat().await;
    let mut anna_chat = anna.open_chat().await;
    let first = anna_chat.send_text_ok("stp-ben", "m1", "m1").await;
    ben_chat.next_messages(1).await;
    ben_chat.confirm(&first, "delivered").await;
    anna_chat.wait_for_item(|item| item["delivered"] == true).await;
    // The last frame is `goAway`, with an up-to-date resume token.
    let (go_away, ()) = tokio::join!(ben_chat.next_resume_token(), cluster.stop_node(3));
    anna_chat.send_text_ok("stp-ben", "m2", "m2").await;
    let mut ben_chat = ben.via(cluster.plain_address(2)).resume_chat(&go_away.0).await;
    assert!(!ben_chat.was_reset());
    assert_eq!(sorted_texts(&ben_chat.next_resume_token().await.1), ["m2"]);
    // After its restart, node 3 must send the same messages as node 2, whether or not it can still
    // resume from the token that it issued before.
    cluster.start_node(3);
    cluster.wait_ready(3).await;
    let mut ben_chat = ben.via(cluster.plain_address(3)).resume_chat(&go_away.0).await;
    assert_eq!(sorted_texts(&ben_chat.next_resume_token().await.1), ["m2"]);
}

#[cluster_test]
async fn reconnect_without_new_messages_sends_nothing() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "idle-ben").await;
    for number in 0..CONVERSATIONS {
        let body = json!({ "groupId": format!("idle-{number}") });
        ben.request_ok("POST", "/v1/groups", Some(&body)).await;
    }
    let mut token = String::new();
    for number in 0..2 * RECONNECTS {
        let with_token = number % 2;
        let mut ben_chat = ben.resume_chat(["", &token][with_token]).await;
        let (next, frames) = ben_chat.next_resume_token().await;
        assert!(!ben_chat.was_reset() && frames.is_empty(), "{frames:?}");
        token = next;
        ben_chat.close().await;
    }
}

#[cluster_test]
async fn resume_token_can_be_sent_in_a_header() {
    let cluster = Cluster::start().await;
    let mut anna_chat = cluster.create_user(1, "hdr-anna").await.open_chat().await;
    let ben = cluster.create_user(2, "hdr-ben").await;
    let first = anna_chat.send_text_ok("hdr-ben", "m1", "m1").await;
    let mut ben_chat = ben.resume_chat_with_headers("").await;
    assert!(!ben_chat.was_reset());
    assert_eq!(sorted_texts(&ben_chat.next_resume_token().await.1), ["m1"]);
    ben_chat.confirm(&first, "delivered").await;
    anna_chat.send_text_ok("hdr-ben", "m2", "m2").await;
    assert_eq!(ben_chat.next_messages(1).await[0]["messageText"], "m2");
    ben_chat.close().await;
    let token = ben.resume_chat_with_headers("").await.next_resume_token().await.0;
    let mut ben_chat = ben.via(cluster.plain_address(3)).resume_chat_with_headers(&token).await;
    assert!(!ben_chat.was_reset(), "the token is accepted");
    assert_eq!(sorted_texts(&ben_chat.next_resume_token().await.1), ["m2"]);
    ben_chat.close().await;
    assert!(ben.resume_chat_with_headers("x").await.was_reset(), "an invalid token causes a reset");
}
