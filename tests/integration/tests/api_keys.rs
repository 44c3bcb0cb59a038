//! API keys, their audit records, and request ids.

use std::time::Duration;

use serde_json::Value;
use tests::{Cluster, RestClient, cluster_test, holds_after};

const REQUEST: &str = "GET /v1/conversations";
/// Every node must reject a revoked API key within this time (invariant D20 of
/// `docs/design/invariants.md`).
const REVOCATION_DELAY: Duration = Duration::from_secs(5);

async fn problem_code(client: &RestClient, request: &str) -> Value {
    client.call(request, Value::Null).await.1["code"].take()
}

#[cluster_test]
async fn keys_work_on_every_node_until_revoked_and_leave_an_audit_trail() {
    let mut cluster = Cluster::start().await;
    let nodes: Vec<_> = cluster.node_ids().map(|node| cluster.plain_address(node)).collect();
    let session = cluster.create_user(1, "ann").await.rest();
    let key = cluster.create_api_key("backend", &[]).await;
    let narrow = cluster.create_api_key("feed", &["events"]).await;
    for node in &nodes {
        key.as_user("ann").via(*node).ok(REQUEST, Value::Null).await;
        for (client, request, code) in [
            (narrow.as_user("ann"), REQUEST, "insufficient_scope"),
            (key.as_user("nobody"), REQUEST, "no_such_user"),
            (session.as_user("ann"), REQUEST, "not_allowed"),
            (key.as_user("ann"), "GET /chat", "not_allowed"),
            (key.clone(), "GET /v1/cluster", "unauthenticated"),
        ] {
            assert_eq!(problem_code(&client.via(*node), request).await, code, "{request}");
        }
    }

    let operator = cluster.operator().await;
    operator.ok("DELETE /v1/cluster/api-keys/feed", Value::Null).await;
    holds_after(REVOCATION_DELAY, "every node refuses the key", async || {
        let mut is_refused = true;
        for node in &nodes {
            is_refused &= problem_code(&narrow.via(*node), REQUEST).await == "unauthenticated";
        }
        is_refused
    })
    .await;
    let audit = operator.get("/v1/cluster/audit?actor=tester").await;
    assert!(audit.to_string().contains("API key feed revoked"), "{audit}");

    // Without a quorum, a node cannot know whether the key was revoked, so it must stop accepting
    // the key.
    (1..=3).for_each(|node| cluster.kill(node));
    holds_after(REVOCATION_DELAY, "the key is no longer accepted", async || {
        problem_code(&key.via(cluster.plain_address(5)), REQUEST).await == "unavailable"
    })
    .await;
}

#[cluster_test]
async fn responses_carry_a_request_id_and_the_rate_limit_of_the_key() {
    let cluster = Cluster::start().await;
    cluster.create_user(1, "ann").await;
    let key = cluster.create_api_key("backend", &[]).await;
    let response = key.send(REQUEST, &[], b"").await;
    let problem = response.json();
    assert_eq!(problem["field"], "Synod-User", "{problem}");
    assert_eq!(problem["request_id"], response.header("x-request-id").expect("an id"));
    assert_eq!(response.header("ratelimit-policy"), Some(r#""api-key";q=100000;w=2"#));

    let ann = key.as_user("ann");
    let valid = ann.send(REQUEST, &[("x-request-id", "mine-1")], b"").await;
    assert_eq!(valid.header("x-request-id"), Some("mine-1"));
    let invalid = ann.send(REQUEST, &[("x-request-id", "\"mine")], b"").await;
    assert!(invalid.headers.iter().all(|(_, value)| !value.contains("mine")), "{invalid:?}");
    let probe = cluster.operations(1).send("GET /livez", &[], b"").await;
    assert!(probe.header("x-request-id").is_some());
}
