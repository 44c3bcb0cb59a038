//! Blocks, muting, reports, bans, revoked invitations and group deletion. Each user talks to a
//! different node.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, cluster_test, holds_after, str_field};

/// Returns a direct message whose id is its text.
fn direct(to: &str, text: &str) -> Value {
    json!({ "receiverId": to, "messageId": text, "messageText": text })
}

#[cluster_test]
async fn a_block_stops_messages_edits_additions_and_presence() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await;
    let mut ann_chat = ann.open_chat().await;
    let ann = ann.rest();
    let bob = cluster.create_user(2, "bob").await;
    let mut bob_chat = bob.open_chat().await;
    let bob = bob.rest();
    ann.ok("PUT /v1/blocks/bob", json!({})).await;
    assert_eq!(bob_chat.request(direct("ann", "first")).await["error"]["code"], "blocked");
    ann.ok("DELETE /v1/blocks/bob", json!({})).await;
    assert_eq!(ann.get("/v1/blocks").await["blocks"], json!([]));
    let rude = bob_chat.request(direct("ann", "rude")).await;
    ann_chat.request(direct("bob", "stop")).await;
    bob_chat.watch(&["ann"]).await;
    while bob_chat.next_presence().await[0]["online"] != true {}

    ann.ok("PUT /v1/blocks/bob", json!({})).await;
    assert_eq!(bob.refusal_code("GET /v1/presence/ann", json!({})).await, "not_allowed");
    assert_eq!(ann.get("/v1/blocks").await["blocks"], json!([{ "userId": "bob" }]));
    while bob_chat.next_presence().await[0]["error"].is_null() {}
    assert_eq!(bob_chat.request(direct("ann", "more")).await["error"]["code"], "blocked");
    assert_eq!(
        bob_chat.request(direct("ann", "rude")).await["sequence"],
        1,
        "a retry is a duplicate"
    );
    let edit = format!("PATCH /v1/messages/{}", str_field(&rude, "canonicalId"));
    assert_eq!(bob.refusal_code(&edit, json!({ "messageText": "ruder" })).await, "blocked");
    assert_eq!(bob.refusal_code("POST /v1/groups", json!({ "members": ["ann"] })).await, "blocked");
    let own = bob.ok("POST /v1/groups", json!({})).await;
    let add = format!("POST /v1/groups/{}/members", str_field(&own, "groupId"));
    assert_eq!(bob.refusal_code(&add, json!({ "members": ["ann"] })).await, "blocked");
    ann.ok("DELETE /v1/blocks/bob", json!({})).await;
    bob.ok(&edit, json!({ "messageText": "ruder" })).await;
}

#[cluster_test]
async fn muting_shows_in_the_list() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let bob = cluster.create_user(2, "bob").await.rest();
    let sent = bob.ok("POST /v1/messages", direct("ann", "rude")).await;
    let conversation = str_field(&sent, "conversationId");
    for (method, muted) in [("PUT", true), ("DELETE", false)] {
        ann.ok(&format!("{method} /v1/conversations/{conversation}/mute"), json!({})).await;
        let list = ann.get("/v1/conversations").await;
        assert_eq!(list["conversations"][0]["muted"], muted);
    }
}

#[cluster_test]
async fn reports_keep_the_text() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await.via(cluster.plain_address(3));
    let ann = cluster.create_user(1, "ann").await.rest();
    let bob = cluster.create_user(2, "bob").await.rest();
    let sent = bob.ok("POST /v1/messages", direct("ann", "rude")).await;
    let message = str_field(&sent, "canonicalId");
    bob.ok(&format!("PATCH /v1/messages/{message}"), json!({ "messageText": "ruder" })).await;
    let report = json!({ "canonicalId": message, "reason": "abuse", "messageText": "forged" });
    let (conversation, _) = message.split_once('-').expect("a canonical id");
    let beyond = json!({ "canonicalId": format!("{conversation}-{}", u64::MAX), "reason": "" });
    assert_eq!(ann.refusal_code("POST /v1/reports", beyond).await, "no_such_message");
    let first = ann.ok("POST /v1/reports", report.clone()).await;
    let second = bob.ok("POST /v1/reports", report.clone()).await;
    bob.ok(&format!("DELETE /v1/messages/{message}"), json!({})).await;
    assert_eq!(ann.call("POST /v1/reports", report.clone()).await, (200, first.clone()));
    assert_eq!(ann.refusal_code("GET /v1/admin/reports", json!({})).await, "not_allowed");
    let page = backend.get("/v1/admin/reports?limit=1").await;
    let fields = ["id", "reporterId", "senderId", "reason", "messageText"];
    let stored = fields.map(|field| str_field(&page["reports"][0], field));
    assert_eq!(stored, [str_field(&first, "id"), "ann", "bob", "abuse", "ruder"]);
    let rest = format!("GET /v1/admin/reports?after={}", str_field(&page, "next"));
    let rest = backend.ok(&rest, json!({})).await;
    assert_eq!((&rest["reports"][0]["id"], &rest["next"]), (&second["id"], &Value::Null));
    backend.ok(&format!("DELETE /v1/admin/reports/{}", str_field(&first, "id")), json!({})).await;
    let page = backend.get("/v1/admin/reports").await;
    assert_eq!(page["reports"], rest["reports"]);
    assert_eq!(ann.refusal_code("POST /v1/reports", report).await, "message_deleted");
}

#[cluster_test]
async fn departures_and_bans_hold() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await.via(cluster.plain_address(3));
    let ann = cluster.create_user(1, "ann").await.rest();
    let bob = cluster.create_user(2, "bob").await.rest();
    let backend_as_ann = backend.as_user("ann");
    let add = "POST /v1/groups/club/members";
    let only_bob = json!({ "members": ["bob"] });
    backend_as_ann.ok("POST /v1/groups", json!({ "groupId": "club", "members": ["bob"] })).await;
    let invitation = ann.ok("POST /v1/groups/club/invitations", json!({})).await;
    bob.ok("DELETE /v1/groups/club/members/bob", json!({})).await;
    assert_eq!(ann.refusal_code(add, only_bob.clone()).await, "left_group");
    ann.ok(&format!("DELETE /v1/invitations/{}", str_field(&invitation, "token")), json!({})).await;
    assert_eq!(bob.refusal_code("POST /v1/invitations", invitation).await, "invitation_revoked");
    backend_as_ann.ok(add, only_bob.clone()).await;

    ann.ok("PUT /v1/groups/club/bans/bob", json!({})).await;
    assert_eq!(bob.refusal_code("GET /v1/groups/club", json!({})).await, "not_a_member");
    let bans = ann.get("/v1/groups/club/bans").await;
    assert_eq!(bans, json!({ "bans": [{ "userId": "bob" }], "next": null }));
    assert_eq!(ann.get("/v1/groups/club/bans?after=bob").await["bans"], json!([]));
    let invitation = ann.ok("POST /v1/groups/club/invitations", json!({})).await;
    assert_eq!(bob.refusal_code("POST /v1/invitations", invitation.clone()).await, "banned");
    assert_eq!(backend_as_ann.refusal_code(add, only_bob).await, "banned");
    ann.ok("DELETE /v1/groups/club/bans/bob", json!({})).await;
    bob.ok("POST /v1/invitations", invitation).await;
}

#[cluster_test]
async fn suspended_inviter_admits_nobody() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await.via(cluster.plain_address(3));
    let ann = cluster.create_user(1, "ann").await.rest();
    let bob = cluster.create_user(2, "bob").await.rest();
    ann.ok("POST /v1/groups", json!({ "groupId": "club", "members": ["bob"] })).await;
    let invitation = ann.ok("POST /v1/groups/club/invitations", json!({})).await;
    backend.ok("PUT /v1/admin/users/ann/suspension", json!({})).await;
    bob.ok("POST /v1/invitations", invitation.clone()).await;
    bob.ok("DELETE /v1/groups/club/members/bob", json!({})).await;
    let refused = bob.refusal_code("POST /v1/invitations", invitation.clone()).await;
    assert_eq!(refused, "inviter_not_allowed");
    backend.ok("DELETE /v1/admin/users/ann/suspension", json!({})).await;
    bob.ok("POST /v1/invitations", invitation).await;
    holds_after(Duration::from_secs(1), "Ann has access again", async || {
        ann.status("GET /v1/groups/club").await == 200
    })
    .await;
}

#[cluster_test]
async fn deleted_group_is_gone() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let bob = cluster.create_user(2, "bob").await;
    let mut bob_chat = bob.open_chat().await;
    let bob = bob.rest();
    ann.ok("POST /v1/groups", json!({ "groupId": "club", "members": ["bob"] })).await;
    let sent = bob_chat.request(bob_chat.group_message("club", "hello", "hello")).await;
    assert_eq!(bob.refusal_code("DELETE /v1/groups/club", json!({})).await, "not_allowed");
    ann.ok("DELETE /v1/groups/club", json!({})).await;
    assert_eq!(
        bob_chat.request(bob_chat.group_message("club", "anyone", "anyone")).await["error"]["code"],
        "no_such_conversation"
    );
    let message = format!("GET /v1/messages/{}", str_field(&sent, "canonicalId"));
    for request in
        ["GET /v1/groups/club", "GET /messages/club", "GET /v1/groups/club/bans", &message]
    {
        assert_eq!(ann.refusal_code(request, json!({})).await, "no_such_conversation", "{request}");
    }
    let list = bob.get("/v1/conversations").await;
    assert!(!list.to_string().contains("club"), "{list}");
}
