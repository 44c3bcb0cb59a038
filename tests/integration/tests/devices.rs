//! Tests of delivery to devices: catch-up, live messages, cursors, and users with several devices
//! or connections.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tests::{
    ChatConnection, Cluster, ExternalClient, cluster_test, holds_after, payload_items, with_timeout,
};

use crate::sessions::REVOCATION_TIMEOUT;
use crate::status::assert_becomes;

fn texts_and_seqs(messages: &[Value]) -> Vec<(String, u64)> {
    let text_and_seq = |message: &Value| {
        let text = message["messageText"].as_str().expect("a message has a text");
        (text.to_owned(), message["sequence"].as_u64().expect("a message has a seq"))
    };
    messages.iter().map(text_and_seq).collect()
}

/// Returns the expected text and seq of each message in `from..=to`: `("<prefix> n", n)`.
fn numbered(prefix: &str, from: u64, to: u64) -> Vec<(String, u64)> {
    (from..=to).map(|n| (format!("{prefix} {n}"), n)).collect()
}

/// Sends `<prefix> n` for each n in `from..=until`, and asserts that each is acknowledged with seq
/// n.
async fn send_numbered(chat: &mut ChatConnection, to: &str, prefix: &str, from: u64, until: u64) {
    let message = |n: u64| chat.message(to, &format!("{prefix}-{n}"), &format!("{prefix} {n}"));
    let frame: Vec<Value> = (from..=until).map(message).collect();
    chat.send_items(&frame).await;
    let mut acked = BTreeMap::new();
    while acked.len() < frame.len() {
        for item in payload_items(&chat.next_frame().await) {
            let id = item["messageId"].as_str().filter(|id| id.starts_with(prefix));
            let seq = item["sequence"].as_u64().filter(|seq| (from..=until).contains(seq));
            if let (Some(id), Some(seq), None) = (id, seq, item.get("messageText")) {
                assert_eq!(item["receivedServer"], json!(true), "{item}");
                acked.insert(seq, id.to_owned());
            }
        }
    }
    let expected = (from..=until).map(|n| (n, format!("{prefix}-{n}")));
    assert!(acked.iter().map(|(n, id)| (*n, id.clone())).eq(expected), "{acked:?}");
}

#[cluster_test]
async fn undelivered_messages_come_before_live_ones_exactly_once() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "cu-ben").await;
    let anna = cluster.create_user(2, "cu-anna").await;
    let cara = cluster.create_user(3, "cu-cara").await;
    let mut anna_chat = anna.open_chat().await;
    let mut cara_chat = cara.open_chat().await;
    send_numbered(&mut anna_chat, "cu-ben", "a", 1, 150).await;
    send_numbered(&mut cara_chat, "cu-ben", "c", 1, 20).await;
    // Nothing is confirmed, so the second connection, at another node, gets the same messages
    // again.
    for node in [1, 2] {
        let mut chat = ben.via(cluster.plain_address(node)).open_chat().await;
        let mut received = Vec::new();
        let missed = 149 + node;
        while (received.len() as u64) < missed + 20 {
            let frame = chat.next_frame().await;
            assert!(frame["messages"].is_array(), "catch-up frames use `messages`: {frame}");
            assert!(frame.get("payload").is_none(), "{frame}");
            received.extend(payload_items(&frame));
        }
        let sent_by = |sender: &str| -> Vec<Value> {
            received.iter().filter(|message| message["senderId"] == sender).cloned().collect()
        };
        assert_eq!(texts_and_seqs(&sent_by("cu-anna")), numbered("a", 1, missed), "oldest first");
        assert_eq!(
            texts_and_seqs(&sent_by("cu-cara")),
            numbered("c", 1, 20),
            "oldest first in each conversation"
        );
        anna_chat
            .send_text_ok("cu-ben", &format!("a-{}", 150 + node), &format!("a {}", 150 + node))
            .await;
        let live = chat.next_frame().await;
        assert!(live["payload"].is_array(), "live frames use `payload`: {live}");
        assert_eq!(texts_and_seqs(&payload_items(&live)), numbered("a", 150 + node, 150 + node));
        chat.close().await;
    }

    let mut chat = ben.via(cluster.plain_address(3)).open_chat().await;
    let received = chat.next_messages(172).await;
    let tenth = received
        .iter()
        .find(|message| message["messageText"] == "a 10")
        .expect("it was received")
        .clone();
    let last = received
        .iter()
        .rfind(|message| message["senderId"] == "cu-cara")
        .expect("it was received")
        .clone();
    chat.confirm(&tenth, "delivered").await;
    chat.confirm(&last, "read").await;
    assert_becomes(&anna, &tenth, "delivered").await;
    assert_becomes(&cara, &last, "delivered").await;
    chat.close().await;
    let mut chat = ben.open_chat().await;
    assert_eq!(
        texts_and_seqs(&chat.next_messages(142).await),
        numbered("a", 11, 152),
        "confirmed messages are not sent again"
    );
}

#[cluster_test]
async fn connection_opened_mid_stream_has_no_gaps_or_duplicates() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "mid-ben").await;
    let anna = cluster.create_user(2, "mid-anna").await;
    let mut chat = anna.open_chat().await;
    let sending = async {
        for n in 1..=200u64 {
            chat.send_text_ok("mid-ben", &format!("a-{n}"), &format!("a {n}")).await;
        }
    };
    let receiving = async {
        for (node, count) in cluster.node_ids().cycle().zip([5, 20, 40, 60, 80, 100, 200]) {
            let mut conn = ben.via(cluster.plain_address(node)).open_chat().await;
            let mut next = 1;
            while next <= count {
                for message in payload_items(&conn.next_frame().await) {
                    assert_eq!(
                        message["sequence"],
                        json!(next),
                        "in order, without gaps or duplicates: {message}"
                    );
                    next += 1;
                }
            }
        }
    };
    tokio::join!(sending, receiving);
}

#[cluster_test]
async fn a_new_device_starts_at_the_end_and_pages_back() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "new-ben").await;
    let anna = cluster.create_user(2, "new-anna").await;
    let mut anna_chat = anna.open_chat().await;
    send_numbered(&mut anna_chat, "new-ben", "a", 1, 30).await;
    let second = ben.new_device("second").await.via(cluster.plain_address(3));
    send_numbered(&mut anna_chat, "new-ben", "a", 31, 33).await;
    let mut chat = second.open_chat().await;
    assert_eq!(
        texts_and_seqs(&chat.next_messages(3).await),
        numbered("a", 31, 33),
        "only messages sent after the login"
    );
    assert_eq!(
        texts_and_seqs(&second.history("new-anna").await),
        numbered("a", 1, 33),
        "older messages are in the history"
    );
    let mut first = ben.open_chat().await;
    assert_eq!(
        texts_and_seqs(&first.next_messages(33).await),
        numbered("a", 1, 33),
        "the first device misses nothing"
    );
}

#[cluster_test]
async fn login_without_other_sessions_receives_all_undelivered_messages() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "anew-ben").await;
    let anna = cluster.create_user(2, "anew-anna").await;
    let mut anna_chat = anna.open_chat().await;
    let mut chat = ben.open_chat().await;
    send_numbered(&mut anna_chat, "anew-ben", "a", 1, 5).await;
    let received = chat.next_messages(5).await;
    chat.confirm(&received[2], "delivered").await;
    assert_becomes(&anna, &received[2], "delivered").await;
    ben.request_ok("DELETE", "/v1/sessions/current", None).await;
    send_numbered(&mut anna_chat, "anew-ben", "a", 6, 7).await;
    let new_session = ben.new_device("again").await.via(cluster.plain_address(3));
    let mut chat = new_session.open_chat().await;
    let received = chat.next_messages(4).await;
    assert_eq!(texts_and_seqs(&received), numbered("a", 4, 7));
    chat.confirm(&received[3], "delivered").await;
    assert_becomes(&anna, &received[3], "delivered").await;

    // A user who has registered but never logged in also gets the waiting messages on their first
    // device.
    let account = json!({ "userId": "anew-cara", "password": tests::PASSWORD });
    anna.request_ok("POST", "/v1/users", Some(&account)).await;
    let stored = anna_chat.send_text_ok("anew-cara", "c-1", "c 1").await;
    let cara = ExternalClient::log_in(cluster.plain_address(1), "anew-cara", "first").await;
    let mut chat = cara.open_chat().await;
    let received = chat.next_messages(1).await;
    assert_eq!(texts_and_seqs(&received), numbered("c", 1, 1));
    chat.confirm(&received[0], "delivered").await;
    assert_becomes(&anna, &stored, "delivered").await;
}

#[cluster_test]
async fn new_conversation_is_delivered_from_its_first_message() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "late-ben").await;
    let second = ben.new_device("second").await;
    let mut live = second.via(cluster.plain_address(2)).open_chat().await;
    let anna = cluster.create_user(3, "late-anna").await;
    let mut anna_chat = anna.open_chat().await;
    send_numbered(&mut anna_chat, "late-ben", "a", 1, 5).await;
    assert_eq!(
        texts_and_seqs(&live.next_messages(5).await),
        numbered("a", 1, 5),
        "an open connection receives the new conversation"
    );
    let mut chat = ben.open_chat().await;
    assert_eq!(
        texts_and_seqs(&chat.next_messages(5).await),
        numbered("a", 1, 5),
        "so does a device that was offline"
    );
}

#[cluster_test]
async fn a_senders_other_devices_receive_like_any_recipient() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "dup-anna").await;
    cluster.create_user(2, "dup-ben").await;
    let second = anna.new_device("second").await.via(cluster.plain_address(2));
    let offline = anna.new_device("away").await.via(cluster.plain_address(3));
    let mut first = anna.open_chat().await;
    let mut other = second.open_chat().await;
    send_numbered(&mut first, "dup-ben", "a", 1, 3).await;
    let received = other.next_messages(3).await;
    assert_eq!(texts_and_seqs(&received), numbered("a", 1, 3));
    assert!(
        received
            .iter()
            .all(|message| message["senderId"] == "dup-anna" && message["receiverId"] == "dup-ben")
    );
    // The connection that sent the messages gets only their acknowledgements, not the messages
    // themselves. So the next message that it receives must be the one from the other device.
    other.send_text_ok("dup-ben", "a-4", "a 4").await;
    assert_eq!(texts_and_seqs(&first.next_messages(1).await), numbered("a", 4, 4));
    assert_eq!(
        texts_and_seqs(&offline.open_chat().await.next_messages(4).await),
        numbered("a", 1, 4)
    );
}

#[cluster_test]
async fn read_cursor_is_shared_by_all_devices_of_a_user() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "agr-anna").await;
    let laptop = cluster.create_user(2, "agr-ben").await;
    let phone = laptop.new_device("phone").await.via(cluster.plain_address(3));
    let mut laptop_chat = laptop.open_chat().await;
    let mut phone_chat = phone.open_chat().await;
    send_numbered(&mut anna.open_chat().await, "agr-ben", "a", 1, 3).await;
    let second = laptop_chat.next_messages(3).await.remove(1);
    phone_chat.next_messages(3).await;
    laptop_chat.confirm(&second, "read").await;
    let update = with_timeout(async {
        loop {
            let frame = phone_chat.next_frame().await;
            if frame["read"].is_object() {
                return frame;
            }
        }
    })
    .await;
    let expected = json!({ "conversationId": second["conversationId"], "sequence": 2 });
    assert_eq!((&update["read"], &update["payload"]), (&expected, &json!([])));
    for node in cluster.node_ids() {
        for device in [&laptop, &phone] {
            let device = device.via(cluster.plain_address(node));
            let list = device.request_ok("GET", "/v1/conversations", None).await;
            let entry = &list["conversations"][0];
            let actual = (&entry["unread"], &entry["read"], &entry["lastMessage"]["messageText"]);
            assert_eq!(actual, (&json!(1), &json!(2), &json!("a 3")), "node {node}: {entry}");
        }
    }
}

#[cluster_test]
async fn connections_of_one_device_all_receive_and_share_one_cursor() {
    let cluster = Cluster::start().await;
    let ben = cluster.create_user(1, "par-ben").await;
    let anna = cluster.create_user(2, "par-anna").await;
    let mut anna_chat = anna.open_chat().await;
    let mut conns = Vec::new();
    for node in [1, 1, 2, 3] {
        conns.push(ben.via(cluster.plain_address(node)).open_chat().await);
    }
    for n in 1..=10 {
        anna_chat.send_text_ok("par-ben", &format!("a-{n}"), &format!("a {n}")).await;
    }
    let mut last = Value::Null;
    for conn in &mut conns {
        let received = conn.next_messages(10).await;
        assert_eq!(
            texts_and_seqs(&received),
            numbered("a", 1, 10),
            "each connection receives each message once"
        );
        last = received[9].clone();
    }
    conns[2].confirm(&last, "delivered").await;
    assert_becomes(&anna, &last, "delivered").await;
    // When one connection of the device sends a message, the device's other connections receive it.
    // No earlier message is delivered again.
    conns[0].send_text_ok("par-anna", "a-11", "a 11").await;
    for conn in &mut conns[1..] {
        assert_eq!(texts_and_seqs(&conn.next_messages(1).await), numbered("a", 11, 11));
    }
    anna_chat.send_text_ok("par-ben", "a-12", "a 12").await;
    for conn in &mut conns {
        assert_eq!(texts_and_seqs(&conn.next_messages(1).await), numbered("a", 12, 12));
    }
    let mut new_conn = ben.via(cluster.plain_address(2)).open_chat().await;
    let first = new_conn.next_frame().await;
    let first_seq = payload_items(&first)
        .iter()
        .map(|message| message["sequence"].as_u64().expect("a seq"))
        .min();
    assert!(first_seq > Some(10), "the cursor belongs to the device, not the connection: {first}");
}

#[cluster_test]
async fn login_at_the_device_limit_evicts_the_least_recently_seen_session() {
    let cluster = Cluster::start().await;
    let first = cluster.create_user(1, "hoarder").await;
    let mut conn = first.open_chat().await;
    let mut idle_sessions = Vec::new();
    for n in 1..chat::limits::DEVICES_MAX {
        idle_sessions.push(first.new_device(&format!("run {n}")).await);
    }
    // Log in once more at each of three nodes, concurrently.
    let logins =
        (1..=3).map(|n| ExternalClient::log_in(cluster.plain_address(n), "hoarder", "more"));
    futures::future::join_all(logins).await;
    let list = first.request_ok("GET", "/v1/sessions", None).await;
    let sessions = list["sessions"].as_array().expect("a list").iter();
    let names: Vec<&str> =
        sessions.map(|session| session["deviceName"].as_str().expect("a name")).collect();
    let remaining = ["first", "run 4", "run 5", "run 6", "run 7", "run 8", "run 9"];
    assert_eq!(
        names,
        [&remaining[..], &["more"; 3]].concat(),
        "the least recently seen sessions ended"
    );
    holds_after(REVOCATION_TIMEOUT, "the evicted session is refused", async || {
        idle_sessions[0].request_json("GET", "/v1/conversations", None).await.0 == 401
    })
    .await;
    conn.send_text_ok("hoarder", "m1", "still here").await;
}
