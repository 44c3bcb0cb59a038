//! Imports on the shipped defaults: `synod import`, and what the imported history looks like.

use serde_json::{Value, json};

use crate::api::{BackendClient, start_default_cluster};
use crate::synod::{TestHome, eventually};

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

fn ndjson(lines: &[Value]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn team(kind: &str) -> Vec<Value> {
    let group = json!({ "type": "group", "groupId": "team", "name": "Team", "members": ["bob", "ann"], "kind": kind });
    vec![user("ann"), user("bob"), user("guest"), group]
}

impl BackendClient {
    fn import(&self, lines: &[Value]) -> (u16, Value) {
        self.call_raw(None, "POST /v1/admin/import", &ndjson(lines))
    }
}

#[test]
fn import_survives_the_death_of_a_node_and_stores_nothing_twice() {
    const MESSAGES: u64 = 5000;
    let home = TestHome::new();
    let (mut cluster, [api, ..]) = start_default_cluster::<3>(&home);
    cluster.wait_for_voters(3);
    let backend = BackendClient::new(&cluster, api);
    let mut lines = team("group");
    lines.extend((1..=MESSAGES).map(|number| {
        let line =
            message(["ann", "bob", "guest"][number as usize % 3], &number.to_string(), number);
        with(line, json!({ "replyTo": (number % 1000 == 0).then_some("1") }))
    }));
    let file = home.dir.path().join("history.jsonl");
    std::fs::write(&file, ndjson(&lines)).expect("writable");
    let args = ["import", file.to_str().expect("UTF-8")];
    // As if an earlier run had been interrupted; and the next one begins with an election.
    eventually("the first lines are imported", || {
        backend.import(&lines[..1504]).1["skipped"] == 1504
    });
    cluster.kill(2);
    let resumed = cluster.run_ok(&args);
    assert_eq!(
        resumed["messages"].as_u64().zip(resumed["skipped"].as_u64()).map(|(a, b)| a + b),
        Some(MESSAGES + 4)
    );
    let again = cluster.run_ok(&args);
    assert_eq!((&again["messages"], &again["skipped"]), (&json!(0), &json!(MESSAGES + 4)));

    let listed =
        backend.ok(Some("ann"), "GET /v1/conversations", json!({}))["conversations"][0].take();
    assert_eq!((&listed["lastSequence"], &listed["unread"]), (&json!(MESSAGES), &json!(0)));
    let first = backend.messages("ann", "/messages/team?limit=2");
    assert_eq!(
        (&first[0]["serverTimestamp"], &first[0]["replyCount"]),
        (&json!("2015-01-01T00:00:01.000Z"), &json!(5))
    );
    assert_eq!((&first[1]["senderId"], &first[1]["read"]), (&json!("guest"), &json!(true)));
    assert_eq!(listed["lastMessage"]["replyTo"], first[0]["canonicalId"]);
    assert_eq!(
        backend.ok(None, "GET /v1/admin/groups/team", json!({}))["members"][1],
        json!({ "userId": "bob", "role": "owner" })
    );
}

#[test]
fn bad_line_is_named_and_only_those_before_it_are_stored() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::new(&cluster, api);
    assert_eq!(
        backend.import(&team("group")),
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
            backend.import(&[message("ann", &round.to_string(), round), bad, direct("after")]);
        assert_eq!(
            (status, &problem["line"], &problem["field"]),
            (422, &json!(2), &json!(field)),
            "{problem}"
        );
    }
    assert_eq!(backend.messages("bob", "/messages/team").len(), bad_fields.len());
    assert!(backend.messages("bob", "/messages/ann").is_empty());

    assert_eq!(backend.import(&[direct("old")]).0, 200);
    backend.ok(
        Some("ann"),
        "POST /v1/messages",
        json!({ "receiverId": "bob", "messageId": "live", "messageText": "new" }),
    );
    assert_eq!(backend.import(&[direct("old"), direct("late")]).1["line"], 2);
    assert_eq!(
        backend.ok(Some("bob"), "GET /v1/unread", json!({})),
        json!({ "messages": 1, "conversations": 1 })
    );
    cluster.run_ok(&["settings", "set", "open_registration=true"]);
    backend.ok(Some("guest"), "POST /v1/groups", json!({ "groupId": "squatted" }));
    let group = json!({ "type": "group", "groupId": "squatted", "name": "S", "members": ["ann"] });
    assert_eq!(backend.import(&[group]).1["field"], "groupId", "a stranger gets no history");
    let file = home.dir.path().join("bad.jsonl");
    std::fs::write(&file, "\n".repeat(1200) + "{").expect("writable");
    let refused = cluster.run_plain(&["import", file.to_str().expect("UTF-8")]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("line 1201: the line is not valid JSON"),
        "{refused:?}"
    );
}

#[test]
fn export_and_erasure_reach_a_sender_who_is_no_member_and_nothing_is_revived() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::new(&cluster, api);
    let cursor = backend.feed_cursor();
    let mut lines = team("channel");
    lines.extend([message("guest", "g", 1), message("ann", "a", 2), message("bob", "b", 3)]);
    assert_eq!(backend.import(&lines).1["messages"], 3);
    assert!(backend.events(&cursor).iter().all(|event| event["type"] != "message.created"));
    assert_eq!(backend.messages("ann", "/v1/search?q=text").len(), 3);
    assert!(cluster.export("guest").iter().any(|line| line["messageText"] == "text g"));

    backend.ok(None, "DELETE /v1/admin/users/guest?messages=erase", json!({}));
    let texts = || {
        backend
            .messages("ann", "/messages/team")
            .into_iter()
            .map(|mut it| it["messageText"].take())
            .collect::<Vec<_>>()
    };
    eventually("the guest's message is erased", || texts()[0] == "");
    let own = backend.messages("ann", "/messages/team").remove(1);
    backend.ok(
        Some("ann"),
        &format!("DELETE /v1/messages/{}", own["canonicalId"].as_str().expect("an id")),
        json!({}),
    );
    assert_eq!(backend.import(&lines).1["skipped"], lines.len());
    assert_eq!(texts(), ["", "", "text b"]);
    assert_eq!(backend.import(&[message("guest", "new", 4)]).1["field"], "senderId");
}

#[test]
fn ids_that_somebody_took_before_the_import_get_no_history() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::with_users(&cluster, api, &["ann", "bob"]);
    cluster.run_ok(&["settings", "set", "open_registration=true"]);
    let token = crate::data_ownership::sign_in(&backend, "ann");
    for kind in ["group", "channel"] {
        let body = json!({ "groupId": format!("ann-{kind}"), "kind": kind });
        assert_eq!(backend.runtime.block_on(api.call("POST /v1/groups", &token, body)).0, 201);
    }
    assert_eq!(backend.runtime.block_on(api.register("squatter", "a long password")), 201);
    // Like a group of 0.1, this one has no recorded origin.
    backend.ok(Some("ann"), "POST /v1/groups", json!({ "groupId": "old", "members": ["bob"] }));
    for id in ["solo", "left"] {
        backend.ok(Some("ann"), "POST /v1/groups", json!({ "groupId": id }));
    }
    backend.ok(Some("ann"), "DELETE /v1/groups/left/members/ann", json!(null));
    cluster.run_ok(&["settings", "set", "open_registration=false"]);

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
        assert_eq!(backend.import(std::slice::from_ref(&line)).1["field"], field, "{line}");
    }

    let lines = [group("old", &["ann", "bob"]), group("team", &["bob"])];
    assert_eq!(backend.import(&lines).1["groups"], 1);
    backend.ok(None, "POST /v1/admin/groups/team/members", json!({ "members": ["ann"] }));
    assert_eq!(backend.import(&lines).1["skipped"], 2, "an imported group may change");
}
