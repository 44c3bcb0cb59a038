//! Tests of how a node gets the keys of an external token issuer: over HTTPS, and from a key file
//! whose reads block.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use serde_json::{Value, json};
use tests::authorisation::forged;
use tests::token_issuer::{self, claims, key_set};
use tests::{Cluster, wait_until, with_timeout};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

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
                seed => (200, key_set(seed, Some(&format!("key{seed}")))),
            };
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n", body.len());
            let _ = stream.write_all(format!("{head}{body}").as_bytes()).await;
            let _ = stream.shutdown().await;
        }
    });
    (server, address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwks_url_is_refetched_on_rotation_and_cached_during_an_outage() {
    let mut cluster = Cluster::builder().nodes(1).prepare();
    let node_dir = cluster.node_dir(1);
    let (server, address) = serve_keys(&node_dir).await;
    cluster.configure(1, "auth.ca_file = '../ca.pem'");
    cluster.configure(
        1,
        &token_issuer::config("app", "keys_url", &format!("https://{address}/keys.json")),
    );
    cluster.start_all().await;
    let status = async |seed: u8, user: &str| {
        let header = json!({ "alg": "EdDSA", "kid": format!("key{seed}") });
        let token = forged::sign_token(
            &header,
            &claims(user, "phone"),
            forged::ed25519_signer(&[seed; 32]),
        );
        cluster.api(1).with_token(&token).call("GET /v1/conversations", Value::Null).await.0
    };
    assert_eq!(status(1, "url-anna").await, 200);
    assert_eq!(status(2, "url-anna").await, 401, "the key is not published yet");
    // The application rotates its key. The node refetches the keys when it sees the unknown key id.
    server.seed.store(2, Ordering::Relaxed);
    wait_until("the new key is accepted", async || status(2, "url-anna").await == 200).await;
    assert_eq!(status(1, "url-anna").await, 401, "the old key is no longer valid");
    server.seed.store(0, Ordering::Relaxed);
    let requests = server.requests.load(Ordering::Relaxed);
    for _ in 0..50 {
        assert_eq!(status(3, "url-anna").await, 401);
    }
    let extra = server.requests.load(Ordering::Relaxed) - requests;
    assert!(extra <= 2, "unknown key ids caused {extra} fetches");
    assert_eq!(status(2, "url-ben").await, 200, "the last fetched keys remain valid");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_ready_only_once_it_accepts_clients() {
    let mut cluster = Cluster::builder().nodes(1).prepare();
    // Make the key file a FIFO with no writer, so that the node blocks on it during startup.
    let keys = cluster.node_dir(1).join("keys.json");
    let status = std::process::Command::new("mkfifo").arg(&keys).status().expect("coreutils");
    assert!(status.success(), "mkfifo failed: {status}");
    cluster.configure(1, &token_issuer::config("app", "keys", "keys.json"));
    cluster.start_node(1);
    // The node reads the file once it knows its cluster, and before it starts its shards.
    let is_blocked = async || {
        let response = cluster.operations(1).try_send("GET /readyz", &[], b"").await;
        response.is_some_and(|response| {
            let reasons = response.json()["reasons"].to_string();
            response.status == 503
                && reasons.contains("clients are not served yet")
                && !reasons.contains("the cluster config is not known yet")
        })
    };
    wait_until("the node waits for the key file", is_blocked).await;
    assert!(
        TcpStream::connect(cluster.plain_address(1)).await.is_err(),
        "the node does not listen yet"
    );
    with_timeout(tokio::fs::write(&keys, key_set(1, None))).await.expect("the node reads it");
    cluster.wait_ready(1).await;
    for address in [cluster.plain_address(1), cluster.client_address(1)] {
        TcpStream::connect(address).await.expect("a ready node accepts connections");
    }
}
