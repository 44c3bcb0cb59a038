//! End-to-end tests of the JSON protocol over an in-memory connection.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use auth::tokens::Identity;
use bytes::Bytes;
use chat::limits::TEXT_BYTES_MAX;
use chat::{
    ChangeMessage, Command, ConversationId, DeviceId, GroupId, HistoryVisibility, MessageId,
    MessageOp, Outcome, Seq,
};
use delivery::fanout::HINTS_MAX;
use serde_json::{Value, json};
use shard::testing::{FakeCluster, user};
use tokio_util::sync::CancellationToken;
use transport::Encoding;

use super::statuses::READS_PER_ITERATION;
use crate::SessionContext;
use crate::testing::fake_session_node;
use crate::tests::{TestClient, open_connection, token};

use std::sync::Arc;

struct JsonClient {
    client: TestClient,
    connection_id: String,
}

impl JsonClient {
    /// Connects with the token in the first frame, as a client that cannot set headers does.
    async fn connect(context: &Arc<SessionContext>, identity: &Identity) -> Self {
        let client = open_connection(context, Encoding::Text, None, &CancellationToken::new());
        let mut conn = Self { client, connection_id: String::new() };
        conn.write(&json!({ "token": token(context, identity) })).await;
        let first = conn.next_frame().await;
        let id = first["connection_id"].as_str().expect("a connection id").to_owned();
        assert_eq!(first, json!({ "connection_id": id, "resume": first["resume"] }));
        conn.connection_id = id;
        conn
    }

    /// Connects with `resume_token`, which may be empty, and reads until a new one arrives. Returns
    /// the client, the items received until then, and the new token.
    async fn resume(
        context: &Arc<SessionContext>,
        identity: &Identity,
        resume_token: &str,
    ) -> (Self, Vec<Value>, String) {
        let client = open_connection(context, Encoding::Text, None, &CancellationToken::new());
        let mut conn = Self { client, connection_id: String::new() };
        conn.write(&json!({ "token": token(context, identity), "resume": resume_token })).await;
        let first = conn.next_frame().await;
        assert!(first.get("reset").is_none(), "{first}");
        conn.connection_id = first["connection_id"].as_str().expect("a connection id").to_owned();
        let mut before = Vec::new();
        loop {
            let frame = conn.next_frame().await;
            if let Some(resume_token) = frame["resume"].as_str() {
                return (conn, before, resume_token.to_owned());
            }
            assert!(frame["payload"].is_array() || frame["changes"].is_array(), "{frame}");
            before.extend(frame["payload"].as_array().into_iter().flatten().cloned());
        }
    }

    async fn write(&mut self, frame: &Value) {
        self.client.write(Bytes::from(frame.to_string())).await;
    }

    async fn send_items(&mut self, items: Value) {
        let frame = json!({ "connection_id": self.connection_id, "payload": items });
        self.write(&frame).await;
    }

    async fn next_frame(&mut self) -> Value {
        let frame = self.client.read_frame().await;
        serde_json::from_slice(&frame).expect("a text frame is JSON")
    }

    /// Returns the items of the next payload frame.
    async fn next_items(&mut self) -> Vec<Value> {
        let frame = self.next_frame().await;
        assert_eq!(frame["connection_id"], self.connection_id.as_str(), "{frame}");
        frame["payload"].as_array().unwrap_or_else(|| panic!("a payload in {frame}")).clone()
    }
}

fn setup() -> (Arc<FakeCluster>, Arc<SessionContext>, Identity, Identity) {
    let (fake, context) = fake_session_node();
    let alice = fake.create_user("alice", 1);
    let bob = fake.create_user("bob", 2);
    (fake, context, alice, bob)
}

fn to_bob(id: &str) -> Value {
    json!({
        "senderId": "alice", "receiverId": "bob", "messageId": id, "timestamp": "9:47PM",
        "attachment": false, "attachmentURI": "", "messageText": format!("text of {id}"),
    })
}

#[tokio::test(start_paused = true)]
async fn message_round_trip_matches_specification() {
    let (_fake, context, alice, bob) = setup();
    let mut sender = JsonClient::connect(&context, &alice).await;
    let mut receiver = JsonClient::connect(&context, &bob).await;
    sender.send_items(json!([to_bob("m1")])).await;
    let response = sender.next_items().await.remove(0);
    let id = ConversationId::direct(&user("alice"), &user("bob")).to_string();
    for (field, value) in [
        ("senderId", json!("alice")),
        ("receiverId", json!("bob")),
        ("messageId", json!("m1")),
        ("receivedServer", json!(true)),
        ("delivered", json!(false)),
        ("read", json!(false)),
        ("conversationId", json!(id)),
        ("sequence", json!(1)),
        ("canonicalId", json!(format!("{id}-1"))),
        ("orderNumber", json!(1)),
        ("timestamp", json!("2023-11-14T22:13:20.000Z")),
    ] {
        assert_eq!(response[field], value, "{field} in {response}");
    }
    let received = receiver.next_items().await.remove(0);
    assert_eq!(
        (&received["messageText"], &received["senderId"]),
        (&json!("text of m1"), &json!("alice"))
    );
    assert_eq!((&received["timestamp"], &received["sequence"]), (&json!("9:47PM"), &json!(1)));

    let confirm = |field: &str| json!([{ "conversationId": id, "sequence": 1, field: true }]);
    receiver.send_items(confirm("delivered")).await;
    let status = sender.next_items().await.remove(0);
    assert_eq!((&status["messageId"], &status["receivedServer"]), (&json!("m1"), &json!(true)));
    assert_eq!((&status["delivered"], &status["read"]), (&json!(true), &json!(false)));
    receiver.send_items(confirm("read")).await;
    let status = sender.next_items().await.remove(0);
    assert_eq!((&status["delivered"], &status["read"]), (&json!(true), &json!(true)));

    // A retry is answered as a duplicate, and its response must not report an earlier status than
    // the client has already seen.
    sender.send_items(json!([to_bob("m1")])).await;
    let retry = sender.next_items().await.remove(0);
    assert_eq!((&retry["sequence"], &retry["read"]), (&json!(1), &json!(true)));
    let mut other = to_bob("m1");
    other["messageText"] = json!("something else");
    sender.send_items(json!([other])).await;
    let conflict = sender.next_items().await.remove(0);
    assert_eq!(
        (&conflict["receivedServer"], &conflict["error"]["code"]),
        (&json!(false), &json!("conflict"))
    );
}

#[tokio::test(start_paused = true)]
async fn echoed_item_with_read_flag_is_a_confirmation_not_a_send() {
    let (fake, context, alice, bob) = setup();
    let tablet = Identity { user: alice.user.clone(), device: DeviceId(9) };
    fake.add_device(&tablet);
    let mut sender = JsonClient::connect(&context, &alice).await;
    let mut own = JsonClient::connect(&context, &tablet).await;
    let mut receiver = JsonClient::connect(&context, &bob).await;
    sender.send_items(json!([to_bob("m1")])).await;
    sender.next_items().await;
    let mut received = own.next_items().await.remove(0);
    assert_eq!(
        (&received["senderId"], &received["messageText"]),
        (&json!("alice"), &json!("text of m1"))
    );
    received["read"] = json!(true);
    own.send_items(json!([received, to_bob("m2")])).await;
    let responses = own.next_items().await;
    assert_eq!(
        (responses.len(), &responses[0]["sequence"]),
        (1, &json!(2)),
        "the echoed item was not stored as a message"
    );

    let mut received = receiver.next_items().await.remove(0);
    received["read"] = json!(true);
    receiver.send_items(json!([received])).await;
    let status = loop {
        // The tablet's own read confirmation produces no item.
        if let Some(item) = sender.next_items().await.into_iter().find(|item| item["read"] == true)
        {
            break item;
        }
    };
    assert_eq!((&status["messageId"], &status["sequence"]), (&json!("m1"), &json!(1)));
    let head =
        context.shards.head(direct()).await.expect("memory").expect("the conversation exists");
    assert_eq!(head.last_seq, Seq(2));
}

#[tokio::test(start_paused = true)]
async fn frames_that_repeat_the_token_are_all_processed() {
    let (_fake, context, alice, _bob) = setup();
    let client = open_connection(&context, Encoding::Text, None, &CancellationToken::new());
    let mut conn = JsonClient { client, connection_id: String::new() };
    let access_token = token(&context, &alice);
    for (sequence, id) in [(1, "m1"), (2, "m2")] {
        conn.write(&json!({ "token": access_token, "payload": [to_bob(id)] })).await;
        if sequence == 1 {
            let first = conn.next_frame().await;
            conn.connection_id = first["connection_id"].as_str().expect("an id").to_owned();
        }
        let response = conn.next_items().await.remove(0);
        assert_eq!((&response["messageId"], &response["sequence"]), (&json!(id), &json!(sequence)));
    }
}

#[tokio::test(start_paused = true)]
async fn message_without_other_members_is_read_at_once() {
    let (fake, context, alice, _bob) = setup();
    let group = GroupId::parse("alone").expect("valid");
    let id = ConversationId::group(&group);
    let name = String::new();
    let owner = alice.user.clone();
    let history = HistoryVisibility::All;
    let members = BTreeSet::new();
    fake.apply(
        id,
        &Command::CreateGroup {
            group,
            name,
            owner,
            members,
            history,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    let mut conn = JsonClient::connect(&context, &alice).await;
    let mut note = to_bob("n1");
    let mut solo = to_bob("g1");
    note["receiverId"] = json!("alice");
    solo["receiverId"] = Value::Null;
    solo["groupId"] = json!("alone");
    conn.send_items(json!([note, solo, to_bob("m1")])).await;
    let responses = conn.next_items().await;
    let flags = responses.iter().map(|item| (item["delivered"] == true, item["read"] == true));
    assert_eq!(flags.collect::<Vec<_>>(), [(true, true), (true, true), (false, false)]);
}

#[tokio::test(start_paused = true)]
async fn note_to_self_is_shown_as_read_on_other_devices() {
    let (fake, context, alice, _bob) = setup();
    let tablet = Identity { user: alice.user.clone(), device: DeviceId(9) };
    fake.add_device(&tablet);
    let mut conn = JsonClient::connect(&context, &alice).await;
    let mut other = JsonClient::connect(&context, &tablet).await;
    // The first note creates the conversation.
    for id in ["n1", "n2"] {
        let mut note = to_bob(id);
        note["receiverId"] = json!("alice");
        conn.send_items(json!([note])).await;
        conn.next_items().await;
        let item = other.next_items().await.remove(0);
        let item = (&item["messageId"], &item["delivered"], &item["read"]);
        assert_eq!(item, (&json!(id), &json!(true), &json!(true)));
    }
}

#[tokio::test(start_paused = true)]
async fn status_missed_in_partition_is_sent_after_snapshot_install() {
    let (fake, context, alice, bob) = setup();
    let mut sender = JsonClient::connect(&context, &alice).await;
    sender.send_items(json!([to_bob("m1")])).await;
    assert_eq!(sender.next_items().await[0]["delivered"], false);
    fake.drop_events.store(true, Ordering::Relaxed);
    mark_read(&fake, &bob, 1);
    fake.drop_events.store(false, Ordering::Relaxed);
    fake.install_snapshot();
    let item = sender.next_items().await.remove(0);
    assert_eq!((&item["messageId"], &item["delivered"]), (&json!("m1"), &json!(true)));
    assert_eq!(item["read"], true);
}

#[tokio::test(start_paused = true)]
async fn partitioned_node_defers_own_message_until_status_is_known() {
    let (fake, context, alice, bob) = setup();
    let phone = Identity { user: alice.user.clone(), device: DeviceId(8) };
    fake.add_device(&phone);
    fake.send_direct(&phone, "bob", "p1");
    fake.partitioned.store(true, Ordering::Relaxed);
    let mut conn = JsonClient::connect(&context, &alice).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    mark_read(&fake, &bob, 1);
    fake.partitioned.store(false, Ordering::Relaxed);
    let missed = loop {
        let frame = conn.next_frame().await;
        if let Some(missed) = frame["messages"][0]["payload"].as_array() {
            break missed.clone();
        }
    };
    assert_eq!((&missed[0]["messageText"], &missed[0]["read"]), (&json!("p1"), &json!(true)));
}

#[tokio::test(start_paused = true)]
async fn retry_on_new_connection_gets_current_status() {
    let (fake, context, alice, bob) = setup();
    let mut first = JsonClient::connect(&context, &alice).await;
    first.send_items(json!([to_bob("m1")])).await;
    assert_eq!(first.next_items().await[0]["delivered"], false);
    drop(first);
    let id = ConversationId::direct(&alice.user, &bob.user);
    let user = bob.user;
    let device = bob.device;
    fake.apply(
        id,
        &chat::Command::Confirm {
            user,
            device,
            seq: chat::Seq(1),
            read: true,
            hidden: false,
            unreadable: Default::default(),
        },
    );
    let mut second = JsonClient::connect(&context, &alice).await;
    let item = second.next_items().await.remove(0);
    assert_eq!((&item["messageId"], &item["read"]), (&json!("m1"), &json!(true)));
    second.send_items(json!([to_bob("m1")])).await;
    let retry = second.next_items().await.remove(0);
    assert_eq!((&retry["sequence"], &retry["delivered"]), (&json!(1), &json!(true)));
    assert_eq!(retry["read"], true);
}

/// A regression test for a bug that the fault suite found: a paused node received a burst of
/// messages, followed by their retries.
#[tokio::test(start_paused = true)]
async fn status_that_is_read_for_a_retry_holds_for_earlier_acknowledgements() {
    use crate::protocol::{ClientRequest, SendAck, SessionOutput};
    let (_fake, _context, alice, bob) = setup();
    let id = ConversationId::direct(&alice.user, &bob.user);
    let mut codec = super::JsonCodec::default();
    let mut out = crate::codec::FrameBuffer::default();
    let now = tokio::time::Instant::now();
    let mut requests = Vec::new();
    let frame =
        json!({ "connection_id": "c", "payload": [to_bob("m3"), to_bob("m2"), to_bob("m1")] });
    codec.decode(frame.to_string().as_bytes(), &mut requests);
    for (request, seq) in requests.into_iter().zip([3, 2, 1]) {
        let ClientRequest::Send(sent) = request else { panic!("expected a message") };
        let at = chat::Timestamp(1);
        let order = chat::OrderNumber(seq);
        let duplicate = seq > 1;
        let seq = chat::Seq(seq);
        let result = Ok(SendAck {
            seq,
            order,
            at,
            duplicate,
            contiguous: false,
            delivered: false,
            read: false,
        });
        let tag = sent.request.tag;
        let conversation = Some(id);
        let message_id = String::new();
        codec.encode(
            SessionOutput::SendResult { tag, conversation, message_id, result },
            now,
            &mut out,
        );
    }
    codec.flush(now, &mut out);
    // Simulate the reads of the statuses for the two retried messages. A delivery confirmation is
    // applied between the two reads, so only the read for message 3 sees it.
    let read = |(id, known): (chat::CanonicalId, proto::DeliveryStatus)| {
        let status = proto::DeliveryStatus { delivered: id.seq.0 == 3, ..known };
        ((id.conversation, id.seq), Ok(status))
    };
    codec.encode_acks(codec.outdated_acks().into_iter().map(read).collect(), &mut out);
    let frame = String::from_utf8_lossy(&out.frames[0]);
    assert_eq!(frame.matches(r#""delivered":true"#).count(), 3, "{frame}");
}

#[tokio::test(start_paused = true)]
async fn items_share_one_response_frame_and_fail_individually() {
    let (_fake, context, alice, _bob) = setup();
    let mut sender = JsonClient::connect(&context, &alice).await;
    let mut bad = to_bob("m2");
    bad["messageText"] = json!(7);
    let mut forged = to_bob("m3");
    forged["senderId"] = json!("bob");
    sender.send_items(json!([to_bob("m1"), bad, forged, to_bob("m4")])).await;
    let items = sender.next_items().await;
    let ids: Vec<&Value> = items.iter().map(|item| &item["messageId"]).collect();
    assert_eq!(ids, ["m1", "m2", "m3", "m4"]);
    let received: Vec<&Value> = items.iter().map(|item| &item["receivedServer"]).collect();
    assert_eq!(received, [true, false, false, true]);
    assert_eq!(items[1]["error"]["field"], "messageText");
    assert_eq!(items[2]["error"]["code"], "not_allowed");
    assert_eq!(items[3]["sequence"], 2);
}

#[tokio::test(start_paused = true)]
async fn order_numbers_are_enforced_per_device() {
    let (_fake, context, alice, _bob) = setup();
    let mut sender = JsonClient::connect(&context, &alice).await;
    let mut ordered = async |id: &str, order: u64| {
        let mut item = to_bob(id);
        item["orderNumber"] = json!(order);
        sender.send_items(json!([item])).await;
        sender.next_items().await.remove(0)
    };
    assert_eq!(ordered("m1", 1).await["orderNumber"], 1);
    let gap = ordered("m3", 3).await;
    assert_eq!(
        (&gap["error"]["code"], &gap["error"]["expected"]),
        (&json!("out_of_order"), &json!(2))
    );
    assert_eq!(ordered("m2", 2).await["sequence"], 2);
    assert_eq!(ordered("m1", 1).await["sequence"], 1);
    assert_eq!(ordered("other", 1).await["error"]["code"], "conflict");
}

#[tokio::test(start_paused = true)]
async fn missed_messages_come_first_in_catch_up_format() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    for (from, text) in [(&alice, "a1"), (&carol, "c1"), (&alice, "a2")] {
        fake.send_direct(from, "bob", text);
    }
    let mut receiver = JsonClient::connect(&context, &bob).await;
    let frame = receiver.next_frame().await;
    let items = frame["messages"][0]["payload"].as_array().expect("a list");
    let texts_from = |sender: &str| -> Vec<&str> {
        let own = items.iter().filter(|item| item["senderId"] == sender);
        own.map(|item| item["messageText"].as_str().expect("text")).collect()
    };
    assert_eq!((texts_from("alice"), texts_from("carol")), (vec!["a1", "a2"], vec!["c1"]));
    fake.send_direct(&alice, "bob", "a3");
    assert_eq!(receiver.next_items().await[0]["messageText"], "a3");
}

#[tokio::test(start_paused = true)]
async fn catch_up_frames_of_edited_messages_fit_frame_limit() {
    let (fake, context, alice, bob) = setup();
    // This is the worst case for the frame size: control characters expand the most in JSON, and
    // the messages were short until the edit.
    let longest = "\u{1}".repeat(TEXT_BYTES_MAX);
    let texts = ["a1", "a2", "a3", "a4"];
    for text in texts {
        let change = ChangeMessage {
            seq: fake.send_direct(&alice, "bob", text),
            by: alice.user.clone(),
            device: alice.device,
            change_id: MessageId::parse(text).expect("valid"),
            op: MessageOp::edit(longest.clone()),
        };
        let outcome = fake.apply(direct(), &Command::Change(change));
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
    }
    let mut receiver = JsonClient::connect(&context, &bob).await;
    let mut missed = 0;
    while missed < texts.len() {
        // An oversized frame would close the connection here.
        let frame = receiver.next_frame().await;
        let items = frame["messages"][0]["payload"].as_array().expect("a catch-up frame");
        assert!(items.iter().all(|item| item["messageText"] == longest.as_str()));
        missed += items.len();
    }
}

#[tokio::test(start_paused = true)]
async fn catch_up_frames_are_small_enough_for_slow_readers() {
    const MANY: usize = 4000;
    /// A frame must arrive within five seconds, because a client that is silent for that long is
    /// considered dead. A frame of this size takes three seconds on the slowest supported
    /// connection.
    const FRAME_BYTES_LIMIT: usize = 19 << 10;
    let (fake, context, alice, bob) = setup();
    for number in 1..=MANY {
        fake.send_direct(&alice, "bob", &format!("a{number}"));
    }
    let mut receiver = JsonClient::connect(&context, &bob).await;
    let mut missed = 0;
    while missed < MANY {
        let frame = receiver.client.read_frame().await;
        assert!(frame.len() <= FRAME_BYTES_LIMIT, "{} bytes", frame.len());
        let frame: Value = serde_json::from_slice(&frame).expect("a text frame is JSON");
        missed += frame["messages"][0]["payload"].as_array().expect("a list").len();
    }
}

#[tokio::test(start_paused = true)]
async fn catch_up_skips_the_devices_own_messages() {
    let (fake, context, alice, bob) = setup();
    let phone = Identity { user: alice.user.clone(), device: DeviceId(8) };
    fake.add_device(&phone);
    for (from, to, text) in [
        (&alice, "bob", "a1"),
        (&alice, "bob", "a2"),
        (&bob, "alice", "b3"),
        (&alice, "bob", "a4"),
        (&phone, "bob", "p5"),
        (&alice, "bob", "a6"),
    ] {
        fake.send_direct(from, to, text);
    }
    // All messages have the same timestamp, so the node cannot use timestamps to tell which of them
    // were sent before the connection opened.
    let mut conn = JsonClient::connect(&context, &alice).await;
    let frame = conn.next_frame().await;
    let missed = frame["messages"][0]["payload"].as_array().expect("a list");
    let texts: Vec<&Value> = missed.iter().map(|item| &item["messageText"]).collect();
    assert_eq!(texts, ["b3", "p5"], "{frame}");
    // A message that the same device sends on another connection after this connection has opened
    // must be delivered.
    fake.send_direct(&alice, "bob", "a7");
    assert_eq!(conn.next_items().await[0]["messageText"], "a7");
    drop(conn);

    // The device now confirms all messages that others have sent. Its own later messages are
    // unconfirmed, but must not be sent to it again.
    let user = alice.user.clone();
    let device = alice.device;
    let confirm = Command::Confirm {
        user,
        device,
        seq: Seq(5),
        read: false,
        hidden: false,
        unreadable: Default::default(),
    };
    fake.apply(direct(), &confirm);
    let (_conn, before, _) = JsonClient::resume(&context, &alice, "").await;
    assert_eq!(before, Vec::<Value>::new());
}

#[tokio::test(start_paused = true)]
async fn group_status_includes_delivered_count() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    let team = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&team);
    let members = [bob.user.clone(), carol.user.clone()].into();
    let name = String::new();
    let owner = alice.user.clone();
    let history = HistoryVisibility::SinceJoin;
    fake.apply(
        id,
        &chat::Command::CreateGroup {
            group: team,
            name,
            owner,
            members,
            history,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    let mut sender = JsonClient::connect(&context, &alice).await;
    let mut item = to_bob("g1");
    item["groupId"] = json!("team");
    item["receiverId"] = Value::Null;
    sender.send_items(json!([item])).await;
    let response = sender.next_items().await.remove(0);
    assert_eq!((&response["groupId"], &response["deliveredCount"]), (&json!("team"), &json!(0)));
    let confirm = |identity: &Identity| {
        let user = identity.user.clone();
        let device = identity.device;
        fake.apply(
            id,
            &chat::Command::Confirm {
                user,
                device,
                seq: chat::Seq(1),
                read: false,
                hidden: false,
                unreadable: Default::default(),
            },
        );
    };
    confirm(&bob);
    let status = sender.next_items().await.remove(0);
    assert_eq!((&status["delivered"], &status["deliveredCount"]), (&json!(false), &json!(1)));
    confirm(&carol);
    let status = sender.next_items().await.remove(0);
    assert_eq!((&status["delivered"], &status["deliveredCount"]), (&json!(true), &json!(2)));
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_beyond_the_end_is_refused() {
    let (fake, context, alice, bob) = setup();
    let mut receiver = JsonClient::connect(&context, &bob).await;
    fake.send_direct(&alice, "bob", "m1");
    receiver.next_items().await;
    let id = ConversationId::direct(&user("alice"), &user("bob")).to_string();
    receiver.send_items(json!([{ "conversationId": id, "sequence": 9, "read": true }])).await;
    let refused = receiver.next_items().await.remove(0);
    assert_eq!(
        (&refused["sequence"], &refused["error"]["code"]),
        (&json!(9), &json!("beyond_end"))
    );
}

#[tokio::test(start_paused = true)]
async fn malformed_json_gets_error_and_connection_stays_open() {
    let (_fake, context, alice, _bob) = setup();
    let mut sender = JsonClient::connect(&context, &alice).await;
    for frame in ["{", "[]", "{\"payload\":7}", "{}"] {
        sender.client.write(Bytes::from_static(frame.as_bytes())).await;
        let reply = sender.next_frame().await;
        assert_eq!(reply["error"]["code"], "invalid_request", "{reply}");
    }
    sender.send_items(json!([to_bob("m1")])).await;
    assert_eq!(sender.next_items().await[0]["receivedServer"], true);

    // The token is accepted even if the rest of the first frame is invalid.
    let client = open_connection(&context, Encoding::Text, None, &CancellationToken::new());
    let mut early_sender = JsonClient { client, connection_id: String::new() };
    early_sender.write(&json!({ "token": token(&context, &alice), "payload": 7 })).await;
    assert!(early_sender.next_frame().await["connection_id"].is_string());
    assert_eq!(early_sender.next_frame().await["error"]["field"], "payload");
}

#[tokio::test(start_paused = true)]
async fn invalid_token_gets_error_and_closes_connection() {
    let (_fake, context, alice, _bob) = setup();
    let mut client = open_connection(&context, Encoding::Text, None, &CancellationToken::new());
    client.write(Bytes::from_static(b"{\"token\":\"nonsense\"}")).await;
    let reply: Value = serde_json::from_slice(&client.read_frame().await).expect("JSON");
    assert_eq!(reply["error"]["code"], "unauthenticated");
    assert_eq!(client.wait_closed().await, 4401);

    let unknown_device = Identity { user: alice.user, device: DeviceId(99) };
    let bearer = Some(token(&context, &unknown_device));
    let mut client = open_connection(&context, Encoding::Text, bearer, &CancellationToken::new());
    assert_eq!(client.wait_closed().await, 4401);
}

fn direct() -> ConversationId {
    ConversationId::direct(&user("alice"), &user("bob"))
}

/// Confirms, for the device of `identity`, that everything up to `seq` was read.
fn mark_read(fake: &FakeCluster, identity: &Identity, seq: u64) {
    let user = identity.user.clone();
    let device = identity.device;
    let seq = Seq(seq);
    fake.apply(
        direct(),
        &Command::Confirm {
            user,
            device,
            seq,
            read: true,
            hidden: false,
            unreadable: Default::default(),
        },
    );
}

/// Sends `count` messages from Alice, and confirms them on her device.
fn send_many(fake: &FakeCluster, alice: &Identity, count: u64) {
    for number in 1..=count {
        fake.send_direct(alice, "bob", &format!("a{number}"));
    }
    mark_read(fake, alice, count);
}

/// Reads items until `count` distinct messages have been reported as read. Every other item is
/// passed to `other`, together with the number of status items that were received before it.
async fn expect_read_statuses(
    conn: &mut JsonClient,
    count: usize,
    mut other: impl FnMut(Value, usize),
) {
    let mut reported = BTreeSet::new();
    while reported.len() < count {
        let items = conn.next_items().await;
        assert!(items.len() <= READS_PER_ITERATION, "a frame holds at most one iteration's reads");
        for item in items {
            if item["read"] == true {
                assert!(reported.insert(item["sequence"].as_u64()), "status sent twice: {item}")
            } else {
                other(item, reported.len())
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_cursor_move_reports_each_message_without_blocking() {
    const MANY: u64 = 4000;
    let (fake, context, alice, bob) = setup();
    send_many(&fake, &alice, MANY);
    let mut sender = JsonClient::connect(&context, &alice).await;
    mark_read(&fake, &bob, MANY);
    assert_eq!(sender.next_items().await.len(), READS_PER_ITERATION);
    sender.send_items(json!([to_bob("later")])).await;
    let mut answered = None;
    let rest = MANY as usize - READS_PER_ITERATION;
    let on_response = |item: Value, after| {
        assert_eq!((&item["messageId"], &item["sequence"]), (&json!("later"), &json!(MANY + 1)));
        answered = Some(after);
    };
    expect_read_statuses(&mut sender, rest, on_response).await;
    assert!(answered.is_some_and(|after| after < rest), "answered after {answered:?} of {rest}");
}

#[tokio::test(start_paused = true)]
async fn cursor_move_over_others_messages_does_not_read_members() {
    let (fake, context, alice, bob) = setup();
    send_many(&fake, &alice, 1);
    let mut receiver = JsonClient::connect(&context, &bob).await;
    receiver.next_frame().await;
    let mut reads = Vec::new();
    for seq in 2..=4 {
        fake.send_direct(&alice, "bob", &format!("a{seq}"));
        mark_read(&fake, &alice, seq);
        assert_eq!(receiver.next_items().await[0]["sequence"], seq);
        tokio::time::sleep(Duration::from_millis(1)).await;
        reads.push(fake.tables.conversations_read.swap(0, Ordering::Relaxed));
    }
    assert_eq!(
        reads[1..],
        [0, 0],
        "only the first move reads the conversation, to get the watermarks"
    );
}

#[tokio::test(start_paused = true)]
async fn no_status_for_own_messages_hidden_by_rejoining() {
    let (fake, context, alice, bob) = setup();
    let group = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&group);
    let members = BTreeSet::from([alice.user.clone()]);
    let name = String::new();
    let owner = bob.user.clone();
    let history = HistoryVisibility::SinceJoin;
    fake.apply(
        id,
        &Command::CreateGroup {
            group,
            name,
            owner,
            members: members.clone(),
            history,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    fake.send_in(id, &alice, None, "before");
    fake.apply(id, &Command::RemoveMember { by: bob.user.clone(), member: alice.user.clone() });
    fake.apply(id, &Command::AddMembers { by: bob.user.clone(), members, passive: false });
    let seq = fake.send_in(id, &alice, None, "after");
    let (mut sender, ..) = JsonClient::resume(&context, &alice, "").await;
    let user = bob.user.clone();
    let device = bob.device;
    fake.apply(
        id,
        &Command::Confirm {
            user,
            device,
            seq,
            read: true,
            hidden: false,
            unreadable: Default::default(),
        },
    );
    let statuses = sender.next_items().await;
    assert_eq!(statuses.iter().map(|item| &item["sequence"]).collect::<Vec<_>>(), [seq.0]);
}

#[tokio::test(start_paused = true)]
async fn statuses_of_dropped_hints_are_sent_exactly_once() {
    let (fake, context, alice, bob) = setup();
    let many = HINTS_MAX as u64 + 200;
    send_many(&fake, &alice, many);
    let mut sender = JsonClient::connect(&context, &alice).await;
    // The session task gets no chance to run between these confirmations, so its mailbox overflows.
    (1..=many).for_each(|seq| mark_read(&fake, &bob, seq));
    expect_read_statuses(&mut sender, HINTS_MAX + 200, |item, _| {
        panic!("expected only statuses: {item}")
    })
    .await;
    sender.send_items(json!([to_bob("later")])).await;
    assert_eq!(sender.next_items().await[0]["messageId"], "later");
}

#[tokio::test(start_paused = true)]
async fn resumed_client_gets_exactly_the_missed_statuses() {
    let (fake, context, alice, bob) = setup();
    send_many(&fake, &alice, 9);
    mark_read(&fake, &bob, 2);
    let read_seqs = |items: &[Value]| -> Vec<Value> {
        assert!(items.iter().all(|item| item["read"] == true), "{items:?}");
        items.iter().map(|item| item["sequence"].clone()).collect()
    };
    let (conn, before, resume_token) = JsonClient::resume(&context, &alice, "").await;
    assert_eq!(read_seqs(&before), [1, 2], "without a token, the current status is sent");
    drop(conn);
    mark_read(&fake, &bob, 4);
    mark_read(&fake, &bob, 5);
    let (conn, before, next) = JsonClient::resume(&context, &alice, &resume_token).await;
    assert_eq!(read_seqs(&before), [3, 4, 5]);
    drop(conn);
    let (mut conn, before, _) = JsonClient::resume(&context, &alice, &next).await;
    assert_eq!(before, Vec::<Value>::new(), "already sent on the previous connection");
    mark_read(&fake, &bob, 6);
    let items = conn.next_items().await;
    assert_eq!((items.len(), &items[0]["sequence"]), (1, &json!(6)));
}

#[tokio::test(start_paused = true)]
async fn client_without_resume_token_gets_status_of_newest_messages() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    for number in 1..=300 {
        fake.send_direct(&alice, "bob", &format!("a{number}"));
    }
    mark_read(&fake, &bob, 300);
    fake.send_direct(&bob, "alice", "b301");
    fake.clock.advance(1);
    fake.send_direct(&alice, "carol", "c1");
    let id = ConversationId::direct(&alice.user, &carol.user);
    let user = carol.user;
    let device = carol.device;
    fake.apply(
        id,
        &Command::Confirm {
            user,
            device,
            seq: Seq(1),
            read: false,
            hidden: false,
            unreadable: Default::default(),
        },
    );
    let mut conn = JsonClient::connect(&context, &alice).await;
    let missed = conn.next_frame().await;
    assert_eq!(missed["messages"][0]["payload"][0]["messageText"], "b301", "first: {missed}");
    let mut statuses = Vec::new();
    while statuses.len() < 64 {
        statuses.extend(conn.next_items().await);
    }
    let (to_carol, to_bob): (Vec<&Value>, Vec<&Value>) =
        statuses.iter().partition(|item| item["receiverId"] == "carol");
    assert_eq!(
        (to_carol.len(), to_bob.len()),
        (1, 63),
        "the newest 64 messages of each conversation"
    );
    let state = (&to_carol[0]["delivered"], &to_carol[0]["read"]);
    assert_eq!(state, (&json!(true), &json!(false)));
    let is_read = |item: &&Value| item["read"] == true && item["sequence"].as_u64() > Some(237);
    assert!(to_bob.iter().all(is_read), "{to_bob:?}");
}

#[tokio::test(start_paused = true)]
async fn status_advances_when_slowest_member_leaves() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    let dave = fake.create_user("dave", 4);
    let group = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&group);
    let members = [&bob, &carol, &dave].map(|identity| identity.user.clone()).into();
    let name = String::new();
    let owner = alice.user.clone();
    let history = HistoryVisibility::All;
    fake.apply(
        id,
        &Command::CreateGroup {
            group,
            name,
            owner,
            members,
            history,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    for text in ["m1", "m2", "m3"] {
        fake.send_in(id, &alice, None, text);
    }
    for (identity, seq) in [(&alice, 3), (&bob, 3), (&carol, 2), (&dave, 1)] {
        let user = identity.user.clone();
        let device = identity.device;
        let seq = Seq(seq);
        fake.apply(
            id,
            &Command::Confirm {
                user,
                device,
                seq,
                read: true,
                hidden: false,
                unreadable: Default::default(),
            },
        );
    }
    let leaves = |identity: &Identity| {
        let by = identity.user.clone();
        let member = identity.user.clone();
        fake.apply(id, &Command::RemoveMember { by, member });
    };
    let summarize = |items: &[Value]| -> Vec<Value> {
        let summarize = |item: &Value| json!([item["sequence"], item["delivered"], item["read"]]);
        items.iter().map(summarize).collect()
    };

    let (mut conn, _, _) = JsonClient::resume(&context, &alice, "").await;
    leaves(&dave);
    let received = loop {
        let frame = conn.next_frame().await;
        match frame["payload"].as_array() {
            Some(items) if !items.is_empty() => break summarize(items),
            _ => {}
        }
    };
    assert_eq!(received, [json!([2, true, true])], "all members already had the first message");
    drop(conn);

    let (conn, _, resume_token) = JsonClient::resume(&context, &alice, "").await;
    drop(conn);
    leaves(&carol);
    let (_conn, before, _) = JsonClient::resume(&context, &alice, &resume_token).await;
    assert_eq!(summarize(&before), [json!([3, true, true])], "also after resuming");
}

#[tokio::test(start_paused = true)]
async fn status_of_a_recent_message_is_reported_without_reading_rows() {
    let (fake, context, alice, bob) = setup();
    let carol = fake.create_user("carol", 3);
    let create = shard::testing::commands::create_group("team", "bob", &["alice", "carol"]);
    let proto::Command::Conversation { id: team, command } = create else { unreachable!() };
    fake.apply(team, &command);
    let direct = ConversationId::direct(&alice.user, &bob.user);
    let confirm = |id, Identity { user, device }: Identity, seq, read| {
        let seq = chat::Seq(seq);
        let unreadable = Default::default();
        fake.apply(
            id,
            &chat::Command::Confirm { user, device, seq, read, hidden: false, unreadable },
        );
    };
    let mut conn = JsonClient::connect(&context, &alice).await;
    for seq in 1..=3 {
        conn.send_items(json!([to_bob(&format!("m{seq}"))])).await;
        conn.next_items().await;
        fake.send_in(team, &bob, None, &format!("g{seq}"));
        conn.next_items().await;
        fake.tables.take_rows_read();
        for read in [false, true] {
            confirm(team, carol.clone(), seq, read);
            confirm(direct, bob.clone(), seq, read);
            let items = conn.next_items().await;
            let expected = (&json!(format!("m{seq}")), &json!(true), &json!(read));
            assert_eq!(items.len(), 1, "{items:?}");
            assert_eq!(
                (&items[0]["messageId"], &items[0]["delivered"], &items[0]["read"]),
                expected
            );
        }
        // Only the first status update of each conversation reads rows. It needs the conversation's
        // watermarks: the seqs up to which the other members have received and read it.
        assert_eq!(fake.tables.take_rows_read() == 0, seq > 1, "message {seq}");
    }
}
