//! Tests of a client with a store in a channel. Each test plays the node on an in-memory
//! connection, in virtual time.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{ConversationId, DeviceId, GroupId, Seq, UserId};
use futures::future::BoxFuture;
use proto::ProblemCode;
use proto::frame::{ClientFrame, ServerFrame, decode_client_frame, encode_server_frame};
use proto::frames::{self, sent};
use synod_client::store::MemoryStore;
use synod_client::{
    ChannelHead, Client, ClientEvent, Config, Connector, Consistency, Credentials, HistoryQuery,
    Inbox, OutgoingMessage, Recipient, RestError, Retry,
};
use tokio::sync::mpsc;
use tokio::time::timeout;
use transport::{DialError, FramedConnection, memory_connection};

/// Upper bound on any wait, in virtual time.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn news() -> GroupId {
    GroupId::parse("news").expect("valid")
}

fn channel() -> ConversationId {
    ConversationId::group(&news())
}

fn channel_bytes() -> Bytes {
    Bytes::copy_from_slice(channel().as_bytes())
}

fn post(seq: u64) -> frames::Message {
    frames::Message {
        conversation: channel_bytes(),
        seq,
        sender: "bob".into(),
        device: 2,
        group: "news".into(),
        message_id: format!("b{seq}"),
        chain: Bytes::from(format!("chain {seq}")),
        ..Default::default()
    }
}

fn stored_at(seq: u64) -> sent::Result {
    sent::Result::Stored(frames::Stored { seq, at_ms: 1, order: 1, ..Default::default() })
}

/// Passes the node's end of each connection to the test.
pub(crate) struct TestConnector(pub(crate) mpsc::Sender<FramedConnection>);

impl Connector for TestConnector {
    fn dial(&self, _: SocketAddr) -> BoxFuture<'static, Result<FramedConnection, DialError>> {
        let (client_end, node_end) = memory_connection();
        let result = self.0.try_send(node_end).map_err(|_| DialError::Refused { status: 503 });
        Box::pin(std::future::ready(result.map(|()| client_end)))
    }

    fn refresh(&self, _: Credentials) -> BoxFuture<'static, Result<Credentials, RestError>> {
        Box::pin(async { Err(RestError::Unavailable("not in this test".into())) })
    }
}

/// A client, and the node's end of its connection.
struct Fixture {
    client: Client,
    inbox: Inbox,
    node: FramedConnection,
}

impl Fixture {
    /// Starts alice's client on `store` and welcomes it.
    async fn start(store: &MemoryStore) -> Fixture {
        let config = Config::new(vec![([127, 0, 0, 1], 7400).into()], Vec::new());
        let credentials = Credentials {
            user: UserId::parse("alice").expect("valid"),
            device: DeviceId(1),
            access_token: "good".into(),
            refresh_token: "refresh".into(),
            expires_at: None,
            installation_id: None,
        };
        let (dials, mut dialled) = mpsc::channel(1);
        let connector = Arc::new(TestConnector(dials));
        let store = Box::new(store.clone());
        let (client, inbox) =
            Client::connect_with_connector_and_store(&config, credentials, connector, store)
                .expect("the client starts");
        let node = dialled.recv().await.expect("the client dials");
        let mut fixture = Fixture { client, inbox, node };
        assert!(matches!(fixture.request().await, ClientFrame::Hello(_)));
        let welcome = frames::Welcome { resume: "token".into(), ..Default::default() };
        fixture.write(ServerFrame::Welcome(welcome)).await;
        assert!(matches!(fixture.event().await, ClientEvent::Connected { .. }));
        fixture
    }

    async fn write(&mut self, frame: ServerFrame) {
        let mut frames = VecDeque::from([encode_server_frame(frame)]);
        self.node.writer.send(&mut frames).await.expect("the connection is open");
    }

    /// Returns the client's next frame other than a ping.
    async fn request(&mut self) -> ClientFrame {
        loop {
            let frame = timeout(TEST_TIMEOUT, self.node.reader.next()).await.expect("in time");
            let frame = frame.expect("no error").expect("the connection is open");
            match decode_client_frame(frame).expect("a frame") {
                ClientFrame::Ping(ping) => {
                    self.write(ServerFrame::Pong(frames::Pong { tag: ping.tag })).await;
                }
                other => return other,
            }
        }
    }

    async fn event(&mut self) -> ClientEvent {
        timeout(TEST_TIMEOUT, self.inbox.next()).await.expect("in time").expect("still running")
    }

    /// Announces a head and returns the event that reports it.
    async fn announce(&mut self, last_seq: u64, last_change: u64) -> ChannelHead {
        let conversation = channel_bytes();
        let group = "news".to_owned();
        let heads =
            vec![frames::ChannelHead { conversation, group, last_seq, last_change, read: 1 }];
        self.write(ServerFrame::ChannelHeads(frames::ChannelHeads { heads })).await;
        match self.event().await {
            ClientEvent::ChannelHead(head) => head,
            other => panic!("{other:?}"),
        }
    }

    /// Delivers posts and returns the application's next event.
    async fn deliver(&mut self, seqs: &[u64]) -> ClientEvent {
        let messages = seqs.iter().copied().map(post).collect();
        self.write(ServerFrame::Deliver(frames::Deliver { messages, catching_up: false })).await;
        self.event().await
    }

    /// Expects a send as the next request, and answers it.
    async fn answer_send(&mut self, result: sent::Result) {
        let request = self.request().await;
        let ClientFrame::Send(send) = request else { panic!("{request:?}") };
        let tag = send.tag;
        let message_id = send.message_id;
        let result = Some(result);
        let sent = frames::Sent { tag, message_id, result, ..Default::default() };
        self.write(ServerFrame::Sent(sent)).await;
    }

    /// Expects a read of the messages before `before` as the next request, and answers it.
    async fn answer_read(&mut self, before: u64, messages: Vec<frames::Message>) {
        let request = self.request().await;
        let ClientFrame::ReadHistory(read) = request else { panic!("{request:?}") };
        assert_eq!(read.before, before);
        let tag = read.tag;
        let conversation = channel_bytes();
        let page = frames::HistoryPage { tag, conversation, messages, ..Default::default() };
        self.write(ServerFrame::HistoryPage(page)).await;
    }

    /// Returns the seqs in the store, and whether the store reports that page as complete.
    async fn stored(&self) -> (Vec<u64>, bool) {
        let page = self.client.stored_history(channel(), None, 100).await.expect("a store");
        (page.messages.iter().map(|message| message.seq).collect(), page.complete)
    }
}

#[tokio::test(start_paused = true)]
async fn delivery_skips_to_the_head_and_only_read_markers_are_confirmed() {
    let mut fixture = Fixture::start(&MemoryStore::new()).await;
    let head = fixture.announce(5, 0).await;
    assert_eq!((head.group, head.last_seq, head.read), (news(), Seq(5), Seq(1)));
    assert!(!head.skipped_messages);
    assert_eq!(fixture.deliver(&[6]).await, ClientEvent::Message(post(6)));
    let change = frames::Change { conversation: channel_bytes(), number: 1, ..Default::default() };
    fixture.write(ServerFrame::Changes(frames::Changes { changes: vec![change.clone()] })).await;
    assert_eq!(fixture.event().await, ClientEvent::Change(change));
    let head = fixture.announce(900, 1).await;
    assert!(head.skipped_messages && !head.skipped_changes);
    assert_eq!(fixture.deliver(&[901]).await, ClientEvent::Message(post(901)));
    let cursors = fixture.client.confirm(channel(), Seq(901), false).await.expect("confirmed");
    assert_eq!(cursors.delivered, Seq(901));

    // Check that the client sends nothing by itself: wait, then mark the channel as read, and
    // expect that confirmation as the next request. A history read or any other confirmation would
    // arrive first and fail the test.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let client = fixture.client.clone();
    tokio::spawn(async move { client.confirm(channel(), Seq(901), true).await });
    let request = fixture.request().await;
    let ClientFrame::Confirm(confirm) = request else { panic!("{request:?}") };
    assert_eq!((confirm.seq, confirm.read), (901, true));
}

#[tokio::test(start_paused = true)]
async fn head_of_a_lagging_node_repeats_no_message() {
    let mut fixture = Fixture::start(&MemoryStore::new()).await;
    fixture.announce(5, 0).await;
    assert_eq!(fixture.deliver(&[6]).await, ClientEvent::Message(post(6)));
    assert!(!fixture.announce(5, 0).await.skipped_messages);
    assert_eq!(fixture.deliver(&[6, 7]).await, ClientEvent::Message(post(7)));
}

#[tokio::test(start_paused = true)]
async fn store_reports_skipped_messages_and_discards_stale_ones() {
    let mut fixture = Fixture::start(&MemoryStore::new()).await;
    fixture.announce(1, 0).await;
    fixture.deliver(&[2]).await;
    assert_eq!(fixture.stored().await, (vec![2], true));
    fixture.announce(4, 0).await;
    assert_eq!(fixture.stored().await, (vec![2], false));
    fixture.deliver(&[5]).await;
    assert_eq!(fixture.stored().await, (vec![2, 5], false));

    let query = HistoryQuery {
        conversation: Recipient::Group(news()),
        after: Seq(0),
        before: Some(Seq(5)),
        limit: 2,
        consistency: Consistency::Linearizable,
    };
    let client = fixture.client.clone();
    let (page, ()) =
        tokio::join!(client.history(query), fixture.answer_read(5, vec![post(3), post(4)]));
    assert_eq!(page.expect("a page").messages.len(), 2);
    assert_eq!(fixture.stored().await, (vec![2, 3, 4, 5], true));

    assert!(fixture.announce(5, 1).await.skipped_changes);
    assert_eq!(fixture.stored().await, (vec![], false));
}

#[tokio::test(start_paused = true)]
async fn queued_post_survives_a_restart_and_is_read_back_if_it_precedes_the_head() {
    let store = MemoryStore::new();
    let mut fixture = Fixture::start(&store).await;
    fixture.announce(1, 0).await;
    let message = OutgoingMessage::text(Recipient::Group(news()), "mine");
    drop(fixture.client.enqueue(message).await.expect("queued"));
    fixture.client.stop().await;
    drop(fixture);

    let mut fixture = Fixture::start(&store).await;
    fixture.announce(3, 1).await;
    let pending = fixture.client.pending_sends().await.expect("a store");
    let message_id = pending[0].request.message_id.as_str().to_owned();
    fixture.answer_send(stored_at(2)).await;
    let state = Some(frames::MessageState { deleted: true, ..Default::default() });
    let deleted = frames::Message { device: 1, message_id, state, ..post(2) };
    fixture.answer_read(3, vec![deleted.clone()]).await;
    fixture.deliver(&[4]).await;
    let page = fixture.client.stored_history(channel(), None, 100).await.expect("a store");
    assert_eq!(page.messages, [deleted, post(4)]);
}

#[tokio::test(start_paused = true)]
async fn refused_post_is_final_and_blocks_no_other_conversation() {
    let mut fixture = Fixture::start(&MemoryStore::new()).await;
    fixture.announce(1, 0).await;
    let to_bob = Recipient::User(UserId::parse("bob").expect("valid"));
    let [refused, sent] = [Recipient::Group(news()), to_bob]
        .map(|to| fixture.client.submit(OutgoingMessage::text(to, "hello")).expect("queued"));
    let problem = proto::Problem::from_code(ProblemCode::PostingNotAllowed);
    fixture.answer_send(sent::Result::Problem(problem.into())).await;
    fixture.answer_send(stored_at(1)).await;
    let error = refused.await.expect_err("refused");
    assert_eq!((error.code(), error.retry()), (Some(ProblemCode::PostingNotAllowed), Retry::Never));
    assert_eq!(sent.await.expect("stored").seq, Seq(1));
    assert!(fixture.client.pending_sends().await.expect("a store").is_empty());
    assert_eq!(fixture.client.refused_sends().await.expect("a store").len(), 1);
}
