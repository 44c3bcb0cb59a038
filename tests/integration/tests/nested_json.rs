//! Tests that no JSON input overflows a node's stack.
//!
//! `serde_json` reserves one object key (`KEY`), whose string value it parses as more JSON. The
//! node must refuse that key in custom data, but treat it as ordinary text inside a string.

use std::time::Duration;

use chat::{ConversationId, GroupId};
use serde_json::{Value, json};
use tests::{Cluster, RestClient, cluster_test, holds_after};

const KEY: &str = "$serde_json::private::RawValue";

/// Returns 120 levels of nested JSON. At the innermost level, the string under `key` contains more
/// such JSON, and this repeats `rounds` times.
///
/// A parser that also parsed those strings would descend 120 levels per round.
fn nested(key: &str, rounds: usize) -> String {
    (0..rounds).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
        format!(r#"{}{{"{key}":"{inner}"}}{}"#, "[".repeat(120), "]".repeat(120))
    })
}

#[cluster_test]
async fn json_inside_a_string_is_never_parsed() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let anonymous = cluster.api(1);
    let ann = backend.as_user("ann");
    let custom = json!({ "text": nested(KEY, 15), "inner": [KEY] });
    let escaped_key = KEY.replace('$', "\\u0024");
    for body in [nested(KEY, 110), nested(&escaped_key, 110), "[".repeat(150_000)] {
        for (request, client) in
            [("POST /v1/sessions", &anonymous), ("PUT /v1/admin/users/ann", &backend)]
        {
            let (status, problem) = client.call_raw(request, &body).await;
            assert_eq!(status, 400, "{request}: {problem}");
        }
    }
    let settings = json!({ "unknown": { KEY: nested(KEY, 110) } });
    assert_eq!(cluster.operator().await.call("PATCH /v1/cluster/settings", settings).await.0, 400);

    let cursor = backend.feed_cursor().await;
    ok(&backend, "PUT /v1/admin/users/ann", json!({ "custom": custom })).await;
    let group = json!({ "groupId": "team", "name": "Team", "members": [], "custom": custom });
    ok(&ann, "POST /v1/groups", group).await;
    let message =
        json!({ "groupId": "team", "messageId": "m", "messageText": "hi", "custom": custom });
    ok(&ann, "POST /v1/messages", message).await;
    for (request, client, mut body) in [
        ("PUT /v1/admin/users/ann", &backend, json!({})),
        ("POST /v1/groups", &ann, json!({ "groupId": "other", "name": "Other", "members": [] })),
        ("POST /v1/messages", &ann, json!({ "groupId": "team", "messageId": "n" })),
    ] {
        body["custom"] = json!({ "inner": { KEY: 7 } });
        let (status, problem) = client.call(request, body).await;
        assert_eq!(status, 400, "{request}: {problem}");
        assert!(problem["detail"].to_string().contains(KEY), "{request}: {problem}");
    }
    let copies = async |client, path: &str| {
        ok(client, &format!("GET {path}"), Value::Null).await.matches(&custom.to_string()).count()
    };
    let conversation = ConversationId::group(&GroupId::parse("team").expect("valid"));
    assert_eq!(copies(&ann, &format!("/v1/conversations/{conversation}/messages")).await, 1);
    assert_eq!(copies(&ann, "/v1/groups/team").await, 1);
    assert_eq!(copies(&backend, &format!("/v1/admin/events?cursor={cursor}")).await, 3);
    assert_eq!(copies(&backend, "/v1/admin/users/ann").await, 1);
    // The user's conversation list is updated asynchronously after the send, so the export may not
    // have the message at once.
    holds_after(Duration::from_secs(1), "the export has the profile and the message", async || {
        copies(&backend, "/v1/admin/users/ann/export").await >= 2
    })
    .await;
}

/// Like [`RestClient::ok`], but leaves the response unparsed.
async fn ok(client: &RestClient, request: &str, body: Value) -> String {
    let response = client.send_json(request, body).await;
    let text = String::from_utf8(response.body).expect("UTF-8");
    assert_eq!(response.status / 100, 2, "{request}: {text}");
    text
}
