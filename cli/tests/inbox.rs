//! The inbox on the shipped defaults: unread counts, threads, flags, edits of custom data, and what a
//! push notification says.

use serde_json::{Value, json};

use crate::api::{BackendClient, start_cluster_with, start_default_cluster};
use crate::defaults::RecordingServer;
use crate::synod::{TestHome, eventually};

#[test]
fn unread_total_counts_news_in_unmuted_conversations_and_flags_are_per_user() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::with_users(&cluster, api, &["ann", "bob"]);
    for (id, kind) in [("news", "channel"), ("team", "group")] {
        backend.ok(
            Some("ann"),
            "POST /v1/groups",
            json!({ "groupId": id, "kind": kind, "history": "all" }),
        );
        (0..3).for_each(|old| drop(backend.send("ann", id, &format!("old {old}"), json!({}))));
        backend.ok(
            None,
            &format!("POST /v1/admin/groups/{id}/members"),
            json!({ "members": ["bob"] }),
        );
        backend.send("ann", id, "new", json!({}));
    }
    let unread = || backend.ok(Some("bob"), "GET /v1/unread", json!({}));
    assert_eq!(unread(), json!({ "messages": 2, "conversations": 2 }));
    let newest = |user| {
        backend.ok(Some(user), "GET /v1/conversations", json!({}))["conversations"][0].take()
    };
    let path =
        format!("/v1/conversations/{}", newest("bob")["conversationId"].as_str().expect("an id"));
    assert_eq!(newest("bob")["read"], 3, "what preceded the join counts as read");
    let flags = |user| ["pinned", "archived"].map(|flag| newest(user)[flag] == true);
    for flag in ["pin", "archive", "mute"] {
        backend.ok(Some("bob"), &format!("PUT {path}/{flag}"), json!({}));
    }
    assert_eq!((flags("bob"), flags("ann")), ([true, true], [false, false]));
    assert_eq!(unread(), json!({ "messages": 1, "conversations": 1 }));
    backend.ok(Some("bob"), &format!("DELETE {path}/archive"), json!({}));
    assert_eq!(flags("bob"), [true, false]);
}

#[test]
fn thread_is_listed_with_its_count_and_an_edit_changes_what_it_names() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::with_users(&cluster, api, &["ann", "bob", "eve"]);
    backend.ok(Some("ann"), "POST /v1/groups", json!({ "groupId": "team", "members": ["bob"] }));
    let root = backend.send("ann", "team", "root", json!({ "custom": { "votes": 0 } }));
    backend.send("bob", "team", "aside", json!({}));
    let replies = ["one", "two", "three"]
        .map(|text| backend.send("bob", "team", text, json!({ "threadId": root })));
    assert_eq!(backend.messages("ann", "/messages/team")[0]["replyCount"], 3);
    backend.ok(Some("bob"), &format!("DELETE /v1/messages/{}", replies[1]), json!({}));
    let page =
        backend.ok(Some("ann"), &format!("GET /v1/messages/{root}/replies?limit=2"), json!({}));
    assert_eq!(
        (&page["messages"][0]["payload"][0]["replyCount"], &page["next_after_id"]),
        (&json!(2), &json!(replies[0]))
    );
    let rest =
        backend.messages("ann", &format!("/v1/messages/{root}/replies?after_id={}", replies[0]));
    assert_eq!(Vec::from_iter(rest.iter().map(|it| &it["messageText"])), ["three"]);

    let edit = |body: Value| backend.call(Some("ann"), &format!("PATCH /v1/messages/{root}"), body);
    let shown = || {
        let message = backend.messages("bob", "/messages/team").remove(0);
        json!([
            message["messageText"],
            message["custom"],
            message["mentions"],
            message["replyCount"]
        ])
    };
    assert_eq!(
        edit(json!({ "custom": { "votes": 1 }, "mentions": ["bob", "eve"], "changeId": "c" })).0,
        200
    );
    assert_eq!(edit(json!({ "custom": { "votes": 2 }, "changeId": "c" })).0, 409);
    assert_eq!(edit(json!({ "messageText": "edited" })).0, 200);
    assert_eq!(shown(), json!(["edited", { "votes": 1 }, ["bob"], 2]));
    assert_eq!(edit(json!({ "custom": null })).0, 200);
    assert_eq!(shown(), json!(["edited", null, ["bob"], 2]));
    for (body, field) in
        [(json!({ "messageText": "x", "replyTo": root }), "replyTo"), (json!({}), "messageText")]
    {
        let (status, problem) = edit(body);
        assert_eq!((status, &problem["field"]), (400, &json!(field)));
    }
    backend.ok(Some("ann"), &format!("DELETE /v1/messages/{root}"), json!({}));
    let trail = backend.ok(Some("bob"), &format!("GET /v1/messages/{root}"), json!({})).to_string();
    assert!(!trail.contains("votes") && !trail.contains("mentions"), "{trail}");

    backend.ok(Some("ann"), "POST /v1/groups/team/members", json!({ "members": ["eve"] }));
    let thread = format!("/v1/messages/{root}/replies?limit=1");
    assert_eq!(backend.call(Some("eve"), &format!("GET {thread}"), json!({})).0, 404);
    backend.send("bob", "team", "after the join", json!({ "threadId": root }));
    assert_eq!(backend.messages("eve", &thread)[0]["messageText"], "after the join");
}

#[test]
fn push_has_content_only_by_a_setting_and_never_for_a_deleted_message() {
    let home = TestHome::new();
    let (cluster, [api]) =
        start_cluster_with(&home, "[push]\nallow_plain = true\nallow_private = true\n");
    let backend = BackendClient::with_users(&cluster, api, &["ann", "bob"]);
    let receiver = backend.runtime.block_on(RecordingServer::start());
    let session = backend.ok(None, "POST /v1/admin/users/bob/sessions", json!({}));
    let registration =
        json!({ "kind": "webhook", "url": format!("http://{}/bob", receiver.address) });
    let token = session["accessToken"].as_str().expect("a token");
    assert_eq!(backend.runtime.block_on(api.call("POST /v1/push", token, registration)).0, 201);
    for id in ["one", "two"] {
        backend.ok(
            Some("ann"),
            "POST /v1/groups",
            json!({ "groupId": id, "name": id, "members": ["bob"] }),
        );
    }
    let push = |number: usize| {
        eventually("a push arrives", || receiver.count("/bob") > number);
        proto::json::from_slice::<Value>(&receiver.bodies("/bob")[number]).expect("JSON")
    };
    backend.send("ann", "one", "secret", json!({}));
    assert!(push(0)["unread"] == 1 && !push(0).to_string().contains("ann"), "{}", push(0));

    cluster.run_ok(&["settings", "set", "push_content=true"]);
    // A suspended user gets no push, so the deletion always comes first.
    backend.ok(None, "PUT /v1/admin/users/bob/suspension", json!({}));
    let deleted = backend.send("ann", "one", "oops", json!({}));
    backend.ok(Some("ann"), &format!("DELETE /v1/messages/{deleted}"), json!({}));
    backend.send("ann", "two", &"é".repeat(141), json!({ "messageId": "long" }));
    backend.ok(None, "DELETE /v1/admin/users/bob/suspension", json!({}));
    let fields =
        ["senderName", "groupName", "preview", "unread", "badge"].map(|name| push(1)[name].take());
    assert_eq!(json!(fields), json!(["ANN", "two", "é".repeat(140) + "…", 1, 2]));
    backend.send("ann", "two", "last", json!({}));
    assert_eq!(push(2)["preview"], "last");
}
