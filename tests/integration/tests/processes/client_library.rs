//! Tests the Rust client with what an application provides: its own tokens, ids, files and streamed
//! answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use chat::{AssetId, Attachment, Body, CustomData, DeviceId, MessageOp, Seq, UserId};
use serde_json::json;
use synod_client::{
    Client, ClientEvent, Config, Consistency, Credentials, HistoryQuery, OutgoingMessage,
    Recipient, TokenCallback,
};
use tests::http::percent_encode;
use tests::{Cluster, RestClient, advance, jwt, now_ms, str_field, with_timeout};

/// The lifetime of a token that expires during the test.
const SHORT: Duration = Duration::from_secs(5);

fn config(cluster: &Cluster) -> Config {
    Config::new(cluster.client_addresses(), cluster.ca_pem())
}

/// Creates a user, and connects with a session that the backend has made.
async fn connect(
    cluster: &Cluster,
    backend: &RestClient,
    user: &str,
) -> (Client, synod_client::Inbox) {
    let path = format!("/v1/admin/users/{}", percent_encode(user));
    backend.ok(&format!("PUT {path}"), json!({})).await;
    let session = backend.ok(&format!("POST {path}/sessions"), json!({})).await;
    let credentials = Credentials::from_json(session.to_string().as_bytes()).expect("a session");
    Client::connect(config(cluster), credentials).expect("valid")
}

/// The scenarios of this test share one node and run concurrently. That saves time, because their
/// waits for tokens overlap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_client_works_with_an_application() {
    let cluster = Cluster::builder().nodes(1).start_with_issuers(&["app"]).await;
    let backend = cluster.create_api_key("backend", &[]).await;
    with_timeout(Box::pin(async {
        tokio::join!(
            renews_tokens_and_changes_messages(&cluster, &backend),
            outlives_its_first_token(&cluster, &backend),
            sends_with_the_longest_ids(&cluster, &backend),
            receives_a_streamed_answer(&cluster, &backend),
            cannot_forge_file_descriptions(&cluster, &backend)
        )
    }))
    .await;
}

async fn renews_tokens_and_changes_messages(cluster: &Cluster, backend: &RestClient) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    let callback = TokenCallback::new(move || {
        let lifetime = if counter.fetch_add(1, Ordering::Relaxed) == 0 { 20 } else { 3600 };
        let token = jwt(json!({ "sub": "rusty", "exp": now_ms() / 1000 + lifetime }));
        async move { Ok::<_, String>(token) }
    });
    let config = Config { token_callback: Some(callback), ..config(cluster) };
    let credentials = synod_client::login_with_token(&config).await.expect("the token is accepted");
    let first = credentials.access_token.clone();
    let (client, mut inbox) = Client::connect(config, credentials).expect("valid");
    let bob = Recipient::User(UserId::parse("bob").expect("valid"));
    let reserved = CustomData::parse_stored(r#"{"$serde_json::private::RawValue":7}"#);
    let reserved =
        OutgoingMessage::text(bob.clone(), "hi").with_custom(reserved.expect("an object"));
    let refused = client.send_message(reserved).await.expect_err("the key is reserved");
    assert!(format!("{refused:?}").contains("must not have the key"), "{refused:?}");
    let custom = r#"{"z":1.0,"a":[]}"#;
    let outgoing = OutgoingMessage::text(bob, "helo");
    let outgoing = outgoing.with_custom(CustomData::parse(custom).expect("an object"));
    let (_bob, mut bobs_inbox) = connect(cluster, backend, "bob").await;
    let message = client.send_message(outgoing).await.expect("stored").canonical_id();
    loop {
        if let ClientEvent::Message(received) = bobs_inbox.next().await.expect("it runs") {
            break assert_eq!(received.body.expect("a body").custom, custom);
        }
    }
    let mut credentials = client.watch_credentials();
    credentials.wait_for(|current| current.access_token != first).await.expect("it runs");
    assert_eq!(calls.load(Ordering::Relaxed), 2);

    let edit = MessageOp::edit("hello");
    let id = synod_client::new_message_id();
    for _ in 0..2 {
        let applied = client.change_message(message, edit.clone(), &id).await.expect("edited");
        assert_eq!(applied.change, 1);
    }
    assert_eq!(client.react(message, "+1").await.expect("reacted").change, 2);
    assert_eq!(client.edit(message, "hello!").await.expect("edited").change, 3);
    backend.ok("DELETE /v1/admin/users/rusty/sessions", json!({})).await;
    while !matches!(inbox.next().await.expect("it runs"), ClientEvent::Disconnected { .. }) {}
    assert_eq!(client.delete(message).await.expect("a fresh token signs in again").change, 4);
}

async fn outlives_its_first_token(cluster: &Cluster, backend: &RestClient) {
    backend.provision("carol").await;
    let credentials = Credentials {
        user: UserId::parse("iris").expect("valid"),
        device: DeviceId(1),
        access_token: jwt(json!({ "sub": "iris", "exp": now_ms() / 1000 + SHORT.as_secs() })),
        refresh_token: String::new(),
        expires_at: None,
        installation_id: None,
    };
    let (client, mut inbox) = Client::connect(config(cluster), credentials).expect("valid");
    while !matches!(inbox.next().await.expect("it runs"), ClientEvent::Connected { .. }) {}
    client.present_token(jwt(json!({ "sub": "iris" }))).await;
    advance(SHORT * 2).await;
    let carol = Recipient::User(UserId::parse("carol").expect("valid"));
    client.send(carol, "still here").await.expect("the client outlives its first token");
    client.stop().await;
}

async fn sends_with_the_longest_ids(cluster: &Cluster, backend: &RestClient) {
    let punctuation: String = ('!'..='~').filter(char::is_ascii_punctuation).collect();
    let [user, group] = ["u", "g"].map(|end| format!("{}{end}", &punctuation.repeat(8)[..254]));
    let (client, _inbox) = connect(cluster, backend, &user).await;
    backend.as_user(&user).ok("POST /v1/groups", json!({ "groupId": group })).await;
    client.send(Recipient::Group(group.parse().expect("valid")), "hi").await.expect("stored");
}

async fn receives_a_streamed_answer(cluster: &Cluster, backend: &RestClient) {
    let bot = backend.provision("bot").await;
    let (client, mut inbox) = connect(cluster, backend, "ben").await;
    while inbox.next().await.expect("an event") != ClientEvent::CaughtUp {}
    client
        .send(Recipient::User(UserId::parse("bot").expect("valid")), "Well?")
        .await
        .expect("stored");
    let partial = json!({ "receiverId": "ben", "messageId": "m2", "messageText": "Think" });
    bot.ok("POST /v1/messages/partial", partial).await;
    while !matches!(inbox.next().await.expect("an event"), ClientEvent::Partial(it) if it.text == "Think")
    {
    }
    let answer = json!({
        "receiverId": "ben", "messageId": "m2", "messageText": "Thinking", "system": true,
        "custom": { "k": 1 },
    });
    bot.ok("POST /v1/messages", answer).await;
    let delivered = loop {
        if let ClientEvent::Message(message) = inbox.next().await.expect("an event") {
            break message.body.expect("a body");
        }
    };
    assert_eq!((delivered.custom.as_str(), delivered.system), (r#"{"k":1}"#, true));
}

async fn cannot_forge_file_descriptions(cluster: &Cluster, backend: &RestClient) {
    let (client, _inbox) = connect(cluster, backend, "ann").await;
    let named = [("content-disposition", "attachment; filename*=UTF-8''M%C3%A4rz.csv")];
    let file = backend.as_user("ann").send("POST /asset", &named, b"a,b").await.json();
    let asset = AssetId::new([0; 16]);
    let forged = Attachment { asset, name: "forged".into(), media_type: "a/b".into(), size: 1 };
    let conversation = Recipient::User(UserId::parse("ann").expect("valid"));
    for attachment_uris in [vec![str_field(&file, "uri").to_owned()], Vec::new()] {
        let body = Body { attachment_uris, attachments: vec![forged.clone()], ..Body::default() };
        client.send_message(OutgoingMessage::new(conversation.clone(), body)).await.expect("sent");
    }
    let consistency = Consistency::Linearizable;
    let query = HistoryQuery { conversation, after: Seq(0), before: None, limit: 2, consistency };
    let page = client.history(query).await.expect("a page");
    let [first, second] =
        [0, 1].map(|at| proto::frame::message_from_wire(page.messages[at].clone()).expect("valid"));
    assert_eq!(Vec::from_iter(first.body.attachments.iter().map(|it| &it.name)), ["März.csv"]);
    assert_eq!(second.body.attachments, []);
}
