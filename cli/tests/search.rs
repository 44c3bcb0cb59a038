//! Search indexing and log archiving on the shipped defaults: both report their backlog, and the
//! indexer works it off without being asked.

use serde_json::json;

use crate::api::start_default_cluster;
use crate::synod::{TestHome, eventually, http_request};

const PASSWORD: &str = "correct horse battery";
const MESSAGES: u32 = 100;

#[test]
fn a_burst_is_indexed_without_a_query_and_with_few_commits_and_reads() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let metric = |name: &str| -> Option<f64> {
        let page = http_request(cluster.nodes[0].operations, "GET", "/metrics");
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let token = runtime.block_on(async {
        assert!(matches!(api.register("ann", PASSWORD).await, 201 | 409));
        api.session("ann", PASSWORD).await
    });
    let send = |number: u32| {
        let (id, text) = (format!("m{number}"), format!("walnut n{number}"));
        let body = json!({ "receiverId": "ann", "messageId": id, "messageText": text });
        let (status, item) = runtime.block_on(api.call("POST /v1/messages", &token, body));
        assert!(matches!(status, 200 | 201), "{item}");
    };
    // Wait for the startup scan, which would otherwise read these messages from the tables.
    eventually("the scan has finished", || metric("synod_search_lag_seconds") == Some(0.0));
    (0..=MESSAGES).for_each(send);
    let mut last = MESSAGES;
    eventually("entries wait for the next archive segment", || {
        last += 1;
        send(last);
        metric("synod_log_archive_lag_entries") > Some(0.0)
    });

    eventually("the lag is zero", || metric("synod_search_lag_seconds") == Some(0.0));
    let search = format!("GET /v1/search?q=n{last}&consistency=local");
    eventually("the last message is found", || {
        let (_, page) = runtime.block_on(api.call(&search, &token, json!({})));
        page["messages"][0]["payload"][0]["messageId"] == format!("m{last}")
    });
    let reads = metric("synod_search_messages_read_total");
    assert!(reads < Some(1.0), "{reads:?} messages were read from the tables");
    let commits = metric("synod_search_commits_total").expect("a commit");
    assert!(commits <= f64::from(MESSAGES / 10), "{commits} commits");
}
