//! Tests of session management (listing, remote logout, password changes) and of user profiles.

use std::time::Duration;

use serde_json::{Value, json};
use tests::{
    ChatConnection, Cluster, ExternalClient, PASSWORD, cluster_test, expect_problem, holds_after,
};

use crate::status::UPDATE_DELAY;

/// How long a node may still accept a session after it has ended.
pub(crate) const REVOCATION_TIMEOUT: Duration = Duration::from_secs(5);

async fn list_sessions(client: &ExternalClient) -> Vec<Value> {
    let response = client.request_ok("GET", "/v1/sessions", None).await;
    response["sessions"].as_array().expect("a list").clone()
}

/// Returns whether every node responds to `GET path` with `status`.
pub(crate) async fn all_nodes_respond(
    cluster: &Cluster,
    client: &ExternalClient,
    path: &str,
    status: u16,
) -> bool {
    for node in cluster.node_ids() {
        if client.via(cluster.plain_address(node)).request("GET", path, None).await.status != status
        {
            return false;
        }
    }
    true
}

/// Asserts that the session's connections close and that every node refuses it in time.
pub(crate) async fn assert_session_ended(
    cluster: &Cluster,
    client: &ExternalClient,
    conns: &mut [ChatConnection],
) {
    for conn in conns {
        let (error, _) = conn.wait_for_close(REVOCATION_TIMEOUT).await;
        assert_eq!(error["code"], "session_ended", "{error}");
    }
    holds_after(REVOCATION_TIMEOUT, "every node refuses the session", async || {
        all_nodes_respond(cluster, client, "/v1/conversations", 401).await
    })
    .await;
}

#[cluster_test]
async fn every_node_lists_all_sessions_and_marks_the_current_one() {
    let cluster = Cluster::start().await;
    let first = cluster.create_user(1, "lister").await;
    let second = first.new_device("tablet").await;
    for node in cluster.node_ids() {
        for client in [&first, &second] {
            let sessions = list_sessions(&client.via(cluster.plain_address(node))).await;
            let names: Vec<_> =
                sessions.iter().map(|session| session["deviceName"].clone()).collect();
            assert_eq!(names, ["first", "tablet"]);
            let current: Vec<_> =
                sessions.iter().filter(|session| session["current"] == true).collect();
            assert_eq!(current.len(), 1);
            assert_eq!(current[0]["deviceId"], json!(client.device));
        }
    }
    // Opening a connection advances `lastSeen` for that session only.
    let last_seen =
        |sessions: &[Value], index: usize| sessions[index]["lastSeen"].as_str().map(str::to_owned);
    let before = list_sessions(&first).await;
    let conn = second.via(cluster.plain_address(3)).open_chat().await;
    holds_after(UPDATE_DELAY, "the connection is recorded", async || {
        last_seen(&list_sessions(&first).await, 1) != last_seen(&before, 1)
    })
    .await;
    let after = list_sessions(&first).await;
    assert!(last_seen(&after, 1) > last_seen(&before, 1), "{after:?}");
    assert_eq!(last_seen(&after, 0), last_seen(&before, 0), "{after:?}");
    conn.close().await;
}

#[cluster_test]
async fn remote_logout_revokes_the_session_and_closes_its_connections() {
    let cluster = Cluster::start().await;
    let current = cluster.create_user(1, "remote").await;
    let lost = current.new_device("lost phone").await;
    let other_user = cluster.create_user(2, "remote-stranger").await;
    let mut conns = Vec::new();
    for node in cluster.node_ids() {
        conns.push(lost.via(cluster.plain_address(node)).open_chat().await);
    }
    let path = format!("/v1/sessions/{}", lost.device);
    let (status, error) = other_user.request_err("DELETE", &path, None).await;
    assert_eq!(
        (status, &error["code"]),
        (404, &json!("no_such_device")),
        "users can end only their own sessions"
    );
    assert_eq!(current.request_json("DELETE", &path, None).await.0, 204);
    assert_session_ended(&cluster, &lost, &mut conns).await;
    let (status, error) = current.request_err("DELETE", &path, None).await;
    assert_eq!(
        (status, &error["code"]),
        (404, &json!("no_such_device")),
        "the session has already ended"
    );
    // Every encoding uses 0 for "no device". A request with an all-zero device id must therefore be
    // refused before it becomes a command in the log.
    for invalid_id in ["xyz", "0000000000000000"] {
        let path = format!("/v1/sessions/{invalid_id}");
        let (status, error) = current.request_err("DELETE", &path, None).await;
        assert_eq!((status, &error["field"]), (400, &json!("device")), "{invalid_id}");
    }
    let names: Vec<_> =
        list_sessions(&current).await.iter().map(|session| session["deviceName"].clone()).collect();
    assert_eq!(names, ["first"]);
    let body = json!({ "refreshToken": lost.refresh });
    let (status, _) = cluster.api(3).call("POST /v1/sessions/refresh", body).await;
    assert_eq!(status, 401, "the refresh token is revoked too");
}

#[cluster_test]
async fn password_change_ends_other_sessions_and_revokes_the_old_password() {
    let cluster = Cluster::start().await;
    let current = cluster.create_user(2, "changer").await;
    let other = current.new_device("elsewhere").await;
    let mut conns = [other.via(cluster.plain_address(3)).open_chat().await];
    let mut current_conn = current.via(cluster.plain_address(1)).open_chat().await;
    const PATH: &str = "/v1/users/me/password";
    let change = |old: &str, new: &str| json!({ "oldPassword": old, "newPassword": new });

    let (status, error) =
        current.request_err("PUT", PATH, Some(&change("a guess", "my own password"))).await;
    assert_eq!((status, &error["code"]), (401, &json!("wrong_credentials")));
    let (status, error) = current.request_err("PUT", PATH, Some(&change(PASSWORD, ""))).await;
    assert_eq!((status, &error["field"]), (400, &json!("newPassword")));
    other.request_ok("GET", "/v1/conversations", None).await;

    let changed = current.request_json("PUT", PATH, Some(&change(PASSWORD, "a better one"))).await;
    assert_eq!(changed.0, 204, "{}", changed.1);
    assert_session_ended(&cluster, &other, &mut conns).await;
    current_conn.send_text_ok("changer", "m1", "this session goes on").await;
    for (node, password, status) in [(1, PASSWORD, 401), (2, "a better one", 201)] {
        let login = json!({ "userId": "changer", "password": password });
        let response = cluster.api(node).send_json("POST /v1/sessions", login).await;
        assert_eq!(response.status, status, "{password}");
        if status == 401 {
            assert_eq!(expect_problem(&response)["code"], "wrong_credentials");
        }
    }
}

#[cluster_test]
async fn profile_update_is_visible_on_every_node() {
    let cluster = Cluster::start().await;
    let owner = cluster.create_user(1, "shown").await;
    let reader = cluster.create_user(2, "profile-reader").await;
    let initial = reader.request_ok("GET", "/v1/users/shown", None).await;
    assert_eq!(initial["displayName"], "");
    for (node, name) in [(1, "Shown the First"), (3, "Shown ☂")] {
        let owner_via_node = owner.via(cluster.plain_address(node));
        let profile = json!({ "displayName": name });
        assert_eq!(
            owner_via_node.request_json("PUT", "/v1/users/me/profile", Some(&profile)).await.0,
            204
        );
        for node in cluster.node_ids() {
            let reader_via_node = reader.via(cluster.plain_address(node));
            let profile = reader_via_node.request_ok("GET", "/v1/users/shown", None).await;
            assert_eq!(profile["displayName"], name);
            assert_eq!(profile["userId"], "shown");
        }
    }
    let too_long = json!({ "displayName": "x".repeat(257) });
    let (status, error) = owner.request_err("PUT", "/v1/users/me/profile", Some(&too_long)).await;
    assert_eq!((status, &error["expected"]), (413, &json!(256)));
    let (status, error) = reader.request_err("GET", "/v1/users/nobody-at-all", None).await;
    assert_eq!((status, &error["code"]), (404, &json!("no_such_user")));
}
