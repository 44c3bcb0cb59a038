//! Tests on the shipped defaults that no JSON overflows a node's stack, and that the key which
//! `serde_json` reserves is refused in custom data, but is ordinary text inside a string.

use serde_json::json;

use crate::api::{as_user, create_api_key, start_default_cluster};
use crate::synod::{TestHome, stderr, stdout};

const KEY: &str = "$serde_json::private::RawValue";

/// Returns JSON that has 120 levels for each round if the strings under `key` are parsed too.
fn nested(key: &str, rounds: usize) -> String {
    (0..rounds).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
        format!(r#"{}{{"{key}":"{inner}"}}{}"#, "[".repeat(120), "]".repeat(120))
    })
}

#[test]
fn json_inside_a_string_is_never_parsed() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let key = &create_api_key(&cluster, "backend", &[]);
    let ann = &as_user(key, "ann");
    let custom = json!({ "text": nested(KEY, 15), "inner": [KEY] });
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let escaped_key = KEY.replace('$', "\\u0024");
        for body in [nested(KEY, 110), nested(&escaped_key, 110), "[".repeat(150_000)] {
            for (request, token) in [("POST /v1/sessions", ""), ("PUT /v1/admin/users/ann", key)] {
                let (status, problem) = api.call_raw(request, token, &body).await;
                assert_eq!(status, 400, "{request}: {problem}");
            }
        }
        let settings = json!({ "unknown": { KEY: nested(KEY, 110) } });
        let refused = cluster.admin_client().patch::<()>(&["settings"], &settings).await;
        assert!(
            matches!(refused, Err(client::RestError::Refused { status: 400, .. })),
            "{refused:?}"
        );

        let ok = async |request: &str, token: &str, body| {
            let (status, response) = api.call(request, token, body).await;
            assert!((200..300).contains(&status), "{request}: {status} {response}");
            response
        };
        let start = ok("GET /v1/admin/events", key, json!({})).await;
        ok("PUT /v1/admin/users/ann", key, json!({ "custom": custom })).await;
        let group = json!({ "groupId": "team", "name": "Team", "members": [], "custom": custom });
        ok("POST /v1/groups", ann, group).await;
        let message =
            json!({ "groupId": "team", "messageId": "m", "messageText": "hi", "custom": custom });
        let sent = ok("POST /v1/messages", ann, message).await;
        let reserved = json!({ "inner": { KEY: 7 } });
        for (request, token, mut body) in [
            ("PUT /v1/admin/users/ann", key, json!({})),
            ("POST /v1/groups", ann, json!({ "groupId": "other", "name": "Other", "members": [] })),
            ("POST /v1/messages", ann, json!({ "groupId": "team", "messageId": "n" })),
        ] {
            body["custom"] = reserved.clone();
            let (status, problem) = api.call(request, token, body).await;
            assert_eq!(status, 400, "{request}: {problem}");
            assert!(problem["detail"].to_string().contains(KEY), "{request}: {problem}");
        }
        let conversation = sent["conversationId"].as_str().expect("an id");
        let cursor = start["cursor"].as_str().expect("a cursor");
        for (request, token, copies) in [
            (format!("GET /v1/conversations/{conversation}/messages"), ann, 1),
            ("GET /v1/groups/team".to_owned(), ann, 1),
            (format!("GET /v1/admin/events?cursor={cursor}"), key, 3),
        ] {
            let response = ok(&request, token, json!({})).await.to_string();
            assert_eq!(response.matches(&custom.to_string()).count(), copies, "{request}");
        }
    });
    assert_eq!(cluster.run_ok(&["user", "show", "ann"])["custom"], custom);
    // The user's list of conversations is updated after the send.
    crate::synod::eventually("the export has the profile and the message", || {
        let export = home.run(&["user", "export", "ann", "--ctx", "synod"]);
        assert!(export.status.success(), "{}", stderr(&export));
        stdout(&export).matches(&custom.to_string()).count() >= 2
    });
}
