//! Tests the event feed and webhooks on real processes with the shipped defaults, except that
//! webhooks may use plain HTTP on this machine.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::{ConversationId, GroupId};
use ring::hmac;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::api::{RestClient, as_user, create_api_key, start_cluster_with};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome, eventually};

const WEBHOOKS: &str = "/v1/admin/webhooks";

fn start_cluster(home: &TestHome) -> (TestCluster<'_>, [RestClient; 3]) {
    let clients = [(); 3].map(|()| RestClient { node: free(), host: 1 });
    let node = |number: usize| {
        let plain = clients[number - 1].node;
        let extra =
            format!("plain = \"{plain}\"\n[push]\nallow_plain = true\nallow_private = true\n");
        TestNode::with_defaults(home, number, &extra)
    };
    let mut cluster = TestCluster::bootstrap(home, node(1), 3);
    let join_token = cluster.join_token.clone();
    (2..=3).for_each(|number| cluster.join(node(number), &join_token));
    cluster.wait_for_voters(cluster.shards().len() - 1);
    (cluster, clients)
}

/// Makes a call that must succeed, and returns the body.
async fn ok(api: RestClient, request: &str, token: &str, body: Value) -> Value {
    let (status, response) = api.call(request, token, body).await;
    assert!((200..300).contains(&status), "{request}: {status} {response}");
    response
}

/// Sends the messages `numbers` to the group, and returns the canonical id of the last one.
async fn send(api: RestClient, token: &str, numbers: std::ops::Range<u32>) -> String {
    let mut sent = Value::Null;
    for n in numbers {
        let message = json!({ "groupId": "team", "messageId": format!("m{n}"), "messageText": format!("text {n}") });
        sent = ok(api, "POST /v1/messages", token, message).await;
    }
    sent["canonicalId"].as_str().expect("an id").to_owned()
}

/// Follows `cursor` to the end, asking each of `nodes` in turn for a few events.
async fn read_all(nodes: &[RestClient], key: &str, cursor: &mut String) -> Vec<Value> {
    let mut all = Vec::new();
    for api in nodes.iter().cycle() {
        let page =
            ok(*api, &format!("GET /v1/admin/events?limit=3&cursor={cursor}"), key, json!({}))
                .await;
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

/// Verifies the signature of one request, and answers with the `status` for its id and size, or closes
/// the connection if there is none. Returns its id and events.
async fn receive(
    listener: &TcpListener,
    secret: &str,
    status: impl FnOnce(&str, usize) -> Option<u16>,
) -> (String, Vec<Value>) {
    let accepted = timeout(TEST_TIMEOUT, listener.accept()).await.expect("a request arrives");
    let mut lines = BufReader::new(accepted.expect("a connection").0).lines();
    let mut headers = BTreeMap::new();
    while let Some(line) = lines.next_line().await.expect("a line").filter(|line| !line.is_empty())
    {
        headers.extend(
            line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned())),
        );
    }
    let mut stream = lines.into_inner();
    let mut body = vec![0; headers["content-length"].parse().expect("a length")];
    stream.read_exact(&mut body).await.expect("a body");
    let key = STANDARD.decode(secret.strip_prefix("whsec_").expect("the prefix")).expect("base64");
    let signed = format!("{}.{}.", headers["webhook-id"], headers["webhook-timestamp"]);
    let mac =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), &[signed.as_bytes(), &body].concat());
    assert_eq!(headers["webhook-signature"], format!("v1,{}", STANDARD.encode(mac)));
    if let Some(status) = status(&headers["webhook-id"], body.len()) {
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await.expect("the node listens");
    }
    let body: Value = serde_json::from_slice(&body).expect("JSON");
    (headers["webhook-id"].clone(), body["events"].as_array().expect("events").clone())
}

/// Refuses each batch once, and returns the events of the first that is retried with the same id.
///
/// A new leader may batch the events differently, and leadership can move back to a restarted node
/// at any time. So a few ids may never be repeated.
async fn receive_retry(listener: &TcpListener, secret: &str) -> Vec<Value> {
    let mut refused = BTreeMap::new();
    while refused.len() < 4 {
        let status = |id: &str, _| Some(if refused.contains_key(id) { 204 } else { 500 });
        let (id, events) = receive(listener, secret, status).await;
        if let Some(first_attempt) = refused.insert(id, events.clone()) {
            assert_eq!(events, first_attempt);
            return events;
        }
    }
    panic!("no retry has the id of a refused request: {:?}", refused.keys());
}

/// Accepts the batches that a new leader repeats because their delivery was not yet replicated.
async fn accept_repeats(listener: &TcpListener, secret: &str) -> ! {
    loop {
        receive(listener, secret, |_, _| Some(204)).await;
    }
}

/// Waits until `field` of the webhook `id` is set, and returns the webhook.
async fn wait_for_field(api: RestClient, key: &str, id: &Value, field: &str) -> Value {
    let polling = async {
        loop {
            let list = ok(api, &format!("GET {WEBHOOKS}"), key, json!({})).await;
            let mut webhooks = list["webhooks"].as_array().expect("a list").iter();
            match webhooks.find(|webhook| webhook["id"] == *id && !webhook[field].is_null()) {
                Some(webhook) => return webhook.clone(),
                None => sleep(Duration::from_millis(200)).await,
            }
        }
    };
    timeout(TEST_TIMEOUT, polling).await.unwrap_or_else(|_| panic!("{field} is set"))
}

/// Returns the shard that owns `slot`.
fn shard_of(cluster: &TestCluster<'_>, slot: u16) -> Value {
    let owns = |shard: &Value| {
        let [start, end] = [0, 1].map(|bound| shard["slots"][bound].as_u64().unwrap_or(0));
        (start..end).contains(&slot.into())
    };
    cluster.shards().into_iter().find(owns).expect("a shard owns the slot")
}

async fn bad_input_names_its_field(api: RestClient, key: &str) {
    let events = "GET /v1/admin/events";
    let create = format!("POST {WEBHOOKS}");
    for (request, body, field) in [
        (format!("{events}?cursor=AAAA"), json!({}), "cursor"),
        (format!("{events}?limit=0"), json!({}), "limit"),
        (format!("{events}?wait=61"), json!({}), "wait"),
        (create.clone(), json!({ "url": "ftp://example.com" }), "url"),
        (create.clone(), json!({ "url": "https://example.com", "types": ["message"] }), "types"),
    ] {
        let (status, problem) = api.call(&request, key, body).await;
        assert!(matches!(status, 400 | 422) && problem["field"] == field, "{request}: {problem}");
    }
}

#[test]
fn consumer_and_webhook_miss_nothing_across_a_leader_kill_and_a_split() {
    let home = TestHome::new();
    let (mut cluster, nodes) = start_cluster(&home);
    let key = &create_api_key(&cluster, "backend", &[]);
    let ann = &as_user(key, "ann");
    let bob = &as_user(key, "bob");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoint: SocketAddr = free();
    let dead: SocketAddr = free();
    let (mut cursor, webhook, dead) = runtime.block_on(async {
        bad_input_names_its_field(nodes[0], key).await;
        ok(nodes[0], "PUT /v1/admin/users/early", key, json!({})).await;
        let mut cursor = String::new();
        assert!(read_all(&nodes[1..], key, &mut cursor).await.is_empty(), "the feed starts now");
        let create = format!("POST {WEBHOOKS}");
        let wanted = json!({ "url": format!("http://{endpoint}/"), "types": ["message.created"] });
        let webhook = ok(nodes[0], &create, key, wanted).await;
        let dead = ok(nodes[1], &create, key, json!({ "url": format!("http://{dead}/") })).await;
        for user in ["ann", "bob", "cat"] {
            ok(nodes[0], &format!("PUT /v1/admin/users/{user}"), key, json!({})).await;
        }
        let group = json!({ "groupId": "team", "name": "Team", "members": ["bob"] });
        ok(nodes[0], "POST /v1/groups", ann, group).await;
        send(nodes[0], ann, 0..5).await;
        wait_for_field(nodes[2], key, &webhook["id"], "lastFailure").await;
        (cursor, webhook, dead)
    });

    // While the consumer is away, the group moves to a new shard and the webhooks' leader dies.
    let slot = ConversationId::group(&GroupId::parse("team").expect("valid")).slot();
    let parent = shard_of(&cluster, slot);
    let slots = format!("{slot}-{}", parent["slots"][1].as_u64().expect("a slot") - 1);
    let split =
        cluster.run_ok(&["shard", "split", &parent["group"].to_string(), "--slots", &slots]);
    eventually("the split is finished", || shard_of(&cluster, slot)["group"] == split["to"]);
    runtime.block_on(send(nodes[1], ann, 5..10));
    let leader = || shard_of(&cluster, chat::WEBHOOK_SLOT)["leader"].as_u64();
    eventually("the webhooks' shard has a leader", || leader().is_some());
    let killed = leader().unwrap_or(1) as usize;
    cluster.kill(killed);
    let live = nodes[killed % 3];
    let last = runtime.block_on(send(live, ann, 10..15));
    cluster.restart(killed);

    runtime.block_on(async {
        let events = read_all(&nodes, key, &mut cursor).await;
        let ids: Vec<_> = (0..15).map(|n| json!(format!("m{n}"))).collect();
        assert_eq!(data(&events, "message.created", "messageId"), ids);
        assert_eq!(data(&events, "member.added", "userId"), ["ann", "bob"]);
        assert_eq!(data(&events, "user.created", "userId").len(), 3);

        // The endpoint comes up. A retry has the same id, and the other webhook does not matter.
        let listener = TcpListener::bind(endpoint).await.expect("the port is free");
        let secret = webhook["secret"].as_str().expect("a secret");
        let mut delivered = receive_retry(&listener, secret).await;
        while delivered.len() < ids.len() {
            let (_, batch) = receive(&listener, secret, |_, _| Some(204)).await;
            let is_new = |event: &Value| delivered.iter().all(|old| old["id"] != event["id"]);
            delivered.extend(batch.into_iter().filter(is_new).collect::<Vec<_>>());
        }
        assert_eq!(data(&delivered, "message.created", "messageId"), ids);
        let status = tokio::select! {
            status = wait_for_field(live, key, &webhook["id"], "lastSuccessAt") => status,
            never = accept_repeats(&listener, secret) => never,
        };
        assert!(status["lostEventsAt"].is_null() && status["secret"].is_null(), "{status}");
        let delete = format!("DELETE {WEBHOOKS}/{}", webhook["id"].as_str().expect("an id"));
        assert_eq!(live.call(&delete, key, json!({})).await.0, 204);
        assert_eq!(live.call(&delete, key, json!({})).await.0, 404);

        // A waiting consumer is woken by an event on another node.
        let wait = format!("GET /v1/admin/events?wait=60&cursor={cursor}");
        let report = json!({ "canonicalId": last, "reason": "spam" });
        let (page, _) = tokio::join!(ok(nodes[0], &wait, key, json!({})), async {
            sleep(Duration::from_millis(300)).await;
            ok(nodes[1], "POST /v1/reports", bob, report).await
        });
        let reported = &page["events"][0]["data"];
        assert_eq!(
            [&reported["reporterId"], &reported["canonicalId"], &reported["reason"]],
            ["bob", last.as_str(), "spam"]
        );
        assert!(reported["id"].is_string() && reported["messageText"].is_null(), "{page}");

        let profile = json!({ "displayName": "Cat", "custom": { "age": 9 } });
        ok(live, "PUT /v1/admin/users/cat", key, profile).await;
        ok(live, "PUT /v1/admin/users/cat/suspension", key, json!({})).await;
        let events = read_all(&nodes, key, &mut cursor.clone()).await;
        assert_eq!(
            data(&events, "user.updated", "custom"),
            [json!({ "age": 9 }), json!({ "age": 9 })]
        );
        ok(live, "DELETE /v1/admin/users/cat?messages=keep", key, json!({})).await;
        ok(live, &format!("DELETE /v1/admin/messages/{last}"), key, json!({})).await;
        ok(live, "DELETE /v1/groups/team", ann, json!({})).await;
        let events = read_all(&nodes, key, &mut cursor.clone()).await;
        assert_eq!(data(&events, "user.deleted", "state"), ["deleted"]);
        assert_eq!(data(&events, "message.deleted", "canonicalId"), [last.as_str()]);
        assert_eq!(data(&events, "conversation.deleted", "groupId"), ["team"]);
        let text = json!(events).to_string();
        assert!(
            !text.contains("Cat") && !text.contains("\"age\"") && !text.contains("text 14"),
            "{text}"
        );
    });

    // Once events are trimmed, a cursor before them has expired and a webhook reports its loss.
    cluster.run_ok(&["settings", "set", "event_retention=10"]);
    runtime.block_on(wait_for_field(live, key, &dead["id"], "lostEventsAt"));
    eventually("the cursor has expired", || {
        let request = format!("GET /v1/admin/events?cursor={cursor}");
        let (status, problem) = runtime.block_on(live.call(&request, key, json!({})));
        status == 410 && problem["code"] == "cursor_expired"
    });
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(audit.contains("create webhook") && audit.contains("delete webhook"), "{audit}");
}

#[test]
fn webhook_moves_on_however_its_endpoint_refuses_large_requests() {
    let home = TestHome::new();
    let (cluster, [api]) =
        start_cluster_with(&home, "[push]\nallow_plain = true\nallow_private = true\n");
    let key = &create_api_key(&cluster, "backend", &[]);
    let ann = &as_user(key, "ann");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut endpoints = Vec::new();
        for refusal in [Some(413), Some(500), None] {
            let address = free();
            let wanted =
                json!({ "url": format!("http://{address}/"), "types": ["message.created"] });
            endpoints.push((
                address,
                refusal,
                ok(api, &format!("POST {WEBHOOKS}"), key, wanted).await,
            ));
        }
        ok(api, "PUT /v1/admin/users/ann", key, json!({})).await;
        let group = json!({ "groupId": "team", "name": "Team", "members": [] });
        ok(api, "POST /v1/groups", ann, group).await;
        send(api, ann, 0..3).await;
        let text = format!("hi{}", "\n".repeat(52_000));
        let large = json!({ "groupId": "team", "messageId": "m3", "messageText": text });
        ok(api, "POST /v1/messages", ann, large).await;
        send(api, ann, 4..20).await;

        let checks = endpoints.into_iter().map(async |(address, refusal, webhook)| {
            let listener = TcpListener::bind(address).await.expect("the port is free");
            let secret = webhook["secret"].as_str().expect("a secret");
            let mut delivered: Vec<Value> = Vec::new();
            while delivered.len() < 20 {
                let mut fits = false;
                let status = |_: &str, bytes| {
                    fits = bytes <= 4096;
                    if fits { Some(204) } else { refusal }
                };
                let (_, mut batch) = receive(&listener, secret, status).await;
                batch.retain(|event| fits && delivered.iter().all(|old| old["id"] != event["id"]));
                delivered.extend(batch);
            }
            for (n, event) in delivered.iter().enumerate() {
                let text = if n == 3 { String::new() } else { format!("text {n}") };
                assert_eq!(event["data"]["messageId"], format!("m{n}"), "{refusal:?}");
                assert_eq!(event["data"]["messageText"], text, "{refusal:?}");
                assert_eq!(event["contentOmitted"] == true, n == 3, "{refusal:?}");
            }
        });
        timeout(2 * TEST_TIMEOUT, futures::future::join_all(checks))
            .await
            .expect("all events arrive");
    });
}
