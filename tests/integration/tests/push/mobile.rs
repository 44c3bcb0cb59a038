//! Tests of push notifications to phones, against a mock of FCM.

use std::time::Duration;

use chat::{ConversationId, GroupId, UserId};
use serde_json::{Value, json};
use tests::{Cluster, MockReply, MockServer, RestClient, advance, cluster_test};

use super::webhooks::registration_after;

/// A Google service account with a key generated for tests.
const ACCOUNT_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/push/service-account.json");
/// Long enough for a push request to time out, which takes 10 s, and for its first retry to become
/// due.
const RETRY_DELAY: Duration = Duration::from_secs(13);

#[cluster_test]
async fn notification_is_not_retried_once_the_message_is_read() {
    let mut google = MockServer::start().await;
    let fcm = format!("[push.fcm]\naccount = '{ACCOUNT_FILE}'\nurl = '{}'", google.url(""));
    let cluster = Cluster::builder().config(&fcm).start().await;
    let anna = cluster.create_user(1, "left-anna").await;
    let ben = cluster.create_user(2, "left-ben").await;
    ben.rest().ok("POST /v1/push", json!({ "kind": "fcm", "token": "x" })).await;
    // The service does not respond, and ben reads the message before the request times out.
    google.queue_replies(&[MockReply::NoResponse]);
    let mut chat = anna.open_chat().await;
    let ack = chat.send_text_ok("left-ben", "m1", "text").await;
    google.next_request().await;
    let mut ben_chat = ben.open_chat().await;
    ben_chat.confirm(&ack, "read").await;
    chat.wait_for_item(|item| item["read"] == json!(true)).await;
    ben_chat.close().await;
    registration_after(RETRY_DELAY, &ben, |registration| registration["done"] == 1).await;
    let withdrawal = google.next_request().await.json();
    assert_eq!(withdrawal["message"]["data"]["correction"], "withdraw", "it may have arrived");
    chat.send_text_ok("left-ben", "m2", "text").await;
    let notification = google.next_request().await.json();
    assert_eq!(
        notification["message"]["data"]["sequence"], "2",
        "the first notification is not retried"
    );
}

#[cluster_test]
async fn earlier_alert_is_replaced_if_the_next_notification_is_dropped() {
    let mut google = MockServer::start().await;
    let fcm = format!("[push.fcm]\naccount = '{ACCOUNT_FILE}'\nurl = '{}'", google.url(""));
    let cluster = Cluster::builder().nodes(1).config(&fcm).start().await;
    let anna = cluster.create_user(1, "anna").await;
    let ben = cluster.create_user(1, "ben").await;
    ben.rest().ok("POST /v1/push", json!({ "kind": "fcm", "token": "x" })).await;
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("ben", "m1", "text").await;
    google.next_request().await;
    registration_after(RETRY_DELAY, &ben, |registration| registration["done"] == 1).await;
    google.queue_replies(&[MockReply::NoResponse]);
    let ack = chat.send_text_ok("ben", "m2", "text").await;
    google.next_request().await;
    let mut ben_chat = ben.open_chat().await;
    ben_chat.confirm(&ack, "delivered").await;
    registration_after(RETRY_DELAY, &ben, |registration| registration["done"] == 2).await;
    let data = google.next_request().await.json()["message"]["data"].take();
    assert_eq!((&data["correction"], &data["sequence"]), (&json!("replace"), &json!("2")));
}

/// A cluster with `push_content`, in which Bob has a phone.
struct Phone {
    cluster: Cluster,
    google: MockServer,
    ann: RestClient,
    bob: RestClient,
    cat: RestClient,
}

impl Phone {
    async fn start(nodes: u64) -> Self {
        let google = MockServer::start().await;
        let fcm = format!("[push.fcm]\naccount = '{ACCOUNT_FILE}'\nurl = '{}'", google.url(""));
        let cluster = Cluster::builder().nodes(nodes).config(&fcm).start().await;
        cluster.change_setting("push_content", json!(true)).await;
        let backend = cluster.create_api_key("backend", &[]).await;
        let ann = backend.provision("ann").await;
        let bob = backend.provision("bob").await;
        let cat = backend.provision("cat").await;
        let phone = backend.session_for("bob").await;
        phone.ok("POST /v1/push", json!({ "kind": "fcm", "token": "x" })).await;
        Self { cluster, google, ann, bob, cat }
    }

    async fn create(&self, kind: &str, group: &str) {
        let mut body =
            json!({ "kind": kind, "groupId": group, "name": "Team", "members": ["bob", "cat"] });
        if kind == "channel" {
            body["posting"] = json!("members");
        }
        self.ann.ok("POST /v1/groups", body).await;
    }

    /// Sends a message as Ann, waits until Bob's phone gets a notification, and returns the
    /// message's REST path.
    async fn ring(&mut self, group: &str, text: &str) -> String {
        let id = self.ann.send_to_group(group, text, json!({})).await;
        let message = self.google.next_request().await.json()["message"].take();
        assert_eq!(message["data"]["preview"], text, "{message}");
        assert_eq!(message["apns"]["payload"]["aps"]["sound"], "default");
        self.expect_nothing().await;
        format!("/v1/messages/{id}")
    }

    async fn read(&self, group: &str, sequence: u64) {
        let request = format!("PUT /v1/conversations/{}/read", conversation(group));
        self.bob.ok(&request, json!({ "sequence": sequence })).await;
    }

    /// Waits for one silent push that corrects an earlier notification, and returns the text that
    /// an iPhone shows for it.
    async fn expect(&mut self, correction: &str, badge: u64) -> Value {
        let message = self.google.next_request().await.json()["message"].take();
        let aps = &message["apns"]["payload"]["aps"];
        assert_eq!(message["data"]["correction"], correction, "{message}");
        assert!(aps["badge"] == badge && aps["sound"].is_null(), "{message}");
        assert_eq!(aps["alert"].is_object(), correction == "replace");
        self.expect_nothing().await;
        aps["alert"]["body"].clone()
    }

    /// Asserts that no push arrives. The wait is long enough for all follow-up jobs to end, so that
    /// only a new event can cause the next push.
    async fn expect_nothing(&mut self) {
        advance(Duration::from_secs(6)).await;
        assert_eq!(self.google.try_next_request().map(|request| request.json()), None);
    }
}

fn conversation(group: &str) -> ConversationId {
    ConversationId::group(&GroupId::parse(group).expect("valid"))
}

#[cluster_test]
async fn level_mentions_notifies_and_counts_only_mentions() {
    let mut phone = Phone::start(5).await;
    for group in ["group", "channel"] {
        phone.create(group, group).await;
        let path = format!("/v1/conversations/{}", conversation(group));
        phone.bob.ok(&format!("PUT {path}/notifications"), json!({ "level": "mentions" })).await;
        phone.ann.send_to_group(group, "plain", json!({})).await;
        phone.ann.send_to_group(group, "@cat", json!({ "mentions": ["cat"] })).await;
        phone.expect_nothing().await;
        let mut last = String::new();
        for (badge, text, fields) in [
            (1, "by name", json!({ "mentions": ["bob"] })),
            (2, "everyone", json!({ "mentionAll": true })),
        ] {
            last = phone.ann.send_to_group(group, text, fields).await;
            phone.ann.send_to_group(group, &format!("after {text}"), json!({})).await;
            let message = phone.google.next_request().await.json()["message"].take();
            assert_eq!(message["data"]["preview"], text, "{message}");
            assert_eq!(message["apns"]["payload"]["aps"]["badge"], badge);
            phone.expect_nothing().await;
        }
        phone.ann.ok(&format!("DELETE /v1/messages/{last}"), json!({})).await;
        assert_eq!(phone.expect("replace", 1).await, "by name");
        phone.bob.ok(&format!("DELETE {path}/history"), json!({})).await;
        phone.expect("withdraw", 0).await;
        // A message that caused no notification at the lower notification level must not cause one
        // when the level is raised.
        phone.ann.send_to_group(group, "missed", json!({})).await;
        phone.bob.ok(&format!("PUT {path}/notifications"), json!({ "level": "all" })).await;
        phone.bob.ok(&format!("PUT {path}/notifications"), json!({ "level": "none" })).await;
        advance(Duration::from_secs(6)).await;
        while let Some(request) = phone.google.try_next_request() {
            assert_eq!(request.json()["message"]["data"]["correction"], "badge");
        }
    }
}

#[cluster_test]
async fn notification_that_is_no_longer_true_is_corrected() {
    let mut phone = Phone::start(1).await;
    for group in ["group", "channel"] {
        phone.create(group, group).await;
        phone.ring(group, "one").await;
        phone.ring(group, "two").await;
        let third = phone.ring(group, "three").await;
        let edit = json!({ "messageText": "**hi** @cat", "mentions": ["cat"] });
        phone.ann.ok(&format!("PATCH {third}"), edit).await;
        assert_eq!(phone.expect("replace", 3).await, "hi @CAT");
        phone.ann.ok(&format!("DELETE {third}"), json!({})).await;
        assert_eq!(phone.expect("replace", 2).await, "two");
        phone.read(group, 1).await;
        phone.expect("badge", 1).await;
        phone.read(group, 2).await;
        phone.expect("withdraw", 0).await;

        phone.ann.send_to_group(group, "read in time", json!({})).await;
        phone.read(group, 4).await;
        phone.expect_nothing().await;

        phone.ring(group, "before the removal").await;
        let path = format!("/v1/groups/{group}");
        phone.ann.ok(&format!("DELETE {path}/members/bob"), json!({})).await;
        phone.expect("withdraw", 0).await;
        phone.ann.ok(&format!("POST {path}/members"), json!({ "members": ["bob"] })).await;

        phone.ann.ok(&format!("PUT {path}/retention"), json!({ "seconds": 15 })).await;
        phone.ring(group, "expires").await;
        phone.expect("withdraw", 0).await;
        phone.ann.ok(&format!("PUT {path}/retention"), json!({ "seconds": null })).await;

        phone.ring(group, "before the end").await;
        phone.ann.ok(&format!("DELETE {path}"), json!({})).await;
        phone.expect("withdraw", 0).await;
    }
}

#[cluster_test]
async fn blocked_sender_neither_rings_nor_hides_the_message_of_another() {
    let mut phone = Phone::start(1).await;
    phone.bob.ok("PUT /v1/blocks/cat", json!({})).await;
    for group in ["group", "channel"] {
        phone.create(group, group).await;
        phone.cat.send_to_group(group, "@bob", json!({ "mentions": ["bob"] })).await;
        phone.expect_nothing().await;
        phone.ann.send_to_group(group, "hi @bob", json!({ "mentions": ["bob"] })).await;
        for number in 0..32 {
            phone.cat.send_to_group(group, &format!("spam {number}"), json!({})).await;
        }
        let request = phone.google.next_request().await.json();
        let aps = &request["message"]["apns"]["payload"]["aps"];
        assert_eq!(aps["alert"], json!({ "title": "ANN", "subtitle": "Team", "body": "hi @BOB" }));
        assert_eq!(aps["thread-id"], conversation(group).to_string());
        phone.expect_nothing().await;

        phone.bob.ok("PUT /v1/blocks/ann", json!({})).await;
        // Blocking Ann withdraws the notification. The badge stays at 34, because the chat still
        // shows the blocked user's messages as unread.
        phone.expect("withdraw", 34).await;
        phone.read(group, 34).await;
        phone.expect("badge", 0).await;
        phone.bob.ok("DELETE /v1/blocks/ann", json!({})).await;
    }
}

#[cluster_test]
async fn withdrawal_survives_a_remote_shard_a_new_leader_and_a_failed_request() {
    let mut phone = Phone::start(5).await;
    let leader = phone.cluster.leader_of(UserId::parse("bob").expect("valid").slot()).await;
    let mut names = (0..100).map(|number| format!("team{number}"));
    let group = loop {
        let name = names.next().expect("the leader does not hold every shard");
        let shard = phone.cluster.shard_of(conversation(&name).slot()).await;
        if !shard["voters"].as_array().expect("a list").contains(&json!(leader)) {
            break name;
        }
    };
    phone.create("group", &group).await;
    phone.ring(&group, "one").await;
    let second = phone.ring(&group, "two").await;
    phone.ann.ok(&format!("DELETE {second}"), json!({})).await;
    assert_eq!(phone.expect("replace", 1).await, "one");
    phone.read(&group, 1).await;
    phone.expect("withdraw", 0).await;

    phone.ring(&group, "three").await;
    phone.cluster.kill(leader);
    phone.bob = phone.bob.via(phone.cluster.plain_address(leader % 5 + 1)).retrying();
    phone.expect_nothing().await;
    phone.google.queue_replies(&[MockReply::Status(503)]);
    phone.read(&group, 3).await;
    phone.google.next_request().await;
    phone.expect("withdraw", 0).await;
}
