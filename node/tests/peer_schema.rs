//! Compares the typed requests between nodes with their committed shapes in `peer_schema.txt`.
//!
//! The test starts a real node and checks the requests that it registers, so there is no list of
//! requests to maintain by hand.

use std::time::Duration;

use control::identity::init_cluster;
use runtime::clock::{SystemClock, SystemEntropy};
use runtime::config::Config;
use shard::routing::rpc::schema::Schema;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/peer_schema.txt");
const STARTUP_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a node until it listens for clients, which it does after it has registered all handlers.
async fn register_all_requests() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [client, peer, operations] = [(); 3].map(|()| harness::ports::free());
    let text = format!(
        "data = 'data'\n[listen]\nclient = '{client}'\npeer = '{peer}'\n\
         operations = '{operations}'\n[storage]\nsegment_bytes = 2097152\n"
    );
    let config = Config::parse(&text, dir.path()).expect("a valid config");
    init_cluster(&config, 1, &SystemClock, &SystemEntropy).expect("the directory is empty");
    let stop = CancellationToken::new();
    let stop_when_listening = async {
        while TcpStream::connect(client).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
        stop.cancel();
        Ok(())
    };
    tokio::try_join!(node::run(config, stop.clone()), stop_when_listening).expect("the node runs");
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_requests_have_their_committed_shapes() {
    timeout(STARTUP_TIMEOUT, register_all_requests()).await.expect("the node starts");
    let current = Schema::of_registered_requests().unwrap_or_else(|errors| panic!("{errors}"));
    let committed = std::fs::read_to_string(FILE).expect("the schema is readable");
    let changes = current.changes_since(&Schema::parse(&committed).expect("a valid schema"));
    let rewrite = std::env::var("SYNOD_REWRITE").ok();

    assert!(
        changes.incompatible.is_empty() || rewrite.as_deref() == Some("incompatible"),
        "These changes break requests between this build and the previous one: {:#?}\n\
         - Give a new field `#[serde(default)]`, and keep an old name with `#[serde(rename)]`.\n\
         - To remove a field or change its type, add a request with a new name.\n\
         - Send a new request or variant only from a new feature level on (decision 0018).\n\
         Once a feature level guards each change, or if no release has the old shape, run this \
         test with SYNOD_REWRITE=incompatible and commit {FILE}.",
        changes.incompatible
    );
    assert!(
        changes.compatible.is_empty() || rewrite.is_some(),
        "These fields are compatible, but not recorded yet: {:#?}\n\
         An older node drops them, so one that affects stored state or access needs a feature \
         level (decision 0018). Run this test with SYNOD_REWRITE=1 and commit {FILE}.",
        changes.compatible
    );
    if rewrite.is_some() {
        std::fs::write(FILE, current.to_string()).expect("the schema is writable");
    }
}
