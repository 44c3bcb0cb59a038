//! Closed registration, policies, the storage quota, deleting an upload and the cluster's retention
//! period.

use std::time::Duration;

use futures::future::join_all;
use proto::frame::ServerFrame;
use serde_json::{Value, json};
use tests::{BinaryClient, Cluster, PASSWORD, RestClient, advance, cluster_test, holds_after};

/// The time within which a user's storage usage reflects a change.
const USAGE_DELAY: Duration = Duration::from_secs(5);

async fn send(user: &RestClient, to: &str, id: &str, bytes: usize) -> (u16, Value) {
    let body = json!({ "receiverId": to, "messageId": id, "messageText": "x".repeat(bytes) });
    user.call("POST /v1/messages", body).await
}

async fn storage(user: &RestClient, field: &str) -> u64 {
    let usage = user.get("/v1/users/me/storage").await;
    usage[field].as_u64().unwrap_or_else(|| panic!("{field} in {usage}"))
}

/// Sends a short message that must be refused, and returns the problem.
async fn refused_send(user: &RestClient, to: &str, id: &str) -> Value {
    user.refused(
        "POST /v1/messages",
        json!({ "receiverId": to, "messageId": id, "messageText": "x" }),
    )
    .await
}

#[track_caller]
fn assert_problem(problem: &Value, status: u16, code: &str) {
    assert!(problem["status"] == status && problem["code"] == code, "{problem}");
}

#[cluster_test]
async fn a_closed_cluster_enforces_its_policies() {
    let cluster = Cluster::builder().config("cluster.open_registration = false").start().await;
    assert_eq!(cluster.api(1).register("eve", PASSWORD).await, 403);
    let backend = cluster.create_api_key("backend", &[]).await;
    for node in cluster.node_ids() {
        let backend = backend.via(cluster.plain_address(node));
        holds_after(Duration::from_millis(200), "the node accepts the key", async || {
            backend.status("GET /v1/admin/users").await == 200
        })
        .await;
    }
    let backend_as_ann = backend.provision("ann").await;
    backend.provision("ben").await;
    let ann = backend.session_for("ann").await;
    let ben = backend.session_for("ben").await;
    let problem = ann.refused("POST /v1/groups", json!({ "groupId": "team" })).await;
    assert_problem(&problem, 403, "policy_denied");
    assert_eq!(problem["field"], "groupId");
    assert_eq!(backend_as_ann.call("POST /v1/groups", json!({ "groupId": "team" })).await.0, 201);

    cluster.change_setting("start_direct", json!("backend")).await;
    assert_problem(&refused_send(&ann, "ben", "1").await, 403, "policy_denied");
    assert_eq!(send(&backend_as_ann, "ben", "1", 1).await.0, 201);
    assert_eq!(send(&ben, "ann", "1", 1).await.0, 201);
}

#[cluster_test]
async fn a_deleted_upload_is_gone_everywhere() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let ben = cluster.create_user(2, "ben").await.rest();
    let (_, file) = ann.call("POST /asset", json!("x".repeat(9_998))).await;
    let uri = file["uri"].as_str().expect("a URI");
    let message = json!({ "receiverId": "ben", "messageId": "file", "attachmentURI": uri });
    assert_eq!(ann.call("POST /v1/messages", message).await.0, 201);
    let copies = || cluster.asset_copies(uri);
    let elsewhere = ann.via(ben.address);
    assert_eq!(storage(&elsewhere, "fileBytes").await, 10_000);
    holds_after(Duration::from_secs(1), "three nodes have a copy", async || copies() == 3).await;
    let status =
        async |user: &RestClient, method: &str| user.status(&format!("{method} {uri}")).await;
    assert_eq!([status(&ben, "DELETE").await, status(&ben, "GET").await], [403, 200]);
    assert_eq!(status(&ann, "DELETE").await, 204);
    assert_eq!(
        [
            status(&ben, "GET").await,
            status(&elsewhere, "GET").await,
            status(&elsewhere, "DELETE").await
        ],
        [404; 3]
    );
    assert_eq!(storage(&elsewhere, "fileBytes").await, 0);
    holds_after(Duration::from_secs(1), "no node has a copy", async || copies() == 0).await;
    assert_eq!(ben.messages("/messages/ann").await.len(), 1);
}

#[cluster_test]
async fn retention_frees_a_full_quota() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    cluster.create_user(2, "ben").await;
    let backend = cluster.create_api_key("backend", &[]).await.as_user("ann");
    assert_eq!(storage(&ann, "quotaBytes").await, 2 << 30);
    cluster.change_setting("storage_quota_bytes", json!(30_000)).await;
    assert_eq!(send(&ann, "ben", "large", 30_000).await.0, 201);
    holds_after(USAGE_DELAY, "the node that takes the sends has the usage", async || {
        storage(&ann, "usedBytes").await > 30_000
    })
    .await;
    // For up to a second, a node decides whether to accept a message from its own estimate of the
    // storage usage. That estimate may be older than the usage that was just reported, so wait for
    // it to expire.
    advance(Duration::from_secs(1)).await;
    assert_problem(&refused_send(&ann, "ben", "2").await, 422, "quota_exceeded");
    assert_eq!(send(&ann, "ben", "large", 30_000).await.0, 200, "a retry is a duplicate");
    assert_eq!(send(&backend, "ben", "2", 30_000).await.0, 201);
    holds_after(USAGE_DELAY, "the backend's message is counted", async || {
        storage(&ann, "usedBytes").await > 60_000
    })
    .await;

    cluster.change_setting("message_retention", json!(10)).await;
    holds_after(Duration::from_secs(10) + USAGE_DELAY, "expiry gives the bytes back", async || {
        storage(&ann, "usedBytes").await < 10_000
    })
    .await;
    assert_eq!(ann.messages("/messages/ben").await.len(), 0);
    assert_eq!(send(&ann, "ben", "3", 1).await.0, 201);
}

/// Creates the group `team` of ann, with ben and cat in it. Returns ann, ben, cat and eve.
async fn create_team(cluster: &Cluster) -> [RestClient; 4] {
    let ann = cluster.create_user(1, "ann").await.rest();
    let ben = cluster.create_user(2, "ben").await.rest();
    let cat = cluster.create_user(3, "cat").await.rest();
    let eve = cluster.create_user(4, "eve").await.rest();
    ann.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["ben", "cat"] })).await;
    [ann, ben, cat, eve]
}

#[cluster_test]
async fn an_outsider_learns_nothing_about_members_from_errors() {
    let cluster = Cluster::start().await;
    let [ann, ben, _, eve] = create_team(&cluster).await;
    assert_eq!(ben.call("PUT /v1/blocks/eve", json!({})).await.0, 204);
    let probe = async || {
        let requests = [
            ("POST /v1/groups/team/members", json!({ "members": ["ben"] })),
            ("POST /v1/groups", json!({ "groupId": "team", "members": ["ben"] })),
            ("PUT /v1/groups/team/members/ben", json!({ "role": "member" })),
            ("PUT /v1/groups/team/bans/ben", json!({})),
            ("DELETE /v1/groups/team/members/ben", json!({})),
        ];
        join_all(requests.map(|(request, body)| eve.refusal_code(request, body))).await
    };
    let expected = ["not_a_member", "blocked", "not_a_member", "not_a_member", "not_a_member"];
    assert_eq!(probe().await, expected);
    assert_eq!(ann.status("DELETE /v1/groups/team/members/ben").await, 204);
    assert_eq!(probe().await, expected);
}

#[cluster_test]
async fn a_full_account_stores_nothing_more_but_can_wind_down() {
    let cluster = Cluster::start().await;
    let [ann, ben, cat, _] = create_team(&cluster).await;
    let refused = async |user: &RestClient, request: &str, body| {
        assert_problem(&user.refused(request, body).await, 422, "quota_exceeded");
    };
    let update = "PATCH /v1/groups/team";
    let role = |role: &str| json!({ "role": role });
    cluster.change_setting("storage_quota_bytes", json!(16_384)).await;
    ann.ok("PUT /v1/groups/team/members/cat", role("admin")).await;
    for _ in 0..10 {
        ann.ok(update, json!({ "custom": { "k": "x".repeat(5_000) } })).await;
    }
    holds_after(USAGE_DELAY, "the custom data is charged, once", async || {
        (10_000..11_000).contains(&storage(&ann, "usedBytes").await)
    })
    .await;
    let mut renames = 0;
    let name = |number: usize| json!({ "name": format!("{number:0>256}") });
    while ann.call(update, name(renames)).await.1["code"] != "quota_exceeded" {
        renames += 1;
        assert!(renames < 200, "no rename is refused");
        advance(Duration::from_millis(100)).await;
    }
    ann.ok(update, name(renames - 1)).await;
    refused(&ann, update, json!({ "custom": { "k": 1 } })).await;
    refused(&ann, "POST /v1/groups/team/members", json!({ "members": ["eve"] })).await;
    refused(&ann, "PUT /v1/groups/team/members/cat", role("member")).await;
    refused(&ann, "PUT /v1/groups/team/bans/eve", json!({})).await;
    refused(&ann, "PUT /v1/groups/team/retention", json!({ "days": 1 })).await;
    refused(&ann, "PUT /v1/users/me/profile", json!({ "displayName": "Ann" })).await;

    let text = "x".repeat(20_000);
    let sent = ben
        .ok(
            "POST /v1/messages",
            json!({ "groupId": "team", "messageId": "1", "messageText": text }),
        )
        .await;
    let [id, conversation] =
        ["canonicalId", "conversationId"].map(|field| sent[field].as_str().expect("an id"));
    ann.ok(&format!("PUT /v1/conversations/{conversation}/read"), json!({ "sequence": 1 })).await;
    ann.ok("POST /v1/reports", json!({ "canonicalId": id, "reason": "long" })).await;
    ann.ok("PUT /v1/blocks/ben", json!({})).await;
    holds_after(USAGE_DELAY, "ben's account is full too", async || {
        ben.get("/v1/users/me/storage").await["usedBytes"].as_u64() > Some(20_000)
    })
    .await;
    ann.ok("PUT /v1/groups/team/members/ben", role("owner")).await;
    refused(&ann, "PUT /v1/groups/team/members/ann", role("member")).await;
    ann.ok(&format!("DELETE /v1/messages/{id}"), json!({})).await;
    ann.ok("DELETE /v1/groups/team/members/ben", json!({})).await;
    ann.ok("PUT /v1/groups/team/bans/ben", json!({})).await;
    ann.ok("PUT /v1/groups/team/members/cat", role("owner")).await;
    ann.ok("PUT /v1/groups/team/members/ann", role("member")).await;
    ann.ok("DELETE /v1/groups/team/members/ann", json!({})).await;
    let invitation = cat.ok("POST /v1/groups/team/invitations", json!({})).await;
    refused(&ann, "POST /v1/invitations", json!({ "token": invitation["token"] })).await;
}

#[cluster_test]
async fn welcome_says_whether_encryption_is_forbidden() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await;
    let is_forbidden = async || {
        let mut connection = BinaryClient::connect(cluster.plain_address(1), &ann).await;
        let flag = connection.wait_for(|frame| match frame {
            ServerFrame::Welcome(welcome) => Some(welcome.encryption_forbidden),
            _ => None,
        });
        flag.await
    };
    assert!(!is_forbidden().await);
    cluster.change_setting("start_encryption", json!("nobody")).await;
    assert!(is_forbidden().await);
    cluster.change_setting("start_encryption", json!("anyone")).await;
    assert!(!is_forbidden().await);
}
