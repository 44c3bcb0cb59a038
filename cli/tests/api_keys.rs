//! The commands `api-key` and `audit`, and request ids in the log.

use serde_json::{Value, json};
use tests::wait_until;

use crate::api::{create_api_key, start_default_cluster};
use crate::node_clients::TestCluster;
use crate::synod::TestHome;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn commands_manage_keys_and_page_the_audit_log_and_failures_are_logged_by_id() {
    const REQUEST: &str = "GET /v1/admin/events";
    let home = TestHome::new();
    let (mut cluster, [_, api]) = start_default_cluster(&home);
    let key = create_api_key(&cluster, "backend", &[]);
    let narrow = api.with_token(&create_api_key(&cluster, "feed", &["events"]));
    let listed = cluster.run_ok(&["api-key", "ls"]);
    assert_eq!(listed["keys"][1]["scopes"], json!(["events"]), "{listed}");
    assert!(!listed.to_string().contains(&key));
    assert!(cluster.try_run(&["api-key", "create", "backend"]).is_none(), "the name is taken");

    narrow.ok(REQUEST, Value::Null).await;
    cluster.run_ok(&["api-key", "revoke", "feed"]);
    wait_until("the key is refused", async || narrow.call(REQUEST, Value::Null).await.0 == 401)
        .await;
    audit_log_pages_and_filters(&cluster);

    // In a cluster of two nodes, only the first is a voter, so killing it leaves the cluster
    // without a quorum.
    cluster.kill(1);
    wait_until("the failure is logged with its id", async || {
        api.with_token(&key).send(REQUEST, &[("x-request-id", "no-quorum")], b"").await;
        cluster.nodes[1].log().contains("no-quorum")
    })
    .await;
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
    let rest = list(&["--actor", operator, "--after", next, "--addr", "1"]);
    assert_eq!((records(&first).len(), &rest["next"]), (2, &Value::Null));
    assert_eq!([records(&first), records(&rest)].concat(), own);
    assert_eq!(records(&list(&["--actor", operator, "--since", "1h"])), own);
    assert!(records(&list(&["--until", "1h"])).is_empty());
    assert!(records(&list(&["--since", "2999-01-01T00:00:00Z"])).is_empty());
}
