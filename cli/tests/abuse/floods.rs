//! Tests floods from one account or address, while a bystander uses the node and must get no
//! errors.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use chat::ConversationId;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use h2::client::ResponseFuture;
use proto::frames::{MessageBody, Send, Typing, send};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::*;
use crate::load::user;

/// How long the bystander pauses after each round of chatting.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// The concurrent requests that a node allows on one HTTP/2 connection.
const STREAMS_PER_CONNECTION: usize = 32;

/// A user who does ordinary things during an attack, and must not be affected by it.
struct Bystander<'a> {
    target: &'a Target<'a>,
    token: String,
    rounds: usize,
}

impl<'a> Bystander<'a> {
    async fn new(target: &'a Target<'a>) -> Self {
        target.user("bob").await;
        Self { target, token: target.user("alice").await, rounds: 0 }
    }

    /// Sends a large message and reads it back.
    async fn chat(&mut self) {
        self.rounds += 1;
        let id = self.rounds.to_string();
        let text = "x".repeat(40 << 10);
        let message = json!({ "receiverId": "bob", "messageId": id, "messageText": text });
        for (request, body) in
            [("POST /v1/messages", message.to_string()), ("GET /v1/conversations", String::new())]
        {
            let response = self.target.request(request, &self.token, body.as_bytes()).await;
            assert!(response.status < 300, "{request}: {}", response.json());
        }
    }

    /// Lets the bystander chat while `attack` runs, and returns the value that `attack` produces.
    ///
    /// After `attack` has finished, the bystander chats once more. The value has not been dropped
    /// at that point, so anything that it holds open is still open.
    async fn beside<T>(&mut self, attack: impl Future<Output = T>) -> T {
        let chatting = async {
            loop {
                self.chat().await;
                sleep(ROUND_INTERVAL).await;
            }
        };
        let result = tokio::select! {
            result = attack => result,
            never = chatting => never,
        };
        self.chat().await;
        result
    }
}

fn throttled(target: &Target<'_>, reason: &str) -> f64 {
    target.metric(&format!("synod_throttled_total{{reason=\"{reason}\"}}"))
}

#[test]
fn account_that_floods_is_slowed_and_others_are_served() {
    with_target(async |target| {
        let mut bystander = Bystander::new(target).await;
        let mallory = target.user("mallory").await;
        let victim = target.user("victim").await;
        large_pages_are_cut_and_paced(&mut bystander, &mallory, &victim).await;
        for kind in [TransportKind::Quic, TransportKind::WebSocket] {
            bystander.beside(typing_is_limited(target, kind)).await;
        }
        bystander.beside(refused_commands_are_limited(target, &mallory)).await;
        bystander.beside(connections_are_capped(target, &victim)).await;
    });
}

#[test]
fn floods_of_valid_messages_and_of_forged_tokens_leave_others_served() {
    with_target(async |target| {
        let mut bystander = Bystander::new(target).await;
        let victim = target.user("victim").await;
        let spam = async |number: usize| {
            let token = target.user(&format!("spammer{number}")).await;
            let send = |id: usize| {
                client_frame::Frame::Send(Send {
                    to: Some(send::To::Receiver("victim".to_owned())),
                    message_id: id.to_string(),
                    body: Some(MessageBody { text: "spam".to_owned(), ..MessageBody::default() }),
                    ..Send::default()
                })
            };
            target.connect(TransportKind::Quic, &token).await.exchange((0..200).map(send)).await;
        };
        bystander.beside(join_all((0..8).map(spam))).await;

        let (claims, _) = victim.rsplit_once('.').expect("a JWT");
        let forged = format!("{claims}.{}", "A".repeat(86));
        let request = |_| target.request("GET /v1/blocks", &forged, b"");
        for response in bystander.beside(join_all((0..200).map(request))).await {
            assert!([401, 429].contains(&response.status), "{}", response.json());
        }
    });
}

async fn large_pages_are_cut_and_paced(bystander: &mut Bystander<'_>, mallory: &str, victim: &str) {
    // This is more messages than a scan for unread messages reads, so the unread count must come
    // from the counters.
    const MESSAGES: usize = 70;
    let target = bystander.target;
    let sender = target.preparing(&target.key).as_user("mallory");
    for id in 0..MESSAGES {
        let message = json!({ "receiverId": "victim", "messageId": id.to_string(), "messageText": largest_text() });
        sender.ok("POST /v1/messages", message).await;
    }
    let list = target.prepare("GET /v1/conversations", victim, json!({})).await;
    assert_eq!(list["conversations"][0]["unread"], MESSAGES);
    let before = throttled(target, "cpu");
    let fetch = |_| target.request("GET /messages/victim?limit=100", mallory, b"");
    // Repeat the flood up to ten times, because on a faster machine it takes more pages to use up
    // the account's CPU time.
    for _ in 0..10 {
        for page in bystander.beside(join_all((0..32).map(fetch))).await {
            assert!(page.body.len() < 1 << 20);
            assert!(
                page.status == 429 || page.json()["next_after_id"].is_string(),
                "{}",
                page.status
            );
        }
        if throttled(target, "cpu") > before {
            return;
        }
    }
    panic!("the account is never slowed");
}

async fn typing_is_limited(target: &Target<'_>, kind: TransportKind) {
    let [typist, reader] = ["typist", "reader"].map(|role| format!("{role}-{}", kind.name()));
    let tokens = [target.user(&typist).await, target.user(&reader).await];
    let first = json!({ "receiverId": reader, "messageId": "first", "messageText": "x" });
    target.prepare("POST /v1/messages", &tokens[0], first).await;
    let mut receiver = target.connect(TransportKind::Quic, &tokens[1]).await;
    let mut attacker = target.connect(kind, &tokens[0]).await;
    let conversation = ConversationId::direct(&user(&typist), &user(&reader));
    let typing = |number: usize| {
        let conversation = Bytes::copy_from_slice(conversation.as_bytes());
        let on = number.is_multiple_of(2);
        client_frame::Frame::Typing(Typing { conversation, on, ..Typing::default() })
    };
    let started_at = Instant::now();
    let mut shown = 0;
    // Repeat until an indicator arrives. The receiver's connection gets no typing indicators until
    // it has loaded the conversation.
    while shown == 0 {
        assert!(started_at.elapsed() < TEST_TIMEOUT, "some indicators arrive");
        attacker.exchange((0..4000).map(typing)).await;
        let frames = receiver.exchange([]).await;
        shown =
            frames.iter().filter(|frame| matches!(frame, server_frame::Frame::Typing(_))).count();
    }
    let allowed = 50 + 10 * (started_at.elapsed().as_secs() + 1);
    assert!(
        shown as u64 <= allowed,
        "{shown} indicators, of which `limits.typing` allows {allowed}"
    );
}

/// Floods the node with messages that are refused only when the shard applies them.
///
/// Each message has a legal size, so it passes the earlier checks. Only the shard can tell that its
/// order number leaves a gap.
async fn refused_commands_are_limited(target: &Target<'_>, mallory: &str) {
    let mut attacker = target.connect(TransportKind::Quic, mallory).await;
    let send = client_frame::Frame::Send(Send {
        to: Some(send::To::Receiver("victim".to_owned())),
        order: 1000,
        message_id: "gap".to_owned(),
        body: Some(MessageBody { text: largest_text(), ..MessageBody::default() }),
        ..Send::default()
    });
    for _ in 0..25 {
        attacker.exchange(vec![send.clone(); 16]).await;
        if throttled(target, "log_bytes") > 0.0 {
            return;
        }
    }
    panic!("400 refused messages were proposed without a pause");
}

async fn connections_are_capped(target: &Target<'_>, token: &str) {
    let mut open = Vec::new();
    loop {
        let mut client = connect_http_2(target.rest.address).await;
        let request = http::Request::get("http://localhost/v1/blocks");
        let request = request.header("authorization", format!("Bearer {token}")).body(());
        let (response, _) = client.send_request(request.expect("valid"), true).expect("open");
        if response.await.expect("a response").status() == 429 {
            return assert_eq!(open.len(), 128);
        }
        open.push(client);
        assert!(open.len() <= 128);
    }
}

async fn connect_http_2(node: SocketAddr) -> h2::client::SendRequest<Bytes> {
    let stream = TcpStream::connect(node).await.expect("the node listens");
    stream.set_nodelay(true).expect("a TCP socket");
    let (client, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    client
}

/// Requests that carry no credential and declare a large body, but send only the first bytes of it.
struct UnfinishedPosts {
    responses: FuturesUnordered<ResponseFuture>,
    _bodies: Vec<h2::SendStream<Bytes>>,
}

impl UnfinishedPosts {
    async fn start(node: SocketAddr, path: &str, connections: usize, sent: usize) -> Self {
        let responses = FuturesUnordered::new();
        let mut bodies = Vec::new();
        let data = Bytes::from(vec![b' '; sent]);
        for _ in 0..connections {
            let mut client = connect_http_2(node).await;
            for _ in 0..STREAMS_PER_CONNECTION {
                let request = http::Request::post(format!("http://localhost{path}"));
                let request = request.header("content-length", 400_000).body(()).expect("valid");
                client = client.ready().await.expect("open");
                let (response, mut body) = client.send_request(request, false).expect("open");
                if sent > 0 {
                    // The node may have refused the request already.
                    let _ = body.send_data(data.clone(), false);
                }
                responses.push(response);
                bodies.push(body);
            }
        }
        Self { responses, _bodies: bodies }
    }

    async fn wait_for_status(mut self, status: u16) -> Self {
        while let Some(response) =
            timeout(TEST_TIMEOUT, self.responses.next()).await.expect("answered")
        {
            if response.is_ok_and(|response| response.status() == status) {
                return self;
            }
        }
        panic!("no request got {status}");
    }
}

#[test]
fn unfinished_bodies_without_a_credential_leave_memory_for_users() {
    with_target(async |target| {
        let mut bystander = Bystander::new(target).await;
        let client = target.rest.address;
        let operations = target.cluster.nodes[0].operations;
        let resident_mib = || target.metric("process_resident_memory_bytes") / f64::from(1 << 20);
        let before = resident_mib();
        assert!(before > 0.0);
        for (node, path, connections, sent, status) in [
            (client, "/v1/sessions", 1, 17 << 10, 413),
            (operations, "/claim", 1, 17 << 10, 413),
            // In the remaining cases, the node waits for the rest of the body until the request
            // times out.
            (client, "/v1/sessions", 20, 0, 400),
            (operations, "/claim", 1, 100, 400),
            (client, "/v1/sessions", 100, 16_000, 400),
        ] {
            let posts = UnfinishedPosts::start(node, path, connections, sent).await;
            let _posts = bystander.beside(posts.wait_for_status(status)).await;
            assert!(resident_mib() < before + 256.0, "{path}: {before} to {} MiB", resident_mib());
        }
    });
}
