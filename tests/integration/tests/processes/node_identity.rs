//! Tests of the files that identify a node: renewed certificates, and a lost data directory.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::json;
use tests::{Cluster, tls, wait_until};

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
    let cluster = Cluster::builder().nodes(1).start().await;
    let operator = cluster.operator().await;
    let node_dir = cluster.node_dir(1);
    cluster.ca().write_node_files(1, &node_dir);
    let new = std::fs::read(node_dir.join("client.pem")).expect("just written");
    let new = CertificateDer::from_pem_slice(&new).expect("PEM");
    // A node reloads its certificate files hourly and on each cluster config change, so change an
    // unrelated setting to trigger a reload.
    operator.ok("PATCH /v1/cluster/settings", json!({ "repair_after": 601 })).await;
    wait_until("the new certificate is served", async || {
        served_certificate(&cluster, 1).await == new
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_node_with_a_wiped_disk_cannot_rejoin_under_its_id() {
    let mut cluster = Cluster::builder().nodes(3).start().await;
    cluster.stop_node(3).await;
    std::fs::remove_dir_all(cluster.node_dir(3).join("data")).expect("the data directory exists");
    let error = cluster.refused_start(3).await;
    // Accept either reason, because it varies who rejects the node first. It may be the metadata
    // group, or a peer that remembers a later state of this node than its wiped disk has.
    let reasons =
        ["registered with a different identity key", "behind the position it reported earlier"];
    assert!(reasons.iter().any(|reason| error.contains(reason)), "{error}");
}
