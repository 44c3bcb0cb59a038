//! Tests of push notifications to phones, against a mock of FCM.

use std::time::Duration;

use serde_json::json;
use tests::{Cluster, MockReply, MockServer, cluster_test};

use super::webhooks::registration_after;

/// A Google service account with a key generated for tests.
const ACCOUNT_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/push/service-account.json");
/// Time for a request to time out after 10 s, and for its first retry to be due.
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
    chat.send_text_ok("left-ben", "m2", "text").await;
    let notification = google.next_request().await.json();
    assert_eq!(
        notification["message"]["data"]["sequence"], "2",
        "the first notification is not retried"
    );
}
