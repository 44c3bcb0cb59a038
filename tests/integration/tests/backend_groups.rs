//! What the application's backend can do to any group and to reported content.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, cluster_test, holds_after};

#[cluster_test]
async fn backend_manages_a_group_whose_owner_is_suspended_and_the_feed_shows_every_change() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = backend.provision("ann").await;
    backend.provision("bob").await;
    backend.provision("cat").await;
    backend.provision("dan").await;
    for id in ["team", "team2", "other"] {
        ann.ok("POST /v1/groups", json!({ "groupId": id, "members": ["bob", "cat"] })).await;
    }
    let admin =
        async |request: &str, body| backend.ok(&request.replace(" /", " /v1/admin/"), body).await;
    let page = admin("GET /groups?prefix=te&limit=1", json!({})).await;
    assert_eq!(
        json!([page["groups"][0]["groupId"], page["groups"][0]["memberCount"], page["next"]]),
        json!(["team", 3, "team"])
    );
    admin("DELETE /groups/team2", json!({})).await;
    assert_eq!(
        admin("GET /groups?prefix=te&after=team", json!({})).await,
        json!({ "groups": [], "next": null })
    );

    admin("PUT /users/ann/suspension", json!({})).await;
    admin("PUT /users/bob/suspension", json!({})).await;
    let cursor = backend.feed_cursor().await;
    admin("PATCH /groups/team", json!({ "name": "Renamed" })).await;
    admin("PATCH /groups/team", json!({ "custom": { "plan": 2 } })).await;
    admin("POST /groups/team/members", json!({ "members": ["dan"] })).await;
    admin("DELETE /groups/team/members/ann", json!({})).await;
    admin("PUT /groups/team/members/dan", json!({ "role": "admin" })).await;
    let roles = async |group: &str| {
        let members =
            admin(&format!("GET /groups/{group}/members"), json!({})).await["members"].take();
        Value::from_iter(members.as_array().expect("a list").iter().map(|it| it["role"].clone()))
    };
    assert_eq!(
        roles("team").await,
        json!(["member", "owner", "admin"]),
        "the suspended member does not inherit"
    );
    let events = backend.events(&cursor).await;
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

    admin("DELETE /users/ann", json!({})).await;
    holds_after(Duration::from_secs(2), "an active member inherits", async || {
        roles("other").await == json!(["member", "owner"])
    })
    .await;
    admin("DELETE /groups/other/members/cat", json!({})).await;
    admin("DELETE /groups/other/members/bob", json!({})).await;
    admin("POST /groups/other/members", json!({ "members": ["dan"] })).await;
    assert_eq!(roles("other").await, json!(["owner"]));
    assert_eq!(
        backend.as_user("team").call("PATCH /v1/groups/team", json!({ "name": "x" })).await.0 / 100,
        4,
        "nobody acts as the group"
    );
}

#[cluster_test]
async fn report_keeps_what_was_seen_until_it_is_closed_and_reactions_can_be_removed() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = backend.provision("ann").await;
    let bob = backend.provision("bob").await;
    let eve = backend.provision("eve").await;
    ann.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["bob", "eve"] })).await;
    let uri = eve.ok("POST /asset", json!({ "evidence": 1 })).await["uri"].take();
    let fields =
        json!({ "attachmentURI": [uri], "custom": { "card": "scam" }, "mentions": ["bob"] });
    let bad = eve.send_to_group("team", "bad", fields).await;
    let good = bob.send_to_group("team", "good", json!({})).await;
    for (id, reaction) in [(&bad, "+1"), (&good, "scam.example/1"), (&good, "scam.example/2")] {
        eve.ok(&format!("PUT /v1/messages/{id}/reaction"), json!({ "reaction": reaction })).await;
    }
    bob.ok("POST /v1/reports", json!({ "canonicalId": bad, "reason": "spam" })).await;
    backend.ok("POST /v1/admin/users/eve/sessions", json!({ "deviceName": "Eve's phone" })).await;
    let export = backend.export("eve").await;
    assert!(
        export.iter().any(|line| line["type"] == "device" && line["deviceName"] == "Eve's phone")
    );
    assert_eq!(export.iter().filter(|line| line["type"] == "reaction").count(), 2);
    assert!(
        backend
            .export("bob")
            .await
            .iter()
            .any(|line| line["type"] == "report" && line["reason"] == "spam")
    );

    let uri = uri.as_str().expect("a URI");
    eve.ok(&format!("DELETE {uri}"), json!({})).await;
    assert_eq!(bob.status(&format!("GET {uri}")).await, 404);
    eve.ok(&format!("DELETE /v1/messages/{bad}"), json!({})).await;
    let report = backend.get("/v1/admin/reports").await["reports"][0].take();
    let kept = ["senderName", "custom", "mentions", "reactions"].map(|field| &report[field]);
    assert_eq!(
        json!(kept),
        json!(["EVE", { "card": "scam" }, ["bob"], [{ "userId": "eve", "reaction": "+1" }]])
    );
    let download = format!("GET {}", report["files"][0]["uri"].as_str().expect("a URI"));
    assert_eq!(backend.ok(&download, json!({})).await, json!({ "evidence": 1 }));
    let charged = async || eve.get("/v1/users/me/storage").await["fileBytes"] != 0;
    assert!(charged().await, "a file that a report keeps still counts against the quota");
    backend.ok("DELETE /v1/admin/reports/1", json!({})).await;
    holds_after(Duration::from_secs(2), "the quota is released", async || !charged().await).await;
    assert_eq!(backend.call(&download, json!({})).await.0, 404);

    ann.ok("PUT /v1/groups/team/bans/eve", json!({})).await;
    let remove = format!("DELETE /v1/messages/{good}/reactions/eve");
    assert_eq!(bob.call(&remove, json!({})).await.0, 403);
    ann.ok(&remove, json!({})).await;
    ann.ok(&format!("PUT /v1/messages/{good}/reaction"), json!({ "reaction": "scam.example/3" }))
        .await;
    backend.ok(&format!("DELETE /v1/admin/messages/{good}/reactions/ann"), json!({})).await;
    let conversation = good.split('-').next().expect("a conversation id");
    for path in
        [format!("/v1/messages/{good}"), format!("/v1/conversations/{conversation}/changes")]
    {
        let read = bob.ok(&format!("GET {path}"), json!({})).await.to_string();
        assert!(!read.contains("scam"), "{read}");
    }
}
