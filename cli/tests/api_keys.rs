//! API keys, the audit log and request ids, on the real binary with default settings.

use serde_json::{Value, json};

use crate::api::{RestClient, as_user, create_api_key, start_default_cluster};
use crate::node_clients::TestCluster;
use crate::synod::{TestHome, eventually, http_request, http_request_with_token};

/// Returns the head and the body of the response to `GET path`.
fn get(node: RestClient, path: &str, token: &str) -> (String, Value) {
    let response = http_request_with_token(node.node, "GET", path, token, "");
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    (head.to_owned(), serde_json::from_str(body).unwrap_or_default())
}

/// Returns the problem code, or `ok`, once the node gives an answer that is not retryable.
fn code(node: RestClient, path: &str, token: &str) -> String {
    let mut body = Value::Null;
    eventually("the node answers", || {
        body = get(node, path, token).1;
        body["retryable"] != true
    });
    body["code"].as_str().unwrap_or("ok").to_owned()
}

#[test]
fn keys_work_on_every_node_until_revoked_and_leave_an_audit_trail() {
    const PATH: &str = "/v1/conversations";
    let home = TestHome::new();
    let (mut cluster, nodes) = start_default_cluster::<3>(&home);
    cluster.run_ok(&["settings", "set", "open_registration=true"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let token = runtime.expect("a runtime").block_on(async {
        nodes[0].register("ann", "a long password").await;
        nodes[0].session("ann", "a long password").await
    });
    let key = create_api_key(&cluster, "backend", &[]);
    let narrow = create_api_key(&cluster, "feed", &["events"]);
    let ann = as_user(&key, "ann");
    for node in nodes {
        assert_eq!(code(node, PATH, &ann), "ok");
        assert_eq!(code(node, PATH, &as_user(&narrow, "ann")), "insufficient_scope");
        assert_eq!(code(node, PATH, &as_user(&key, "nobody")), "no_such_user");
        assert_eq!(code(node, PATH, &as_user(&token, "ann")), "not_allowed");
        assert_eq!(code(node, "/chat", &ann), "not_allowed");
        assert_eq!(code(node, "/v1/cluster", &key), "unauthenticated");
    }
    let listed = cluster.run_ok(&["api-key", "ls"]);
    assert_eq!(listed["keys"][1]["scopes"], json!(["events"]), "{listed}");
    assert!(!listed.to_string().contains(&key));
    assert!(cluster.try_run(&["api-key", "create", "backend"]).is_none(), "the name is taken");

    let (head, problem) = get(nodes[1], PATH, &key);
    assert_eq!(problem["field"], "Synod-User", "{problem}");
    let id = problem["request_id"].as_str().expect("a request id");
    assert!(head.contains(&format!("x-request-id: {id}")), "{head}");
    assert!(head.contains(r#"ratelimit-policy: "api-key";q=100000;w=2"#), "{head}");
    let with_id = |id: &str| format!("{ann}\r\nx-request-id: {id}");
    assert!(get(nodes[1], PATH, &with_id("mine-1")).0.contains("x-request-id: mine-1"));
    assert!(!get(nodes[1], PATH, &with_id("\"mine")).0.contains("mine"));
    assert!(http_request(cluster.nodes[0].operations, "GET", "/livez").contains("x-request-id: "));

    cluster.run_ok(&["api-key", "revoke", "feed"]);
    for node in nodes {
        eventually("the key is refused", || code(node, PATH, &narrow) == "unauthenticated");
    }
    audit_log_pages_and_filters(&cluster);

    // Without a quorum a node cannot know whether the key was revoked.
    cluster.kill(1);
    cluster.kill(2);
    eventually("the key is no longer accepted", || {
        get(nodes[2], PATH, &key).1["code"] == "unavailable"
    });
    eventually("the failure is logged with its id", || {
        get(nodes[2], PATH, &with_id("no-quorum"));
        cluster.nodes[2].log().contains("no-quorum")
    });
}

fn audit_log_pages_and_filters(cluster: &TestCluster<'_>) {
    let list = |args: &[&str]| cluster.run_ok(&[&["audit", "ls"], args].concat());
    let records = |list: &Value| list["records"].as_array().expect("records").clone();
    cluster.run_ok(&["node", "release-reserve", "2"]);
    let all = records(&list(&[]));
    let find = |action| all.iter().find(|record| record["action"] == action).expect(action);
    let operator = find("API key feed revoked")["actor"].as_str().expect("a name");
    assert_eq!(find("node 2: disk reserve released")["actor"], operator);

    let own: Vec<_> = all.iter().filter(|record| record["actor"] == operator).cloned().collect();
    assert!(own.len() < all.len());
    let first = list(&["--actor", operator, "--limit", "2", "--addr", "2"]);
    let next = first["next"].as_str().expect("a cursor");
    let rest = list(&["--actor", operator, "--after", next, "--addr", "3"]);
    assert_eq!((records(&first).len(), &rest["next"]), (2, &Value::Null));
    assert_eq!([records(&first), records(&rest)].concat(), own);
    assert_eq!(records(&list(&["--actor", operator, "--since", "1h"])), own);
    assert!(records(&list(&["--until", "1h"])).is_empty());
    assert!(records(&list(&["--since", "2999-01-01T00:00:00Z"])).is_empty());
}
