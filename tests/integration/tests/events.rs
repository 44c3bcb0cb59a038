//! The event feed and webhooks.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, GroupId};
use futures::future::join_all;
use serde_json::{Value, json};
use tests::{
    Cluster, MockReply, MockServer, RecordedRequest, RestClient, advance, cluster_test,
    holds_after, str_field,
};
use tokio::time::timeout;

const WEBHOOKS: &str = "/v1/admin/webhooks";

fn at_every_node(cluster: &Cluster, client: &RestClient) -> Vec<RestClient> {
    cluster.node_ids().map(|node| client.via(cluster.plain_address(node))).collect()
}

/// Creates the users ann, bob and cat, and a group of the first two. Returns ann.
async fn create_team(backend: &RestClient) -> RestClient {
    let ann = backend.provision("ann").await;
    backend.provision("bob").await;
    backend.provision("cat").await;
    ann.ok("POST /v1/groups", json!({ "groupId": "team", "name": "Team", "members": ["bob"] }))
        .await;
    ann
}

/// Sends the messages `numbers` to the group.
async fn send(user: &RestClient, numbers: std::ops::Range<u32>) {
    for n in numbers {
        let fields = json!({ "messageId": format!("m{n}") });
        user.send_to_group("team", &format!("text {n}"), fields).await;
    }
}

/// Reads the event feed from `cursor` to its end, asking each of `nodes` in turn for a few events.
async fn read_all(nodes: &[RestClient], cursor: &mut String) -> Vec<Value> {
    let mut all = Vec::new();
    for api in nodes.iter().cycle() {
        let page = api.get(&format!("/v1/admin/events?limit=3&cursor={cursor}")).await;
        page["cursor"].as_str().expect("a cursor").clone_into(cursor);
        match page["events"].as_array().expect("events").as_slice() {
            [] => break,
            events => all.extend_from_slice(events),
        }
    }
    all
}

/// Returns the field `name` in the data of the events of type `kind`.
fn data(events: &[Value], kind: &str, name: &str) -> Vec<Value> {
    let matching = events.iter().filter(|event| event["type"] == kind);
    matching.map(|event| event["data"][name].clone()).collect()
}

/// Creates a webhook for new messages, whose endpoint responds with 404 for now.
async fn create_webhook(backend: &RestClient) -> (MockServer, Value) {
    let endpoint = MockServer::start().await;
    endpoint.set_default_reply(MockReply::Status(404));
    let wanted = json!({ "url": endpoint.url("/"), "types": ["message.created"] });
    (endpoint, backend.ok(&format!("POST {WEBHOOKS}"), wanted).await)
}

/// Creates a webhook at whose address nothing listens.
async fn create_dead_webhook(backend: &RestClient) -> Value {
    let url = format!("http://{}/", tests::net::free_address());
    backend.ok(&format!("POST {WEBHOOKS}"), json!({ "url": url })).await
}

/// Changes how `endpoint` replies, and forgets its earlier requests.
fn switch_reply(endpoint: &mut MockServer, reply: MockReply) {
    while endpoint.try_next_request().is_some() {}
    endpoint.set_default_reply(reply);
}

/// Returns the first `count` distinct events that `endpoint` receives. Requests with a body larger
/// than `bytes_max` are ignored.
async fn receive(
    endpoint: &mut MockServer,
    webhook: &Value,
    count: usize,
    bytes_max: usize,
) -> Vec<Value> {
    let mut delivered: Vec<Value> = Vec::new();
    while delivered.len() < count {
        let request = endpoint.next_request().await;
        request.assert_signed_with(str_field(webhook, "secret"));
        if request.body.len() <= bytes_max {
            let mut batch = request.json()["events"].as_array().expect("events").clone();
            batch.retain(|event| delivered.iter().all(|old| old["id"] != event["id"]));
            delivered.extend(batch);
        }
    }
    delivered
}

/// Asserts that a batch of events which the endpoint refused is sent again with the same
/// `webhook-id`.
///
/// The check tolerates a few ids that are never repeated. That can happen because a new leader may
/// batch the events differently, and leadership can move back to a restarted node at any time.
async fn assert_retry_keeps_its_id(endpoint: &mut MockServer) {
    let mut refused = BTreeMap::new();
    while refused.len() < 4 {
        let request = endpoint.next_request().await;
        let events = request.json()["events"].take();
        if let Some(first) = refused.insert(request.header("webhook-id").to_owned(), events.clone())
        {
            return assert_eq!(events, first);
        }
    }
    panic!("no retry has the id of a refused request: {:?}", refused.keys());
}

/// Asserts that `field` of the webhook is set within `seconds`, and returns its status.
async fn assert_field_set(
    backend: &RestClient,
    webhook: &Value,
    field: &str,
    seconds: u64,
) -> Value {
    let mut status = Value::Null;
    holds_after(Duration::from_secs(seconds), &format!("{field} is set"), async || {
        let list = backend.list(WEBHOOKS, "webhooks").await;
        status = list.into_iter().find(|it| it["id"] == webhook["id"]).expect("it is listed");
        !status[field].is_null()
    })
    .await;
    status
}

#[cluster_test]
async fn bad_input_names_its_field() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let events = "GET /v1/admin/events";
    let create = format!("POST {WEBHOOKS}");
    for (request, body, field) in [
        (format!("{events}?cursor=AAAA"), json!({}), "cursor"),
        (format!("{events}?limit=0"), json!({}), "limit"),
        (format!("{events}?wait=61"), json!({}), "wait"),
        (create.clone(), json!({ "url": "ftp://example.com" }), "url"),
        (create.clone(), json!({ "url": "https://example.com", "types": ["message"] }), "types"),
    ] {
        let (status, problem) = backend.call(&request, body).await;
        assert!(matches!(status, 400 | 422) && problem["field"] == field, "{request}: {problem}");
    }
}

#[cluster_test]
async fn consumer_and_webhook_miss_nothing_across_a_leader_kill_and_a_split() {
    let mut cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let nodes = at_every_node(&cluster, &backend);
    backend.provision("early").await;
    let mut cursor = String::new();
    assert!(read_all(&nodes[1..], &mut cursor).await.is_empty(), "the feed starts now");
    let (mut endpoint, webhook) = create_webhook(&backend).await;
    create_dead_webhook(&nodes[1]).await;
    let ann = create_team(&backend).await;
    send(&ann, 0..5).await;
    assert_field_set(&nodes[2], &webhook, "lastFailure", 3).await;

    // While nobody consumes the events, a split moves the group to a new shard, and the leader that
    // delivers the webhooks is killed.
    let slot = ConversationId::group(&GroupId::parse("team").expect("valid")).slot();
    let parent = cluster.shard_of(slot).await;
    let end = parent["slots"][1].as_u64().expect("a slot");
    let operator = cluster.operator().await;
    let request = format!("POST /v1/cluster/shards/{}/split", parent["group"]);
    let split = operator.ok(&request, json!({ "firstSlot": slot, "lastSlot": end - 1 })).await;
    holds_after(Duration::from_secs(5), "the split is finished", async || {
        cluster.shard_of(slot).await["group"] == split["to"]
    })
    .await;
    send(&nodes[1].as_user("ann"), 5..10).await;
    let killed = cluster.leader_of(chat::WEBHOOK_SLOT).await;
    cluster.kill(killed);
    let live = cluster.node_ids().find(|node| *node != killed).expect("another node");
    send(&ann.via(cluster.plain_address(live)).retrying(), 10..15).await;
    cluster.start_all().await;

    let events = read_all(&nodes, &mut cursor).await;
    let ids: Vec<_> = (0..15).map(|n| json!(format!("m{n}"))).collect();
    assert_eq!(data(&events, "message.created", "messageId"), ids);
    assert_eq!(data(&events, "member.added", "userId"), ["ann", "bob"]);
    assert_eq!(data(&events, "user.created", "userId").len(), 3);

    // The endpoint comes back up. A batch that is retried must keep its id. The second webhook has
    // a dead address, which must not affect delivery to `webhook`.
    switch_reply(&mut endpoint, MockReply::Status(500));
    assert_retry_keeps_its_id(&mut endpoint).await;
    switch_reply(&mut endpoint, MockReply::Status(204));
    let delivered = receive(&mut endpoint, &webhook, ids.len(), usize::MAX).await;
    assert_eq!(data(&delivered, "message.created", "messageId"), ids);
    let status = assert_field_set(&backend, &webhook, "lastSuccessAt", 3).await;
    assert!(status["lostEventsAt"].is_null() && status["secret"].is_null(), "{status}");
    let delete = format!("DELETE {WEBHOOKS}/{}", webhook["id"].as_str().expect("an id"));
    assert_eq!(backend.call(&delete, json!({})).await.0, 204);
    assert_eq!(backend.call(&delete, json!({})).await.0, 404);

    let audit = operator.get("/v1/cluster/audit").await.to_string();
    assert!(audit.contains("create webhook") && audit.contains("delete webhook"), "{audit}");
}

#[cluster_test]
async fn waiting_consumer_is_woken_by_an_event_on_another_node() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let nodes = at_every_node(&cluster, &backend);
    let ann = create_team(&backend).await;
    let last = ann.send_to_group("team", "secret", json!({ "messageId": "m" })).await;
    let cursor = backend.feed_cursor().await;
    let bob = nodes[1].as_user("bob");
    let wait = format!("GET /v1/admin/events?wait=60&cursor={cursor}");
    let report = json!({ "canonicalId": last, "reason": "spam" });
    let (page, _) = tokio::join!(nodes[0].ok(&wait, json!({})), async {
        advance(Duration::from_millis(300)).await;
        bob.ok("POST /v1/reports", report).await
    });
    let reported = &page["events"][0]["data"];
    assert_eq!(
        [&reported["reporterId"], &reported["canonicalId"], &reported["reason"]],
        ["bob", last.as_str(), "spam"]
    );
    assert!(reported["id"].is_string() && reported["messageText"].is_null(), "{page}");
}

#[cluster_test]
async fn deletions_are_events_and_take_the_content_out_of_earlier_ones() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let nodes = at_every_node(&cluster, &backend);
    let ann = create_team(&backend).await;
    let last = ann.send_to_group("team", "secret", json!({ "messageId": "m" })).await;
    let cursor = backend.feed_cursor().await;
    let report = json!({ "canonicalId": last, "reason": "spam" });
    backend.as_user("bob").ok("POST /v1/reports", report).await;
    let profile = json!({ "displayName": "Cat", "custom": { "age": 9 } });
    backend.ok("PUT /v1/admin/users/cat", profile).await;
    backend.ok("PUT /v1/admin/users/cat/suspension", json!({})).await;
    let events = read_all(&nodes, &mut cursor.clone()).await;
    assert_eq!(data(&events, "user.updated", "custom"), [json!({ "age": 9 }), json!({ "age": 9 })]);
    backend.ok("DELETE /v1/admin/users/cat?messages=keep", json!({})).await;
    backend.ok(&format!("DELETE /v1/admin/messages/{last}"), json!({})).await;
    ann.ok("DELETE /v1/groups/team", json!({})).await;
    let events = read_all(&nodes, &mut cursor.clone()).await;
    assert_eq!(data(&events, "user.deleted", "state"), ["deleted"]);
    assert_eq!(data(&events, "message.deleted", "canonicalId"), [last.as_str()]);
    assert_eq!(data(&events, "conversation.deleted", "groupId"), ["team"]);
    let text = json!(events).to_string();
    assert!(
        !text.contains("Cat") && !text.contains("\"age\"") && !text.contains("secret"),
        "{text}"
    );
}

#[cluster_test]
async fn trimming_expires_a_cursor_and_makes_a_webhook_report_its_loss() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let cursor = backend.feed_cursor().await;
    let dead = create_dead_webhook(&backend).await;
    send(&create_team(&backend).await, 0..3).await;
    cluster.change_setting("event_retention", json!(10)).await;
    // The webhook notices that events were lost at its next delivery attempt, up to 30 s after the
    // feed was trimmed.
    assert_field_set(&backend, &dead, "lostEventsAt", 50).await;
    let problem =
        backend.refused(&format!("GET /v1/admin/events?cursor={cursor}"), json!({})).await;
    assert!(problem["status"] == 410 && problem["code"] == "cursor_expired", "{problem}");
}

#[cluster_test]
async fn webhook_moves_on_however_its_endpoint_refuses_large_requests() {
    const BYTES_MAX: usize = 4096;
    fn refuse_large(request: &RecordedRequest, refusal: MockReply) -> MockReply {
        if request.body.len() <= BYTES_MAX { MockReply::Status(204) } else { refusal }
    }
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let replies = [
        ("413", MockReply::ByRequest(|it| refuse_large(it, MockReply::Status(413)))),
        ("500", MockReply::ByRequest(|it| refuse_large(it, MockReply::Status(500)))),
        ("close", MockReply::ByRequest(|it| refuse_large(it, MockReply::Close))),
    ];
    let mut webhooks = join_all(replies.iter().map(|_| create_webhook(&backend))).await;
    let ann = create_team(&backend).await;
    send(&ann, 0..3).await;
    let text = format!("hi{}", "\n".repeat(52_000));
    let large = json!({ "groupId": "team", "messageId": "m3", "messageText": text });
    ann.ok("POST /v1/messages", large).await;
    send(&ann, 4..20).await;

    for ((endpoint, _), (_, reply)) in webhooks.iter_mut().zip(&replies) {
        switch_reply(endpoint, reply.clone());
    }
    for ((endpoint, webhook), (refusal, _)) in webhooks.iter_mut().zip(&replies) {
        let delivered = receive(endpoint, webhook, 20, BYTES_MAX);
        let delivered =
            timeout(Duration::from_secs(180), delivered).await.expect("all events arrive");
        for (n, event) in delivered.iter().enumerate() {
            let text = if n == 3 { String::new() } else { format!("text {n}") };
            assert_eq!(event["data"]["messageId"], format!("m{n}"), "{refusal}");
            assert_eq!(event["data"]["messageText"], text, "{refusal}");
            assert_eq!(event["contentOmitted"] == true, n == 3, "{refusal}");
        }
    }
}
