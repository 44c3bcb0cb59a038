//! Tests of browser support: the web application that every node serves, and WebTransport
//! connections alongside other transports.
//!
//! The Rust client stands in for the browser. Like a web page, it identifies a node by the
//! certificate hash that the node advertises.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use chat::UserId;
use prost::Message as _;
use proto::frames::{ClientFrame, Hello, client_frame};
use serde_json::{Value, json};
use synod_client::{Client, ClientEvent, Config, Inbox, Recipient, Transport};
use tests::{Cluster, ExternalClient, PASSWORD, with_timeout};
use tokio::runtime::Builder;
use transport::ClientTls;
use transport::http::Method;

/// The number of messages that each user sends: half of them before a node is killed, and half
/// after.
const MESSAGES_PER_USER: usize = 30;
/// The time within which a silent user must be reported offline. It is the specified limit of just
/// over 5 s, plus a margin for the load of other tests on the same machine.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Logs in an existing user and connects, trying the first of `nodes` first.
async fn log_in_and_connect(
    nodes: Vec<SocketAddr>,
    ca_pem: &[u8],
    user: &str,
    transport: Transport,
) -> (Client, Inbox) {
    let config = Config { transport, ..Config::new(nodes, ca_pem.to_vec()) };
    let user = UserId::parse(user).expect("a name");
    let session =
        with_timeout(synod_client::login(&config, &user, PASSWORD, "page")).await.expect("welcome");
    Client::connect(config, session).expect("a valid configuration")
}

/// Receives all of the other user's messages and returns their seqs.
async fn receive_seqs(mut inbox: Inbox) -> Vec<u64> {
    let mut seqs = Vec::new();
    while seqs.len() < MESSAGES_PER_USER {
        if let ClientEvent::Message(message) =
            with_timeout(inbox.next()).await.expect("the client is running")
        {
            seqs.push(message.seq);
        }
    }
    seqs
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webtransport_and_websocket_clients_see_one_order_across_a_node_kill() {
    let mut cluster = Cluster::builder().nodes(3).start().await;
    let anna = cluster.create_user(2, "anna").await;
    let ben = cluster.create_user(3, "ben").await;
    let addresses = cluster.client_addresses();
    let ca_pem = cluster.ca_pem();
    // Both connect to the node that will be killed.
    let (anna_client, anna_inbox) =
        log_in_and_connect(addresses.clone(), &ca_pem, "anna", Transport::WebTransport).await;
    let (ben_client, ben_inbox) =
        log_in_and_connect(addresses, &ca_pem, "ben", Transport::WebSocket).await;
    let send_half = async |client: &Client, to: &str, from: usize| -> Vec<u64> {
        let mut seqs = Vec::new();
        for number in from..from + MESSAGES_PER_USER / 2 {
            let to = Recipient::User(UserId::parse(to).expect("a name"));
            seqs.push(client.send(to, format!("{number}")).await.expect("stored").seq.0);
        }
        seqs
    };
    let (mut anna_seqs, mut ben_seqs) =
        tokio::join!(send_half(&anna_client, "ben", 0), send_half(&ben_client, "anna", 0));
    cluster.kill(1);
    let (anna_rest, ben_rest) = tokio::join!(
        send_half(&anna_client, "ben", MESSAGES_PER_USER / 2),
        send_half(&ben_client, "anna", MESSAGES_PER_USER / 2)
    );
    anna_seqs.extend(anna_rest);
    ben_seqs.extend(ben_rest);

    let received = tokio::join!(receive_seqs(anna_inbox), receive_seqs(ben_inbox));
    assert_eq!(
        received,
        (ben_seqs.clone(), anna_seqs.clone()),
        "each receives the other's messages once and in order"
    );
    let mut all = [anna_seqs, ben_seqs].concat();
    all.sort_unstable();
    assert_eq!(
        all,
        (1..=2 * MESSAGES_PER_USER as u64).collect::<Vec<u64>>(),
        "one order without a gap"
    );
    let ids = |messages: Vec<Value>| -> Vec<Value> {
        messages.iter().map(|message| message["canonicalId"].clone()).collect()
    };
    let anna_client = ids(anna.history("ben").await);
    assert_eq!(
        (anna_client.len(), &anna_client),
        (2 * MESSAGES_PER_USER, &ids(ben.history("anna").await))
    );
}

/// Authenticates over WebTransport and then blocks the connection's runtime, as if the machine had
/// lost power. Dropping the returned sender unblocks the runtime.
async fn connect_and_freeze(
    cluster: &Cluster,
    node: u64,
    account: &ExternalClient,
) -> std::sync::mpsc::Sender<()> {
    let tls = ClientTls::from_ca_pem(&cluster.ca_pem()).expect("a valid CA certificate");
    let address = cluster.client_address(node);
    let token = account.token.clone();
    let (ready, is_ready) = tokio::sync::oneshot::channel();
    let (release, released) = std::sync::mpsc::channel();
    tokio::task::spawn_blocking(move || {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let conn = runtime.block_on(async {
            let http = transport::http::Client::new(tls);
            let conn = synod_client::dial(&http, address, Transport::WebTransport).await;
            let mut conn = conn.expect("the connection opens");
            let hello = Hello { token, version: 1, ..Default::default() };
            let hello = ClientFrame { frame: Some(client_frame::Frame::Hello(hello)) };
            let mut hello = [Bytes::from(hello.encode_to_vec())].into();
            conn.writer.send(&mut hello).await.expect("sent");
            conn.reader.next().await.expect("the read succeeds").expect("a welcome frame");
            conn
        });
        let _ = ready.send(());
        let _ = released.recv();
        drop((conn, runtime));
    });
    with_timeout(is_ready).await.expect("the connection is established");
    release
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_webtransport_client_goes_offline_within_six_seconds() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let anna = cluster.create_user(1, "web-anna").await;
    let ben = cluster.create_user(1, "web-ben").await;
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("web-ben", "m1", "now we know each other").await;
    ben.request_ok("POST", "/v1/groups", Some(&json!({ "members": ["web-anna"] }))).await;
    let wait_for_presence = async |online: bool| {
        while anna.request_ok("GET", "/v1/presence/web-ben", None).await["online"] != json!(online)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let release = connect_and_freeze(&cluster, 1, &ben).await;
    with_timeout(wait_for_presence(true)).await;
    let offline = tokio::time::timeout(OFFLINE_TIMEOUT, wait_for_presence(false));
    offline.await.expect("offline in time");
    drop(release);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_serves_the_page_on_both_ports() {
    let cluster = Cluster::builder().nodes(3).start().await;
    let tls = ClientTls::from_ca_pem(&cluster.ca_pem()).expect("a valid CA certificate");
    let client = transport::http::Client::new(tls);
    for node in 1..=3 {
        let plain = cluster.api(node).send("GET /", &[], b"").await;
        assert_eq!(plain.status, 200);
        assert_eq!(plain.header("content-type"), Some("text/html; charset=utf-8"));
        assert_eq!(plain.header("cache-control"), Some("no-cache"));
        assert_eq!(plain.header("x-content-type-options"), Some("nosniff"));
        let policy = plain.header("content-security-policy").expect("a policy");
        assert!(policy.contains("default-src 'none'"), "{policy}");
        // The policy must allow `'wasm-unsafe-eval'`, so that the browser can compile the
        // encryption module. It must still forbid `eval` and inline scripts.
        assert!(!policy.replace("'wasm-unsafe-eval'", "").contains("unsafe"), "{policy}");
        for (name, scheme) in
            [("connect-src", "https"), ("connect-src", "wss"), ("media-src", "https")]
        {
            let directive = policy.split("; ").find(|it| it.starts_with(name)).expect(name);
            for address in cluster.client_addresses() {
                assert!(directive.contains(&format!(" {scheme}://{address}")), "{policy}");
            }
        }
        let address = cluster.client_address(node);
        let over_tls =
            client.request(Method::GET, address, "/", None, None).await.expect("the node responds");
        assert_eq!((over_tls.status, &over_tls.body.to_vec()), (200, &plain.body));
        assert_eq!(over_tls.headers["etag"].to_str().ok(), plain.header("etag"));
        let other = client.request(Method::GET, address, "/chats/anna", None, None).await;
        assert_eq!(
            other.expect("the node responds").status,
            404,
            "the application's client-side routes are not served"
        );
    }
}
