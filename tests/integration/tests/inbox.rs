//! Tests of the inbox: unread counts, threads, flags, edits of custom data, and the content of push
//! notifications.

use serde_json::{Value, json};
use tests::{Cluster, MockServer, RestClient, cluster_test};

#[cluster_test]
async fn unread_total_counts_news_in_unmuted_conversations_and_flags_are_per_user() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = backend.provision("ann").await;
    let bob = backend.provision("bob").await;
    for (id, kind) in [("news", "channel"), ("team", "group")] {
        ann.ok("POST /v1/groups", json!({ "groupId": id, "kind": kind, "history": "all" })).await;
        for old in 0..3 {
            ann.send_to_group(id, &format!("old {old}"), json!({})).await;
        }
        backend
            .ok(&format!("POST /v1/admin/groups/{id}/members"), json!({ "members": ["bob"] }))
            .await;
        ann.send_to_group(id, "new", json!({})).await;
    }
    let unread = async || bob.get("/v1/unread").await;
    assert_eq!(unread().await, json!({ "messages": 2, "conversations": 2 }));
    let newest =
        async |user: &RestClient| user.get("/v1/conversations").await["conversations"][0].take();
    let path = format!(
        "/v1/conversations/{}",
        newest(&bob).await["conversationId"].as_str().expect("an id")
    );
    assert_eq!(newest(&bob).await["read"], 3, "what preceded the join counts as read");
    let flags = async |user| {
        let entry = newest(user).await;
        ["pinned", "archived"].map(|flag| entry[flag] == true)
    };
    for flag in ["pin", "archive", "mute"] {
        bob.ok(&format!("PUT {path}/{flag}"), json!({})).await;
    }
    assert_eq!((flags(&bob).await, flags(&ann).await), ([true, true], [false, false]));
    assert_eq!(unread().await, json!({ "messages": 1, "conversations": 1 }));
    bob.ok(&format!("DELETE {path}/archive"), json!({})).await;
    assert_eq!(flags(&bob).await, [true, false]);
}

#[cluster_test]
async fn thread_is_listed_with_its_count_and_an_edit_changes_what_it_names() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = backend.provision("ann").await;
    let bob = backend.provision("bob").await;
    let eve = backend.provision("eve").await;
    ann.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["bob"] })).await;
    let root = ann.send_to_group("team", "root", json!({ "custom": { "votes": 0 } })).await;
    bob.send_to_group("team", "aside", json!({})).await;
    let mut replies = Vec::new();
    for text in ["one", "two", "three"] {
        replies.push(bob.send_to_group("team", text, json!({ "threadId": root })).await);
    }
    assert_eq!(ann.messages("/messages/team").await[0]["replyCount"], 3);
    bob.ok(&format!("DELETE /v1/messages/{}", replies[1]), json!({})).await;
    let page = ann.get(&format!("/v1/messages/{root}/replies?limit=2")).await;
    assert_eq!(
        (&page["messages"][0]["payload"][0]["replyCount"], &page["next_after_id"]),
        (&json!(2), &json!(replies[0]))
    );
    let rest = ann.messages(&format!("/v1/messages/{root}/replies?after_id={}", replies[0])).await;
    assert_eq!(Vec::from_iter(rest.iter().map(|it| &it["messageText"])), ["three"]);

    let nested = bob.send_to_group("team", "nested", json!({ "threadId": replies[2] })).await;
    let rest = ann.messages(&format!("/v1/messages/{root}/replies?after_id={}", replies[2])).await;
    assert_eq!(json!([rest[0]["canonicalId"], rest[0]["threadId"]]), json!([nested, root]));
    bob.ok(&format!("DELETE /v1/messages/{nested}"), json!({})).await;

    let edit = async |body: Value| ann.call(&format!("PATCH /v1/messages/{root}"), body).await;
    let shown = async || {
        let message = bob.messages("/messages/team").await.remove(0);
        json!([
            message["messageText"],
            message["custom"],
            message["mentions"],
            message["replyCount"]
        ])
    };
    assert_eq!(
        edit(json!({ "custom": { "votes": 1 }, "mentions": ["bob", "eve"], "changeId": "c" }))
            .await
            .0,
        200
    );
    assert_eq!(edit(json!({ "custom": { "votes": 2 }, "changeId": "c" })).await.0, 409);
    assert_eq!(edit(json!({ "messageText": "edited" })).await.0, 200);
    assert_eq!(shown().await, json!(["edited", { "votes": 1 }, ["bob"], 2]));
    assert_eq!(edit(json!({ "custom": null })).await.0, 200);
    assert_eq!(shown().await, json!(["edited", null, ["bob"], 2]));
    for (body, field) in
        [(json!({ "messageText": "x", "replyTo": root }), "replyTo"), (json!({}), "messageText")]
    {
        let (status, problem) = edit(body).await;
        assert_eq!((status, &problem["field"]), (400, &json!(field)));
    }
    ann.ok(&format!("DELETE /v1/messages/{root}"), json!({})).await;
    let trail = bob.get(&format!("/v1/messages/{root}")).await.to_string();
    assert!(!trail.contains("votes") && !trail.contains("mentions"), "{trail}");

    ann.ok("POST /v1/groups/team/members", json!({ "members": ["eve"] })).await;
    let thread = format!("/v1/messages/{root}/replies?limit=1");
    assert_eq!(eve.status(&format!("GET {thread}")).await, 404);
    bob.send_to_group("team", "after the join", json!({ "threadId": root })).await;
    assert_eq!(eve.messages(&thread).await[0]["messageText"], "after the join");
}

#[cluster_test]
async fn push_has_content_only_by_a_setting_and_never_for_a_deleted_message() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = backend.provision("ann").await;
    backend.provision("bob").await;
    let mut receiver = MockServer::start().await;
    let registration = json!({ "kind": "webhook", "url": receiver.url("/bob") });
    assert_eq!(backend.session_for("bob").await.call("POST /v1/push", registration).await.0, 201);
    for id in ["one", "two"] {
        ann.ok("POST /v1/groups", json!({ "groupId": id, "name": id, "members": ["bob"] })).await;
    }
    ann.send_to_group("one", "secret", json!({})).await;
    let push = receiver.next_request().await.json();
    assert!(push["unread"] == 1 && !push.to_string().contains("ann"), "{push}");

    cluster.change_setting("push_content", json!(true)).await;
    // A suspended user gets no push. Suspending Bob therefore ensures that the message is deleted
    // before a push for it can be sent.
    backend.ok("PUT /v1/admin/users/bob/suspension", json!({})).await;
    let deleted = ann.send_to_group("one", "oops", json!({})).await;
    ann.ok(&format!("DELETE /v1/messages/{deleted}"), json!({})).await;
    ann.send_to_group("two", &"é".repeat(141), json!({ "messageId": "long" })).await;
    backend.ok("DELETE /v1/admin/users/bob/suspension", json!({})).await;
    let push = receiver.next_request().await.json();
    let fields = ["senderName", "groupName", "preview", "unread", "badge"].map(|name| &push[name]);
    assert_eq!(json!(fields), json!(["ANN", "two", "é".repeat(140) + "…", 1, 2]));
    ann.send_to_group("two", "last", json!({})).await;
    assert_eq!(receiver.next_request().await.json()["preview"], "last");
}
