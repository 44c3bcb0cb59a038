//! Users that an application provisions, on the real binary with default settings and one issuer.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::{CustomData, MessageOp, UserId};
use client::{Client, ClientEvent, Config, Credentials, OutgoingMessage, Recipient, TokenCallback};
use futures::future::join_all;
use node::{Clock as _, SystemClock};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::time::timeout;
use transport::{Encoding, FramedConnection};

use crate::api::{RestClient, as_user, create_api_key};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome};

const PASSWORD: &str = "correct horse battery";

/// An application with an API key. It administers through one node, and its users call the other.
struct App {
    key: String,
    backend: RestClient,
    front: RestClient,
    /// Lists only the node of `front`.
    config: Config,
}

#[test]
fn an_application_manages_its_users() {
    let home = TestHome::new();
    let [(first, backend), (second, front)] = [1, 2].map(|number| prepare_node(&home, number));
    let mut cluster = TestCluster::bootstrap(&home, first, 1);
    let join = cluster.join_token.clone();
    cluster.join(second, &join);
    cluster.run_ok(&["settings", "set", "open_registration=true"]);
    let key = create_api_key(&cluster, "app", &[]);
    let config =
        Config::new(vec![cluster.nodes[1].client], std::fs::read(&cluster.ca).expect("PEM"));
    let app = App { key, backend, front, config };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let scenarios = async {
        Box::pin(put_creates_updates_and_refuses(&app)).await;
        Box::pin(users_are_listed_in_order(&app)).await;
        Box::pin(the_longest_ids_work(&app)).await;
        Box::pin(the_issuer_shares_accounts_and_names_them(&app)).await;
        Box::pin(suspension_pauses_and_sign_out_ends_access(&app)).await;
        Box::pin(an_eleventh_device_replaces_the_oldest(&app)).await;
        Box::pin(the_rust_client_renews_tokens_and_changes_messages(&app)).await;
    };
    runtime.expect("a runtime").block_on(async {
        timeout(TEST_TIMEOUT * 3, scenarios).await.expect("the scenarios finish");
    });
    an_operator_manages_users(&home, &cluster);
}

fn prepare_node(home: &TestHome, number: usize) -> (TestNode, RestClient) {
    let keys = home.dir.path().join("issuer.json");
    let x = URL_SAFE_NO_PAD.encode(issuer_key().public_key());
    let set = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x }] });
    std::fs::write(&keys, set.to_string()).expect("writable");
    let node = free();
    let extra = format!(
        "plain = \"{node}\"\n[[auth.issuers]]\nissuer = \"app\"\naudience = \"synod\"\n\
         keys = {keys:?}\n"
    );
    (TestNode::with_defaults(home, number, &extra), RestClient { node, host: 1 })
}

fn issuer_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("32 bytes")
}

/// Signs a token that is valid for an hour, unless `claims` says otherwise.
fn jwt(mut claims: Value) -> String {
    let now = SystemClock.now().0 as f64 / 1000.0;
    let defaults = json!({ "iss": "app", "aud": "synod", "iat": now, "exp": now + 3600.0 });
    for (name, value) in defaults.as_object().expect("an object") {
        claims.as_object_mut().expect("an object").entry(name).or_insert(value.clone());
    }
    let encode = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let signed = format!("{}.{}", encode(json!({ "alg": "EdDSA" })), encode(claims));
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(issuer_key().sign(signed.as_bytes())))
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

fn encode(id: &str) -> String {
    id.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

impl App {
    async fn admin(&self, method: &str, user: &str, suffix: &str, body: Value) -> (u16, Value) {
        let request = format!("{method} /v1/admin/users/{}{suffix}", encode(user));
        self.backend.call(&request, &self.key, body).await
    }

    async fn put(&self, user: &str, body: Value) -> (u16, Value) {
        self.admin("PUT", user, "", body).await
    }

    async fn mint(&self, user: &str) -> Value {
        let (status, session) = self.admin("POST", user, "/sessions", json!({})).await;
        assert_eq!(status, 201, "{session}");
        session
    }

    /// The status and problem code of a linearizable read with `token`.
    async fn access(&self, token: &str) -> (u16, Value) {
        let (status, body) = self.front.call("GET /v1/sessions", token, json!({})).await;
        (status, body["code"].clone())
    }

    async fn refresh(&self, session: &Value) -> u16 {
        let body = json!({ "refreshToken": session["refreshToken"] });
        self.front.call("POST /v1/sessions/refresh", "", body).await.0
    }

    async fn connect(&self, token: &str) -> FramedConnection {
        let tls = self.config.tls().expect("PEM");
        let node = self.config.nodes[0];
        let dialled = transport::dial::websocket(&tls, node, Encoding::Text, Some(token)).await;
        let mut conn = dialled.expect("the node accepts connections");
        let welcome = conn.reader.next().await.expect("open").expect("a frame");
        assert!(!String::from_utf8_lossy(&welcome).contains("error"), "{welcome:?}");
        conn
    }
}

/// Reads until the node closes the connection, and returns the code of its last error.
async fn close_reason(mut conn: FramedConnection) -> Value {
    let mut last = Value::Null;
    while let Ok(Some(frame)) = conn.reader.next().await {
        last = serde_json::from_slice(&frame).expect("JSON");
    }
    last["error"]["code"].clone()
}

async fn put_creates_updates_and_refuses(app: &App) {
    let body = json!({ "displayName": "Ann", "custom": { "n": 1.0 }, "password": PASSWORD });
    let rivals = join_all([(); 3].map(|()| app.put("ann@example.com", body.clone()))).await;
    let mut statuses: Vec<u16> = rivals.iter().map(|(status, _)| *status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 200, 201], "{rivals:?}");
    let token = app.front.session("ann@example.com", PASSWORD).await;
    let (_, ann) = app.put("ann@example.com", json!({ "displayName": null })).await;
    assert_eq!((&ann["displayName"], &ann["state"]), (&json!(""), &json!("active")));
    let (_, profile) = app.front.call("GET /v1/users/ann@example.com", &token, json!({})).await;
    assert_eq!(profile["custom"].to_string(), r#"{"n":1.0}"#);
    let (status, problem) = app.put("ann@example.com", json!({ "custom": [] })).await;
    assert_eq!((status, &problem["field"]), (400, &json!("custom")));
    assert!(app.put("ann@example.com", json!({ "custom": null })).await.1["custom"].is_null());

    assert_eq!(app.put("gone", json!({ "custom": {} })).await.0, 201);
    assert_eq!(app.admin("DELETE", "gone", "?messages=keep", json!({})).await.0, 200);
    assert_eq!(app.put("gone", json!({})).await.0, 409);
    assert_eq!(app.admin("POST", "gone", "/sessions", json!({})).await.0, 410);
    let (_, gone) = app.admin("GET", "gone", "", json!({})).await;
    assert_eq!((&gone["state"], &gone["custom"]), (&json!("deleted"), &Value::Null));

    assert_eq!(app.front.register("bob", PASSWORD).await, 201);
    assert_eq!(app.front.register("bob@example.com", PASSWORD).await, 400);
    let group =
        async |id| app.front.call("POST /v1/groups", &token, json!({ "groupId": id })).await;
    assert_eq!((group("team").await.0, group("team|1").await.0), (201, 400));
    for (id, status) in [("bob", 409), ("team", 409), ("a b", 400), ("Bob", 201)] {
        assert_eq!(app.put(id, json!({})).await.0, status, "{id}");
    }
    let old = app.front.session("bob", PASSWORD).await;
    let conn = app.connect(&old).await;
    let reset = app.admin("PUT", "bob", "/password", json!({ "password": "a new password" })).await;
    assert_eq!(reset.0, 204);
    assert_eq!(close_reason(conn).await, "session_ended");
    assert_eq!(app.front.sign_in("bob", PASSWORD).await.0, 401);
    app.front.session("bob", "a new password").await;
}

async fn users_are_listed_in_order(app: &App) {
    let ids = ["l!", "l+", "l+1", "l+10", "l+2", "l+A", "l+a", "l+~", "l,"];
    join_all(ids.map(|id| app.put(id, json!({})))).await;
    let mut pages = Vec::new();
    let mut after = Some(String::new());
    while let Some(cursor) = after {
        let request = format!("GET /v1/admin/users?prefix=l%2B&limit=3&after={}", encode(&cursor));
        let (status, page) = app.front.call(&request, &app.key, json!({})).await;
        assert_eq!(status, 200, "{page}");
        let users = page["users"].as_array().expect("a list");
        pages.push(users.iter().map(|user| text(&user["userId"])).collect::<Vec<_>>());
        after = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(pages, ids[1..8].chunks(3).collect::<Vec<_>>());
}

async fn the_longest_ids_work(app: &App) {
    let punctuation: String = ('!'..='~').filter(char::is_ascii_punctuation).collect();
    let [user, group] = ["u", "g"].map(|end| format!("{}{end}", &punctuation.repeat(8)[..254]));
    assert_eq!(app.put(&user, json!({})).await.0, 201);
    assert_eq!(app.put(&format!("{user}x"), json!({})).await.0, 400);
    let session = app.mint(&user).await;
    assert_eq!(app.refresh(&session).await, 200);
    let body = json!({ "groupId": group });
    let (status, created) =
        app.front.call("POST /v1/groups", &as_user(&app.key, &user), body).await;
    assert_eq!(status, 201, "{created}");
    let invite = format!("POST /v1/groups/{}/invitations", encode(&group));
    let (_, invitation) = app.front.call(&invite, &text(&session["accessToken"]), json!({})).await;
    let guest = jwt(json!({ "sub": "guest" }));
    let body = json!({ "token": invitation["token"] });
    let (_, joined) = app.front.call("POST /v1/invitations", &guest, body).await;
    assert_eq!(joined["groupId"], group, "{joined}");

    let mut conn = app.connect(&guest).await;
    let credentials = Credentials::from_json(app.mint(&user).await.to_string().as_bytes());
    let (client, _inbox) =
        Client::connect(app.config.clone(), credentials.expect("a session")).expect("valid");
    client.send(Recipient::Group(group.parse().expect("valid")), "hi").await.expect("stored");
    loop {
        let frame = conn.reader.next().await.expect("open").expect("a frame");
        let frame: Value = serde_json::from_slice(&frame).expect("JSON");
        if frame["payload"][0]["senderId"] == user {
            break;
        }
    }
}

async fn the_issuer_shares_accounts_and_names_them(app: &App) {
    let name_with = async |token: &str, user: &str| {
        let request = format!("GET /v1/users/{}", encode(user));
        app.front.call(&request, token, json!({})).await.1["displayName"].clone()
    };
    let first = jwt(json!({ "sub": "auth0|1", "name": " Iris\n" }));
    assert_eq!(name_with(&first, "auth0|1").await, "Iris");
    assert_eq!(app.put("auth0|1", json!({ "displayName": "Dr Iris" })).await.0, 200);
    assert_eq!(name_with(&first, "auth0|1").await, "Dr Iris");
    let renamed = jwt(json!({ "sub": "auth0|1", "name": "Iris B." }));
    assert_eq!(name_with(&renamed, "auth0|1").await, "Iris B.");
    assert_eq!(name_with(&first, "auth0|1").await, "Iris B.");

    assert_eq!(app.access(&jwt(json!({ "sub": "ann@example.com" }))).await.0, 200);
    assert_eq!(app.access(&jwt(json!({ "sub": "bob" }))).await.0, 401);
    let bad = jwt(json!({ "sub": "a b" }));
    let (status, problem) = app.front.call("GET /v1/sessions", &bad, json!({})).await;
    assert!(status == 401 && text(&problem["detail"]).contains("without spaces"), "{problem}");
}

async fn suspension_pauses_and_sign_out_ends_access(app: &App) {
    app.put("sam", json!({ "password": PASSWORD })).await;
    let session = app.mint("sam").await;
    let tokens = [text(&session["accessToken"]), jwt(json!({ "sub": "sam" }))];
    let connections = join_all(tokens.iter().map(|token| app.connect(token))).await;
    let (_, sam) = app.admin("PUT", "sam", "/suspension", json!({})).await;
    assert_eq!(sam["state"], "suspended");
    assert_eq!(join_all(connections.into_iter().map(close_reason)).await, ["suspended"; 2]);
    for token in tokens.iter().chain([&jwt(json!({ "sub": "sam", "device": "new" }))]) {
        assert_eq!(app.access(token).await, (403, json!("suspended")));
    }
    assert_eq!(app.front.sign_in("sam", PASSWORD).await.0, 403);
    assert_eq!(app.refresh(&session).await, 403);
    assert_eq!(app.admin("POST", "sam", "/sessions", json!({})).await.0, 403);
    assert_eq!(app.access(&as_user(&app.key, "sam")).await.0, 403);

    assert_eq!(app.admin("DELETE", "sam", "/suspension", json!({})).await.1["state"], "active");
    assert_eq!(app.refresh(&session).await, 200);
    let connections = join_all(tokens.iter().map(|token| app.connect(token))).await;
    assert_eq!(app.admin("DELETE", "sam", "/sessions", json!({})).await.0, 204);
    assert_eq!(join_all(connections.into_iter().map(close_reason)).await, ["session_ended"; 2]);
    for token in &tokens {
        assert_eq!(app.access(token).await, (401, json!("session_ended")));
    }
}

async fn an_eleventh_device_replaces_the_oldest(app: &App) {
    let issued = SystemClock.now().0 / 1000 - 30;
    let [oldest, unused] = ["oldest", "unused"]
        .map(|name| jwt(json!({ "sub": "eve", "device": name, "iat": issued })));
    assert_eq!(app.access(&oldest).await.0, 200);
    let mut newest = String::new();
    for _ in 0..chat::limits::DEVICES_MAX {
        newest = text(&app.mint("eve").await["accessToken"]);
    }
    assert_eq!(app.access(&newest).await.0, 200);
    assert_eq!(app.access(&oldest).await, (401, json!("session_ended")));
    assert_eq!(app.access(&unused).await.0, 200);
    assert_eq!(app.access(&jwt(json!({ "sub": "eve", "device": "oldest" }))).await.0, 200);
    assert_eq!(app.front.count("/v1/sessions", &newest, "sessions").await, 10);
}

async fn the_rust_client_renews_tokens_and_changes_messages(app: &App) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    let callback = TokenCallback::new(move || {
        let lifetime = if counter.fetch_add(1, Ordering::Relaxed) == 0 { 20 } else { 3600 };
        let token = jwt(json!({ "sub": "rusty", "exp": SystemClock.now().0 / 1000 + lifetime }));
        async move { Ok::<_, String>(token) }
    });
    let config = Config { token_callback: Some(callback), ..app.config.clone() };
    let credentials = client::login_with_token(&config).await.expect("the token is accepted");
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
    let bob = Credentials::from_json(app.mint("bob").await.to_string().as_bytes());
    let (_bob, mut bobs_inbox) =
        Client::connect(app.config.clone(), bob.expect("a session")).expect("valid");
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
    let id = client::new_message_id();
    for _ in 0..2 {
        let applied = client.change_message(message, edit.clone(), &id).await.expect("edited");
        assert_eq!(applied.change, 1);
    }
    assert_eq!(client.react(message, "+1").await.expect("reacted").change, 2);
    assert_eq!(client.edit(message, "hello!").await.expect("edited").change, 3);
    app.admin("DELETE", "rusty", "/sessions", json!({})).await;
    while !matches!(inbox.next().await.expect("it runs"), ClientEvent::Disconnected { .. }) {}
    assert_eq!(client.delete(message).await.expect("a fresh token signs in again").change, 4);
}

fn an_operator_manages_users(home: &TestHome, cluster: &TestCluster<'_>) {
    let file = home.dir.path().join("password");
    std::fs::write(&file, PASSWORD).expect("writable");
    let file = file.to_str().expect("plain");
    let id = "op/1?#";
    let user = |args: &[&str]| cluster.run_ok(&[&["user"], args].concat());
    let created = user(&["create", id, "--name", "Op", "--password-file", file]);
    assert_eq!((&created["schema"], &created["userId"]), (&json!("synod/user/v1"), &json!(id)));
    assert_eq!(user(&["ls", "--prefix", "op/"])["users"][0]["displayName"], "Op");
    assert!(user(&["session", id])["accessToken"].is_string());
    user(&["reset-password", id, "--password-file", file]);
    user(&["sign-out", id]);
    user(&["suspend", id]);
    assert_eq!(user(&["show", id])["state"], "suspended");
    assert_eq!(user(&["unsuspend", id])["state"], "active");
    assert_eq!(home.run(&["user", "show", "nobody", "--ctx", "synod"]).status.code(), Some(3));
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(audit.contains("unsuspend user op/1?#"), "{audit}");
}

#[test]
fn backend_removes_the_avatar_of_a_suspended_user() {
    let home = TestHome::new();
    let (cluster, [api]) = crate::api::start_default_cluster(&home);
    let backend = crate::api::BackendClient::with_users(&cluster, api, &["sam", "una"]);
    backend.call_raw(Some("sam"), "PUT /v1/users/me/avatar", "RIFF0000WEBPVP8 ");
    let avatar = || backend.ok(Some("una"), "GET /v1/users/sam", json!({}))["avatar"].clone();
    backend.ok(None, "PUT /v1/admin/users/sam/suspension", json!({}));
    assert!(avatar().is_string());
    backend.ok(None, "DELETE /v1/admin/users/sam/avatar", json!({}));
    assert!(avatar().is_null());
}
