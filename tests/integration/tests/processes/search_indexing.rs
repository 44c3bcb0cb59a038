//! Uses the metrics to check that sending a message indexes nothing, and that a search indexes
//! messages on only one replica.

use futures::future::join_all;
use serde_json::json;
use tests::{Cluster, wait_until};

const MESSAGES: u32 = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversation_is_indexed_once_by_its_first_search_through_any_node() {
    let cluster = Cluster::builder().nodes(3).start().await;
    let metric = async |name: &str| -> Vec<u32> {
        let of_node = |page: String| {
            page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        };
        let pages = join_all(cluster.node_ids().map(|node| cluster.metrics(node))).await;
        pages.into_iter().filter_map(of_node).filter(|value| *value > 0).collect()
    };
    let ann = cluster.create_user(1, "ann").await.rest();
    let send = async |number: u32| {
        let id = format!("m{number}");
        let text = format!("host 10.0.{}.{}", number / 10, number % 10);
        let body = json!({ "receiverId": "ann", "messageId": id, "messageText": text });
        ann.ok("POST /v1/messages", body).await;
    };
    for number in 0..MESSAGES {
        send(number).await;
    }
    assert_eq!(metric("synod_search_messages_indexed_total").await, [0; 0]);

    for node in cluster.node_ids() {
        let page = ann.via(cluster.plain_address(node)).get("/v1/search?q=%2210.0.1.5%22").await;
        let found = &page["messages"][0]["payload"];
        assert_eq!((&found[0]["messageId"], &found[1]), (&json!("m15"), &json!(null)), "{page}");
        assert_eq!(page["incomplete"], false);
    }
    assert_eq!(metric("synod_search_messages_indexed_total").await, [MESSAGES]);

    // A send also causes a second kind of deferred work, besides indexing: its log entry must be
    // archived. Check that the metrics report that work too.
    let mut last = MESSAGES;
    wait_until("entries wait for the next archive segment", async || {
        last += 1;
        send(last).await;
        !metric("synod_log_archive_lag_entries").await.is_empty()
    })
    .await;
}
