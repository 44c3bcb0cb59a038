//! Conformance tests for the rows of `docs/design/specification.md` about TLS and HTTP/2.

use serde_json::{Value, json};
use tests::{Cluster, RestClient, TestCa, payload_items, tls};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_port_requires_tls_with_the_cluster_ca() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let foreign_ca = TestCa::create("test", dir.path()).ca_pem();
    let address = cluster.client_address(1);
    let with_cluster_ca = tls::connect(address, &cluster.ca_pem(), "h2", None).await;
    assert!(with_cluster_ca.is_ok(), "{with_cluster_ca:?}");
    let with_foreign_ca = tls::connect(address, &foreign_ca, "h2", None).await;
    assert!(
        with_foreign_ca.is_err(),
        "the node was accepted by a client that trusts only another CA"
    );
    let plain = RestClient::new(address).try_send("GET /openapi.json", &[], b"").await;
    assert!(plain.is_none(), "{plain:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_endpoint_of_the_specification_is_served_over_http_2() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let anna = cluster.create_user(1, "two-anna").await;
    let ben = cluster.create_user(1, "two-ben").await;
    let address = cluster.client_address(1);
    let ca_pem = cluster.ca_pem();
    let file = anna.request_http_2(address, &ca_pem, "POST", "/asset", b"a file").await;
    assert_eq!(file.status, 201, "{}", file.json());
    let file = file.json();

    let mut anna_chat = anna.open_chat_http_2(address, &ca_pem).await;
    let mut ben_chat = ben.open_chat_http_2(address, &ca_pem).await;
    let mut with_file = anna_chat.message("two-ben", "m1", "look");
    with_file["attachment"] = json!(true);
    with_file["attachmentURI"] = file["uri"].clone();
    anna_chat.send_ok(with_file).await;
    anna_chat.send_text_ok("two-ben", "m2", "and?").await;
    assert_eq!(ben_chat.next_messages(2).await[0]["attachmentURI"], json!([file["uri"]]));

    let path = format!("/asset/{}", file["assetId"].as_str().expect("an id"));
    let served = ben.request_http_2(address, &ca_pem, "GET", &path, b"").await;
    assert_eq!((served.status, served.body.as_slice()), (200, b"a file".as_slice()));
    // Test an empty body too, because it takes a different path. With HTTP/1.1, the server knows at
    // once that such a body is complete. With HTTP/2, it still has to poll the stream for its end.
    let empty = anna.request_http_2(address, &ca_pem, "POST", "/asset", b"").await.json();
    let path = empty["uri"].as_str().expect("a URI");
    let served = anna.request_http_2(address, &ca_pem, "GET", path, b"").await;
    assert_eq!((served.status, served.body.as_slice()), (200, b"".as_slice()));
    let path = "/messages/two-anna?after_id=m1&limit=1";
    let page = ben.request_http_2(address, &ca_pem, "GET", path, b"").await.json();
    let page: Vec<Value> =
        payload_items(&page).iter().map(|message| message["messageId"].clone()).collect();
    assert_eq!(page, ["m2"]);
}
