//! Tests of presence watch lists: users get updates when their contacts go online or offline on any
//! node, and cannot watch non-contacts.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{ChatConnection, Cluster, ExternalClient, advance, cluster_test};

async fn make_contacts(client: &ExternalClient, other: &str) {
    let mut chat = client.open_chat().await;
    chat.send_text_ok(other, "hello", "hello").await;
    chat.close().await;
}

/// Waits for a presence update that is only about `user`. Returns its `online` and `lastSeen`
/// fields.
async fn expect_presence(chat: &mut ChatConnection, user: &str) -> (bool, Value) {
    let updates = chat.next_presence().await;
    assert_eq!(updates.len(), 1, "{updates:?}");
    assert_eq!(updates[0]["userId"], user, "{updates:?}");
    (updates[0]["online"].as_bool().expect("a flag"), updates[0]["lastSeen"].clone())
}

#[cluster_test]
async fn contacts_can_be_watched_on_any_node_and_others_are_refused() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "wat-anna").await;
    let ben = cluster.create_user(2, "wat-ben").await;
    cluster.create_user(3, "wat-cara").await;
    make_contacts(&ben, "wat-anna").await;
    let mut anna_chat = anna.open_chat().await;
    anna_chat.watch(&["wat-ben", "wat-cara", "wat-nobody"]).await;
    let mut first = Vec::new();
    while first.len() < 3 {
        first.extend(anna_chat.next_presence().await);
    }
    first.sort_by_key(|item| item["userId"].to_string());
    assert_eq!(first[0]["userId"], "wat-ben");
    assert_eq!((&first[0]["online"], first[0]["lastSeen"].is_string()), (&json!(false), true));
    for (item, name) in first[1..].iter().zip(["wat-cara", "wat-nobody"]) {
        let actual = (&item["userId"], &item["error"]["code"], item.get("online"));
        assert_eq!(
            actual,
            (&json!(name), &json!("not_allowed"), None),
            "the error does not reveal whether the user exists"
        );
    }
    for node in cluster.node_ids().rev() {
        let ben_chat = ben.via(cluster.plain_address(node)).open_chat().await;
        assert!(expect_presence(&mut anna_chat, "wat-ben").await.0, "on node {node}");
        ben_chat.close().await;
        let (online, last_seen) = expect_presence(&mut anna_chat, "wat-ben").await;
        assert!(!online && last_seen.is_string());
    }
    let too_many: Vec<String> = (0..501).map(|number| format!("wat-{number}")).collect();
    let too_many: Vec<&str> = too_many.iter().map(String::as_str).collect();
    anna_chat.watch(&too_many).await;
    let refusal = anna_chat.next_frame().await;
    assert_eq!(
        (&refusal["error"]["code"], &refusal["error"]["field"]),
        (&json!("invalid_request"), &json!("users")),
        "{refusal}"
    );
}

#[cluster_test]
async fn watch_ends_with_the_last_shared_conversation() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "end-anna").await;
    let ben = cluster.create_user(2, "end-ben").await;
    let body = json!({ "groupId": "end-group", "members": ["end-ben"] });
    anna.request_ok("POST", "/v1/groups", Some(&body)).await;
    let mut ben_chat = ben.open_chat().await;
    let mut anna_chat = anna.open_chat().await;
    ben_chat.watch(&["end-anna"]).await;
    assert!(expect_presence(&mut ben_chat, "end-anna").await.0);
    anna.request_ok("DELETE", "/v1/groups/end-group/members/end-ben", None).await;
    let refusal = ben_chat.next_presence().await;
    assert_eq!(refusal[0]["error"]["code"], "not_allowed", "{refusal:?}");
    anna_chat.close().await;
    anna_chat = anna.open_chat().await;
    let body = json!({ "members": ["end-ben"] });
    anna.request_ok("POST", "/v1/groups/end-group/members", Some(&body)).await;
    ben_chat.watch(&["end-anna"]).await;
    assert!(
        expect_presence(&mut ben_chat, "end-anna").await.0,
        "no updates from while they were not contacts"
    );
    drop(anna_chat);
}

#[cluster_test]
async fn stopping_a_node_takes_only_its_own_users_offline() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "los-anna").await;
    let ben = cluster.create_user(2, "los-ben").await;
    let cara = cluster.create_user(3, "los-cara").await;
    make_contacts(&ben, "los-anna").await;
    make_contacts(&cara, "los-anna").await;
    let mut anna_chat = anna.open_chat().await;
    let ben_chat = ben.open_chat().await;
    let cara_chat = cara.open_chat().await;
    anna_chat.watch(&["los-ben", "los-cara"]).await;
    let mut online = Vec::new();
    while online.len() < 2 {
        online.extend(
            anna_chat.next_presence().await.into_iter().filter(|update| update["online"] == true),
        );
    }
    // Stopping node 3 also makes the shards that it led elect new leaders.
    cluster.stop_node(3).await;
    let (is_online, _) = expect_presence(&mut anna_chat, "los-cara").await;
    assert!(!is_online, "only cara goes offline");
    drop(cara_chat);
    ben_chat.close().await;
    let (is_online, _) = expect_presence(&mut anna_chat, "los-ben").await;
    assert!(!is_online);
    let presence = anna.request_ok("GET", "/v1/presence/los-ben", None).await;
    assert_eq!(presence["online"], json!(false));
    tokio::time::timeout(Duration::from_secs(30), cluster.stop_all())
        .await
        .expect("the cluster stops in time");
}

#[cluster_test]
async fn user_stays_online_while_their_node_is_briefly_unreachable() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "anna").await;
    let ben = cluster.create_user(2, "ben").await;
    make_contacts(&ben, "anna").await;
    let _ben_chat = ben.open_chat().await;
    assert_eq!(anna.request_ok("GET", "/v1/presence/ben", None).await["online"], true);

    cluster.partition(1, &[2]).await;
    let query = anna.request_ok("GET", "/v1/presence/ben", None);
    let heal = async {
        advance(Duration::from_secs(1)).await;
        cluster.partition(1, &[]).await;
    };
    let (presence, ()) = tokio::join!(query, heal);
    assert_eq!(presence["online"], true, "{presence}");
}

#[cluster_test]
async fn typing_indicator_reaches_a_user_on_any_node_and_after_a_restart() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "anna").await;
    let ben = cluster.create_user(2, "ben").await;
    make_contacts(&ben, "anna").await;
    let mut ben_chats = Vec::new();
    for node in [2, 3] {
        ben_chats.push(ben.via(cluster.plain_address(node)).open_chat().await);
    }
    // After its restart, node 1 no longer knows where Ben is connected, so the other nodes must
    // tell it again.
    cluster.kill(1);
    cluster.start_node(1);
    cluster.wait_ready(1).await;
    let mut anna_chat = anna.open_chat().await;
    anna_chat.watch(&["ben"]).await;
    assert!(expect_presence(&mut anna_chat, "ben").await.0, "he is never shown as offline");
    anna_chat.send_typing(json!({ "receiverId": "ben" }), true).await;
    for chat in &mut ben_chats {
        assert_eq!(chat.next_typing().await["on"], true);
    }
}

#[cluster_test]
async fn users_of_a_killed_node_are_offline_whether_or_not_it_returns() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "anna").await;
    let ben = cluster.create_user(2, "ben").await;
    make_contacts(&ben, "anna").await;
    let mut anna_chat = anna.open_chat().await;
    anna_chat.watch(&["ben"]).await;
    assert!(!expect_presence(&mut anna_chat, "ben").await.0);
    for returns in [true, false] {
        let _ben_chat = ben.open_chat().await;
        assert!(expect_presence(&mut anna_chat, "ben").await.0);
        cluster.kill(2);
        if returns {
            cluster.start_node(2);
            cluster.wait_ready(2).await;
        }
        assert!(!expect_presence(&mut anna_chat, "ben").await.0);
        assert_eq!(anna.request_ok("GET", "/v1/presence/ben", None).await["online"], false);
    }
}
