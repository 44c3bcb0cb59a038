//! Search on the shipped defaults: a send indexes nothing, and a search indexes on one replica.

use serde_json::json;

use crate::api::start_default_cluster;
use crate::synod::{TestHome, eventually, http_request};

const PASSWORD: &str = "correct horse battery";
const MESSAGES: u32 = 100;

#[test]
fn a_conversation_is_indexed_once_by_its_first_search_through_any_node() {
    let home = TestHome::new();
    let (cluster, apis) = start_default_cluster::<3>(&home);
    let metric = |name: &str| -> Vec<u32> {
        let of_node = |page: String| {
            page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        };
        let pages = cluster.nodes.iter().map(|it| http_request(it.operations, "GET", "/metrics"));
        pages.filter_map(of_node).filter(|value| *value > 0).collect()
    };
    cluster.wait_for_voters(3);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let token = runtime.block_on(async {
        assert!(matches!(apis[0].register("ann", PASSWORD).await, 201 | 409));
        apis[0].session("ann", PASSWORD).await
    });
    let send = |number: u32| {
        let id = format!("m{number}");
        let text = format!("host 10.0.{}.{}", number / 10, number % 10);
        let body = json!({ "receiverId": "ann", "messageId": id, "messageText": text });
        let (status, item) = runtime.block_on(apis[0].call("POST /v1/messages", &token, body));
        assert!(matches!(status, 200 | 201), "{item}");
    };
    (0..MESSAGES).for_each(send);
    assert_eq!(metric("synod_search_messages_indexed_total"), [0; 0]);

    for api in &apis {
        let search = api.call("GET /v1/search?q=%2210.0.1.5%22", &token, json!({}));
        let (_, page) = runtime.block_on(search);
        let found = &page["messages"][0]["payload"];
        assert_eq!((&found[0]["messageId"], &found[1]), (&json!("m15"), &json!(null)), "{page}");
        assert_eq!(page["incomplete"], false);
    }
    assert_eq!(metric("synod_search_messages_indexed_total"), [MESSAGES]);

    // The log archive is the other work that follows a send.
    let mut last = MESSAGES;
    eventually("entries wait for the next archive segment", || {
        last += 1;
        send(last);
        !metric("synod_log_archive_lag_entries").is_empty()
    });
}
