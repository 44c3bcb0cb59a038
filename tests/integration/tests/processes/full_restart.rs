//! A restart of all nodes at once, on each table engine.

use serde_json::{Value, json};
use tests::{Cluster, ExternalClient};

/// Creates users, groups, messages and cursors, restarts the whole cluster, and checks that all
/// state is preserved.
async fn check_full_restart(engine: &str) {
    let settings = format!("storage.engine = '{engine}'");
    let mut cluster = Cluster::builder().nodes(3).config(&settings).start().await;
    let anna = cluster.create_user(1, "anna").await;
    let ben = cluster.create_user(2, "ben").await;
    let logged_out = ben.new_device("gone").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let group = json!({ "groupId": "crew", "name": "Crew", "members": ["ben"], "history": "all" });
    let created = anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let item = anna_chat.group_message("crew", "g1", "hello all");
    anna_chat.send_ok(item).await;
    for n in 1..=10 {
        anna_chat.send_text_ok("ben", &format!("m{n}"), &format!("text {n}")).await;
    }
    let received = ben_chat.next_messages(11).await;
    let nth_direct = |n: usize| {
        received
            .iter()
            .filter(|message| message["receiverId"] == "ben")
            .nth(n - 1)
            .expect("it was received")
            .clone()
    };
    ben_chat.confirm(&nth_direct(5), "read").await;
    ben_chat.confirm(&nth_direct(8), "delivered").await;
    anna_chat
        .wait_for_item(|item| item["sequence"] == json!(8) && item["delivered"] == json!(true))
        .await;
    logged_out.request_ok("DELETE", "/v1/sessions/current", None).await;
    let before = (anna.history("ben").await, anna.history("crew").await);
    let members = ben.request_ok("GET", "/v1/groups/crew", None).await;

    cluster.stop_all().await;
    cluster.start_all().await;
    for node in cluster.node_ids() {
        let anna = anna.via(cluster.plain_address(node));
        let ben = ben.via(cluster.plain_address(node));
        assert_eq!(
            (anna.history("ben").await, anna.history("crew").await),
            before,
            "messages and their statuses survive"
        );
        assert_eq!(
            ben.request_ok("GET", "/v1/groups/crew", None).await,
            members,
            "members and roles survive"
        );
        let (status, _) = logged_out
            .via(cluster.plain_address(node))
            .request_err("GET", "/v1/conversations", None)
            .await;
        assert_eq!(status, 401, "an ended session stays ended");
        let list = ben.request_ok("GET", "/v1/conversations", None).await;
        assert_eq!(list["conversations"].as_array().map(Vec::len), Some(2), "{list}");
        let presence = ben.request_ok("GET", "/v1/presence/ben", None).await;
        assert!(
            presence["lastSeen"].is_string() && presence["online"] == json!(false),
            "{presence}"
        );
    }
    let account = json!({ "userId": "anna", "password": "another password" });
    let (status, body) = cluster.api(3).call("POST /v1/users", account).await;
    assert_eq!(status, 409, "{body}");
    ExternalClient::log_in(cluster.plain_address(3), "anna", "after").await;
    let refreshed = json!({ "refreshToken": anna.refresh });
    cluster.api(2).ok("POST /v1/sessions/refresh", refreshed).await;

    // Cursors and order numbers continue where they were.
    let mut ben_chat = ben.via(cluster.plain_address(1)).open_chat().await;
    let missed = ben_chat.next_messages(3).await;
    let texts: Vec<&Value> = missed
        .iter()
        .filter(|message| message["receiverId"] == "ben")
        .map(|message| &message["messageText"])
        .collect();
    assert_eq!(texts, ["text 9", "text 10"], "the cursor is unchanged");
    assert!(missed.iter().any(|message| message["conversationId"] == created["conversationId"]));
    let mut anna_chat = anna.via(cluster.plain_address(3)).open_chat().await;
    let retry = anna_chat.send_text_ok("ben", "m3", "text 3").await;
    assert_eq!(
        (&retry["sequence"], &retry["read"]),
        (&json!(3), &json!(true)),
        "a retry is still deduplicated"
    );
    let next = anna_chat.send_text_ok("ben", "m11", "text 11").await;
    assert_eq!((&next["sequence"], &next["orderNumber"]), (&json!(11), &json!(11)));
    assert_eq!(ben_chat.next_messages(1).await[0]["messageText"], "text 11");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_a_full_cluster_restart_on_lsm() {
    check_full_restart("lsm").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_a_full_cluster_restart_on_sled() {
    check_full_restart("sled").await;
}
