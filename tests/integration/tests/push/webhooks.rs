//! Tests of webhooks: signed, ordered delivery, retries after failures and crashes, dead letters,
//! and replay.

use std::time::Duration;

use chat::UserId;
use ring::hmac;
use serde_json::{Value, json};
use tests::{
    Cluster, ExternalClient, MockReply, MockServer, RecordedRequest, RestClient, cluster_test,
    holds_after,
};

/// A message text that must not appear in any notification.
const PRIVATE_TEXT: &str = "meet me at the old mill";
/// Time for a node to commit the result of an attempt.
pub(super) const RESULT_DELAY: Duration = Duration::from_secs(1);
/// Limits a notification to four attempts. With the default number of attempts, the node would give
/// up only after half a day.
const FOUR_ATTEMPTS: &str = "push.attempts_max = 4";
/// Time for all four attempts: the grace period of 2 s before the first, and retries after about 1,
/// 2 and 4 s.
const FOUR_ATTEMPTS_DELAY: Duration = Duration::from_secs(15);

/// Registers a webhook and returns the response body.
pub(super) async fn register_webhook(
    user: &ExternalClient,
    server: &MockServer,
    path: &str,
) -> Value {
    let body = json!({ "kind": "webhook", "url": server.url(path) });
    let response = user.request("POST", "/v1/push", Some(&body)).await;
    assert_eq!(response.status, 201, "{}", response.json());
    response.json()
}

/// Returns the user's first push registration, or null if there is none.
async fn first_registration(user: &ExternalClient) -> Value {
    let list = user.request_ok("GET", "/v1/push", None).await;
    list["registrations"][0].clone()
}

/// Asserts that the user's first registration satisfies `predicate` after `delay`, and returns it.
pub(super) async fn registration_after(
    delay: Duration,
    user: &ExternalClient,
    predicate: impl Fn(&Value) -> bool,
) -> Value {
    let is_updated = async || predicate(&first_registration(user).await);
    holds_after(delay, "the registration is updated", is_updated).await;
    first_registration(user).await
}

const DEAD_LETTERS_PATH: &str = "/v1/cluster/dead-letters";

/// Returns the only dead letter, which must belong to the given registration.
async fn fetch_dead_letter(operator: &RestClient, registration_id: &str) -> Value {
    let response = operator.get(DEAD_LETTERS_PATH).await;
    assert_eq!(response["unresponsiveShards"], json!([]));
    assert!(!response.to_string().contains("-ben"), "it contains no user names: {response}");
    let [letter] = &response["letters"].as_array().expect("a list")[..] else {
        panic!("expected exactly one dead letter: {response}")
    };
    assert!(letter["id"].to_string().contains(registration_id), "{letter}");
    letter.clone()
}

fn is_signed(request: &RecordedRequest, secret: &str) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let signed = [request.header("x-synod-timestamp").as_bytes(), b".", &request.body].concat();
    let digits = request.header("x-synod-signature").strip_prefix("v1=").expect("a version");
    let signature = hex::decode(digits).expect("hexadecimal");
    hmac::verify(&key, &signed, &signature).is_ok()
}

#[cluster_test]
async fn offline_user_gets_one_signed_notification_without_content() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "sign-anna").await;
    let ben = cluster.create_user(2, "sign-ben").await;
    let created = register_webhook(&ben, &server, "/once").await;
    let mut chat = anna.open_chat().await;
    let ack = chat.send_text_ok("sign-ben", "m1", PRIVATE_TEXT).await;

    let request = server.next_request().await;
    assert_eq!(request.path, "/once");
    assert!(is_signed(&request, created["secret"].as_str().expect("a secret")));
    assert!(!is_signed(&request, "another secret"));
    let body = request.json();
    assert_eq!(body["userId"], "sign-ben");
    assert_eq!(body["conversationId"], ack["conversationId"]);
    assert_eq!(
        (&body["seq"], &body["sequence"], &body["unread"]),
        (&json!(1), &json!(1), &json!(1))
    );
    assert!(!String::from_utf8_lossy(&request.body).contains("mill"), "{body}");

    // The next request has the next number and is about the next message, so nothing was sent in
    // between.
    chat.send_text_ok("sign-ben", "m2", PRIVATE_TEXT).await;
    assert_eq!(server.next_request().await.number_and_seq(), (2, 2));
    let registration =
        registration_after(RESULT_DELAY, &ben, |registration| registration["done"] == 2).await;
    assert_eq!(
        (&registration["last"], &registration["deadLetters"]),
        (&json!(2), &json!(0)),
        "{registration}"
    );
    assert_eq!(registration.get("secret"), None, "the secret is returned only on registration");
}

#[cluster_test]
async fn online_user_is_not_notified_until_they_disconnect() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "there-anna").await;
    let ben = cluster.create_user(2, "there-ben").await;
    let cara = cluster.create_user(3, "there-cara").await;
    register_webhook(&ben, &server, "/ben").await;
    register_webhook(&cara, &server, "/cara").await;
    let mut ben_chat = ben.open_chat().await;
    let mut chat = anna.open_chat().await;
    // Ben receives the message but does not confirm it. He must not be notified while he is
    // connected. To show that, send three later messages to Cara, who is offline: all of her
    // notifications must arrive before his.
    chat.send_text_ok("there-ben", "m1", "hello").await;
    ben_chat.next_messages(1).await;
    for n in 1..=3 {
        chat.send_text_ok("there-cara", &format!("m{n}"), "hello").await;
        let request = server.next_request().await;
        assert_eq!((request.path.as_str(), request.number_and_seq()), ("/cara", (n, n)));
    }
    ben_chat.close().await;
    let request = server.next_request().await;
    assert_eq!((request.path.as_str(), request.number_and_seq()), ("/ben", (1, 1)));
}

#[cluster_test]
async fn delivered_and_own_messages_cause_no_notification() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "reached-anna").await;
    let ben = cluster.create_user(2, "reached-ben").await;
    register_webhook(&ben, &server, "/").await;
    let mut chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    chat.send_text_ok("reached-ben", "m1", "one").await;
    let received = ben_chat.next_messages(1).await;
    ben_chat.confirm(&received[0], "delivered").await;
    chat.wait_for_item(|item| item["delivered"] == json!(true)).await;
    ben_chat.send_text_ok("reached-anna", "m2", "two").await;
    ben_chat.close().await;
    chat.send_text_ok("reached-ben", "m3", "three").await;
    // The first notification is for the third message. The first message needed none because it was
    // delivered, and the second because ben sent it himself.
    assert_eq!(server.next_request().await.number_and_seq(), (1, 3));
}

#[cluster_test]
async fn notifications_for_a_burst_of_messages_are_coalesced() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "heap-anna").await;
    let ben = cluster.create_user(2, "heap-ben").await;
    register_webhook(&ben, &server, "/").await;
    let mut chat = anna.open_chat().await;
    let messages: Vec<Value> =
        (1..=100).map(|n| chat.message("heap-ben", &format!("m{n}"), "text")).collect();
    chat.send_items(&messages).await;
    let mut notifications = 0;
    loop {
        let (number, sequence) = server.next_request().await.number_and_seq();
        notifications += 1;
        assert_eq!(number, notifications, "notification numbers have no gaps");
        if sequence == 100 {
            break;
        }
    }
    assert!(notifications < 50, "{notifications} notifications for 100 messages");
}

#[cluster_test]
async fn failed_notification_becomes_a_dead_letter_that_can_be_retried() {
    let cluster = Cluster::builder().config(FOUR_ATTEMPTS).start().await;
    // Create the operator at the start of the test, because the other nodes learn of a new operator
    // with a short delay.
    let ada = cluster.operator().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "dead-anna").await;
    let ben = cluster.create_user(2, "dead-ben").await;
    let id = register_webhook(&ben, &server, "/").await["id"].as_str().expect("an id").to_owned();
    server.set_default_reply(MockReply::Status(503));
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("dead-ben", "m1", PRIVATE_TEXT).await;
    let registration = registration_after(FOUR_ATTEMPTS_DELAY, &ben, |registration| {
        registration["deadLetters"] == 1
    })
    .await;
    assert_eq!(
        (&registration["last"], &registration["done"]),
        (&json!(1), &json!(1)),
        "{registration}"
    );
    let attempts = std::iter::from_fn(|| server.try_next_request()).count();
    assert_eq!(attempts, 4, "the configured number of attempts");

    let mut letter_ids = Vec::new();
    for node in cluster.node_ids() {
        let letter = fetch_dead_letter(&ada.via(cluster.plain_address(node)), &id).await;
        assert_eq!((&letter["attempts"], &letter["sequence"]), (&json!(4), &json!(1)), "{letter}");
        assert_eq!(letter["reason"], "HTTP status 503");
        letter_ids.push(letter["id"].as_str().expect("an id").to_owned());
    }
    assert!(
        letter_ids.iter().all(|letter_id| *letter_id == letter_ids[0]),
        "every node reports the same id: {letter_ids:?}"
    );

    server.set_default_reply(MockReply::Status(204));
    let retry = format!("POST {DEAD_LETTERS_PATH}/{}/retry", letter_ids[0]);
    let (status, response) = ada.call(&retry, Value::Null).await;
    assert_eq!(status, 204, "{response}");
    assert_eq!(server.next_request().await.number_and_seq(), (2, 1));
    registration_after(RESULT_DELAY, &ben, |registration| {
        registration["done"] == 2 && registration["deadLetters"] == 0
    })
    .await;
    let node = cluster.plain_address(2);
    let (status, _) = ada.via(node).call(&retry, Value::Null).await;
    assert_eq!(status, 404, "it is no longer a dead letter");
}

#[cluster_test]
async fn operator_can_discard_a_dead_letter_through_another_node() {
    let cluster = Cluster::builder().config(FOUR_ATTEMPTS).start().await;
    // Create the operator at the start of the test, because the other nodes learn of a new operator
    // with a short delay.
    let ada = cluster.operator().await.via(cluster.plain_address(3));
    let server = MockServer::start().await;
    let anna = cluster.create_user(1, "fgt-anna").await;
    let ben = cluster.create_user(2, "fgt-ben").await;
    let id = register_webhook(&ben, &server, "/").await["id"].as_str().expect("an id").to_owned();
    server.set_default_reply(MockReply::Status(503));
    anna.open_chat().await.send_text_ok("fgt-ben", "m1", PRIVATE_TEXT).await;
    registration_after(FOUR_ATTEMPTS_DELAY, &ben, |registration| registration["deadLetters"] == 1)
        .await;
    let letter = fetch_dead_letter(&ada, &id).await;
    let path = format!("{DEAD_LETTERS_PATH}/{}", letter["id"].as_str().expect("an id"));
    assert_eq!(ada.call(&format!("DELETE {path}"), Value::Null).await, (204, Value::Null));
    let registration =
        registration_after(RESULT_DELAY, &ben, |registration| registration["deadLetters"] == 0)
            .await;
    assert_eq!(
        (&registration["last"], &registration["done"]),
        (&json!(1), &json!(1)),
        "{registration}"
    );
}

#[cluster_test]
async fn failed_notification_is_retried_unchanged() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "again-anna").await;
    let ben = cluster.create_user(2, "again-ben").await;
    register_webhook(&ben, &server, "/").await;
    server.queue_replies(&[MockReply::Status(500), MockReply::Status(404)]);
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("again-ben", "m1", "text").await;
    for _ in 0..3 {
        assert_eq!(server.next_request().await.number_and_seq(), (1, 1));
    }
    registration_after(RESULT_DELAY, &ben, |registration| registration["done"] == 1).await;
    chat.send_text_ok("again-ben", "m2", "text").await;
    assert_eq!(
        server.next_request().await.number_and_seq(),
        (2, 2),
        "a successful notification is not repeated"
    );
}

#[cluster_test]
async fn replay_resends_notifications_from_a_given_number() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "replay-anna").await;
    let ben = cluster.create_user(2, "replay-ben").await;
    let id = register_webhook(&ben, &server, "/").await["id"].as_str().expect("an id").to_owned();
    let mut chat = anna.open_chat().await;
    let mut originals = Vec::new();
    for n in 1..=4 {
        chat.send_text_ok("replay-ben", &format!("m{n}"), "text").await;
        originals.push(server.next_request().await.number_and_seq());
        registration_after(RESULT_DELAY, &ben, |registration| registration["done"] == n).await;
    }
    let replay = format!("/v1/push/{id}/replay");
    let response = ben.request_ok("POST", &replay, Some(&json!({ "from": 2 }))).await;
    assert_eq!(response, json!({ "from": 2, "last": 4 }));
    for original in &originals[1..] {
        assert_eq!(server.next_request().await.number_and_seq(), *original);
    }
    registration_after(RESULT_DELAY, &ben, |registration| registration["done"] == 4).await;
    let response = ben.request_ok("POST", &replay, Some(&json!({ "from": 5 }))).await;
    assert_eq!(
        response,
        json!({ "from": 5, "last": 4 }),
        "replaying from the next number resends nothing"
    );
    let (status, problem) = ben.request_err("POST", &replay, Some(&json!({ "from": 6 }))).await;
    assert_eq!(
        (status, &problem["code"], &problem["expected"]),
        (409, &json!("beyond_end"), &json!(4))
    );
    for from in [json!(0), json!("1"), Value::Null] {
        let (_, problem) = ben.request_err("POST", &replay, Some(&json!({ "from": from }))).await;
        assert_eq!(
            (&problem["code"], &problem["field"]),
            (&json!("invalid_request"), &json!("from"))
        );
    }
}

#[cluster_test]
async fn webhook_that_responds_with_410_is_removed() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "gone-anna").await;
    let ben = cluster.create_user(2, "gone-ben").await;
    register_webhook(&ben, &server, "/").await;
    server.queue_replies(&[MockReply::Status(410)]);
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("gone-ben", "m1", "text").await;
    server.next_request().await;
    registration_after(RESULT_DELAY, &ben, Value::is_null).await;
}

#[cluster_test]
async fn registrations_are_private_limited_and_validated() {
    let cluster = Cluster::start().await;
    let server = MockServer::start().await;
    let anna = cluster.create_user(1, "own-push-anna").await;
    let ben = cluster.create_user(2, "own-push-ben").await;
    let id = register_webhook(&ben, &server, "/0").await["id"].as_str().expect("an id").to_owned();
    let registration_path = format!("/v1/push/{id}");
    for path in [registration_path.as_str(), "/v1/push/0000000000000000", "/v1/push/nothing"] {
        let (status, problem) = anna.request_err("DELETE", path, None).await;
        assert_eq!((status, &problem["code"]), (404, &json!("no_such_registration")), "{path}");
    }
    for n in 1..10 {
        register_webhook(&ben, &server, &format!("/{n}")).await;
    }
    let eleventh = json!({ "kind": "webhook", "url": server.url("/10") });
    let (status, problem) = ben.request_err("POST", "/v1/push", Some(&eleventh)).await;
    assert_eq!((status, &problem["code"]), (422, &json!("too_many_registrations")));
    assert_eq!(problem["expected"], 10);
    // Registering the same URL again replaces the earlier registration.
    let replacement = register_webhook(&ben, &server, "/3").await;
    let list = ben.request_ok("GET", "/v1/push", None).await;
    let list = list["registrations"].as_array().expect("a list");
    assert_eq!(list.len(), 10);
    assert!(list.iter().any(|entry| entry["id"] == replacement["id"]));
    let response = ben.request("DELETE", &registration_path, None).await;
    assert_eq!(response.status, 204);
    assert_eq!(ben.request_err("DELETE", &registration_path, None).await.0, 404);

    let invalid = [
        (json!({ "kind": "pigeon" }), "kind", "invalid_request"),
        (json!({ "kind": "webhook" }), "url", "invalid_request"),
        (json!({ "kind": "webhook", "url": "ftp://a.org/" }), "url", "invalid_request"),
        (json!({ "kind": "webhook", "url": "https://u:p@a.org/" }), "url", "invalid_request"),
        (json!({ "kind": "fcm", "token": "x" }), "kind", "target_not_allowed"),
    ];
    for (body, field, code) in invalid {
        let (_, problem) = ben.request_err("POST", "/v1/push", Some(&body)).await;
        assert_eq!((&problem["code"], &problem["field"]), (&json!(code), &json!(field)), "{body}");
    }
    let long = json!({ "kind": "webhook", "url": server.url(&format!("/{}", "x".repeat(1024))) });
    assert_eq!(ben.request_err("POST", "/v1/push", Some(&long)).await.1["code"], "too_large");
}

#[cluster_test]
async fn new_leader_resends_an_unacknowledged_notification_unchanged() {
    let mut cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let leader = cluster.leader_of(UserId::parse("kill-ben").expect("valid").slot()).await;
    let other = cluster.node_ids().find(|node| *node != leader).expect("there are several nodes");
    let anna = cluster.create_user(other, "kill-anna").await;
    let ben = cluster.create_user(other, "kill-ben").await;
    register_webhook(&ben, &server, "/").await;
    server.queue_replies(&[MockReply::NoResponse]);
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("kill-ben", "m1", "text").await;
    let first = server.next_request().await;
    assert_eq!(first.number_and_seq(), (1, 1));
    // The webhook has not answered notification 1, so that notification will be retried. A second
    // message must not change the content of the retry.
    chat.send_text_ok("kill-ben", "m2", "text").await;
    cluster.kill(leader);
    let second = server.next_request().await;
    assert_eq!(second.json()["conversationId"], first.json()["conversationId"]);
    assert_eq!(second.number_and_seq(), (1, 1), "the same notification with the same number");
    assert_eq!(server.next_request().await.number_and_seq(), (2, 2));
    registration_after(RESULT_DELAY, &ben, |registration| registration["done"] == 2).await;
}
