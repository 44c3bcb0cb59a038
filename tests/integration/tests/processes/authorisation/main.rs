//! The rows of the authorisation matrix (`tests/authorisation`) that need TLS: binary frames over
//! each transport, the peer port, and a node's certificate at the client port.

mod frames;
mod peers;

use serde_json::json;
use tests::authorisation::{AuthzMatrix, Verdict, World, fill_path_params};
use tests::http::{self, HttpResponse};
use tests::{Cluster, tls};

/// The minimum size of the matrix. If fewer cells are checked, some rows or callers are missing.
const CELLS_MIN: usize = 3000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_over_tls_is_allowed_only_for_authorised_callers() {
    let cluster = Cluster::builder().nodes(3).start().await;
    let mut world = Box::pin(World::create(cluster)).await;
    let matrix = AuthzMatrix::default();
    check_node_certificate(&world.cluster, &matrix).await;
    frames::check(&world, &matrix).await;
    peers::check(&mut world, &matrix).await;
    matrix.assert_passed(CELLS_MIN);
}

/// On every route, the client port must treat a caller with a node's certificate as anonymous.
async fn check_node_certificate(cluster: &Cluster, matrix: &AuthzMatrix) {
    let read = |name: &str| std::fs::read(cluster.node_dir(1).join(name)).expect("a file");
    let certificate = read("peer.pem");
    let key = read("peer.key");
    let verdict = |response: HttpResponse| match response.status {
        200..300 => Verdict::Allowed,
        status => Verdict::refused(format!("{status} {}", response.json()["code"])),
    };
    for (method, route) in node::http_routes().into_iter().flatten() {
        let path = fill_path_params(route);
        let call = format!("{method} {path}");
        let expected = verdict(cluster.api(1).send_json(&call, json!({})).await);
        let client = tls::https_client(&cluster.ca_pem(), "http/1.1", Some((&certificate, &key)));
        let url = format!("https://{}{path}", cluster.client_address(1));
        let response = http::request_https(client, method, &url, |request| {
            request.header("content-type", "application/json").body("{}")
        });
        let actual = verdict(response.await.expect("the node responds"));
        matrix.check_cell(&call, "a node's certificate", &expected, &actual);
    }
}
