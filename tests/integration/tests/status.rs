//! Tests of delivery and read statuses, and of presence queries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use tests::{
    ChatConnection, Cluster, ExternalClient, cluster_test, holds_after, now_ms, payload_items,
    with_timeout,
};

use crate::sessions::all_nodes_respond;

/// Enough time for a healthy cluster to commit a write and apply it on every node. Tests wait this
/// long after a write that gets no response, such as a confirmation.
pub(crate) const UPDATE_DELAY: Duration = Duration::from_millis(200);
/// A user must be reported offline within this time of their last activity.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(6);
/// The number of frames that the test sends, each with `MESSAGES_PER_FRAME` messages. A single
/// confirmation then covers all of these messages.
const FRAMES: u64 = 4;
const MESSAGES_PER_FRAME: u64 = 100;

/// Fetches a message with its delivery status.
async fn fetch_message(client: &ExternalClient, message: &Value) -> Value {
    let id = message["canonicalId"].as_str().expect("a canonical id");
    client.request_ok("GET", &format!("/v1/messages/{id}"), None).await
}

/// Asserts that `flag` (`delivered` or `read`) of a message that was just confirmed becomes true.
pub(crate) async fn assert_becomes(client: &ExternalClient, message: &Value, flag: &str) {
    holds_after(UPDATE_DELAY, &format!("the message is {flag}"), async || {
        fetch_message(client, message).await[flag] == true
    })
    .await;
}

/// Collects items until one satisfies `is_last`, asserting that no message's status moves
/// backwards.
async fn collect_statuses_until(
    chat: &mut ChatConnection,
    is_last: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    let mut collected: Vec<Value> = Vec::new();
    let mut latest: BTreeMap<u64, (bool, bool)> = BTreeMap::new();
    with_timeout(async {
        loop {
            for item in payload_items(&chat.next_frame().await) {
                let flag = |name: &str| item[name].as_bool().expect("a boolean");
                let current = (flag("delivered"), flag("read"));
                assert!(current.0 || !current.1, "read implies delivered: {item}");
                let before = latest.entry(item["sequence"].as_u64().expect("a seq")).or_default();
                assert!(
                    current.0 >= before.0 && current.1 >= before.1,
                    "status moved backwards: {item} after {before:?}"
                );
                *before = current;
                collected.push(item);
            }
            if collected.iter().any(&is_last) {
                return;
            }
        }
    })
    .await;
    collected
}

#[cluster_test]
async fn statuses_reach_all_devices_of_the_sender_and_never_regress() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "st-anna").await;
    let ben = cluster.create_user(3, "st-ben").await;
    let second = anna.new_device("second").await.via(cluster.plain_address(2));
    let mut devices = [anna.open_chat().await, second.open_chat().await];
    let mut ben_chat = ben.open_chat().await;
    for n in 1..=5 {
        devices[0].send_text_ok("st-ben", &format!("m{n}"), "text").await;
    }
    let received = ben_chat.next_messages(5).await;
    ben_chat.confirm(&received[2], "delivered").await;
    for chat in &mut devices {
        let updates = collect_statuses_until(chat, |item| {
            item["sequence"] == json!(3) && item["delivered"] == json!(true)
        })
        .await;
        let delivered = updates.iter().filter(|item| item["delivered"] == json!(true));
        let mut ids: Vec<&str> =
            delivered.map(|item| item["messageId"].as_str().expect("an id")).collect();
        ids.sort_unstable();
        assert_eq!(ids, ["m1", "m2", "m3"], "one confirmation covers everything up to it");
        let item = updates.last().expect("at least one update");
        for (field, value) in [("senderId", "st-anna"), ("receiverId", "st-ben")] {
            assert_eq!(item[field], value, "{item}");
        }
        assert_eq!(
            (&item["receivedServer"], &item["read"]),
            (&json!(true), &json!(false)),
            "{item}"
        );
        assert_eq!(item["canonicalId"], received[2]["canonicalId"], "{item}");
    }
    // Reading implies delivery. Repeated and older confirmations change nothing.
    ben_chat.confirm(&received[4], "read").await;
    ben_chat.confirm(&received[0], "delivered").await;
    ben_chat.confirm(&received[1], "read").await;
    for chat in &mut devices {
        let updates = collect_statuses_until(chat, |item| {
            item["sequence"] == json!(5) && item["read"] == json!(true)
        })
        .await;
        let read = updates.iter().filter(|item| item["read"] == json!(true)).count();
        assert_eq!(read, 5, "{updates:?}");
    }
    for node in cluster.node_ids() {
        for message in &received {
            let current = fetch_message(&anna.via(cluster.plain_address(node)), message).await;
            assert_eq!(
                (&current["delivered"], &current["read"]),
                (&json!(true), &json!(true)),
                "{current}"
            );
            assert_eq!(current["messageText"], "text");
        }
        let history = ben.via(cluster.plain_address(node)).history("st-anna").await;
        assert!(history.iter().all(|one| one["read"] == json!(true)), "{history:?}");
    }
}

#[cluster_test]
async fn confirmation_yields_one_update_for_each_message_it_covers() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "cov-anna").await;
    let ben = cluster.create_user(2, "cov-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let mut last = Value::Null;
    for frame in 0..FRAMES {
        let id = |n: u64| format!("m{}", frame * MESSAGES_PER_FRAME + n);
        let messages =
            (1..=MESSAGES_PER_FRAME).map(|n| anna_chat.message("cov-ben", &id(n), "text"));
        let messages: Vec<Value> = messages.collect();
        anna_chat.send_items(&messages).await;
        last = anna_chat
            .wait_for_item(|item| item["messageId"] == id(MESSAGES_PER_FRAME).as_str())
            .await;
    }
    let total = FRAMES * MESSAGES_PER_FRAME;
    assert_eq!(last["sequence"], json!(total), "{last}");
    ben_chat.confirm(&last, "read").await;
    let mut updated_seqs = BTreeSet::new();
    with_timeout(async {
        while (updated_seqs.len() as u64) < total {
            let items = payload_items(&anna_chat.next_frame().await).into_iter();
            for item in items.filter(|item| item["read"] == json!(true)) {
                assert!(updated_seqs.insert(item["sequence"].as_u64()), "duplicate update: {item}");
            }
        }
    })
    .await;
}

#[cluster_test]
async fn status_reported_by_one_node_is_visible_on_every_node() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "mono-anna").await;
    let ben = cluster.create_user(2, "mono-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let mut other_node_chats = Vec::new();
    for node in cluster.node_ids().skip(1) {
        other_node_chats.push(anna.via(cluster.plain_address(node)).open_chat().await);
    }
    for n in 1..=25 {
        let id = format!("m{n}");
        anna_chat.send_text_ok("mono-ben", &id, "text").await;
        let received = ben_chat.next_messages(1).await.remove(0);
        ben_chat.confirm(&received, "read").await;
        anna_chat
            .wait_for_item(|item| item["messageId"] == id.as_str() && item["read"] == json!(true))
            .await;
        for (node, chat) in cluster.node_ids().skip(1).zip(&mut other_node_chats) {
            let retry = chat.send_text_ok("mono-ben", &id, "text").await;
            assert_eq!(
                retry["read"],
                json!(true),
                "a retry at node {node} returns the current status: {retry}"
            );
            let current = fetch_message(&ben.via(cluster.plain_address(node)), &received).await;
            assert_eq!(current["read"], json!(true), "node {node}: {current}");
        }
    }
}

#[cluster_test]
async fn invalid_confirmations_are_refused() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "conf-anna").await;
    let ben = cluster.create_user(2, "conf-ben").await;
    let eve = cluster.create_user(3, "conf-eve").await;
    let stored = anna.open_chat().await.send_text_ok("conf-ben", "m1", "text").await;
    let mut ben_chat = ben.open_chat().await;
    let received = ben_chat.next_messages(1).await.remove(0);
    let conversation = received["conversationId"].clone();
    for sequence in [2, 99, u64::MAX] {
        ben_chat
            .send_item(
                json!({ "conversationId": conversation, "sequence": sequence, "read": true }),
            )
            .await;
        let refusal = ben_chat.wait_for_item(|item| item["error"].is_object()).await;
        assert_eq!(
            (&refusal["conversationId"], &refusal["sequence"]),
            (&conversation, &json!(sequence)),
            "{refusal}"
        );
        assert_eq!(
            (&refusal["error"]["code"], &refusal["error"]["expected"]),
            (&json!("beyond_end"), &json!(1)),
            "{refusal}"
        );
    }
    let mut eve_chat = eve.open_chat().await;
    for (item, code, field) in [
        (
            json!({ "conversationId": conversation, "sequence": 1, "read": true }),
            "no_such_conversation",
            Value::Null,
        ),
        (
            json!({ "conversationId": "00".repeat(16), "sequence": 1, "read": true }),
            "no_such_conversation",
            Value::Null,
        ),
        (
            json!({ "conversationId": "home", "sequence": 1, "read": true }),
            "invalid_request",
            json!("conversationId"),
        ),
        (
            json!({ "conversationId": conversation, "sequence": "1", "read": true }),
            "invalid_request",
            json!("sequence"),
        ),
        (
            json!({ "conversationId": conversation, "sequence": 1, "read": "yes" }),
            "invalid_request",
            json!("read"),
        ),
        (
            json!({ "conversationId": conversation, "sequence": 1, "delivered": 1 }),
            "invalid_request",
            json!("delivered"),
        ),
        (
            json!({ "conversationId": conversation, "sequence": 1 }),
            "invalid_request",
            json!("delivered"),
        ),
        (json!({ "sequence": 1, "read": true }), "invalid_request", json!("conversationId")),
    ] {
        eve_chat.send_item(item.clone()).await;
        let refusal = eve_chat.wait_for_item(|item| item["error"].is_object()).await;
        assert_eq!(
            (&refusal["error"]["code"], &refusal["error"]["field"]),
            (&json!(code), &field),
            "{item}: {refusal}"
        );
    }
    let current = fetch_message(&anna, &stored).await;
    assert_eq!(
        (&current["delivered"], &current["read"]),
        (&json!(false), &json!(false)),
        "nothing was confirmed: {current}"
    );
}

#[cluster_test]
async fn group_status_needs_all_other_members_and_counts_show_progress() {
    let cluster = Cluster::start().await;
    let mut members = Vec::new();
    for (node, name) in [(1, "gs-anna"), (2, "gs-ben"), (3, "gs-cara"), (1, "gs-dora")] {
        members.push(cluster.create_user(node, name).await);
    }
    let group = json!({ "groupId": "gs-crew", "name": "Crew", "members": ["gs-ben", "gs-cara", "gs-dora"] });
    members[0].request_ok("POST", "/v1/groups", Some(&group)).await;
    let mut chats = Vec::new();
    for member in &members {
        chats.push(member.open_chat().await);
    }
    let item = chats[0].group_message("gs-crew", "m1", "all of you");
    let stored = chats[0].send_ok(item).await;
    assert_eq!(
        (&stored["deliveredCount"], &stored["readCount"]),
        (&json!(0), &json!(0)),
        "{stored}"
    );
    let confirmed_by =
        |step: usize| (["gs-ben", "gs-cara", "gs-dora"][..step].to_vec(), step as u64);
    let (anna_chat, others) = chats.split_first_mut().expect("four");
    for (n, chat) in others.iter_mut().enumerate() {
        let received = chat.next_messages(1).await.remove(0);
        assert_eq!(
            (&received["groupId"], received.get("receiverId")),
            (&json!("gs-crew"), None),
            "{received}"
        );
        chat.confirm(&received, "delivered").await;
        let (names, count) = confirmed_by(n + 1);
        let item = anna_chat.wait_for_item(|item| item["deliveredCount"] == json!(count)).await;
        assert_eq!((&item["delivered"], &item["read"]), (&json!(n == 2), &json!(false)), "{item}");
        assert_eq!(item["groupId"], "gs-crew");
        let current = fetch_message(&members[0], &stored).await;
        assert_eq!(
            (&current["deliveredTo"], &current["readBy"]),
            (&json!(names), &json!([])),
            "{current}"
        );
        assert_eq!(
            (&current["delivered"], &current["deliveredCount"]),
            (&json!(n == 2), &json!(count)),
            "{current}"
        );
    }
    for (n, chat) in others.iter_mut().enumerate() {
        chat.confirm(&stored, "read").await;
        let (names, count) = confirmed_by(n + 1);
        let item = anna_chat.wait_for_item(|item| item["readCount"] == json!(count)).await;
        assert_eq!((&item["delivered"], &item["read"]), (&json!(true), &json!(n == 2)), "{item}");
        let current = fetch_message(&members[2], &stored).await;
        assert_eq!(
            (&current["readBy"], &current["read"]),
            (&json!(names), &json!(n == 2)),
            "{current}"
        );
    }
    let history = members[1].history("gs-crew").await;
    assert_eq!((&history[0]["readCount"], &history[0]["read"]), (&json!(3), &json!(true)));
}

#[cluster_test]
async fn status_completes_when_the_last_unconfirmed_member_leaves() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "lv-anna").await;
    let ben = cluster.create_user(2, "lv-ben").await;
    let cara = cluster.create_user(3, "lv-cara").await;
    let group = json!({ "groupId": "lv-crew", "members": ["lv-ben", "lv-cara"] });
    anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let item = anna_chat.group_message("lv-crew", "m1", "to both");
    anna_chat.send_ok(item).await;
    let received = ben_chat.next_messages(1).await.remove(0);
    ben_chat.confirm(&received, "read").await;
    let partial = anna_chat.wait_for_item(|item| item["readCount"] == json!(1)).await;
    assert_eq!(partial["read"], json!(false), "{partial}");
    let path = "/v1/groups/lv-crew/members/lv-cara";
    assert_eq!(cara.request_json("DELETE", path, None).await.0, 204);
    let complete = anna_chat.wait_for_item(|item| item["read"] == json!(true)).await;
    assert_eq!(
        (&complete["messageId"], &complete["delivered"]),
        (&json!("m1"), &json!(true)),
        "{complete}"
    );
}

#[cluster_test]
async fn only_members_can_fetch_a_message_by_canonical_id() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "one-anna").await;
    let ben = cluster.create_user(2, "one-ben").await;
    let eve = cluster.create_user(3, "one-eve").await;
    let stored = anna.open_chat().await.send_text_ok("one-ben", "m1", "text").await;
    for node in cluster.node_ids() {
        for client in [&anna, &ben] {
            let current = fetch_message(&client.via(cluster.plain_address(node)), &stored).await;
            for field in [
                "senderId",
                "receiverId",
                "messageId",
                "conversationId",
                "sequence",
                "canonicalId",
                "orderNumber",
            ] {
                assert_eq!(current[field], stored[field], "{field}");
            }
            assert_eq!(current["messageText"], "text");
        }
    }
    let id = stored["canonicalId"].as_str().expect("an id");
    let (status, error) = eve.request_err("GET", &format!("/v1/messages/{id}"), None).await;
    assert!([403, 404].contains(&status), "{error}");
    let past_end = id.replace("-1", "-2");
    let unknown_conversation = format!("{}-1", "00".repeat(16));
    for id in [past_end.as_str(), unknown_conversation.as_str()] {
        assert_eq!(
            anna.request_err("GET", &format!("/v1/messages/{id}"), None).await.0,
            404,
            "{id}"
        );
    }
}

async fn fetch_presence(client: &ExternalClient, user: &str) -> Value {
    client.request_ok("GET", &format!("/v1/presence/{user}"), None).await
}

/// Creates a group with `other`, which lets `other` see the presence of `client`.
async fn make_contacts(client: &ExternalClient, other: &str) {
    client.request_ok("POST", "/v1/groups", Some(&json!({ "members": [other] }))).await;
}

/// Asserts that every node reports `online` as the presence of `user` in time.
async fn assert_presence(cluster: &Cluster, client: &ExternalClient, user: &str, online: bool) {
    let delay = if online { UPDATE_DELAY } else { OFFLINE_TIMEOUT };
    holds_after(delay, &format!("every node reports {user} as online: {online}"), async || {
        for node in cluster.node_ids() {
            let via_node = client.via(cluster.plain_address(node));
            if fetch_presence(&via_node, user).await["online"] != online {
                return false;
            }
        }
        true
    })
    .await;
}

/// Converts an RFC 3339 timestamp to seconds since the Unix epoch.
fn parse_unix_seconds(text: &Value) -> u64 {
    let timestamp = proto::time::parse_rfc3339(text.as_str().expect("a timestamp"));
    timestamp.expect("RFC 3339").0 / 1000
}

#[cluster_test]
async fn presence_tracks_connections_on_any_node_and_records_last_seen() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "pres-anna").await;
    let ben = cluster.create_user(2, "pres-ben").await;
    let (status, error) = anna.request_err("GET", "/v1/presence/pres-ben", None).await;
    assert_eq!((status, &error["code"]), (403, &json!("not_allowed")), "ben is not a contact yet");
    make_contacts(&ben, "pres-anna").await;
    let initial = fetch_presence(&anna, "pres-ben").await;
    assert_eq!((&initial["userId"], &initial["online"]), (&json!("pres-ben"), &json!(false)));
    assert!(initial["lastSeen"].is_null(), "never seen: {initial}");
    let start = now_ms() / 1000;
    let first_conn = ben.open_chat().await;
    let second_conn = ben.via(cluster.plain_address(3)).open_chat().await;
    assert_presence(&cluster, &anna, "pres-ben", true).await;
    first_conn.close().await;
    assert_eq!(
        fetch_presence(&anna, "pres-ben").await["online"],
        json!(true),
        "one connection is enough to be online"
    );
    second_conn.close().await;
    assert_presence(&cluster, &anna, "pres-ben", false).await;
    for node in cluster.node_ids() {
        let current = fetch_presence(&anna.via(cluster.plain_address(node)), "pres-ben").await;
        let last_seen = parse_unix_seconds(&current["lastSeen"]);
        assert!((start..=now_ms() / 1000).contains(&last_seen), "{current}");
    }
    let (status, error) = anna.request_err("GET", "/v1/presence/pres-nobody", None).await;
    assert_eq!((status, &error["code"]), (404, &json!("no_such_user")));
}

#[cluster_test]
async fn presence_is_visible_only_while_users_share_a_group() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "met-anna").await;
    let ben = cluster.create_user(2, "met-ben").await;
    let group = json!({ "groupId": "met-crew" });
    anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let invitation =
        anna.request_ok("POST", "/v1/groups/met-crew/invitations", Some(&json!({}))).await;
    ben.request_ok("POST", "/v1/invitations", Some(&invitation)).await;
    for (client, user) in [(&anna, "met-ben"), (&ben, "met-anna")] {
        // Members of a group may see each other's presence. That takes effect with a delay, because
        // a user's list of groups is updated shortly after the group itself.
        let path = format!("/v1/presence/{user}");
        holds_after(UPDATE_DELAY, "the presence is visible", async || {
            all_nodes_respond(&cluster, client, &path, 200).await
        })
        .await;
        fetch_presence(client, &client.user).await;
    }
    let path = "/v1/groups/met-crew/members/met-ben";
    assert_eq!(anna.request_json("DELETE", path, None).await.0, 204);
    for (client, user) in [(&anna, "met-ben"), (&ben, "met-anna")] {
        let path = format!("/v1/presence/{user}");
        holds_after(UPDATE_DELAY, "the presence is hidden", async || {
            all_nodes_respond(&cluster, client, &path, 403).await
        })
        .await;
    }
}

#[cluster_test]
async fn hung_client_goes_offline_in_six_seconds_but_idle_one_stays_online() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "hang-anna").await;
    let ben = cluster.create_user(2, "hang-ben").await;
    let quiet = cluster.create_user(3, "hang-quiet").await;
    make_contacts(&ben, "hang-anna").await;
    make_contacts(&quiet, "hang-anna").await;
    let mut hung_chat = ben.open_chat().await;
    let mut quiet_chat = quiet.open_chat().await;
    assert_presence(&cluster, &anna, "hang-ben", true).await;
    hung_chat.freeze();
    assert_presence(&cluster, &anna, "hang-ben", false).await;
    assert_presence(&cluster, &anna, "hang-quiet", true).await;
    quiet_chat.send_text_ok("hang-ben", "m1", "still here").await;
    drop(hung_chat);
}
