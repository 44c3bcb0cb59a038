//! Closed registration, policies, the storage quota, deleting an upload and the cluster's retention
//! period, starting from the shipped defaults.

use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::api::{RestClient, as_user, create_api_key, start_default_cluster};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TestHome, eventually, stderr};

struct Fixture<'a> {
    cluster: TestCluster<'a>,
    nodes: [RestClient; 3],
    runtime: Runtime,
}

impl Fixture<'_> {
    fn call(&self, node: usize, request: &str, token: &str, body: Value) -> (u16, Value) {
        self.runtime.block_on(self.nodes[node].call(request, token, body))
    }

    fn send(&self, token: &str, to: &str, id: &str, bytes: usize) -> (u16, Value) {
        let body = json!({ "receiverId": to, "messageId": id, "messageText": "x".repeat(bytes) });
        self.call(0, "POST /v1/messages", token, body)
    }

    fn storage(&self, token: &str, field: &str) -> u64 {
        let (_, usage) = self.call(1, "GET /v1/users/me/storage", token, json!({}));
        usage[field].as_u64().unwrap_or_else(|| panic!("{field} in {usage}"))
    }

    fn history_len(&self, token: &str, peer: &str) -> usize {
        let (status, page) = self.call(1, &format!("GET /messages/{peer}"), token, json!({}));
        assert_eq!(status, 200, "{page}");
        page["messages"][0]["payload"].as_array().map_or(0, Vec::len)
    }

    /// Changes a setting, and waits until all nodes have it.
    fn set(&self, name: &str, value: &Value) {
        self.cluster.run_ok(&["settings", "set", &format!("{name}={value}")]);
        eventually("all nodes have the setting", || {
            (1..=3).all(|node| self.cluster.get_from(node, &["settings"])[name] == *value)
        });
    }
}

fn code((status, problem): &(u16, Value)) -> (u16, &str) {
    (*status, problem["code"].as_str().unwrap_or_default())
}

#[test]
fn a_new_cluster_is_closed_and_enforces_its_policies() {
    let home = TestHome::new();
    let nodes = [(); 3].map(|()| RestClient { node: free(), host: 1 });
    let [first, second, third] = [0, 1, 2].map(|index| {
        let plain = format!("plain = \"{}\"\n", nodes[index].node);
        TestNode::with_defaults(&home, index + 1, &plain).with_default_registration()
    });
    let mut cluster = TestCluster::bootstrap(&home, first, 2);
    let join = cluster.join_token.clone();
    cluster.join(second, &join);
    cluster.join(third, &join);
    cluster.wait_for_voters(3);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let test = Fixture { cluster, nodes, runtime: runtime.expect("a runtime") };
    assert_eq!(test.runtime.block_on(nodes[0].register("eve", "a long password")), 403);

    let key = create_api_key(&test.cluster, "backend", &[]);
    eventually("all nodes accept the key", || {
        (0..3).all(|node| test.call(node, "GET /v1/admin/users", &key, json!({})).0 == 200)
    });
    let [ann, ben] = ["ann", "ben"].map(|user| {
        test.call(0, &format!("PUT /v1/admin/users/{user}"), &key, json!({}));
        let (_, session) =
            test.call(0, &format!("POST /v1/admin/users/{user}/sessions"), &key, json!({}));
        session["accessToken"].as_str().unwrap_or_else(|| panic!("{session}")).to_owned()
    });
    let backend = as_user(&key, "ann");
    let refused = test.call(0, "POST /v1/groups", &ann, json!({ "groupId": "team" }));
    assert_eq!((code(&refused), &refused.1["field"]), ((403, "policy_denied"), &json!("groupId")));
    assert_eq!(test.call(0, "POST /v1/groups", &backend, json!({ "groupId": "team" })).0, 201);
    let bench =
        home.run(&["bench", "fanout", "--members", "2", "--duration", "1s", "--ctx", "synod"]);
    assert!(bench.status.success(), "{}", stderr(&bench));

    test.set("start_direct", &json!("backend"));
    assert_eq!(code(&test.send(&ann, "ben", "1", 1)), (403, "policy_denied"));
    assert_eq!(test.send(&backend, "ben", "1", 1).0, 201);
    assert_eq!(test.send(&ben, "ann", "1", 1).0, 201);

    a_deleted_upload_is_gone_everywhere(&test, &ann, &ben);
    retention_frees_a_full_quota(&test, &ann, &backend);
}

fn a_deleted_upload_is_gone_everywhere(test: &Fixture<'_>, ann: &str, ben: &str) {
    let (_, file) = test.call(0, "POST /asset", ann, json!("x".repeat(9_998)));
    let uri = file["uri"].as_str().expect("a URI");
    let id = file["assetId"].as_str().expect("an id");
    let message = json!({ "receiverId": "ben", "messageId": "file", "attachmentURI": uri });
    assert_eq!(test.call(0, "POST /v1/messages", ann, message).0, 201);
    let copies = || {
        let paths =
            test.cluster.nodes.iter().map(|node| node.data.join("assets").join(&id[..2]).join(id));
        paths.filter(|path| path.exists()).count()
    };
    assert_eq!(test.storage(ann, "fileBytes"), 10_000);
    eventually("every node has a copy", || copies() == 3);
    let status =
        |node, method: &str, token| test.call(node, &format!("{method} {uri}"), token, json!({})).0;
    assert_eq!([status(1, "DELETE", ben), status(1, "GET", ben)], [403, 200]);
    assert_eq!(status(0, "DELETE", ann), 204);
    assert_eq!([status(1, "GET", ben), status(1, "GET", ann), status(1, "DELETE", ann)], [404; 3]);
    assert_eq!(test.storage(ann, "fileBytes"), 0);
    eventually("no node has a copy", || copies() == 0);
    assert_eq!(test.history_len(ben, "ann"), 3);
}

fn retention_frees_a_full_quota(test: &Fixture<'_>, ann: &str, backend: &str) {
    assert_eq!(test.storage(ann, "quotaBytes"), 2 << 30);
    test.set("storage_quota_bytes", &json!(30_000));
    assert_eq!(test.send(ann, "ben", "large", 30_000).0, 201);
    eventually("the node that takes the sends has the usage", || {
        let (_, usage) = test.call(0, "GET /v1/users/me/storage", ann, json!({}));
        usage["usedBytes"].as_u64() > Some(30_000)
    });
    // A node admits sends for up to a second from its estimate, which may predate the report.
    test.runtime.block_on(async { tokio::time::sleep(std::time::Duration::from_secs(1)).await });
    assert_eq!(code(&test.send(ann, "ben", "2", 1)), (422, "quota_exceeded"));
    assert_eq!(test.send(ann, "ben", "large", 30_000).0, 200, "a retry is a duplicate");
    assert_eq!(test.send(backend, "ben", "2", 30_000).0, 201);
    eventually("the backend's message is counted", || test.storage(ann, "usedBytes") > 60_000);

    test.set("message_retention", &json!(10));
    eventually("expiry gives the bytes back", || test.storage(ann, "usedBytes") < 10_000);
    assert_eq!(test.history_len(ann, "ben"), 0);
    assert_eq!(test.send(ann, "ben", "3", 1).0, 201);
}

/// Starts a cluster in which ann owns the group `team`, with ben and cat in it. Returns the tokens
/// of ann, ben, cat and eve.
fn start_with_team(home: &TestHome) -> (Fixture<'_>, [String; 4]) {
    let (cluster, nodes) = start_default_cluster(home);
    let test = Fixture { cluster, nodes, runtime: Runtime::new().expect("a runtime") };
    let tokens = ["ann", "ben", "cat", "eve"].map(|user| {
        assert_eq!(test.runtime.block_on(nodes[0].register(user, "a long password")), 201);
        test.runtime.block_on(nodes[0].session(user, "a long password"))
    });
    let team = json!({ "groupId": "team", "members": ["ben", "cat"] });
    // A retry may find the name taken by the first attempt.
    assert!(matches!(test.call(0, "POST /v1/groups", &tokens[0], team).0, 201 | 409));
    (test, tokens)
}

#[test]
fn an_outsider_learns_nothing_about_members_from_errors() {
    let home = TestHome::new();
    let (test, [ann, ben, _, eve]) = start_with_team(&home);
    assert_eq!(test.call(0, "PUT /v1/blocks/eve", &ben, json!({})).0, 204);
    let probe = || {
        [
            ("POST /v1/groups/team/members", json!({ "members": ["ben"] })),
            ("POST /v1/groups", json!({ "groupId": "team", "members": ["ben"] })),
            ("PUT /v1/groups/team/members/ben", json!({ "role": "member" })),
            ("PUT /v1/groups/team/bans/ben", json!({})),
            ("DELETE /v1/groups/team/members/ben", json!({})),
        ]
        .map(|(request, body)| code(&test.call(0, request, &eve, body)).1.to_owned())
    };
    let expected = ["not_a_member", "blocked", "not_a_member", "not_a_member", "not_a_member"];
    assert_eq!(probe(), expected);
    assert_eq!(test.call(0, "DELETE /v1/groups/team/members/ben", &ann, json!({})).0, 204);
    assert_eq!(probe(), expected);
}

#[test]
fn a_full_account_stores_nothing_more_but_can_wind_down() {
    let home = TestHome::new();
    let (test, [ann, ben, cat, _]) = start_with_team(&home);
    let ok = |token: &str, request: &str, body| {
        let (status, answer) = test.call(0, request, token, body);
        assert!(status < 300, "{request}: {answer}");
        answer
    };
    let refused = |token: &str, request: &str, body| {
        assert_eq!(code(&test.call(0, request, token, body)), (422, "quota_exceeded"), "{request}");
    };
    let update = "PATCH /v1/groups/team";
    let role = |role: &str| json!({ "role": role });
    test.set("storage_quota_bytes", &json!(16_384));
    ok(&ann, "PUT /v1/groups/team/members/cat", role("admin"));
    for _ in 0..10 {
        ok(&ann, update, json!({ "custom": { "k": "x".repeat(5_000) } }));
    }
    eventually("the custom data is charged, once", || {
        (10_000..11_000).contains(&test.storage(&ann, "usedBytes"))
    });
    let mut renames = 0;
    let name = |number: usize| json!({ "name": format!("{number:0>256}") });
    eventually("a rename is refused", || {
        renames += 1;
        code(&test.call(0, update, &ann, name(renames))).1 == "quota_exceeded"
    });
    ok(&ann, update, name(renames - 1));
    refused(&ann, update, json!({ "custom": { "k": 1 } }));
    refused(&ann, "POST /v1/groups/team/members", json!({ "members": ["eve"] }));
    refused(&ann, "PUT /v1/groups/team/members/cat", role("member"));
    refused(&ann, "PUT /v1/groups/team/bans/eve", json!({}));
    refused(&ann, "PUT /v1/groups/team/retention", json!({ "days": 1 }));
    refused(&ann, "PUT /v1/users/me/profile", json!({ "displayName": "Ann" }));

    let text = "x".repeat(20_000);
    let sent = ok(
        &ben,
        "POST /v1/messages",
        json!({ "groupId": "team", "messageId": "1", "messageText": text }),
    );
    let [id, conversation] =
        ["canonicalId", "conversationId"].map(|field| sent[field].as_str().expect("an id"));
    ok(&ann, &format!("PUT /v1/conversations/{conversation}/read"), json!({ "sequence": 1 }));
    ok(&ann, "POST /v1/reports", json!({ "canonicalId": id, "reason": "long" }));
    ok(&ann, "PUT /v1/blocks/ben", json!({}));
    eventually("ben's account is full too", || {
        ok(&ben, "GET /v1/users/me/storage", json!({}))["usedBytes"].as_u64() > Some(20_000)
    });
    ok(&ann, "PUT /v1/groups/team/members/ben", role("owner"));
    refused(&ann, "PUT /v1/groups/team/members/ann", role("member"));
    ok(&ann, &format!("DELETE /v1/messages/{id}"), json!({}));
    ok(&ann, "DELETE /v1/groups/team/members/ben", json!({}));
    ok(&ann, "PUT /v1/groups/team/bans/ben", json!({}));
    ok(&ann, "PUT /v1/groups/team/members/cat", role("owner"));
    ok(&ann, "PUT /v1/groups/team/members/ann", role("member"));
    ok(&ann, "DELETE /v1/groups/team/members/ann", json!({}));
    let invitation = ok(&cat, "POST /v1/groups/team/invitations", json!({}));
    refused(&ann, "POST /v1/invitations", json!({ "token": invitation["token"] }));
}
