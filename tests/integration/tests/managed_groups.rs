//! Tests of groups that the application owns (`docs/reference/managed-groups.md`): permissions,
//! tags, avatars and blocks.
//!
//! Also tests searching a conversation list by name, and where a newly joined group appears in the
//! list.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{Cluster, RestClient, advance, cluster_test, holds_after, str_field};

const IMAGE: &[u8] = b"\x89PNG\r\n\x1a\nbike";
/// The number of groups to create. It is large enough that the conversation list does not count as
/// short, so the entries of idle conversations become *dormant* (served from a stored summary).
const TICKETS: usize = 40;

/// A cluster with the users `ann`, `ben` and `cat`.
struct Shop {
    cluster: Cluster,
    backend: RestClient,
    ann: RestClient,
    ben: RestClient,
}

impl Shop {
    async fn start() -> Self {
        let cluster = Cluster::start().await;
        let backend = cluster.create_api_key("backend", &[]).await;
        for user in ["ann", "ben", "cat"] {
            backend.provision(user).await;
        }
        let (ann, ben) = (backend.session_for("ann").await, backend.session_for("ben").await);
        let ben = ben.via(cluster.plain_address(2));
        Self { cluster, backend, ann, ben }
    }

    /// Creates a managed group whose members are Ann and Ben, unless `fields` overrides that.
    /// Returns the group's conversation id.
    async fn create(&self, id: &str, fields: Value) -> String {
        let mut request = json!({ "groupId": id, "name": id, "members": ["ann", "ben"] });
        request
            .as_object_mut()
            .expect("an object")
            .extend(fields.as_object().cloned().expect("one"));
        str_field(&self.backend.ok("POST /v1/admin/groups", request).await, "conversationId").into()
    }

    async fn update(&self, id: &str, fields: Value) {
        self.backend.ok(&format!("PATCH /v1/admin/groups/{id}"), fields).await;
    }

    /// Returns the groups and users on all pages of Ann's list with this `filter`.
    async fn listed(&self, filter: &str) -> Vec<String> {
        let (mut names, mut after) = (Vec::new(), String::new());
        loop {
            let page =
                self.ann.get(&format!("/v1/conversations?limit=7&after={after}&{filter}")).await;
            names.extend(names_of(&page["conversations"]));
            match page["next_after"].as_str() {
                Some(next) => next.clone_into(&mut after),
                None => return names,
            }
        }
    }

    /// Waits until every entry of Ann's conversation list is dormant. The list's token grows with
    /// each entry that is not dormant, so this waits until the token has its minimum length.
    async fn wait_until_dormant(&self) {
        let is_dormant =
            async || str_field(&self.ann.get("/v1/conversations").await, "token").len() <= 24;
        assert!(!is_dormant().await);
        holds_after(Duration::from_secs(35), "all entries are dormant", is_dormant).await;
    }
}

fn names_of(entries: &Value) -> Vec<String> {
    let name =
        |entry: &Value| entry["groupId"].as_str().or(entry["userId"].as_str()).map(Into::into);
    entries.as_array().expect("a list").iter().filter_map(name).collect()
}

async fn post(user: &RestClient, group: &str, text: &str) -> (u16, Value) {
    advance(Duration::from_millis(2)).await;
    let message = json!({ "groupId": group, "messageId": text, "messageText": text });
    user.call("POST /v1/messages", message).await
}

#[cluster_test]
async fn each_permission_opens_exactly_its_own_actions() {
    let shop = Shop::start().await;
    let all = [
        "post",
        "react",
        "edit",
        "delete",
        "leave",
        "invite",
        "remove",
        "moderate",
        "update",
        "retention",
        "destroy",
    ];
    for (index, permission) in all.into_iter().enumerate() {
        let group = format!("g{index}");
        let id = shop.create(&group, json!({})).await;
        post(&shop.ann, &group, "own").await;
        post(&shop.ben, &group, "other").await;
        let path = format!("/v1/groups/{group}");
        let message = json!({ "groupId": group, "messageId": "new", "messageText": "new" });
        let (request, body) = match permission {
            "post" => ("POST /v1/messages".to_owned(), message),
            "react" => (format!("PUT /v1/messages/{id}-2/reaction"), json!({ "reaction": "+" })),
            "edit" => (format!("PATCH /v1/messages/{id}-1"), json!({ "messageText": "edited" })),
            "delete" => (format!("DELETE /v1/messages/{id}-1"), Value::Null),
            "leave" => (format!("DELETE {path}/members/ann"), Value::Null),
            "invite" => (format!("POST {path}/members"), json!({ "members": ["cat"] })),
            "remove" => (format!("DELETE {path}/members/ben"), Value::Null),
            "moderate" => (format!("DELETE /v1/messages/{id}-2"), Value::Null),
            "update" => (format!("PATCH {path}"), json!({ "name": "Mine" })),
            "retention" => (format!("PUT {path}/retention"), json!({ "days": 1 })),
            _ => (format!("DELETE {path}"), Value::Null),
        };
        let others = Vec::from_iter(all.into_iter().filter(|other| *other != permission));
        shop.update(&group, json!({ "permissions": { "member": others } })).await;
        let problem = shop.ann.refused(&request, body.clone()).await;
        assert!(
            problem["status"] == 403 && str_field(&problem, "detail").contains(permission),
            "{problem}"
        );

        shop.update(&group, json!({ "permissions": { "member": [permission] } })).await;
        assert_eq!(shop.ann.get(&path).await["capabilities"], json!([permission]));
        shop.ann.ok(&request, body).await;
    }
}

#[cluster_test]
async fn managed_group_never_has_an_owner_and_only_the_backend_shapes_it() {
    let shop = Shop::start().await;
    let permissions = json!({ "admin": ["post", "remove", "update", "leave"] });
    shop.create("bike", json!({ "members": ["ann", "ben", "cat"], "permissions": permissions }))
        .await;
    let set_role = "PUT /v1/admin/groups/bike/members/ann";
    assert_eq!(shop.backend.refused(set_role, json!({ "role": "owner" })).await["field"], "role");
    shop.backend.ok(set_role, json!({ "role": "admin" })).await;
    for (request, body) in [
        ("PATCH /v1/groups/bike", json!({ "tags": ["mine"] })),
        ("PATCH /v1/groups/bike", json!({ "permissions": { "admin": ["destroy"] } })),
        ("PUT /v1/groups/bike/members/ben", json!({ "role": "admin" })),
    ] {
        assert_eq!(shop.ann.refused(request, body).await["status"], 403, "{request}");
    }
    shop.ann.ok("DELETE /v1/groups/bike/members/ann", Value::Null).await;
    // Cat is not allowed to leave the group, but deleting her account removes her from it.
    shop.backend.ok("DELETE /v1/admin/users/cat?messages=keep", Value::Null).await;
    holds_after(Duration::from_secs(10), "Ben is left, as an ordinary member", async || {
        let members = &shop.backend.get("/v1/admin/groups/bike").await["members"];
        *members == json!([{ "userId": "ben", "role": "member" }])
    })
    .await;

    let line = br#"{"type":"members","groupId":"bike","add":["ann"]}"#;
    assert_eq!(shop.backend.send("POST /v1/admin/import", &[], line).await.status, 200);

    shop.ann.ok("POST /v1/groups", json!({ "groupId": "club" })).await;
    shop.create("news", json!({ "kind": "channel" })).await;
    let too_many = Vec::from_iter((0..17).map(|number| number.to_string()));
    for (group, field, value) in [
        ("club", "permissions", json!({ "member": [] })),
        ("bike", "permissions", json!({ "member": ["fly"] })),
        ("bike", "permissions", json!({ "members": [] })),
        ("news", "tags", json!(["open"])),
        ("bike", "tags", json!(too_many)),
        ("bike", "tags", json!([""])),
    ] {
        let request = format!("PATCH /v1/admin/groups/{group}");
        assert_eq!(shop.backend.refused(&request, json!({ field: value })).await["field"], field);
    }
}

#[cluster_test]
async fn tags_select_live_and_dormant_groups_that_have_a_message() {
    let shop = Shop::start().await;
    for number in 0..TICKETS {
        let tag = if number % 10 == 0 { "open" } else { "closed" };
        shop.create(&format!("t{number}"), json!({ "tags": [tag] })).await;
        if number > 0 {
            post(&shop.ben, &format!("t{number}"), "help").await;
        }
    }
    assert_eq!(shop.listed("tag=open").await, ["t30", "t20", "t10"]);
    shop.wait_until_dormant().await;
    assert_eq!(shop.listed("tag=open").await, ["t30", "t20", "t10"]);
    assert_eq!(shop.listed("").await.len(), TICKETS - 1);

    let token = shop.ann.get("/v1/conversations").await["token"].clone();
    shop.update("t20", json!({ "tags": ["closed"] })).await;
    shop.update("t7", json!({ "tags": ["open", "agent:ann"] })).await;
    post(&shop.ben, "t0", "help").await;
    assert_eq!(shop.listed("tag=open").await, ["t0", "t30", "t10", "t7"]);
    let since = format!("/v1/conversations?since={}", token.as_str().expect("a token"));
    let mut changed = names_of(&shop.ann.get(&since).await["conversations"]);
    changed.sort();
    assert_eq!(changed, ["t0", "t20", "t7"]);

    shop.backend.ok("DELETE /v1/admin/groups/t10", Value::Null).await;
    let page = shop.backend.get("/v1/admin/groups?tag=open&limit=2").await;
    assert_eq!(
        (names_of(&page["groups"]), &page["next"]),
        (vec!["t0".into(), "t30".into()], &json!("t30"))
    );
    let page = shop.backend.get("/v1/admin/groups?tag=open&after=t30").await;
    assert_eq!(page["groups"][0]["tags"], json!(["agent:ann", "open"]));
}

#[cluster_test]
async fn list_is_searched_by_the_names_that_its_rows_show() {
    let shop = Shop::start().await;
    shop.backend.ok("PUT /v1/admin/users/ben", json!({ "displayName": "Benoît Roux" })).await;
    for number in 0..TICKETS {
        let name = if number % 4 == 0 { "Road bike" } else { "Lamp" };
        shop.create(&format!("t{number}"), json!({ "name": name })).await;
        post(&shop.ben, &format!("t{number}"), "hello").await;
    }
    shop.create("unnamed", json!({ "name": "" })).await;
    post(&shop.ben, "unnamed", "hello").await;
    advance(Duration::from_millis(2)).await;
    let direct = json!({ "receiverId": "ann", "messageId": "1", "messageText": "hello" });
    shop.ben.ok("POST /v1/messages", direct).await;
    let bikes = Vec::from_iter((0..TICKETS).step_by(4).rev().map(|number| format!("t{number}")));
    for is_dormant in [false, true] {
        if is_dormant {
            shop.wait_until_dormant().await;
        }
        assert_eq!(shop.listed("q=BIK%20ro").await, bikes);
        assert_eq!(shop.listed("q=benoit").await[..2], ["ben", "unnamed"]);
        assert_eq!(shop.listed("q=benoit%20bike").await, bikes);
        assert_eq!(shop.listed("q=oad").await, [""; 0]);
    }
    let entry = &shop.ann.get("/v1/conversations?q=road").await["conversations"][0];
    assert_eq!(entry["otherMembers"], json!(["ben"]));
    assert_eq!(entry["profiles"][0]["displayName"], "Benoît Roux");
}

#[cluster_test]
async fn group_that_one_has_just_joined_comes_first() {
    let shop = Shop::start().await;
    shop.create("old", json!({ "members": ["ben"] })).await;
    post(&shop.ben, "old", "long ago").await;
    for number in 0..TICKETS {
        shop.create(&format!("t{number}"), json!({})).await;
        post(&shop.ben, &format!("t{number}"), "hello").await;
    }
    advance(Duration::from_millis(2)).await;
    shop.backend.ok("POST /v1/admin/groups/old/members", json!({ "members": ["ann"] })).await;
    assert_eq!(shop.listed("").await[0], "old");
    shop.wait_until_dormant().await;
    let entries = &shop.ann.get("/v1/conversations").await["conversations"];
    assert_eq!(entries[0]["lastMessage"]["messageText"], "long ago");
    assert!(str_field(&entries[0], "lastActivity") > str_field(&entries[1], "lastActivity"));
}

#[cluster_test]
async fn block_silences_a_managed_group_of_two() {
    let shop = Shop::start().await;
    let id = shop.create("bike", json!({})).await;
    assert_eq!(post(&shop.ben, "bike", "hello").await.0 / 100, 2);
    shop.ann.ok("PUT /v1/blocks/ben", Value::Null).await;
    shop.create("lamp", json!({})).await;
    shop.create("crew", json!({ "members": ["ann", "ben", "cat"] })).await;
    for group in ["bike", "lamp"] {
        assert_eq!(post(&shop.ben, group, "again").await.1["code"], "blocked");
    }
    for (request, body) in [
        (format!("PATCH /v1/messages/{id}-1"), json!({ "messageText": "again" })),
        (format!("PUT /v1/messages/{id}-1/reaction"), json!({ "reaction": "+" })),
        (
            "POST /v1/messages/partial".into(),
            json!({ "groupId": "bike", "messageId": "p", "messageText": "a" }),
        ),
    ] {
        assert_eq!(shop.ben.refused(&request, body).await["code"], "blocked", "{request}");
    }
    shop.ben.ok("DELETE /v1/messages/partial?groupId=bike&messageId=p", Value::Null).await;
    shop.update("lamp", json!({ "permissions": { "member": ["invite"] } })).await;
    let invitation = shop.ben.ok("POST /v1/groups/lamp/invitations", json!({})).await;
    let accept = json!({ "token": invitation["token"] });
    let refusal = shop.backend.as_user("cat").refused("POST /v1/invitations", accept).await;
    assert_eq!(refusal["code"], "blocked");
    // The block does not affect three kinds of message: a retry of an already stored message, a
    // message from the user who set the block, and a message to a larger group.
    for (user, group, text) in
        [(&shop.ben, "bike", "hello"), (&shop.ann, "bike", "bye"), (&shop.ben, "crew", "hi")]
    {
        assert_eq!(post(user, group, text).await.0 / 100, 2, "{text}");
    }
    shop.ann.ok("DELETE /v1/blocks/ben", Value::Null).await;
    assert_eq!(post(&shop.ben, "bike", "again").await.0 / 100, 2);
}

#[cluster_test]
async fn avatar_is_shown_to_members_and_announced_as_a_change() {
    let shop = Shop::start().await;
    let id = shop.create("bike", json!({})).await;
    let mut chat = shop.cluster.create_user(3, "dan").await.open_chat().await;
    shop.backend.ok("POST /v1/admin/groups/bike/members", json!({ "members": ["dan"] })).await;
    assert_eq!(shop.ann.send("PUT /v1/groups/bike/avatar", &[], IMAGE).await.status, 403);
    let stored = shop.backend.send("PUT /v1/admin/groups/bike/avatar", &[], IMAGE).await.json();
    chat.wait_for_change(|change| change["kind"] == "updated").await;
    assert_eq!(shop.ben.get(&format!("/v1/conversations/{id}")).await["avatar"], stored["avatar"]);
    assert_eq!(shop.ben.send("GET /v1/groups/bike/avatar", &[], b"").await.body, IMAGE);
    assert_eq!(shop.backend.as_user("cat").status("GET /v1/groups/bike/avatar").await, 403);
    shop.backend.ok("DELETE /v1/admin/groups/bike/avatar", Value::Null).await;
    assert_eq!(shop.ben.status("GET /v1/groups/bike/avatar").await, 404);
}

#[cluster_test]
async fn policies_limit_capabilities_and_profiles() {
    let shop = Shop::start().await;
    shop.create("bike", json!({ "permissions": { "member": ["encrypt", "retention"] } })).await;
    shop.cluster.change_setting("start_encryption", json!("nobody")).await;
    shop.cluster.change_setting("set_profile", json!("backend")).await;
    assert_eq!(shop.ann.get("/v1/groups/bike").await["capabilities"], json!(["retention"]));
    assert_eq!(shop.ann.get("/v1/policies").await["setProfile"], "backend");
    let name = json!({ "displayName": "Support" });
    for (request, body) in
        [("PUT /v1/users/me/profile", &name), ("DELETE /v1/users/me/avatar", &Value::Null)]
    {
        assert_eq!(shop.ann.refused(request, body.clone()).await["code"], "policy_denied");
        shop.backend.as_user("ann").ok(request, body.clone()).await;
    }
    // No member may post in this group, but the backend can still send a system message to it.
    let notice =
        json!({ "groupId": "bike", "messageId": "1", "messageText": "Sold", "system": true });
    shop.backend.as_user("ann").ok("POST /v1/messages", notice).await;
}
