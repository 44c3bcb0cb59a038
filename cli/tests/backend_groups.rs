//! What the application's backend can do to any group and to reported content, on the shipped
//! defaults.

use serde_json::{Value, json};

use crate::api::{BackendClient, start_default_cluster};
use crate::synod::{TestHome, eventually};

#[test]
fn backend_manages_a_group_whose_owner_is_suspended_and_the_feed_shows_every_change() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::with_users(&cluster, api, &["ann", "bob", "cat", "dan"]);
    for id in ["team", "team2", "other"] {
        backend.ok(
            Some("ann"),
            "POST /v1/groups",
            json!({ "groupId": id, "members": ["bob", "cat"] }),
        );
    }
    let admin = |request: &str, body| backend.ok(None, &request.replace(" /", " /v1/admin/"), body);
    let page = admin("GET /groups?prefix=te&limit=1", json!({}));
    assert_eq!(
        json!([page["groups"][0]["groupId"], page["groups"][0]["memberCount"], page["next"]]),
        json!(["team", 3, "team"])
    );
    admin("DELETE /groups/team2", json!({}));
    assert_eq!(
        admin("GET /groups?prefix=te&after=team", json!({})),
        json!({ "groups": [], "next": null })
    );

    admin("PUT /users/ann/suspension", json!({}));
    admin("PUT /users/bob/suspension", json!({}));
    let cursor = backend.feed_cursor();
    admin("PATCH /groups/team", json!({ "name": "Renamed" }));
    admin("PATCH /groups/team", json!({ "custom": { "plan": 2 } }));
    admin("POST /groups/team/members", json!({ "members": ["dan"] }));
    admin("DELETE /groups/team/members/ann", json!({}));
    admin("PUT /groups/team/members/dan", json!({ "role": "admin" }));
    let roles = |group: &str| {
        let members = admin(&format!("GET /groups/{group}/members"), json!({}))["members"].take();
        Value::from_iter(members.as_array().expect("a list").iter().map(|it| it["role"].clone()))
    };
    assert_eq!(
        roles("team"),
        json!(["member", "owner", "admin"]),
        "the suspended member does not inherit"
    );
    let events = backend.events(&cursor);
    let kinds = [
        "conversation.updated",
        "conversation.updated",
        "member.added",
        "member.updated",
        "member.removed",
        "member.updated",
    ];
    assert_eq!(Vec::from_iter(events.iter().map(|event| &event["type"])), kinds);
    assert_eq!(
        json!([events[1]["data"]["name"], events[1]["data"]["custom"], events[5]["data"]["role"]]),
        json!(["Renamed", { "plan": 2 }, "admin"])
    );

    admin("DELETE /users/ann", json!({}));
    eventually("an active member inherits", || roles("other") == json!(["member", "owner"]));
    admin("DELETE /groups/other/members/cat", json!({}));
    admin("DELETE /groups/other/members/bob", json!({}));
    admin("POST /groups/other/members", json!({ "members": ["dan"] }));
    assert_eq!(roles("other"), json!(["owner"]));
    assert_eq!(
        backend.call(Some("team"), "PATCH /v1/groups/team", json!({ "name": "x" })).0 / 100,
        4,
        "nobody acts as the group"
    );
}

#[test]
fn report_keeps_what_was_seen_until_it_is_closed_and_reactions_can_be_removed() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::with_users(&cluster, api, &["ann", "bob", "eve"]);
    backend.ok(
        Some("ann"),
        "POST /v1/groups",
        json!({ "groupId": "team", "members": ["bob", "eve"] }),
    );
    let uri = backend.ok(Some("eve"), "POST /asset", json!({ "evidence": 1 }))["uri"].take();
    let fields =
        json!({ "attachmentURI": [uri], "custom": { "card": "scam" }, "mentions": ["bob"] });
    let bad = backend.send("eve", "team", "bad", fields);
    let good = backend.send("bob", "team", "good", json!({}));
    for (id, reaction) in [(&bad, "+1"), (&good, "scam.example/1"), (&good, "scam.example/2")] {
        backend.ok(
            Some("eve"),
            &format!("PUT /v1/messages/{id}/reaction"),
            json!({ "reaction": reaction }),
        );
    }
    backend.ok(Some("bob"), "POST /v1/reports", json!({ "canonicalId": bad, "reason": "spam" }));
    backend.ok(None, "POST /v1/admin/users/eve/sessions", json!({ "deviceName": "Eve's phone" }));
    let export = cluster.export("eve");
    assert!(
        export.iter().any(|line| line["type"] == "device" && line["deviceName"] == "Eve's phone")
    );
    assert_eq!(export.iter().filter(|line| line["type"] == "reaction").count(), 3);
    assert!(
        cluster
            .export("bob")
            .iter()
            .any(|line| line["type"] == "report" && line["reason"] == "spam")
    );

    let uri = uri.as_str().expect("a URI");
    backend.ok(Some("eve"), &format!("DELETE {uri}"), json!({}));
    assert_eq!(backend.call(Some("bob"), &format!("GET {uri}"), json!({})).0, 404);
    backend.ok(Some("eve"), &format!("DELETE /v1/messages/{bad}"), json!({}));
    let report = backend.ok(None, "GET /v1/admin/reports", json!({}))["reports"][0].take();
    let kept = ["senderName", "custom", "mentions", "reactions"].map(|field| &report[field]);
    assert_eq!(
        json!(kept),
        json!(["EVE", { "card": "scam" }, ["bob"], [{ "userId": "eve", "reaction": "+1" }]])
    );
    let download = format!("GET {}", report["files"][0]["uri"].as_str().expect("a URI"));
    assert_eq!(backend.ok(None, &download, json!({})), json!({ "evidence": 1 }));
    let charged =
        || backend.ok(Some("eve"), "GET /v1/users/me/storage", json!({}))["fileBytes"] != 0;
    assert!(charged(), "a file that a report keeps still counts against the quota");
    backend.ok(None, "DELETE /v1/admin/reports/1", json!({}));
    crate::synod::eventually("the quota is released", || !charged());
    assert_eq!(backend.call(None, &download, json!({})).0, 404);

    backend.ok(Some("ann"), "PUT /v1/groups/team/bans/eve", json!({}));
    let remove = format!("DELETE /v1/messages/{good}/reactions/eve");
    assert_eq!(backend.call(Some("bob"), &remove, json!({})).0, 403);
    backend.ok(Some("ann"), &remove, json!({}));
    backend.ok(
        Some("ann"),
        &format!("PUT /v1/messages/{good}/reaction"),
        json!({ "reaction": "scam.example/3" }),
    );
    backend.ok(None, &format!("DELETE /v1/admin/messages/{good}/reactions/ann"), json!({}));
    let conversation = good.split('-').next().expect("a conversation id");
    for path in
        [format!("/v1/messages/{good}"), format!("/v1/conversations/{conversation}/changes")]
    {
        let read = backend.ok(Some("bob"), &format!("GET {path}"), json!({})).to_string();
        assert!(!read.contains("scam"), "{read}");
    }
}
