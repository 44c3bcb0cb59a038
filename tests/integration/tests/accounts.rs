//! Tests of accounts, sessions and tokens, and of the error format shared by all endpoints.

use serde_json::{Value, json};
use tests::http::percent_encode;
use tests::{Cluster, ExternalClient, PASSWORD, cluster_test, expect_problem};

use crate::sessions::{REVOCATION_TIMEOUT, assert_session_ended};

fn credentials(user: &str, password: &str) -> Value {
    json!({ "userId": user, "password": password, "deviceName": "laptop" })
}

#[cluster_test]
async fn valid_user_ids_can_register_and_be_addressed_url_encoded() {
    let cluster = Cluster::start().await;
    let reader = cluster.create_user(1, "alphabet-reader").await;
    let mut chat = reader.open_chat().await;
    let longest = "x".repeat(64);
    let ids = ["q", "aZ09._-=+/", "bm9ib2R5+/8=", "/", "a/b", "...", "+", longest.as_str()];
    for (node, id) in cluster.node_ids().cycle().zip(ids) {
        let recipient = cluster.create_user(node, id).await;
        assert_eq!(recipient.user, id);
        let escaped = percent_encode(id);
        let stored = chat.send_text_ok(id, "m1", "to you").await;
        assert_eq!(stored["receiverId"], id);
        let presence = recipient.request_ok("GET", &format!("/v1/presence/{escaped}"), None).await;
        assert_eq!(presence["userId"], id);
        let page = reader.request_ok("GET", &format!("/messages/{escaped}"), None).await;
        assert_eq!(tests::payload_items(&page).len(), 1, "{page}");
        let own = recipient.request_ok("GET", "/messages/alphabet-reader", None).await;
        assert_eq!(tests::payload_items(&own)[0]["receiverId"], id, "{own}");
    }
}

#[cluster_test]
async fn invalid_ids_are_refused_with_the_field_name() {
    let cluster = Cluster::start().await;
    let too_long = "x".repeat(65);
    for id in ["", ".", "..", "a b", "ä", "a%", "a\n", "a@b", too_long.as_str()] {
        let response = cluster.api(1).send_json("POST /v1/users", credentials(id, PASSWORD)).await;
        let error = expect_problem(&response);
        assert!([400, 422].contains(&response.status), "{id:?}: {error}");
        assert_eq!(error["field"], "userId", "{id:?}");
    }
    let client = cluster.create_user(2, "dotty").await;
    for path in ["/messages/%2E", "/messages/%2E%2E", "/v1/presence/%2E%2E", "/messages/a%20b"] {
        let (status, error) = client.request_err("GET", path, None).await;
        assert_eq!(status, 400, "{path}: {error}");
    }
    let group = json!({ "groupId": "..", "name": "", "members": [] });
    let (status, error) = client.request_err("POST", "/v1/groups", Some(&group)).await;
    assert_eq!((status, &error["field"]), (400, &json!("groupId")));
}

#[cluster_test]
async fn users_and_groups_share_one_namespace_on_every_node() {
    let cluster = Cluster::start().await;
    let first = cluster.create_user(1, "taken").await;
    let group = json!({ "groupId": "taken-group", "name": "G", "members": [] });
    first.request_ok("POST", "/v1/groups", Some(&group)).await;
    for node in cluster.node_ids() {
        for name in ["taken", "taken-group"] {
            let response = cluster
                .api(node)
                .send_json("POST /v1/users", credentials(name, "another password"))
                .await;
            assert_eq!(
                (response.status, &expect_problem(&response)["code"]),
                (409, &json!("name_taken"))
            );
            let group = json!({ "groupId": name, "name": "G", "members": [] });
            let via_node = first.via(cluster.plain_address(node));
            let (status, error) = via_node.request_err("POST", "/v1/groups", Some(&group)).await;
            assert_eq!((status, &error["code"]), (409, &json!("name_taken")), "{name}");
        }
    }
    // The original password still works.
    ExternalClient::log_in(cluster.plain_address(3), "taken", "again").await;
}

#[cluster_test]
async fn only_one_concurrent_registration_of_a_name_succeeds() {
    let cluster = Cluster::start().await;
    let attempts = cluster.node_ids().cycle().zip(0..6).map(|(node, n)| {
        let body = credentials("raced", &format!("secret-{n}"));
        let cluster = &cluster;
        async move { cluster.api(node).send_json("POST /v1/users", body).await.status }
    });
    let statuses = futures::future::join_all(attempts).await;
    let created = statuses.iter().filter(|status| **status == 201).count();
    let taken = statuses.iter().filter(|status| **status == 409).count();
    assert_eq!((created, taken), (1, 5), "{statuses:?}");
}

#[cluster_test]
async fn unknown_user_and_wrong_password_get_the_same_response() {
    let cluster = Cluster::start().await;
    cluster.create_user(1, "guarded").await;
    for node in cluster.node_ids() {
        let mut responses = Vec::new();
        for (user, password) in
            [("guarded", "wrong"), ("nobody-here", "wrong"), ("no such id", "wrong")]
        {
            let response =
                cluster.api(node).send_json("POST /v1/sessions", credentials(user, password)).await;
            assert_eq!(response.status, 401);
            let mut headers = response.headers.clone();
            // Before comparing the responses, leave out the headers that differ between any two
            // requests. It is safe to leave out the rate limit header: it depends only on the
            // number of attempts from this address, so it reveals nothing about the user.
            headers.retain(|(name, _)| !["date", "ratelimit", "x-request-id"].contains(&&**name));
            let mut problem = expect_problem(&response);
            problem["request_id"].take();
            responses.push((headers, problem));
        }
        assert_eq!(responses[0].1["retryable"], json!(false));
        assert!(responses.iter().all(|one| *one == responses[0]), "{responses:?}");
    }
}

#[cluster_test]
async fn new_session_has_all_fields_and_is_valid_on_every_node() {
    let cluster = Cluster::start().await;
    cluster.create_user(1, "complete").await;
    let mut devices = Vec::new();
    for node in cluster.node_ids() {
        let response = cluster
            .api(node)
            .send_json("POST /v1/sessions", credentials("complete", PASSWORD))
            .await;
        assert_eq!(response.status, 201);
        let session = response.json();
        let device = &session["deviceId"];
        let expires = &session["expiresAt"];
        assert_eq!(session["userId"], "complete");
        let device = device.as_str().expect("a device id");
        assert_ne!(device, "0000000000000000", "device id 0 is reserved");
        devices.push(device.to_owned());
        let expires = expires.as_str().expect("a timestamp");
        assert!(expires.ends_with('Z') && expires.contains('T'), "RFC 3339: {expires}");
        let client = ExternalClient::from_session(cluster.plain_address(node), &session);
        for other in cluster.node_ids() {
            client
                .via(cluster.plain_address(other))
                .request_ok("GET", "/v1/conversations", None)
                .await;
        }
    }
    devices.sort_unstable();
    devices.dedup();
    assert_eq!(devices.len(), cluster.node_ids().count(), "each session gets its own device id");
    let without_device_name = json!({ "userId": "complete", "password": PASSWORD });
    assert_eq!(
        cluster.api(1).send_json("POST /v1/sessions", without_device_name).await.status,
        201
    );
}

#[cluster_test]
async fn reusing_a_refresh_token_ends_the_session() {
    let cluster = Cluster::start().await;
    let old = cluster.create_user(1, "fresh").await;
    let mut conn = old.via(cluster.plain_address(3)).open_chat().await;
    let body = json!({ "refreshToken": old.refresh });
    let response = cluster.api(2).send_json("POST /v1/sessions/refresh", body).await;
    assert_eq!(response.status / 100, 2, "{}", response.json());
    let new = ExternalClient::from_session(cluster.plain_address(2), &response.json());
    assert_eq!((&new.user, &new.device), (&old.user, &old.device), "the same session");
    assert_ne!(new.refresh, old.refresh, "refresh tokens rotate");
    for node in cluster.node_ids() {
        new.via(cluster.plain_address(node)).request_ok("GET", "/v1/conversations", None).await;
    }
    let next = cluster
        .api(3)
        .send_json("POST /v1/sessions/refresh", json!({ "refreshToken": new.refresh }))
        .await;
    let next = ExternalClient::from_session(cluster.plain_address(3), &next.json());

    for stale in [&old.refresh, &new.refresh] {
        let response = cluster
            .api(1)
            .send_json("POST /v1/sessions/refresh", json!({ "refreshToken": stale }))
            .await;
        assert_eq!(response.status, 401, "{}", expect_problem(&response));
    }
    let response = cluster
        .api(1)
        .send_json("POST /v1/sessions/refresh", json!({ "refreshToken": next.refresh }))
        .await;
    assert_eq!(response.status, 401, "token reuse indicates theft, so the whole session ends");
    let (error, _) = conn.wait_for_close(REVOCATION_TIMEOUT).await;
    assert_eq!(error["code"], "session_ended", "{error}");
    for garbage in ["", "x", "a.b.c"] {
        let response = cluster
            .api(1)
            .send_json("POST /v1/sessions/refresh", json!({ "refreshToken": garbage }))
            .await;
        assert_eq!(response.status, 401, "{}", expect_problem(&response));
    }
}

#[cluster_test]
async fn ended_session_is_refused_by_every_node_and_its_connections_close() {
    let cluster = Cluster::start().await;
    let leaving = cluster.create_user(1, "leaving").await;
    let staying = leaving.new_device("second").await;
    let mut conns = Vec::new();
    for node in cluster.node_ids() {
        conns.push(leaving.via(cluster.plain_address(node)).open_chat().await);
    }
    let mut other_conn = staying.open_chat().await;
    let response = leaving.request("DELETE", "/v1/sessions/current", None).await;
    assert_eq!(response.status, 204, "{:?}", response.body);
    assert_session_ended(&cluster, &leaving, &mut conns).await;
    for node in cluster.node_ids() {
        let via_node = leaving.via(cluster.plain_address(node));
        let mut chat = via_node.open_chat_unauthenticated("").await;
        chat.send_raw(&json!({ "token": leaving.token }).to_string()).await;
        let (error, _) = chat.wait_for_close(REVOCATION_TIMEOUT).await;
        assert_eq!(error["code"], "session_ended", "{error}");
    }
    let body = json!({ "refreshToken": leaving.refresh });
    assert_eq!(cluster.api(2).send_json("POST /v1/sessions/refresh", body).await.status, 401);
    other_conn.send_text_ok("leaving", "m1", "the other device goes on").await;
    staying.request_ok("GET", "/v1/conversations", None).await;
}

#[cluster_test]
async fn protected_routes_require_a_bearer_token() {
    let cluster = Cluster::start().await;
    let calls = [
        ("DELETE", "/v1/sessions/current"),
        ("GET", "/messages/anybody"),
        ("GET", "/v1/messages/00000000000000000000000000000000-1"),
        ("GET", "/v1/presence/anybody"),
        ("GET", "/v1/conversations"),
        ("POST", "/v1/groups"),
        ("GET", "/v1/groups/any"),
        ("POST", "/v1/groups/any/members"),
        ("DELETE", "/v1/groups/any/members/body"),
    ];
    for (method, path) in calls {
        for api in [cluster.api(2), cluster.api(2).with_token("not.a.token")] {
            let response = api.send_json(&format!("{method} {path}"), json!({})).await;
            let error = expect_problem(&response);
            assert_eq!(
                (response.status, &error["code"]),
                (401, &json!("unauthenticated")),
                "{path}"
            );
            assert_eq!(response.header("www-authenticate"), Some("Bearer"), "{path}");
        }
    }
}

#[cluster_test]
async fn wrong_field_types_are_refused_and_unknown_fields_ignored() {
    let cluster = Cluster::start().await;
    let client = cluster.create_user(1, "typist").await;
    let cases = [
        ("/v1/users", json!({ "userId": 5, "password": "p" }), "userId"),
        ("/v1/users", json!({ "userId": "typist-2", "password": ["p"] }), "password"),
        ("/v1/users", json!({ "userId": "typist-2" }), "password"),
        ("/v1/sessions", json!({ "userId": {}, "password": "p" }), "userId"),
        ("/v1/sessions", json!({ "userId": "typist", "password": 1 }), "password"),
        (
            "/v1/sessions",
            json!({ "userId": "typist", "password": PASSWORD, "deviceName": 5 }),
            "deviceName",
        ),
        ("/v1/sessions/refresh", json!({ "refreshToken": 7 }), "refreshToken"),
        ("/v1/sessions/refresh", json!({}), "refreshToken"),
        ("/v1/groups", json!({ "groupId": 1, "name": "G", "members": [] }), "groupId"),
        ("/v1/groups", json!({ "name": {}, "members": [] }), "name"),
        ("/v1/groups", json!({ "name": "G", "members": "typist" }), "members"),
        ("/v1/groups", json!({ "name": "G", "members": [1] }), "members"),
        ("/v1/groups", json!({ "name": "G", "members": [], "history": true }), "history"),
        ("/v1/groups", json!({ "name": "G", "members": [], "history": "none" }), "history"),
    ];
    for (path, body, field) in cases {
        let (status, error) = client.request_err("POST", path, Some(&body)).await;
        assert!([400, 422].contains(&status), "{path} {body}: {error}");
        assert_eq!(error["field"], field, "{path} {body}");
        assert!(error["detail"].as_str().expect("text").contains(field), "{error}");
    }
    let extra_fields =
        json!({ "userId": "typist-3", "password": PASSWORD, "colour": "red", "age": 7 });
    assert_eq!(cluster.api(1).send_json("POST /v1/users", extra_fields).await.status, 201);
}

#[cluster_test]
async fn bad_requests_paths_and_methods_return_problem_details() {
    let cluster = Cluster::start().await;
    let client = cluster.create_user(3, "clumsy").await;
    let huge = format!("{{\"userId\":\"{}\"}}", "x".repeat(460 << 10));
    let cases = [
        ("POST", "/v1/users", "{\"userId\":", 400, "invalid_request"),
        ("POST", "/v1/users", "[1]", 400, "invalid_request"),
        ("POST", "/v1/users", "", 400, "invalid_request"),
        ("POST", "/v1/users", huge.as_str(), 413, "too_large"),
        ("GET", "/v1/messages/no-id", "", 400, "invalid_request"),
        ("GET", "/v1/presence/%FF", "", 400, "invalid_request"),
        ("GET", "/messages/clumsy?consistency=maybe", "", 400, "invalid_request"),
        ("GET", "/nowhere", "", 404, "not_found"),
        ("GET", "/v2/users", "", 404, "not_found"),
        ("GET", "/v1/users/clumsy/secrets", "", 404, "not_found"),
        ("POST", "/v1/nothing", "{}", 404, "not_found"),
        ("PUT", "/v1/users", "", 405, "method_not_allowed"),
        ("PUT", "/v1/sessions", "{}", 405, "method_not_allowed"),
        ("DELETE", "/messages/clumsy", "", 405, "method_not_allowed"),
        ("PATCH", "/v1/groups", "{}", 405, "method_not_allowed"),
        ("GET", "/chat", "", 400, "invalid_request"),
        ("GET", "/chat?encoding=morse", "", 400, "invalid_request"),
    ];
    for (method, path, body, status, code) in cases {
        let headers = [("Content-Type", "application/json")];
        let response = client.request_raw(method, path, &headers, body.as_bytes()).await;
        let error = expect_problem(&response);
        assert_eq!(
            (response.status, &error["code"]),
            (status, &json!(code)),
            "{method} {path} {error}"
        );
        assert_eq!(error["retryable"], json!(false));
    }
}
