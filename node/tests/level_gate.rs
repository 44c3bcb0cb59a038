//! Tests what a real node offers on its ports while its cluster's feature level is too low.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_config::{NodeId, Operator};
use control::identity;
use runtime::clock::{SystemClock, SystemEntropy};
use runtime::config::Config;
use store::tables::Batch;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const TOKEN: &str = "the-operator-token-of-the-level-gate-test";
const TEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Sends `request`, such as `GET /readyz`, as an operator. Returns the whole response, or nothing if
/// the port is closed.
async fn call(address: SocketAddr, request: &str, body: &str) -> String {
    let Ok(mut stream) = TcpStream::connect(address).await else { return String::new() };
    let length = body.len();
    let request = format!(
        "{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         authorization: Bearer {TOKEN}\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response arrives");
    response
}

async fn wait_for(address: SocketAddr, request: &str, expected: &str) {
    while !call(address, request, "").await.contains(expected) {
        sleep(Duration::from_millis(50)).await;
    }
}

/// Runs the node until `checks` has finished.
async fn run_while(config: &Config, checks: impl Future<Output = ()>) {
    let stop = CancellationToken::new();
    let checks = async {
        timeout(TEST_TIMEOUT, checks).await.expect("the checks finish in time");
        stop.cancel();
        Ok(())
    };
    tokio::try_join!(node::run(config.clone(), stop.clone()), checks).expect("the node runs");
}

/// Changes the stopped node's cluster config to one whose level was never raised, with an operator
/// and with a node 2 that never answers.
fn lower_level_and_add_dead_node(mut config: Config) {
    identity::load_into_config(&mut config).expect("the node has an identity");
    let opened = runtime::disk::open(&config).expect("the node has stopped");
    let key = proto::keys::cluster_config();
    let row = opened.tables.get(&key).expect("readable").expect("the cluster is bootstrapped");
    let mut cluster = proto::cluster::decode_cluster_config(&row).expect("a valid config");
    cluster.raised = None;
    cluster.settings.upgrade_automatic = false;
    let mut dead = cluster.nodes[&NodeId(1)].clone();
    dead.identity = None;
    dead.addresses.peer = harness::ports::free().to_string();
    cluster.nodes.insert(NodeId(2), dead);
    let token = auth::api_keys::fingerprint(TOKEN);
    let operator = Operator { name: "ada".to_owned(), token, created_at_ms: 0, invited_by: None };
    cluster.admission.operators.push(operator);
    let mut batch = Batch::new();
    batch.put(key, proto::cluster::encode_cluster_config(&cluster));
    opened.tables.write(batch).expect("the write succeeds");
    opened.tables.flush().expect("the flush succeeds");
    opened.journal.close();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_node_refuses_clients_until_an_operator_decommissions_the_dead_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [client, plain, peer, operations] = [(); 4].map(|()| harness::ports::free());
    let text = format!(
        "data = 'data'\n[listen]\nclient = '{client}'\nplain = '{plain}'\npeer = '{peer}'\n\
         operations = '{operations}'\n[storage]\nsegment_bytes = 2097152\n"
    );
    let config = Config::parse(&text, dir.path()).expect("a valid config");
    identity::init_cluster(&config, 1, &SystemClock, &SystemEntropy).expect("an empty directory");
    run_while(&config, wait_for(plain, "GET /readyz", "200 OK")).await;
    lower_level_and_add_dead_node(config.clone());

    run_while(&config, async {
        wait_for(operations, "GET /readyz", "node 2 does not respond").await;
        wait_for(plain, "GET /v1/cluster/upgrade", r#""waitsFor":[2]"#).await;
        for (request, body, expected) in [
            ("GET /readyz", "", r#""ready":false"#),
            ("GET /v1/cluster/status", "", "node 2 does not respond"),
            ("GET /v1/admin/users", "", "503 Service Unavailable"),
            ("PATCH /v1/cluster/settings", r#"{"rebalance":false}"#, "503 Service Unavailable"),
            ("POST /v1/cluster/nodes/2/state", r#"{"state":"leaving"}"#, "200 OK"),
        ] {
            let response = call(plain, request, body).await;
            assert!(response.contains(expected), "{request}: {response}");
        }
        wait_for(plain, "GET /readyz", "200 OK").await;
        wait_for(plain, "GET /v1/admin/users", "200 OK").await;
    })
    .await;
}
