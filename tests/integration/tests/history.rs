//! Tests of the history endpoint: every node returns the same complete, ordered and up-to-date
//! history.

use serde_json::{Value, json};
use tests::http::percent_encode;
use tests::{Cluster, ExternalClient, cluster_test, payload_items, with_timeout};

fn sequences(page: &Value) -> Vec<u64> {
    payload_items(page).iter().map(|message| message["sequence"].as_u64().expect("a seq")).collect()
}

/// Sends messages `m1` to `m<count>`, alternating between the two users.
async fn exchange_messages(first: &ExternalClient, second: &ExternalClient, count: u64) {
    let mut first_chat = first.open_chat().await;
    let mut second_chat = second.open_chat().await;
    for n in 1..=count {
        let (to, chat) =
            if n % 2 == 1 { (second, &mut first_chat) } else { (first, &mut second_chat) };
        chat.send_text_ok(&to.user, &format!("m{n}"), &format!("text {n}")).await;
    }
}

#[cluster_test]
async fn forward_pagination_has_no_gaps_or_duplicates() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "fwd-anna").await;
    let ben = cluster.create_user(2, "fwd-ben").await;
    exchange_messages(&anna, &ben, 61).await;
    let full_page = anna.request_ok("GET", "/messages/fwd-ben?limit=100", None).await;
    assert_eq!(sequences(&full_page), (1..=61).collect::<Vec<_>>());
    assert!(
        full_page["next_after_id"].is_null(),
        "the last page has no next cursor: {}",
        full_page["next_after_id"]
    );
    let payloads = full_page["messages"].as_array().expect("a list");
    assert!(payloads.iter().all(|entry| entry["payload"].is_array()), "each entry has a payload");
    for message in payload_items(&full_page) {
        for field in [
            "senderId",
            "receiverId",
            "messageId",
            "timestamp",
            "attachment",
            "attachmentURI",
            "messageText",
            "receivedServer",
            "delivered",
            "read",
            "conversationId",
            "sequence",
            "canonicalId",
            "orderNumber",
        ] {
            assert!(!message[field].is_null(), "{field} in {message}");
        }
    }
    let by_default = anna.request_ok("GET", "/messages/fwd-ben", None).await;
    assert_eq!(sequences(&by_default), (1..=50).collect::<Vec<_>>(), "the default limit is 50");

    for (client, other, limit) in
        [(&anna, "fwd-ben", 1), (&ben, "fwd-anna", 7), (&anna, "fwd-ben", 61)]
    {
        let mut all = Vec::new();
        let mut after = String::new();
        for (round, node) in cluster.node_ids().cycle().enumerate() {
            assert!(round <= 61, "pagination terminates");
            let via_node = client.via(cluster.plain_address(node));
            let page = via_node
                .request_ok("GET", &format!("/messages/{other}?limit={limit}{after}"), None)
                .await;
            assert!(sequences(&page).len() <= limit);
            all.extend(payload_items(&page));
            // Rotate between the three kinds of cursor: `next_after_id`, the canonical id and the
            // client's message id.
            let Some(next) = page["next_after_id"].as_str() else { break };
            let last = all.last().expect("a page with a next cursor is not empty");
            let cursors = [
                next,
                last["canonicalId"].as_str().expect("an id"),
                last["messageId"].as_str().expect("an id"),
            ];
            after = format!("&after_id={}", cursors[round % 3]);
        }
        assert_eq!(all, payload_items(&full_page), "limit {limit}");
    }
}

#[cluster_test]
async fn backward_pagination_has_no_gaps_or_duplicates() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "bwd-anna").await;
    let ben = cluster.create_user(2, "bwd-ben").await;
    exchange_messages(&anna, &ben, 33).await;
    for (node, limit) in [(1, 10), (2, 3), (3, 33)] {
        let via_node = ben.via(cluster.plain_address(node));
        let mut all = vec![33];
        let mut before = "m33".to_owned();
        loop {
            let page = via_node
                .request_ok(
                    "GET",
                    &format!("/messages/bwd-anna?before_id={before}&limit={limit}"),
                    None,
                )
                .await;
            let seqs = sequences(&page);
            assert!(
                seqs.len() <= limit && seqs.is_sorted(),
                "the page is within the limit and ascending: {seqs:?}"
            );
            assert_eq!(seqs.last(), all.first().map(|first| first - 1).as_ref());
            all.splice(0..0, seqs);
            match page["next_before_id"].as_str() {
                Some(next) => before = next.to_owned(),
                None => break,
            }
        }
        assert_eq!(all, (1..=33).collect::<Vec<_>>(), "limit {limit}");
    }
    let first = anna.request_ok("GET", "/messages/bwd-ben?before_id=m1", None).await;
    assert!(payload_items(&first).is_empty() && first["next_before_id"].is_null(), "{first}");
    let both = anna.request_err("GET", "/messages/bwd-ben?before_id=m1&after_id=m2", None).await;
    assert_eq!(both.0, 400, "{}", both.1);
}

#[cluster_test]
async fn invalid_cursors_and_limits_are_refused() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "mark-anna").await;
    let ben = cluster.create_user(2, "mark-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    anna_chat.send_text_ok("mark-ben", "same", "mine").await;
    let second = ben_chat.send_text_ok("mark-anna", "same", "mine too").await;
    anna_chat.send_text_ok("mark-ben", "odd/+= id?&", "mine again").await;
    for limit in ["0", "101", "-1", "x", "", "1e2", "4294967296"] {
        let (status, error) =
            anna.request_err("GET", &format!("/messages/mark-ben?limit={limit}"), None).await;
        assert_eq!((status, &error["field"]), (400, &json!("limit")), "{limit}: {error}");
    }
    for parameter in ["after_id", "before_id"] {
        let (status, error) =
            anna.request_err("GET", &format!("/messages/mark-ben?{parameter}=same"), None).await;
        assert_eq!((status, &error["code"]), (409, &json!("ambiguous_id")), "{error}");
        let canonical = second["canonicalId"].as_str().expect("an id");
        anna.request_ok("GET", &format!("/messages/mark-ben?{parameter}={canonical}"), None).await;
        let (status, error) = anna
            .request_err("GET", &format!("/messages/mark-ben?{parameter}=unheard-of"), None)
            .await;
        assert_eq!((status, &error["code"]), (404, &json!("not_found")), "{error}");
    }
    let odd = anna
        .request_ok(
            "GET",
            &format!("/messages/mark-ben?before_id={}", percent_encode("odd/+= id?&")),
            None,
        )
        .await;
    assert_eq!(sequences(&odd), [1, 2]);
}

#[cluster_test]
async fn unknown_user_is_not_found_and_new_conversation_is_empty() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "empty-anna").await;
    cluster.create_user(2, "empty-ben").await;
    let group = json!({ "groupId": "empty-group", "name": "G", "members": [] });
    anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    for node in cluster.node_ids() {
        let via_node = anna.via(cluster.plain_address(node));
        for name in ["empty-ben", "empty-anna", "empty-group"] {
            let page = via_node.request_ok("GET", &format!("/messages/{name}"), None).await;
            assert_eq!(
                page,
                json!({ "messages": [], "next_after_id": null }),
                "{name} at node {node}"
            );
        }
        let (status, error) = via_node.request_err("GET", "/messages/empty-nobody", None).await;
        assert_eq!(status, 404, "{error}");
        let local =
            via_node.request_ok("GET", "/messages/empty-anna?consistency=local", None).await;
        assert_eq!(local["messages"], json!([]));
    }
}

#[cluster_test]
async fn acknowledged_message_is_immediately_readable_on_every_node() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "lin-anna").await;
    let ben = cluster.create_user(2, "lin-ben").await;
    let mut writers = Vec::new();
    for node in cluster.node_ids() {
        writers.push(
            anna.new_device(&format!("writer {node}"))
                .await
                .via(cluster.plain_address(node))
                .open_chat()
                .await,
        );
    }
    let mut count = 0;
    for round in 0..10 {
        for (node, chat) in cluster.node_ids().zip(&mut writers) {
            let stored =
                chat.send_text_ok("lin-ben", &format!("m{round}-{node}"), "now you see it").await;
            count += 1;
            assert_eq!(stored["sequence"], json!(count));
            for reader in cluster.node_ids() {
                let via_node = ben.via(cluster.plain_address(reader));
                let id = stored["canonicalId"].as_str().expect("an id");
                if reader == round % cluster.node_ids().end() + 1 {
                    via_node.request_ok("GET", &format!("/v1/messages/{id}"), None).await;
                    continue;
                }
                let after = (count > 1)
                    .then(|| id.replace(&format!("-{count}"), &format!("-{}", count - 1)));
                let after = after.map_or_else(String::new, |id| format!("?after_id={id}"));
                let page =
                    via_node.request_ok("GET", &format!("/messages/lin-anna{after}"), None).await;
                assert_eq!(sequences(&page), [count], "written at {node}, read at {reader}");
            }
        }
    }
}

#[cluster_test]
async fn pagination_has_no_gaps_during_concurrent_writes() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "while-anna").await;
    let ben = cluster.create_user(2, "while-ben").await;
    anna.open_chat().await.send_text_ok("while-ben", "first", "first").await;
    let writing = async {
        for sender in [&anna, &ben] {
            let mut chat = sender.open_chat().await;
            let to = if sender.user == "while-anna" { "while-ben" } else { "while-anna" };
            for n in 0..60 {
                chat.send_text_ok(to, &format!("{}-{n}", sender.user), "text").await;
            }
        }
    };
    let reading = async {
        let mut count = 0;
        let mut after = String::new();
        for node in cluster.node_ids().cycle() {
            let via_node = ben.via(cluster.plain_address(node));
            let page = via_node
                .request_ok("GET", &format!("/messages/while-anna?limit=9{after}"), None)
                .await;
            for message in payload_items(&page) {
                count += 1;
                assert_eq!(message["sequence"], json!(count), "no gaps or duplicates");
                after = format!("&after_id={}", message["canonicalId"].as_str().expect("an id"));
            }
            if count == 121 {
                return;
            }
        }
    };
    with_timeout(futures::future::join(Box::pin(writing), Box::pin(reading))).await;
}

#[cluster_test]
async fn third_party_cannot_read_a_direct_conversation() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "priv-anna").await;
    cluster.create_user(2, "priv-ben").await;
    let eve = cluster.create_user(3, "priv-eve").await;
    let stored = anna.open_chat().await.send_text_ok("priv-ben", "secret", "between us").await;
    let id = stored["canonicalId"].as_str().expect("an id");
    assert_eq!(anna.history("priv-ben").await.len(), 1);
    let conversation = id.rsplit_once('-').expect("a conversation and a seq").0;
    let path = format!("/v1/conversations/{conversation}/messages");
    let (status, problem) = eve.request_json("GET", &path, None).await;
    assert_eq!((status, &problem["code"]), (404, &json!("no_such_conversation")), "{problem}");
    for other in ["priv-anna", "priv-ben"] {
        assert!(eve.history(other).await.is_empty(), "eve sees only her own conversations");
        for cursor in [id, "secret"] {
            let path = format!("/messages/{other}?before_id={cursor}");
            let page = eve.request_ok("GET", &path, None).await;
            assert_eq!(page["messages"], json!([]), "a foreign message id reveals nothing");
        }
    }
}
