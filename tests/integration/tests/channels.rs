//! Tests a channel with more members than a group can have. The backend and the members talk to
//! different nodes.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tests::{
    Cluster, ExternalClient, RestClient, cluster_test, holds_after, payload_items, str_field,
};

/// The number of channel members who never sign in. This number alone exceeds the member limit of a
/// group.
const READERS: usize = 1025;
/// Users that are provisioned concurrently.
const CONCURRENCY: usize = 32;
const MEMBERS: &str = "/v1/groups/news/members";

#[cluster_test]
async fn channel_serves_more_members_than_a_group() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    cluster.create_user(1, "ann").await;
    let ben = cluster.create_user(2, "ben").await;
    let cat = cluster.create_user(2, "cat").await;
    let owner = backend.as_user("ann");
    let cursor = backend.feed_cursor().await;
    let create = json!({ "kind": "channel", "groupId": "news", "members": ["ben"] });
    let created = owner.ok("POST /v1/groups", create).await;
    let is_created = |event: &Value| {
        event["type"] == "conversation.created" && event["data"]["kind"] == "channel"
    };
    assert!(backend.events(&cursor).await.iter().any(is_created));

    let readers = provision_readers(&backend).await;
    add_and_list_members(&owner, &ben.rest(), &readers).await;
    post_and_read(&owner, &ben, str_field(&created, "conversationId")).await;
    invite(&owner, &ben.rest(), &cat.rest()).await;
    remove(&owner, &ben, &cat).await;

    // Check with the last reader, whose member row sorts after those of all other members.
    let last = backend.as_user(&readers[READERS - 1]);
    holds_after(Duration::from_secs(1), "the channel is listed", async || {
        !entry(&last).await.is_null()
    })
    .await;
    owner.ok("DELETE /v1/groups/news", json!({})).await;
    for member in [&owner, &cat.rest(), &last] {
        assert!(entry(member).await.is_null(), "the deleted channel is still listed");
        assert_eq!(
            member.refusal_code("GET /messages/news", json!({})).await,
            "no_such_conversation"
        );
    }
}

/// Creates the readers as users without passwords. People who register themselves cannot choose ids
/// like `reader:0001`, so the node can skip reserving these names against registration.
async fn provision_readers(backend: &RestClient) -> Vec<String> {
    let readers: Vec<String> = (0..READERS).map(|number| format!("reader:{number:04}")).collect();
    let requests: Vec<String> =
        readers.iter().map(|reader| format!("PUT /v1/admin/users/{reader}")).collect();
    for batch in requests.chunks(CONCURRENCY) {
        join_all(batch.iter().map(|request| backend.ok(request, json!({})))).await;
    }
    readers
}

async fn add_and_list_members(owner: &RestClient, ben: &RestClient, readers: &[String]) {
    let add = format!("POST {MEMBERS}");
    let (_, problem) = owner.call(&add, json!({ "members": readers })).await;
    assert!(problem["code"] == "too_many_members" && problem["expected"] == 1000, "{problem}");
    for batch in readers.chunks(1000) {
        owner.ok(&add, json!({ "members": batch })).await;
    }

    let mut listed = Vec::new();
    let mut after = Some(String::new());
    while let Some(cursor) = after {
        let page = owner.ok(&format!("GET {MEMBERS}?limit=400&after={cursor}"), json!({})).await;
        let members = page["members"].as_array().expect("a list");
        listed.extend(members.iter().map(|member| str_field(member, "userId").to_owned()));
        after = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(listed[..2], ["ann", "ben"]);
    assert_eq!(&listed[2..], readers);

    assert_eq!(ben.refusal_code(&format!("GET {MEMBERS}"), json!({})).await, "not_allowed");
    let channel = ben.get("/v1/groups/news").await;
    assert!(channel["kind"] == "channel" && channel["role"] == "member", "{channel}");
    assert_eq!(channel["memberCount"], READERS + 2);
    assert_eq!(channel["members"], json!([{ "userId": "ann", "role": "owner" }]));
}

async fn post_and_read(owner: &RestClient, ben: &ExternalClient, conversation: &str) {
    let mut chat = ben.open_chat().await;
    let ben = &ben.rest();
    let content = json!({ "content": "the attachment" });
    let upload = owner.ok("POST /asset", content.clone()).await;
    let mut message = post("walnut");
    message["attachmentURI"] = upload["uri"].clone();
    let sent = owner.ok("POST /v1/messages", message).await;
    assert_eq!(chat.next_messages(1).await[0]["canonicalId"], sent["canonicalId"]);

    let answer = chat.request(post("reply")).await;
    assert_eq!(answer["error"]["code"], "posting_not_allowed", "{answer}");
    let (status, problem) = ben.call("POST /v1/messages", post("reply")).await;
    assert!(status == 403 && problem["code"] == "posting_not_allowed", "{problem}");

    let path = format!("/v1/messages/{}", str_field(&sent, "canonicalId"));
    ben.ok(&format!("PUT {path}/reaction"), json!({ "reaction": "+1" })).await;
    for request in ["GET /messages/news", "GET /v1/search?q=walnut"] {
        let page = ben.ok(request, json!({})).await;
        assert!(has_message(&page, "walnut"), "{request}: {page}");
    }
    assert_eq!(ben.ok(&format!("GET {}", str_field(&upload, "uri")), json!({})).await, content);

    let listed = entry(ben).await;
    assert!(listed["kind"] == "channel" && listed["memberCount"] == READERS + 2, "{listed}");
    assert_eq!(listed["unread"], 1);
    ben.ok(&format!("PUT /v1/conversations/{conversation}/read"), json!({ "sequence": 1 })).await;
    assert_eq!(entry(ben).await["unread"], 0);

    let detail = owner.ok(&format!("GET {path}"), json!({})).await;
    assert_eq!(detail["trail"][0]["by"], "ben", "{detail}");
    assert!(detail["delivered"] == false && detail["read"] == false, "{detail}");
    assert!(detail["deliveredTo"].is_null() && detail["readBy"].is_null(), "{detail}");
}

async fn invite(owner: &RestClient, ben: &RestClient, cat: &RestClient) {
    let invitation = owner.ok("POST /v1/groups/news/invitations", json!({})).await;
    let preview = format!("GET /v1/invitations/{}", str_field(&invitation, "token"));
    assert_eq!(cat.ok(&preview, json!({})).await["by"], "ann");
    cat.ok("POST /v1/invitations", invitation).await;
    let page = cat.get("/messages/news").await;
    assert!(has_message(&page, "walnut"), "a new member sees earlier posts: {page}");
    // Sharing a channel does not reveal presence. If this were a group, the users in each of these
    // pairs would be contacts and could see each other's presence.
    for (viewer, user) in [(ben, "cat"), (ben, "ann"), (owner, "cat")] {
        assert_eq!(viewer.status(&format!("GET /v1/presence/{user}")).await, 403);
    }
}

async fn remove(owner: &RestClient, ben: &ExternalClient, cat: &ExternalClient) {
    let mut ben_chat = ben.open_chat().await;
    let mut cat_chat = cat.open_chat().await;
    let ben = &ben.rest();
    owner.ok(&format!("DELETE {MEMBERS}/ben"), json!({})).await;
    owner.ok("POST /v1/messages", post("secret")).await;
    // Check that Ben, who was removed, does not get the post. Ben and Cat are connected to the same
    // node, so once Cat has the post, that node has delivered it. If Ben had wrongly received the
    // post, it would arrive before the direct message that is sent next.
    cat_chat.wait_for_item(|item| item["messageText"] == "secret").await;
    let direct = json!({ "receiverId": "ben", "messageId": "direct", "messageText": "direct" });
    owner.ok("POST /v1/messages", direct).await;
    let is_text = |item: &Value| item["messageText"] == "secret" || item["messageText"] == "direct";
    assert_eq!(ben_chat.wait_for_item(is_text).await["messageText"], "direct");
    assert_eq!(ben.refusal_code("GET /messages/news", json!({})).await, "not_a_member");
    assert!(entry(ben).await.is_null(), "the channel is still listed");
}

/// Returns a message to the channel, whose id is its text.
fn post(text: &str) -> Value {
    json!({ "groupId": "news", "messageId": text, "messageText": text })
}

/// Returns the channel's entry in the user's conversation list, or null.
async fn entry(user: &RestClient) -> Value {
    let list = user.list("/v1/conversations", "conversations").await;
    list.into_iter().find(|entry| entry["groupId"] == "news").unwrap_or_default()
}

fn has_message(page: &Value, text: &str) -> bool {
    payload_items(page).iter().any(|item| item["messageText"] == text)
}
