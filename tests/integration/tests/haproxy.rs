//! Tests the example configs in `deploy/haproxy` by running a real HAProxy in front of three nodes.
//!
//! Build `synod` with `cargo build --workspace`, then run `cargo test --workspace --test haproxy`.
//! Plain `cargo test` skips this test, so that running the default tests requires only Rust. The
//! proxy connects from 127.0.0.1, and each client connects from another loopback address.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use rustls::pki_types::ServerName;
use serde_json::json;
use tests::{Cluster, PASSWORD, http, ports, tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const TIMEOUT: Duration = Duration::from_secs(90);
/// The last byte of the attacker's address.
const ATTACKER_HOST: u8 = 66;
/// Extra config for the nodes. `LIMITS` limits the sign-in rate per address. `LISTEN` sets a
/// connection limit per address that is lower than the number of connections that the proxy opens.
const LIMITS: &str = "[limits]\nsign_in = { per_second = 1, burst = 100 }\n";
const LISTEN: &str = "[listen]\ntrusted_proxies = [\"127.0.0.1/32\"]\n\
                      connections_per_address_max = 3\n";

/// A running HAProxy. Dropping it kills it.
struct HaProxy {
    process: Child,
    address: SocketAddr,
    statistics: SocketAddr,
    ca_pem: Vec<u8>,
}

impl Drop for HaProxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl HaProxy {
    /// Starts HAProxy with an example config. Only the example's addresses and paths are replaced,
    /// and a statistics socket is added.
    fn start(example: &str, cluster: &Cluster) -> Self {
        let directory = cluster.node_dir(1);
        let address = ports::free();
        let statistics = ports::free();
        let read =
            |name: &str| std::fs::read(directory.join(name)).expect("the node's file exists");
        let write = |name: &str, bytes: &[u8]| {
            std::fs::write(directory.join(name), bytes).expect("writable");
        };
        write("site.pem", &[read("client.pem"), read("client.key")].concat());
        write("synod-ca.pem", &cluster.ca_pem());
        let source =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/haproxy").join(example);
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
        Self { process, address, statistics, ca_pem: cluster.ca_pem() }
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
        let config = Arc::new(tls::client_config(&self.ca_pem, "http/1.1", None));
        TlsConnector::from(config).connect(ServerName::from(self.address.ip()), stream).await.ok()
    }

    /// Signs in from 127.0.0.`host` with a forged `X-Forwarded-For` header, and returns the status.
    async fn sign_in(&self, host: u8, forged: u8, user: &str, password: &str) -> Option<u16> {
        let client = tls::https_client(&self.ca_pem, "http/1.1", None)
            .local_address(IpAddr::from([127, 0, 0, host]));
        let url = format!("https://{}/v1/sessions", self.address);
        let response = http::request_https(client, "POST", &url, |request| {
            request
                .header("x-forwarded-for", format!("192.0.2.{forged}"))
                .header("content-type", "application/json")
                .body(json!({ "userId": user, "password": password }).to_string())
        });
        Some(response.await?.status)
    }

    /// Opens an authenticated WebSocket from 127.0.0.`host`, which stays open until it is dropped.
    async fn open_chat(&self, host: u8, token: &str) -> Option<impl Sized + use<>> {
        let request = http::websocket_request("wss://localhost/chat", Some(token));
        let stream = self.connect(host).await?;
        let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await.ok()?;
        while !socket.next().await?.ok()?.to_string().contains("connection_id") {}
        // Keep reading from the socket, because the node's pings are only answered during a read.
        let reading = tokio::spawn(async move { while let Some(Ok(_)) = socket.next().await {} });
        Some(tokio_util::task::AbortOnDropHandle::new(reading))
    }
}

async fn start_cluster(proxy_protocol: bool) -> Cluster {
    let listen = format!("{LISTEN}proxy_protocol = {proxy_protocol}\n");
    Cluster::builder().nodes(3).config(LIMITS).config(&listen).start().await
}

async fn check_example(example: &str, proxy_protocol: bool) {
    let cluster = start_cluster(proxy_protocol).await;
    let proxy = HaProxy::start(example, &cluster);
    let alice = cluster.create_user(1, "alice").await;
    for node in 1..=3 {
        proxy.wait_for_health_check(node, "UP", 200).await;
    }

    // Each of the three nodes allows three connections per address, so one address can have nine
    // connections in total. The limit applies to each client behind the proxy, but not to the
    // proxy's own address.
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

    // With a forged header, the attacker can neither evade its own rate limit nor use up the limit
    // of other clients.
    let guessing = async {
        let mut refusals = 0;
        for attempt in (0..=u8::MAX).cycle() {
            let user = format!("user-{attempt}");
            let status = proxy.sign_in(ATTACKER_HOST, attempt, &user, "wrong password").await;
            refusals += usize::from(status == Some(429));
            if refusals == 12 {
                break;
            }
        }
    };
    timeout(TIMEOUT, guessing).await.expect("the attacker is rate limited");
    for host in 30..42 {
        assert_eq!(proxy.sign_in(host, 0, "alice", PASSWORD).await, Some(201));
    }

    let operator = cluster.operator().await;
    for (state, health, status) in [("draining", "DOWN", 503), ("ready", "UP", 200)] {
        let body = json!({ "state": state });
        let (code, response) = operator.call("POST /v1/cluster/nodes/2/state", body).await;
        assert_eq!(code, 200, "{response}");
        proxy.wait_for_health_check(2, health, status).await;
    }
    drop(proxy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_terminates_tls_and_forwards_client_addresses() {
    check_example("terminate.cfg", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_passes_tls_through_with_the_proxy_protocol() {
    check_example("passthrough.cfg", true).await;
}
