//! End-to-end session tests with the binary codec: driver, core and fan-out over in-memory
//! connections and a fake cluster.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use auth::tokens::Identity;
use bytes::Bytes;
use chat::{ConversationId, DeviceId, Seq, UserCommand};
use delivery::fanout::HINTS_MAX;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::frame::{ClientFrame, ServerFrame, decode_server_frame, encode_client_frame};
use proto::frames;
use runtime::background::BackgroundRuntime;
use runtime::wake_batcher::WakeBatcher;
use shard::read::query::Recency;
use shard::routing::router::{OutcomeFuture, RouteError, RouterBackend};
use shard::testing::{FakeCluster, InjectedFault, user};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use transport::{Encoding, FrameReader, FrameWriter, TransportError, memory_connection};

use super::drain_timer::DrainWindow;
use super::*;
use crate::protocol::Credentials;
use crate::testing::{fake_session_node, session_context};

mod assets;
mod channels;
mod membership;
mod overload;
mod resume;
mod suspension;
mod unavailable;

/// Virtual time advances at once when all tasks are idle, so this timeout causes no real delay.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The client's end of a connection.
pub(crate) struct TestClient {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    pub(crate) session: JoinHandle<()>,
}

/// The other nodes' addresses.
const OTHER_NODES: [&str; 3] = ["127.0.0.1:7410", "127.0.0.1:7420", "127.0.0.1:7430"];

pub(crate) fn token(context: &SessionContext, identity: &Identity) -> String {
    let ttl = cluster_config::Settings::default().access_token_ttl;
    context.tokens.issue(context.clock.now(), identity, ttl).expect("a signing key exists").token
}

/// Opens an in-memory connection to a session. `bearer` is the token as if sent in a header.
pub(crate) fn open_connection(
    context: &Arc<SessionContext>,
    encoding: Encoding,
    bearer: Option<String>,
    stop: &CancellationToken,
) -> TestClient {
    open_with_signals(context, encoding, bearer, stop, watch::channel(None).1, other_nodes())
}

fn other_nodes() -> NodeAddresses {
    watch::channel(OTHER_NODES.map(str::to_owned).into()).1
}

/// Like [`open_connection`], with the node's stop, drain and address signals supplied by the
/// caller.
fn open_with_signals(
    context: &Arc<SessionContext>,
    encoding: Encoding,
    bearer: Option<String>,
    stop: &CancellationToken,
    drain: DrainWindow,
    addresses: NodeAddresses,
) -> TestClient {
    let (mut node, client) = memory_connection();
    node.encoding = encoding;
    node.bearer = bearer;
    let sessions =
        Sessions::new(Arc::clone(context), WakeBatcher::default(), addresses, drain, stop.clone());
    let session = tokio::spawn((sessions.connection_handler())(node));
    TestClient { reader: client.reader, writer: client.writer, session }
}

impl TestClient {
    pub(crate) async fn read_frame(&mut self) -> Bytes {
        let frame =
            timeout(TEST_TIMEOUT, self.reader.next()).await.expect("a frame before the timeout");
        frame.expect("no connection error").expect("the connection is open")
    }

    pub(crate) async fn write(&mut self, frame: Bytes) {
        self.writer.send(&mut VecDeque::from([frame])).await.expect("no connection error");
    }

    /// Reads until the connection closes and returns the close code.
    pub(crate) async fn wait_closed(&mut self) -> u64 {
        loop {
            match timeout(TEST_TIMEOUT, self.reader.next())
                .await
                .expect("a close before the timeout")
            {
                Ok(Some(_)) => {}
                Ok(None) => return 1000,
                Err(TransportError::Closed { code }) => return code,
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn next_frame(&mut self) -> ServerFrame {
        let frame = self.read_frame().await;
        decode_server_frame(frame).expect("a valid frame").expect("a known frame")
    }

    async fn request(&mut self, frame: ClientFrame) {
        self.write(encode_client_frame(frame)).await;
    }

    async fn send(&mut self, tag: u64, to: &str, id: &str) {
        let body = frames::MessageBody { text: id.to_owned(), ..Default::default() };
        let to = Some(frames::send::To::Receiver(to.to_owned()));
        let message_id = id.to_owned();
        let send =
            frames::Send { tag, to, order: 0, predecessor: None, message_id, body: Some(body) };
        self.request(ClientFrame::Send(send)).await;
    }

    async fn expect_send_result(&mut self, tag: u64) -> frames::sent::Result {
        loop {
            match self.next_frame().await {
                ServerFrame::Sent(sent) => {
                    assert_eq!(sent.tag, tag);
                    return sent.result.expect("a result");
                }
                ServerFrame::Status(_) | ServerFrame::NewGroup(_) => {}
                other => panic!("expected a send result, got {other:?}"),
            }
        }
    }

    async fn expect_stored(&mut self, tag: u64) -> frames::Stored {
        match self.expect_send_result(tag).await {
            frames::sent::Result::Stored(stored) => stored,
            frames::sent::Result::Problem(problem) => panic!("{problem:?}"),
        }
    }

    /// Reads until `count` messages, live or stored, have arrived.
    async fn expect_messages(&mut self, count: usize) -> Vec<frames::Message> {
        let mut messages = Vec::new();
        while messages.len() < count {
            match self.next_frame().await {
                ServerFrame::Deliver(deliver) => messages.extend(deliver.messages),
                ServerFrame::Status(_)
                | ServerFrame::NewGroup(_)
                | ServerFrame::CaughtUp(_)
                | ServerFrame::Sent(_) => {}
                other => panic!("expected messages, got {other:?}"),
            }
        }
        assert_eq!(messages.len(), count);
        messages
    }

    async fn expect_texts(&mut self, count: usize) -> Vec<String> {
        let messages = self.expect_messages(count).await;
        messages.into_iter().map(|message| message.message_id).collect()
    }

    async fn confirm(
        &mut self,
        tag: u64,
        id: ConversationId,
        seq: u64,
        read: bool,
    ) -> frames::Confirmed {
        let conversation = Bytes::copy_from_slice(id.as_bytes());
        self.request(ClientFrame::Confirm(frames::Confirm {
            tag,
            conversation,
            seq,
            read,
            unreadable: Vec::new(),
        }))
        .await;
        loop {
            match self.next_frame().await {
                ServerFrame::Confirmed(confirmed) => {
                    assert_eq!(confirmed.tag, tag);
                    return confirmed;
                }
                ServerFrame::Status(_) | ServerFrame::NewGroup(_) => {}
                other => panic!("expected a confirmation, got {other:?}"),
            }
        }
    }

    /// Sends a ping and returns all frames that arrive before the pong.
    async fn until_pong(&mut self) -> Vec<ServerFrame> {
        self.request(ClientFrame::Ping(frames::Ping { tag: 77 })).await;
        let mut before = Vec::new();
        loop {
            match self.next_frame().await {
                ServerFrame::Pong(pong) if pong.tag == 77 => return before,
                other => before.push(other),
            }
        }
    }
}

async fn connect(context: &Arc<SessionContext>, identity: &Identity) -> TestClient {
    let bearer = Some(token(context, identity));
    let mut client = open_connection(context, Encoding::Binary, bearer, &CancellationToken::new());
    match client.next_frame().await {
        ServerFrame::Welcome(welcome) => assert_eq!(welcome.user, identity.user.as_str()),
        other => panic!("expected a welcome, got {other:?}"),
    }
    client
}

/// Connects and reads until catch-up ends. Returns the client and the ids of the messages received.
async fn connect_caught_up(
    context: &Arc<SessionContext>,
    identity: &Identity,
) -> (TestClient, Vec<String>) {
    let mut client = connect(context, identity).await;
    let mut texts = Vec::new();
    loop {
        match client.next_frame().await {
            ServerFrame::Deliver(deliver) => {
                assert!(deliver.catching_up);
                texts.extend(deliver.messages.into_iter().map(|message| message.message_id));
            }
            ServerFrame::CaughtUp(_) => return (client, texts),
            other => panic!("unexpected {other:?}"),
        }
    }
}

fn setup() -> (Arc<FakeCluster>, Arc<SessionContext>, Identity, Identity) {
    let (fake, context) = fake_session_node();
    let alice = fake.create_user("alice", 1);
    let bob = fake.create_user("bob", 2);
    (fake, context, alice, bob)
}

/// Limits the size of a connection's future, because the future is part of the memory that every
/// idle WebSocket uses. An idle WebSocket has a budget of 20 KiB, of which 18 KiB are currently
/// used.
///
/// The limit is 3 KiB. Exceeding it even slightly would cost 512 more bytes, because the allocator
/// rounds such sizes up to a multiple of 512.
#[tokio::test]
async fn idle_connection_future_is_at_most_3_kib() {
    let drain = watch::channel(None).1;
    let stop = CancellationToken::new();
    let sessions =
        Sessions::new(fake_session_node().1, WakeBatcher::default(), other_nodes(), drain, stop);
    let bytes = size_of_val(&sessions.serve(memory_connection().0));
    assert!(bytes <= 3 << 10, "{bytes} bytes");
}

fn direct() -> ConversationId {
    ConversationId::direct(&user("alice"), &user("bob"))
}

#[tokio::test(start_paused = true)]
async fn message_is_acknowledged_delivered_and_reported_as_read() {
    let (_fake, context, alice, bob) = setup();
    let (mut sender, _) = connect_caught_up(&context, &alice).await;
    let (mut receiver, _) = connect_caught_up(&context, &bob).await;
    sender.send(5, "bob", "hello").await;
    assert_eq!(sender.expect_stored(5).await.seq, 1);
    let message = receiver.expect_messages(1).await.remove(0);
    assert_eq!(
        (message.sender.as_str(), message.receiver.as_str(), message.seq),
        ("alice", "bob", 1)
    );
    let confirmed = receiver.confirm(9, direct(), 1, true).await;
    assert_eq!((confirmed.delivered, confirmed.read, confirmed.problem), (1, 1, None));
    match sender.next_frame().await {
        ServerFrame::Status(status) => assert_eq!((status.delivered, status.read), (1, 1)),
        other => panic!("expected a status, got {other:?}"),
    }
    assert_eq!(sender.until_pong().await, [], "a sender does not get its own message back");
}

#[tokio::test(start_paused = true)]
async fn a_resumed_session_sees_no_gap_and_no_repeat() {
    let (fake, context, alice, bob) = setup();
    let (mut first, _) = connect_caught_up(&context, &bob).await;
    for number in 1..=3 {
        fake.send_direct(&alice, "bob", &format!("m{number}"));
    }
    assert_eq!(first.expect_texts(3).await, ["m1", "m2", "m3"]);
    first.confirm(1, direct(), 2, false).await;
    drop(first);
    for number in 4..=200 {
        fake.send_direct(&alice, "bob", &format!("m{number}"));
    }
    let (mut second, missed) = connect_caught_up(&context, &bob).await;
    let expected: Vec<String> = (3..=200).map(|number| format!("m{number}")).collect();
    assert_eq!(missed, expected);
    fake.send_direct(&alice, "bob", "m201");
    assert_eq!(second.expect_texts(1).await, ["m201"]);
    assert_eq!(second.until_pong().await, []);
}

#[tokio::test(start_paused = true)]
async fn dropped_hints_are_recovered_from_replica() {
    let (fake, context, alice, bob) = setup();
    let (mut receiver, _) = connect_caught_up(&context, &bob).await;
    fake.drop_events.store(true, Ordering::Relaxed);
    fake.send_direct(&alice, "bob", "unheard");
    fake.drop_events.store(false, Ordering::Relaxed);
    fake.send_direct(&alice, "bob", "heard");
    assert_eq!(receiver.expect_texts(2).await, ["unheard", "heard"]);

    // Overflow the mailbox. The session task cannot drain it, because it does not run between the
    // sends.
    let many = HINTS_MAX + 200;
    let expected: Vec<String> = (0..many).map(|number| format!("n{number}")).collect();
    for text in &expected {
        fake.send_direct(&alice, "bob", text);
    }
    assert_eq!(receiver.expect_texts(many).await, expected);
    assert_eq!(receiver.until_pong().await, []);
}

#[tokio::test(start_paused = true)]
async fn two_connections_of_a_device_are_live_and_share_its_cursor() {
    let (fake, context, alice, bob) = setup();
    let (mut one, _) = connect_caught_up(&context, &bob).await;
    let (mut other, _) = connect_caught_up(&context, &bob).await;
    fake.send_direct(&alice, "bob", "to both");
    assert_eq!(one.expect_texts(1).await, ["to both"]);
    assert_eq!(other.expect_texts(1).await, ["to both"]);
    one.send(1, "alice", "from one").await;
    one.expect_stored(1).await;
    assert_eq!(other.expect_texts(1).await, ["from one"]);
    assert_eq!(one.until_pong().await, []);
    one.confirm(2, direct(), 2, true).await;
    let (_third, missed) = connect_caught_up(&context, &bob).await;
    assert_eq!(missed, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn new_device_skips_old_messages_but_gets_new_conversations() {
    let (fake, context, alice, bob) = setup();
    fake.send_direct(&alice, "bob", "before");
    let phone = Identity { user: user("bob"), device: DeviceId(8) };
    let open = UserCommand::OpenSession {
        password_hash: String::new(),
        address: chat::AddressDigest::default(),
        device: phone.device,
        name: String::new(),
        refresh_digest: chat::Digest([0; 32]),
        start_seqs: [(direct(), Seq(1))].into(),
        list_start: None,
    };
    fake.apply_user(&bob.user, &open);
    let (mut conn, missed) = connect_caught_up(&context, &phone).await;
    assert_eq!(missed, Vec::<String>::new());
    fake.send_direct(&alice, "bob", "after");
    assert_eq!(conn.expect_texts(1).await, ["after"]);
    let carol = fake.create_user("carol", 3);
    drop(conn);
    fake.send_direct(&carol, "bob", "c1");
    fake.send_direct(&carol, "bob", "c2");
    let (mut conn, mut missed) = connect_caught_up(&context, &phone).await;
    missed.sort();
    assert_eq!(missed, ["after", "c1", "c2"]);
    let dave = fake.create_user("dave", 4);
    fake.send_direct(&dave, "bob", "d1");
    assert_eq!(conn.expect_texts(1).await, ["d1"]);
}

#[tokio::test(start_paused = true)]
async fn own_messages_of_another_device_are_delivered() {
    let (fake, context, alice, _bob) = setup();
    let phone = Identity { user: user("alice"), device: DeviceId(8) };
    fake.add_device(&phone);
    let (mut laptop, _) = connect_caught_up(&context, &alice).await;
    let (mut other, _) = connect_caught_up(&context, &phone).await;
    laptop.send(1, "bob", "hello").await;
    laptop.expect_stored(1).await;
    assert_eq!(other.expect_texts(1).await, ["hello"]);
}

#[tokio::test(start_paused = true)]
async fn binary_catch_up_includes_the_devices_own_messages() {
    let (fake, context, alice, _bob) = setup();
    fake.send_direct(&alice, "bob", "mine");
    assert_eq!(connect_caught_up(&context, &alice).await.1, ["mine"]);
}

#[tokio::test(start_paused = true)]
async fn run_of_own_messages_is_skipped_whatever_its_length() {
    for (own, more) in (0..12).flat_map(|own| [(own, 0), (own, 1), (own, 5)]) {
        let (fake, context, alice, bob) = setup();
        fake.send_direct(&bob, "alice", "first");
        for n in 0..own {
            fake.send_direct(&alice, "bob", &format!("a{n}"));
        }
        for n in 0..more {
            fake.send_direct(&bob, "alice", &format!("b{n}"));
            fake.send_direct(&alice, "bob", &format!("c{n}"));
        }
        let user = alice.user.clone();
        let device = alice.device;
        let confirm = chat::Command::Confirm {
            user,
            device,
            seq: Seq(1),
            read: false,
            hidden: false,
            unreadable: Default::default(),
        };
        fake.apply(direct(), &confirm);
        let next = async |skip_own: bool| {
            let access_token = token(&context, &alice);
            let authenticated = setup::authenticate(
                Arc::clone(&context),
                Credentials { token: access_token, ..Credentials::default() },
                skip_own,
                false,
                None,
            )
            .await;
            let Ok(setup::SessionSetup { initial_heads, .. }) = authenticated else {
                panic!("authentication failed")
            };
            let loaded = setup::load_positions(
                Arc::clone(&context),
                alice.clone(),
                Recency::Linearizable,
                None,
                initial_heads,
            )
            .await;
            loaded.expect("memory").positions[0].1.next
        };
        assert_eq!(next(false).await, Seq(2), "a binary client is sent its own messages");
        assert_eq!(
            next(true).await,
            Seq(own + 2),
            "{own} own messages in a row, {more} exchanges after them"
        );
    }
}

#[tokio::test]
async fn own_message_sent_during_setup_is_not_skipped() {
    let (fake, context, alice, _bob) = setup();
    fake.send_direct(&alice, "bob", "before");
    let access_token = token(&context, &alice);
    let authenticated = setup::authenticate(
        Arc::clone(&context),
        Credentials { token: access_token, ..Credentials::default() },
        true,
        false,
        None,
    )
    .await;
    fake.send_direct(&alice, "bob", "meanwhile");
    let Ok(setup::SessionSetup { initial_heads, .. }) = authenticated else {
        panic!("authentication failed")
    };
    let loaded = setup::load_positions(
        Arc::clone(&context),
        alice.clone(),
        Recency::Linearizable,
        None,
        initial_heads,
    )
    .await;
    let position = loaded.expect("memory").positions.remove(0).1;
    assert_eq!((position.skip_own_until, position.next, position.last), (Seq(1), Seq(2), Seq(2)));
}

/// Simulates the routing of a lagging node. A message that was sent through another node becomes
/// visible only when the lagging node catches up.
struct LaggingRoute {
    fake: Arc<FakeCluster>,
    sender: Mutex<Option<Identity>>,
}

impl RouterBackend for LaggingRoute {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        self.fake.submit(slot, command)
    }

    fn read_barrier(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        let sender = self.sender.lock().take();
        if let Some(sender) = sender {
            self.fake.send_direct(&sender, "bob", "elsewhere");
        }
        self.fake.read_barrier(slot)
    }

    fn fresh_at(&self, slot: u16) -> Option<Instant> {
        self.fake.fresh_at(slot)
    }
}

#[tokio::test]
async fn lagging_node_skips_the_devices_earlier_messages() {
    let (fake, _, alice, _bob) = setup();
    fake.send_direct(&alice, "bob", "before");
    let sender = Mutex::new(Some(alice.clone()));
    let route = Arc::new(LaggingRoute { fake: Arc::clone(&fake), sender });
    let context = Arc::new(session_context(&fake, Default::default(), route));
    let access_token = token(&context, &alice);
    let authenticated = setup::authenticate(
        Arc::clone(&context),
        Credentials { token: access_token, ..Credentials::default() },
        true,
        false,
        None,
    )
    .await;
    let Ok(setup::SessionSetup { initial_heads, .. }) = authenticated else {
        panic!("authentication failed")
    };
    let loaded = setup::load_positions(
        Arc::clone(&context),
        alice.clone(),
        Recency::Linearizable,
        None,
        initial_heads,
    )
    .await;
    let position = loaded.expect("memory").positions.remove(0).1;
    assert_eq!((position.skip_own_until, position.last), (Seq(2), Seq(2)));
}

#[tokio::test(start_paused = true)]
async fn connection_outlives_access_token_but_reconnect_needs_new_one() {
    let (fake, context, alice, _bob) = setup();
    let old = token(&context, &alice);
    let stop = CancellationToken::new();
    let mut client = open_connection(&context, Encoding::Binary, Some(old.clone()), &stop);
    while !matches!(client.next_frame().await, ServerFrame::CaughtUp(_)) {}
    fake.clock.advance(48 * 60 * 60 * 1000);
    client.send(1, "bob", "still here").await;
    assert_eq!(client.expect_stored(1).await.seq, 1);
    let mut late = open_connection(&context, Encoding::Binary, Some(old), &stop);
    assert_eq!(late.wait_closed().await, 4401);
    fake.apply_user(&alice.user, &UserCommand::EndSession { device: alice.device });
    assert_eq!(client.wait_closed().await, 4401, "ending the session closes the connection");
}

#[tokio::test(start_paused = true)]
async fn pipelined_messages_keep_order_and_get_one_response_each() {
    let (_fake, context, alice, bob) = setup();
    let (mut sender, _) = connect_caught_up(&context, &alice).await;
    let (mut receiver, _) = connect_caught_up(&context, &bob).await;
    let expected: Vec<String> = (1..=40).map(|number| format!("m{number}")).collect();
    for (tag, text) in (1..).zip(&expected) {
        sender.send(tag, "bob", text).await;
    }
    let mut seqs = Vec::new();
    while seqs.len() < 40 {
        let ServerFrame::Sent(sent) = sender.next_frame().await else {
            panic!("expected only send results")
        };
        match sent.result.expect("a result") {
            frames::sent::Result::Stored(stored) => seqs.push((sent.tag, stored.seq)),
            frames::sent::Result::Problem(problem) => panic!("{problem:?}"),
        }
    }
    seqs.sort_unstable();
    assert!(seqs.iter().all(|(tag, seq)| tag == seq), "{seqs:?}");
    assert_eq!(receiver.expect_texts(40).await, expected);
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_reported_as_unknown_and_retry_is_duplicate() {
    let (fake, context, alice, _bob) = setup();
    let (mut sender, _) = connect_caught_up(&context, &alice).await;
    fake.faults.lock().push_back(InjectedFault::ResponseLost);
    sender.send(1, "bob", "hello").await;
    let frames::sent::Result::Problem(problem) = sender.expect_send_result(1).await else {
        panic!("expected a problem for the lost response")
    };
    assert!(problem.unknown && problem.retryable, "{problem:?}");
    sender.send(2, "bob", "hello").await;
    let stored = sender.expect_stored(2).await;
    assert_eq!((stored.seq, stored.duplicate), (1, true));
    assert_eq!(sender.until_pong().await, []);
}

#[tokio::test(start_paused = true)]
async fn message_to_unknown_user_is_refused_and_next_one_succeeds() {
    let (_fake, context, alice, _bob) = setup();
    let (mut sender, _) = connect_caught_up(&context, &alice).await;
    sender.send(1, "nobody", "x").await;
    let frames::sent::Result::Problem(problem) = sender.expect_send_result(1).await else {
        panic!("expected a problem for the unknown user")
    };
    assert_eq!((problem.code.as_str(), problem.unknown), ("no_such_user", false));
    sender.send(2, "bob", "y").await;
    assert_eq!(sender.expect_stored(2).await.seq, 1);
}

#[tokio::test(start_paused = true)]
async fn rate_limit_of_a_list_refuses_only_new_conversations() {
    let (fake, context, alice, _bob) = setup();
    let carol = fake.create_user("carol", 3);
    fake.send_direct(&carol, "bob", "before");
    fake.add_direct_conversations("bob", 0..chat::limits::UNSOLICITED_DIRECT_MAX as usize);
    let (mut new_contact, _) = connect_caught_up(&context, &alice).await;
    for tag in [1, 2] {
        new_contact.send(tag, "bob", "hello").await;
        let frames::sent::Result::Problem(problem) = new_contact.expect_send_result(tag).await
        else {
            panic!("expected a problem for the rate limit")
        };
        assert_eq!((problem.code.as_str(), problem.unknown), ("too_many_conversations", false));
    }
    assert_eq!(context.shards.head(direct()).await.expect("memory"), None, "nothing was stored");
    let (mut friend, _) = connect_caught_up(&context, &carol).await;
    friend.send(3, "bob", "after").await;
    assert_eq!(friend.expect_stored(3).await.seq, 2);
}

#[tokio::test(start_paused = true)]
async fn ended_session_closes_its_connections() {
    let (fake, context, alice, _bob) = setup();
    let (mut client, _) = connect_caught_up(&context, &alice).await;
    fake.apply_user(&alice.user, &UserCommand::EndSession { device: alice.device });
    assert_eq!(client.wait_closed().await, 4401);
    client.session.await.expect("the driver ended");
    assert!(!context.session_registry.is_online(&alice.user));
    let bearer = Some(token(&context, &alice));
    let mut again = open_connection(&context, Encoding::Binary, bearer, &CancellationToken::new());
    assert_eq!(again.wait_closed().await, 4401);
}

#[tokio::test(start_paused = true)]
async fn session_ended_during_partition_gets_no_missed_messages() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    let (mut ended, _) = connect_caught_up(&context, &alice).await;
    let (mut active, _) = connect_caught_up(&context, &bob).await;
    fake.drop_events.store(true, Ordering::Relaxed);
    fake.apply_user(&alice.user, &UserCommand::EndSession { device: alice.device });
    for to in ["alice", "bob"] {
        fake.send_direct(&carol, to, "meanwhile");
    }
    fake.drop_events.store(false, Ordering::Relaxed);
    fake.install_snapshot();
    match ended.next_frame().await {
        ServerFrame::Problem(problem) => assert_eq!(problem.code, "session_ended"),
        other => panic!("expected session_ended, got {other:?}"),
    }
    assert_eq!(ended.wait_closed().await, 4401);
    assert_eq!(active.expect_texts(1).await, ["meanwhile"]);
}

#[tokio::test(start_paused = true)]
async fn token_must_be_in_the_first_frame() {
    let (_fake, context, alice, _bob) = setup();
    let stop = CancellationToken::new();
    let mut client = open_connection(&context, Encoding::Binary, None, &stop);
    let hello = frames::Hello { token: token(&context, &alice), version: 1, ..Default::default() };
    client.request(ClientFrame::Hello(hello)).await;
    assert!(matches!(client.next_frame().await, ServerFrame::Welcome(_)));

    let mut silent = open_connection(&context, Encoding::Binary, None, &stop);
    assert_eq!(silent.wait_closed().await, 4401);
    let mut early_sender = open_connection(&context, Encoding::Binary, None, &stop);
    early_sender.send(1, "bob", "x").await;
    assert_eq!(early_sender.wait_closed().await, 4401);
    let mut garbage = open_connection(&context, Encoding::Binary, None, &stop);
    garbage.write(Bytes::from_static(b"\xff\xff")).await;
    assert_eq!(garbage.wait_closed().await, 1002);
}

#[tokio::test(start_paused = true)]
async fn history_can_be_read_over_the_connection() {
    let (fake, context, alice, _bob) = setup();
    for number in 1..=5 {
        fake.send_direct(&alice, "bob", &format!("m{number}"));
    }
    let mut client = connect(&context, &alice).await;
    let of = Some(frames::read_history::Of::Peer("bob".to_owned()));
    let read = frames::ReadHistory { tag: 3, of, after: 2, limit: 2, ..Default::default() };
    client.request(ClientFrame::ReadHistory(read)).await;
    let page = loop {
        if let ServerFrame::HistoryPage(page) = client.next_frame().await {
            break page;
        }
    };
    let seqs: Vec<u64> = page.messages.iter().map(|message| message.seq).collect();
    assert_eq!((page.tag, seqs, page.last_seq, page.problem), (3, vec![3, 4], 5, None));
}

#[tokio::test]
async fn history_read_does_not_delay_messages() {
    let (fake, _, alice, _bob) = setup();
    let mut context = session_context(&fake, Default::default(), fake.clone());
    let background = BackgroundRuntime::start();
    context.background = background.clone();
    let (mut client, _) = connect_caught_up(&Arc::new(context), &alice).await;
    // Block the background runtime until the test releases it.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let mut blocker = std::pin::pin!(background.run(async move { released.recv() }));
    assert!(blocker.as_mut().now_or_never().is_none());
    let of = Some(frames::read_history::Of::Peer("bob".to_owned()));
    let read = frames::ReadHistory { tag: 3, of, limit: 2, ..Default::default() };
    client.request(ClientFrame::ReadHistory(read)).await;
    client.send(5, "bob", "hello").await;
    assert_eq!(client.expect_stored(5).await.seq, 1, "acknowledged before the history page");
    release.send(()).expect("the blocker is still waiting");
    let ServerFrame::HistoryPage(page) = client.next_frame().await else {
        panic!("expected a history page")
    };
    assert_eq!((page.tag, page.messages.len(), page.problem), (3, 1, None));
}

#[tokio::test(start_paused = true)]
async fn changes_are_requested_delivered_and_confirmed_in_binary() {
    let (fake, context, alice, bob) = setup();
    fake.send_direct(&alice, "bob", "helo");
    let (mut alice_conn, _) = connect_caught_up(&context, &alice).await;
    let (mut bob_conn, _) = connect_caught_up(&context, &bob).await;
    let id = Bytes::copy_from_slice(ConversationId::direct(&alice.user, &bob.user).as_bytes());
    let op = Some(frames::change_message::Op::Edit("hello".to_owned()));
    let conversation = id.clone();
    let change_id = "c1".to_owned();
    let change = frames::ChangeMessage { tag: 5, conversation, seq: 1, change_id, op };
    for duplicate in [false, true] {
        alice_conn.request(ClientFrame::ChangeMessage(change.clone())).await;
        let changed = loop {
            if let ServerFrame::Changed(changed) = alice_conn.next_frame().await {
                break changed;
            }
        };
        assert_eq!((changed.tag, changed.number, changed.duplicate), (5, 1, duplicate));
    }
    let ServerFrame::Changes(delivered) = bob_conn.next_frame().await else {
        panic!("expected changes")
    };
    let delivered = chat::Change::try_from(delivered.changes[0].clone()).expect("a valid change");
    let text = Some("hello".to_owned());
    assert_eq!(
        delivered.kind,
        chat::ChangeKind::Edited { seq: Seq(1), text, metadata: Default::default() }
    );
    for (change, code) in [(2, "beyond_end"), (1, "")] {
        let confirm = frames::ConfirmChanges { tag: 6, conversation: id.clone(), change };
        bob_conn.request(ClientFrame::ConfirmChanges(confirm)).await;
        let ServerFrame::ChangesConfirmed(response) = bob_conn.next_frame().await else {
            panic!("expected a confirmation")
        };
        let problem = response.problem.map(|problem| problem.code).unwrap_or_default();
        assert_eq!((response.tag, problem.as_str()), (6, code));
    }
    // The device's next connection is not sent the change again, and history shows the edited text.
    let (mut again, _) = connect_caught_up(&context, &bob).await;
    let of = Some(frames::read_history::Of::Peer("alice".to_owned()));
    let read = frames::ReadHistory { tag: 3, of, around: 1, limit: 2, ..Default::default() };
    again.request(ClientFrame::ReadHistory(read)).await;
    let ServerFrame::HistoryPage(page) = again.next_frame().await else {
        panic!("expected a history page")
    };
    let state = page.messages[0].state.clone().expect("the message was edited");
    assert_eq!((state.edits, state.deleted, state.digest.len()), (1, false, 32));
    assert_eq!(page.messages[0].body.clone().unwrap_or_default().text, "hello");
}

#[tokio::test(start_paused = true)]
async fn stopping_node_spreads_clients_over_all_other_nodes() {
    let (_fake, context, alice, _bob) = setup();
    let stop = CancellationToken::new();
    let mut clients = Vec::new();
    for _ in 0..20 {
        let mut client =
            open_connection(&context, Encoding::Binary, Some(token(&context, &alice)), &stop);
        assert!(matches!(client.next_frame().await, ServerFrame::Welcome(_)));
        clients.push(client);
    }
    stop.cancel();
    let mut first = BTreeSet::new();
    for mut client in clients {
        let mut addresses = loop {
            if let ServerFrame::GoAway(go_away) = client.next_frame().await {
                break go_away.addresses;
            }
        };
        first.insert(addresses[0].clone());
        addresses.sort_unstable();
        assert_eq!(addresses, OTHER_NODES);
        assert_eq!(client.wait_closed().await, 1001);
    }
    assert_eq!(first.len(), OTHER_NODES.len(), "each address comes first for some client");
}

#[tokio::test(start_paused = true)]
async fn draining_node_sends_go_away_and_serves_during_grace_period() {
    let (_fake, context, alice, _bob) = setup();
    let stop = CancellationToken::new();
    let window = Duration::from_secs(20);
    let (drain_tx, drain) = watch::channel(None);
    let bearer = Some(token(&context, &alice));
    let mut client =
        open_with_signals(&context, Encoding::Binary, bearer, &stop, drain, other_nodes());
    assert!(matches!(client.next_frame().await, ServerFrame::Welcome(_)));
    drain_tx.send_replace(Some(window));
    let go_away = loop {
        let frame = tokio::time::timeout(window, client.next_frame())
            .await
            .expect("GoAway within the drain window");
        if let ServerFrame::GoAway(go_away) = frame {
            break go_away;
        }
    };
    assert_eq!(go_away.addresses.len(), OTHER_NODES.len());
    client.send(1, "bob", "on the way").await;
    assert!(matches!(client.expect_send_result(1).await, frames::sent::Result::Stored(_)));
    // The client does not move to another node, so this node closes the connection.
    assert_eq!(client.wait_closed().await, 1001);
}

#[tokio::test(start_paused = true)]
async fn clients_are_asked_to_move_once_each_in_order_of_age_and_may_stay() {
    let (_fake, context, alice, _bob) = setup();
    let drain = watch::channel(None).1;
    let stop = CancellationToken::new();
    let sessions =
        Sessions::new(Arc::clone(&context), WakeBatcher::default(), other_nodes(), drain, stop);
    let mut clients = Vec::new();
    for _ in OTHER_NODES {
        let (mut node, client) = memory_connection();
        node.encoding = Encoding::Binary;
        node.bearer = Some(token(&context, &alice));
        let session = tokio::spawn((sessions.connection_handler())(node));
        let mut client = TestClient { reader: client.reader, writer: client.writer, session };
        while !matches!(client.next_frame().await, ServerFrame::CaughtUp(_)) {}
        clients.push(client);
    }
    for (client, destination) in clients.iter_mut().zip(OTHER_NODES) {
        sessions.ask_one_to_move(destination.to_owned());
        let addresses = loop {
            if let ServerFrame::GoAway(go_away) = client.next_frame().await {
                break go_away.addresses;
            }
        };
        assert_eq!((addresses[0].as_str(), addresses.len()), (destination, OTHER_NODES.len()));
    }
    tokio::time::advance(runtime::timing::DRAIN_GRACE_PERIOD * 2).await;
    clients[0].send(1, "bob", "still here").await;
    assert!(matches!(clients[0].expect_send_result(1).await, frames::sent::Result::Stored(_)));
}

#[tokio::test(start_paused = true)]
async fn address_changes_go_to_clients_that_asked_for_them() {
    let (_fake, context, alice, _bob) = setup();
    let stop = CancellationToken::new();
    let (addresses_tx, addresses) = watch::channel(vec![OTHER_NODES[0].to_owned()]);
    let mut clients = Vec::new();
    for nodes in [true, false] {
        let mut client = open_with_signals(
            &context,
            Encoding::Binary,
            None,
            &stop,
            watch::channel(None).1,
            addresses.clone(),
        );
        let token = token(&context, &alice);
        let hello = frames::Hello {
            device: String::new(),
            token,
            version: 1,
            resume: None,
            nodes,
            background: false,
            heads: false,
        };
        client.request(ClientFrame::Hello(hello)).await;
        let ServerFrame::Welcome(welcome) = client.next_frame().await else {
            panic!("expected a welcome first")
        };
        assert_eq!(welcome.nodes.len(), usize::from(nodes));
        clients.push(client);
    }
    addresses_tx.send_replace(vec![OTHER_NODES[1].to_owned()]);
    // Virtual time advances only once all tasks are idle.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut received = Vec::new();
    for client in &mut clients {
        let frames = client.until_pong().await.into_iter();
        let updates = frames.filter_map(|frame| match frame {
            ServerFrame::Nodes(nodes) => Some(nodes.addresses),
            _ => None,
        });
        received.push(updates.collect::<Vec<_>>());
    }
    let once = vec![vec![OTHER_NODES[1].to_owned()]];
    assert_eq!(received, [once, vec![]], "a client that did not ask gets no update");
}

#[tokio::test(start_paused = true)]
async fn last_connection_to_close_records_last_seen() {
    let (fake, context, alice, _bob) = setup();
    // The connection closes before the minimum interval between two writes of the last-seen time
    // has passed. The second write is therefore delayed, but it records the time at which the
    // connection closed.
    let (one, _) = connect_caught_up(&context, &alice).await;
    fake.clock.advance(2000);
    drop((one.reader, one.writer));
    one.session.await.expect("the driver ended");
    let account = context.shards.user(&alice.user).await.expect("memory").expect("the user exists");
    assert_eq!(account.last_seen.0, shard::testing::start_time().0 + 2000);
}

#[tokio::test(start_paused = true)]
async fn session_starts_from_local_state_without_quorum() {
    let (fake, context, alice, bob) = setup();
    fake.send_direct(&alice, "bob", "old");
    fake.partitioned.store(true, Ordering::Relaxed);
    let (mut client, missed) = connect_caught_up(&context, &bob).await;
    assert_eq!(missed, ["old"]);
    client.send(1, "alice", "x").await;
    let frames::sent::Result::Problem(problem) = client.expect_send_result(1).await else {
        panic!("no quorum")
    };
    assert!(problem.retryable && !problem.unknown, "{problem:?}");
}

#[tokio::test(start_paused = true)]
async fn history_is_unavailable_when_session_cannot_be_verified() {
    let (fake, context, alice, _bob) = setup();
    fake.send_direct(&alice, "bob", "old");
    let (mut client, _) = connect_caught_up(&context, &alice).await;
    fake.partitioned.store(true, Ordering::Relaxed);
    for (seconds, code) in [(0, ""), (5, "unavailable")] {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let of = Some(frames::read_history::Of::Peer("bob".to_owned()));
        let consistency = frames::Consistency::Local.into();
        let read = frames::ReadHistory { tag: 3, of, limit: 1, consistency, ..Default::default() };
        client.request(ClientFrame::ReadHistory(read)).await;
        let page = loop {
            if let ServerFrame::HistoryPage(page) = client.next_frame().await {
                break page;
            }
        };
        let actual = page.problem.map(|problem| problem.code).unwrap_or_default();
        assert_eq!(actual, code, "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn user_stays_in_the_foreground_until_their_waiting_receipts_are_stored() {
    for disconnects in [true, false] {
        let (fake, context, alice, bob) = setup();
        let (mut conn, _) = connect_caught_up(&context, &bob).await;
        ["one", "two", "three"].iter().for_each(|text| _ = fake.send_direct(&alice, "bob", text));
        conn.expect_texts(3).await;
        // The node submits the first receipt to the shard at once. It then holds back the receipts
        // that follow shortly afterwards.
        conn.confirm(1, direct(), 1, false).await;
        for seq in [2, 3] {
            let conversation = Bytes::copy_from_slice(direct().as_bytes());
            let confirm = frames::Confirm { tag: seq, conversation, seq, ..Default::default() };
            conn.request(ClientFrame::Confirm(confirm)).await;
        }
        if disconnects {
            conn.writer.close(transport::CloseReason::Normal).await
        } else {
            conn.request(ClientFrame::SetBackground(frames::SetBackground { background: true }))
                .await
        }
        while context.session_registry.is_in_foreground(&bob.user) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let cursor = fake.cursor(direct(), bob.device).expect("memory").expect("a cursor");
        assert_eq!(cursor.foreground, Seq(3), "disconnects: {disconnects}");
    }
}

#[tokio::test(start_paused = true)]
async fn later_read_does_not_overtake_one_with_unreadable_messages() {
    let (fake, context, alice, bob) = setup();
    let (mut conn, _) = connect_caught_up(&context, &bob).await;
    ["one", "two", "three"].iter().for_each(|text| _ = fake.send_direct(&alice, "bob", text));
    conn.expect_texts(3).await;
    let conversation = Bytes::copy_from_slice(direct().as_bytes());
    for (seq, unreadable) in [(2, vec![frames::SeqRange { first: 2, last: 2 }]), (3, vec![])] {
        let conversation = conversation.clone();
        let confirm = frames::Confirm { tag: seq, conversation, seq, read: true, unreadable };
        conn.request(ClientFrame::Confirm(confirm)).await;
    }
    let mut cursors = Vec::new();
    while cursors.len() < 2 {
        if let ServerFrame::Confirmed(confirmed) = conn.next_frame().await {
            cursors.push(confirmed.read);
        }
    }
    assert_eq!(cursors, [2, 3], "the second was proposed only after the first was applied");
}
