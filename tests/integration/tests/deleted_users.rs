//! Exporting and deleting users, a moderator's deletion, and the removal of ended devices.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::keys::Key;
use serde_json::{Value, json};
use store::tables::KeyRange;
use tests::{
    Cluster, PASSWORD, RestClient, advance, cluster_test, holds_after, str_field, with_timeout,
};

/// The number of messages that the deleted user has sent. It is large enough that erasing them
/// takes many log entries.
const MESSAGES: usize = 2000;
/// How long a device's rows are kept after its session has ended.
const DEVICE_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The time within which the background cleanup after a deletion finishes, even if one pass fails
/// and has to be repeated.
const CLEANUP_TIME: Duration = Duration::from_secs(5);

fn path_of(message: &Value) -> String {
    format!("/v1/messages/{}", message["canonicalId"].as_str().expect("a message"))
}

async fn upload(user: &RestClient) -> String {
    str_field(&user.ok("POST /asset", json!({})).await, "uri").to_owned()
}

async fn assert_deletion_finishes(backend: &RestClient, name: &str, messages: &str) {
    let expected = json!({ "messages": messages, "finished": true });
    holds_after(CLEANUP_TIME, "the deletion is finished", async || {
        backend.get(&format!("/v1/admin/users/{name}")).await["deletion"] == expected
    })
    .await;
}

/// Asserts how many distinct rows of a kind the nodes hold. The check runs only in virtual time,
/// because a test cannot read the rows of a running process.
#[track_caller]
fn assert_rows(cluster: &Cluster, is_counted: fn(&Key) -> bool, expected: usize) {
    let mut keys = BTreeSet::new();
    for node in cluster.node_ids() {
        let Some(node) = cluster.virtual_node(node) else { return };
        for group in node.view().stored_shards().expect("readable").into_keys() {
            let rows = node.view().group_rows(group).expect("readable");
            keys.extend(rows.into_iter().map(|(key, _)| key));
        }
    }
    let keys = keys.iter().map(|key| proto::keys::parse(key).expect("a valid key"));
    assert_eq!(keys.filter(is_counted).count(), expected);
}

fn is_sender_state(key: &Key) -> bool {
    matches!(key, Key::SenderState(..))
}

fn is_key_backup(key: &Key) -> bool {
    matches!(key, Key::KeyBackup(..) | Key::KeyBackupEntry(..))
}

#[cluster_test]
async fn a_deleted_user_is_erased_everywhere_despite_a_crash() {
    let mut cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann_client = cluster.create_user(1, "ann").await;
    let bob_client = cluster.create_user(2, "bob").await;
    let cat_client = cluster.create_user(3, "cat").await;
    let ann = ann_client.rest();
    let bob = bob_client.rest();
    ann.ok("PUT /v1/users/me/profile", json!({ "displayName": "Ann" })).await;
    ann.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["bob"] })).await;
    bob.ok("POST /v1/groups", json!({ "groupId": "old", "members": ["ann"] })).await;

    // Ann writes in three conversations: a group that she then leaves, a group that she owns, and
    // her direct conversation with Bob.
    let sent_file = upload(&ann).await;
    let unsent_file = upload(&ann).await;
    ann.send_to_group("old", "secret of the past", json!({ "messageId": "past" })).await;
    let reacted = format!("/v1/messages/{}", bob.send_to_group("old", "stays", json!({})).await);
    for reaction in ["secret-1", "secret-2"] {
        ann.ok(&format!("PUT {reacted}/reaction"), json!({ "reaction": reaction })).await;
    }
    ann.ok("DELETE /v1/groups/old/members/ann", json!({})).await;
    let mut chat = ann_client.open_chat().await;
    let mut with_file = chat.message("bob", "file", "secret file");
    with_file["attachmentURI"] = json!(sent_file);
    chat.send_ok(with_file).await;
    for start in (0..MESSAGES).step_by(100) {
        let message = |number| chat.group_message("team", &format!("m{number}"), "secret");
        let batch = Vec::from_iter((start..start + 100).map(message));
        chat.send_items(&batch).await;
        chat.wait_for_item(|item| item["sequence"] == start + 100).await;
        // Pause between batches to stay below the rate limit.
        advance(Duration::from_secs(1)).await;
    }
    bob.send_to_group("team", "reply", json!({})).await;
    bob_client.open_chat().await.send_text_ok("ann", "reply", "reply").await;
    let first = bob.messages("/messages/team?limit=1").await.remove(0);
    let read = format!("PUT /v1/conversations/{}/read", str_field(&first, "conversationId"));
    bob.ok(&read, json!({ "sequence": MESSAGES + 1 })).await;
    let last = format!("/v1/messages/{}-{MESSAGES}", str_field(&first, "conversationId"));
    let first = path_of(&first);

    // Give Ann's key backup more entries than a single command can purge.
    let key_id = "1".repeat(32);
    ann.ok("PUT /v1/users/me/key-backup", json!({ "keyId": key_id })).await;
    for prefix in ["a", "b"] {
        let entry = |number: u32| json!({ "id": format!("{prefix}{number}"), "data": "AA==" });
        let put: Vec<Value> = (0..300).map(entry).collect();
        ann.ok("PATCH /v1/users/me/key-backup/entries", json!({ "keyId": key_id, "put": put }))
            .await;
    }

    assert_rows(&cluster, is_key_backup, 601);

    let export = backend.export("ann").await;
    let mut counts = BTreeMap::new();
    for line in &export {
        *counts.entry(line["type"].as_str().expect("a type").to_owned()).or_insert(0) += 1;
    }
    let expected = json!({
        "profile": 1, "membership": 3, "message": MESSAGES + 2, "file": 2, "keyBackup": 1, "end": 1,
        "settings": 1, "device": 1, "reaction": 1,
    });
    assert_eq!(json!(counts), expected);
    let export = json!(export).to_string();
    assert!(export.contains("secret of the past") && !export.contains("stays"));

    // Ann deletes her account, and by default her messages stay.
    assert_eq!(ann.refusal_code("DELETE /v1/users/me", json!({})).await, "invalid_request");
    let guess = json!({ "password": "not her password" });
    assert_eq!(ann.refusal_code("DELETE /v1/users/me", guess).await, "wrong_credentials");
    let deleted = ann.ok("DELETE /v1/users/me", json!({ "password": PASSWORD })).await;
    assert_eq!((&deleted["state"], &deleted["displayName"]), (&json!("deleted"), &json!("")));
    assert_deletion_finishes(&backend, "ann", "keep").await;
    assert!(ann.status("GET /v1/conversations").await >= 400);
    assert_eq!(cluster.api(1).sign_in("ann", PASSWORD).await.0, 401);
    assert!(backend.call("PUT /v1/admin/users/ann", json!({})).await.0 >= 400);
    assert_eq!(
        bob.get("/v1/groups/team").await["members"],
        json!([{ "userId": "bob", "role": "owner" }])
    );
    let add = "POST /v1/groups/team/members";
    assert_eq!(bob.refusal_code(add, json!({ "members": ["ann"] })).await, "user_deleted");
    for client in [&bob_client, &cat_client] {
        let mut chat = client.open_chat().await;
        assert_eq!(
            chat.send_err(chat.message("ann", "late", "hello?")).await["code"],
            "user_deleted"
        );
    }
    assert_eq!(bob_client.history("ann").await[0]["messageText"], "secret file");
    assert_eq!(bob.status(&format!("GET {sent_file}")).await, 200);
    assert_eq!(bob.refusal_code(&format!("GET {unsent_file}"), json!({})).await, "not_found");

    // Kill all nodes as soon as the first message has been erased. The erasure must resume after
    // the restart, although nobody repeats the request.
    let erasure = async {
        backend.ok("DELETE /v1/admin/users/ann?messages=erase", json!({})).await;
        std::future::pending().await
    };
    let begun = with_timeout(async { while bob.get(&first).await["deleted"] != true {} });
    tokio::select! {
        () = erasure => {}
        () = begun => {}
    }
    // Real processes may finish the erasure before the test can interrupt it, so only check in
    // virtual time that it is still under way.
    if cluster.virtual_node(1).is_some() {
        assert_eq!(bob.get(&last).await["messageText"], "secret", "the erasure is under way");
    }
    cluster.node_ids().for_each(|node| cluster.kill(node));
    cluster.start_all().await;
    assert_deletion_finishes(&backend, "ann", "erase").await;
    for (name, length) in [("team", MESSAGES + 1), ("old", 2), ("ann", 2)] {
        let history = bob_client.history(name).await;
        assert!(history.iter().map(|it| it["sequence"].as_u64()).eq((1..=length as u64).map(Some)));
        let id = history[0]["conversationId"].as_str().expect("an id");
        let changes = bob.get(&format!("/v1/conversations/{id}/changes")).await;
        assert!(!json!([history, changes]).to_string().contains("secret"), "{name}");
    }
    assert_eq!(bob.get(&reacted).await["messageText"], "stays");
    assert_eq!(bob.get(&first).await["readBy"], json!(["bob"]));
    assert_eq!(bob.refusal_code(&format!("GET {sent_file}"), json!({})).await, "not_found");

    // A conversation keeps a *sender state* row for each device that has sent to it. Only Bob's
    // three rows must be left: one in each group, and one in his direct conversation with Ann.
    assert_rows(&cluster, is_sender_state, 3);
    cluster.stop_all().await;
    for node in cluster.node_ids() {
        let slots = proto::keys::slot_range(0, chat::SLOTS);
        let tables = cluster.open_tables(node);
        let mut rows = tables.view(KeyRange::new(slots.start, slots.end)).expect("readable");
        while let Some((key, _)) = rows.next().expect("readable") {
            assert!(!is_key_backup(&proto::keys::parse(&key).expect("a valid key")), "node {node}");
        }
    }
}

#[cluster_test]
async fn moderator_deletes_a_message_without_membership_and_may_repeat_it() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let bob = cluster.create_user(2, "bob").await.rest();
    let spam = json!({ "receiverId": "ann", "messageId": "m", "messageText": "spam" });
    let sent = bob.ok("POST /v1/messages", spam).await;
    let delete = format!("DELETE /v1/admin/messages/{}", str_field(&sent, "canonicalId"));
    assert_eq!(backend.ok(&delete, json!({})).await, backend.ok(&delete, json!({})).await);
    assert_eq!(ann.messages("/messages/bob").await[0]["deleted"], true);
}

#[cluster_test]
async fn an_ended_device_loses_its_rows_and_keeps_its_receipts() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let bob = cluster.create_user(2, "bob").await;
    ann.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["bob"] })).await;
    let first = format!("/v1/messages/{}", ann.send_to_group("team", "hello", json!({})).await);
    let tablet = bob.new_device("tablet").await;
    let mut chat = tablet.open_chat().await;
    let last = chat.send_ok(chat.group_message("team", "m", "from the tablet")).await;
    chat.confirm(&last, "read").await;
    let read_by = async || ann.get(&first).await["readBy"].take();
    holds_after(Duration::from_secs(1), "Bob has read it", async || {
        read_by().await == json!(["bob"])
    })
    .await;
    let list = bob.rest().get("/v1/conversations").await;
    assert_rows(&cluster, is_sender_state, 2);

    tablet.rest().ok("DELETE /v1/sessions/current", json!({})).await;
    advance(DEVICE_GRACE_PERIOD + CLEANUP_TIME).await;
    assert_rows(&cluster, is_sender_state, 1);
    assert_eq!(read_by().await, json!(["bob"]));
    assert_eq!(bob.rest().get("/v1/conversations").await, list);
}

#[cluster_test]
async fn erasure_reaches_the_channels_that_a_user_owns_or_reads() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let bob = cluster.create_user(1, "bob").await.rest();
    // A user whose id is literally `me` must still be reachable, although the route
    // `DELETE /v1/users/me` exists.
    backend.provision("me").await;
    let me = backend.session_for("me").await;
    let goodbye = json!({ "receiverId": "me", "messageId": "m", "messageText": "goodbye" });
    bob.ok("POST /v1/messages", goodbye).await;
    assert_eq!(bob.get("/v1/users/me").await["userId"], "me");

    let channel = |id, member| json!({ "kind": "channel", "groupId": id, "members": [member] });
    me.ok("POST /v1/groups", channel("owned", "bob")).await;
    bob.ok("POST /v1/groups", channel("followed", "me")).await;
    me.send_to_group("owned", "secret", json!({})).await;
    let deleted = backend.ok("DELETE /v1/admin/users/me?messages=erase", json!({})).await;
    assert_eq!(deleted["state"], "deleted");
    assert_deletion_finishes(&backend, "me", "erase").await;
    // Allow time for a second pass of the erasure. It finds the user's channels through the user's
    // conversation list, and a channel may be added to that list only after the first pass.
    holds_after(Duration::ZERO, "the post is erased and the user has left", async || {
        bob.messages("/messages/owned").await[0]["deleted"] == true
            && bob.get("/v1/groups/owned").await["memberCount"] == 1
            && bob.get("/v1/groups/followed").await["memberCount"] == 1
    })
    .await;
    assert!(me.status("GET /v1/conversations").await >= 400);
    assert_rows(&cluster, is_sender_state, 1);
}

#[cluster_test]
async fn a_key_that_deletes_an_account_through_the_user_route_is_audited() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    backend.provision("eve").await.ok("DELETE /v1/users/me", json!({})).await;
    let audit = cluster.operator().await.get("/v1/cluster/audit").await.to_string();
    assert!(audit.contains("delete user eve and keep"), "{audit}");
}
