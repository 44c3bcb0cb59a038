//! Tests of server-side search: on every node, results are up to date, reflect edits and deletions,
//! and include only messages that the caller may read.

use serde_json::{Value, json};
use tests::{Cluster, ExternalClient, cluster_test, payload_items};

fn conversation_id(message: &Value) -> &str {
    message["conversationId"].as_str().expect("a conversation id")
}

/// Searches all of the user's conversations and returns the matching texts, newest first.
async fn search_texts(client: &ExternalClient, query: &str) -> Vec<String> {
    let page = client.request_ok("GET", &format!("/v1/search?q={query}"), None).await;
    texts(&page)
}

async fn assert_refused(client: &ExternalClient, path: &str, status: u16, code: &str) {
    let (actual_status, problem) = client.request_err("GET", path, None).await;
    assert_eq!((actual_status, &problem["code"]), (status, &json!(code)), "{path}: {problem}");
}

fn texts(page: &Value) -> Vec<String> {
    let texts = payload_items(page)
        .into_iter()
        .map(|message| message["messageText"].as_str().map(str::to_owned));
    texts.collect::<Option<_>>().expect("messages have texts")
}

#[cluster_test]
async fn search_reflects_sends_edits_and_deletes_immediately_on_every_node() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "find-anna").await;
    cluster.create_user(2, "find-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let first = anna_chat.send_text_ok("find-ben", "m1", "The red fox").await;
    let second = anna_chat.send_text_ok("find-ben", "m2", "a RED hen").await;
    for node in cluster.node_ids() {
        let via_node = anna.via(cluster.plain_address(node));
        assert_eq!(
            search_texts(&via_node, "red").await,
            ["a RED hen", "The red fox"],
            "node {node}"
        );
    }
    let path = format!("/v1/messages/{}", first["canonicalId"].as_str().expect("a canonical id"));
    anna.request_ok("PATCH", &path, Some(&json!({ "messageText": "The blue fox" }))).await;
    let path = format!("/v1/messages/{}", second["canonicalId"].as_str().expect("a canonical id"));
    anna.request_ok("DELETE", &path, None).await;
    for node in cluster.node_ids() {
        let via_node = anna.via(cluster.plain_address(node));
        assert_eq!(search_texts(&via_node, "red").await, Vec::<String>::new(), "node {node}");
        assert_eq!(
            search_texts(&via_node, "fox%20bl").await,
            ["The blue fox"],
            "the last word matches as a prefix"
        );
        let conversation_search =
            format!("/v1/conversations/{}/search?q=blue", conversation_id(&first));
        let page = via_node.request_ok("GET", &conversation_search, None).await;
        assert_eq!(texts(&page), ["The blue fox"]);
        assert_eq!((&page["leftOut"], &page["next_before"]), (&json!([]), &Value::Null));
        assert!(page["incomplete"] == false && page["indexedThrough"].is_string(), "{page}");
        let hit = payload_items(&page).remove(0);
        assert_eq!((&hit["sequence"], &hit["edited"]), (&json!(1), &json!(true)));
    }
}

#[cluster_test]
async fn search_returns_only_messages_that_the_user_may_read() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "see-anna").await;
    let ben = cluster.create_user(2, "see-ben").await;
    let cara = cluster.create_user(3, "see-cara").await;
    let body = json!({ "groupId": "see-group", "members": ["see-ben"], "history": "since_join" });
    let created = anna.request_ok("POST", "/v1/groups", Some(&body)).await;
    let mut anna_chat = anna.open_chat().await;
    let item = anna_chat.group_message("see-group", "m1", "the walnut tree");
    anna_chat.send_ok(item).await;
    assert_eq!(search_texts(&ben, "walnut").await, ["the walnut tree"]);
    assert_eq!(search_texts(&cara, "walnut").await, Vec::<String>::new());
    let conversation_search =
        format!("/v1/conversations/{}/search?q=walnut", conversation_id(&created));
    assert_refused(&cara, &conversation_search, 403, "not_a_member").await;

    let members = "/v1/groups/see-group/members";
    anna.request_ok("POST", members, Some(&json!({ "members": ["see-cara"] }))).await;
    let item = anna_chat.group_message("see-group", "m2", "a walnut cake");
    anna_chat.send_ok(item).await;
    assert_eq!(
        search_texts(&cara, "walnut").await,
        ["a walnut cake"],
        "only messages sent after she joined"
    );
    anna.request_ok("DELETE", &format!("{members}/see-ben"), None).await;
    assert_eq!(search_texts(&ben, "walnut").await, Vec::<String>::new(), "he was removed");
    assert_refused(&ben, &conversation_search, 403, "not_a_member").await;
}

/// Searches for `word` with a page size of one message. Returns the texts and the cursor of the
/// first page.
async fn first_page(client: &ExternalClient, route: &str, word: &str) -> (Vec<String>, Value) {
    let path = format!("{route}?q={word}&limit=1&consistency=local");
    let page = client.request_ok("GET", &path, None).await;
    (texts(&page), page["next_before"].clone())
}

#[cluster_test]
async fn the_cursor_reveals_nothing_about_hidden_deleted_edited_or_left_messages() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "leak-anna").await;
    let eve = cluster.create_user(1, "leak-eve").await;
    let body = json!({ "groupId": "leak-group", "members": [], "history": "since_join" });
    let group = anna.request_ok("POST", "/v1/groups", Some(&body)).await;
    let mut anna_chat = anna.open_chat().await;
    let mut eve_chat = eve.open_chat().await;
    for number in 0..6 {
        let item = anna_chat.group_message("leak-group", &format!("h{number}"), "hidden 4711");
        anna_chat.send_ok(item).await;
    }
    let members = "/v1/groups/leak-group/members";
    anna.request_ok("POST", members, Some(&json!({ "members": ["leak-eve"] }))).await;
    let item = anna_chat.group_message("leak-group", "g", "left");
    anna_chat.send_ok(item).await;
    let deleted = anna_chat.send_text_ok("leak-eve", "d", "deleted").await;
    let edited = anna_chat.send_text_ok("leak-eve", "e", "edited").await;
    let probe = "4711 absent deleted edited left";
    eve_chat.send_text_ok("leak-eve", "probe", probe).await;
    let only_probe = (vec![probe.to_owned()], Value::Null);
    // A local search may miss the latest messages, but it finds everything that an earlier
    // linearizable search has found. So run a linearizable search first.
    assert_eq!(search_texts(&eve, "left").await, [probe, "left"]);
    assert!(first_page(&eve, "/v1/search", "left").await.1.is_string(), "two visible matches");
    for word in ["absent", "4711", "47"] {
        assert_eq!(first_page(&eve, "/v1/search", word).await, only_probe, "{word}");
    }
    let conversation_search = format!("/v1/conversations/{}/search", conversation_id(&group));
    assert_eq!(first_page(&eve, &conversation_search, "4711").await, (vec![], Value::Null));

    let path = |message: &Value| {
        format!("/v1/messages/{}", message["canonicalId"].as_str().expect("an id"))
    };
    let replacement = json!({ "messageText": "replaced" });
    for (word, method, path, body) in [
        ("deleted", "DELETE", path(&deleted), None),
        ("edited", "PATCH", path(&edited), Some(&replacement)),
        ("left", "DELETE", format!("{members}/leak-eve"), None),
    ] {
        anna.request_ok(method, &path, body).await;
        // These linearizable reads make the node apply the change.
        for conversation in ["leak-eve", "leak-group"] {
            anna.request_ok("GET", &format!("/messages/{conversation}"), None).await;
        }
        assert_eq!(first_page(&eve, "/v1/search", word).await, only_probe, "{word}");
    }
}

#[cluster_test]
async fn search_pagination_has_no_gaps_or_duplicates() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "page-anna").await;
    let mut anna_chat = anna.open_chat().await;
    for friend in ["page-ben", "page-cara"] {
        cluster.create_user(2, friend).await;
    }
    for number in 0..15 {
        let to = if number % 2 == 0 { "page-ben" } else { "page-cara" };
        anna_chat.send_text_ok(to, &format!("m{number}"), &format!("quince {number}")).await;
    }
    let mut results = Vec::new();
    let mut before = String::new();
    loop {
        let path = format!("/v1/search?q=quince&limit=4{before}");
        let page = anna.request_ok("GET", &path, None).await;
        results.extend(texts(&page));
        let Some(next) = page["next_before"].as_str() else { break };
        before = format!("&before={next}");
    }
    let expected: Vec<String> = (0..15).rev().map(|number| format!("quince {number}")).collect();
    assert_eq!(results, expected);
}

#[cluster_test]
async fn invalid_queries_are_refused() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "bad-anna").await;
    for (path, field) in [
        ("/v1/search", "q"),
        ("/v1/search?q=%21%3F", "q"),
        (&format!("/v1/search?q={}", "a".repeat(257)), "q"),
        (&format!("/v1/search?q={}", "%E4%B8%8A".repeat(257)), "q"),
        ("/v1/search?q=a&before=yesterday", "before"),
        ("/v1/search?q=a&limit=0", "limit"),
        ("/v1/conversations/no/search?q=a", "conversationId"),
    ] {
        let (status, response) = anna.request_json("GET", path, None).await;
        assert_eq!((status, &response["field"]), (400, &json!(field)), "{path}: {response}");
    }
    let unknown_conversation = "/v1/conversations/00000000000000000000000000000000/search?q=a";
    assert_refused(&anna, unknown_conversation, 404, "no_such_conversation").await;
}
