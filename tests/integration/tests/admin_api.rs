//! Tests of the cluster API and node admission: unauthorised requests are refused without writing to
//! the log, and operators can claim a cluster and rotate its keys.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use tests::{Cluster, ExternalClient, advance, cluster_test, holds_after, wait_until};

/// How long a new cluster takes to append the log entries that it writes by itself: its push key
/// and the status of each node.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Time for a change of the cluster's configuration to reach every node.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// A well-formed public key: 65 bytes that start with 4, in base64.
const PUBLIC_KEY: &str =
    "BAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
const SECRET: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

fn assert_refused(result: &(u16, Value), expected_status: u16, code: &str) {
    let (status, response) = result;
    assert_eq!((*status, response["code"].as_str()), (expected_status, Some(code)), "{response}");
}

fn join_request() -> Value {
    let address = |port: u16| format!("127.0.0.1:{port}");
    json!({
        "secret": SECRET,
        "publicKey": PUBLIC_KEY,
        "names": ["chat.example.org"],
        "maxLevel": 2,
        "node": {
            "addresses": { "client": address(1), "peer": address(2), "operations": address(3) },
            "zone": null, "weight": 1
        },
    })
}

/// Returns the last log index of the metadata group.
async fn meta_last_index(cluster: &Cluster) -> u64 {
    let status = cluster.status(1).await;
    let groups = status["shards"].as_array().expect("groups").clone();
    let meta =
        groups.iter().find(|group| group["group"] == 0).expect("the node runs the metadata group");
    meta["last"].as_u64().expect("a number")
}

/// Sends join and claim requests with a wrong secret or a malformed field, and expects refusals.
async fn send_refused_requests(cluster: &Cluster) {
    for _ in 0..5 {
        let response = cluster.api(2).call("POST /v1/cluster/join", join_request()).await;
        assert_refused(&response, 403, "not_allowed");
        let claim = json!({ "secret": SECRET, "name": "eve", "token": SECRET });
        let response = cluster.api(2).call("POST /v1/cluster/claim", claim).await;
        assert_refused(&response, 403, "not_allowed");
    }
    for (field, wrong) in [
        ("secret", json!("not base64!")),
        ("publicKey", json!("AAAA")),
        ("publicKey", json!("%")),
        ("names", json!(["node-1.test.synod"])),
        ("names", json!(["a", "b", "c", "d", "e", "f", "g", "h", "i"])),
        ("node", json!({})),
        ("names", json!("one")),
    ] {
        let mut body = join_request();
        body[field] = wrong;
        let response = cluster.api(2).call("POST /v1/cluster/join", body).await;
        assert_refused(&response, 400, "invalid_request");
    }
    let short = json!({ "secret": SECRET, "name": "eve", "token": "short" });
    let response = cluster.api(2).call("POST /v1/cluster/claim", short).await;
    assert_refused(&response, 400, "invalid_request");
}

#[cluster_test]
async fn requests_without_a_valid_secret_are_refused_and_write_nothing() {
    let cluster = Cluster::start().await;
    advance(SETTLE_TIME).await;
    let before = meta_last_index(&cluster).await;
    send_refused_requests(&cluster).await;
    assert_eq!(meta_last_index(&cluster).await, before, "refused requests append no log entries");
}

/// Starts a cluster named `claimed` whose first operator can be created by presenting `secret`.
async fn start_claimable_cluster(secret: &str) -> Cluster {
    let claim = node::identity::secret_fingerprint(secret);
    Cluster::builder()
        .config(&format!("[cluster]\nid = 'claimed'\nclaim = '{claim}'"))
        .start()
        .await
}

#[cluster_test]
async fn claimed_cluster_without_its_ca_key_refuses_to_issue_join_tokens() {
    let cluster = start_claimable_cluster("open sesame").await;
    let token = "t".repeat(48);
    let body = json!({ "secret": "open sesame", "name": "ada", "token": token });
    for _ in 0..2 {
        // A client may repeat a claim because the response was lost, so the same claim must succeed
        // again.
        let claimed = cluster.api(2).call("POST /v1/cluster/claim", body.clone()).await;
        assert_eq!(claimed, (201, json!({ "name": "ada" })));
    }
    let second_claim = json!({ "secret": "open sesame", "name": "eve", "token": "e".repeat(48) });
    let response = cluster.api(2).call("POST /v1/cluster/claim", second_claim).await;
    assert_refused(&response, 403, "not_allowed");
    let join_token =
        cluster.api(2).with_token(&token).call("POST /v1/cluster/join-tokens", json!({})).await;
    assert_refused(&join_token, 409, "cluster_refused");
    let overview = cluster.api(2).with_token(&token).call("GET /v1/cluster", json!({})).await;
    assert_eq!((overview.0, &overview.1["operators"]), (200, &json!(["ada"])));
    assert!(!overview.1.to_string().contains(&token), "the response does not contain the token");
    advance(PROPAGATION_DELAY).await;
    for node in cluster.node_ids() {
        assert_metrics_and_readiness_served(&cluster, node, &token).await;
    }
}

/// Asserts that the cluster API serves this node's readiness, and all the metrics that its
/// operations port serves.
///
/// This matters because the cluster API, not the operations port, is what other machines can reach.
async fn assert_metrics_and_readiness_served(cluster: &Cluster, node: u64, token: &str) {
    let described = |page: &str| -> BTreeSet<String> {
        page.lines().filter(|line| line.starts_with("# HELP ")).map(str::to_owned).collect()
    };
    let operations_page = cluster.metrics(node).await;
    let operator = cluster.api(node).with_token(token);
    let metrics = "GET /v1/cluster/metrics";
    let admin_page = operator.send(metrics, &[], b"").await;
    let media_type = admin_page.header("content-type");
    assert_eq!((admin_page.status, media_type), (200, Some("text/plain; version=0.0.4")));
    let admin_page = String::from_utf8(admin_page.body).expect("text");
    // A metric may be created between the two scrapes, so the second scrape may have more metrics
    // than the first.
    assert!(
        described(&operations_page).is_subset(&described(&admin_page)),
        "{operations_page}\n{admin_page}"
    );
    let node_info = format!("synod_node_info{{cluster=\"claimed\",node=\"{node}\"}} 1");
    assert!(admin_page.lines().any(|line| line == node_info), "{node_info}\n{admin_page}");
    assert_refused(&cluster.api(node).call(metrics, Value::Null).await, 401, "unauthenticated");
    let (status, ready) = operator.call("GET /v1/cluster/ready", Value::Null).await;
    assert_eq!((status, &ready["schema"]), (200, &json!("synod/ready/v1")), "{ready}");
    assert_eq!(ready["ready"], ready["reasons"].as_array().is_some_and(Vec::is_empty), "{ready}");
}

/// Returns the id of the key that signed the client's access token.
fn signing_key_id(client: &ExternalClient) -> String {
    let header = client.token.split('.').next().expect("a header");
    let header = URL_SAFE_NO_PAD.decode(header).expect("base64url");
    let header: Value = serde_json::from_slice(&header).expect("JSON");
    header["kid"].as_str().expect("a key id").to_owned()
}

#[cluster_test]
async fn tokens_stay_valid_after_key_rotation_until_old_keys_are_retired() {
    const CONVERSATIONS_PATH: &str = "/v1/conversations";
    let cluster = start_claimable_cluster("open sesame").await;
    let operator = "t".repeat(48);
    let claim = json!({ "secret": "open sesame", "name": "ada", "token": operator });
    assert_eq!(cluster.api(2).call("POST /v1/cluster/claim", claim).await.0, 201);
    let rotate = async |body: Value| -> Vec<String> {
        let (status, response) =
            cluster.api(2).with_token(&operator).call("POST /v1/cluster/token-keys", body).await;
        assert_eq!(status, 201, "{response}");
        let keys = response["keys"].as_array().expect("a list").iter();
        keys.map(|key| key["key"].as_str().expect("a key id").to_owned()).collect()
    };
    let refresh = async |client: &ExternalClient| {
        let node = cluster.plain_address(1);
        let refresh_body = json!({ "refreshToken": client.refresh });
        let (status, session) =
            cluster.api(1).call("POST /v1/sessions/refresh", refresh_body).await;
        assert_eq!(status, 200, "{session}");
        ExternalClient::from_session(node, &session)
    };

    let before = cluster.create_user(1, "before").await;
    assert_eq!(rotate(json!({ "dryRun": true })).await.len(), 2);
    let keys = rotate(json!({})).await;
    assert_eq!((keys.len(), &keys[0]), (2, &signing_key_id(&before)), "a dry run adds no key");
    // Every node accepts a token as soon as it is issued, whichever key signed it.
    let mut current = before.clone();
    wait_until("the new key signs", async || {
        current = refresh(&current).await;
        for node in cluster.node_ids() {
            current.rest().via(cluster.plain_address(node)).get(CONVERSATIONS_PATH).await;
        }
        signing_key_id(&current) == keys[1]
    })
    .await;
    before.request_ok("GET", CONVERSATIONS_PATH, None).await;

    let last = rotate(json!({ "retireOld": true })).await;
    assert_eq!(last.len(), 1, "{last:?}");
    for node in cluster.node_ids() {
        let client = current.via(cluster.plain_address(node));
        let is_refused =
            async || client.request("GET", CONVERSATIONS_PATH, None).await.status == 401;
        holds_after(PROPAGATION_DELAY, "the retired key is refused", is_refused).await;
    }
    let after = refresh(&current).await;
    assert_eq!(signing_key_id(&after), last[0]);
    after.request_ok("GET", CONVERSATIONS_PATH, None).await;
    let (_, audit) =
        cluster.api(2).with_token(&operator).call("GET /v1/cluster/audit", json!({})).await;
    let records = audit["records"].as_array().expect("records").iter();
    let by_operator = records.filter(|record| record["actor"] == "ada").count();
    assert_eq!(by_operator, 4, "two keys added, two retired: {audit}");
}
