//! Tests the export of message traces from all nodes to an OpenTelemetry collector.

use std::collections::BTreeSet;

use tests::{Cluster, MockServer, with_timeout};

/// The spans of a message, all of which must arrive.
const SPANS: [&str; 4] = ["send", "replicate", "fan out", "deliver"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_adds_its_spans_to_one_trace_per_message() {
    let mut collector = MockServer::start().await;
    let config = format!("[telemetry]\nendpoint = '{}'\nsample_one_in = 1", collector.url(""));
    let cluster = Cluster::builder().nodes(3).config(&config).start().await;
    let anna = cluster.create_user(1, "anna").await;
    let ben = cluster.create_user(2, "ben").await;
    let mut anna_chat = anna.open_chat().await;
    let _ben_chat = ben.open_chat().await;
    anna_chat.send_text_ok("ben", "m1", "hello").await;
    let mut nodes = BTreeSet::new();
    let mut traces = BTreeSet::new();
    let mut names = BTreeSet::new();
    with_timeout(async {
        while nodes.len() < 3 || !SPANS.iter().all(|name| names.contains(*name)) {
            let request = collector.next_request().await;
            let export = request.json();
            assert_eq!(request.path, "/v1/traces");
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
}
