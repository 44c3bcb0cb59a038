//! Access rules: account origins, names, passwords, token refresh, what ends with a session, token
//! expiry on open connections, and credentials at the operations port.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use proto::frame::{ClientFrame, VERSION, encode_client_frame};
use proto::frames;
use serde_json::{Value, json};
use tests::{
    Cluster, PASSWORD, RawSocket, RestClient, advance, cluster_test, jwt, now_ms, str_field,
};
use tokio::time::timeout;
use transport::{CloseReason, Encoding};

const COMPOSED: &str = "zw\u{f6}lf gr\u{fc}ne \u{c4}pfel";
const DECOMPOSED: &str = "zwo\u{308}lf gru\u{308}ne A\u{308}pfel";
/// The lifetime of the tokens that expire during a test.
const SHORT: Duration = Duration::from_secs(10);

async fn change_password(user: &RestClient, old: &str, new: &str) -> u16 {
    let body = json!({ "oldPassword": old, "newPassword": new });
    user.call("PUT /v1/users/me/password", body).await.0
}

#[cluster_test]
async fn the_operations_port_needs_a_credential() {
    let cluster = Cluster::start().await;
    let anonymous = cluster.operations(1);
    let forged = anonymous.with_token(&format!("{}.AAAA", u64::MAX));
    for request in [
        "POST /reload",
        "POST /backup",
        "POST /compare",
        "POST /drain",
        "POST /fault",
        "GET /backups",
    ] {
        assert_eq!(anonymous.status(request).await, 401, "{request}");
        assert_eq!(forged.status(request).await, 401, "{request}");
    }
    assert_eq!(cluster.operations_with_token(1, "/compare").status("POST /compare").await, 202);
}

#[cluster_test]
async fn an_account_is_bound_to_its_origin() {
    let cluster = Cluster::builder().start_with_issuers(&["app", "other"]).await;
    let one = cluster.api(1);
    let two = cluster.api(2);
    let status = async |issuer: &str, user: &str| {
        two.with_token(&jwt(json!({ "iss": issuer, "sub": user }))).status("GET /v1/sessions").await
    };
    assert_eq!(one.register("carol", PASSWORD).await, 201);
    assert_eq!(status("app", "carol").await, 401);
    assert_eq!(status("app", "iris").await, 200);
    assert_eq!(status("other", "iris").await, 401);
    assert_eq!(one.register("iris", PASSWORD).await, 409);
    assert_eq!(one.sign_in("iris", PASSWORD).await.0, 401);
}

#[cluster_test]
async fn a_signed_out_token_stays_revoked_when_its_device_returns() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let with_new_token = || cluster.api(1).with_token(&jwt(json!({ "sub": "sven" })));
    let old = with_new_token();
    let sessions = old.list("/v1/sessions", "sessions").await;
    let device = str_field(&sessions[0], "deviceId");
    assert_eq!(old.status(&format!("DELETE /v1/sessions/{device}")).await, 204);
    advance(Duration::from_millis(10)).await;
    assert_eq!(with_new_token().status("GET /v1/sessions").await, 200);
    assert_eq!(old.status("GET /v1/sessions").await, 401);
}

#[cluster_test]
async fn passwords_are_long_enough_and_normalised() {
    let cluster = Cluster::start().await;
    let api = cluster.api(1);
    for short in ["a", "1234567", &"e\u{301}".repeat(7)] {
        assert_eq!(api.register("nora", short).await, 400, "{short}");
    }
    assert_eq!(api.register("nora", "cafe\u{301}\u{a0}au lait").await, 201);
    let nora = api.signed_in("nora", "caf\u{e9} au\u{3000}lait").await;
    assert_eq!(change_password(&nora, "caf\u{e9} au lait", "short").await, 400);
    assert_eq!(change_password(&nora, "cafe\u{301} au lait", PASSWORD).await, 204);
}

#[cluster_test]
async fn no_sign_in_survives_a_password_change() {
    let cluster = Cluster::start().await;
    let one = cluster.api(1);
    let two = cluster.api(2);
    assert_eq!(one.register("rita", PASSWORD).await, 201);
    let owner = one.signed_in("rita", PASSWORD).await;
    // Run several sign-ins concurrently, so that some have already read the old password hash when
    // the password changes. The number of sign-ins is kept low, so that their sessions do not evict
    // the owner's session.
    let changed = Cell::new(false);
    let attacker = async || {
        while !changed.get() {
            let (status, session) = two.sign_in("rita", PASSWORD).await;
            if status == 201 && !changed.get() {
                let token = session["accessToken"].as_str().expect("a token");
                two.with_token(token).status("DELETE /v1/sessions/current").await;
            }
        }
    };
    let change = async {
        assert_eq!(change_password(&owner, PASSWORD, "a better password").await, 204);
        changed.set(true);
    };
    tokio::join!(join_all((0..6).map(|_| attacker())), change);
    assert_eq!(owner.via(two.address).list("/v1/sessions", "sessions").await.len(), 1);
}

#[cluster_test]
async fn a_push_registration_ends_with_its_session() {
    let cluster = Cluster::start().await;
    let one = cluster.api(1);
    let two = cluster.api(2);
    assert_eq!(one.register("paul", PASSWORD).await, 201);
    let mut sessions = Vec::new();
    for n in 0..3 {
        let session = two.signed_in("paul", PASSWORD).await;
        let hook = json!({ "kind": "webhook", "url": format!("https://example.org/{n}") });
        assert_eq!(session.call("POST /v1/push", hook).await.0, 201);
        sessions.push(session);
    }
    let first = sessions[0].via(one.address);
    let remaining = async || first.list("/v1/push", "registrations").await.len();
    assert_eq!(remaining().await, 3);
    sessions[1].ok("DELETE /v1/sessions/current", json!({})).await;
    assert_eq!(remaining().await, 2);
    assert_eq!(change_password(&first, PASSWORD, "a better password").await, 204);
    assert_eq!(remaining().await, 1);
}

#[cluster_test]
async fn guesses_slow_only_unknown_addresses() {
    let cluster = Cluster::start().await;
    let one = cluster.api(1);
    let two = cluster.api(2);
    assert_eq!(one.register("gina", PASSWORD).await, 201);
    let owner = one.with_source_host(2).signed_in("gina", PASSWORD).await;
    let mut hosts = 10..=250;
    loop {
        let host = hosts.next().expect("the first guess of some address is refused");
        match two.with_source_host(host).sign_in("gina", "a guess").await.0 {
            429 => break,
            status => assert_eq!(status, 401),
        }
    }
    // The guesses above have triggered the rate limit for unknown addresses, but the owner's
    // address may still try to sign in. The owner signed in at the first node. The second node
    // knows that address too, because it is recorded in the account.
    let known = two.with_source_host(2);
    for _ in 0..3 {
        assert_eq!(known.sign_in("gina", "a typo").await.0, 401);
    }
    known.signed_in("gina", PASSWORD).await;
    let travelling = owner.via(two.address).with_source_host(3);
    assert_eq!(change_password(&travelling, PASSWORD, "a better password").await, 204);
}

#[cluster_test]
async fn a_connection_closes_when_its_token_expires() {
    let cluster = Cluster::builder().start_with_issuers(&["app"]).await;
    let api = cluster.api(1);
    let refused = Ok(Some(CloseReason::Unauthenticated.code()));
    let check = async |encoding| {
        let close_code = async |next_user| {
            let mut socket = connect(&api, encoding, next_user).await;
            timeout(SHORT * 2, socket.wait_for_close()).await
        };
        let (stale, renewed, switched) =
            tokio::join!(close_code(None), close_code(Some("iris")), close_code(Some("ivan")));
        assert_eq!(stale, refused, "{encoding:?}");
        assert_eq!(switched, refused, "{encoding:?}");
        assert!(renewed.is_err(), "{encoding:?} closed despite a fresh token: {renewed:?}");
    };
    join_all([Encoding::Text, Encoding::Binary].map(|encoding| Box::pin(check(encoding)))).await;
}

/// Connects with a short-lived token of `iris`. If `next_user` is given, then sends a long-lived
/// token of that user on the open connection.
async fn connect(api: &RestClient, encoding: Encoding, next_user: Option<&str>) -> RawSocket {
    let first = jwt(json!({ "sub": "iris", "exp": now_ms() / 1000 + SHORT.as_secs() }));
    let mut socket = RawSocket::open(&api.with_token(&first), encoding).await;
    let Some(user) = next_user else { return socket };
    let token = jwt(json!({ "sub": user }));
    match encoding {
        Encoding::Text => socket.send(json!({ "token": token }).to_string()).await,
        Encoding::Binary => {
            let hello = frames::Hello { token, version: VERSION, ..Default::default() };
            socket.send(encode_client_frame(ClientFrame::Hello(hello))).await;
        }
    }
    socket
}

#[cluster_test]
async fn names_differ_in_more_than_case() {
    let cluster = Cluster::start().await;
    let nodes = [1, 2, 3].map(|node| cluster.api(node));
    assert_eq!(nodes[0].register("maria.x", COMPOSED).await, 201);
    let maria = nodes[2].signed_in("maria.x", DECOMPOSED).await;
    assert_eq!(nodes[1].register("Maria.x", COMPOSED).await, 409);
    let group = json!({ "groupId": "MARIA.X" });
    assert_eq!(maria.call("POST /v1/groups", group).await.0, 409);

    let rivals = || nodes.iter().zip(["jonas", "Jonas", "JONAS"]);
    join_all(rivals().map(|(node, name)| node.register(name, COMPOSED))).await;
    let sign_ins = join_all(rivals().map(|(node, name)| node.sign_in(name, COMPOSED))).await;
    assert_eq!(sign_ins.iter().filter(|(status, _)| *status == 201).count(), 1, "{sign_ins:?}");
}

/// This test repeats a refresh promptly. The API's unit tests cover a refresh that is repeated
/// after a long delay.
#[cluster_test]
async fn refresh_is_repeatable_until_the_successor_is_used() {
    let cluster = Cluster::start().await;
    let nodes = [1, 2, 3].map(|node| cluster.api(node));
    assert_eq!(nodes[0].register("maria", PASSWORD).await, 201);
    let first = &nodes[1].sign_in("maria", PASSWORD).await.1;
    let refresh = async |node: &RestClient, session: &Value| {
        let body = json!({ "refreshToken": session["refreshToken"] });
        node.call("POST /v1/sessions/refresh", body).await
    };
    let lost = join_all(nodes.iter().map(|node| refresh(node, first))).await;
    let (_, second) = refresh(&nodes[0], first).await;
    for (status, session) in &lost {
        assert_eq!((*status, &session["refreshToken"]), (200, &second["refreshToken"]));
    }
    let (status, third) = refresh(&nodes[1], &second).await;
    assert_eq!(status, 200, "{third}");
    assert_eq!(refresh(&nodes[2], first).await.0, 401);
    assert_eq!(refresh(&nodes[0], &third).await.0, 401, "reuse has ended the session");
}
