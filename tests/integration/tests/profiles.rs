//! Tests of avatars and of finding users, across nodes.

use serde_json::{Value, json};
use tests::{Cluster, ExternalClient, PASSWORD, cluster_test, expect_problem, holds_after};

use crate::status::UPDATE_DELAY;

#[cluster_test]
async fn avatar_is_served_safely_by_every_node_until_its_user_is_deleted() {
    const OWN: &str = "/v1/users/me/avatar";
    const ANNAS: &str = "/v1/users/avatar-anna/avatar";
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "avatar-anna").await;
    let ben = cluster.create_user(2, "avatar-ben").await;
    let mut image = b"\x89PNG\r\n\x1a\n".to_vec();
    image.resize(64 << 10, 7);
    let too_large = [image.as_slice(), b"x".as_slice()].concat();
    for (body, code) in
        [(b"<svg/>".as_slice(), "unsupported_media_type"), (too_large.as_slice(), "too_large")]
    {
        let refused = anna.request_raw("PUT", OWN, &[("Content-Type", "image/png")], body).await;
        assert_eq!(expect_problem(&refused)["code"], code);
    }
    let stored = anna.request_raw("PUT", OWN, &[("Content-Type", "text/html")], &image).await;
    assert_eq!(stored.status, 200, "{}", stored.json());
    let profile = ben.request_ok("GET", "/v1/users/avatar-anna", None).await;
    assert_eq!(profile["avatar"], stored.json()["avatar"]);
    let etag = format!("\"{}\"", profile["avatar"].as_str().expect("a version"));
    for node in cluster.node_ids() {
        let ben = ben.via(cluster.plain_address(node));
        let served = ben.request_raw("GET", ANNAS, &[], b"").await;
        assert!(served.body == image, "node {node}: status {}", served.status);
        for (name, value) in [
            ("content-type", "image/png"),
            ("x-content-type-options", "nosniff"),
            ("content-security-policy", "default-src 'none'; sandbox"),
            ("cache-control", "private, no-cache"),
            ("etag", etag.as_str()),
        ] {
            assert_eq!(served.header(name), Some(value), "node {node}");
        }
        let cached = ben.request_raw("GET", ANNAS, &[("If-None-Match", etag.as_str())], b"").await;
        assert_eq!(cached.status, 304);
    }
    anna.request_ok("DELETE", "/v1/users/me", Some(&json!({ "password": PASSWORD }))).await;
    assert_eq!(ben.request_err("GET", ANNAS, None).await.1["code"], "not_found");
    assert!(ben.request_ok("GET", "/v1/users/avatar-anna", None).await["avatar"].is_null());
}

async fn found_ids(client: &ExternalClient, query: &str) -> Vec<Value> {
    let found = client.request_ok("GET", &format!("/v1/users?query={query}"), None).await;
    let users = found["users"].as_array().expect("an array");
    users.iter().map(|profile| profile["userId"].clone()).collect()
}

#[cluster_test]
async fn users_are_found_by_name_on_every_node_once_the_setting_allows_it() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "people-anna").await;
    let ben = cluster.create_user(2, "People-Ben").await;
    let name = json!({ "displayName": "Ben Quéxton" });
    ben.request_ok("PUT", "/v1/users/me/profile", Some(&name)).await;
    assert_eq!(found_ids(&anna, "People-Ben").await, ["People-Ben"]);
    assert!(found_ids(&anna, "people-").await.is_empty());

    let operator = cluster.operator().await;
    operator.ok("PATCH /v1/cluster/settings", json!({ "user_search": true })).await;
    for node in cluster.node_ids() {
        let anna = anna.via(cluster.plain_address(node));
        holds_after(UPDATE_DELAY, "the node finds users by name", async || {
            found_ids(&anna, "QUEX").await == ["People-Ben"]
                && found_ids(&anna, "people-").await == ["People-Ben", "people-anna"]
        })
        .await;
    }
    ben.request_ok("PUT", "/v1/blocks/people-anna", None).await;
    assert_eq!(found_ids(&anna, "people-").await, ["people-anna"]);
}
