//! Incarnation checks: peers reject cloned nodes and nodes whose disk was rolled back.

use bytes::Bytes;
use futures::FutureExt as _;
use tokio::time::timeout;
use transport::ca::CertificateAuthority;
use transport::peer::{
    Incarnation, Lane, NodeHealth, NodeRejection, PeerConnectionError, PeerError,
};

use crate::nodes::{
    Options, TEST_TIMEOUT, TestNode, add_as_peers, eventually, new_ca, start, wait_connected,
};

async fn start_incarnation(
    ca: &CertificateAuthority,
    node: u64,
    id: u64,
    journal_position: u64,
) -> TestNode {
    let incarnation = Some(Incarnation { id, journal_position, is_suspect: false });
    start(ca, node, Options { incarnation, ..Options::default() }).await
}

async fn call(node: &TestNode, to: u64) -> Result<Bytes, PeerError> {
    node.transport.call(to, Lane::Raft, Bytes::from_static(b"hi"), TEST_TIMEOUT).await
}

/// Starts node 1 and a first incarnation of node 2. On return, node 2 has reported
/// `journal_position` to node 1.
async fn pair_with_reported_position(
    ca: &CertificateAuthority,
    journal_position: u64,
) -> (TestNode, TestNode) {
    let verifier = start_incarnation(ca, 1, 1, 1).await;
    let first = start_incarnation(ca, 2, 7, 10).await;
    add_as_peers(1, &verifier.transport, 2, &first.transport);
    wait_connected(&verifier.transport, 2).await;
    wait_connected(&first.transport, 1).await;
    first.transport.set_health(NodeHealth { journal_position, ..NodeHealth::default() });
    eventually("the journal position is reported", async || {
        verifier.transport.peer_health(2).journal_position == journal_position
    })
    .await;
    (verifier, first)
}

#[tokio::test]
async fn node_with_rolled_back_journal_is_rejected() {
    let ca = new_ca();
    let (verifier, first) = pair_with_reported_position(&ca, 500).await;
    drop(first);
    eventually("the first incarnation is declared dead", async || !verifier.transport.is_alive(2))
        .await;
    verifier.recorder.calls.lock().clear();

    let rolled_back = start_incarnation(&ca, 2, 8, 499).await;
    add_as_peers(1, &verifier.transport, 2, &rolled_back.transport);
    assert_eq!(
        rolled_back.transport.wait_for_admission().await,
        Some(NodeRejection::JournalBehind)
    );
    let rejection = timeout(TEST_TIMEOUT, rolled_back.transport.wait_for_rejection()).await;
    assert_eq!(rejection, Ok(NodeRejection::JournalBehind));
    eventually("outgoing connections to it are rejected too", async || {
        let failures = verifier.transport.status(2).expect("known").failures;
        failures
            .iter()
            .all(|failure| matches!(failure, Some(PeerConnectionError::InvalidIncarnation(_))))
    })
    .await;
    assert_eq!(call(&rolled_back, 1).await, Err(PeerError::Unreachable));
    assert!(
        verifier.recorder.calls.lock().is_empty() && rolled_back.recorder.calls.lock().is_empty()
    );
    drop(rolled_back);

    let intact = start_incarnation(&ca, 2, 9, 500).await;
    add_as_peers(1, &verifier.transport, 2, &intact.transport);
    assert_eq!(intact.transport.wait_for_admission().await, None);
    wait_connected(&verifier.transport, 2).await;
    wait_connected(&intact.transport, 1).await;
}

#[tokio::test]
async fn duplicate_is_rejected_while_the_original_is_running() {
    let ca = new_ca();
    let (verifier, first) = pair_with_reported_position(&ca, 500).await;
    let duplicate = start_incarnation(&ca, 2, 8, 500).await;
    duplicate.transport.add_peer(1, verifier.transport.local_addr().to_string());
    assert_eq!(duplicate.transport.wait_for_admission().await, Some(NodeRejection::Duplicate));
    assert_eq!(call(&duplicate, 1).await, Err(PeerError::Unreachable));
    assert!(first.transport.wait_for_rejection().now_or_never().is_none());
    assert!(call(&first, 1).await.is_ok() && call(&verifier, 2).await.is_ok());
}

#[tokio::test]
async fn duplicate_at_a_candidate_address_does_not_hide_the_original() {
    const DEAD_ADDRESS: &str = "127.0.0.1:1";
    let ca = new_ca();
    let verifier = start_incarnation(&ca, 1, 1, 1).await;
    let first = start_incarnation(&ca, 2, 7, 10).await;
    let duplicate = start_incarnation(&ca, 2, 8, 10).await;
    verifier.transport.add_peer(2, DEAD_ADDRESS.to_owned());
    duplicate.transport.add_peer(1, DEAD_ADDRESS.to_owned());
    first.transport.add_peer(1, verifier.transport.local_addr().to_string());
    eventually("the original incarnation is admitted", async || {
        verifier.transport.blocked_direction(2).is_some()
    })
    .await;
    for node in [&duplicate, &first] {
        verifier.transport.add_peer(2, node.transport.local_addr().to_string());
    }
    wait_connected(&verifier.transport, 2).await;
    assert!(duplicate.recorder.calls.lock().is_empty());
}
