//! Tests of the whole client, including its task, against scripted nodes. They use in-memory
//! connections and virtual time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, Seq, UserId};
use futures::future::BoxFuture;
use proto::frame::{ClientFrame, ServerFrame, decode_client_frame, encode_server_frame};
use proto::frames;
use synod_client::{
    Client, ClientEvent, Config, Connector, Consistency, Credentials, HistoryQuery, Inbox,
    OutgoingMessage, Recipient, RestError,
};
use tokio::time::{sleep, timeout};
use transport::{DialError, FrameWriter, FramedConnection, memory_connection};

/// Upper bound on any wait, in virtual time.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn with_bob() -> ConversationId {
    ConversationId::direct(&user("alice"), &user("bob"))
}

fn alice() -> Credentials {
    Credentials {
        user: user("alice"),
        device: DeviceId(1),
        access_token: "good".into(),
        refresh_token: "refresh".into(),
        expires_at: None,
        installation_id: None,
    }
}

/// The state that all nodes share: one conversation.
#[derive(Default)]
struct ClusterState {
    /// The messages of Alice and Bob. Index 0 holds seq 1.
    messages: Vec<frames::Message>,
    last_order: u64,
    confirmed: u64,
    /// Ports of the nodes that accept frames but never respond.
    unresponsive: BTreeSet<u16>,
    /// If set, a node executes this many sends without responding, then drops the connection.
    drop_after: Option<usize>,
    connections: usize,
}

#[derive(Clone, Default)]
struct FakeCluster(Arc<Mutex<ClusterState>>);

impl FakeCluster {
    fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.0.lock().expect("lock is not poisoned")
    }

    fn config() -> Config {
        let nodes = (0..3).map(|at| ([127, 0, 0, 1], 7400 + at).into()).collect();
        Config::new(nodes, Vec::new())
    }

    fn client(&self) -> (Client, Inbox) {
        let connect = Arc::new(self.clone());
        Client::connect_with_connector(&FakeCluster::config(), alice(), connect)
            .expect("node addresses are configured")
    }

    /// Appends `count` messages from Bob.
    fn append_from_bob(&self, count: u64) {
        let mut state = self.state();
        for _ in 0..count {
            let seq = state.messages.len() as u64 + 1;
            state.messages.push(message(seq, "bob", &format!("b{seq}"), 0));
        }
    }
}

fn message(seq: u64, sender: &str, id: &str, order: u64) -> frames::Message {
    frames::Message {
        conversation: Bytes::copy_from_slice(with_bob().as_bytes()),
        seq,
        sender: sender.into(),
        receiver: if sender == "alice" { "bob" } else { "alice" }.into(),
        device: if sender == "alice" { 1 } else { 2 },
        order,
        message_id: id.into(),
        ..Default::default()
    }
}

impl Connector for FakeCluster {
    fn dial(&self, node: SocketAddr) -> BoxFuture<'static, Result<FramedConnection, DialError>> {
        let cluster = self.clone();
        Box::pin(async move {
            let (client_end, node_end) = memory_connection();
            cluster.state().connections += 1;
            tokio::spawn(serve(cluster, node.port(), node_end));
            Ok(client_end)
        })
    }

    fn refresh(&self, _: Credentials) -> BoxFuture<'static, Result<Credentials, RestError>> {
        Box::pin(async { Err(RestError::Unavailable("not in this test".into())) })
    }
}

async fn send_frame(writer: &mut FrameWriter, frame: ServerFrame) -> bool {
    let mut frames = VecDeque::from([encode_server_frame(frame)]);
    writer.send(&mut frames).await.is_ok()
}

/// Serves one connection: responds to requests, and delivers all messages after the confirmed
/// cursor, except those sent on this connection.
async fn serve(cluster: FakeCluster, node: u16, mut connection: FramedConnection) {
    let Ok(Some(_hello)) = connection.reader.next().await else { return };
    if cluster.state().unresponsive.contains(&node) {
        std::future::pending::<()>().await;
    }
    let welcome = frames::Welcome { node: node.into(), ..Default::default() };
    send_frame(&mut connection.writer, ServerFrame::Welcome(welcome)).await;
    let mut delivered = cluster.state().confirmed;
    let mut executed = 0;
    let mut own = BTreeSet::new();
    loop {
        let next: Vec<_> = {
            let state = cluster.state();
            let from = usize::try_from(delivered).expect("small");
            state.messages.iter().skip(from).take(50).cloned().collect()
        };
        if let Some(last) = next.last() {
            delivered = last.seq;
            let messages =
                next.into_iter().filter(|message| !own.contains(&message.message_id)).collect();
            let deliver = frames::Deliver { messages, catching_up: false };
            if !send_frame(&mut connection.writer, ServerFrame::Deliver(deliver)).await {
                return;
            }
            continue;
        }
        let frame = match timeout(Duration::from_millis(5), connection.reader.next()).await {
            Err(_) => continue,
            Ok(Ok(Some(frame))) => decode_client_frame(frame).expect("a frame"),
            Ok(_) => return,
        };
        if cluster.state().unresponsive.contains(&node) {
            continue;
        }
        if let ClientFrame::Send(send) = &frame {
            own.insert(send.message_id.clone());
        }
        let response = cluster.state().respond(frame);
        if let ServerFrame::Sent(_) = &response {
            executed += 1;
            let limit = cluster.state().drop_after;
            if limit.is_some() {
                if limit == Some(executed) {
                    cluster.state().drop_after = None;
                    return;
                }
                continue;
            }
        }
        if !send_frame(&mut connection.writer, response).await {
            return;
        }
    }
}

impl ClusterState {
    fn respond(&mut self, frame: ClientFrame) -> ServerFrame {
        let conversation = Bytes::copy_from_slice(with_bob().as_bytes());
        match frame {
            ClientFrame::Send(send) => {
                let result = self.apply_send(&send);
                let tag = send.tag;
                let message_id = send.message_id;
                let result = Some(result);
                ServerFrame::Sent(frames::Sent { tag, conversation, message_id, result })
            }
            ClientFrame::ChangeMessage(_)
            | ClientFrame::ConfirmChanges(_)
            | ClientFrame::WatchPresence(_)
            | ClientFrame::SetBackground(_)
            | ClientFrame::Typing(_) => unreachable!("these tests do not send this frame"),
            ClientFrame::Ping(ping) => ServerFrame::Pong(frames::Pong { tag: ping.tag }),
            ClientFrame::Confirm(confirm) => {
                self.confirmed = self.confirmed.max(confirm.seq);
                let tag = confirm.tag;
                let delivered = self.confirmed;
                let read = 0;
                let problem = None;
                ServerFrame::Confirmed(frames::Confirmed {
                    tag,
                    conversation,
                    delivered,
                    read,
                    problem,
                })
            }
            ClientFrame::ReadHistory(read) => {
                let after = usize::try_from(read.after).expect("small");
                let limit = usize::try_from(read.limit).expect("small");
                ServerFrame::HistoryPage(frames::HistoryPage {
                    tag: read.tag,
                    conversation,
                    messages: self.messages.iter().skip(after).take(limit).cloned().collect(),
                    last_seq: self.messages.len() as u64,
                    ..Default::default()
                })
            }
            ClientFrame::Hello(_) => panic!("unexpected second Hello"),
        }
    }

    fn apply_send(&mut self, send: &frames::Send) -> frames::sent::Result {
        let stored = |message: &frames::Message| {
            let seq = message.seq;
            let order = message.order;
            frames::sent::Result::Stored(frames::Stored {
                seq,
                order,
                at_ms: 1,
                duplicate: false,
                contiguous: false,
            })
        };
        if let Some(existing) = self.messages.iter().find(|m| m.message_id == send.message_id) {
            return stored(existing);
        }
        if send.order > self.last_order + 1 {
            let problem = proto::Problem::from_code(proto::ProblemCode::OutOfOrder);
            return frames::sent::Result::Problem(problem.into());
        }
        assert!(
            send.order == 0 || send.order == self.last_order + 1,
            "an order number must not be reused"
        );
        self.last_order += 1;
        let seq = self.messages.len() as u64 + 1;
        let message = message(seq, "alice", &send.message_id, self.last_order);
        self.messages.push(message.clone());
        stored(&message)
    }
}

async fn next_event(inbox: &mut Inbox) -> ClientEvent {
    let item = timeout(TEST_TIMEOUT, inbox.next()).await.expect("an event arrives in time");
    item.expect("the client is still running")
}

/// Returns the seqs of the next `count` messages.
async fn receive(inbox: &mut Inbox, count: usize) -> Vec<u64> {
    let mut seqs = Vec::new();
    while seqs.len() < count {
        if let ClientEvent::Message(message) = next_event(inbox).await {
            seqs.push(message.seq);
        }
    }
    seqs
}

#[tokio::test(start_paused = true)]
async fn pipelined_sends_survive_a_dropped_connection() {
    let cluster = FakeCluster::default();
    let (client, _inbox) = cluster.client();
    client.send(Recipient::User(user("bob")), "first").await.expect("stored");
    cluster.state().drop_after = Some(7);
    let sent: Vec<_> = (0..100)
        .map(|at| {
            client.submit(OutgoingMessage::text(Recipient::User(user("bob")), format!("{at}")))
        })
        .collect();
    let mut seqs = Vec::new();
    for sending in sent {
        let receipt = timeout(TEST_TIMEOUT, sending.expect("enough space")).await.expect("in time");
        seqs.push(receipt.expect("stored").seq.0);
    }
    assert_eq!(seqs, (2..=101).collect::<Vec<_>>(), "in order, each once");
    assert_eq!(cluster.state().messages.len(), 101, "nothing is stored twice");
}

#[tokio::test(start_paused = true)]
async fn client_fails_over_from_unresponsive_node_within_a_second() {
    let cluster = FakeCluster::default();
    let (client, mut inbox) = cluster.client();
    client.send(Recipient::User(user("bob")), "first").await.expect("stored");
    assert_eq!(next_event(&mut inbox).await, ClientEvent::Connected { node: 7400 });
    cluster.state().unresponsive.insert(7400);
    let sent = timeout(Duration::from_secs(1), client.send(Recipient::User(user("bob")), "second"));
    let receipt = sent.await.expect("another node answers").expect("stored");
    assert_eq!(receipt.seq, Seq(2));
    assert_eq!(next_event(&mut inbox).await, ClientEvent::Connected { node: 7401 });
}

#[tokio::test(start_paused = true)]
async fn client_connects_although_the_first_node_is_down() {
    let cluster = FakeCluster::default();
    cluster.state().unresponsive.insert(7400);
    let (client, _inbox) = cluster.client();
    let sent = timeout(Duration::from_secs(1), client.send(Recipient::User(user("bob")), "hello"));
    assert!(sent.await.expect("another node answers").is_ok());
}

#[tokio::test(start_paused = true)]
async fn messages_arrive_once_across_reconnects_and_are_confirmed() {
    let cluster = FakeCluster::default();
    cluster.append_from_bob(5);
    let (client, mut inbox) = cluster.client();
    assert_eq!(receive(&mut inbox, 5).await, [1, 2, 3, 4, 5]);
    cluster.state().drop_after = Some(1);
    let sending = client
        .submit(OutgoingMessage::text(Recipient::User(user("bob")), "mine"))
        .expect("enough space");
    assert_eq!(sending.await.expect("stored").seq, Seq(6));
    cluster.append_from_bob(3);
    assert_eq!(receive(&mut inbox, 3).await, [7, 8, 9], "no duplicates and no gaps");
    let extra = timeout(Duration::from_millis(200), inbox.next()).await;
    assert!(extra.is_err(), "unexpected event: {extra:?}");
    assert_eq!(cluster.state().confirmed, 9, "polling the inbox confirms the previous message");
    assert_eq!(cluster.state().connections, 2);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_applies_backpressure_and_loses_nothing() {
    let cluster = FakeCluster::default();
    cluster.append_from_bob(5_000);
    let (_client, mut inbox) = cluster.client();
    sleep(Duration::from_secs(30)).await;
    let expected: Vec<u64> = (1..=5_000).collect();
    assert_eq!(receive(&mut inbox, 5_000).await, expected);
    assert_eq!(cluster.state().connections, 1, "a slow reader must not cause a reconnect");
}

#[tokio::test(start_paused = true)]
async fn sending_works_after_the_inbox_is_dropped() {
    let cluster = FakeCluster::default();
    cluster.append_from_bob(500);
    let (client, inbox) = cluster.client();
    drop(inbox);
    let receipt = timeout(TEST_TIMEOUT, client.send(Recipient::User(user("bob")), "x")).await;
    assert!(receipt.expect("in time").is_ok());
}

#[tokio::test(start_paused = true)]
async fn history_reads_and_confirmations_return_results() {
    let cluster = FakeCluster::default();
    cluster.append_from_bob(30);
    let (client, _inbox) = cluster.client();
    let query = HistoryQuery {
        conversation: Recipient::User(user("bob")),
        after: Seq(10),
        before: None,
        limit: 5,
        consistency: Consistency::Linearizable,
    };
    let page = client.history(query).await.expect("read");
    assert_eq!(page.messages.iter().map(|m| m.seq).collect::<Vec<_>>(), [11, 12, 13, 14, 15]);
    assert_eq!(page.last_seq, Seq(30));
    let cursors = client.confirm(with_bob(), Seq(12), false).await.expect("accepted");
    assert_eq!(cursors.delivered, Seq(12));
}

#[tokio::test(start_paused = true)]
async fn stop_closes_the_inbox_and_fails_later_sends() {
    let cluster = FakeCluster::default();
    let (client, mut inbox) = cluster.client();
    client.send(Recipient::User(user("bob")), "first").await.expect("stored");
    client.stop().await;
    let refused = client.send(Recipient::User(user("bob")), "second").await;
    assert_eq!(refused, Err(synod_client::SendError::Stopped));
    let drained = timeout(TEST_TIMEOUT, async { while inbox.next().await.is_some() {} }).await;
    assert!(drained.is_ok(), "the stream ends");
}

/// The nodes become unresponsive one after another. The client's receipts must still match what the
/// cluster stored.
#[tokio::test(start_paused = true)]
async fn repeated_node_outages_lose_no_message() {
    let cluster = FakeCluster::default();
    let (client, _inbox) = cluster.client();
    let outages = {
        let cluster = cluster.clone();
        tokio::spawn(async move {
            for round in 0..12_u16 {
                cluster.state().unresponsive = BTreeSet::from([7400 + round % 3]);
                sleep(Duration::from_millis(700)).await;
            }
            cluster.state().unresponsive.clear();
        })
    };
    let mut receipts = BTreeMap::new();
    for at in 0..400 {
        let to = Recipient::User(user("bob"));
        let receipt =
            client.send(to, format!("{at}")).await.expect("the message is eventually stored");
        receipts.insert(receipt.seq.0, receipt.message_id.as_str().to_owned());
        sleep(Duration::from_millis(20)).await;
    }
    outages.await.expect("the outage task finishes");
    let state = cluster.state();
    let stored = state.messages.iter().map(|m| (m.seq, m.message_id.clone()));
    assert_eq!(receipts, stored.collect::<BTreeMap<_, _>>());
}
