//! Tests the export of message traces from all nodes to an OpenTelemetry collector.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::Value;
use tests::{Cluster, ClusterOptions, ExternalClient, with_timeout};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Reads one HTTP request, responds with 200, and returns its path and JSON body.
async fn handle_request(stream: &mut TcpStream) -> Option<(String, Value)> {
    let mut buffer = Vec::new();
    loop {
        if stream.read_buf(&mut buffer).await.ok()? == 0 {
            return None;
        }
        let text = String::from_utf8_lossy(&buffer);
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>())
        });
        if body.len() < length?.ok()? {
            continue;
        }
        let path = head.split(' ').nth(1)?.to_owned();
        let body = serde_json::from_str(body).expect("JSON");
        let response =
            b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n{}";
        stream.write_all(response).await.ok()?;
        return Some((path, body));
    }
}

async fn start_cluster(collector: SocketAddr) -> Cluster {
    let extra_config =
        format!("[telemetry]\nendpoint = \"http://{collector}\"\nsample_one_in = 1\n");
    Cluster::start_named("test", ClusterOptions::default(), &extra_config).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_adds_its_spans_to_one_trace_per_message() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let cluster = start_cluster(listener.local_addr().expect("bound")).await;
    let anna = ExternalClient::register(cluster.plain_address(1), "anna").await;
    let ben = ExternalClient::register(cluster.plain_address(2), "ben").await;
    let mut anna_chat = anna.open_chat().await;
    let _ben_chat = ben.open_chat().await;
    anna_chat.send_text_ok("ben", "m1", "hello").await;
    let mut nodes = BTreeSet::new();
    let mut traces = BTreeSet::new();
    let mut names = BTreeSet::new();
    with_timeout(async {
        while nodes.len() < 3 || !names.contains("deliver") {
            let (mut stream, _) = listener.accept().await.expect("a node connects");
            let Some((path, export)) = handle_request(&mut stream).await else { continue };
            assert_eq!(path, "/v1/traces");
            assert!(!export.to_string().contains("hello"), "traces contain no message text");
            let export = &export["resourceSpans"][0];
            nodes.insert(export["resource"]["attributes"][2]["value"]["stringValue"].to_string());
            for span in export["scopeSpans"][0]["spans"].as_array().expect("spans") {
                traces.insert(span["traceId"].to_string());
                names.insert(span["name"].as_str().expect("a name").to_owned());
            }
        }
    })
    .await;
    assert_eq!(traces.len(), 1, "one message is one trace");
    assert!(["send", "replicate", "fan out", "deliver"].iter().all(|name| names.contains(*name)));
    cluster.stop().await;
}
