//! Tests who inherits a group when its owner leaves, how members are removed, and who may see a
//! user's presence.

use serde_json::{Value, json};
use tests::{Cluster, RestClient, cluster_test};

async fn invite(user: &RestClient) -> Value {
    user.ok("POST /v1/groups/club/invitations", json!({})).await
}

async fn accept(user: &RestClient, invitation: &Value) -> u16 {
    user.call("POST /v1/invitations", invitation.clone()).await.0
}

#[cluster_test]
async fn founding_member_inherits() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let zoe = cluster.create_user(2, "zoe").await.rest();
    let aaa = cluster.create_user(3, "aaa").await.rest();
    ann.call("POST /v1/groups", json!({ "groupId": "club", "members": ["zoe"] })).await;
    assert_eq!(accept(&aaa, &invite(&ann).await).await, 200);
    assert_eq!(zoe.status("GET /v1/presence/ann").await, 200, "ann created the group");
    assert_eq!(zoe.status("GET /v1/presence/aaa").await, 200, "aaa accepted an invitation");
    ann.status("DELETE /v1/groups/club/members/ann").await;
    let group = zoe.get("/v1/groups/club").await;
    assert_eq!(group["members"][1], json!({ "userId": "zoe", "role": "owner" }));
    assert_eq!(aaa.status("GET /v1/presence/zoe").await, 403, "zoe did nothing");
}

#[cluster_test]
async fn removal_after_leaving_holds() {
    let cluster = Cluster::start().await;
    let owner = cluster.create_user(1, "owner").await.rest();
    let aaa = cluster.create_user(2, "aaa").await.rest();
    owner.ok("POST /v1/groups", json!({ "groupId": "club" })).await;
    assert_eq!(accept(&aaa, &invite(&owner).await).await, 200);
    let remove = "DELETE /v1/groups/club/members/aaa";
    let used = invite(&owner).await;
    aaa.status(remove).await;
    assert_eq!(accept(&aaa, &used).await, 200, "a user who only left may return");
    aaa.status(remove).await;
    let unused = invite(&owner).await;
    assert_eq!(owner.status(remove).await, 204);
    assert_eq!((accept(&aaa, &used).await, accept(&aaa, &unused).await), (403, 403));
    let newer = invite(&owner).await;
    assert_eq!(accept(&aaa, &newer).await, 200);
    owner.status(remove).await;
    owner.call("POST /v1/groups/club/members", json!({ "members": ["aaa"] })).await;
    assert_eq!(aaa.status("GET /v1/groups/club").await, 200);
    assert_eq!(owner.status("GET /v1/presence/aaa").await, 403, "being added is not an act");
}

#[cluster_test]
async fn presence_requires_an_act() {
    let cluster = Cluster::start().await;
    let ann_client = cluster.create_user(1, "ann").await;
    let zoe_client = cluster.create_user(2, "zoe").await;
    let ann = ann_client.rest();
    let zoe = zoe_client.rest();
    ann_client.open_chat().await.send_text_ok("zoe", "ann", "hi").await;
    assert_eq!(zoe.status("GET /v1/presence/ann").await, 200);
    let mut watcher = ann_client.open_chat().await;
    watcher.watch(&["zoe"]).await;
    let mut expect_visible = async |visible: bool| {
        assert_eq!(ann.status("GET /v1/presence/zoe").await, if visible { 200 } else { 403 });
        while watcher.next_presence().await[0]["error"].is_null() != visible {}
    };
    expect_visible(false).await;
    zoe_client.open_chat().await.send_text_ok("ann", "zoe", "hi").await;
    expect_visible(true).await;
    for hidden in [true, false] {
        zoe.call("PUT /v1/users/me/settings", json!({ "hidePresence": hidden })).await;
        let (_, all) = zoe.call("PUT /v1/users/me/settings", json!({ "hideRead": true })).await;
        assert_eq!(all, json!({ "hideRead": true, "hidePresence": hidden }));
        expect_visible(!hidden).await;
        assert_eq!(zoe.status("GET /v1/presence/zoe").await, 200);
    }
}
