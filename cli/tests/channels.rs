//! A channel with more members than a group can have, on three nodes of the real binary with
//! default settings. The backend and the members talk to different nodes.

use client::Config;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::api::{as_user, create_api_key, start_default_cluster};
use crate::remote_shards::{User, elements, has_message};
use crate::synod::TestHome;

/// Members who never sign in. They alone are more than a group can have.
const READERS: usize = 1025;
/// Users that are provisioned concurrently.
const CONCURRENCY: usize = 32;
const MEMBERS: &str = "/v1/groups/news/members";
const LIST: &str = "GET /v1/conversations";

#[test]
fn channel_serves_more_members_than_a_group() {
    let home = TestHome::new();
    let (cluster, apis) = start_default_cluster::<3>(&home);
    let key = create_api_key(&cluster, "backend", &[]);
    let ca = std::fs::read(&cluster.ca).expect("the CA file");
    let sign_up = async |name: &str, node: usize| {
        let config = Config::new(vec![cluster.nodes[node].client], ca.clone());
        Box::pin(User::sign_up(name, apis[node], config)).await
    };
    Runtime::new().expect("a runtime").block_on(Box::pin(async {
        let ann = sign_up("ann", 0).await;
        let ben = sign_up("ben", 1).await;
        let cat = sign_up("cat", 1).await;
        let owner = ann.with_token(as_user(&key, "ann"));
        let backend = ann.with_token(key.clone());
        let start = backend.ok("GET /v1/admin/events", json!({})).await;
        let create = json!({ "kind": "channel", "groupId": "news", "members": ["ben"] });
        let created = owner.ok("POST /v1/groups", create).await;
        let events = format!("GET /v1/admin/events?cursor={}", text(&start, "cursor"));
        let is_created = |event: &Value| {
            event["type"] == "conversation.created" && event["data"]["kind"] == "channel"
        };
        backend.poll(&events, |page| elements(&page["events"]).any(is_created)).await;

        let readers = Box::pin(provision_readers(&backend)).await;
        Box::pin(add_and_list_members(&owner, &ben, &readers)).await;
        Box::pin(post_and_read(&owner, &ben, text(&created, "conversationId"))).await;
        Box::pin(invite(&owner, &ben, &cat)).await;
        Box::pin(remove(&owner, &ben, &cat)).await;

        // The last reader is the last member in the order of their rows.
        let last = ann.with_token(as_user(&key, &readers[READERS - 1]));
        last.poll(LIST, |list| list["conversations"][0]["groupId"] == "news").await;
        owner.ok("DELETE /v1/groups/news", json!({})).await;
        for member in [&owner, &cat, &last] {
            assert!(entry(member).await.is_null(), "the deleted channel is still listed");
            assert_eq!(refusal(member, "GET /messages/news").await, "no_such_conversation");
        }
    }));
}

/// Creates users without passwords. People cannot choose such ids, so they need no name claim.
async fn provision_readers(backend: &User) -> Vec<String> {
    let readers: Vec<String> = (0..READERS).map(|number| format!("reader:{number:04}")).collect();
    let requests: Vec<String> =
        readers.iter().map(|reader| format!("PUT /v1/admin/users/{reader}")).collect();
    for batch in requests.chunks(CONCURRENCY) {
        join_all(batch.iter().map(|request| backend.ok(request, json!({})))).await;
    }
    readers
}

async fn add_and_list_members(owner: &User, ben: &User, readers: &[String]) {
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
        listed.extend(elements(&page["members"]).map(|member| text(member, "userId").to_owned()));
        after = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(listed[..2], ["ann", "ben"]);
    assert_eq!(&listed[2..], readers);

    assert_eq!(refusal(ben, &format!("GET {MEMBERS}")).await, "not_allowed");
    let channel = ben.ok("GET /v1/groups/news", json!({})).await;
    assert!(channel["kind"] == "channel" && channel["role"] == "member", "{channel}");
    assert_eq!(channel["memberCount"], READERS + 2);
    assert_eq!(channel["members"], json!([{ "userId": "ann", "role": "owner" }]));
}

async fn post_and_read(owner: &User, ben: &User, conversation: &str) {
    let mut chat = ben.connect("").await;
    chat.field("resume", Value::is_string).await;
    let content = json!({ "content": "the attachment" });
    let upload = owner.ok("POST /asset", content.clone()).await;
    let mut message = post("walnut");
    message["attachmentURI"] = upload["uri"].clone();
    let sent = owner.ok("POST /v1/messages", message).await;
    assert_eq!(chat.receive("walnut").await["canonicalId"], sent["canonicalId"]);

    chat.send(json!({ "payload": [post("reply")] })).await;
    let answer = chat.item("the reply is answered", |item| item["messageId"] == "reply").await;
    assert_eq!(answer["error"]["code"], "posting_not_allowed", "{answer}");
    let (status, problem) = ben.call("POST /v1/messages", post("reply")).await;
    assert!(status == 403 && problem["code"] == "posting_not_allowed", "{problem}");

    let path = format!("/v1/messages/{}", text(&sent, "canonicalId"));
    ben.ok(&format!("PUT {path}/reaction"), json!({ "reaction": "+1" })).await;
    for request in ["GET /messages/news", "GET /v1/search?q=walnut"] {
        let page = ben.ok(request, json!({})).await;
        assert!(has_message(&page, "walnut"), "{request}: {page}");
    }
    assert_eq!(ben.ok(&format!("GET {}", text(&upload, "uri")), json!({})).await, content);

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

async fn invite(owner: &User, ben: &User, cat: &User) {
    let invitation = owner.ok("POST /v1/groups/news/invitations", json!({})).await;
    let preview = format!("GET /v1/invitations/{}", text(&invitation, "token"));
    assert_eq!(cat.ok(&preview, json!({})).await["by"], "ann");
    cat.ok("POST /v1/invitations", invitation).await;
    let page = cat.ok("GET /messages/news", json!({})).await;
    assert!(has_message(&page, "walnut"), "a new member sees earlier posts: {page}");
    // In a group, all three would be contacts.
    for (viewer, user) in [(ben, "cat"), (ben, "ann"), (owner, "cat")] {
        assert_eq!(viewer.call(&format!("GET /v1/presence/{user}"), json!({})).await.0, 403);
    }
}

async fn remove(owner: &User, ben: &User, cat: &User) {
    let mut ben_chat = ben.connect("").await;
    let mut cat_chat = cat.connect("").await;
    ben_chat.field("resume", Value::is_string).await;
    cat_chat.field("resume", Value::is_string).await;
    owner.ok(&format!("DELETE {MEMBERS}/ben"), json!({})).await;
    owner.ok("POST /v1/messages", post("secret")).await;
    // Both use one node, so it has handed out the post before it gets the direct message.
    cat_chat.receive("secret").await;
    owner.send_to(ben, "direct").await;
    let is_text = |item: &Value| item["messageText"] == "secret" || item["messageText"] == "direct";
    assert_eq!(ben_chat.item("a message arrives", is_text).await["messageText"], "direct");
    assert_eq!(refusal(ben, "GET /messages/news").await, "not_a_member");
    assert!(entry(ben).await.is_null(), "the channel is still listed");
}

/// Returns a message to the channel, whose id is its text.
fn post(text: &str) -> Value {
    json!({ "groupId": "news", "messageId": text, "messageText": text })
}

/// Returns the channel's entry in the user's conversation list, or null.
async fn entry(user: &User) -> Value {
    let list = user.ok(LIST, json!({})).await;
    let entry = elements(&list["conversations"]).find(|entry| entry["groupId"] == "news");
    entry.cloned().unwrap_or_default()
}

/// Returns the problem code of the response, or null.
async fn refusal(user: &User, request: &str) -> Value {
    user.call(request, json!({})).await.1["code"].take()
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_else(|| panic!("{field} in {value}"))
}
