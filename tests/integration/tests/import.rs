//! Imports of users, groups and messages, and what the imported history looks like.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, RestClient, cluster_test, holds_after, payload_items};

fn user(id: &str) -> Value {
    json!({ "type": "user", "userId": id, "displayName": id.to_uppercase() })
}

/// A message to the group `team`, `second` seconds into 2015.
fn message(sender: &str, id: &str, second: u64) -> Value {
    let timestamp = proto::time::rfc3339(chat::Timestamp(1_420_070_400_000 + second * 1000));
    json!({ "type": "message", "senderId": sender, "groupId": "team", "messageId": id, "timestamp": timestamp, "messageText": format!("text {id}") })
}

fn with(mut line: Value, fields: Value) -> Value {
    fields
        .as_object()
        .expect("an object")
        .iter()
        .for_each(|(name, value)| line[name] = value.clone());
    line
}

fn team(kind: &str) -> Vec<Value> {
    let group = json!({ "type": "group", "groupId": "team", "name": "Team", "members": ["bob", "ann"], "kind": kind });
    vec![user("ann"), user("bob"), user("guest"), group]
}

async fn import(backend: &RestClient, lines: &[Value]) -> (u16, Value) {
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let response = backend.send("POST /v1/admin/import", &[], lines.as_bytes()).await;
    (response.status, response.json())
}

#[cluster_test]
async fn bad_line_is_named_and_only_those_before_it_are_stored() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    assert_eq!(
        import(&backend, &team("group")).await,
        (200, json!({ "users": 3, "groups": 1, "messages": 0, "skipped": 0 }))
    );
    let direct =
        |id: &str| with(message("ann", id, 1), json!({ "groupId": null, "receiverId": "bob" }));
    let bad_fields = [
        ("timestamp", json!("2014-01-01T00:00:00Z")),
        ("timestamp", json!("2999-01-01T00:00:00Z")),
        ("timestamp", json!("yesterday")),
        ("senderId", json!("nobody")),
        ("groupId", json!("nowhere")),
        ("replyTo", json!("later")),
        ("messageId", json!("0")),
        ("messageText", json!(7)),
        ("custom", json!([])),
        ("type", json!("file")),
    ];
    for (round, (field, value)) in (0..).zip(&bad_fields) {
        let bad = with(message("ann", "bad", 99), json!({ *field: value }));
        let (status, problem) =
            import(&backend, &[message("ann", &round.to_string(), round), bad, direct("after")])
                .await;
        assert_eq!(
            (status, &problem["line"], &problem["field"]),
            (422, &json!(2), &json!(field)),
            "{problem}"
        );
    }
    assert_eq!(
        payload_items(&backend.as_user("bob").get("/messages/team").await).len(),
        bad_fields.len()
    );
    assert!(payload_items(&backend.as_user("bob").get("/messages/ann").await).is_empty());

    assert_eq!(import(&backend, &[direct("old")]).await.0, 200);
    backend
        .as_user("ann")
        .ok(
            "POST /v1/messages",
            json!({ "receiverId": "bob", "messageId": "live", "messageText": "new" }),
        )
        .await;
    assert_eq!(import(&backend, &[direct("old"), direct("late")]).await.1["line"], 2);
    assert_eq!(
        backend.as_user("bob").get("/v1/unread").await,
        json!({ "messages": 1, "conversations": 1 })
    );
    backend.as_user("guest").ok("POST /v1/groups", json!({ "groupId": "squatted" })).await;
    let group = json!({ "type": "group", "groupId": "squatted", "name": "S", "members": ["ann"] });
    assert_eq!(
        import(&backend, &[group]).await.1["field"],
        "groupId",
        "a stranger gets no history"
    );
}

#[cluster_test]
async fn export_and_erasure_reach_a_sender_who_is_no_member_and_nothing_is_revived() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let cursor = backend.get("/v1/admin/events").await["cursor"].take();
    let cursor = cursor.as_str().expect("a cursor");
    let mut lines = team("channel");
    lines.extend([message("guest", "g", 1), message("ann", "a", 2), message("bob", "b", 3)]);
    assert_eq!(import(&backend, &lines).await.1["messages"], 3);
    let feed = backend.get(&format!("/v1/admin/events?cursor={cursor}")).await;
    let events = feed["events"].as_array().expect("a list");
    assert!(events.iter().all(|event| event["type"] != "message.created"));
    assert_eq!(payload_items(&backend.as_user("ann").get("/v1/search?q=text").await).len(), 3);
    let export = backend.send("GET /v1/admin/users/guest/export", &[], b"").await;
    let mut exported = serde_json::Deserializer::from_slice(&export.body).into_iter::<Value>();
    assert!(exported.any(|line| line.expect("JSON")["messageText"] == "text g"));

    backend.ok("DELETE /v1/admin/users/guest?messages=erase", json!({})).await;
    let texts = async || {
        payload_items(&backend.as_user("ann").get("/messages/team").await)
            .into_iter()
            .map(|mut it| it["messageText"].take())
            .collect::<Vec<_>>()
    };
    holds_after(Duration::from_secs(5), "the guest's message is erased", async || {
        texts().await[0] == ""
    })
    .await;
    let own = payload_items(&backend.as_user("ann").get("/messages/team").await).remove(1);
    backend
        .as_user("ann")
        .ok(
            &format!("DELETE /v1/messages/{}", own["canonicalId"].as_str().expect("an id")),
            json!({}),
        )
        .await;
    assert_eq!(import(&backend, &lines).await.1["skipped"], lines.len());
    assert_eq!(texts().await, ["", "", "text b"]);
    assert_eq!(import(&backend, &[message("guest", "new", 4)]).await.1["field"], "senderId");
}

#[cluster_test]
async fn ids_that_somebody_took_before_the_import_get_no_history() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    for name in ["ann", "bob"] {
        backend.ok(&format!("PUT /v1/admin/users/{name}"), json!({})).await;
    }
    let session = backend.ok("POST /v1/admin/users/ann/sessions", json!({})).await;
    let ann = backend.with_token(session["accessToken"].as_str().expect("a token"));
    for kind in ["group", "channel"] {
        let body = json!({ "groupId": format!("ann-{kind}"), "kind": kind });
        assert_eq!(ann.call("POST /v1/groups", body).await.0, 201);
    }
    cluster.create_user(1, "squatter").await;
    // Like a group of 0.1, this one has no recorded origin.
    backend
        .as_user("ann")
        .ok("POST /v1/groups", json!({ "groupId": "old", "members": ["bob"] }))
        .await;
    for id in ["solo", "left"] {
        backend.as_user("ann").ok("POST /v1/groups", json!({ "groupId": id })).await;
    }
    backend.as_user("ann").ok("DELETE /v1/groups/left/members/ann", json!(null)).await;
    let closed = json!({ "open_registration": false });
    cluster.operator().await.ok("PATCH /v1/cluster/settings", closed).await;

    let group = |id: &str, members: &[&str]| json!({ "type": "group", "groupId": id, "name": "G", "members": members });
    let from_bob = |fields| with(message("bob", "1", 1), fields);
    let refused = [
        (group("ann-group", &["bob", "ann"]), "groupId"),
        (group("ann-group", &["ann"]), "groupId"),
        (with(group("ann-channel", &["ann"]), json!({ "kind": "channel" })), "groupId"),
        (group("old", &["bob", "ann"]), "groupId"),
        (group("solo", &["ann", "bob"]), "groupId"),
        (group("left", &["bob"]), "groupId"),
        (group("squatter", &["bob"]), "groupId"),
        (group("team", &["bob", "squatter"]), "members"),
        (user("squatter"), "userId"),
        (user("ann-group"), "userId"),
        (from_bob(json!({ "groupId": "ann-group" })), "groupId"),
        (from_bob(json!({ "groupId": "ann-channel" })), "groupId"),
        (from_bob(json!({ "groupId": null, "receiverId": "squatter" })), "receiverId"),
        (with(message("squatter", "1", 1), json!({ "groupId": "old" })), "senderId"),
    ];
    for (line, field) in refused {
        assert_eq!(import(&backend, std::slice::from_ref(&line)).await.1["field"], field, "{line}");
    }

    let lines = [group("old", &["ann", "bob"]), group("team", &["bob"])];
    assert_eq!(import(&backend, &lines).await.1["groups"], 1);
    backend.ok("POST /v1/admin/groups/team/members", json!({ "members": ["ann"] })).await;
    assert_eq!(import(&backend, &lines).await.1["skipped"], 2, "an imported group may change");
}
