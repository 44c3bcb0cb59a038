//! The examples in `deploy/haproxy`, run by a real HAProxy in front of three nodes.
//!
//! `cargo test --workspace --features tests/haproxy --test haproxy` runs this. Plain `cargo test`
//! does not, because it needs no installed program. The proxy connects from 127.0.0.1 and each
//! client from another loopback address.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use tests::{Cluster, ClusterOptions, ExternalClient, PASSWORD, http, ports};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

const TIMEOUT: Duration = Duration::from_secs(90);
/// The last byte of the attacker's address.
const ATTACKER_HOST: u8 = 66;
/// The extra config limits the sign-in rate per address, and allows an address fewer connections
/// than the proxy opens.
const LIMITS: &str = "[limits]\nsign_in = { per_second = 1, burst = 100 }\n";
const LISTEN: &str = "[listen]\ntrusted_proxies = [\"127.0.0.1/32\"]\n\
                      connections_per_address_max = 3\n";

/// A running HAProxy. Dropping it kills it.
struct HaProxy {
    process: Child,
    address: SocketAddr,
    statistics: SocketAddr,
    connector: TlsConnector,
}

impl Drop for HaProxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl HaProxy {
    /// Starts an example with only its addresses and paths replaced, and a statistics socket.
    fn start(example: &str, cluster: &Cluster) -> Self {
        let (directory, address, statistics) = (cluster.node_dir(1), ports::free(), ports::free());
        let read =
            |name: &str| std::fs::read(directory.join(name)).expect("the node's file exists");
        let write = |name: &str, bytes: &[u8]| {
            std::fs::write(directory.join(name), bytes).expect("writable");
        };
        write("site.pem", &[read("client.pem"), read("client.key")].concat());
        write("synod-ca.pem", &cluster.ca_pem());
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/haproxy").join(example);
        let mut text = std::fs::read_to_string(source)
            .expect("the example exists")
            .replace("/etc/haproxy", directory.to_str().expect("UTF-8"))
            .replace(":443", &address.to_string())
            .replace("maxconn 8000", &format!("maxconn 200\n    stats socket ipv4@{statistics}"));
        for node in 1..=3 {
            let real = cluster.client_address(node).to_string();
            text = text.replace(&format!("10.0.0.{node}:7400"), &real);
        }
        write("haproxy.cfg", text.as_bytes());
        let process =
            Command::new("haproxy").args(["-db", "-f"]).arg(directory.join("haproxy.cfg")).spawn();
        let process = process.expect("`haproxy` is installed and on the PATH");
        Self { process, address, statistics, connector: connector(&cluster.ca_pem()) }
    }

    /// Waits until the proxy's health check reports `node` as `state`, with this HTTP status.
    async fn wait_for_health_check(&self, node: u64, state: &str, status: u16) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut table = String::new();
            if let Ok(mut socket) = TcpStream::connect(self.statistics).await {
                let _ = socket.write_all(b"show stat\n").await;
                let _ = socket.read_to_string(&mut table).await;
            }
            let parts = [format!(",node{node},"), format!(",{state},"), format!(",{status},")];
            if table.lines().any(|row| parts.iter().all(|part| row.contains(part))) {
                return;
            }
            assert!(Instant::now() < deadline, "node {node} is not {state}: {table}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Opens a TLS connection from 127.0.0.`host`.
    async fn connect(&self, host: u8) -> Option<TlsStream<TcpStream>> {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 0, 0, host], 0))).expect("a loopback address");
        let stream = socket.connect(self.address).await.ok()?;
        self.connector.connect(ServerName::from(self.address.ip()), stream).await.ok()
    }

    /// Signs in from 127.0.0.`host` with a forged `X-Forwarded-For` header, and returns the raw
    /// response.
    async fn sign_in(&self, host: u8, forged: u8, user: &str, password: &str) -> String {
        let body = json!({ "userId": user, "password": password }).to_string();
        let request = format!(
            "POST /v1/sessions HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             X-Forwarded-For: 192.0.2.{forged}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut response = Vec::new();
        if let Some(mut stream) = self.connect(host).await {
            let _ = stream.write_all(request.as_bytes()).await;
            let _ = stream.flush().await;
            let _ = stream.read_to_end(&mut response).await;
        }
        String::from_utf8_lossy(&response).into_owned()
    }

    /// Opens an authenticated WebSocket from 127.0.0.`host`, which stays open until it is dropped.
    async fn open_chat(&self, host: u8, token: &str) -> Option<impl Sized + use<>> {
        let mut request = "wss://localhost/chat".into_client_request().expect("a URL");
        let bearer = format!("Bearer {token}").parse().expect("ASCII");
        request.headers_mut().insert("authorization", bearer);
        let stream = self.connect(host).await?;
        let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await.ok()?;
        while !socket.next().await?.ok()?.to_string().contains("connection_id") {}
        // Reading answers the node's pings.
        let reading = tokio::spawn(async move { while let Some(Ok(_)) = socket.next().await {} });
        Some(tokio_util::task::AbortOnDropHandle::new(reading))
    }
}

fn connector(ca_pem: &[u8]) -> TlsConnector {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca_pem).expect("PEM")).expect("a CA certificate");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports them")
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

async fn start_cluster(proxy_protocol: bool) -> Cluster {
    let mut cluster = Cluster::prepare_named(
        "test",
        ClusterOptions { shards: 1, ..ClusterOptions::default() },
        LIMITS,
    );
    for node in 1..=3 {
        let file = cluster.node_dir(node).join("node.toml");
        let text = std::fs::read_to_string(&file).expect("the config file exists");
        let listen = format!("{LISTEN}proxy_protocol = {proxy_protocol}\n");
        std::fs::write(&file, text.replace("[listen]\n", &listen)).expect("writable");
        cluster.start_node(node);
    }
    for node in 1..=3 {
        cluster.wait_ready(node).await;
    }
    cluster
}

async fn check_example(example: &str, proxy_protocol: bool) {
    let cluster = start_cluster(proxy_protocol).await;
    let proxy = HaProxy::start(example, &cluster);
    let alice = ExternalClient::register(cluster.plain_address(1), "alice").await;
    for node in 1..=3 {
        proxy.wait_for_health_check(node, "UP", 200).await;
    }

    // Three nodes allow an address nine connections. The proxy is exempt, and its clients are not.
    let mut chats = Vec::new();
    for host in 10..22 {
        chats.push(proxy.open_chat(host, &alice.token).await.expect("each client has its own cap"));
    }
    chats.clear();
    while let Some(chat) = proxy.open_chat(ATTACKER_HOST + 1, &alice.token).await {
        chats.push(chat);
        assert!(chats.len() <= 9, "the cap per address applies behind the proxy");
    }
    drop(chats);

    // The attacker cannot evade its limit with a forged header, nor spend that of others.
    let guessing = async {
        let mut refusals = 0;
        for attempt in (0..=u8::MAX).cycle() {
            let user = format!("user-{attempt}");
            let response = proxy.sign_in(ATTACKER_HOST, attempt, &user, "wrong password").await;
            refusals += usize::from(response.starts_with("HTTP/1.1 429"));
            if refusals == 12 {
                break;
            }
        }
    };
    timeout(TIMEOUT, guessing).await.expect("the attacker is rate limited");
    for host in 30..42 {
        let response = proxy.sign_in(host, 0, "alice", PASSWORD).await;
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    }

    let token = cluster.create_operator("ada").await;
    let (address, path) = (cluster.plain_address(1), "/v1/cluster/nodes/2/state");
    for (state, health, status) in [("draining", "DOWN", 503), ("ready", "UP", 200)] {
        let body: Value = json!({ "state": state });
        let (code, response) = http::json(address, "POST", path, Some(&token), Some(&body)).await;
        assert_eq!(code, 200, "{response}");
        proxy.wait_for_health_check(2, health, status).await;
    }
    drop(proxy);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_terminates_tls_and_forwards_client_addresses() {
    check_example("terminate.cfg", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_passes_tls_through_with_the_proxy_protocol() {
    check_example("passthrough.cfg", true).await;
}
