//! Tests of users that an application creates, either with an API key or by signing tokens for them
//! as a token issuer.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tests::http::percent_encode;
use tests::{
    ChatConnection, Cluster, ExternalClient, PASSWORD, RestClient, cluster_test, jwt, now_ms,
};

/// An application with an API key. It sends its admin requests to one node, and its users call
/// another node.
struct App {
    backend: RestClient,
    front: RestClient,
    _cluster: Cluster,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

impl App {
    async fn start() -> Self {
        let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
        let backend = cluster.create_api_key("backend", &[]).await;
        Self { backend, front: cluster.api(2), _cluster: cluster }
    }

    async fn admin(&self, method: &str, user: &str, suffix: &str, body: Value) -> (u16, Value) {
        let request = format!("{method} /v1/admin/users/{}{suffix}", percent_encode(user));
        self.backend.call(&request, body).await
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
        let (status, body) = self.front.with_token(token).call("GET /v1/sessions", json!({})).await;
        (status, body["code"].clone())
    }

    async fn refresh(&self, session: &Value) -> u16 {
        let body = json!({ "refreshToken": session["refreshToken"] });
        self.front.call("POST /v1/sessions/refresh", body).await.0
    }

    async fn connect(&self, token: &str) -> ChatConnection {
        let session =
            json!({ "userId": "", "deviceId": "", "accessToken": token, "refreshToken": "" });
        ExternalClient::from_session(self.front.address, &session).open_chat().await
    }
}

/// Reads until the node closes the connection, and returns the code of its last error.
async fn close_reason(mut conn: ChatConnection) -> Value {
    conn.wait_for_close(Duration::from_secs(5)).await.0["code"].take()
}

#[cluster_test]
async fn put_creates_updates_and_refuses() {
    let app = App::start().await;
    let body = json!({ "displayName": "Ann", "custom": { "n": 1.0 }, "password": PASSWORD });
    let rivals = join_all([(); 3].map(|()| app.put("ann@example.com", body.clone()))).await;
    let mut statuses: Vec<u16> = rivals.iter().map(|(status, _)| *status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 200, 201], "{rivals:?}");
    let session = app.front.signed_in("ann@example.com", PASSWORD).await;
    let (_, ann) = app.put("ann@example.com", json!({ "displayName": null })).await;
    assert_eq!((&ann["displayName"], &ann["state"]), (&json!(""), &json!("active")));
    let profile = session.get("/v1/users/ann@example.com").await;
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
    let group = async |id| session.call("POST /v1/groups", json!({ "groupId": id })).await;
    assert_eq!((group("team").await.0, group("team|1").await.0), (201, 400));
    for (id, status) in [("bob", 409), ("team", 409), ("a b", 400), ("Bob", 201)] {
        assert_eq!(app.put(id, json!({})).await.0, status, "{id}");
    }
    let old = text(&app.front.sign_in("bob", PASSWORD).await.1["accessToken"]);
    let conn = app.connect(&old).await;
    let reset = app.admin("PUT", "bob", "/password", json!({ "password": "a new password" })).await;
    assert_eq!(reset.0, 204);
    assert_eq!(close_reason(conn).await, "session_ended");
    assert_eq!(app.front.sign_in("bob", PASSWORD).await.0, 401);
    app.front.signed_in("bob", "a new password").await;
}

#[cluster_test]
async fn users_are_listed_in_order() {
    let app = App::start().await;
    let ids = ["l!", "l+", "l+1", "l+10", "l+2", "l+A", "l+a", "l+~", "l,"];
    join_all(ids.map(|id| app.put(id, json!({})))).await;
    let mut pages = Vec::new();
    let mut after = Some(String::new());
    while let Some(cursor) = after {
        let request =
            format!("GET /v1/admin/users?prefix=l%2B&limit=3&after={}", percent_encode(&cursor));
        let (status, page) = app.backend.via(app.front.address).call(&request, json!({})).await;
        assert_eq!(status, 200, "{page}");
        let users = page["users"].as_array().expect("a list");
        pages.push(users.iter().map(|user| text(&user["userId"])).collect::<Vec<_>>());
        after = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(pages, ids[1..8].chunks(3).collect::<Vec<_>>());
}

#[cluster_test]
async fn the_longest_ids_work() {
    let app = App::start().await;
    let punctuation: String = ('!'..='~').filter(char::is_ascii_punctuation).collect();
    let [user, group] = ["u", "g"].map(|end| format!("{}{end}", &punctuation.repeat(8)[..254]));
    assert_eq!(app.put(&user, json!({})).await.0, 201);
    assert_eq!(app.put(&format!("{user}x"), json!({})).await.0, 400);
    let session = app.mint(&user).await;
    assert_eq!(app.refresh(&session).await, 200);
    let body = json!({ "groupId": group });
    let (status, created) = app.backend.as_user(&user).call("POST /v1/groups", body).await;
    assert_eq!(status, 201, "{created}");
    let invite = format!("POST /v1/groups/{}/invitations", percent_encode(&group));
    let (_, invitation) =
        app.front.with_token(&text(&session["accessToken"])).call(&invite, json!({})).await;
    let guest = jwt(json!({ "sub": "guest" }));
    let body = json!({ "token": invitation["token"] });
    let (_, joined) = app.front.with_token(&guest).call("POST /v1/invitations", body).await;
    assert_eq!(joined["groupId"], group, "{joined}");

    let mut conn = app.connect(&guest).await;
    let sender = app.backend.with_token(&text(&app.mint(&user).await["accessToken"]));
    sender.send_to_group(&group, "hi", json!({})).await;
    conn.wait_for_item(|item| item["senderId"] == user).await;
}

#[cluster_test]
async fn the_issuer_shares_accounts_and_names_them() {
    let app = App::start().await;
    let name_with = async |token: &str, user: &str| {
        let request = format!("GET /v1/users/{}", percent_encode(user));
        app.front.with_token(token).call(&request, json!({})).await.1["displayName"].clone()
    };
    let first = jwt(json!({ "sub": "auth0|1", "name": " Iris\n" }));
    assert_eq!(name_with(&first, "auth0|1").await, "Iris");
    assert_eq!(app.put("auth0|1", json!({ "displayName": "Dr Iris" })).await.0, 200);
    assert_eq!(name_with(&first, "auth0|1").await, "Dr Iris");
    let renamed = jwt(json!({ "sub": "auth0|1", "name": "Iris B." }));
    assert_eq!(name_with(&renamed, "auth0|1").await, "Iris B.");
    assert_eq!(name_with(&first, "auth0|1").await, "Iris B.");

    assert_eq!(app.put("ann@example.com", json!({ "password": PASSWORD })).await.0, 201);
    assert_eq!(app.front.register("bob", PASSWORD).await, 201);
    assert_eq!(app.access(&jwt(json!({ "sub": "ann@example.com" }))).await.0, 200);
    assert_eq!(app.access(&jwt(json!({ "sub": "bob" }))).await.0, 401);
    let bad = jwt(json!({ "sub": "a b" }));
    let (status, problem) = app.front.with_token(&bad).call("GET /v1/sessions", json!({})).await;
    assert!(status == 401 && text(&problem["detail"]).contains("without spaces"), "{problem}");
}

#[cluster_test]
async fn suspension_pauses_and_sign_out_ends_access() {
    let app = App::start().await;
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
    assert_eq!(
        app.backend.via(app.front.address).as_user("sam").status("GET /v1/sessions").await,
        403
    );

    assert_eq!(app.admin("DELETE", "sam", "/suspension", json!({})).await.1["state"], "active");
    assert_eq!(app.refresh(&session).await, 200);
    let connections = join_all(tokens.iter().map(|token| app.connect(token))).await;
    assert_eq!(app.admin("DELETE", "sam", "/sessions", json!({})).await.0, 204);
    assert_eq!(join_all(connections.into_iter().map(close_reason)).await, ["session_ended"; 2]);
    for token in &tokens {
        assert_eq!(app.access(token).await, (401, json!("session_ended")));
    }
}

#[cluster_test]
async fn an_eleventh_device_replaces_the_oldest() {
    let app = App::start().await;
    let issued = now_ms() / 1000 - 30;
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
    assert_eq!(app.front.with_token(&newest).list("/v1/sessions", "sessions").await.len(), 10);
}

#[cluster_test]
async fn backend_removes_the_avatar_of_a_suspended_user() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let sam = backend.provision("sam").await;
    let una = backend.provision("una").await;
    sam.call_raw("PUT /v1/users/me/avatar", "RIFF0000WEBPVP8 ").await;
    let avatar = async || una.get("/v1/users/sam").await["avatar"].clone();
    backend.ok("PUT /v1/admin/users/sam/suspension", json!({})).await;
    assert!(avatar().await.is_string());
    backend.ok("DELETE /v1/admin/users/sam/avatar", json!({})).await;
    assert!(avatar().await.is_null());
}
