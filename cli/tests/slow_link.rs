//! Tests transfers over a 64 kbit/s link, against the real binary with default settings.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::net::SocketAddr;
use std::time::Duration;

use chat::{Seq, UserId};
use futures::future::join_all;
use serde_json::json;
use synod_client::{Client, Config, Consistency, HistoryQuery, Inbox, Recipient, Transport};
use tests::{ExternalClient, PASSWORD, RestClient};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::api::start_default_cluster;
use crate::synod::{TEST_TIMEOUT, TestHome};

const TEXT_BYTES: usize = 62_000;
/// This many messages exceed the kernel's socket buffers, so the node's write blocks.
const MESSAGES: usize = 12;
/// Reading this many messages at 64 kbit/s takes longer than the timeouts of a connection.
const SLOW_MESSAGES: usize = 5;
/// Over the slow link, reading a page of this many messages takes longer than the Rust client's
/// request timeout.
const PAGE_MESSAGES: usize = 2;
/// The length of a slow UDP link's queue. This is about one second's worth of full packets.
const QUEUED_PACKETS_MAX: usize = 8;
/// An empty, masked pong frame.
const PONG: [u8; 6] = [0x8a, 0x80, 0, 0, 0, 0];

/// The transfers run concurrently, each on a link of its own, because each takes about 40 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn slow_transfers_complete() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let address = cluster.nodes[0].client;
    let config = Config::new(vec![address], std::fs::read(&cluster.ca).expect("PEM"));
    let scenario = Box::pin(async {
        for user in ["ben", "cat", "dan", "eve", "fay", "gus", "hal"] {
            api.ok("POST /v1/users", json!({ "userId": user, "password": PASSWORD })).await;
        }
        let ann = ExternalClient::register(api.address, "ann").await;
        let mut sender = ann.open_chat().await;
        let page = PAGE_MESSAGES;
        for (to, count) in [("ben", MESSAGES), ("cat", SLOW_MESSAGES), ("dan", page), ("eve", page)]
        {
            for number in 0..count {
                // Retry if necessary, because sending this many bytes may exceed the rate limit.
                sender.send_retrying(sender.message(to, &format!("{to}{number}"), &text())).await;
            }
        }
        tokio::join!(
            slow_reader_goes_offline_but_keeps_its_connection(&api, "ben"),
            websocket_over_http2_delivers(&api, "cat"),
            client_reads_history(&config, "dan", Transport::WebSocket),
            client_reads_history(&config, "eve", Transport::Quic),
            client_sends(&config, "fay", Transport::WebSocket),
            client_sends(&config, "gus", Transport::Quic),
            file_is_uploaded(ann.rest()),
        );
    });
    timeout(TEST_TIMEOUT * 3, scenario).await.expect("every transfer completes");
}

async fn slow_reader_goes_offline_but_keeps_its_connection(api: &RestClient, user: &str) {
    let token = ExternalClient::log_in(api.address, user, "phone").await.token;
    let mut socket = connect(api, &token).await;
    let mut received = 0;
    while received < MESSAGES {
        received +=
            read_frame(&mut socket, received < SLOW_MESSAGES).await.matches(&text()).count();
    }
    let presence = format!("/v1/presence/{user}");
    for online in [false, true] {
        while api.with_token(&token).get(&presence).await["online"] != online {
            if online {
                socket.write_all(&PONG).await.expect("the connection is open");
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}

async fn websocket_over_http2_delivers(api: &RestClient, user: &str) {
    let token = ExternalClient::log_in(api.address, user, "phone").await.token;
    let request = http::Request::connect("http://localhost/chat?encoding=text")
        .extension(h2::ext::Protocol::from_static("websocket"))
        .header("sec-websocket-version", "13")
        .header("authorization", format!("Bearer {token}"))
        .body(());
    let link =
        TcpStream::connect(slow_tcp_link(api.address).await).await.expect("the link listens");
    let (mut sender, connection) = h2::client::handshake(link).await.expect("HTTP/2");
    tokio::spawn(connection);
    // Wait for the node's first HTTP/2 frame, which has the setting that enables extended CONNECT.
    while !sender.is_extended_connect_protocol_enabled() {
        sleep(Duration::from_millis(20)).await;
    }
    let stream = sender.send_request(request.expect("a request"), false);
    let (response, mut upload) = stream.expect("a stream");
    let mut download = response.await.expect("a response").into_body();
    let (mut socket, mut pipe) = tokio::io::duplex(1 << 16);
    tokio::spawn(async move {
        let mut written = [0; 256];
        loop {
            tokio::select! {
                chunk = download.data() => {
                    let chunk = chunk?.ok()?;
                    download.flow_control().release_capacity(chunk.len()).ok()?;
                    pipe.write_all(&chunk).await.ok()?;
                }
                length = pipe.read(&mut written) => match length.ok()? {
                    0 => return Some(()),
                    length => upload.send_data(written[..length].to_vec().into(), false).ok()?,
                },
            }
        }
    });
    let mut received = 0;
    while received < SLOW_MESSAGES {
        received += read_frame(&mut socket, false).await.matches(&text()).count();
    }
}

async fn client_reads_history(config: &Config, user: &str, transport: Transport) {
    let (client, _inbox) = slow_client(config, user, transport).await;
    let query = HistoryQuery {
        conversation: Recipient::User(UserId::parse("ann").expect("a name")),
        after: Seq(0),
        before: None,
        limit: 100,
        consistency: Consistency::Linearizable,
    };
    let page = client.history(query).await.map(|page| page.messages.len());
    assert_eq!(page, Ok(PAGE_MESSAGES), "{transport:?}");
}

async fn client_sends(config: &Config, user: &str, transport: Transport) {
    let (client, _inbox) = slow_client(config, user, transport).await;
    let to = || Recipient::User(UserId::parse("hal").expect("a name"));
    for result in join_all((0..SLOW_MESSAGES).map(|_| client.send(to(), text()))).await {
        assert!(result.is_ok(), "{transport:?}: {result:?}");
    }
}

async fn file_is_uploaded(user: RestClient) {
    let user = user.via(slow_tcp_link(user.address).await);
    let response = user.send("POST /asset", &[], text().repeat(SLOW_MESSAGES).as_bytes()).await;
    assert_eq!(response.status, 201, "{}", response.json());
}

fn text() -> String {
    "~".repeat(TEXT_BYTES)
}

async fn slow_client(config: &Config, user: &str, transport: Transport) -> (Client, Inbox) {
    let user = UserId::parse(user).expect("a name");
    let credentials = crate::load::login(config, &user, PASSWORD, "phone").await;
    let link = match transport {
        Transport::Quic => slow_udp_link(config.nodes[0]).await,
        _ => slow_tcp_link(config.nodes[0]).await,
    };
    let config = Config { nodes: vec![link], discover_nodes: false, transport, ..config.clone() };
    Client::connect(config, credentials.expect("a session")).expect("a valid configuration")
}

/// Waits for as long as `bytes` take at 64 kbit/s.
async fn transmit(bytes: usize) {
    sleep(Duration::from_millis(bytes as u64 / 8)).await;
}

/// Starts a proxy for `node` that slows down each connection, and returns its address.
async fn slow_tcp_link(node: SocketAddr) -> SocketAddr {
    async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let mut packet = vec![0; 1_400];
        while let Ok(length @ 1..) = from.read(&mut packet).await {
            transmit(length).await;
            if to.write_all(&packet[..length]).await.is_err() {
                return;
            }
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(node).await.expect("the node listens");
            let near = near.into_split();
            let far = far.into_split();
            tokio::spawn(copy(near.0, far.1));
            tokio::spawn(copy(far.0, near.1));
        }
    });
    address
}

/// Starts a slow relay between one client and `node`, and returns its address.
async fn slow_udp_link(node: SocketAddr) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
    let address = socket.local_addr().expect("bound");
    tokio::spawn(async move {
        let (_, client) = socket.peek_from(&mut [0; 1]).await.expect("a packet");
        let forward = async |mut queue: mpsc::Receiver<Vec<u8>>, to: SocketAddr| {
            while let Some(packet) = queue.recv().await {
                transmit(packet.len()).await;
                socket.send_to(&packet, to).await.expect("the socket is open");
            }
        };
        let up = mpsc::channel(QUEUED_PACKETS_MAX);
        let down = mpsc::channel(QUEUED_PACKETS_MAX);
        let receive = async {
            let mut packet = vec![0; 1_500];
            while let Ok((length, from)) = socket.recv_from(&mut packet).await {
                let queue = if from == client { &up.0 } else { &down.0 };
                // A full queue drops the packet, as a router does.
                let _ = queue.try_send(packet[..length].to_vec());
            }
        };
        tokio::join!(receive, forward(up.1, node), forward(down.1, client));
    });
    address
}

async fn connect(api: &RestClient, token: &str) -> TcpStream {
    let mut socket = TcpStream::connect(api.address).await.expect("the node listens");
    let upgrade = format!(
        "GET /chat?encoding=text HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\n\
         upgrade: websocket\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    socket.write_all(upgrade.as_bytes()).await.expect("the connection is open");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await.expect("a response"));
    }
    socket
}

/// Reads a frame, at 64 kbit/s if `is_slow`, and answers it if it is a ping.
async fn read_frame(socket: &mut (impl AsyncRead + AsyncWrite + Unpin), is_slow: bool) -> String {
    let [opcode, length] = socket.read_u16().await.expect("a frame").to_be_bytes();
    assert!(matches!(opcode, 0x81 | 0x89) && length < 127, "frame {opcode:#x} of {length}");
    let length = match length {
        126 => socket.read_u16().await.expect("a length"),
        short => short.into(),
    };
    let mut payload = vec![0; length.into()];
    for chunk in payload.chunks_mut(4_000) {
        if is_slow {
            transmit(chunk.len()).await;
        }
        socket.read_exact(chunk).await.expect("a payload");
    }
    if opcode == 0x89 {
        socket.write_all(&PONG).await.expect("the connection is open");
    }
    String::from_utf8(payload).expect("text")
}
