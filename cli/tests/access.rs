//! Access rules on the real binary with default limits: account origins, passwords, what ends with
//! a session, token expiry on open connections, and credentials at the operations port.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::cell::Cell;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use chat::{DeviceId, UserId};
use client::{Client, ClientEvent, Config, Credentials, Recipient};
use futures::future::join_all;
use node::{Clock as _, SystemClock};
use proto::frame::{ClientFrame, VERSION, encode_client_frame};
use proto::frames;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use transport::{CloseReason, Encoding, FramedConnection, TransportError};

use crate::api::RestClient;
use crate::node_clients::{TestCluster, TestNode, post_signed};
use crate::ports::free;
use crate::synod::{TEST_TIMEOUT, TestHome, http_request, http_request_with_token, stderr};

const PASSWORD: &str = "correct horse battery";
/// The lifetime of the tokens that expire during the test.
const SHORT: Duration = Duration::from_secs(10);
const LONG: Duration = Duration::from_secs(3600);

#[test]
fn credentials_grant_only_their_own_access_while_valid() {
    let home = TestHome::new();
    let [(first, one), (second, two)] = [1, 2].map(|number| prepare_node(&home, number));
    let mut cluster = TestCluster::bootstrap(&home, first, 1);
    let join = cluster.join_token.clone();
    cluster.join(second, &join);
    let config =
        Config::new(vec![cluster.nodes[0].client], std::fs::read(&cluster.ca).expect("PEM"));

    the_operations_port_needs_a_credential(&home, &cluster);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        Box::pin(an_account_is_bound_to_its_origin(one, two)).await;
        Box::pin(a_signed_out_token_stays_revoked_when_its_device_returns(one)).await;
        Box::pin(passwords_are_long_enough_and_normalised(one)).await;
        Box::pin(no_sign_in_survives_a_password_change(one, two)).await;
        Box::pin(a_push_registration_ends_with_its_session(one, two)).await;
        Box::pin(guesses_slow_only_unknown_addresses(one, two)).await;
        let expiry = Box::pin(a_connection_closes_when_its_token_expires(&config));
        timeout(TEST_TIMEOUT * 2, expiry)
            .await
            .expect("connections close when their tokens expire");
    });
}

/// Prepares a node that trusts the issuers `app` and `other`. Also returns a client for its plain
/// HTTP port.
fn prepare_node(home: &TestHome, number: usize) -> (TestNode, RestClient) {
    let keys = home.dir.path().join("issuer.json");
    let x = URL_SAFE_NO_PAD.encode(issuer_key().public_key());
    let set = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x }] });
    std::fs::write(&keys, set.to_string()).expect("writable");
    let issuers = ["app", "other"].map(|issuer| {
        format!("[[auth.issuers]]\nissuer = \"{issuer}\"\naudience = \"synod\"\nkeys = {keys:?}\n")
    });
    let test_node = TestNode::prepare_with(home, number, &issuers.concat());
    let node = free();
    let text =
        std::fs::read_to_string(test_node.config_path()).expect("the configuration file exists");
    std::fs::write(test_node.config_path(), text.replace("audience", "# audience"))
        .expect("writable");
    let refused = home.run(&["config", "check", "--config", test_node.config_path()]);
    assert!(!refused.status.success() && stderr(&refused).contains("audience"), "{refused:?}");
    let text = text.replace("[listen]\n", &format!("[listen]\nplain = \"{node}\"\n"));
    std::fs::write(test_node.config_path(), text).expect("writable");
    (test_node, RestClient { node, host: 1 })
}

fn issuer_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("32 bytes")
}

fn jwt(issuer: &str, user: &str, lifetime: Duration) -> String {
    let now_ms = SystemClock.now().0;
    let iat = now_ms as f64 / 1000.0;
    let exp = now_ms / 1000 + lifetime.as_secs();
    let claims = json!({ "iss": issuer, "aud": "synod", "sub": user, "iat": iat, "exp": exp });
    let encode = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let signed = format!("{}.{}", encode(json!({ "alg": "EdDSA" })), encode(claims));
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(issuer_key().sign(signed.as_bytes())))
}

fn the_operations_port_needs_a_credential(home: &TestHome, cluster: &TestCluster<'_>) {
    let node = &cluster.nodes[0];
    let posts = ["/reload", "/backup", "/compare", "/drain", "/fault"].map(|path| ("POST", path));
    for (method, path) in posts.into_iter().chain([("GET", "/backups")]) {
        let forged = format!("{}.AAAA", u64::MAX);
        let without = http_request(node.operations, method, path);
        for response in
            [without, http_request_with_token(node.operations, method, path, &forged, "")]
        {
            assert!(response.contains(" 401 "), "{path}: {response}");
        }
    }
    assert!(post_signed(node, "/compare", "").contains(" 202 "));
    let port = node.operations.to_string();
    assert!(home.run(&["config", "reload", "--config", node.config_path()]).status.success());
    cluster.run_ok(&["config", "reload", "--operations", &port]);
    cluster.run_ok(&["backup", "now", "--operations", &port, "--no-wait"]);
    let wrong = home.dir.path().join("wrong.token");
    std::fs::write(&wrong, "x".repeat(48)).expect("writable");
    let wrong = wrong.to_str().expect("plain");
    let refused = home.run(&["backup", "ls", "--operations", &port, "--token-file", wrong]);
    assert_eq!(refused.status.code(), Some(4), "{}", stderr(&refused));
}

async fn an_account_is_bound_to_its_origin(one: RestClient, two: RestClient) {
    let status = async |issuer, user| {
        two.call("GET /v1/sessions", &jwt(issuer, user, LONG), json!({})).await.0
    };
    assert_eq!(one.register("carol", PASSWORD).await, 201);
    assert_eq!(status("app", "carol").await, 401);
    assert_eq!(status("app", "iris").await, 200);
    assert_eq!(status("other", "iris").await, 401);
    assert_eq!(one.register("iris", PASSWORD).await, 409);
    assert_eq!(one.sign_in("iris", PASSWORD).await.0, 401);
}

async fn a_signed_out_token_stays_revoked_when_its_device_returns(api: RestClient) {
    let status = async |request: &str, token: &str| api.call(request, token, json!({})).await.0;
    let old = jwt("app", "sven", LONG);
    let (_, listed) = api.call("GET /v1/sessions", &old, json!({})).await;
    let device = listed["sessions"][0]["deviceId"].as_str().expect("one session");
    let sign_out = format!("DELETE /v1/sessions/{device}");
    assert_eq!(status(&sign_out, &old).await, 204);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(status("GET /v1/sessions", &jwt("app", "sven", LONG)).await, 200);
    assert_eq!(status("GET /v1/sessions", &old).await, 401);
}

async fn passwords_are_long_enough_and_normalised(api: RestClient) {
    for short in ["a", "1234567", &"e\u{301}".repeat(7)] {
        assert_eq!(api.register("nora", short).await, 400, "{short}");
    }
    assert_eq!(api.register("nora", "cafe\u{301}\u{a0}au lait").await, 201);
    let token = api.session("nora", "caf\u{e9} au\u{3000}lait").await;
    assert_eq!(api.change_password(&token, "caf\u{e9} au lait", "short").await, 400);
    assert_eq!(api.change_password(&token, "cafe\u{301} au lait", PASSWORD).await, 204);
}

async fn no_sign_in_survives_a_password_change(one: RestClient, two: RestClient) {
    assert_eq!(one.register("rita", PASSWORD).await, 201);
    let owner = one.session("rita", PASSWORD).await;
    // Several sign-ins that have read the old hash are queued at the node. They are too few to
    // evict the owner's session.
    let changed = Cell::new(false);
    let attacker = async || {
        while !changed.get() {
            let (status, session) = two.sign_in("rita", PASSWORD).await;
            if status == 201 && !changed.get() {
                let token = session["accessToken"].as_str().expect("a token");
                two.call("DELETE /v1/sessions/current", token, json!({})).await;
            }
        }
    };
    let change = async {
        assert_eq!(one.change_password(&owner, PASSWORD, "a better password").await, 204);
        changed.set(true);
    };
    tokio::join!(join_all((0..6).map(|_| attacker())), change);
    assert_eq!(two.count("/v1/sessions", &owner, "sessions").await, 1);
}

async fn a_push_registration_ends_with_its_session(one: RestClient, two: RestClient) {
    assert_eq!(one.register("paul", PASSWORD).await, 201);
    let mut sessions = Vec::new();
    for n in 0..3 {
        let token = two.session("paul", PASSWORD).await;
        let hook = json!({ "kind": "webhook", "url": format!("https://example.org/{n}") });
        assert_eq!(two.call("POST /v1/push", &token, hook).await.0, 201);
        sessions.push(token);
    }
    let remaining = async || one.count("/v1/push", &sessions[0], "registrations").await;
    assert_eq!(remaining().await, 3);
    two.call("DELETE /v1/sessions/current", &sessions[1], json!({})).await;
    assert_eq!(remaining().await, 2);
    assert_eq!(one.change_password(&sessions[0], PASSWORD, "a better password").await, 204);
    assert_eq!(remaining().await, 1);
}

async fn guesses_slow_only_unknown_addresses(one: RestClient, two: RestClient) {
    assert_eq!(one.register("gina", PASSWORD).await, 201);
    let owner = RestClient { host: 2, ..one }.session("gina", PASSWORD).await;
    let mut hosts = 10..=250;
    loop {
        let host = hosts.next().expect("the first guess of some address is refused");
        match (RestClient { host, ..two }).sign_in("gina", "a guess").await.0 {
            429 => break,
            status => assert_eq!(status, 401),
        }
    }
    // The other node learned the address from the account.
    let known = RestClient { host: 2, ..two };
    for _ in 0..3 {
        assert_eq!(known.sign_in("gina", "a typo").await.0, 401);
    }
    known.session("gina", PASSWORD).await;
    let travelling = RestClient { host: 3, ..two };
    assert_eq!(travelling.change_password(&owner, PASSWORD, "a better password").await, 204);
}

async fn a_connection_closes_when_its_token_expires(config: &Config) {
    let refused = Some(u64::from(CloseReason::Unauthenticated.code()));
    let check = async |encoding| {
        let (stale, renewed, switched) = tokio::join!(
            async { wait_for_close(&mut connect(config, encoding, None).await).await },
            async {
                let mut conn = connect(config, encoding, Some(jwt("app", "iris", LONG))).await;
                timeout(SHORT * 2, wait_for_close(&mut conn)).await
            },
            async {
                wait_for_close(&mut connect(config, encoding, Some(jwt("app", "ivan", LONG))).await)
                    .await
            },
        );
        assert_eq!((stale, switched), (refused, refused), "{encoding:?}");
        assert!(renewed.is_err(), "{encoding:?} closed despite a fresh token: {renewed:?}");
    };
    let rust_client = async {
        let credentials = Credentials {
            user: UserId::parse("iris").expect("valid"),
            device: DeviceId(1),
            access_token: jwt("app", "iris", SHORT),
            refresh_token: String::new(),
            expires_at: None,
        };
        let (client, mut inbox) = Client::connect(config.clone(), credentials).expect("valid");
        while !matches!(inbox.next().await.expect("it runs"), ClientEvent::Connected { .. }) {}
        client.present_token(jwt("app", "iris", LONG)).await;
        sleep(SHORT * 2).await;
        let carol = Recipient::User(UserId::parse("carol").expect("valid"));
        client.send(carol, "still here").await.expect("the client outlives its first token");
        client.stop().await;
    };
    tokio::join!(check(Encoding::Text), check(Encoding::Binary), rust_client);
}

/// Opens a WebSocket with a short-lived token of `iris`, then presents `next` on it.
async fn connect(config: &Config, encoding: Encoding, next: Option<String>) -> FramedConnection {
    let tls = config.tls().expect("PEM");
    let first = jwt("app", "iris", SHORT);
    let conn = transport::dial::websocket(&tls, config.nodes[0], encoding, Some(&first)).await;
    let mut conn = conn.expect("the node accepts connections");
    if let Some(token) = next {
        let frame = match encoding {
            Encoding::Text => Bytes::from(json!({ "token": token }).to_string()),
            Encoding::Binary => {
                let hello = frames::Hello { token, version: VERSION, ..Default::default() };
                encode_client_frame(ClientFrame::Hello(hello))
            }
        };
        conn.writer.send(&mut [frame].into()).await.expect("the connection is open");
    }
    conn
}

/// Reads until the node closes the connection, and returns the close code.
async fn wait_for_close(conn: &mut FramedConnection) -> Option<u64> {
    loop {
        match conn.reader.next().await {
            Ok(Some(_)) => {}
            Err(TransportError::Closed { code }) => return Some(code),
            Ok(None) | Err(_) => return None,
        }
    }
}
