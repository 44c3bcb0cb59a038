//! Imports of users, groups and messages, and what the imported history looks like.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, RestClient, cluster_test, holds_after, payload_items};

fn user(id: &str) -> Value {
    json!({ "type": "user", "userId": id, "displayName": id.to_uppercase() })
}

/// Returns a message to the group `team`, dated `second` seconds after the start of 2015.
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

/// Imports `lines`, and returns the counts that are not zero.
async fn counts(backend: &RestClient, lines: &[Value]) -> Value {
    let (status, mut counts) = import(backend, lines).await;
    assert_eq!(status, 200, "{counts}");
    counts.as_object_mut().expect("an object").retain(|_, count| *count != 0);
    counts
}

fn members(fields: Value) -> Value {
    with(json!({ "type": "members", "groupId": "team" }), fields)
}

#[cluster_test]
async fn bad_line_is_named_and_only_those_before_it_are_stored() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    assert_eq!(counts(&backend, &team("group")).await, json!({ "users": 3, "groups": 1 }));
    let direct =
        |id: &str| with(message("ann", id, 1), json!({ "groupId": null, "receiverId": "bob" }));
    let bad_fields = [
        ("timestamp", json!("2014-01-01T00:00:00Z")),
        ("timestamp", json!("2999-01-01T00:00:00Z")),
        ("timestamp", json!("yesterday")),
        ("senderId", json!("nobody")),
        ("groupId", json!("nowhere")),
        ("replyTo", json!("later")),
        ("threadId", json!("later")),
        ("mentions", json!(["nobody"])),
        ("reactions", json!([{ "userId": "nobody", "reaction": "+" }])),
        ("reactions", json!([{ "userId": "ann", "reaction": "" }])),
        ("attachmentURI", json!(["/asset/30313233343536373839616263646566"])),
        ("edited", json!(true)),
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
    // This group has no record of who chose its id (its origin), like the groups that version 0.1
    // created.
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
    let changed = counts(&backend, &lines).await["changedLines"][1].take();
    assert_eq!(changed, json!({ "line": 2, "field": "members" }), "it may change");
}

#[cluster_test]
async fn files_threads_mentions_and_reactions_are_kept_and_can_be_erased() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    counts(&backend, &team("channel")).await;
    let headers = [
        ("Content-Type", "text/plain"),
        ("Content-Disposition", "attachment; filename=minutes.txt"),
    ];
    let upload = backend.as_user("ann").send("POST /asset", &headers, b"notes").await;
    assert_eq!(upload.status, 201, "{}", upload.json());
    let uri = upload.json()["uri"].take();
    let content = json!({
        "attachmentURI": [uri, "https://files.example/plan.pdf"],
        "mentions": ["guest"],
        "reactions": [{ "userId": "bob", "reaction": "🎉" }, { "userId": "guest", "reaction": "👍" }],
    });
    let stolen = with(message("bob", "root", 1), content.clone());
    assert_eq!(import(&backend, &[stolen]).await.1["field"], "attachmentURI");
    let lines = [
        with(message("ann", "root", 1), content.clone()),
        with(message("bob", "reply", 2), json!({ "threadId": "root" })),
        with(message("ann", "nested", 3), json!({ "threadId": "reply" })),
    ];
    assert_eq!(counts(&backend, &lines).await, json!({ "messages": 3 }));
    assert_eq!(counts(&backend, &lines).await, json!({ "skipped": 3 }));

    let bob = backend.as_user("bob");
    let stored = payload_items(&bob.get("/messages/team").await);
    assert_eq!(with(stored[0].clone(), content), stored[0]);
    assert_eq!(
        (&stored[2]["threadId"], &stored[2]["replyTo"]),
        (&stored[0]["canonicalId"], &Value::Null)
    );
    let download = bob.send(&format!("GET {}", uri.as_str().expect("a URI")), &[], b"").await;
    assert_eq!(&download.body[..], b"notes");
    assert_eq!(payload_items(&bob.get("/v1/search?q=minutes").await).len(), 1);

    backend.ok("DELETE /v1/admin/users/guest?messages=erase", json!({})).await;
    let only_bob = async || {
        payload_items(&bob.get("/messages/team").await)[0]["reactions"]
            == json!([{ "userId": "bob", "reaction": "🎉" }])
    };
    holds_after(Duration::from_secs(5), "the guest's reaction is erased", only_bob).await;
    assert_eq!(counts(&backend, &lines).await["changed"], 1);
    assert!(only_bob().await, "nothing is revived");
}

#[cluster_test]
async fn later_export_follows_a_rehearsal() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let mut lines = team("group");
    lines.push(message("ann", "edited", 1));
    counts(&backend, &lines).await;
    lines[1]["state"] = json!("suspended");
    lines[4]["messageText"] = json!("other words");
    lines.push(message("ann", "new", 2));
    let changed = json!([{ "line": 5, "field": "messageText" }]);
    assert_eq!(
        counts(&backend, &lines).await,
        json!({ "messages": 1, "suspended": 1, "skipped": 3, "changed": 1, "changedLines": changed })
    );
    let ann = backend.as_user("ann");
    assert_eq!(ann.get("/v1/groups/team").await["role"], "owner", "bob is suspended");
    assert_eq!(payload_items(&ann.get("/messages/team").await)[0]["messageText"], "text edited");
    counts(&backend, &[user("bob"), with(lines[3].clone(), json!({ "groupId": "new" }))]).await;
    assert_eq!(backend.get("/v1/admin/users/bob").await["state"], "suspended");
    assert_eq!(ann.get("/v1/groups/new").await["role"], "owner");

    backend.ok("DELETE /v1/admin/groups/team", json!({})).await;
    assert_eq!(import(&backend, &lines).await.1["field"], "groupId");
    assert_eq!(counts(&backend, &lines[5..]).await["changed"], 1);
}

#[cluster_test]
async fn members_lines_fill_a_channel_in_which_members_post() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let mut lines = team("channel");
    lines[3]["posting"] = json!("members");
    lines.push(members(json!({ "add": ["guest"], "remove": ["bob"], "protect": true })));
    assert_eq!(
        counts(&backend, &lines).await,
        json!({ "users": 3, "groups": 1, "added": 1, "removed": 1 })
    );
    assert_eq!(counts(&backend, &lines).await, json!({ "skipped": 5 }));
    let group = backend.as_user("ann").get("/v1/groups/team").await;
    assert_eq!((&group["role"], &group["posting"]), (&json!("owner"), &json!("members")));
    let readmission = members(json!({ "add": ["bob"], "protect": true }));
    assert_eq!(import(&backend, &[readmission]).await.1["field"], "protect");

    let post = json!({ "groupId": "team", "messageId": "live", "messageText": "hello" });
    backend.as_user("guest").ok("POST /v1/messages", post.clone()).await;
    assert_eq!(
        backend.as_user("bob").refused("POST /v1/messages", post).await["code"],
        "not_a_member"
    );
    let removal = members(json!({ "remove": ["guest"], "protect": true }));
    assert_eq!(import(&backend, &[removal]).await.1["field"], "protect");
    counts(&backend, &[members(json!({ "add": ["bob"], "remove": ["ann", "guest"] }))]).await;
    assert_eq!(backend.as_user("bob").get("/v1/groups/team").await["role"], "owner");
}
