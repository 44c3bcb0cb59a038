//! Two honest users who chat throughout an attack, one over a WebSocket and one over QUIC, and
//! record the acknowledgement latency.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::frames::{
    ClientFrame, Hello, MessageBody, Send, ServerFrame, client_frame, send, sent, server_frame,
};
use tests::{ChatConnection, Cluster, ExternalClient, with_timeout};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use transport::{ClientTls, FramedConnection};

/// Timeout for the acknowledgement of each honest message. It is generous, to allow for a busy
/// machine.
///
/// A long timeout hides no bug: if a hostile connection blocks the node at all, it blocks the node
/// forever.
const ACK_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay between the messages of one connection, to model people rather than a benchmark.
const SEND_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum number of messages that each honest user must send during an attack. With fewer, the
/// test would prove nothing.
const MESSAGES_MIN: usize = 20;

/// The number of acknowledged messages and their worst latency.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct AckStats {
    messages: usize,
    slowest: Duration,
}

impl fmt::Display for AckStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} honest messages, the slowest acknowledged after {:?}",
            self.messages, self.slowest
        )
    }
}

/// The running tasks of the two users.
pub(crate) struct HonestClients {
    stop: CancellationToken,
    tasks: Vec<JoinHandle<AckStats>>,
    alice: ExternalClient,
}

impl HonestClients {
    /// Registers the users and starts their tasks.
    pub(crate) async fn start(cluster: &Cluster) -> Self {
        let alice = cluster.create_user(1, "alice").await;
        let bob = cluster.create_user(1, "bob").await;
        let stop = CancellationToken::new();
        let text = chat_over_websocket(alice.open_chat().await, stop.clone());
        let tls = ClientTls::from_ca_pem(&cluster.ca_pem()).expect("a valid CA certificate");
        let conn = transport::dial::quic(&tls, cluster.client_address(1))
            .await
            .expect("the connection opens");
        let quic = chat_over_quic(conn, bob.token.clone(), stop.clone());
        let tasks = vec![tokio::spawn(text), tokio::spawn(quic)];
        Self { stop, tasks, alice }
    }

    /// Stops the users, and asserts that every message was acknowledged in time and stored once.
    pub(crate) async fn finish(self, cluster: &Cluster) -> AckStats {
        self.stop.cancel();
        let mut total = AckStats::default();
        for task in self.tasks {
            let stats =
                with_timeout(task).await.expect("every honest message was acknowledged in time");
            assert!(stats.messages >= MESSAGES_MIN, "enough honest messages were sent: {stats}");
            total.messages += stats.messages;
            total.slowest = total.slowest.max(stats.slowest);
        }
        let history = self.alice.via(cluster.plain_address(1)).history("bob").await;
        assert_eq!(history.len(), total.messages, "every acknowledged message is stored once");
        total
    }
}

async fn chat_over_websocket(mut chat: ChatConnection, stop: CancellationToken) -> AckStats {
    let mut stats = AckStats::default();
    while stop.run_until_cancelled(tokio::time::sleep(SEND_INTERVAL)).await.is_some() {
        let start = Instant::now();
        let id = format!("text-{}", stats.messages);
        let stored =
            timeout(ACK_TIMEOUT, chat.send_retrying(chat.message("bob", &id, "are you there?")));
        stored.await.expect("an honest message is acknowledged in time");
        stats.messages += 1;
        stats.slowest = stats.slowest.max(start.elapsed());
    }
    stats
}

async fn chat_over_quic(
    mut conn: FramedConnection,
    token: String,
    stop: CancellationToken,
) -> AckStats {
    let mut stats = AckStats::default();
    let hello = Hello { token, version: 1, ..Default::default() };
    send_frame(&mut conn, client_frame::Frame::Hello(hello)).await;
    while stop.run_until_cancelled(tokio::time::sleep(SEND_INTERVAL)).await.is_some() {
        let start = Instant::now();
        let tag = stats.messages as u64 + 1;
        let body = Some(MessageBody { text: "I am".to_owned(), ..Default::default() });
        let to = Some(send::To::Receiver("alice".to_owned()));
        let message_id = format!("quic-{tag}");
        let send = Send { tag, to, order: tag, predecessor: None, message_id, body };
        send_frame(&mut conn, client_frame::Frame::Send(send)).await;
        timeout(ACK_TIMEOUT, wait_for_ack(&mut conn, tag)).await.expect("acknowledged in time");
        stats.messages += 1;
        stats.slowest = stats.slowest.max(start.elapsed());
    }
    stats
}

pub(crate) async fn send_frame(conn: &mut FramedConnection, frame: client_frame::Frame) {
    let bytes: Bytes = ClientFrame { frame: Some(frame) }.encode_to_vec().into();
    conn.writer.send(&mut [bytes].into()).await.expect("the connection is open");
}

/// Waits for the response to the message with this tag, and asserts that it was stored.
pub(crate) async fn wait_for_ack(conn: &mut FramedConnection, tag: u64) {
    loop {
        let frame =
            conn.reader.next().await.expect("the read succeeds").expect("the connection is open");
        let frame = ServerFrame::decode(frame).expect("a valid server frame");
        if let Some(server_frame::Frame::Sent(sent)) = frame.frame
            && sent.tag == tag
        {
            assert!(matches!(sent.result, Some(sent::Result::Stored(_))), "{sent:?}");
            return;
        }
    }
}

/// Opens a QUIC connection and sends `Hello` with `token`.
pub(crate) async fn connect_quic(
    cluster: &Cluster,
    tls: &Arc<ClientTls>,
    token: &str,
) -> FramedConnection {
    let mut conn =
        transport::dial::quic(tls, cluster.client_address(1)).await.expect("the connection opens");
    let hello = Hello { token: token.to_owned(), version: 1, ..Default::default() };
    send_frame(&mut conn, client_frame::Frame::Hello(hello)).await;
    conn
}
