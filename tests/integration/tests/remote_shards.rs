//! Uses each feature through nodes that hold neither the users' nor the conversations' shards.

use std::time::Duration;

use api_types::cluster::ShardInfo;
use chat::{ConversationId, GroupId};
use serde_json::{Value, json};
use tests::{
    Cluster, ExternalClient, MockServer, RestClient, advance, cluster_test, holds_after, name_in,
    payload_items,
};

/// The clients use the `GATEWAYS`, which hold no shard. The `REPLICAS` hold every shard.
const GATEWAYS: [u64; 2] = [1, 2];
const REPLICAS: [u64; 3] = [3, 4, 5];
/// Enough for an effect to reach another shard or node.
const PROPAGATION: Duration = Duration::from_secs(2);

/// Starts a cluster in which the [`GATEWAYS`] hold no shard, but did hold shards earlier. If they
/// wrongly kept any data from those shards, that data would be stale.
async fn start_with_gateways() -> Cluster {
    let mut cluster = Cluster::start().await;
    let operator = cluster.operator().await.via(cluster.plain_address(REPLICAS[0])).retrying();
    // Sets the state of both gateways. The requests go through one of the `REPLICAS`, which checks
    // the operator's token against its own copy of the cluster config.
    let set_state = async |state: &str| {
        for node in GATEWAYS {
            let request = format!("POST /v1/cluster/nodes/{node}/state");
            operator.ok(&request, json!({ "state": state })).await;
        }
    };
    // Marking the nodes as leaving moves their shards away. A leaving node is not removed from the
    // cluster until 25 seconds later, which leaves time to mark them as ready again.
    set_state("leaving").await;
    holds_after(Duration::from_secs(15), "the gateways hold no shard", async || {
        holds_no_shard(&cluster, GATEWAYS[0]).await && holds_no_shard(&cluster, GATEWAYS[1]).await
    })
    .await;
    operator.ok("PATCH /v1/cluster/settings", json!({ "rebalance": false })).await;
    set_state("ready").await;
    cluster.start_all().await;
    cluster
}

async fn holds_no_shard(cluster: &Cluster, node: u64) -> bool {
    let status = cluster.status(node).await;
    elements(&status["shards"]).all(|shard| shard["group"] == 0)
        && elements(&status["remoteShards"]).count() > 0
}

#[cluster_test]
async fn every_feature_works_through_nodes_that_hold_none_of_its_shards() {
    let cluster = start_with_gateways().await;
    let ann = &cluster.create_user(GATEWAYS[0], "ann").await;
    let ben = &cluster.create_user(GATEWAYS[1], "ben").await;
    live_delivery(ann, ben).await;
    receipts(ann, ben).await;
    resume(ann, ben).await;
    history_list_and_search(ann, ben).await;
    presence(ann, ben).await;
    typing(ann, ben).await;
    file(ann, ben).await;
    push_by_webhook(ann, ben).await;
    backend_api_and_event_feed(&cluster.create_api_key("backend", &[]).await).await;
    channel(ann, ben).await;
    sign_out(ann, ben).await;
    for node in GATEWAYS {
        assert!(holds_no_shard(&cluster, node).await);
    }
}

async fn live_delivery(ann: &ExternalClient, ben: &ExternalClient) {
    let mut ann_chat = ann.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    // The first message might arrive as part of the catch-up, but the second must be delivered
    // live.
    for text in ["first", "second"] {
        let ack = ann_chat.send_ok(to_ben(text)).await;
        assert_eq!(ben_chat.wait_for_item(has_text(text)).await["canonicalId"], ack["canonicalId"]);
    }
}

async fn receipts(ann: &ExternalClient, ben: &ExternalClient) {
    let mut ann_chat = ann.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let ack = ann_chat.send_ok(to_ben("receipt")).await;
    for field in ["delivered", "read"] {
        ben_chat.confirm(&ack, field).await;
        ann_chat.wait_for_item(|item| item["messageId"] == "receipt" && item[field] == true).await;
    }
}

async fn resume(ann: &ExternalClient, ben: &ExternalClient) {
    let (token, _) = ben.resume_chat("").await.next_resume_token().await;
    ann.rest().ok("POST /v1/messages", to_ben("missed")).await;
    let mut ben_chat = ben.via(ann.rest().address).resume_chat(&token).await;
    assert!(!ben_chat.was_reset(), "the other node refuses the resume token");
    ben_chat.wait_for_item(has_text("missed")).await;
}

async fn history_list_and_search(ann: &ExternalClient, ben: &ExternalClient) {
    for (text, path) in [("stored", "/messages/ann"), ("walnut", "/v1/search?q=walnut")] {
        ann.rest().ok("POST /v1/messages", to_ben(text)).await;
        let page = ben.rest().get(path).await;
        assert!(has_message(&page, text), "an acknowledged message is missing: {page}");
    }
    soon_reads(ben, "/messages/ann?consistency=local", |page| has_message(page, "stored")).await;
    soon_reads(ben, "/v1/conversations", |list| {
        let entry = &list["conversations"][0];
        entry["userId"] == "ann" && entry["lastMessage"]["messageText"] == "walnut"
    })
    .await;
}

async fn presence(ann: &ExternalClient, ben: &ExternalClient) {
    let ann_chat = ann.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    ben_chat.watch(&["ann"]).await;
    while ben_chat.next_presence().await[0]["online"] != true {}
    soon_reads(ben, "/v1/presence/ann", |user| user["online"] == true).await;
    drop(ann_chat);
    while ben_chat.next_presence().await[0]["online"] != false {}
}

async fn typing(ann: &ExternalClient, ben: &ExternalClient) {
    let mut ann_chat = ann.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    ann_chat.send_ok(to_ben("typed")).await;
    // A typing indicator may be dropped, so repeat it as a client does.
    let repeat = async {
        loop {
            ann_chat.send_typing(json!({ "receiverId": "ben" }), true).await;
            advance(Duration::from_secs(2)).await;
        }
    };
    tokio::select! {
        never = repeat => never,
        typing = ben_chat.next_typing() => assert_eq!(typing["userId"], "ann"),
    }
}

async fn file(ann: &ExternalClient, ben: &ExternalClient) {
    let content = vec![b'x'; 10_000];
    let uri = ann.upload("text/plain", &content).await;
    assert_eq!(ben.request("GET", &uri, None).await.status, 403, "the file has not been sent yet");
    let mut message = to_ben("file");
    message["attachment"] = json!(true);
    message["attachmentURI"] = json!(uri);
    ann.open_chat().await.send_ok(message).await;
    assert!(ben.request("GET", &uri, None).await.body == content, "the recipient gets other bytes");
}

async fn push_by_webhook(ann: &ExternalClient, ben: &ExternalClient) {
    let mut server = MockServer::start().await;
    ben.rest().ok("POST /v1/push", json!({ "kind": "webhook", "url": server.url("/push") })).await;
    ann.rest().ok("POST /v1/messages", to_ben("pushed")).await;
    assert_eq!(server.next_request().await.path, "/push");
}

async fn backend_api_and_event_feed(backend: &RestClient) {
    let start = backend.get("/v1/admin/events").await;
    backend.ok("PUT /v1/admin/users/bot", json!({})).await;
    backend.as_user("bot").ok("POST /v1/messages", to_ben("backend")).await;
    let path = format!("/v1/admin/events?cursor={}", start["cursor"].as_str().expect("text"));
    holds_after(PROPAGATION, "the feed has both events", async || {
        let page = backend.get(&path).await;
        let has = |kind: &str, field: &str, value: &str| {
            elements(&page["events"]).any(|it| it["type"] == kind && it["data"][field] == value)
        };
        has("user.created", "userId", "bot") && has("message.created", "messageId", "backend")
    })
    .await;
}

async fn channel(ann: &ExternalClient, ben: &ExternalClient) {
    let body = json!({ "kind": "channel", "groupId": "news", "members": ["ben"] });
    let id = ann.rest().ok("POST /v1/groups", body).await["conversationId"].take();
    let members = ann.rest().get("/v1/groups/news/members").await;
    assert_eq!(elements(&members["members"]).count(), 2, "{members}");
    let mut chat = ben.resume_chat("").await;
    chat.next_resume_token().await;
    let post = to_group("news", "post");
    ann.rest().ok("POST /v1/messages", post.clone()).await;
    chat.wait_for_item(has_text("post")).await;
    assert_eq!(ben.rest().refused("POST /v1/messages", post).await["code"], "posting_not_allowed");
    assert!(has_message(&ben.rest().get("/messages/news").await, "post"));
    let has_unread = |list: &Value, count: u64| {
        elements(&list["conversations"]).any(|it| it["groupId"] == "news" && it["unread"] == count)
    };
    soon_reads(ben, "/v1/conversations", |list| has_unread(list, 1)).await;
    let read = format!("PUT /v1/conversations/{}/read", id.as_str().expect("an id"));
    ben.rest().ok(&read, json!({ "sequence": 1 })).await;
    soon_reads(ben, "/v1/conversations", |list| has_unread(list, 0)).await;
}

async fn sign_out(ann: &ExternalClient, ben: &ExternalClient) {
    let device = ben.new_device("second").await;
    let mut chat = device.resume_chat("").await;
    chat.next_resume_token().await;
    device.via(ann.rest().address).rest().ok("DELETE /v1/sessions/current", Value::Null).await;
    let (error, _) = chat.wait_for_close(harness::TEST_TIMEOUT).await;
    assert_eq!(error["code"], "session_ended");
}

/// A node polls one replica of a remote shard (its source) until that replica fails. The test
/// cannot see which replica that is, so it kills each one in turn while the connections stay open.
#[cluster_test]
async fn delivery_goes_on_when_the_source_of_a_remote_shard_dies() {
    let mut cluster = start_with_gateways().await;
    let mut ann = cluster.create_user(GATEWAYS[0], "ann").await.open_chat().await;
    let mut ben = cluster.create_user(GATEWAYS[1], "ben").await.open_chat().await;
    ann.send_ok(to_ben("first")).await;
    ben.wait_for_item(has_text("first")).await;
    for replica in REPLICAS {
        cluster.start_all().await;
        cluster.kill(replica);
        let text = format!("without-node-{replica}");
        ann.send_retrying(to_ben(&text)).await;
        ben.wait_for_item(has_text(&text)).await;
    }
}

/// One shard loses its quorum and then its last replica. The user's account and their other group
/// are in another shard, which keeps a majority. With six nodes, the metadata group keeps a
/// majority too.
#[cluster_test]
async fn lists_and_searches_name_an_unavailable_shard_and_serve_the_rest() {
    let mut cluster = Cluster::builder().nodes(6).start().await;
    let groups = cluster.raft_groups().await;
    let (metadata, shards) = groups.split_first().expect("the metadata group comes first");
    let shared_voters =
        |a: &ShardInfo, b: &ShardInfo| a.voters.iter().filter(|id| b.voters.contains(id)).count();
    let failing = shards.iter().min_by_key(|it| shared_voters(it, metadata)).expect("a shard");
    let kept = shards.iter().find(|it| shared_voters(it, failing) <= 1).expect("such a shard");
    let gateway = cluster.node_ids().find(|id| !failing.voters.contains(id)).expect("three remain");
    let cat = cluster.create_user(gateway, &name_in(kept, "cat")).await;
    let near = name_in(kept, "near");
    let far = name_in(failing, "far");
    for group in [&near, &far] {
        cat.rest().ok("POST /v1/groups", json!({ "groupId": group, "members": [] })).await;
        cat.rest().ok("POST /v1/messages", to_group(group, "hazel")).await;
    }
    soon_reads(&cat, "/v1/conversations", |it| elements(&it["conversations"]).count() == 2).await;

    let far_id = ConversationId::group(&GroupId::parse(&far).expect("a valid name")).to_string();
    let rest = cat.rest().retrying();
    cluster.kill(failing.voters[2]);
    for replica in &failing.voters[..2] {
        cluster.kill(*replica);
        holds_after(Duration::from_secs(5), "only the far group is unavailable", async || {
            let list = rest.get("/v1/conversations").await;
            let found = rest.get("/v1/search?q=hazel").await;
            list["conversations"][0]["groupId"] == near
                && list["unavailable"][0]["groupId"] == far
                && has_message(&found, "hazel")
                && found["unavailable"] == json!([far_id])
        })
        .await;
    }
    let phone = cat.new_device("phone").await;
    for replica in &failing.voters[..2] {
        cluster.start_node(*replica);
    }
    rest.ok("POST /v1/messages", to_group(&far, "after-sign-in")).await;
    phone.open_chat().await.wait_for_item(has_text("after-sign-in")).await;
}

async fn soon_reads(user: &ExternalClient, path: &str, is_expected: impl Fn(&Value) -> bool) {
    holds_after(PROPAGATION, path, async || is_expected(&user.rest().get(path).await)).await;
}

fn to_ben(text: &str) -> Value {
    json!({ "receiverId": "ben", "messageId": text, "messageText": text })
}

fn to_group(group: &str, text: &str) -> Value {
    json!({ "groupId": group, "messageId": text, "messageText": text })
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().unwrap_or_else(|| panic!("not a list: {list}")).iter()
}

fn has_text(text: &str) -> impl Fn(&Value) -> bool {
    move |item| item["messageText"] == text
}

fn has_message(page: &Value, text: &str) -> bool {
    payload_items(page).iter().any(has_text(text))
}
