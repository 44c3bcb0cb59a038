//! Tests of the client over real transports on loopback, against scripted nodes behind real client
//! listeners. They cover what in-memory connections cannot: mainly how the client connects and
//! detects a lost connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chat::{DeviceId, UserId};
use proto::frame::{ClientFrame, ServerFrame, decode_client_frame, encode_server_frame};
use proto::frames;
use synod_client::messenger::{Messenger, Peer};
use synod_client::store::{SqliteStore, Store as _};
use synod_client::{
    Client, ClientEvent, Config, Credentials, Recipient, RestError, SendError, Transport,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use transport::ca::CertificateAuthority;
use transport::client_listener::{self, ClientListener};
use transport::{BrowserIdentity, FramedConnection, ServerIdentity};

/// Upper bound on any wait.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The access token of a device for which three messages are waiting.
const HAS_BACKLOG: &str = "has backlog";

/// Message ids in the order in which the cluster stored them.
type StoredIds = Arc<Mutex<Vec<String>>>;

fn bob() -> Recipient {
    Recipient::User(UserId::parse("bob").expect("valid"))
}

fn alice(access: &str) -> Credentials {
    Credentials {
        user: UserId::parse("alice").expect("valid"),
        device: DeviceId(1),
        access_token: access.into(),
        refresh_token: "none".into(),
        expires_at: None,
        installation_id: None,
    }
}

struct FakeNode {
    handle: ClientListener,
    stop: CancellationToken,
}

async fn start_node(ca: &CertificateAuthority, stored: &StoredIds) -> FakeNode {
    start_redirecting_node(ca, stored, None).await
}

/// Starts a node. If `redirect` is set, it sends a `GoAway` with that address after every response.
async fn start_redirecting_node(
    ca: &CertificateAuthority,
    stored: &StoredIds,
    redirect: Option<String>,
) -> FakeNode {
    let issued = ca.issue_server_certificate(&[]).expect("issued");
    let chain = issued.certificate_pem.as_bytes();
    let key = issued.key_pem.as_bytes();
    let config = client_listener::Config {
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        plain_listen: None,
        tls: ServerIdentity::from_pem(chain, key).expect("usable"),
        browser_identity: BrowserIdentity::generate(0).expect("generated"),
        limits: Default::default(),
        proxies: Default::default(),
        meters: None,
        background_runtime: None,
    };
    let stored = Arc::clone(stored);
    let on_connection =
        move |connection: FramedConnection| -> futures::future::BoxFuture<'static, ()> {
            Box::pin(serve(connection, Arc::clone(&stored), redirect.clone()))
        };
    let stop = CancellationToken::new();
    let served =
        client_listener::serve(config, Default::default(), Arc::new(on_connection), stop.clone())
            .await;
    FakeNode { handle: served.expect("a free port"), stop }
}

async fn serve(mut connection: FramedConnection, stored: StoredIds, redirect: Option<String>) {
    while let Ok(Some(frame)) = connection.reader.next().await {
        let mut backlog = None;
        let response = match decode_client_frame(frame).expect("a frame") {
            ClientFrame::Hello(hello) if ["good", HAS_BACKLOG].contains(&hello.token.as_str()) => {
                backlog = (hello.token == HAS_BACKLOG).then(three_messages_of_bob);
                ServerFrame::Welcome(frames::Welcome { node: 1, ..Default::default() })
            }
            ClientFrame::Hello(_) => {
                let problem = proto::Problem::from_code(proto::ProblemCode::Unauthenticated);
                ServerFrame::Problem(problem.into())
            }
            ClientFrame::Send(send) => ServerFrame::Sent(store_message(&stored, send)),
            ClientFrame::Ping(ping) => ServerFrame::Pong(frames::Pong { tag: ping.tag }),
            ClientFrame::Confirm(_) | ClientFrame::WatchPresence(_) => continue,
            other => panic!("not in this test: {other:?}"),
        };
        let mut frames = VecDeque::from([encode_server_frame(response)]);
        frames.extend(backlog.map(encode_server_frame));
        if let Some(redirect) = &redirect {
            let addresses = vec![redirect.clone()];
            let go_away = frames::GoAway { addresses, ..Default::default() };
            frames.push_back(encode_server_frame(ServerFrame::GoAway(go_away)));
        }
        if connection.writer.send(&mut frames).await.is_err() {
            return;
        }
    }
}

fn three_messages_of_bob() -> ServerFrame {
    let conversation = bob().conversation(&alice("").user);
    let message = |seq: u64| frames::Message {
        conversation: Bytes::copy_from_slice(conversation.as_bytes()),
        seq,
        sender: "bob".to_owned(),
        receiver: "alice".to_owned(),
        message_id: seq.to_string(),
        body: Some(frames::MessageBody::default()),
        ..Default::default()
    };
    let messages = (1..=3).map(message).collect();
    ServerFrame::Deliver(frames::Deliver { messages, catching_up: false })
}

#[tokio::test]
async fn messenger_confirms_only_what_its_program_has_finished_reading() {
    let (ca, _) = CertificateAuthority::create("test").expect("created");
    let node = start_node(&ca, &StoredIds::default()).await;
    let config = Config::new(vec![node.handle.address()], ca.certificate_pem().as_bytes().to_vec());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let open = || SqliteStore::open(&dir.path().join("alice.db")).expect("not in use");
    let started = Messenger::with_store(config, alice(HAS_BACKLOG), open(), |_| ()).await;
    let (messenger, mut inbox) = started.expect("usable");
    let read = async {
        while !matches!(inbox.next().await, Some(ClientEvent::Message(it)) if it.seq == 2) {}
        drop(inbox);
        while messenger.messages().newest(&Peer::user("bob")).await.expect("running").len() < 3 {}
        messenger.stop().await;
    };
    timeout(TEST_TIMEOUT, read).await.expect("in time");
    let progress = open().progress(bob().conversation(&alice("").user)).expect("readable");
    assert_eq!(progress.local.delivered.0, 1);
}

fn store_message(stored: &StoredIds, send: frames::Send) -> frames::Sent {
    let mut stored = stored.lock().expect("lock is not poisoned");
    let index = stored.iter().position(|id| *id == send.message_id).unwrap_or_else(|| {
        stored.push(send.message_id.clone());
        stored.len() - 1
    });
    let seq = index as u64 + 1;
    let result = frames::Stored { seq, at_ms: 1, duplicate: false, order: seq, contiguous: false };
    frames::Sent {
        tag: send.tag,
        conversation: Bytes::new(),
        message_id: send.message_id,
        result: Some(frames::sent::Result::Stored(result)),
    }
}

async fn check_failover(transport: Transport) {
    let (ca, _) = CertificateAuthority::create("test").expect("created");
    let stored = StoredIds::default();
    let first = start_node(&ca, &stored).await;
    let second = start_node(&ca, &stored).await;
    let nodes = vec![first.handle.address(), second.handle.address()];
    let ca_pem = ca.certificate_pem().as_bytes().to_vec();
    let config = Config { transport, ..Config::new(nodes, ca_pem) };
    let (client, mut inbox) = Client::connect(config, alice("good")).expect("usable");
    assert_eq!(inbox.next().await, Some(ClientEvent::Connected { node: 1 }));
    for at in 1..=20 {
        let receipt = timeout(TEST_TIMEOUT, client.send(bob(), "before")).await.expect("in time");
        assert_eq!(receipt.expect("stored").seq.0, at);
    }
    first.stop.cancel();
    for at in 21..=40 {
        let receipt = timeout(TEST_TIMEOUT, client.send(bob(), "after")).await.expect("in time");
        assert_eq!(receipt.expect("stored").seq.0, at);
    }
    assert_eq!(stored.lock().expect("lock is not poisoned").len(), 40);
    client.stop().await;
    second.stop.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quic_client_fails_over_when_its_node_stops() {
    check_failover(Transport::Quic).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_client_fails_over_when_its_node_stops() {
    check_failover(Transport::WebSocket).await;
}

/// Starts a TCP proxy to `node` and returns its address, at which UDP is unreachable.
async fn start_tcp_proxy(node: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut node = TcpStream::connect(node).await.expect("the node is listening");
                // Either side may disconnect at any time.
                let _ = tokio::io::copy_bidirectional(&mut client, &mut node).await;
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_falls_back_to_websocket_when_udp_is_blocked() {
    let (ca, _) = CertificateAuthority::create("test").expect("created");
    let stored = StoredIds::default();
    let node = start_node(&ca, &stored).await;
    let proxy = start_tcp_proxy(node.handle.address()).await;
    let config = Config::new(vec![proxy], ca.certificate_pem().as_bytes().to_vec());
    let (client, _inbox) = Client::connect(config, alice("good")).expect("usable");
    let receipt = timeout(TEST_TIMEOUT, client.send(bob(), "x")).await.expect("in time");
    assert_eq!(receipt.expect("stored").seq.0, 1);
    client.stop().await;
    node.stop.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_and_rest_calls_follow_a_redirect_to_a_new_node() {
    check_redirect(|next| next.to_string()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_follows_a_redirect_to_a_host_name() {
    check_redirect(|next| format!("localhost:{}", next.port())).await;
}

/// Checks that the client follows a redirect. The only configured node redirects the client to
/// another node, and then stops. `format_address` formats the other node's address for the
/// `GoAway`.
async fn check_redirect(format_address: impl Fn(SocketAddr) -> String) {
    let (ca, _) = CertificateAuthority::create("test").expect("created");
    let stored = StoredIds::default();
    let new = start_node(&ca, &stored).await;
    let old =
        start_redirecting_node(&ca, &stored, Some(format_address(new.handle.address()))).await;
    let ca_pem = ca.certificate_pem().as_bytes().to_vec();
    let config = Config::new(vec![old.handle.address()], ca_pem);
    let (client, mut inbox) = Client::connect(config, alice("good")).expect("usable");
    for _ in ["the old one", "the new one"] {
        let event = timeout(TEST_TIMEOUT, inbox.next()).await.expect("in time");
        assert_eq!(event, Some(ClientEvent::Connected { node: 1 }));
    }
    old.stop.cancel();
    let receipt = timeout(TEST_TIMEOUT, client.send(bob(), "after")).await.expect("in time");
    assert_eq!(receipt.expect("stored").seq.0, 1);
    let result = timeout(TEST_TIMEOUT, client.create_group(None, "club", &[], false)).await;
    // The fake nodes have no REST routes, so a 404 shows that the request reached the new node.
    let error = result.expect("in time").expect_err("the fake node cannot create groups");
    assert!(matches!(error, RestError::Refused { status: 404, .. }), "{error}");
    client.stop().await;
    new.stop.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_fails_definitely_when_the_token_cannot_be_refreshed() {
    let (ca, _) = CertificateAuthority::create("test").expect("created");
    let stored = StoredIds::default();
    let node = start_node(&ca, &stored).await;
    let ca_pem = ca.certificate_pem().as_bytes().to_vec();
    let config = Config {
        send_timeout: Duration::from_secs(2),
        ..Config::new(vec![node.handle.address()], ca_pem)
    };
    let (client, _inbox) = Client::connect(config, alice("bad")).expect("usable");
    let sent = timeout(TEST_TIMEOUT, client.send(bob(), "x")).await.expect("in time");
    assert!(
        matches!(sent, Err(SendError::Unreachable | SendError::Stopped)),
        "expected a definite failure: {sent:?}"
    );
    assert!(stored.lock().expect("lock is not poisoned").is_empty());
    node.stop.cancel();
}

#[tokio::test]
async fn invalid_config_is_rejected_immediately() {
    let config = Config::new(vec![SocketAddr::from(([127, 0, 0, 1], 1))], b"no PEM".to_vec());
    assert!(Client::connect(config, alice("good")).is_err());
    let (ca, _) = CertificateAuthority::create("test").expect("created");
    let ca_pem = ca.certificate_pem().as_bytes().to_vec();
    assert!(Client::connect(Config::new(Vec::new(), ca_pem), alice("good")).is_err());
}
