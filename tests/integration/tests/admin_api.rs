//! Tests of the cluster API and node admission: unauthorised requests are refused without writing to
//! the log, and operators can claim a cluster and rotate its keys and certificates.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::{Value, json};
use tests::{Cluster, ClusterOptions, ExternalClient, http, tls, with_timeout};
use tokio_util::sync::CancellationToken;

/// Time for a node to learn that its identity is rejected, or for a new cluster to become idle, on a
/// slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A well-formed public key: 65 bytes that start with 4, in base64.
const PUBLIC_KEY: &str =
    "BAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
const SECRET: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

async fn admin_request(
    cluster: &Cluster,
    method: &str,
    path: &str,
    token: Option<&str>,
    body: Value,
) -> (u16, Value) {
    http::json(cluster.plain_address(2), method, path, token, Some(&body)).await
}

fn assert_refused((status, response): &(u16, Value), expected_status: u16, code: &str) {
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
        let response =
            admin_request(cluster, "POST", "/v1/cluster/join", None, join_request()).await;
        assert_refused(&response, 403, "not_allowed");
        let claim = json!({ "secret": SECRET, "name": "eve", "token": SECRET });
        let response = admin_request(cluster, "POST", "/v1/cluster/claim", None, claim).await;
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
        let response = admin_request(cluster, "POST", "/v1/cluster/join", None, body).await;
        assert_refused(&response, 400, "invalid_request");
    }
    let mut of_version_0_1 = join_request();
    of_version_0_1["maxLevel"] = json!(1);
    let (_, problem) =
        admin_request(cluster, "POST", "/v1/cluster/join", None, of_version_0_1).await;
    assert!(problem["detail"].to_string().contains("synod backup verify"), "{problem}");
    let short = json!({ "secret": SECRET, "name": "eve", "token": "short" });
    let response = admin_request(cluster, "POST", "/v1/cluster/claim", None, short).await;
    assert_refused(&response, 400, "invalid_request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_without_a_valid_secret_are_refused_and_write_nothing() {
    let cluster = Cluster::start(ClusterOptions::default()).await;
    // A new cluster appends a few entries by itself, in no fixed order: its push key and each
    // node's certificate status. Requests that wrote would do so in every round.
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let before = meta_last_index(&cluster).await;
        send_refused_requests(&cluster).await;
        if meta_last_index(&cluster).await == before {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "unauthorised requests append log entries");
    }
    cluster.stop().await;
}

/// Starts a cluster named `claimed` whose first operator can be created by presenting `secret`.
async fn start_claimable_cluster(secret: &str) -> Cluster {
    let claim = node::identity::secret_fingerprint(secret);
    let options = ClusterOptions::default();
    let mut cluster = Cluster::prepare_named("claimed", options, "");
    let id = "id = \"claimed\"";
    cluster.edit_configs(|text| text.replace(id, &format!("{id}\nclaim = \"{claim}\"")));
    cluster.start_all().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claimed_cluster_without_its_ca_key_refuses_to_issue_join_tokens() {
    let cluster = start_claimable_cluster("open sesame").await;
    let token = "t".repeat(48);
    let body = json!({ "secret": "open sesame", "name": "ada", "token": token });
    for _ in 0..2 {
        // The response may be lost, so repeating the same claim succeeds.
        let claimed =
            admin_request(&cluster, "POST", "/v1/cluster/claim", None, body.clone()).await;
        assert_eq!(claimed, (201, json!({ "name": "ada" })));
    }
    let second_claim = json!({ "secret": "open sesame", "name": "eve", "token": "e".repeat(48) });
    let response = admin_request(&cluster, "POST", "/v1/cluster/claim", None, second_claim).await;
    assert_refused(&response, 403, "not_allowed");
    let join_token =
        admin_request(&cluster, "POST", "/v1/cluster/join-tokens", Some(&token), json!({})).await;
    assert_refused(&join_token, 409, "cluster_refused");
    let overview = admin_request(&cluster, "GET", "/v1/cluster", Some(&token), json!({})).await;
    assert_eq!((overview.0, &overview.1["operators"]), (200, &json!(["ada"])));
    assert!(!overview.1.to_string().contains(&token), "the response does not contain the token");
    for node in 1..=3 {
        assert_metrics_and_readiness_served(&cluster, node, &token).await;
    }
    cluster.stop().await;
}

/// Asserts that the cluster API, which other machines can reach, serves the node's own readiness and
/// all metrics of its operations port.
async fn assert_metrics_and_readiness_served(cluster: &Cluster, node: u64, token: &str) {
    let described = |page: &str| -> BTreeSet<String> {
        page.lines().filter(|line| line.starts_with("# HELP ")).map(str::to_owned).collect()
    };
    let operations_page = cluster.metrics(node).await;
    let address = cluster.plain_address(node);
    let metrics = "/v1/cluster/metrics";
    let admin_page =
        http::request(address, "GET", metrics, Some(token), "").await.expect("the node responds");
    let media_type = admin_page.header("content-type");
    assert_eq!((admin_page.status, media_type), (200, Some("text/plain; version=0.0.4")));
    let admin_page = String::from_utf8(admin_page.body).expect("text");
    // Metrics that first appear between the two scrapes are only in the second.
    assert!(
        described(&operations_page).is_subset(&described(&admin_page)),
        "{operations_page}\n{admin_page}"
    );
    let node_info = format!("synod_node_info{{cluster=\"claimed\",node=\"{node}\"}} 1");
    assert!(admin_page.lines().any(|line| line == node_info), "{node_info}\n{admin_page}");
    assert_refused(&http::json(address, "GET", metrics, None, None).await, 401, "unauthenticated");
    let (status, ready) = http::json(address, "GET", "/v1/cluster/ready", Some(token), None).await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_stay_valid_after_key_rotation_until_old_keys_are_retired() {
    const CONVERSATIONS_PATH: &str = "/v1/conversations";
    let cluster = start_claimable_cluster("open sesame").await;
    let operator = "t".repeat(48);
    let claim = json!({ "secret": "open sesame", "name": "ada", "token": operator });
    assert_eq!(admin_request(&cluster, "POST", "/v1/cluster/claim", None, claim).await.0, 201);
    let rotate = async |body: Value| -> Vec<String> {
        let path = "/v1/cluster/token-keys";
        let (status, response) = admin_request(&cluster, "POST", path, Some(&operator), body).await;
        assert_eq!(status, 201, "{response}");
        let keys = response["keys"].as_array().expect("a list").iter();
        keys.map(|key| key["key"].as_str().expect("a key id").to_owned()).collect()
    };
    let refresh = async |client: &ExternalClient| {
        let node = cluster.plain_address(1);
        let refresh_body = json!({ "refreshToken": client.refresh });
        let path = "/v1/sessions/refresh";
        let (status, session) = http::json(node, "POST", path, None, Some(&refresh_body)).await;
        assert_eq!(status, 200, "{session}");
        ExternalClient::from_session(node, &session)
    };

    let before = ExternalClient::register(cluster.plain_address(1), "before").await;
    assert_eq!(rotate(json!({ "dryRun": true })).await.len(), 2);
    let keys = rotate(json!({})).await;
    assert_eq!((keys.len(), &keys[0]), (2, &signing_key_id(&before)), "a dry run adds no key");
    // Every node accepts a token as soon as it is issued, whichever key signed it.
    let mut current = before.clone();
    with_timeout(async {
        while signing_key_id(&current) != keys[1] {
            current = refresh(&current).await;
            for node in 1..=3 {
                current
                    .via(cluster.plain_address(node))
                    .request_ok("GET", CONVERSATIONS_PATH, None)
                    .await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    before.request_ok("GET", CONVERSATIONS_PATH, None).await;

    let last = rotate(json!({ "retireOld": true })).await;
    assert_eq!(last.len(), 1, "{last:?}");
    with_timeout(async {
        for node in 1..=3 {
            while current
                .via(cluster.plain_address(node))
                .request_json("GET", CONVERSATIONS_PATH, None)
                .await
                .0
                != 401
            {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    })
    .await;
    let after = refresh(&current).await;
    assert_eq!(signing_key_id(&after), last[0]);
    after.request_ok("GET", CONVERSATIONS_PATH, None).await;
    let (_, audit) =
        admin_request(&cluster, "GET", "/v1/cluster/audit", Some(&operator), json!({})).await;
    let records = audit["records"].as_array().expect("records").iter();
    let by_operator = records.filter(|record| record["actor"] == "ada").count();
    assert_eq!(by_operator, 4, "two keys added, two retired: {audit}");
    cluster.stop().await;
}

/// Returns the certificate that a node currently presents to clients.
async fn served_certificate(cluster: &Cluster, node: u64) -> CertificateDer<'static> {
    let address = cluster.client_address(node);
    let ca = cluster.ca_pem();
    let stream =
        tls::connect(address, &ca, "http/1.1", None).await.expect("the certificate is trusted");
    let chain = stream.get_ref().1.peer_certificates().expect("the server presents a certificate");
    chain[0].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn externally_renewed_certificates_are_served_without_a_restart() {
    let cluster = start_claimable_cluster("open sesame").await;
    let operator = "t".repeat(48);
    let claim = json!({ "secret": "open sesame", "name": "ada", "token": operator });
    assert_eq!(admin_request(&cluster, "POST", "/v1/cluster/claim", None, claim).await.0, 201);
    let node_dir = cluster.node_dir(2);
    cluster.ca().write_node_files(2, &node_dir);
    let new = std::fs::read(node_dir.join("client.pem")).expect("just written");
    let new = CertificateDer::from_pem_slice(&new).expect("PEM");
    // A node reloads its certificate files hourly and on each cluster config change.
    with_timeout(async {
        let mut seconds = 600;
        while served_certificate(&cluster, 2).await != new {
            seconds += 1;
            let settings = json!({ "repair_after": seconds });
            let path = "/v1/cluster/settings";
            let (status, response) =
                admin_request(&cluster, "PATCH", path, Some(&operator), settings).await;
            assert_eq!(status, 200, "{response}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_node_with_a_wiped_disk_cannot_rejoin_under_its_id() {
    let mut cluster = Cluster::start(ClusterOptions::default()).await;
    cluster.stop_node(3).await;
    std::fs::remove_dir_all(cluster.node_dir(3).join("data")).expect("the data directory exists");
    let node = node::run(cluster.config(3), CancellationToken::new());
    let result = tokio::time::timeout(TIMEOUT, node).await.expect("the node exits by itself");
    let error = result.expect_err("refused").to_string();
    // Either may reject the node first: the metadata group, or a peer that has seen a later state
    // of it.
    let reasons =
        ["registered with a different identity key", "behind the position it reported earlier"];
    assert!(reasons.iter().any(|reason| error.contains(reason)), "{error}");
    cluster.stop().await;
}
