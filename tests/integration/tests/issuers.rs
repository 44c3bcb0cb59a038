//! Tests of external token issuers (`auth.issuers`): users authenticate with JWTs signed by the
//! operator's own application.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::limits::DEVICES_MAX;
use node::{Clock as _, SystemClock};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tests::{
    Cluster, ClusterOptions, ExternalClient, PASSWORD, expect_problem, http, with_timeout,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// How long a node may still accept a session after it has ended.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(5);
const ISSUER: &str = "https://app.example";

fn key_pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("32 bytes")
}

fn key_set(seed: u8) -> String {
    let x = URL_SAFE_NO_PAD.encode(key_pair(seed).public_key());
    json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": "app", "x": x }] }).to_string()
}

fn now_seconds() -> u64 {
    SystemClock.now().0 / 1000
}

fn sign_token(seed: u8, claims: &Value) -> String {
    let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let signed = format!("{}.{}", encode(&json!({ "alg": "EdDSA", "kid": "app" })), encode(claims));
    let signature = key_pair(seed).sign(signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn claims(user: &str, device: &str) -> Value {
    let now = now_seconds();
    json!({
        "iss": ISSUER, "aud": "synod", "sub": user, "device": device,
        "iat": now, "nbf": now - 5, "exp": now + 600,
    })
}

/// Returns a client for `node` that authenticates with an externally issued token.
fn client_with_token(cluster: &Cluster, node: u64, user: &str, token: &str) -> ExternalClient {
    let session = json!({
        "userId": user, "deviceId": "", "accessToken": token, "refreshToken": "",
    });
    ExternalClient::from_session(cluster.plain_address(node), &session)
}

async fn start_cluster_with_issuer() -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    for node in 1..=3 {
        let node_dir = cluster.node_dir(node);
        std::fs::write(node_dir.join("app.json"), key_set(1)).expect("the directory is writable");
    }
    let extra_config = format!(
        "[[auth.issuers]]\nissuer = \"{ISSUER}\"\naudience = \"synod\"\nkeys = \"app.json\"\n"
    );
    cluster.edit_configs(|text| text + &extra_config);
    cluster.start_all().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn external_token_creates_the_user_on_first_use() {
    let cluster = start_cluster_with_issuer().await;
    let alice = sign_token(1, &claims("app-alice", "phone"));
    let bob = sign_token(1, &claims("app-bob", "phone"));
    // Each user is created on first use: alice by a chat connection, bob by a REST request.
    let mut alice_chat = client_with_token(&cluster, 1, "app-alice", &alice).open_chat().await;
    client_with_token(&cluster, 2, "app-bob", &bob)
        .request_ok("GET", "/v1/conversations", None)
        .await;
    alice_chat.send_text_ok("app-bob", "m1", "welcome").await;
    let mut bob_chat = client_with_token(&cluster, 3, "app-bob", &bob).open_chat().await;
    assert_eq!(bob_chat.next_messages(1).await[0]["messageText"], "welcome");
    // A later token with the same device name maps to the same device, so nothing is delivered
    // twice.
    let later = sign_token(1, &claims("app-bob", "phone"));
    for node in 1..=3 {
        let via_node = client_with_token(&cluster, node, "app-bob", &later);
        let sessions = via_node.request_ok("GET", "/v1/sessions", None).await;
        let sessions = sessions["sessions"].as_array().expect("a list").clone();
        assert_eq!(sessions.len(), 1, "{sessions:?}");
        assert_eq!(
            (&sessions[0]["deviceName"], &sessions[0]["current"]),
            (&json!("phone"), &json!(true))
        );
    }
    // The user has no password.
    let login = json!({ "userId": "app-bob", "password": "" }).to_string();
    let guess = json!({ "userId": "app-bob", "password": PASSWORD }).to_string();
    for (body, status) in [(login, 400), (guess, 401)] {
        let node = cluster.plain_address(1);
        let response = http::request(node, "POST", "/v1/sessions", None, &body).await;
        assert_eq!(response.expect("the node responds").status, status);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signed_out_device_cannot_reuse_an_older_token() {
    let cluster = start_cluster_with_issuer().await;
    let mut old_claims = claims("app-carol", "phone");
    old_claims["iat"] = json!(now_seconds() - 30);
    let phone = client_with_token(&cluster, 1, "app-carol", &sign_token(1, &old_claims));
    let mut conn = phone.open_chat().await;
    let laptop =
        client_with_token(&cluster, 2, "app-carol", &sign_token(1, &claims("app-carol", "laptop")));
    let sessions = laptop.request_ok("GET", "/v1/sessions", None).await;
    let sessions = sessions["sessions"].as_array().expect("a list").clone();
    let lost = sessions
        .iter()
        .find(|session| session["deviceName"] == "phone")
        .expect("the phone has a session");
    let path = format!("/v1/sessions/{}", lost["deviceId"].as_str().expect("an id"));
    assert_eq!(laptop.request_json("DELETE", &path, None).await.0, 204);
    let (error, _) = conn.wait_for_close(REVOCATION_TIMEOUT).await;
    assert_eq!(error["code"], "session_ended", "{error}");
    with_timeout(async {
        for node in 1..=3 {
            let via_node = phone.via(cluster.plain_address(node));
            while via_node.request_json("GET", "/v1/conversations", None).await.0 != 401 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    })
    .await;
    let (status, error) = phone.request_err("GET", "/v1/conversations", None).await;
    assert_eq!((status, &error["code"]), (401, &json!("session_ended")));
    laptop.request_ok("GET", "/v1/conversations", None).await;
    // The application signs the phone in again.
    let mut new_claims = claims("app-carol", "phone");
    new_claims["iat"] = json!(now_seconds() + 2);
    client_with_token(&cluster, 3, "app-carol", &sign_token(1, &new_claims))
        .request_ok("GET", "/v1/conversations", None)
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn external_device_over_the_limit_replaces_the_oldest() {
    let cluster = start_cluster_with_issuer().await;
    let device = |node: u64, n: usize| {
        let token = sign_token(1, &claims("app-fay", &format!("device {n}")));
        client_with_token(&cluster, node, "app-fay", &token)
    };
    for n in 1..=DEVICES_MAX {
        device(1, n).request_ok("GET", "/v1/conversations", None).await;
    }
    let over_limit = device(2, DEVICES_MAX + 1);
    let list = over_limit.request_ok("GET", "/v1/sessions", None).await;
    let sessions = list["sessions"].as_array().expect("a list");
    assert_eq!((sessions.len(), &sessions[0]["deviceName"]), (DEVICES_MAX, &json!("device 2")));
    device(3, 1).request_ok("GET", "/v1/conversations", None).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_tokens_are_refused_and_the_key_file_is_reloaded() {
    let cluster = start_cluster_with_issuer().await;
    let valid = claims("app-dora", "phone");
    let with_claim = |claim: &str, value: Value| {
        let mut claims = valid.clone();
        claims[claim] = value;
        claims
    };
    let invalid_tokens = [
        sign_token(2, &valid),
        sign_token(1, &with_claim("iss", json!("https://elsewhere.example"))),
        sign_token(1, &with_claim("aud", json!("somebody else"))),
        sign_token(1, &with_claim("exp", json!(now_seconds() - 100))),
        sign_token(1, &with_claim("nbf", json!(now_seconds() + 100))),
        sign_token(1, &with_claim("sub", json!(".."))),
    ];
    for (index, token) in invalid_tokens.iter().enumerate() {
        let node = cluster.plain_address(1 + index as u64 % 3);
        let response = http::request(node, "GET", "/v1/conversations", Some(token), "").await;
        let response = response.expect("the node responds");
        let error = expect_problem(&response);
        assert_eq!((response.status, &error["code"]), (401, &json!("unauthenticated")), "{index}");
    }
    // None of these tokens created a user.
    let other = ExternalClient::register(cluster.plain_address(1), "app-watcher").await;
    let (status, _) = other.request_err("GET", "/v1/users/app-dora", None).await;
    assert_eq!(status, 404);
    // The application rotates its keys.
    std::fs::write(cluster.node_dir(2).join("app.json"), key_set(2))
        .expect("the directory is writable");
    let via_node = client_with_token(&cluster, 2, "app-dora", &sign_token(2, &valid));
    with_timeout(async {
        while via_node.request_json("GET", "/v1/conversations", None).await.0 != 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    let old = client_with_token(&cluster, 2, "app-dora", &sign_token(1, &valid));
    assert_eq!(old.request_err("GET", "/v1/conversations", None).await.0, 401);
    cluster.stop().await;
}

/// The state of a mock JWKS server: the seed of the key that it serves (0 makes it return 503), and
/// a request counter.
#[derive(Default)]
struct KeyServer {
    seed: AtomicU8,
    requests: AtomicUsize,
}

/// Starts the JWKS server over TLS, using a node's certificate, which is valid for this host.
async fn serve_keys(node_dir: &Path) -> (Arc<KeyServer>, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let server = Arc::new(KeyServer { seed: AtomicU8::new(1), requests: AtomicUsize::new(0) });
    let acceptor = tests::tls::acceptor(node_dir, &[]);
    let state = Arc::clone(&server);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await;
            state.requests.fetch_add(1, Ordering::Relaxed);
            let (status, body) = match state.seed.load(Ordering::Relaxed) {
                0 => (503, String::new()),
                seed => (200, key_set(seed).replace("\"app\"", &format!("\"key{seed}\""))),
            };
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n", body.len());
            let _ = stream.write_all(format!("{head}{body}").as_bytes()).await;
            let _ = stream.shutdown().await;
        }
    });
    (server, address)
}

/// Like [`sign_token`], but with the key id that the JWKS server uses for `seed`.
fn sign_token_with_key_id(seed: u8, claims: &Value) -> String {
    let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let header = json!({ "alg": "EdDSA", "kid": format!("key{seed}") });
    let signed = format!("{}.{}", encode(&header), encode(claims));
    let signature = key_pair(seed).sign(signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwks_url_is_refetched_on_rotation_and_cached_during_an_outage() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { nodes: 1, shards: 2, ..ClusterOptions::default() });
    let node_dir = cluster.node_dir(1);
    let (server, address) = serve_keys(&node_dir).await;
    let extra = format!(
        "[auth]\nca_file = \"../ca.pem\"\n[[auth.issuers]]\nissuer = \"{ISSUER}\"\n\
         audience = \"synod\"\nkeys_url = \"https://{address}/keys.json\"\n"
    );
    cluster.edit_configs(|text| text + &extra);
    cluster.start_node(1);
    cluster.wait_ready(1).await;
    let status = async |seed: u8, user: &str| {
        let token = sign_token_with_key_id(seed, &claims(user, "phone"));
        client_with_token(&cluster, 1, user, &token)
            .request_json("GET", "/v1/conversations", None)
            .await
            .0
    };
    assert_eq!(status(1, "url-anna").await, 200);
    assert_eq!(status(2, "url-anna").await, 401, "the key is not published yet");
    // The application rotates its key. The node refetches the keys when it sees the unknown key id.
    server.seed.store(2, Ordering::Relaxed);
    with_timeout(async {
        while status(2, "url-anna").await != 200 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
    assert_eq!(status(1, "url-anna").await, 401, "the old key is no longer valid");
    server.seed.store(0, Ordering::Relaxed);
    let requests = server.requests.load(Ordering::Relaxed);
    for _ in 0..50 {
        assert_eq!(status(3, "url-anna").await, 401);
    }
    let extra = server.requests.load(Ordering::Relaxed) - requests;
    assert!(extra <= 2, "unknown key ids caused {extra} fetches");
    assert_eq!(status(2, "url-ben").await, 200, "the last fetched keys remain valid");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_ready_only_once_it_accepts_clients() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { nodes: 1, shards: 2, ..ClusterOptions::default() });
    // Make the key file a FIFO with no writer, so that the node blocks on it during startup.
    let keys = cluster.node_dir(1).join("keys.json");
    let status = std::process::Command::new("mkfifo").arg(&keys).status().expect("coreutils");
    assert!(status.success(), "mkfifo failed: {status}");
    let extra_config = format!(
        "[[auth.issuers]]\nissuer = \"{ISSUER}\"\naudience = \"synod\"\nkeys = \"keys.json\"\n"
    );
    cluster.edit_configs(|text| text + &extra_config);
    cluster.start_node(1);
    let readiness = async || {
        let response =
            http::request(cluster.operations_address(1), "GET", "/readyz", None, "").await;
        response.map(|response| (response.status, response.json()["reasons"].clone()))
    };
    with_timeout(async {
        while readiness().await != Some((503, json!(["clients are not served yet"]))) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert!(
        TcpStream::connect(cluster.plain_address(1)).await.is_err(),
        "the node does not listen yet"
    );
    with_timeout(tokio::fs::write(&keys, key_set(1))).await.expect("the node reads it");
    cluster.wait_ready(1).await;
    for address in [cluster.plain_address(1), cluster.client_address(1)] {
        TcpStream::connect(address).await.expect("a ready node accepts connections");
    }
    cluster.stop().await;
}
